//! What a server wrote, as its binlogs tell it.

use std::collections::BTreeSet;

/// One transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Its name.
    pub gtid: String,
    /// The binlog file that holds the transaction; empty if that is unknown.
    pub binlog: String,
    /// When it began to be written, Unix seconds.
    pub at_s: u32,
    /// `server_id` of who wrote it first.
    pub server_id: u32,
    /// The connection that wrote it, where that is told.
    pub connection: Option<u32>,
    /// `database.table` of each table whose rows it changed.
    pub tables: BTreeSet<String>,
    /// The statement, where it is logged as one; its beginning.
    pub statement: String,
}
