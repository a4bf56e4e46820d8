//! The actions that were added after `Action` was released, which gains no variant. One travels inside a test write for
//! epoch 0, which no cluster has.

use serde::{Deserialize, Serialize};

use super::{Action, SourceOptions};
use crate::structure::Target;
use quorate_model::gtid::GtidSet;

/// The query for MySQL's transactions without a session: prepared XA transactions, and briefly InnoDB's own.
pub const SESSIONLESS_TRANSACTIONS: &str =
    "SELECT trx_id AS id FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id=0";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AddedAction {
    /// Fetch the transactions that a crashed MariaDB primary has trimmed from its binlog. The report is `unmatched` if the
    /// server may have lost them in another way.
    RefetchTrimmed { channel: String, options: SourceOptions, trimmed: String },
    /// Fence a MySQL server that is shutting down, and disconnect its replicas. Refused if the server is not shutting
    /// down, a commit is under way, or it has committed more than the GTID set `held`.
    FenceStopping { held: String },
    /// Stop and remove the outside channel.
    RemoveOutside,
    /// Create the outside channel if it is missing, and start it unless an operator had stopped it.
    StartOutside,
    /// Look for a clean shutdown of MySQL from this binlog on, or else in the last closed one. The report is `unmatched`
    /// unless there was none.
    FindShutdown { from: Option<String> },
    /// Find out whether the server's earlier run has left its tables behind its binlog. The report is `unmatched` if it may
    /// have. A MariaDB server that `was_replica` can show by its `gtid_slave_pos` that it has fetched the difference again.
    /// The run in question had not ended before the binlog with the number `from_binlog`.
    FindCrash { from_binlog: Option<u32>, was_replica: bool },
    /// Compare a replica with a drained candidate that had another source, by their Pseudo-GTID markers. The report is
    /// `unmatched` if the replica has more. The step is refused if neither order can be proved.
    FindLead { channel: String, candidate: Target },
    /// Restart a receiver that has nothing unapplied, or only start one that has stopped.
    Reconnect { channel: String, only_start: bool },
    /// Restart a receiver that is waiting for its next attempt to connect.
    RetryNow { channel: String },
    /// Start both threads of a channel whose applier is stopped, without waiting for the connection.
    StartReplication { channel: String },
    /// Change `max_connections`, unless something else has changed it since it was read as `from`.
    SetConnectionLimit { from: u32, to: u32 },
}

impl AddedAction {
    pub(crate) fn refetch(channel: String, options: SourceOptions, trimmed: &GtidSet) -> Action {
        Self::RefetchTrimmed { channel, options, trimmed: trimmed.to_string() }.into()
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::RefetchTrimmed { .. } => "refetch_trimmed",
            Self::FenceStopping { .. } => "fence_stopping",
            Self::RemoveOutside => "remove_outside",
            Self::StartOutside => "start_outside",
            Self::FindShutdown { .. } => "find_shutdown",
            Self::FindCrash { .. } => "find_crash",
            Self::FindLead { .. } => "find_lead",
            Self::Reconnect { .. } | Self::RetryNow { .. } => "restart_receiver",
            Self::StartReplication { .. } => "start_replication",
            Self::SetConnectionLimit { .. } => "set_connection_limit",
        }
    }
}

impl From<AddedAction> for Action {
    fn from(added: AddedAction) -> Self {
        Self::VerifyWrite {
            recovery: serde_json::to_string(&added).expect("an action is serializable"),
            epoch: 0,
        }
    }
}

impl Action {
    /// Returns the added action that this one carries.
    pub fn added(&self) -> Option<AddedAction> {
        match self {
            Self::VerifyWrite { recovery, epoch: 0 } => serde_json::from_str(recovery).ok(),
            _ => None,
        }
    }
}
