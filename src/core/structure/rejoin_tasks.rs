//! Rejoin tasks, which the API calls standing orders. A task exists for a server that should be a read-only
//! replica of the primary and is not yet. [`RejoinCause`] gives the reason.
//!
//! ```text
//! Waiting ──► Fenced ──► Rejoining ──► done (the task is removed)
//!               └──────► Quarantined
//! ```
//! `Waiting` allows every node to fence the server (P1). `Rejoining` allows the leader to point it at the primary.

use serde::{Deserialize, Serialize};

use crate::structure::Target;
use quorate_model::{
    gtid::GtidSet,
    server::{ClusterId, Flavor},
};

/// The advice for a server that the primary cannot bring up to date.
pub(crate) const REBUILD_ADVICE: &str =
    "rebuild it from a backup or a clone of the primary, then run `quorate confirm` on it";

/// The reason why a server has a rejoin task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinCause {
    /// The server was replaced as primary, or a failed recovery may have made it writable.
    #[default]
    Replaced,
    /// The server is writable although it is not the primary.
    Writable,
    /// A recovery did not point the server at the new primary, because it was down, locked, delayed or
    /// lagging.
    LeftBehind,
}

impl RejoinCause {
    /// Returns whether this is the only cause that the first release knows, which is not serialized.
    fn is_replaced(&self) -> bool {
        *self == Self::Replaced
    }

    /// Returns a description of such a server, for use as the subject of a sentence.
    pub fn subject(self) -> &'static str {
        match self {
            Self::Replaced => "the old primary",
            Self::Writable => "the replica that was writable",
            Self::LeftBehind => "the replica that was left behind",
        }
    }
}

/// The progress of a rejoin task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "stage")]
pub enum RejoinTaskStage {
    /// The server is not fenced yet. The first node that reaches it fences it.
    Waiting,
    /// The server was confirmed read-only.
    Fenced,
    /// The primary has all of the server's transactions, so the server may be pointed at it.
    Rejoining,
    /// The server has errant transactions, or has permanently lost transactions that it wrote.
    Quarantined {
        /// The errant GTID set; empty if the server has lost transactions instead.
        errant: String,
        /// Details, such as whether clients may have seen the transactions commit.
        why: String,
    },
    /// The server replicates again. The task is removed.
    Rejoined,
}

/// Returns why a server is quarantined, as a phrase that follows the server's name.
pub fn quarantine_text(errant: &str, why: &str) -> String {
    if errant.is_empty() {
        return why.to_owned();
    }
    // Only a MySQL set can be counted, so the text of a MariaDB set need not be parsed.
    let count = GtidSet::parse(Flavor::MySql, errant)
        .map_or_else(|_| "transactions".to_owned(), |set| count_transactions(&set));
    format!("has {count} that the primary lacks ({errant}); {why}")
}

/// Returns a phrase such as `8 transactions`. MariaDB's GTIDs are positions, not ranges, so they give no
/// number.
pub(crate) fn count_transactions(set: &GtidSet) -> String {
    match (set.flavor(), GtidSet::empty(set.flavor()).count_missing(set)) {
        (Flavor::MariaDb, _) => "transactions".to_owned(),
        (Flavor::MySql, 1) => "1 transaction".to_owned(),
        (Flavor::MySql, count) => format!("{count} transactions"),
    }
}

/// A committed task to fence a server and then rejoin or quarantine it. The command that makes the server a
/// candidate or the primary cancels the task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RejoinTask {
    /// The index of the log entry that created the task.
    pub id: u64,
    pub cluster: ClusterId,
    pub target: Target,
    /// The primary epoch in which the server was replaced or the task was created.
    pub epoch: u64,
    /// The recovery that caused the task, or 0.
    pub recovery: u64,
    /// Whether semi-sync protected the cluster at the time, and the server has not been found writable without it
    /// since. If so, transactions that no replica received were never acknowledged.
    pub semi_sync: bool,
    pub stage: RejoinTaskStage,
    /// The log time at which the task was created.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "RejoinCause::is_replaced")]
    pub cause: RejoinCause,
}

impl RejoinTask {
    /// Returns the recovery that caused the task, if any.
    pub fn recovery_id(&self) -> Option<u64> {
        (self.recovery != 0).then_some(self.recovery)
    }
}

/// The evidence that a protected failover has left a quarantined server behind, which has taken no write since.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DueRewind {
    /// The rejoin task in which the servers were compared. The evidence ends with it.
    pub task: u64,
    /// All that may be undone.
    pub errant: GtidSet,
    /// For a former primary, the binlog that it was sending when it failed.
    pub last_binlog: Option<String>,
    /// What shows that its direct clients saw some of these transactions commit.
    pub released: Option<String>,
}

/// The evidence that semi-sync kept a quarantined old primary from confirming what the new primary lacks. Without a
/// `last_binlog` it proves nothing, and only records what the server had when it was compared.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Unconfirmed {
    /// The rejoin task in which the servers were compared. The evidence ends with it.
    pub task: u64,
    /// The transactions that no client saw commit.
    pub errant: GtidSet,
    /// The old primary's other transactions, which the primary had then.
    pub shared: GtidSet,
    /// The binlog that the old primary was sending when it failed.
    pub last_binlog: String,
}

impl Unconfirmed {
    pub(crate) fn is_proof(&self) -> bool {
        !self.last_binlog.is_empty()
    }

    /// Returns what the server has gained since the comparison. If it had lost transactions of its own, their GTIDs
    /// now stand for other ones than on the primary.
    pub(crate) fn gained(&self, executed: &GtidSet) -> GtidSet {
        executed.subtract(&self.shared).subtract(&self.errant)
    }
}
