//! Decides which failovers run now and which wait, when many clusters fail at once.
//!
//! A failover's deadlines begin when it starts. If all started together, they would slow each other down until
//! those deadlines cancelled them. So at most `recoveries_at_once` hold a place, from their admission until they
//! have published the new primary.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::mutant::{Mutant, is_injected};
use crate::replicated::{Phase, Recovery, RecoveryKind};
use quorate_model::server::ClusterId;

/// How long a failover keeps its place. One that takes longer is waiting for a server or a hook rather than
/// for this node, and continues without a place.
pub const PLACE_HELD_MS: u64 = 1_500;
/// A cluster that has waited for this long is reported to operators.
const REPORT_AFTER_MS: u64 = 1_000;

/// Returns whether a recovery takes a place. Operators' requests, rollbacks and repointing do not.
pub fn needs_place(recovery: &Recovery) -> bool {
    recovery.kind == RecoveryKind::Failover
        && recovery.phase < Phase::Published
        && !recovery.is_rolling_back()
}

/// The reason why a cluster needs a place. The first variant is admitted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// An earlier leader left a failover unfinished, whose replicas may already be stopped.
    Resume,
    /// A majority agrees that the primary has failed.
    Start,
}

/// A position in the queue. The smallest is admitted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    demand: Demand,
    priority: Reverse<i32>,
    since_ms: u64,
}

/// The leader's queue of failovers, and the places that are taken. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Admission {
    queue: BTreeSet<(Rank, ClusterId)>,
    ranks: BTreeMap<ClusterId, Rank>,
    /// The waiting clusters that have not been reported, by the time of their arrival.
    unreported: BTreeSet<(u64, ClusterId)>,
    /// The clusters that hold a place, each with the time at which it took the place.
    places: BTreeMap<ClusterId, u64>,
}

impl Admission {
    /// Adds a cluster to the queue. A cluster that is already waiting keeps its time of arrival.
    pub fn enqueue(&mut self, cluster: &ClusterId, demand: Demand, priority: i32, now_ms: u64) {
        let before = self.ranks.get(cluster).copied();
        let since_ms = before.map_or(now_ms, |rank| rank.since_ms);
        let rank = Rank { demand, priority: Reverse(priority), since_ms };
        match before {
            Some(before) if before == rank => return,
            Some(before) => self.queue.remove(&(before, cluster.clone())),
            None => self.unreported.insert((now_ms, cluster.clone())),
        };
        self.ranks.insert(cluster.clone(), rank);
        self.queue.insert((rank, cluster.clone()));
        self.check_queue();
    }

    /// Takes a cluster out of the queue, if it waits for this reason.
    pub fn dequeue(&mut self, cluster: &ClusterId, demand: Demand) {
        if let Some(rank) = self.ranks.get(cluster).copied().filter(|rank| rank.demand == demand) {
            self.ranks.remove(cluster);
            self.queue.remove(&(rank, cluster.clone()));
            self.unreported.remove(&(rank.since_ms, cluster.clone()));
        }
        self.check_queue();
    }

    fn check_queue(&self) {
        invariant!(
            self.queue.len() == self.ranks.len() && self.unreported.len() <= self.ranks.len(),
            "a cluster is queued twice, or was not removed completely (P18)"
        );
    }

    pub fn is_waiting(&self, cluster: &ClusterId) -> bool {
        self.ranks.contains_key(cluster)
    }

    /// Returns the number of clusters in the queue.
    pub fn waiting(&self) -> usize {
        self.ranks.len()
    }

    /// Returns the first cluster in the queue, if fewer than `limit` places are taken.
    pub fn first_admissible(&mut self, limit: usize, now_ms: u64) -> Option<(ClusterId, Demand)> {
        let (rank, cluster) = self.queue.first()?;
        if self.places.len() >= limit {
            self.places.retain(|_, since_ms| now_ms.saturating_sub(*since_ms) < PLACE_HELD_MS);
        }
        (self.places.len() < limit || is_injected(Mutant::QueueUnlimited))
            .then(|| (cluster.clone(), rank.demand))
    }

    pub fn take_place(&mut self, cluster: &ClusterId, now_ms: u64) {
        self.places.insert(cluster.clone(), now_ms);
    }

    pub fn has_place(&self, cluster: &ClusterId) -> bool {
        self.places.contains_key(cluster)
    }

    pub fn release_place(&mut self, cluster: &ClusterId) {
        self.places.remove(cluster);
    }

    /// Returns a cluster that has waited long enough to be reported. Each is returned once.
    pub fn next_to_report(&mut self, now_ms: u64) -> Option<ClusterId> {
        self.unreported
            .first()
            .filter(|(since_ms, _)| now_ms.saturating_sub(*since_ms) >= REPORT_AFTER_MS)?;
        self.unreported.pop_first().map(|(_, cluster)| cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> ClusterId {
        ClusterId(name.to_owned())
    }

    /// Admits as many clusters as the limit allows, and returns their names.
    fn admit(admission: &mut Admission, limit: usize, now_ms: u64) -> Vec<String> {
        let mut admitted = Vec::new();
        while let Some((cluster, demand)) = admission.first_admissible(limit, now_ms) {
            admission.dequeue(&cluster, demand);
            admission.take_place(&cluster, now_ms);
            admitted.push(cluster.0);
        }
        admitted
    }

    #[test]
    fn resumed_failovers_go_first_then_the_highest_priority_then_the_oldest() {
        let mut admission = Admission::default();
        admission.enqueue(&id("old"), Demand::Start, 0, 1);
        admission.enqueue(&id("new"), Demand::Start, 0, 2);
        admission.enqueue(&id("old"), Demand::Start, 0, 3);
        admission.enqueue(&id("raised"), Demand::Start, -1, 4);
        admission.enqueue(&id("raised"), Demand::Start, 7, 5);
        admission.enqueue(&id("resumed"), Demand::Resume, -9, 6);
        admission.dequeue(&id("resumed"), Demand::Start);
        assert_eq!(admit(&mut admission, 9, 10), ["resumed", "raised", "old", "new"]);
    }

    #[test]
    fn a_place_is_free_when_it_is_released_or_its_failover_is_stuck() {
        let mut admission = Admission::default();
        ["a", "b", "c", "d"].iter().for_each(|name| admission.enqueue(&id(name), Demand::Start, 0, 0));
        assert_eq!(admit(&mut admission, 2, 0), ["a", "b"]);
        admission.release_place(&id("b"));
        assert_eq!(admit(&mut admission, 2, 100), ["c"]);
        assert_eq!(admission.next_to_report(REPORT_AFTER_MS - 1), None);
        assert_eq!(admission.next_to_report(REPORT_AFTER_MS), Some(id("d")));
        assert_eq!(admission.next_to_report(REPORT_AFTER_MS), None);
        assert!(admit(&mut admission, 2, PLACE_HELD_MS - 1).is_empty());
        assert_eq!(admit(&mut admission, 2, PLACE_HELD_MS), ["d"]);
    }
}
