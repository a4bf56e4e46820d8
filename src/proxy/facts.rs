//! The proxy's view of a cluster, merged from reports of several nodes that may arrive late or out of order.
//!
//! Reports are ordered by their Raft log index, so a partitioned node cannot send clients back to a replaced
//! primary.

use std::collections::BTreeSet;

use quorate_model::address::Address;

/// Whether the nodes rely on the proxy to verify the commits of a primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Duty {
    /// No node has described this primary yet. Its commits are verified.
    #[default]
    Unknown,
    Required,
    /// The primary is unprotected for the moment, and the nodes may switch semi-sync on at any time.
    Suspended,
    /// The cluster is asynchronous, or its semi-sync can time out.
    NotNeeded,
}

impl Duty {
    /// Returns whether the nodes expect commits that no replica has acknowledged.
    pub fn is_exemption(self) -> bool {
        matches!(self, Self::Suspended | Self::NotNeeded)
    }
}

/// A cluster's state as reported by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// The log index at which the snapshot was taken.
    pub index: u64,
    /// The cluster's id.
    pub cluster: String,
    /// The primary epoch, which increases with each change of primary.
    pub epoch: u64,
    /// `None` if the cluster has no primary or more than one.
    pub primary: Option<Address>,
    pub duty: Duty,
    /// No recovery or switchover is running.
    pub idle: bool,
    /// The node can reach the primary. Otherwise the replication state and lag that it reports for the
    /// replicas are meaningless.
    pub reaches_primary: bool,
    /// All members other than the primary.
    pub replicas: Vec<Replica>,
}

/// A member that is not the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    pub address: Address,
    /// The datacenter that the policy assigns to the replica.
    pub datacenter: String,
    /// The member is in the normal state: it is not a replaced primary, not quarantined, and its identity has
    /// not changed.
    pub in_service: bool,
    /// The replica answered the node's last probes.
    pub is_reachable: bool,
    /// All of its `max_connections` are in use.
    pub at_max_connections: bool,
    /// The replica and its intermediate sources answer and replicate, and the replica is not in downtime.
    pub replicates: bool,
    /// The lag is within the policy's limit.
    pub lag_within_limit: bool,
    /// The largest lag of the replica and its intermediate sources, in seconds.
    pub lag_s: Option<u64>,
}

impl Replica {
    /// Copies the replication state and lag from an earlier snapshot, so that reads continue while the
    /// primary is down.
    fn keep_replication_state(&mut self, before: &[Self]) {
        if let Some(before) = before.iter().find(|replica| replica.address == self.address) {
            (self.replicates, self.lag_within_limit, self.lag_s) =
                (before.replicates, before.lag_within_limit, before.lag_s);
        }
    }
}

/// An event that affects where a cluster's writes are routed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryEvent {
    /// A new primary has been chosen. The old one is fenced, or the nodes cannot reach it.
    Promoting(Option<Address>),
    /// This server is now the writable primary.
    Promoted(Address),
    /// The promotion is being rolled back. The old primary may still be read-only.
    Undoing,
    /// The recovery or switchover has ended.
    Settled,
    /// A switchover is about to make the primary read-only.
    Holding,
    /// The time for which a switchover may pause writes is over.
    HoldExpired,
    /// A switchover has not ended long after its hold expired.
    SwitchoverAbandoned,
}

/// The merged state of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster's id. Empty until a node has reported on the cluster.
    pub cluster: String,
    /// The primary epoch, which increases with each change of primary.
    pub epoch: u64,
    /// The last known primary.
    pub primary: Option<Address>,
    /// The duty towards that primary in this epoch.
    pub duty: Duty,
    /// All members other than the primary.
    pub replicas: Vec<Replica>,
    /// The log index of the newest snapshot or promotion.
    pub index: u64,
    /// The log index of the newest `Promoting` event.
    promoting_index: u64,
    /// The log index of the newest report that no promotion is in progress.
    settled_index: u64,
    /// The server named by the newest `Promoting`.
    candidate: Option<Address>,
    /// The log index of the newest switchover for which clients were held.
    held_index: u64,
    /// The log index up to which holds are over.
    released_index: u64,
    /// The replicas that the proxy's own probes cannot reach.
    pub unreachable: BTreeSet<Address>,
}

