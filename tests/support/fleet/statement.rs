//! Statements and replies, represented as values instead of SQL text.

use std::sync::Arc;

use super::binlog::{Event, Position};
use super::clone::CloneReport;
use super::listing::LogQuery;
use super::log::ProofPart;
use quorate_model::commits::CommitQueue;
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, Identity, Version},
};

/// The server error numbers that the simulation and the executor distinguish.
pub mod code {
    /// Too many connections.
    pub const TOO_MANY_CONNECTIONS: u16 = 1040;
    /// Server shutdown in progress.
    pub const SHUTTING_DOWN: u16 = 1053;
    /// Duplicate key.
    pub const DUPLICATE: u16 = 1062;
    /// Unknown thread id.
    pub const NO_SUCH_THREAD: u16 = 1094;
    /// Not the owner of the thread.
    pub const NOT_OWNER: u16 = 1095;
    /// No such table (the schema for the test write is missing).
    pub const NO_SUCH_TABLE: u16 = 1146;
    /// Unknown system variable.
    pub const UNKNOWN_VARIABLE: u16 = 1193;
    /// No such master connection (MariaDB).
    pub const NO_CONNECTION: u16 = 1617;
    /// Lock wait timeout exceeded.
    pub const LOCK_WAIT_OVER: u16 = 1205;
    /// The replica has to be configured first.
    pub const NOT_CONFIGURED: u16 = 1200;
    /// The replication threads must be stopped first.
    pub const MUST_STOP: u16 = 1198;
    /// `SHOW BINLOG EVENTS` or `SHOW RELAYLOG EVENTS` has failed.
    pub const CANNOT_LIST: u16 = 1220;
    /// The server runs with --read-only.
    pub const READ_ONLY: u16 = 1290;
    /// Fatal error from the source while reading the binlog.
    pub const SOURCE_FATAL: u16 = 1236;
    /// The applier cannot be stopped while the instance is locked for backup (MySQL).
    pub const LOCKED_FOR_BACKUP: u16 = 3857;
    /// Query execution was interrupted.
    pub const INTERRUPTED: u16 = 1317;
    /// BIGINT UNSIGNED out of range, which guard statements raise on purpose.
    pub const GUARD: u16 = 1690;
    /// Auto-positioning needs `gtid_mode` (MySQL).
    pub const NEEDS_GTIDS: u16 = 1777;
    /// `gtid_slave_pos` conflicts with the binlog (MariaDB).
    pub const POSITION_CONFLICT: u16 = 1947;
    /// Out-of-order sequence number under strict mode (MariaDB).
    pub const OUT_OF_ORDER: u16 = 1950;
    /// `max_statement_time` exceeded (MariaDB).
    pub const STATEMENT_TIME: u16 = 1969;
    /// The server is in offline mode.
    pub const OFFLINE: u16 = 3032;
    /// The channel does not exist (MySQL).
    pub const NO_CHANNEL: u16 = 3074;
    /// The channel's threads must be stopped first (MySQL).
    pub const CHANNEL_RUNS: u16 = 3081;
    /// The applier has been told to stop, and is still running (MySQL).
    pub const STOP_TIMED_OUT: u16 = 1875;
    /// The applier gave up waiting for the rest of a transaction (MySQL).
    pub const STOPPED_IN_TRANSACTION: u32 = 1756;
    /// Unknown query id (MariaDB).
    pub const NO_SUCH_QUERY: u16 = 1957;
    /// The donor of a CLONE has failed.
    pub const CLONE_FAILED: u16 = 3862;
    /// Client library error: cannot connect.
    pub const CANNOT_CONNECT: u32 = 2003;
    /// Client library error: lost connection.
    pub const LOST: u32 = 2013;
}

