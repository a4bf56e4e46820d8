//! The history of the clusters' problems. Its events are kept apart from the audit log, so that no number of them can push
//! out a recovery or an operator's action, and no sink receives them.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::{EventKind, Recovery, RecoveryKind, State, audit::EventSubject};
use crate::{
    agreement::majority,
    analysis::{Code, PrimaryEvidence, members::server::format_duration},
    structure::Cluster,
};
use quorate_model::{
    address::Address,
    server::{ClusterId, ServerId},
};

/// The kinds of the events, as clients name them.
pub const EVENT_KINDS: [&str; 2] = ["problem_began", "problem_ended"];
/// How long after its real beginning the leader may first see a problem.
const RECORDED_WITHIN_MS: u64 = 2_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProblemHistory {
    /// The problems that have not ended, oldest first.
    pub open: BTreeMap<ClusterId, Vec<RecordedProblem>>,
    /// The newest events, as many as policy `audit_keep` allows.
    pub events: VecDeque<ProblemEvent>,
}

impl ProblemHistory {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.events.is_empty()
    }
}

/// A problem as the leader first saw it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RecordedProblem {
    pub code: Code,
    pub server: ServerId,
    pub address: Address,
    pub text: String,
    /// The log time of its beginning.
    pub began_ms: u64,
    /// The wall time of its beginning, in Unix milliseconds.
    pub began_wall_ms: u64,
}

/// The beginning or the end of a problem, as the leader proposes it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProblemChange {
    pub cluster: ClusterId,
    pub server: ServerId,
    pub code: Code,
    /// The time since the problem began or ended.
    pub ago_ms: u64,
    pub transition: Transition,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transition {
    Began {
        text: String,
    },
    Ended {
        /// How often the problem was gone and came back before that.
        returns: u32,
        /// Whether the server does not respond, so that the problem has only ceased to apply.
        is_unread: bool,
    },
}

/// The beginning or the end of a problem, as it is kept. The position and the times are as in an `AuditEntry`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProblemEvent {
    pub index: u64,
    pub part: u32,
    pub at_ms: u64,
    pub wall_ms: u64,
    /// The node that saw it.
    pub node: u64,
    pub cluster: ClusterId,
    pub address: Address,
    pub(super) code: Code,
    pub(super) ago_ms: u64,
    pub(super) lasted_ms: u64,
    pub(super) transition: Transition,
}

impl ProblemEvent {
    pub fn kind(&self) -> &'static str {
        EVENT_KINDS[usize::from(matches!(self.transition, Transition::Ended { .. }))]
    }

    pub fn text(&self) -> String {
        let Self { code, address, .. } = self;
        let (returns, is_unread) = match &self.transition {
            Transition::Began { text } => return format!("{code}: {text}"),
            Transition::Ended { returns, is_unread } => (*returns, *is_unread),
        };
        let (ago, lasted) = (format_duration(self.ago_ms), format_duration(self.lasted_ms));
        let mut text = format!("{code} of {address} ended {ago} ago, after {lasted}");
        text.extend(
            (returns > 0).then(|| format!(", in which it was present {} times", returns.saturating_add(1))),
        );
        text.extend(is_unread.then_some("; it no longer applies, but that server still does not respond"));
        text
    }
}

/// Returns whether a problem of the primary shows that clients cannot write, whichever node has seen it.
pub(crate) fn is_outage(code: Code) -> bool {
    matches!(code, Code::DeadPrimary | Code::DeadPrimaryAndSomeReplicas | Code::ReadOnlyPrimary)
}

/// Returns whether a problem of the primary accompanies an outage that other evidence has shown.
fn belongs_to_outage(code: Code) -> bool {
    is_outage(code)
        || matches!(
            code,
            Code::DeadPrimaryAndReplicas
                | Code::DeadPrimaryWithoutReplicas
                | Code::StalledPrimary
                | Code::PrimaryCannotCommit
                | Code::LockedSemiSyncPrimary
                | Code::PrimaryWithTooFewAckers
        )
}

impl State {
    /// Returns the wall time at which the present outage of a cluster began. `seen_since` is when the asking node first
    /// saw it. Problems that follow each other, such as a crash and a read-only restart, are one outage.
    pub(crate) fn writes_down_since_wall_ms(
        &self,
        cluster: &Cluster,
        seen_since: Option<u64>,
    ) -> Option<u64> {
        let primary = cluster.primary_member()?;
        let open = self.open_problems(&cluster.id).iter();
        let open = open.filter(|it| it.server == primary.server && belongs_to_outage(it.code));
        let mut since = open.map(|problem| problem.began_wall_ms).chain(seen_since).min()?;
        let ended = self.problem_events().iter().rev().filter(|event| {
            matches!(event.transition, Transition::Ended { returns: 0, .. })
                && event.address == primary.address
                && belongs_to_outage(event.code)
        });
        for event in ended {
            let end = event.wall_ms.saturating_sub(event.ago_ms);
            if end.saturating_add(RECORDED_WITHIN_MS) >= since {
                since = since.min(end.saturating_sub(event.lasted_ms));
            }
        }
        Some(since)
    }