impl ClusterView {
    /// Returns whether a promotion is in progress, so that neither the old nor the new primary may be used.
    pub(crate) fn is_promoting(&self) -> bool {
        self.promoting_index > self.settled_index
    }

    /// Returns whether clients are held for a switchover.
    pub fn is_held(&self) -> bool {
        self.held_index > self.released_index
    }

    /// Returns the server that is being promoted.
    pub fn candidate(&self) -> Option<&Address> {
        self.candidate.as_ref().filter(|_| self.is_promoting())
    }

    /// Returns whether neither a node nor the proxy can reach the replica.
    pub fn is_dead(&self, replica: &Replica) -> bool {
        !replica.is_reachable && self.unreachable.contains(&replica.address)
    }

    /// Records that every promotion and hold up to this log index is over.
    fn settle(&mut self, index: u64) {
        self.settled_index = self.settled_index.max(index);
        self.released_index = self.released_index.max(index);
    }

    /// Replaces the replicas that a snapshot's node could not reach with their last known state.
    pub(crate) fn fill_gaps(&self, snapshot: &mut ClusterSnapshot) {
        for replica in snapshot.replicas.iter_mut().filter(|replica| !replica.is_reachable) {
            if let Some(known) = self.replicas.iter().find(|known| known.address == replica.address) {
                *replica = Replica { in_service: replica.in_service, ..known.clone() };
            }
        }
    }

    /// Applies a snapshot unless newer state is known. Returns whether it was applied.
    ///
    /// For a linearizable read, `linearizable_after` is the highest index known when the read was sent. If
    /// such a read returns an older index, the Raft group has been restored or recreated, and the view starts
    /// over.
    pub(crate) fn apply_snapshot(
        &mut self,
        snapshot: ClusterSnapshot,
        linearizable_after: Option<u64>,
    ) -> bool {
        if snapshot.index < self.index {
            if linearizable_after != Some(self.index) {
                return false;
            }
            *self = Self::default();
        }
        let ClusterSnapshot {
            index,
            cluster,
            epoch,
            mut primary,
            duty,
            idle,
            reaches_primary: hears_primary,
            mut replicas,
        } = snapshot;
        let same_epoch = (&cluster, epoch) == (&self.cluster, self.epoch);
        if idle || !same_epoch {
            self.settle(index);
        }
        if same_epoch {
            primary = primary.or(self.primary.take());
        }
        if !hears_primary {
            replicas.iter_mut().for_each(|replica| replica.keep_replication_state(&self.replicas));
        }
        *self = Self { cluster, epoch, primary, duty, replicas, index, ..std::mem::take(self) };
        true
    }

