//! Decides when the leader records the beginning and the end of a problem.
//!
//! A problem ends only on a reading that shows it gone, and only once it has stayed away for a while. That time doubles
//! whenever the same problem begins again, so a flapping server causes a few entries and then almost none.

use std::collections::BTreeMap;

use crate::{
    analysis::{
        Code, Severity,
        members::server::{ServerReachability, ServerView},
        problem::View,
    },
    replicated::{
        State,
        problems::{ProblemChange, RecordedProblem, Transition, is_outage},
    },
};
use quorate_model::{
    server::{ClusterId, ServerId},
    text::sanitize_text,
};

/// How long a problem must last to be recorded. Probes of different servers can disagree for that long.
const BEGIN_AFTER_MS: u64 = 1_000;
/// How long a problem must be gone before its first end is recorded, and the most doublings of that.
const END_AFTER_MS: u64 = 3_000;
const DOUBLINGS_MAX: u32 = 8;
/// A problem that has been gone for this long no longer counts as flapping.
const FORGET_AFTER_MS: u64 = 3_600_000;
const TEXT_MAX: usize = 500;

/// A problem that the leader sees now: its server, code, severity and message.
pub type Shown<'a> = (&'a ServerId, Code, Severity, &'a str);

/// What the leader has seen during its term.
#[derive(Debug, Default)]
pub struct Tracker(BTreeMap<ClusterId, BTreeMap<(ServerId, Code), Track>>);

#[derive(Debug)]
struct Track {
    is_present: bool,
    /// When `is_present` last changed.
    since_ms: u64,
    /// Since when the problem has been absent while the probes settle after a change, which does not prove its end.
    absent_since_ms: Option<u64>,
    /// How often the problem has come back since its recorded beginning.
    returns: u32,
    /// How often its end has been recorded.
    ends: u32,
}

impl Tracker {
    /// Compares what a cluster shows now with the record, and returns the changes that are due.
    pub fn changes(&mut self, state: &State, view: &View<'_>, shown: &[Shown<'_>]) -> Vec<ProblemChange> {
        let (id, now_ms) = (&view.cluster.id, view.now_ms);
        let (open, mut tracks) = (state.open_problems(id), self.0.remove(id).unwrap_or_default());
        let is_open = |server: &ServerId, code| open.iter().any(|it| (&it.server, it.code) == (server, code));
        let first =
            || Track { is_present: true, since_ms: now_ms, absent_since_ms: None, returns: 0, ends: 0 };
        // An operator expects the problems of a server in downtime, but a downtime ends none.
        let counts = |(server, code, severity, _): &&Shown<'_>| {
            // Nodes of the last release cannot read a newer code.
            let is_stored = *code != Code::IncompleteReplica
                || state.feature_level >= crate::replicated::divergence::LEVEL;
            is_stored
                && *code != Code::UnseenServer
                && (*severity != Severity::Info || is_open(server, *code))
        };
        let present: BTreeMap<(ServerId, Code), &str> = shown
            .iter()
            .filter(counts)
            .map(|(server, code, _, text)| (((*server).clone(), *code), *text))
            .collect();
        for key in present.keys().cloned().chain(open.iter().map(|it| (it.server.clone(), it.code))) {
            tracks.entry(key).or_insert_with(first);
        }
        let mut changes = Vec::new();
        tracks.retain(|key @ (server, code), track| {
            let (text, is_recorded) = (present.get(key), is_open(server, *code));
            let changed_ms = track.absent_since_ms.take().filter(|_| text.is_none()).unwrap_or(now_ms);
            if text.is_none() && is_recorded && !can_end(view, server, *code) {
                let settled = View { recoveries_running: view.cluster.active_recovery.is_some(), ..*view };
                track.absent_since_ms = can_end(&settled, server, *code).then_some(changed_ms);
                return true;
            }
            if track.is_present != text.is_some() {
                (track.is_present, track.since_ms) = (text.is_some(), changed_ms);
                track.returns =
                    if is_recorded { track.returns.saturating_add(track.is_present.into()) } else { 0 };
            }
            let ago_ms = now_ms.saturating_sub(track.since_ms);
            let transition = match text {
                Some(text) if !is_recorded && ago_ms >= BEGIN_AFTER_MS => {
                    Transition::Began { text: sanitize_text(text, TEXT_MAX) }
                }
                None if is_recorded && ago_ms >= END_AFTER_MS << track.ends.min(DOUBLINGS_MAX) => {
                    // The beginning of an outage must be that of the present one.
                    track.ends += u32::from(!is_outage(*code));
                    let member = view.cluster.members.get(server);
                    let is_unread =
                        member.is_some_and(|member| ServerView::new(view, None, member).facts.is_none());
                    Transition::Ended { returns: track.returns, is_unread }
                }
                _ => return track.is_present || is_recorded || track.ends > 0 && ago_ms < FORGET_AFTER_MS,
            };
            changes.push(ProblemChange {
                cluster: id.clone(),
                server: server.clone(),
                code: *code,
                ago_ms,
                transition,
            });
            true
        });
        if !tracks.is_empty() {
            self.0.insert(id.clone(), tracks);
        }
        changes
    }

    /// Returns whether [`Self::changes`] has anything to do for a cluster that shows no problem.
    pub fn follows(&self, state: &State, cluster: &ClusterId) -> bool {
        self.0.contains_key(cluster) || !state.open_problems(cluster).is_empty()
    }

    /// Drops what is known about clusters that have been forgotten.
    pub fn retain_known(&mut self, state: &State) {
        self.0.retain(|cluster, _| state.clusters.contains_key(cluster));
    }
}

