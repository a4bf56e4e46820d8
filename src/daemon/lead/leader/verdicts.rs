//! The verdicts that the leader has received, with their ages. A new leader starts with none.
//!
//! Each node numbers its verdicts, and an older verdict never replaces a newer one. A restarted node
//! continues from its highest sequence number in the log, so the log must not fall far behind the numbers
//! that the leader has received.
//!
//! A node does not repeat its healthy verdicts one by one. A [`Renewal`] refreshes all of them at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use quorate_core::{
    agreement::DatedVerdict,
    analysis::{Finding, Verdict},
};
use quorate_model::server::ClusterId;

/// How far a node's sequence number may run ahead of the log before a verdict is logged only to record that
/// number.
const LOG_SEQUENCE_EVERY: u64 = 200;
/// A gap between two equal verdicts above which they do not count as continuous: a different verdict may have
/// been lost in between, or the leader's machine was suspended. An unchanged verdict is repeated or
/// renewed at least every two seconds, and this allows for one lost report.
const MAX_REPORT_GAP_MS: u64 = 5_000;

pub use crate::observe::observer::RESTART_GAP;

/// Each node's highest verdict sequence number that is in the log or has been proposed.
#[derive(Debug, Default)]
pub struct LoggedSequences(BTreeMap<u64, u64>);

impl LoggedSequences {
    /// Returns whether `sequence` is so far ahead of the log that it should be recorded. `logged` returns the
    /// node's highest number in the log.
    pub fn is_behind(&mut self, node: u64, sequence: u64, logged: impl FnOnce() -> u64) -> bool {
        let newest = *self.0.entry(node).or_insert_with(logged);
        sequence >= newest.saturating_add(LOG_SEQUENCE_EVERY)
    }

    /// Notes that a verdict is being proposed to the log.
    pub fn note_logged(&mut self, node: u64, sequence: u64) {
        let newest = self.0.entry(node).or_default();
        *newest = sequence.max(*newest);
    }
}

/// A node's statement that none of its healthy verdicts has changed. It never refreshes a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    pub node: u64,
    /// The incarnation of the node's data directory.
    pub incarnation: String,
    /// The sequence numbers that the node has used since its process started.
    pub sequences: RangeInclusive<u64>,
    /// The earliest time at which the node can have made the statement, in milliseconds of this node's
    /// CLOCK_BOOTTIME.
    pub judged_ms: u64,
}

#[derive(Debug)]
struct StoredRenewal {
    latest: Renewal,
    /// Since when the node's process has sent renewals without a break.
    since_ms: u64,
}

#[derive(Debug, Clone)]
struct StoredVerdict {
    verdict: Verdict,
    /// The earliest time at which the verdict can have been reached, in milliseconds of this node's
    /// CLOCK_BOOTTIME. `None` if unknown.
    judged_ms: Option<u64>,
    /// Since when the node has reported an equivalent verdict without a break, if known.
    since_ms: Option<u64>,
}

impl StoredVerdict {
    /// Returns `judged_ms` and `since_ms`, with the node's latest renewal taken into account.
    fn times(&self, renewals: &BTreeMap<u64, StoredRenewal>) -> (Option<u64>, Option<u64>) {
        let verdict = &self.verdict;
        let renewal = renewals.get(&verdict.node).filter(|StoredRenewal { latest, .. }| {
            verdict.finding == Finding::Healthy
                && latest.incarnation == verdict.incarnation
                && latest.sequences.contains(&verdict.sequence)
        });
        let Some(renewal) = renewal else { return (self.judged_ms, self.since_ms) };
        let is_unbroken = self.judged_ms.is_some_and(|at| renewal.since_ms <= at + MAX_REPORT_GAP_MS);
        let since_ms = if is_unbroken { self.since_ms } else { Some(renewal.since_ms) };
        (self.judged_ms.max(Some(renewal.latest.judged_ms)), since_ms)
    }
}

/// Each node's latest verdict on each cluster. Verdict times, including `now_ms` arguments, use
/// CLOCK_BOOTTIME, so that verdicts keep aging while the leader's machine is suspended.
#[derive(Debug, Default)]
pub struct VerdictTable {
    latest: BTreeMap<ClusterId, BTreeMap<u64, StoredVerdict>>,
    /// Each node's latest renewal.
    renewals: BTreeMap<u64, StoredRenewal>,
    /// For each cluster, when its latest urgent probe round times out, in monotonic milliseconds.
    pub rounds: BTreeMap<ClusterId, u64>,
    /// For each cluster with an agreed failure, until when the remaining voters may still contradict it.
    pub(super) veto_deadlines: BTreeMap<ClusterId, u64>,
    /// Clusters for which the start of a recovery is being committed.
    pub starting: BTreeSet<ClusterId>,
}

