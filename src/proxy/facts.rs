//! What is known of a cluster, from the words of several nodes that may be late, or come in any order.
//!
//! All nodes share one log, so its index says which word is newer: a node that was cut off cannot lead anybody back to a
//! primary that was replaced.

use std::collections::BTreeSet;

use crate::model::address::Address;

/// What a node reads of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// Log index that it is of.
    pub index: u64,
    /// Id of the cluster.
    pub cluster: String,
    /// Counts its primaries.
    pub epoch: u64,
    /// `None` while two or none are seen.
    pub primary: Option<Address>,
    /// No recovery or switchover is running.
    pub idle: bool,
    /// The node hears the primary. Where it does not, nothing tells how far the others are behind.
    pub hears_primary: bool,
    /// The others.
    pub replicas: Vec<Replica>,
}

/// A member that is not the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// Where.
    pub address: Address,
    /// By policy.
    pub datacenter: String,
    /// A member in good standing: not replaced, quarantined, or another than it was.
    pub in_service: bool,
    /// The replica answered the node's last probes.
    pub answers: bool,
    /// All of its `max_connections` are in use.
    pub full: bool,
    /// The replica and its intermediate sources answer and replicate, and the replica is not in downtime.
    pub replicates: bool,
    /// It is no further behind than policy allows.
    pub in_time: bool,
    /// The largest lag of the replica and its intermediate sources, in seconds.
    pub lag_s: Option<u64>,
}

impl Replica {
    /// As it was judged last, when there was a primary to compare it with. Reads go on without one.
    fn judge_as(&mut self, before: &[Self]) {
        if let Some(before) = before.iter().find(|one| one.address == self.address) {
            (self.replicates, self.in_time, self.lag_s) = (before.replicates, before.in_time, before.lag_s);
        }
    }
}

/// What an event says of a cluster's primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// Another one is to take writes: the old one is fenced, or out of the nodes' reach.
    Promoting(Option<Address>),
    /// This one takes writes.
    Promoted(Address),
    /// The attempt is being undone. The old primary may still be read-only.
    Undoing,
    /// The attempt is over.
    Settled,
    /// A switchover is about to make the primary read-only.
    Holding,
    /// The time for which a switchover may pause writes is over.
    HoldExpired,
    /// A switchover has not ended long after its hold expired.
    SwitchoverAbandoned,
}

/// What is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    /// Id of the cluster; empty while nobody has said anything.
    pub cluster: String,
    /// Counts its primaries.
    pub epoch: u64,
    /// The last one known.
    pub primary: Option<Address>,
    /// The others.
    pub replicas: Vec<Replica>,
    /// Log index of the newest word.
    pub index: u64,
    /// Of the newest `Promoting`.
    promoting: u64,
    /// Of the newest word that no attempt is open.
    settled: u64,
    /// The server named by the newest `Promoting`.
    candidate: Option<Address>,
    /// The log index of the newest switchover for which clients were held.
    held: u64,
    /// The log index up to which holds are over.
    released: u64,
    /// The replicas that the proxy's own probes cannot reach.
    pub unreachable: BTreeSet<Address>,
}

impl Known {
    /// Whether the old primary is out, and the new one not yet in.
    pub fn is_between(&self) -> bool {
        self.promoting > self.settled
    }

    /// Returns whether clients are held for a switchover.
    pub fn is_held(&self) -> bool {
        self.held > self.released
    }

    /// Returns the server that is being promoted.
    pub fn candidate(&self) -> Option<&Address> {
        self.candidate.as_ref().filter(|_| self.is_between())
    }

    /// Returns whether neither a node nor the proxy can reach the replica.
    pub fn is_dead(&self, replica: &Replica) -> bool {
        !replica.answers && self.unreachable.contains(&replica.address)
    }

    fn settle(&mut self, index: u64) {
        self.settled = self.settled.max(index);
        self.released = self.released.max(index);
    }

    /// Replaces the replicas in a reading that did not answer its node by what is known of them.
    pub fn fill_gaps(&self, reading: &mut Reading) {
        for replica in reading.replicas.iter_mut().filter(|replica| !replica.answers) {
            if let Some(known) = self.replicas.iter().find(|known| known.address == replica.address) {
                *replica = Replica { in_service: replica.in_service, ..known.clone() };
            }
        }
    }

    /// Takes a reading, unless something newer is known; whether it was taken. One that a majority stands behind, asked for
    /// when `surely` was the newest index, can only be older where the log is another: the group was restored, or made anew.
    pub fn read(&mut self, reading: Reading, surely: Option<u64>) -> bool {
        if reading.index < self.index {
            if surely != Some(self.index) {
                return false;
            }
            *self = Self::default();
        }
        let Reading { index, cluster, epoch, mut primary, idle, hears_primary, mut replicas } = reading;
        let same = (&cluster, epoch) == (&self.cluster, self.epoch);
        if idle || !same {
            self.settle(index);
        }
        if same {
            primary = primary.or(self.primary.take());
        }
        if !hears_primary {
            replicas.iter_mut().for_each(|replica| replica.judge_as(&self.replicas));
        }
        *self = Self { cluster, epoch, primary, replicas, index, ..std::mem::take(self) };
        true
    }