    /// Applies the event at this log index.
    pub fn apply_event(&mut self, index: u64, event: PrimaryEvent) {
        match event {
            PrimaryEvent::Promoting(candidate) if index >= self.promoting_index => {
                (self.promoting_index, self.candidate) = (index, candidate)
            }
            PrimaryEvent::Promoting(_) => {}
            PrimaryEvent::Undoing => self.settled_index = self.settled_index.max(index),
            PrimaryEvent::Settled => self.settle(index),
            PrimaryEvent::Holding => self.held_index = self.held_index.max(index),
            PrimaryEvent::HoldExpired => self.released_index = self.released_index.max(index),
            // The old primary is read-only, so it can serve reads, and writes if an operator makes it
            // writable again.
            PrimaryEvent::SwitchoverAbandoned if self.settled_index < index => {
                self.settled_index = self.promoting_index.max(self.settled_index)
            }
            PrimaryEvent::SwitchoverAbandoned => {}
            PrimaryEvent::Promoted(primary) => {
                self.settle(index);
                if index > self.index {
                    self.index = index;
                    self.epoch += 1;
                    self.replicas.retain(|replica| replica.address != primary);
                    (self.primary, self.duty) = (Some(primary), Duty::Unknown);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{db, replica, snapshot, view_with};

    #[test]
    fn stale_reports_do_not_restore_the_old_primary() {
        let mut view = view_with(Vec::new());
        view.apply_snapshot(snapshot(20, 2, 2), None);
        view.apply_snapshot(snapshot(15, 1, 1), None);
        assert_eq!(view.primary, Some(db(2)));
        view.apply_event(12, PrimaryEvent::Promoted(db(1)));
        assert_eq!((view.primary, view.epoch), (Some(db(2)), 2));
    }

    #[test]
    fn an_older_linearizable_snapshot_resets_the_view() {
        let mut view = view_with(Vec::new());
        // Another node reported a newer index after this read was sent.
        assert!(!view.apply_snapshot(snapshot(3, 1, 3), Some(9)));
        assert!(view.apply_snapshot(snapshot(3, 1, 3), Some(10)));
        assert_eq!((view.primary, view.index), (Some(db(3)), 3));
    }

    #[test]
    fn replicas_keep_their_state_while_the_primary_is_down() {
        let healthy = replica(2, "", 0);
        let stopped = Replica { replicates: false, lag_within_limit: false, lag_s: None, ..healthy.clone() };
        let mut view = view_with(Vec::new());
        view.apply_snapshot(ClusterSnapshot { replicas: vec![healthy.clone()], ..snapshot(11, 1, 1) }, None);
        let primary_down =
            ClusterSnapshot { reaches_primary: false, replicas: vec![stopped], ..snapshot(12, 1, 1) };
        view.apply_snapshot(primary_down, None);
        assert_eq!(view.replicas, [healthy]);
        // With two writable servers the node reports no primary, and the last known one stays in use.
        view.apply_snapshot(ClusterSnapshot { primary: None, ..snapshot(13, 1, 1) }, None);
        assert_eq!(view.primary, Some(db(1)));
    }

    #[test]
    fn no_primary_is_used_during_a_promotion() {
        let mut view = view_with(Vec::new());
        view.apply_event(12, PrimaryEvent::Promoting(None));
        assert!(view.is_promoting());
        // A snapshot from a node that has not applied the event yet.
        view.apply_snapshot(snapshot(11, 1, 1), None);
        assert!(view.is_promoting());
        view.apply_snapshot(ClusterSnapshot { idle: false, ..snapshot(12, 1, 1) }, None);
        assert!(view.is_promoting());
        view.apply_event(13, PrimaryEvent::Promoted(db(2)));
        assert!(!view.is_promoting());
        assert_eq!((view.primary.clone(), view.epoch), (Some(db(2)), 2));
        // The same events arrive again from a lagging node.
        view.apply_event(12, PrimaryEvent::Promoting(None));
        view.apply_event(13, PrimaryEvent::Promoted(db(2)));
        assert!(!view.is_promoting());
        assert_eq!(view.epoch, 2);
    }

    #[test]
    fn an_exemption_does_not_pass_to_the_next_primary() {
        let mut view = view_with(Vec::new());
        view.apply_snapshot(ClusterSnapshot { duty: Duty::NotNeeded, ..snapshot(11, 1, 1) }, None);
        view.apply_event(13, PrimaryEvent::Promoted(db(2)));
        view.apply_snapshot(ClusterSnapshot { duty: Duty::NotNeeded, ..snapshot(12, 1, 1) }, None);
        assert_eq!(view.duty, Duty::Unknown);
    }

    #[test]
    fn an_aborted_promotion_keeps_the_old_primary() {
        let mut view = view_with(Vec::new());
        view.apply_event(12, PrimaryEvent::Promoting(None));
        view.apply_event(14, PrimaryEvent::Settled);
        assert_eq!((view.is_promoting(), view.primary.clone()), (false, Some(db(1))));
        // If the final event is missed, the next snapshot ends the promotion.
        view.apply_event(16, PrimaryEvent::Promoting(None));
        view.apply_snapshot(snapshot(20, 1, 1), None);
        assert!(!view.is_promoting());
    }

    #[test]
    fn an_abandoned_switchover_routes_to_the_old_primary() {
        let mut view = view_with(Vec::new());
        view.apply_event(11, PrimaryEvent::Holding);
        view.apply_event(12, PrimaryEvent::Promoting(Some(db(2))));
        view.apply_event(11, PrimaryEvent::HoldExpired);
        assert_eq!((view.is_held(), view.candidate()), (false, Some(&db(2))));
        view.apply_event(11, PrimaryEvent::SwitchoverAbandoned);
        assert!(!view.is_promoting());
        // The timer of an earlier switchover does not end a later failover.
        view.apply_event(20, PrimaryEvent::Promoting(Some(db(2))));
        view.apply_event(11, PrimaryEvent::SwitchoverAbandoned);
        assert!(view.is_promoting());
    }
}