impl VerdictTable {
    /// Stores a verdict, unless a newer one from the same node is stored. A verdict of unknown age
    /// invalidates the node's previous verdict, unless the two are equivalent; then the previous one is kept
    /// with its age.
    pub fn insert(&mut self, verdict: Verdict, mut judged_ms: Option<u64>) {
        let of_cluster = self.latest.entry(verdict.cluster.clone()).or_default();
        let mut since_ms = None;
        let stored = of_cluster.get(&verdict.node);
        if let Some(stored) = stored.filter(|stored| stored.verdict.incarnation == verdict.incarnation) {
            let is_same = is_equivalent(&stored.verdict, &verdict);
            if stored.verdict.sequence > verdict.sequence || judged_ms.is_none() && is_same {
                return;
            }
            let (stored_ms, stored_since_ms) = stored.times(&self.renewals);
            if stored.verdict == verdict {
                // Both times are lower bounds for the same verdict.
                judged_ms = judged_ms.max(stored_ms);
            }
            let gap_ms = stored_ms.zip(judged_ms).map(|(then, now)| now.saturating_sub(then));
            since_ms = stored_since_ms.filter(|_| is_same && gap_ms <= Some(MAX_REPORT_GAP_MS));
        }
        let since_ms = since_ms.or(judged_ms);
        of_cluster.insert(verdict.node, StoredVerdict { verdict, judged_ms, since_ms });
    }

    /// Refreshes a node's healthy verdicts. The cost does not depend on their number.
    pub fn renew(&mut self, renewal: Renewal) {
        let mut since_ms = renewal.judged_ms;
        if let Some(stored) = self.renewals.get(&renewal.node) {
            let before = &stored.latest;
            if before.judged_ms > renewal.judged_ms {
                return;
            }
            let is_same_process = (&before.incarnation, before.sequences.start())
                == (&renewal.incarnation, renewal.sequences.start());
            if is_same_process && renewal.judged_ms - before.judged_ms <= MAX_REPORT_GAP_MS {
                since_ms = stored.since_ms;
            }
        }
        self.renewals.insert(renewal.node, StoredRenewal { latest: renewal, since_ms });
    }

    /// Returns the verdicts on a cluster, each with an upper bound of its age. Verdicts of unknown age are
    /// left out.
    pub fn dated_verdicts(&self, cluster: &ClusterId, now_ms: u64) -> Vec<DatedVerdict> {
        self.persisted_for(cluster, now_ms, 0)
    }

    /// Returns the dated verdicts that their nodes have reported without a break for at least `for_ms`.
    pub fn persisted_for(&self, cluster: &ClusterId, now_ms: u64, for_ms: u64) -> Vec<DatedVerdict> {
        let of_cluster = self.latest.get(cluster).into_iter().flat_map(BTreeMap::values);
        of_cluster
            .filter_map(|stored| {
                let (judged_ms, since_ms) = stored.times(&self.renewals);
                let age_ms = now_ms.saturating_sub(judged_ms?);
                let has_lasted = since_ms.is_none_or(|since| now_ms.saturating_sub(since) >= for_ms);
                has_lasted.then(|| DatedVerdict { verdict: stored.verdict.clone(), age_ms })
            })
            .collect()
    }
}