/// One statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Statement {
    /// `SELECT 1`.
    Ping,
    /// Sleeps on the server, milliseconds.
    Sleep(u64),
    /// `SET SESSION lock_wait_timeout`, seconds.
    LockWaitTimeout(u64),
    /// `SET SESSION max_statement_time`, milliseconds (MariaDB); 0 for none.
    MaxStatementTime(u64),
    /// Raises an error unless the server has this identity.
    CheckIdentity(Identity),
    /// Raises an error while a commit waits for an acknowledgement.
    GuardNoWaiting,
    /// Raises an error unless the server is read-only.
    GuardReadOnly,
    /// Lists the sessions whose commits wait for an acknowledgement.
    ListAckWaiters,
    /// Reads the flavor, the version and which optional variables exist.
    AskProfile,
    /// Reads the facts as the product's probe does. `true` includes the full inventory.
    ReadFacts(bool),
    /// Raises an error if a lock would block writes if the server were made writable now.
    AskOpening,

    /// `GET_LOCK(name, 0)`, which takes the session lock or returns its holder.
    TakeSessionLock(String),
    /// `IS_USED_LOCK` for each name.
    MarkHolders(Vec<String>),
    /// The client sessions of the process list.
    ListClients,
    /// Sessions that hold tables by LOCK TABLES, where the server shows them.
    ListTableLocks,
    /// `KILL CONNECTION`.
    KillConnection(u64),
    /// `KILL QUERY`.
    KillQuery(u64),
    /// `KILL QUERY ID` (MariaDB) of a waiting commit.
    KillAckWait(u64),
    /// `SET SESSION wait_timeout`, seconds.
    WaitTimeout(u64),
    /// Raises an error unless the applier waits for an acknowledgement, which a simulated one never does.
    GuardApplierWaits,
    /// Raises an error if the server is read-only, or its clock has reached this time.
    GuardWritableUntil(u64),
    /// Takes a user-level lock, or raises an error.
    GuardLock(String),
    /// Raises an error unless this connection holds one of these user-level locks.
    GuardLockHolder(u64, Vec<String>),
    /// Raises an error if the server has executed anything outside this set.
    GuardSubset(GtidSet),
    ReleaseLock(String),
    AskConnectionId,
    AskTime,
    /// Reads which transaction has arrived only in part (MySQL).
    AskOpenTransaction,
    /// Reads whether a connection waits for the global read lock.
    AskWaitsForLock(u64),
    /// Lists the session that holds a user-level lock.
    AskLockHolder(String),
    /// Reads these persisted variables.
    AskPersisted(Vec<String>),
    /// Reads the state of the last CLONE.
    AskClone,
    ListAppliers,
    ListLog(LogQuery),
    /// Asks whether the binlogs still have what a replica has received.
    AskBinlogsIntact,
    /// Stores the position of the last commit in the session.
    NoteCommitted,
    AskCommitted,
    /// The statement of a Pseudo-GTID marker.
    WriteMarker(String),
    /// Lists the committing sessions, as the product's probe does.
    SampleCommits {
        has_sizes: bool,
    },
    /// `FLUSH TABLES WITH READ LOCK`, which waits for running writes.
    ReadLock,
    /// The probe write. It does nothing on a read-only server, or from this time on.
    WriteProbe(u64),
    Rewind(super::rewind::Rewind),
    /// `CLONE INSTANCE` from this donor.
    Clone(Address),
    /// `SET PERSIST` if `is_applied`, otherwise `SET PERSIST_ONLY`, or `RESET PERSIST` without a value.
    Persist {
        name: String,
        value: Option<String>,
        is_applied: bool,
    },
    /// Sets `rpl_stop_replica_timeout` to its minimum, or back.
    ShortStopTimeout(bool),
    /// `SET GLOBAL` of a variable that has no effect in the model.
    SetUnmodelled(String),
    /// `SET GLOBAL max_connections`.
    MaxConnections(u32),
    /// `SET GLOBAL read_only`.
    ReadOnly(bool),
    /// `SET GLOBAL super_read_only` (MySQL).
    SuperReadOnly(bool),
    /// `SET GLOBAL offline_mode` (MySQL).
    OfflineMode(bool),
    /// `SET GLOBAL rpl_semi_sync_source_enabled`.
    SemiSyncSource(bool),
    /// `SET GLOBAL rpl_semi_sync_source_timeout`, milliseconds.
    SemiSyncTimeout(u64),
    /// `SET GLOBAL rpl_semi_sync_source_wait_no_replica`.
    SemiSyncWaitNoReplica(bool),
    /// `SET GLOBAL rpl_semi_sync_source_wait_for_replica_count` (MySQL).
    SemiSyncWaitFor(u32),
    /// `SET GLOBAL rpl_semi_sync_replica_enabled`.
    SemiSyncReplica(bool),

    /// `START REPLICA`.
    Start(String, Thread),
    /// `START REPLICA UNTIL` a position.
    StartUntil(String, Position),
    /// `STOP REPLICA`.
    Stop(String, Thread),
    /// `CHANGE REPLICATION SOURCE TO`.
    ChangeSource(String, ChangeSource),
    /// `CHANGE REPLICATION SOURCE TO` with only a port.
    ChangePort(String, u16),
    /// `CHANGE REPLICATION SOURCE TO` with only a position.
    ChangePosition(String, Position),
    /// `RESET REPLICA ALL`.
    ResetAll(String),
    /// `SET GLOBAL gtid_slave_pos` (MariaDB).
    GtidSlavePos(String),
    /// `WAIT_FOR_EXECUTED_GTID_SET` / `MASTER_GTID_WAIT`: the set and milliseconds.
    WaitForGtids(GtidSet, u64),

    /// A client's row, committed on its own (or in the transaction that is open).
    Insert(u64),
    /// A row written with `sql_log_bin=0`: it is in no binlog and has no GTID.
    InsertUnlogged(u64),
    /// An UPDATE that runs for this many milliseconds and then commits.
    LongUpdate(u64),
    /// `BEGIN`.
    Begin,
    /// `COMMIT`.
    Commit,
    /// `ROLLBACK`.
    Rollback,
    /// `LOCK TABLES ... WRITE` on the clients' table.
    LockTables,
    /// `UNLOCK TABLES`.
    UnlockTables,
    /// Takes a backup lock.
    LockForBackup(BackupLock),
    /// Releases the backup lock.
    UnlockForBackup,
    /// `CREATE USER`. While it waits for an acknowledgement, logins hang.
    CreateUser,
    /// Creates part of the schema for the test write.
    CreateProof(ProofPart),
    /// The test write after a promotion: recovery and epoch.
    WriteProof(String, u64),
    /// A statement that is logged and changes nothing. Its acknowledgement covers all earlier commits.
    EmptyCommit,
    /// Commits an empty transaction with this GTID (MySQL).
    SkipGtid(GtidSet),
}

