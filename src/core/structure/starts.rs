//! What the group has recorded about how the servers of a cluster start.
//!
//! A former primary that restarts writable can acknowledge writes before any node reaches it. Acknowledged
//! writes are therefore fully protected only if every server starts read-only.
//!
//! A replica that starts with the replica side of semi-sync on can acknowledge before any node reaches it. Only
//! one that starts with it off can therefore leave the record of ackers while it is down.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cluster, Member};
use quorate_model::server::ServerId;

/// The recorded starts of one cluster's servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starts {
    /// The current run of each member.
    pub servers: BTreeMap<ServerId, ServerStart>,
    /// The current run of the primary.
    pub primary: Option<PrimaryRun>,
}

/// The current run of one server, and the evidence of how it starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStart {
    /// When the server started, in Unix seconds by its own clock.
    pub started_at_s: u64,
    /// Whether it was read-only at the last start that a node observed; `None` if no start was observed.
    pub read_only: Option<bool>,
    /// Whether `read_only=ON` is among its persisted variables (MySQL).
    pub persisted: bool,
    /// Whether its last start contradicted its persisted variables, as a start with `--no-defaults` does.
    pub ignores_persisted: bool,
    /// Whether the replica side of semi-sync was on when this run started; `None` if that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_side: Option<bool>,
    /// The persisted value of the replica side of semi-sync (MySQL).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persisted_replica_side: Option<bool>,
    /// Whether the record may be wrong about the server's role: it was writable when the record was made, or it has
    /// been split off with replicas of its own. That ends when it becomes the primary or an ordinary replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub found_writable: bool,
    /// Whether such a server has also written transactions that the primary lacks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_writes: bool,
    /// Whether it was last seen writable without syncing each commit to disk. A restart resets the settings, so
    /// they do not show that afterwards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wrote_unsynced: bool,
    /// Whether MySQL has started with `read_only` but without `super_read_only`. Always false below feature level 14.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_super_read_only: bool,
}

impl ServerStart {
    /// Returns whether the server can be expected to start read-only.
    pub fn starts_read_only(&self) -> bool {
        self.read_only == Some(true) || self.persisted && !self.ignores_persisted
    }

    /// Returns whether privileged accounts can be expected to get past `read_only` after MySQL's next start.
    pub(crate) fn starts_without_super_read_only(&self) -> bool {
        self.lacks_super_read_only && (!self.persisted || self.ignores_persisted)
    }

    /// Returns whether the replica side of semi-sync will be on at the next start; `None` if that is not known.
    pub(crate) fn next_replica_side(&self) -> Option<bool> {
        self.persisted_replica_side.filter(|_| !self.ignores_persisted).or(self.replica_side)
    }
}

/// Returns whether a crash can leave the tables behind the binlog, given `sync_binlog` and
/// `innodb_flush_log_at_trx_commit`.
///
/// With 2 that takes a power failure, which SQL cannot tell from a crash. But if the binlog is never synced, a power
/// failure shortens it too, and the comparison with the other servers finds that.
pub(crate) fn has_lazy_redo(durability: (u32, u32)) -> bool {
    matches!(durability, (_, 0) | (1.., 2))
}

/// One run of the primary's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRun {
    /// The primary epoch that this record belongs to.
    pub epoch: u64,
    /// When the primary started, in Unix seconds by its own clock.
    pub started_at_s: u64,
    /// Whether it accepts writes, and why not.
    pub mode: WriteMode,
}

/// Whether the primary accepts writes, and why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteMode {
    /// It accepts writes.
    Writable,
    /// It became read-only while it ran, or it was never seen writable.
    SetReadOnly,
    /// A restart or a recovery has left the primary read-only, without an operator's request.
    #[serde(rename = "restarted_read_only")]
    LeftReadOnly,
}

impl Starts {
    /// Returns whether nothing is recorded.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.primary.is_none()
    }
}

impl Cluster {
    /// Returns the record of the primary's run, if it belongs to the current primary.
    pub fn primary_run(&self) -> Option<PrimaryRun> {
        self.starts.primary.filter(|run| run.epoch == self.epoch)
    }

    /// Returns whether an operator has run `quorate read-only on` for the primary. Its successors inherit that.
    pub fn is_read_only_by_request(&self) -> bool {
        self.desired.read_only_in_epoch == Some(self.epoch)
    }

    /// Returns whether a member is known to acknowledge nothing after a start, until Quorate enables it.
    pub(crate) fn starts_without_acknowledging(&self, server: &ServerId) -> bool {
        self.starts.servers.get(server).and_then(ServerStart::next_replica_side) == Some(false)
    }

    /// Returns whether a member is known to acknowledge as soon as it has started and connected.
    pub(crate) fn starts_acknowledging(&self, server: &ServerId) -> bool {
        self.starts.servers.get(server).and_then(ServerStart::next_replica_side) == Some(true)
    }

    /// Returns whether a member has been writable for as long as it has been on record as a replica.
    pub(crate) fn was_found_writable(&self, server: &ServerId) -> bool {
        self.starts.servers.get(server).is_some_and(|start| start.found_writable)
    }

    /// Returns the members that are not known to start read-only.
    pub fn may_start_writable(&self) -> impl Iterator<Item = &Member> {
        let is_safe = |server| self.starts.servers.get(server).is_some_and(ServerStart::starts_read_only);
        self.members.values().filter(move |member| !member.is_binlog_server() && !is_safe(&member.server))
    }
}