/// Returns whether two verdicts of one node are equivalent for reaching agreement.
fn is_equivalent(one: &Verdict, other: &Verdict) -> bool {
    let counts = |v: &Verdict| v.failure().map(|(class, code, evidence)| (class, code, evidence.hard));
    (one.epoch, &one.subject, one.label()) == (other.epoch, &other.subject, other.label())
        && counts(one) == counts(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::server::ServerId;

    fn verdict(sequence: u64) -> Verdict {
        Verdict {
            node: 2,
            incarnation: "i".into(),
            sequence,
            cluster: ClusterId("c".into()),
            epoch: 1,
            subject: ServerId("s".into()),
            finding: Finding::Healthy,
        }
    }

    #[test]
    fn a_restarted_node_is_accepted_after_a_long_run_of_equal_verdicts() {
        let (mut table, mut sequences) = (VerdictTable::default(), LoggedSequences::default());
        let mut logged = 1_000;
        for sequence in 1_001..20_000 {
            table.insert(verdict(sequence), Some(0));
            if sequences.is_behind(2, sequence, || logged) {
                sequences.note_logged(2, sequence);
                logged = sequence;
            }
        }
        table.insert(verdict(logged + RESTART_GAP), Some(70_000));
        let verdicts = table.dated_verdicts(&ClusterId("c".into()), 70_000);
        assert_eq!((verdicts[0].verdict.sequence, verdicts[0].age_ms), (logged + RESTART_GAP, 0));
        assert!(logged > 19_000, "the highest logged sequence number is only {logged}");
    }

    fn renewal(sequences: RangeInclusive<u64>, judged_ms: u64) -> Renewal {
        Renewal { node: 2, incarnation: "i".into(), sequences, judged_ms }
    }

    #[test]
    fn a_renewal_refreshes_only_healthy_verdicts_of_the_same_process() {
        let age_after = |verdict: Verdict, renewal: Renewal| {
            let mut table = VerdictTable::default();
            table.insert(verdict, Some(100));
            table.renew(renewal);
            table.dated_verdicts(&ClusterId("c".into()), 1_000)[0].age_ms
        };
        assert_eq!(age_after(verdict(7), renewal(5..=9, 900)), 100);
        assert_eq!(age_after(verdict(7), renewal(5..=9, 50)), 900, "the verdict is newer than the renewal");
        assert_eq!(age_after(verdict(7), renewal(8..=9, 900)), 900, "the node has restarted");
        assert_eq!(age_after(verdict(7), Renewal { incarnation: "j".into(), ..renewal(5..=9, 900) }), 900);
        let finding = quorate_core::samples::dead(2).verdict.finding;
        assert_eq!(age_after(Verdict { finding, ..verdict(7) }, renewal(5..=9, 900)), 900);
    }

    #[test]
    fn a_renewed_verdict_persists_only_if_renewed_without_a_break() {
        let (mut table, cluster) = (VerdictTable::default(), ClusterId("c".into()));
        table.insert(verdict(7), Some(0));
        (1..=9).for_each(|second| table.renew(renewal(1..=7, second * 1_000)));
        table.insert(verdict(8), Some(9_500));
        assert_eq!(table.persisted_for(&cluster, 9_500, 9_500).len(), 1);
        table.renew(renewal(1..=8, 20_000));
        assert_eq!(table.persisted_for(&cluster, 20_500, 501), []);
        assert_eq!(table.persisted_for(&cluster, 20_500, 500).len(), 1);
    }

    #[test]
    fn an_older_verdict_does_not_replace_a_newer_one() {
        let mut table = VerdictTable::default();
        table.insert(verdict(7), Some(100));
        table.insert(verdict(6), Some(200));
        assert_eq!(table.dated_verdicts(&ClusterId("c".into()), 200)[0].age_ms, 100);
    }

    #[test]
    fn a_verdict_of_unknown_age_is_not_counted_and_invalidates_the_previous_one() {
        let mut table = VerdictTable::default();
        table.insert(verdict(7), Some(100));
        table.insert(Verdict { finding: Finding::Blind { why: "paused".into() }, ..verdict(8) }, None);
        assert_eq!(table.dated_verdicts(&ClusterId("c".into()), 200), []);
    }

    #[test]
    fn a_verdict_persists_only_if_reported_without_a_break() {
        let mut table = VerdictTable::default();
        let cluster = ClusterId("c".into());
        table.insert(verdict(7), Some(100));
        table.insert(verdict(8), Some(600));
        assert_eq!(table.persisted_for(&cluster, 1_000, 901), []);
        assert_eq!(table.persisted_for(&cluster, 1_000, 900)[0].age_ms, 400);
        table.insert(Verdict { finding: Finding::Blind { why: "paused".into() }, ..verdict(9) }, Some(700));
        table.insert(verdict(10), Some(800));
        assert_eq!(
            table.persisted_for(&cluster, 1_000, 900),
            [],
            "the node reported a different verdict in between"
        );
        table.insert(verdict(11), Some(5_900));
        assert_eq!(
            table.persisted_for(&cluster, 6_000, 900),
            [],
            "the node was silent for too long in between"
        );
    }

    /// This happens after an election: the response to the urgent round is followed by a report sent before
    /// the node had a leader timestamp.
    #[test]
    fn an_equivalent_verdict_of_unknown_age_keeps_the_previous_one() {
        let mut table = VerdictTable::default();
        table.insert(verdict(7), Some(100));
        table.insert(verdict(8), None);
        let verdicts = table.dated_verdicts(&ClusterId("c".into()), 200);
        assert_eq!((verdicts[0].verdict.sequence, verdicts[0].age_ms), (7, 100));
    }
}
