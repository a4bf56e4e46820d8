//! The records on which a cluster's return from an outage depends. They cannot be read from the servers afterwards, and
//! a power cut erases the nodes' memory too. A start time is in Unix seconds, by the server's own clock.

use serde::{Deserialize, Serialize};

use super::State;
use crate::structure::{Cluster, starts::WriteMode};
use quorate_model::{facts::is_same_start, gtid::GtidSet, server::ServerId};

/// What the leader has seen of a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaRecord {
    /// The start time of the run in which its applier was last seen started. `None` if it was then stopped by hand.
    pub applied_in: Option<u64>,
    /// The start time of the run in which it was seen with everything that it may have acknowledged (P6).
    pub caught_up_in: Option<u64>,
    /// Whether it kept up with the primary for as long as that took writes.
    pub keeps_up: bool,
}

/// A server whose `max_connections` Quorate may have raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaisedLimit {
    /// The start time of the server's run. A restart restores the limit.
    pub started_at_s: u64,
    /// The limit to restore.
    pub original: u32,
}

/// A primary that has restarted read-only and must be replaced, although it has lost nothing that it confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnedPrimary {
    pub epoch: u64,
    pub started_at_s: u64,
    /// The primary's transactions, which include every one that a client has seen commit.
    pub executed: GtidSet,
}

impl State {
    #[doc(hidden)]
    pub fn replica_record(&self, server: &ServerId) -> ReplicaRecord {
        self.indexes.extension().replicas.get(server).copied().unwrap_or_default()
    }

    #[cfg(test)]
    pub(crate) fn replica_record_mut(&mut self, server: &ServerId) -> &mut ReplicaRecord {
        self.indexes.extension_mut().replicas.entry(server.clone()).or_default()
    }

    #[doc(hidden)]
    pub fn raised_limit(&self, server: &ServerId) -> Option<RaisedLimit> {
        self.indexes.extension().raised_limits.get(server).copied()
    }

    /// Returns a set that includes every confirmed write of the cluster, if its returned primary has shown one and has
    /// stayed read-only since.
    pub(crate) fn confirmed_within(&self, cluster: &Cluster) -> Option<&GtidSet> {
        let (returned, run) =
            self.indexes.extension().returned.get(&cluster.id).zip(cluster.primary_run())?;
        let is_current = returned.epoch == run.epoch
            && run.mode == WriteMode::RestartedReadOnly
            && is_same_start(returned.started_at_s, run.started_at_s);
        is_current.then_some(&returned.executed)
    }
}