/// What a backup locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupLock {
    /// `LOCK INSTANCE FOR BACKUP` (MySQL): no DDL, and the applier cannot be stopped.
    Instance,
    /// `FLUSH TABLES WITH READ LOCK` or `BACKUP STAGE BLOCK_COMMIT` (MariaDB): blocks all writes, including
    /// the applier's.
    Writes,
}

/// Which of a channel's threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Thread {
    /// `IO_THREAD`.
    Receiver,
    /// `SQL_THREAD`.
    Applier,
    Both,
}

impl Thread {
    /// Returns whether this includes the receiver.
    pub fn receiver(self) -> bool {
        self != Self::Applier
    }

    /// Returns whether this includes the applier.
    pub fn applier(self) -> bool {
        self != Self::Receiver
    }
}

/// The relevant options of `CHANGE REPLICATION SOURCE`.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeSource {
    pub source: Address,
    /// Heartbeat period, milliseconds.
    pub heartbeat_ms: u64,
    /// Pause between attempts to connect, seconds.
    pub connect_retry_s: u64,
    /// Whether the auto-position option is in the statement (MySQL refuses it while the applier runs).
    pub sets_auto_position: bool,
    /// The position in the source's binlogs, if the statement has one.
    pub position: Option<Position>,
}

/// A server's error for one statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlError {
    pub code: u16,
    pub message: String,
}

impl SqlError {
    pub fn new(code: u16, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl std::fmt::Display for SqlError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "error {}: {}", self.code, self.message)
    }
}

