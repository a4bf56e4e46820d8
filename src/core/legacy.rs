//! Reads the records and messages of earlier releases, which carry some facts only in their text.
//!
//! This is the only place where a decision looks at a sentence, and it does so only if the typed field is absent.
//! The strings are frozen. Nodes of those releases search for them too, so the messages that contain them are built
//! from these constants.

use crate::{
    replicated::{AuditEntry, EventKind, audit::EventSubject, recovery::StepResult},
    step::FenceFindings,
};

/// Part of a fence's note if running statements or commits blocked `read_only`.
pub const FENCE_WAS_BLOCKED: &str = "read-only was blocked";
/// Part of a fence's note if the server has prepared XA transactions.
pub const PREPARED_XA: &str = "prepared XA";

pub(crate) const DONE: &str = "done";
pub(crate) const UNKNOWN: &str = "unknown";
pub(crate) const OPERATION: &str = "operation ";
pub(crate) const DATACENTER: &str = "datacenter ";
pub(crate) const LOST: &str = " is lost: ";
pub(crate) const BACK: &str = " is back: ";
pub(crate) const QUERY_ALERT: &str = "(policy datacenter_query)";
/// `apply` stores this reason in `Durability::Unprotected`, where it is part of the state's hash.
pub(crate) const SWITCHING_SEMI_SYNC: &str = "semi-sync is being switched on or off";

pub(crate) fn fence_findings(note: &str) -> FenceFindings {
    FenceFindings {
        was_blocked: note.contains(FENCE_WAS_BLOCKED),
        has_prepared_xa: note.contains(PREPARED_XA),
    }
}

pub(crate) fn step_result(outcome: &str) -> StepResult {
    if outcome.starts_with(DONE) {
        StepResult::Done
    } else if outcome.starts_with(UNKNOWN) {
        StepResult::Unknown
    } else {
        StepResult::Failed
    }
}

pub(crate) fn event_subject(entry: &AuditEntry) -> Option<EventSubject> {
    let text = &entry.text;
    match entry.kind {
        EventKind::OperationStarted | EventKind::OperationUndoing | EventKind::OperationEnded => {
            let id = text.strip_prefix(OPERATION)?.split(|c: char| !c.is_ascii_digit()).next()?;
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
        EventKind::Alert if text.contains(QUERY_ALERT) => Some(EventSubject::DatacenterQueryFailed),
        EventKind::Alert if entry.cluster.is_none() => {
            let text = text.strip_prefix(DATACENTER)?;
            let lost = text.split_once(LOST).map(|(name, _)| EventSubject::DatacenterLost(name.to_owned()));
            lost.or_else(|| {
                text.split_once(BACK).map(|(name, _)| EventSubject::DatacenterBack(name.to_owned()))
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
            let (mut state, by) = (crate::samples::state(), String::new());
            let change = Change::Note { kind, cluster: None, server: None, text: text.into() };
            state.apply_entry(
                1,
                &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
            );
            assert_eq!(state.audit[0].subject(), subject, "{text}");
        }
    }

    #[test]
    fn the_steps_of_earlier_releases_are_understood() {
        assert_eq!(step_result("done, but it cannot be made writable yet: x"), StepResult::Done);
        assert_eq!(step_result("refused: not done"), StepResult::Failed);
        assert_eq!(step_result("unknown: timeout"), StepResult::Unknown);
        let found = fence_findings("read-only was blocked: error 1205; 2 prepared XA transactions (a, b)");
        assert!(found.was_blocked && found.has_prepared_xa);
        assert_eq!(fence_findings("killed 3 sessions"), FenceFindings::default());
    }
}
