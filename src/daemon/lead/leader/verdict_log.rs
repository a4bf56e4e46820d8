//! Decides when a changed verdict is written to the log. Operators read those entries, a running recovery
//! counts them, and a restarted node continues from their sequence numbers.
//!
//! Most verdicts wait briefly. A start records its own evidence and a passing verdict is replaced by the next,
//! so many never need an entry, and no entry is committed ahead of the start that it leads to.

use std::collections::{BTreeMap, BTreeSet};

use super::{Leader, verdicts::LoggedSequences};
use quorate_core::{
    analysis::{Finding, Verdict},
    replicated::{Change, State},
};
use quorate_model::server::ClusterId;

/// How long a failure waits for the other nodes' verdicts, which may start a recovery.
const FAILURE_DELAY_MS: u64 = 100;
/// How long a blind verdict must last. Nodes are blind for a moment after a stall or a change of the primary.
const BLIND_DELAY_MS: u64 = 500;
/// The interval between routine entries, so that a change of the whole fleet does not flood the log.
const ROUTINE_INTERVAL_MS: u64 = 3;
/// The interval at which a verdict is checked again while a start is being committed.
const STARTING_RECHECK_MS: u64 = 10;
/// The same verdict is not proposed again for this long, because the earlier proposal may still be committed.
const PROPOSAL_PENDING_MS: u64 = 5_000;

/// A cluster and a node.
type Key = (ClusterId, u64);

#[derive(Debug, Default)]
pub(super) struct VerdictLog {
    waiting: BTreeMap<Key, Waiting>,
    /// The keys of `waiting`, by the time at which they are due.
    schedule: BTreeSet<(u64, Key)>,
    /// The label of the last verdict that was proposed, and when it was proposed.
    proposed: BTreeMap<Key, (String, u64)>,
    sequences: LoggedSequences,
    next_routine_ms: u64,
}

#[derive(Debug)]
struct Waiting {
    verdict: Verdict,
    due_ms: u64,
    /// Whether the verdict is logged for its sequence number, even if its finding is not new.
    records_sequence: bool,
}

/// What a verdict adds to the log.
#[derive(PartialEq)]
enum Novelty {
    /// The log already has this finding.
    None,
    /// A running recovery counts the verdict.
    Urgent,
    /// The verdict can wait until the running recovery has ended.
    AfterRecovery,
    /// A failure, or the end of one.
    Failure,
    /// A node's first verdict on a cluster, or the beginning or end of its blindness.
    Routine,
}

fn novelty(state: &State, verdict: &Verdict) -> Novelty {
    let Some(cluster) = state.clusters.get(&verdict.cluster) else { return Novelty::None };
    let logged = state.verdicts.get(&verdict.cluster).and_then(|by_node| by_node.get(&verdict.node));
    let was_failure = logged.is_some_and(|logged| logged.failure().is_some());
    match &verdict.finding {
        _ if logged.is_some_and(|logged| logged.label() == verdict.label()) => Novelty::None,
        Finding::Healthy if cluster.active_recovery.is_some() => Novelty::Urgent,
        Finding::Failure { .. } if cluster.active_recovery.is_some() && !was_failure => Novelty::Urgent,
        _ if cluster.active_recovery.is_some() => Novelty::AfterRecovery,
        Finding::Failure { .. } => Novelty::Failure,
        _ if was_failure => Novelty::Failure,
        _ => Novelty::Routine,
    }
}