    /// Returns the wall time, the reason and the text of the leader's last refusal to start a recovery, unless it has
    /// started one since.
    pub fn last_refusal(&self, cluster: &ClusterId) -> Option<(u64, String, String)> {
        let of_start = |kind| matches!(kind, EventKind::RecoveryRefused | EventKind::RecoveryStarted);
        let last =
            self.audit.iter().rev().find(|e| e.cluster.as_ref() == Some(cluster) && of_start(e.kind))?;
        let EventSubject::Refusal { reason, why } = last.subject.clone()? else { return None };
        Some((last.wall_ms, reason, why))
    }

    /// Returns the recorded problems of a cluster that have not ended, oldest first.
    pub fn open_problems(&self, cluster: &ClusterId) -> &[RecordedProblem] {
        self.problem_history.open.get(cluster).map_or(&[], Vec::as_slice)
    }

    pub fn problem_events(&self) -> &VecDeque<ProblemEvent> {
        &self.problem_history.events
    }

    /// Returns the problems that a cluster had when a recovery started.
    pub fn problems_before(&self, recovery: &Recovery) -> &[RecordedProblem] {
        self.recovery_notes.get(&recovery.id).map_or(&[], |notes| &notes.problems)
    }

    /// Returns whether the old primary was seen to work until it was first missed. Otherwise the outage may be longer.
    pub fn is_outage_start_known(&self, recovery: &Recovery) -> bool {
        let watched = self.recovery_notes.get(&recovery.id).and_then(|notes| notes.watched_wall_ms);
        watched.zip(self.outage_began_wall_ms(recovery)).is_some_and(|([began, answered], missed)| {
            began.saturating_add(RECORDED_WITHIN_MS) <= missed
                && missed <= answered.saturating_add(RECORDED_WITHIN_MS)
        })
    }

    /// Returns the wall time at which a node first missed the primary that a failover was to replace.
    pub fn outage_began_wall_ms(&self, recovery: &Recovery) -> Option<u64> {
        let of_primary =
            self.problems_before(recovery).iter().filter(|it| it.server == recovery.old_primary.server);
        // The verdicts come before the problem is recorded.
        let verdicts_near = |began_ms: u64| {
            self.audit.iter().filter(move |event| {
                event.kind == EventKind::Verdict
                    && event.cluster.as_ref() == Some(&recovery.cluster)
                    && event.wall_ms.abs_diff(began_ms) <= RECORDED_WITHIN_MS
                    && event.subject != Some(EventSubject::HealthyVerdict)
            })
        };
        // A primary that shuts down keeps its replicas for a while. Unless the other nodes have missed it too, only the
        // leader may have been cut off.
        let is_shared = |problem: &RecordedProblem| {
            matches!(problem.code, Code::UnreachablePrimary | Code::UnreachablePrimaryWithLaggingReplicas)
                && verdicts_near(problem.began_wall_ms).count() >= majority(recovery.voters.len())
        };
        let outages = of_primary.filter(|problem| belongs_to_outage(problem.code) || is_shared(problem));
        let recorded = outages.map(|problem| problem.began_wall_ms).min();
        let is_automatic = recovery.kind == RecoveryKind::Failover;
        let verdicts =
            recorded.or(is_automatic.then_some(recovery.started_wall_ms)).into_iter().flat_map(verdicts_near);
        let reported = recovery.evidence.iter().filter_map(|dated| {
            let for_ms = match dated.verdict.failure()?.2.primary {
                PrimaryEvidence::Gone { .. } => 0,
                PrimaryEvidence::Silent { for_ms } | PrimaryEvidence::CannotCommit { for_ms } => for_ms,
            };
            recovery.started_wall_ms.checked_sub(dated.age_ms.checked_add(for_ms)?)
        });
        reported
            .chain(recorded)
            .chain(verdicts.map(|event| event.wall_ms))
            .min()
            .filter(|_| recovery.kind != RecoveryKind::Switchover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{replicated::AuditEntry, samples};
    use quorate_model::server::Flavor;

    /// The primary refuses connections from 1 s on, and keeps its replicas until the failover starts at 10 s.
    fn outage_began_with_verdicts(verdicts: u64) -> Option<u64> {
        let recovery = Recovery {
            started_wall_ms: 10_000,
            evidence: vec![samples::dead(1)],
            voters: vec![1, 2, 3],
            ..samples::recovery(Flavor::MySql)
        };
        let verdict = |index| AuditEntry {
            index,
            part: 0,
            at_ms: 1_000,
            wall_ms: 1_000,
            kind: EventKind::Verdict,
            cluster: Some(recovery.cluster.clone()),
            server: None,
            recovery: None,
            by: String::new(),
            text: String::new(),
            subject: None,
        };
        let mut state = samples::state();
        state.audit.extend((0..verdicts).map(verdict));
        state.recovery_notes.entry(recovery.id).or_default().problems.push(RecordedProblem {
            code: Code::UnreachablePrimary,
            server: samples::id(1),
            address: samples::address(1),
            text: String::new(),
            began_ms: 1_200,
            began_wall_ms: 1_200,
        });
        state.outage_began_wall_ms(&recovery)
    }

    #[test]
    fn the_outage_of_a_clean_stop_begins_when_most_nodes_miss_the_primary() {
        assert_eq!(outage_began_with_verdicts(2), Some(1_000));
        assert_eq!(outage_began_with_verdicts(1), Some(9_999));
    }
}
