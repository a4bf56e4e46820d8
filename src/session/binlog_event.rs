//! The layout of binlog events, as far as more than one reader needs it.

pub const EVENT_HEADER: usize = 19;
pub const CHECKSUM: usize = 4;

// Event type codes.
pub const QUERY: u8 = 2;
pub(crate) const STOP: u8 = 3;
pub const ROTATE: u8 = 4;
pub const FORMAT_DESCRIPTION: u8 = 15;
pub const TABLE_MAP: u8 = 19;
pub(crate) const INCIDENT: u8 = 26;
pub const GTID: u8 = 33;
pub const ANONYMOUS_GTID: u8 = 34;
pub(crate) const PREVIOUS_GTIDS: u8 = 35;
pub const TAGGED_GTID: u8 = 42;
pub(crate) const BINLOG_CHECKPOINT: u8 = 161;
pub const MARIADB_GTID: u8 = 162;
pub(crate) const GTID_LIST: u8 = 163;
pub const START_ENCRYPTION: u8 = 164;
pub const COMPRESSED_QUERY: u8 = 165;

/// Returns whether events of this type belong to no transaction that has a GTID.
pub(crate) fn is_outside_transactions(kind: u8) -> bool {
    matches!(
        kind,
        FORMAT_DESCRIPTION
            | STOP
            | ROTATE
            | INCIDENT
            | ANONYMOUS_GTID
            | PREVIOUS_GTIDS
            | BINLOG_CHECKPOINT
            | GTID_LIST
            | START_ENCRYPTION
    )
}

/// Reads a little-endian number of `bytes` bytes.
pub fn number(data: &[u8], at: usize, bytes: usize) -> Option<u64> {
    let bytes = data.get(at..at + bytes)?;
    Some(bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

/// Returns the statement in the body of a query event. Its layout is: thread id, execution time, length of the
/// database name, error code, length of the status variables; then the status variables, the database name, a zero
/// and the statement.
pub fn query_statement(body: &[u8]) -> Option<&[u8]> {
    body.get(13 + number(body, 11, 2)? as usize + usize::from(*body.get(8)?) + 1..)
}