impl VerdictLog {
    /// Notes a verdict that has arrived. `is_starting` says that a start is being committed for its cluster.
    pub(super) fn note(&mut self, state: &State, verdict: &Verdict, is_starting: bool, now_ms: u64) {
        let newest_logged = || {
            let logged = state.verdicts.values().filter_map(|by_node| by_node.get(&verdict.node));
            logged.map(|logged| logged.sequence).max().unwrap_or(0)
        };
        let is_behind = self.sequences.is_behind(verdict.node, verdict.sequence, newest_logged);
        if is_behind {
            self.sequences.note_logged(verdict.node, verdict.sequence);
        }
        let key = (verdict.cluster.clone(), verdict.node);
        let is_newer = |known: &Waiting| {
            known.verdict.incarnation == verdict.incarnation && known.verdict.sequence > verdict.sequence
        };
        if self.waiting.get(&key).is_some_and(is_newer) {
            return;
        }
        let before = self.take(&key);
        let records_sequence = is_behind || before.as_ref().is_some_and(|before| before.records_sequence);
        let same_finding = before.filter(|before| before.verdict.label() == verdict.label());
        let is_blind = matches!(verdict.finding, Finding::Blind { .. });
        let delay_ms = if is_blind { BLIND_DELAY_MS } else { 0 };
        let due_ms = match (novelty(state, verdict), same_finding) {
            _ if records_sequence => now_ms,
            // The start is about to log the node's failure, which this verdict may retract.
            (Novelty::None, _) if is_starting => now_ms,
            (Novelty::None, _) => return,
            (Novelty::Urgent, _) => now_ms,
            (_, Some(before)) => before.due_ms,
            (Novelty::Routine, None) => {
                let turn_ms = self.next_routine_ms.max(now_ms);
                self.next_routine_ms = turn_ms + ROUTINE_INTERVAL_MS;
                turn_ms + delay_ms
            }
            (_, None) if verdict.failure().is_some() => now_ms + FAILURE_DELAY_MS,
            (_, None) => now_ms + delay_ms,
        };
        self.put(key, Waiting { verdict: verdict.clone(), due_ms, records_sequence });
    }

    /// Makes the waiting verdicts on a cluster due, because a recovery has started there and may count them.
    pub(super) fn expedite(&mut self, cluster: &ClusterId, now_ms: u64) {
        let of_cluster = self.waiting.range((cluster.clone(), 0)..=(cluster.clone(), u64::MAX));
        for key in of_cluster.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if let Some(waiting) = self.take(&key) {
                self.put(key, Waiting { due_ms: now_ms, ..waiting });
            }
        }
    }

    /// Returns when the next verdict is due.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.schedule.first().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the verdicts to propose now. `starting` lists the clusters whose start is being committed.
    pub(super) fn take_due(
        &mut self,
        state: &State,
        starting: &BTreeSet<ClusterId>,
        now_ms: u64,
    ) -> Vec<Verdict> {
        let mut due = Vec::new();
        while let Some((_, key)) = self.schedule.first().filter(|(due_ms, _)| *due_ms <= now_ms).cloned()
            && let Some(waiting) = self.take(&key)
        {
            let (novelty, label) = (novelty(state, &waiting.verdict), waiting.verdict.label());
            let is_proposed = self.proposed.get(&key).is_some_and(|(proposed, at_ms)| {
                *proposed == label && now_ms.saturating_sub(*at_ms) < PROPOSAL_PENDING_MS
            });
            if starting.contains(&key.0) {
                self.put(key, Waiting { due_ms: now_ms + STARTING_RECHECK_MS, ..waiting });
            } else if novelty == Novelty::AfterRecovery && !waiting.records_sequence {
                self.put(key, Waiting { due_ms: now_ms + BLIND_DELAY_MS, ..waiting });
            } else if waiting.records_sequence || novelty != Novelty::None && !is_proposed {
                self.sequences.note_logged(key.1, waiting.verdict.sequence);
                self.proposed.insert(key, (label, now_ms));
                due.push(waiting.verdict);
            }
        }
        due
    }

    /// Forgets what was proposed for a cluster: the cluster is gone, or a start has recorded other verdicts.
    pub(super) fn forget_proposals(&mut self, cluster: &ClusterId) {
        let of_cluster = self.proposed.range((cluster.clone(), 0)..=(cluster.clone(), u64::MAX));
        for key in of_cluster.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.proposed.remove(&key);
        }
    }

    fn take(&mut self, key: &Key) -> Option<Waiting> {
        let waiting = self.waiting.remove(key)?;
        self.schedule.remove(&(waiting.due_ms, key.clone()));
        Some(waiting)
    }

    fn put(&mut self, key: Key, waiting: Waiting) {
        self.schedule.insert((waiting.due_ms, key.clone()));
        self.waiting.insert(key, waiting);
    }
}

impl Leader {
    /// Proposes the verdicts that are due, in the background.
    pub(super) fn log_due_verdicts(&mut self) {
        let now_ms = self.context.now_ms();
        let due =
            self.context.read(|state| self.verdict_log.take_due(state, &self.verdicts.starting, now_ms));
        due.into_iter().for_each(|verdict| self.commit_in_background(Change::ReportVerdict { verdict }));
    }
}
