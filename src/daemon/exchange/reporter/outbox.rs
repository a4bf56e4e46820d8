//! Keeps this node's newest verdict on each cluster, and chooses what the leader is sent next. Does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use quorate_core::analysis::{Finding, Verdict};
use quorate_model::server::ClusterId;

/// The maximum [`weight`] of the verdicts that one message takes from the queues.
const BATCH_WEIGHT: usize = 256;
/// A healthy verdict this young is sent to a new leader without delay. The observer repeats a healthy verdict
/// that often only if another node may be reporting a failure, which the verdict contradicts.
const RECENT_MS: u64 = 3_000;

/// The content of one message. Times are milliseconds of this node's CLOCK_BOOTTIME.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Parcel {
    /// The verdicts, each with the time at which it last held.
    pub verdicts: Vec<(Verdict, u64)>,
    /// The sequence numbers of the healthy verdicts that still held at that time.
    pub renewal: Option<(RangeInclusive<u64>, u64)>,
}

/// The verdicts of this node and their delivery state.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The newest verdict on each cluster, and when it was reached.
    newest: BTreeMap<ClusterId, (Verdict, u64)>,
    /// The clusters whose verdict is to be sent at once.
    due: BTreeSet<ClusterId>,
    /// The clusters whose verdict is healthy and unchanged, but unknown to the leader.
    backlog: BTreeSet<ClusterId>,
    /// The clusters whose verdict is not healthy and not acknowledged. The leader may still hold a healthy
    /// one, which a renewal must not refresh.
    unacknowledged: BTreeSet<ClusterId>,
    renewal: Option<(RangeInclusive<u64>, u64)>,
    is_renewal_due: bool,
}

impl Outbox {
    /// Queues a verdict in place of the cluster's previous one.
    pub fn put(&mut self, verdict: Verdict, judged_ms: u64) {
        let cluster = verdict.cluster.clone();
        match verdict.finding {
            Finding::Healthy => self.unacknowledged.remove(&cluster),
            _ => self.unacknowledged.insert(cluster.clone()),
        };
        self.backlog.remove(&cluster);
        self.due.insert(cluster.clone());
        self.newest.insert(cluster, (verdict, judged_ms));
    }

    /// Queues the statement that all healthy verdicts still held at `judged_ms`.
    pub fn renew(&mut self, sequences: RangeInclusive<u64>, judged_ms: u64) {
        (self.renewal, self.is_renewal_due) = (Some((sequences, judged_ms)), true);
    }

    /// Drops the verdict on a cluster that no longer exists.
    pub fn forget(&mut self, cluster: &ClusterId) {
        self.newest.remove(cluster);
        for queue in [&mut self.due, &mut self.backlog, &mut self.unacknowledged] {
            queue.remove(cluster);
        }
    }

    /// Queues every verdict, for a leader that has none of them.
    pub(crate) fn queue_all(&mut self, now_ms: u64) {
        for (cluster, (verdict, judged_ms)) in &self.newest {
            let is_healthy = verdict.finding == Finding::Healthy;
            if !is_healthy {
                self.unacknowledged.insert(cluster.clone());
            }
            match is_healthy && now_ms.saturating_sub(*judged_ms) > RECENT_MS {
                true => self.backlog.insert(cluster.clone()),
                false => self.due.insert(cluster.clone()),
            };
        }
    }

    /// Returns the number of verdicts that wait to be sent.
    pub fn waiting(&self) -> usize {
        self.due.len() + self.backlog.len()
    }

    /// Takes the next message, if there is one. The backlog is sent only `with_backlog`, and only if nothing
    /// else is due, so that it never delays a failure.
    pub fn take(&mut self, with_backlog: bool) -> Option<Parcel> {
        let queue = if self.due.is_empty() && with_backlog { &mut self.backlog } else { &mut self.due };
        let (mut clusters, mut total) = (BTreeSet::new(), 0);
        while total < BATCH_WEIGHT
            && let Some(cluster) = queue.pop_first()
        {
            total += self.newest.get(&cluster).map_or(0, |(verdict, _)| weight(verdict));
            clusters.insert(cluster);
        }
        let renewal = self.take_renewal(&mut clusters);
        let verdicts: Vec<_> = clusters.iter().filter_map(|cluster| self.dated(cluster)).collect();
        (!verdicts.is_empty() || renewal.is_some()).then_some(Parcel { verdicts, renewal })
    }

    /// Takes a renewal that is due, and adds the verdicts that must accompany it to `clusters`.
    fn take_renewal(&mut self, clusters: &mut BTreeSet<ClusterId>) -> Option<(RangeInclusive<u64>, u64)> {
        if !self.is_renewal_due {
            return None;
        }
        let missing = self.unacknowledged.difference(clusters).filter_map(|cluster| self.newest.get(cluster));
        if missing.take(BATCH_WEIGHT + 1).map(|(verdict, _)| weight(verdict)).sum::<usize>() > BATCH_WEIGHT {
            return None;
        }
        clusters.extend(self.unacknowledged.iter().cloned());
        self.is_renewal_due = false;
        self.renewal.clone()
    }