/// Returns whether the absence of a problem from the list shows that it is gone.
fn can_end(view: &View<'_>, server: &ServerId, code: Code) -> bool {
    let Some(member) = view.cluster.members.get(server) else { return true };
    let server = ServerView::new(view, None, member);
    let is_read = server.facts.is_some();
    !server.recovery_runs
        && !matches!(server.presence, ServerReachability::Unknown { .. })
        && match code {
            // These follow from the log, or from the lack of a response.
            Code::DeadPrimary
            | Code::DeadPrimaryAndSomeReplicas
            | Code::DeadPrimaryAndReplicas
            | Code::DeadPrimaryWithoutReplicas
            | Code::UnreachablePrimary
            | Code::UnreachablePrimaryWithLaggingReplicas
            | Code::StalledPrimary
            | Code::PausedPrimary
            | Code::DeadIntermediateSource
            | Code::DeadIntermediateSourceAndReplicas
            | Code::UnreachableIntermediateSource
            | Code::UnreachableReplica
            | Code::DeadCoPrimary
            | Code::UnreachableCoPrimary
            | Code::QuarantinedServer
            | Code::ReplacedPrimary
            | Code::LeftBehindReplica
            | Code::HistoryRewritten
            | Code::FailingSink => true,
            _ if !server.is_primary && !member.is_in_service() => true,
            Code::ErrantReplica | Code::IncompleteReplica => is_read && server.primary.is_some(),
            Code::BrokenReplica | Code::LaggingReplica | Code::StalledReplica => {
                is_read && (server.source_answers || server.is_primary)
            }
            _ => is_read,
        }
}

