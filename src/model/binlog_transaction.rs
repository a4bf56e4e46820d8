//! A summary of a transaction, read from a server's binlogs.

use std::collections::BTreeSet;

/// A summary of one transaction in a binlog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BinlogTransaction {
    pub gtid: String,
    /// The binlog file that holds the transaction; empty if that is unknown.
    pub binlog: String,
    /// The timestamp of its GTID event, in Unix seconds.
    pub at_s: u32,
    /// The `server_id` of the server on which it originated.
    pub server_id: u32,
    /// The id of the connection that wrote it, if the binlog records that.
    pub connection: Option<u32>,
    /// `database.table` of each table whose rows it changed.
    pub tables: BTreeSet<String>,
    /// The beginning of its first statement, if it was logged as a statement.
    pub statement: String,
}
