//! What each node can reach, as this node last heard. Only readiness reads it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_core::{plan::readiness::Voter, structure::Cluster};
use quorate_model::server::ServerId;

/// The age from which a node's entry says nothing, because this node has not got round to asking.
const AGE_MAX_MS: u64 = 10_000;

/// What keeps a node from taking part in a failover.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Reach {
    /// The servers of all clusters that the node has tried to read and cannot.
    pub unread: BTreeSet<ServerId>,
    pub can_lead: bool,
}

/// The result of asking a node.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Reach(Reach),
    LacksLog,
    /// The node has just started, and has not tried every server yet.
    Starting,
    None,
}

struct Entry {
    reply: Reply,
    /// Whether a later request has failed. One lost response does not make a node silent.
    has_missed: bool,
    asked_ms: u64,
}

/// The latest reply of each node, including this one.
#[derive(Default)]
pub(crate) struct Reaches(Mutex<BTreeMap<u64, Entry>>);

impl Reaches {
    pub(crate) fn record(&self, node: u64, reply: Reply, now_ms: u64) {
        let mut entries = self.lock();
        match entries.get_mut(&node) {
            Some(entry) if reply == Reply::None && !entry.has_missed => {
                (entry.has_missed, entry.asked_ms) = (true, now_ms);
            }
            _ => drop(
                entries.insert(node, Entry { has_missed: reply == Reply::None, reply, asked_ms: now_ms }),
            ),
        }
    }

    /// Returns the servers that a node could not read when it last replied, or `None` if it has not said.
    pub(crate) fn unread_by(&self, node: u64) -> Option<Vec<ServerId>> {
        match self.lock().get(&node).map(|entry| &entry.reply) {
            Some(Reply::Reach(reach)) => Some(reach.unread.iter().cloned().collect()),
            _ => None,
        }
    }

    /// Returns what a node can do for a cluster.
    pub(crate) fn voter(&self, node: u64, cluster: &Cluster, now_ms: u64) -> Voter {
        let entries = self.lock();
        let entry = entries.get(&node).filter(|entry| now_ms.saturating_sub(entry.asked_ms) < AGE_MAX_MS);
        match entry.map(|entry| &entry.reply) {
            None | Some(Reply::Starting) => Voter::Unknown,
            Some(Reply::None) => Voter::Silent,
            Some(Reply::LacksLog) => Voter::LacksLog,
            Some(Reply::Reach(Reach { unread, can_lead })) => Voter::Responding {
                unread: cluster.members.keys().filter(|server| unread.contains(server)).cloned().collect(),
                can_lead: *can_lead,
            },
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples::{self, id};
    use quorate_model::server::Flavor;

    #[test]
    fn a_node_is_silent_after_two_failed_requests_and_unknown_without_recent_ones() {
        let (reaches, cluster) = (Reaches::default(), samples::cluster(Flavor::MySql, 2));
        let voter = |now_ms| reaches.voter(2, &cluster, now_ms);
        let responding = Voter::Responding { unread: [id(2)].into(), can_lead: true };
        assert_eq!(voter(0), Voter::Unknown);
        reaches.record(2, Reply::Reach(Reach { unread: [id(2), id(9)].into(), can_lead: true }), 0);
        assert_eq!((voter(0), voter(AGE_MAX_MS)), (responding.clone(), Voter::Unknown));
        reaches.record(2, Reply::None, 1_000);
        assert_eq!(voter(1_000), responding);
        reaches.record(2, Reply::None, 2_000);
        assert_eq!(voter(2_000), Voter::Silent);
    }
}