/// The result of one statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// OK, without rows.
    Ok,
    Facts(Arc<ServerFacts>),
    /// The server's clock, milliseconds.
    Time(u64),
    /// The incomplete transaction that the applier is inside, and the one in the relay log.
    OpenTransaction {
        owned: Option<GtidSet>,
        queueing: Option<GtidSet>,
    },
    Persisted(Vec<(String, String)>),
    Clone(Option<CloneReport>),
    Commits(CommitQueue),
    Positions(Vec<Position>),
    BinlogsIntact(bool),
    Committed(Option<GtidSet>),
    Events(Vec<Event>),
    /// To [`Statement::AskProfile`].
    Profile(Profile),
    /// To [`Statement::TakeSessionLock`]: `None` if the lock was taken, otherwise its holder (0 if that session has
    /// just ended).
    SessionLockHolder(Option<u64>),
    /// Ids of connections or of queries.
    Holders(Vec<u64>),
    /// To [`Statement::ListClients`].
    Clients(Vec<Client>),
}

/// A server's capabilities.
#[derive(Debug, Clone, PartialEq)]
pub struct Profile {
    pub flavor: Flavor,
    pub version: Version,
    /// Semi-sync plug-ins are loaded.
    pub semi_sync: bool,
}

/// A client session in the process list.
#[derive(Debug, Clone, PartialEq)]
pub struct Client {
    /// Connection id.
    pub id: u64,
    pub user: String,
    pub host: String,
    /// Whether the session is being killed.
    pub killed: bool,
    /// Whether the session is waiting for its client.
    pub idle: bool,
    /// The running statement.
    pub statement: String,
    /// How long the statement has run, or the session has been idle.
    pub in_state_ms: u64,
    /// The open transaction's number and age in milliseconds.
    pub transaction: Option<(u64, u64)>,
}

/// The response to one round trip.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    /// Replies to the statements that succeeded, in order.
    pub replies: Vec<Reply>,
    /// The error of the next statement. Later statements were not started.
    pub error: Option<SqlError>,
}

/// Identifies a client's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionNo(pub u64);

/// Identifies one round trip of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// What a server sent to a client. The network decides whether it arrives.
#[derive(Debug, Clone, PartialEq)]
pub enum ServerOutput {
    /// A response.
    Answered {
        session: SessionNo,
        /// The round trip that this responds to.
        ticket: Ticket,
        answer: Answer,
    },
    /// The server closed the connection, or its process ended.
    Closed {
        session: SessionNo,
        /// A human-readable reason.
        why: String,
    },
}

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq)]
pub enum ConnectResult {
    /// Logged in.
    Greeted(SessionNo),
    /// Nothing is listening.
    Refused,
    /// No response: the process is frozen, the machine is off, or logins hang.
    Silent,
    TooManyConnections,
    ShuttingDown,
    /// `offline_mode` is on and the account is unprivileged.
    OfflineMode,
}

impl Statement {
    /// Returns whether the statement changes a server. Session settings, queries, guards and locks do not.
    pub fn changes_server(&self) -> bool {
        if let Self::Rewind(statement) = self {
            return statement.changes_server();
        }
        !matches!(
            self,
            Self::Ping
                | Self::Sleep(_)
                | Self::LockWaitTimeout(_)
                | Self::MaxStatementTime(_)
                | Self::WaitTimeout(_)
                | Self::CheckIdentity(_)
                | Self::GuardNoWaiting
                | Self::GuardReadOnly
                | Self::GuardApplierWaits
                | Self::GuardWritableUntil(_)
                | Self::GuardLock(_)
                | Self::GuardLockHolder(..)
                | Self::GuardSubset(_)
                | Self::ReadFacts(_)
                | Self::AskProfile
                | Self::AskOpening
                | Self::AskConnectionId
                | Self::AskTime
                | Self::AskOpenTransaction
                | Self::AskWaitsForLock(_)
                | Self::AskLockHolder(_)
                | Self::AskPersisted(_)
                | Self::AskClone
                | Self::TakeSessionLock(_)
                | Self::ReleaseLock(_)
                | Self::MarkHolders(_)
                | Self::ListAckWaiters
                | Self::ListClients
                | Self::ListTableLocks
                | Self::ListAppliers
                | Self::ListLog(_)
                | Self::AskBinlogsIntact
                | Self::NoteCommitted
                | Self::AskCommitted
                | Self::SampleCommits { .. }
                | Self::WaitForGtids(..)
        )
    }
}
