//! Derives the typed fields that the records of earlier releases have only as sentences.

use super::ApplyRule;
use crate::replicated::{
    AuditEntry, EventKind, State, StepRecord, audit::EventSubject, recovery::StepResult,
};

/// Completes the events and the steps of a state that has been read.
pub(super) fn type_records(state: &mut State) {
    for entry in state.audit.iter_mut().filter(|entry| entry.subject.is_none()) {
        entry.subject = event_subject(entry);
    }
    state.recoveries.values_mut().for_each(|recovery| type_steps(&mut recovery.steps));
    state.operations.values_mut().for_each(|operation| type_steps(&mut operation.steps));
}

pub(super) fn type_steps(steps: &mut [StepRecord]) {
    for step in steps {
        step.result.get_or_insert_with(|| step_result(&step.outcome));
    }
}

/// Returns the subject of the note that was recorded last, if an earlier release may have proposed it.
pub(crate) fn subject_of_note(state: &State) -> Option<EventSubject> {
    state
        .audit
        .back()
        .filter(|_| !ApplyRule::TypedNotes.holds_at(state.feature_level))
        .and_then(event_subject)
}

fn step_result(outcome: &str) -> StepResult {
    if outcome.starts_with("done") {
        StepResult::Done
    } else if outcome.starts_with("unknown") {
        StepResult::Unknown
    } else {
        StepResult::Failed
    }
}

fn event_subject(entry: &AuditEntry) -> Option<EventSubject> {
    let text = &entry.text;
    match entry.kind {
        EventKind::OperationStarted | EventKind::OperationUndoing | EventKind::OperationEnded => {
            let id = text.strip_prefix("operation ")?.split(|c: char| !c.is_ascii_digit()).next()?;
            id.parse().ok().map(EventSubject::Operation)
        }
        EventKind::Verdict => {
            let (_, finding) = text.strip_prefix("node ")?.split_once(' ')?;
            matches!(finding, "reports the primary as healthy" | "says healthy")
                .then_some(EventSubject::HealthyVerdict)
        }
        EventKind::RecoveryRefused => {
            let (reason, why) = text.split_once(": ")?;
            Some(EventSubject::Refusal { reason: reason.to_owned(), why: why.to_owned() })
        }
        EventKind::Alert if text.contains("(policy datacenter_query)") => {
            Some(EventSubject::DatacenterQueryFailed)
        }
        EventKind::Alert if entry.cluster.is_none() => {
            let text = text.strip_prefix("datacenter ")?;
            let lost =
                text.split_once(" is lost: ").map(|(name, _)| EventSubject::DatacenterLost(name.to_owned()));
            lost.or_else(|| {
                text.split_once(" is back: ").map(|(name, _)| EventSubject::DatacenterBack(name.to_owned()))
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{Change, Command};

    #[test]
    fn the_events_of_earlier_releases_are_understood() {
        let refusal = EventSubject::Refusal { reason: "BACK_OFF".into(), why: "wait: 5 s".into() };
        for (kind, text, subject) in [
            (EventKind::OperationEnded, "operation 17: done", Some(EventSubject::Operation(17))),
            (EventKind::Verdict, "node 2 says healthy", Some(EventSubject::HealthyVerdict)),
            (EventKind::Verdict, "node 2 reports DeadPrimary: it was healthy", None),
            (EventKind::RecoveryRefused, "BACK_OFF: wait: 5 s", Some(refusal)),
            (EventKind::Alert, "datacenter a b is lost: x", Some(EventSubject::DatacenterLost("a b".into()))),
            (EventKind::Alert, "datacenter dc2 is back: x", Some(EventSubject::DatacenterBack("dc2".into()))),
            (
                EventKind::Alert,
                "a:1 did not say (policy datacenter_query): x",
                Some(EventSubject::DatacenterQueryFailed),
            ),
            (EventKind::Maintenance, "operation 17 is planned", None),
        ] {
            let (mut state, by) = (State::default(), String::new());
            let change = Change::Note { kind, cluster: None, server: None, text: text.into() };
            state.apply_entry(
                1,
                &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
            );
            assert_eq!(state.audit[0].subject, subject, "{text}");
        }
    }

    #[test]
    fn the_steps_of_earlier_releases_are_understood() {
        assert_eq!(step_result("done, but it cannot be made writable yet: x"), StepResult::Done);
        assert_eq!(step_result("refused: not done"), StepResult::Failed);
        assert_eq!(step_result("unknown: timeout"), StepResult::Unknown);
    }
}
