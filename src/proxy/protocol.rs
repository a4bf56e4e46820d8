//! The MySQL protocol as a `move-sessions` listener follows it: which command is running, what state the
//! session has, and whether that state can be recreated on another server.
//!
//! Nothing here does I/O, and every buffer has a limit. The module is public only for the fuzz test.

mod builtins;
pub(super) mod catalog;
pub(super) mod compression;
pub(super) mod counters;
mod diagnostics;
mod dialect;
pub mod effects;
pub mod handshake;
mod journal;
mod lexer;
pub mod relay;
pub mod response;
pub mod snapshot;
pub mod state;
pub mod statements;
mod transaction;

/// The size of a packet's header.
pub const HEADER: usize = 4;
/// A payload of this length is continued in the next packet.
pub const PAYLOAD_MAX: usize = 0xff_ffff;

/// The first byte of each command that the proxy follows.
pub mod command {
    use mysql_common::constants::Command;

    pub const QUIT: u8 = Command::COM_QUIT as u8;
    pub const INIT_DB: u8 = Command::COM_INIT_DB as u8;
    pub const QUERY: u8 = Command::COM_QUERY as u8;
    pub const FIELD_LIST: u8 = Command::COM_FIELD_LIST as u8;
    pub const REFRESH: u8 = Command::COM_REFRESH as u8;
    pub const STATISTICS: u8 = Command::COM_STATISTICS as u8;
    pub const PROCESS_INFO: u8 = Command::COM_PROCESS_INFO as u8;
    pub const PROCESS_KILL: u8 = Command::COM_PROCESS_KILL as u8;
    pub const DEBUG: u8 = Command::COM_DEBUG as u8;
    pub const PING: u8 = Command::COM_PING as u8;
    pub const CHANGE_USER: u8 = Command::COM_CHANGE_USER as u8;
    pub const PREPARE: u8 = Command::COM_STMT_PREPARE as u8;
    pub const EXECUTE: u8 = Command::COM_STMT_EXECUTE as u8;
    pub const SEND_LONG_DATA: u8 = Command::COM_STMT_SEND_LONG_DATA as u8;
    pub const CLOSE_STATEMENT: u8 = Command::COM_STMT_CLOSE as u8;
    pub const RESET_STATEMENT: u8 = Command::COM_STMT_RESET as u8;
    pub const SET_OPTION: u8 = Command::COM_SET_OPTION as u8;
    pub const FETCH: u8 = Command::COM_STMT_FETCH as u8;
    pub const RESET_CONNECTION: u8 = Command::COM_RESET_CONNECTION as u8;
    /// The commands that turn the connection into a stream: of the binlog, of a clone, or of Group Replication.
    pub(super) const STREAMS: [u8; 4] =
        [Command::COM_BINLOG_DUMP as u8, Command::COM_BINLOG_DUMP_GTID as u8, 32, 33];
}

/// Why a session was closed instead of moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    NoPassword,
    Transaction,
    RunningStatement,
    Locks,
    TemporaryTables,
    UserVariables,
    PreparedStatements,
    Cursor,
    StoredPrograms,
    UnknownState,
    /// The client asked for a result of an earlier statement, which the move has lost.
    PreviousResult,
    Protocol,
    LoginFailed,
    RestoreFailed,
    NoPrimary,
}

impl Reason {
    pub const ALL: [Self; 15] = [
        Self::NoPassword,
        Self::Transaction,
        Self::RunningStatement,
        Self::Locks,
        Self::TemporaryTables,
        Self::UserVariables,
        Self::PreparedStatements,
        Self::Cursor,
        Self::StoredPrograms,
        Self::UnknownState,
        Self::PreviousResult,
        Self::Protocol,
        Self::LoginFailed,
        Self::RestoreFailed,
        Self::NoPrimary,
    ];

    /// Returns the value of the metric's `reason` label.
    pub fn label(self) -> &'static str {
        match self {
            Self::NoPassword => "no_password",
            Self::Transaction => "transaction",
            Self::RunningStatement => "running_statement",
            Self::Locks => "locks",
            Self::TemporaryTables => "temporary_tables",
            Self::UserVariables => "user_variables",
            Self::PreparedStatements => "prepared_statements",
            Self::Cursor => "cursor",
            Self::StoredPrograms => "stored_programs",
            Self::UnknownState => "unknown_state",
            Self::PreviousResult => "previous_result",
            Self::Protocol => "protocol",
            Self::LoginFailed => "login_failed",
            Self::RestoreFailed => "restore_failed",
            Self::NoPrimary => "no_primary",
        }
    }
}

/// A packet that the protocol does not allow here, or that exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unexpected packet: {0}")]
pub struct Malformed(pub &'static str);

/// Returns the payload length and the sequence number of the packet at the start of `bytes`.
pub fn header(bytes: &[u8]) -> Option<(usize, u8)> {
    let [low, middle, high, sequence] = *bytes.first_chunk()?;
    Some((usize::from(low) | usize::from(middle) << 8 | usize::from(high) << 16, sequence))
}

/// Appends a packet's header.
pub fn put_header(out: &mut Vec<u8>, length: usize, sequence: u8) {
    out.extend_from_slice(&length.to_le_bytes()[..3]);
    out.push(sequence);
}

/// Appends a packet whose payload is shorter than [`PAYLOAD_MAX`].
pub fn put_packet(out: &mut Vec<u8>, sequence: u8, parts: &[&[u8]]) {
    put_header(out, parts.iter().map(|part| part.len()).sum(), sequence);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Appends an error packet for a client that has sent its login.
pub fn put_error(out: &mut Vec<u8>, sequence: u8, code: u16, text: &str) {
    put_packet(out, sequence, &[&[0xff], &code.to_le_bytes(), b"#HY000quorate proxy: ", text.as_bytes()]);
}