/// Returns the recorded damage to replicas that cannot be checked now, such as while the primary is dead.
pub fn unverifiable<'a>(state: &'a State, view: &'a View<'_>) -> impl Iterator<Item = &'a RecordedProblem> {
    state.open_problems(&view.cluster.id).iter().filter(|problem| {
        matches!(problem.code, Code::ErrantReplica | Code::BrokenReplica)
            && view.cluster.members.get(&problem.server).is_some_and(|it| it.is_in_service())
            && !view.downtimes.contains_key(&problem.server)
            && !view.moving.contains(&problem.server)
            && !can_end(view, &problem.server, problem.code)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        analysis::problem::NO_SERVERS,
        plan::readiness::fixture::Fixture,
        replicated::{Change, Command},
        samples::id,
    };

    struct Case(Fixture, Tracker);

    impl Case {
        fn new() -> Self {
            Self(Fixture::semi_sync(3), Tracker::default())
        }

        /// Shows these problems of server 3 for some seconds.
        fn show(&mut self, seconds: u64, codes: &[Code]) {
            let (Self(fixture, tracker), server) = (self, id(3));
            let shown: Vec<Shown<'_>> =
                codes.iter().map(|code| (&server, *code, Severity::Warning, "why")).collect();
            for _ in 0..seconds {
                fixture.probes.now_ms += 1_000;
                let now_ms = fixture.probes.now_ms;
                for seen in fixture.probes.observations.values_mut() {
                    seen.answered_ms = Some(now_ms);
                    seen.last_attempt.iter_mut().for_each(|(at_ms, _)| *at_ms = now_ms);
                }
                let view = View {
                    cluster: fixture.cluster(),
                    observations: &fixture.probes.observations,
                    policy: &fixture.state.policy,
                    downtimes: &fixture.state.downtimes,
                    rejoin_tasks: &fixture.state.rejoin_tasks,
                    now_ms,
                    urgent_round_done_ms: None,
                    recoveries_running: fixture.probes.is_settling,
                    moving: &NO_SERVERS,
                };
                let change =
                    Change::RecordProblems { changes: tracker.changes(&fixture.state, &view, &shown) };
                let command = Command {
                    at_ms: now_ms,
                    wall_ms: now_ms,
                    node: 1,
                    term: 1,
                    by: "t".into(),
                    request_id: None,
                    change,
                };
                fixture.state.apply_entry(now_ms, &command);
            }
        }

        fn history(&self) -> Vec<String> {
            self.0.state.problem_events().iter().map(|event| event.text()).collect()
        }
    }

    #[test]
    fn a_problem_is_recorded_once_across_a_change_of_leader_and_a_restart() {
        let mut case = Case::new();
        case.show(1, &[Code::LaggingReplica]);
        case.show(5, &[Code::BrokenReplica]);
        let stored = serde_json::to_string(&case.0.state).unwrap();
        (case.0.state, case.1) = (serde_json::from_str(&stored).unwrap(), Tracker::default());
        case.show(5, &[Code::BrokenReplica]);
        case.show(9, &[]);
        assert_eq!(
            case.history(),
            ["BrokenReplica: why", "BrokenReplica of db3:3306 ended 3 s ago, after 10 s"]
        );
        assert!(case.0.state.audit.is_empty());
    }

    #[test]
    fn an_errant_write_does_not_end_while_the_primary_is_dead() {
        let mut case = Case::new();
        case.show(2, &[Code::ErrantReplica]);
        case.0.kill(1);
        case.show(60, &[]);
        assert_eq!(case.history(), ["ErrantReplica: why"]);
    }

    #[test]
    fn a_server_that_flaps_for_an_hour_causes_a_few_events() {
        let mut case = Case::new();
        for _ in 0..90 {
            case.show(20, &[Code::UnreachableReplica]);
            case.show(20, &[]);
        }
        case.show(30, &[]);
        let history = case.history();
        assert!(history.len() == 8 && history[7].ends_with("present 87 times"), "{history:#?}");
    }

    #[test]
    fn the_wait_for_settled_probes_does_not_prolong_a_problem() {
        let mut case = Case::new();
        case.show(5, &[Code::BrokenReplica]);
        case.0.probes.is_settling = true;
        case.show(3, &[]);
        case.0.probes.is_settling = false;
        case.show(9, &[]);
        assert!(case.history()[1].ends_with("after 5 s"), "{:?}", case.history());
    }
}