    fn dated(&self, cluster: &ClusterId) -> Option<(Verdict, u64)> {
        let (verdict, judged_ms) = self.newest.get(cluster)?;
        let renewal = self.renewal.as_ref().filter(|_| verdict.finding == Finding::Healthy);
        Some((verdict.clone(), renewal.map_or(*judged_ms, |(_, renewed_ms)| *renewed_ms.max(judged_ms))))
    }

    /// Handles the end of a message that held these clusters' verdicts with these sequence numbers. Verdicts
    /// that were not delivered are queued again, unless newer ones have replaced them.
    pub fn settle(&mut self, sent: Vec<(ClusterId, u64)>, is_delivered: bool) {
        for (cluster, sequence) in sent {
            if self.newest.get(&cluster).is_some_and(|(verdict, _)| verdict.sequence == sequence) {
                match is_delivered {
                    true => self.unacknowledged.remove(&cluster),
                    false => self.due.insert(cluster),
                };
            }
        }
    }
}

/// Returns a verdict's size in units of about 500 bytes.
fn weight(verdict: &Verdict) -> usize {
    1 + verdict.failure().map_or(0, |(_, _, evidence)| evidence.replicas.len() / 8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;

    fn dead(cluster: usize, sequence: u64) -> Verdict {
        Verdict { cluster: ClusterId(format!("c{cluster:04}")), sequence, ..samples::dead(2).verdict }
    }

    fn healthy(cluster: usize, sequence: u64) -> Verdict {
        Verdict { finding: Finding::Healthy, ..dead(cluster, sequence) }
    }

    fn keys(parcel: &Parcel) -> Vec<(ClusterId, u64)> {
        parcel.verdicts.iter().map(|(verdict, _)| (verdict.cluster.clone(), verdict.sequence)).collect()
    }

    /// Delivers everything, and returns the number of verdicts in each message.
    fn deliver_all(outbox: &mut Outbox) -> Vec<usize> {
        let mut sizes = Vec::new();
        while let Some(parcel) = outbox.take(true) {
            sizes.push(parcel.verdicts.len());
            outbox.settle(keys(&parcel), true);
        }
        sizes
    }

    fn quiet_fleet() -> Outbox {
        let mut outbox = Outbox::default();
        (0..600).for_each(|cluster| outbox.put(healthy(cluster, cluster as u64), 0));
        assert_eq!(deliver_all(&mut outbox), [256, 256, 88]);
        outbox
    }

    #[test]
    fn a_quiet_fleet_costs_one_message_without_verdicts() {
        let mut outbox = quiet_fleet();
        outbox.renew(0..=599, 1_000);
        assert_eq!(outbox.take(true), Some(Parcel { verdicts: vec![], renewal: Some((0..=599, 1_000)) }));
        assert_eq!(outbox.take(true), None);
    }

    #[test]
    fn a_lost_verdict_is_sent_again_unless_a_newer_one_replaced_it() {
        let mut outbox = Outbox::default();
        outbox.put(dead(1, 1), 10);
        outbox.put(dead(2, 2), 10);
        let lost = outbox.take(true).unwrap();
        outbox.put(healthy(2, 3), 20);
        deliver_all(&mut outbox);
        outbox.settle(keys(&lost), false);
        assert_eq!(outbox.take(true).unwrap().verdicts, [(dead(1, 1), 10)]);
    }

    #[test]
    fn a_renewal_carries_the_failures_that_the_leader_may_lack() {
        let mut outbox = quiet_fleet();
        outbox.put(dead(7, 600), 900);
        outbox.take(true).expect("this message is still in flight");
        outbox.renew(0..=600, 1_000);
        let parcel = outbox.take(true).unwrap();
        assert_eq!((parcel.verdicts, parcel.renewal.is_some()), (vec![(dead(7, 600), 900)], true));
    }

    #[test]
    fn a_new_leader_gets_failures_and_recent_verdicts_first() {
        let mut outbox = quiet_fleet();
        outbox.put(dead(599, 600), 1_000);
        outbox.put(healthy(598, 601), 9_000);
        outbox.renew(0..=601, 9_500);
        deliver_all(&mut outbox);
        outbox.queue_all(10_000);
        // The renewal dates only the healthy verdict.
        assert_eq!(
            outbox.take(true).unwrap().verdicts,
            [(healthy(598, 601), 9_500), (dead(599, 600), 1_000)]
        );
        assert_eq!(outbox.take(false), None);
        assert_eq!(deliver_all(&mut outbox), [256, 256, 86]);
    }
}
