//! What each member's data last looked like, so that its replacement shows (`plan::replacement`).

use serde::{Deserialize, Serialize};

use quorate_model::{gtid::GtidSet, inventory::Binlogs};

/// A recent reading of a member. No restart takes a server back behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The start time of the server's run, in Unix seconds by its own clock.
    pub started_at_s: u64,
    /// The time at which `durable` was read, by the same clock.
    pub at_s: u64,
    pub binlogs: Binlogs,
    /// Its transactions, if it logged and synced each of them.
    pub durable: Option<GtidSet>,
}

/// The evidence that a server's data was replaced. The subject of each sentence is the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Replacement {
    /// A restart always begins a binlog with a higher number.
    #[error("has begun {now} again, after it had reached {before}")]
    EarlierBinlog { before: String, now: String },
    #[error("has binlogs that the server with server_id {writer} wrote")]
    ForeignBinlog { writer: u32 },
    /// A binlog that it had already begun now follows transactions that it did not have then.
    #[error("has another {name} than before")]
    RewrittenBinlog { name: String },
    #[error("no longer has {lost}, which it had synced to disk")]
    LostTransactions { lost: GtidSet },
}