    /// Takes what an event of that index says.
    pub fn hear(&mut self, index: u64, told: Told) {
        match told {
            Told::Promoting(candidate) if index >= self.promoting => {
                (self.promoting, self.candidate) = (index, candidate)
            }
            Told::Promoting(_) => {}
            Told::Undoing => self.settled = self.settled.max(index),
            Told::Settled => self.settle(index),
            Told::Holding => self.held = self.held.max(index),
            Told::HoldExpired => self.released = self.released.max(index),
            // The old primary is read-only, so it can serve reads, and writes if an operator makes it writable again.
            Told::SwitchoverAbandoned if self.settled < index => {
                self.settled = self.promoting.max(self.settled)
            }
            Told::SwitchoverAbandoned => {}
            Told::Promoted(primary) => {
                self.settle(index);
                if index > self.index {
                    self.index = index;
                    self.epoch += 1;
                    self.replicas.retain(|replica| replica.address != primary);
                    self.primary = Some(primary);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn db(port: u16) -> Address {
        Address::new("db", port)
    }

    fn reading(index: u64, epoch: u64, port: u16) -> Reading {
        let (cluster, replicas) = ("c".to_owned(), Vec::new());
        Reading { index, cluster, epoch, primary: Some(db(port)), idle: true, hears_primary: true, replicas }
    }

    fn known() -> Known {
        let mut known = Known::default();
        known.read(reading(10, 1, 1), None);
        known
    }

    #[test]
    fn a_node_that_was_cut_off_leads_nobody_back() {
        let mut known = known();
        known.read(reading(20, 2, 2), None);
        known.read(reading(15, 1, 1), None);
        assert_eq!(known.primary, Some(db(2)));
        known.hear(12, Told::Promoted(db(1)));
        assert_eq!((known.primary, known.epoch), (Some(db(2)), 2));
    }

    #[test]
    fn another_log_counts_anew() {
        let mut known = known();
        // Somebody else has told something newer since it was asked for.
        assert!(!known.read(reading(3, 1, 3), Some(9)));
        assert!(known.read(reading(3, 1, 3), Some(10)));
        assert_eq!((known.primary, known.index), (Some(db(3)), 3));
    }

    #[test]
    fn replicas_of_a_dead_primary_are_as_good_as_they_were() {
        let replica = |in_time| {
            let (address, datacenter) = (db(2), String::new());
            Replica {
                address,
                datacenter,
                in_service: true,
                answers: true,
                full: false,
                replicates: in_time,
                in_time,
                lag_s: None,
            }
        };
        let mut known = known();
        known.read(Reading { replicas: vec![replica(true)], ..reading(11, 1, 1) }, None);
        let without = Reading { hears_primary: false, replicas: vec![replica(false)], ..reading(12, 1, 1) };
        known.read(without, None);
        assert_eq!(known.replicas, [replica(true)]);
        // Two primaries are seen, and the group has chosen none: the last one it chose holds.
        known.read(Reading { primary: None, ..reading(13, 1, 1) }, None);
        assert_eq!(known.primary, Some(db(1)));
    }

    #[test]
    fn between_two_primaries_there_is_none() {
        let mut known = known();
        known.hear(12, Told::Promoting(None));
        assert!(known.is_between());
        // Another node, that has not heard of it yet.
        known.read(reading(11, 1, 1), None);
        assert!(known.is_between());
        known.read(Reading { idle: false, ..reading(12, 1, 1) }, None);
        assert!(known.is_between());
        known.hear(13, Told::Promoted(db(2)));
        assert!(!known.is_between());
        assert_eq!((known.primary.clone(), known.epoch), (Some(db(2)), 2));
        // The same from a node that is late.
        known.hear(12, Told::Promoting(None));
        known.hear(13, Told::Promoted(db(2)));
        assert!(!known.is_between());
        assert_eq!(known.epoch, 2);
    }

    #[test]
    fn an_attempt_that_was_given_up_leaves_the_old_primary() {
        let mut known = known();
        known.hear(12, Told::Promoting(None));
        known.hear(14, Told::Settled);
        assert_eq!((known.is_between(), known.primary.clone()), (false, Some(db(1))));
        // Its end was missed: the next reading tells.
        known.hear(16, Told::Promoting(None));
        known.read(reading(20, 1, 1), None);
        assert!(!known.is_between());
    }

    #[test]
    fn a_switchover_that_never_ends_leads_back_to_the_old_primary() {
        let mut known = known();
        known.hear(11, Told::Holding);
        known.hear(12, Told::Promoting(Some(db(2))));
        known.hear(11, Told::HoldExpired);
        assert_eq!((known.is_held(), known.candidate()), (false, Some(&db(2))));
        known.hear(11, Told::SwitchoverAbandoned);
        assert!(!known.is_between());
        // The timer of an earlier switchover does not end a later failover.
        known.hear(20, Told::Promoting(Some(db(2))));
        known.hear(11, Told::SwitchoverAbandoned);
        assert!(known.is_between());
    }
}
