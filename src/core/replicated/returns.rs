//! The records on which a cluster's return from an outage depends. They cannot be read from the servers afterwards, and
//! a power cut erases the nodes' memory too. A start time is in Unix seconds, by the server's own clock.

use serde::{Deserialize, Serialize};

use super::{State, relays::Relay};
use crate::{
    step::position::binlog_number,
    structure::{Cluster, starts::WriteMode},
};
use quorate_model::{
    facts::{Channel, ServerFacts, is_same_start},
    gtid::GtidSet,
    server::ServerId,
};

/// What the leader has seen of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaRecord {
    /// The start time of the run in which its applier was last seen started. `None` if it was then stopped by hand.
    pub applied_in: Option<u64>,
    /// The start time of the run in which it was seen with everything that it may have acknowledged (P6).
    pub caught_up_in: Option<u64>,
    /// Whether it kept up with the primary for as long as that took writes.
    pub keeps_up: bool,
    /// Whether it ran with `innodb_flush_log_at_trx_commit=3` when it last took writes.
    pub synced_after_commit: bool,
    /// How much it had written at a recent moment as the primary.
    pub checkpoint: Option<Checkpoint>,
    /// Whether it was last seen without settings that sync every commit.
    pub is_unsynced: bool,
    #[serde(skip_serializing_if = "SyncedBinlogs::is_unknown")]
    pub synced_binlogs: SyncedBinlogs,
    /// The start time of a run in which its tables could fall behind its binlog (`replicated::lazy_redo`).
    pub lazy_redo_in: Option<u64>,
    /// The number of a binlog that the server has written in that run.
    pub lazy_binlog: Option<u32>,
    /// Whether that run has ended in a crash.
    pub has_crashed: bool,
    /// What it does to the transactions that it passes on.
    pub relay: Option<Relay>,
    /// Whether it replicates by position, and has a recent Pseudo-GTID marker.
    pub has_marker: bool,
}

/// The binlogs that a MariaDB server is known to have written with every commit synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncedBinlogs {
    #[default]
    Unknown,
    /// It was seen without those settings in the run with this start time, and its binlogs have not been listed since.
    UnsyncedIn(u64),
    /// The one with this number and all later ones, but not the one before.
    From(u32),
    /// All that the nodes have seen it write, which begin with this number.
    AllFrom(u32),
}

impl SyncedBinlogs {
    /// The feature level from which every node stores this.
    pub const LEVEL: u32 = 14;

    pub(crate) fn unsynced_run(self) -> Option<u64> {
        match self {
            Self::UnsyncedIn(started_at_s) => Some(started_at_s),
            Self::Unknown | Self::From(_) | Self::AllFrom(_) => None,
        }
    }

    pub(crate) fn first(self) -> Option<u32> {
        match self {
            Self::From(first) | Self::AllFrom(first) => Some(first),
            Self::Unknown | Self::UnsyncedIn(_) => None,
        }
    }

    fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// A count of a server's own transactions. A server that later has fewer has been restored from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The time of the count, in Unix seconds by the server's clock.
    pub at_s: u64,
    pub written: u64,
}

impl Checkpoint {
    pub(crate) fn of(facts: &ServerFacts) -> Option<Self> {
        let own = facts.executed.written_by(&facts.identity);
        Some(Self {
            at_s: facts.started_at_s?.saturating_add(facts.uptime_s?),
            written: GtidSet::empty(facts.identity.flavor).count_missing(&own),
        })
    }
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

/// MySQL's applier error if the server could not open the channel's relay log at its start.
const NOT_OPENED: u32 = 13_124;

pub(crate) fn is_started(channel: &Channel) -> bool {
    channel.applier_running || channel.applier_error.as_ref().is_some_and(|(code, _)| *code != NOT_OPENED)
}

impl State {
    pub fn replica_record(&self, server: &ServerId) -> ReplicaRecord {
        self.replica_records.get(server).copied().unwrap_or_default()
    }

    /// Returns whether a MariaDB server is known to have synced every commit to the binlog `file`, and to all later ones.
    pub fn has_synced_since(&self, server: &ServerId, file: &str) -> bool {
        self.replica_record(server)
            .synced_binlogs
            .first()
            .is_some_and(|first| binlog_number(file) >= Some(first))
    }

    /// Returns whether no crash can have cost a MariaDB source what it has sent on this channel. A replica's crash can
    /// erase the channel's position.
    pub fn has_synced_for(&self, source: &ServerId, channel: &Channel) -> bool {
        matches!(self.replica_record(source).synced_binlogs, SyncedBinlogs::AllFrom(_))
            || self.has_synced_since(source, &channel.read_position.0)
    }

    /// Returns whether a replica's applier ran before its restart, and has not been started since, as with
    /// `skip_replica_start`.
    pub(crate) fn is_stopped_by_restart(&self, server: &ServerId, facts: &ServerFacts) -> bool {
        let runs = self.replica_record(server).applied_in.zip(facts.started_at_s);
        runs.is_some_and(|(earlier, current)| !is_same_start(earlier, current))
            && matches!(&facts.channels[..], [only] if !is_started(only))
    }

    /// Returns whether Quorate starts the replication that a restart has left stopped. After a crash, only GTIDs keep a
    /// replica from applying a transaction twice.
    pub(crate) fn starts_after_restart(&self, server: &ServerId, facts: &ServerFacts) -> bool {
        self.is_stopped_by_restart(server, facts) && facts.channels.iter().all(|channel| channel.by_gtid)
    }

    /// Returns whether Quorate or another program writes Pseudo-GTID markers in a cluster.
    pub(crate) fn has_markers(&self, cluster: &Cluster) -> bool {
        self.policy_of(&cluster.id).binlog_marks_ms > 0
            || cluster.members.keys().any(|server| self.replica_record(server).has_marker)
    }

    #[cfg(test)]
    pub(crate) fn replica_record_mut(&mut self, server: &ServerId) -> &mut ReplicaRecord {
        self.replica_records.entry(server.clone()).or_default()
    }

    pub fn raised_limit(&self, server: &ServerId) -> Option<RaisedLimit> {
        self.raised_limits.get(server).copied()
    }

    /// Returns a set that includes every confirmed write of the cluster, if its returned primary has shown one and has
    /// stayed read-only since.
    pub(crate) fn confirmed_within(&self, cluster: &Cluster) -> Option<&GtidSet> {
        let (returned, run) = self.returned_primaries.get(&cluster.id).zip(cluster.primary_run())?;
        let is_current = returned.epoch == run.epoch
            && run.mode == WriteMode::LeftReadOnly
            && is_same_start(returned.started_at_s, run.started_at_s);
        is_current.then_some(&returned.executed)
    }
}
