//! What a rewind undoes, and the reasons for which it cannot be exact.

use serde::{Deserialize, Serialize};

use super::{
    grants::Grants,
    gtid::GtidSet,
    server::{Flavor, Version},
};

/// The most row data that a rewind undoes. A node holds it in memory, and the server undoes it in one transaction.
pub const TAIL_BYTES_MAX: usize = 64 << 20;
/// The most tables that a rewind changes.
pub const TAIL_TABLES_MAX: usize = 500;

/// The end of a server's binlogs, from its first errant transaction on. A rewind undoes all of it, and the server then fetches
/// again what the primary has too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// All transactions of the server. The tail is outdated as soon as it has others.
    pub executed: GtidSet,
    /// Those that the primary lacked.
    pub errant: GtidSet,
    /// The part of `errant` that is in the binlogs.
    pub logged_errant: GtidSet,
    /// On MariaDB, the logged errant transactions whose predecessors in their domain are not in the binlogs.
    pub after_gap: GtidSet,
    /// The server's transactions after the rewind.
    pub kept: GtidSet,
    /// `gtid_executed`, or `gtid_binlog_state` on MariaDB.
    pub binlog_state: GtidSet,
    /// The binlog and the position at which the tail begins, unless it is empty.
    pub start: Option<(String, u32)>,
    /// The newest binlog that a start of the server has begun, among those from the tail's first to that of its last errant
    /// transaction.
    pub last_restart: Option<String>,
    /// Whether one connection has written two errant transactions, so that its client saw the first one end.
    pub has_returned_to_a_client: bool,
    pub transactions: u64,
    pub tables: Vec<TableRows>,
}

/// The rows of one table that a tail has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRows {
    pub schema: String,
    pub table: String,
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

/// The statements that undo a tail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Undo {
    /// The statement that tells the session how the events are encoded.
    pub format: Option<String>,
    pub statements: Vec<String>,
}

/// Why a tail is not known, or cannot be undone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TailError {
    /// Another attempt may succeed.
    #[error("its binlogs could not be read ({0})")]
    Unread(String),
    #[error(transparent)]
    Inexact(#[from] Inexact),
}

/// Why a rewind would not be exact. The subject of each sentence is the server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Inexact {
    #[error("its binlogs do not contain all transactions up to {0}")]
    Missing(GtidSet),
    #[error("its binlogs do not show where it would have to continue")]
    NoPosition,
    #[error("its binlogs are damaged, or change their format: {0}")]
    Damaged(String),
    #[error("{gtid} is logged as a statement ({verb} ...), and only row events can be undone")]
    Statement { gtid: GtidSet, verb: String },
    #[error(
        "its binlog has an event of type {0}, such as a compressed transaction, an XA PREPARE or a partial JSON update"
    )]
    Event(u8),
    #[error("it has not logged whole rows of {0} (binlog_row_image)")]
    PartialRows(String),
    #[error("{0} has a column in a compressed or outdated format")]
    ColumnType(String),
    #[error("more than {} MiB of rows or {TAIL_TABLES_MAX} tables would have to be undone", TAIL_BYTES_MAX >> 20)]
    TooLarge,
    #[error("a row is too large for its max_allowed_packet, or for 12 MB")]
    RowTooLarge,
    #[error("{0} is not an ordinary InnoDB table")]
    NotInnoDb(String),
    #[error(
        "a generated column of {0} depends on a TIMESTAMP, and so on the time zone of the session that wrote it"
    )]
    TimeZone(String),
    #[error("the columns of {0} differ from those in its binlog")]
    OtherColumns(String),
    #[error("a foreign key of {child} cascades from {parent}, and such changes are not in its binlog")]
    Cascade { parent: String, child: String },
    #[error("its setting {0} changes how row events are applied")]
    Setting(String),
    #[error("Quorate's account lacks `GRANT {} ON *.*` on it", .0.join(", "))]
    Grants(Vec<&'static str>),
}

/// The result of a rewind's step on the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewindEnd {
    /// The server has exactly the transactions that it was to keep.
    Rewound,
    /// Nothing is undone yet, and the step was given no statements.
    NotBegun,
    /// Nothing is undone, for a reason that no retry changes.
    Untouched(String),
    /// The rows are undone, but the server has taken a write since, so its GTIDs cannot be set.
    Diverged,
}

impl Tail {
    /// Returns the errant GTIDs at or just before which the binlogs lack events.
    pub fn without_events(&self) -> GtidSet {
        let mut missing = self.errant.subtract(&self.logged_errant);
        missing.merge(&self.after_gap);
        missing
    }
}

/// Returns the global privileges that a rewind needs, and that an account lacks.
pub fn lacking_grants(flavor: Flavor, version: &Version, grants: &Grants) -> Vec<&'static str> {
    let mut lacking = match flavor {
        Flavor::MySql if grants.has("SUPER") => vec![],
        Flavor::MySql if version.at_least((8, 0, 0)) => vec!["BINLOG_ADMIN"],
        Flavor::MySql => vec!["SUPER"],
        Flavor::MariaDb => vec!["BINLOG REPLAY", "BINLOG ADMIN"],
    };
    lacking.push("REFERENCES");
    lacking.retain(|privilege| !grants.has(privilege));
    lacking
}
