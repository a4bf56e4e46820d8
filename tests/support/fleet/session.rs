//! A session on a simulated server: its statements, waits and locks.

use std::collections::VecDeque;

use quorate_model::{gtid::GtidSet, server::Flavor};

use super::{
    spec::Account,
    statement::{Client, Reply, SessionNo, Statement, Ticket},
};

#[derive(Debug)]
pub struct Session {
    /// Connection id.
    pub id: u64,
    /// The number by which the client refers to the session.
    pub no: SessionNo,
    pub account: Account,
    /// The client's host.
    pub host: String,
    /// The client has disconnected. Statements that it sent earlier are still executed.
    pub hung_up: bool,
    /// The session was killed. Its client is disconnected, and it ends once its statement can be interrupted.
    pub killed: bool,
    /// The error with which the statement is to be interrupted (KILL QUERY, `max_statement_time`).
    pub interrupted: Option<u16>,
    /// Batches received but not started.
    pub inbox: VecDeque<(Ticket, Vec<Statement>)>,
    /// The running batch.
    pub running: Option<Running>,
    /// User-level locks.
    pub user_locks: Vec<String>,
    /// `lock_wait_timeout`, milliseconds.
    pub lock_wait_ms: u64,
    /// `max_statement_time`, milliseconds; 0 for none.
    pub statement_ms: u64,
    /// `wait_timeout`, milliseconds.
    pub idle_limit_ms: Option<u64>,
    /// LOCK TABLES.
    pub table_lock: bool,
    /// The backup lock that the session holds.
    pub backup: Option<super::statement::BackupLock>,
    /// The GTID position of the last commit, as of [`Statement::NoteCommitted`].
    pub committed: Option<quorate_model::gtid::GtidSet>,
    /// Set by `sql_log_bin=0`.
    pub unlogged: Option<super::rewind::Unlogged>,
    /// The open transaction.
    pub transaction: Option<Transaction>,
    /// When it last became idle or busy.
    pub since_ms: u64,
}

/// An open transaction.
#[derive(Debug, Clone)]
pub struct Transaction {
    pub number: u64,
    /// When it began.
    pub since_ms: u64,
    /// Rows to write at commit.
    pub rows: Vec<u64>,
}

/// A running batch of statements.
#[derive(Debug)]
pub struct Running {
    /// Identifies the response.
    pub ticket: Ticket,
    pub statements: Vec<Statement>,
    /// Replies to the completed statements. Their count is the index of the running one.
    pub replies: Vec<Reply>,
    /// When the running statement began.
    pub began_ms: u64,
    pub wait: Option<Wait>,
}

/// What a statement waits for.
#[derive(Debug, Clone, PartialEq)]
pub enum Wait {
    /// A sleep until this time.
    Until(u64),
    /// The end of a long UPDATE, which then writes.
    Update(u64),
    /// Acknowledgements of this binlog entry, and when the wait began.
    Ack(usize, u64),
    /// The disk, at commit.
    Disk,
    /// A new write is blocked by a pending read-only switch or a lock, with this deadline.
    Writes(u64),
    /// `SET GLOBAL read_only` is blocked by writers, with this deadline.
    Switch(u64),
    /// A GTID set to be applied, with this deadline.
    Gtids(GtidSet, u64),
    /// A slow STOP REPLICA that completes at this time.
    SlowStop(u64),
    /// An applier that is inside an incomplete transaction, with this deadline. Nothing interrupts that wait.
    ApplierStop(u64),
    /// The end of a CLONE.
    Clone,
}

impl Wait {
    /// Returns the time at which the wait ends by itself, if any.
    pub fn until(&self) -> Option<u64> {
        match self {
            Self::Until(at) | Self::Update(at) | Self::Writes(at) | Self::Switch(at) => Some(*at),
            Self::Gtids(_, at) | Self::SlowStop(at) | Self::ApplierStop(at) => Some(*at),
            Self::Ack(..) | Self::Disk | Self::Clone => None,
        }
    }

    /// Returns whether a write is in progress, for which the global read lock must wait.
    pub fn holds_writes(&self) -> bool {
        matches!(self, Self::Update(_) | Self::Ack(..) | Self::Disk)
    }
}

impl Session {
    pub fn new(id: u64, no: SessionNo, account: Account, host: &str, now_ms: u64) -> Self {
        Self {
            id,
            no,
            account,
            host: host.to_owned(),
            hung_up: false,
            unlogged: None,
            killed: false,
            interrupted: None,
            inbox: VecDeque::new(),
            running: None,
            user_locks: Vec::new(),
            // The defaults are a year on MySQL and a day on MariaDB.
            lock_wait_ms: 86_400_000,
            statement_ms: 0,
            idle_limit_ms: None,
            committed: None,
            table_lock: false,
            backup: None,
            transaction: None,
            since_ms: now_ms,
        }
    }

    /// Returns what the running statement waits for.
    pub fn wait(&self) -> Option<&Wait> {
        self.running.as_ref()?.wait.as_ref()
    }

    /// Returns the running statement.
    pub fn statement(&self) -> Option<&Statement> {
        let running = self.running.as_ref()?;
        running.statements.get(running.replies.len())
    }

    /// Returns whether the session still accepts statements.
    pub fn takes_statements(&self) -> bool {
        !self.killed && !self.hung_up
    }

    /// Returns whether the session can be removed.
    pub fn is_over(&self) -> bool {
        self.running.is_none() && (self.killed || (self.hung_up && self.inbox.is_empty()))
    }

    /// Returns whether the session needs processing.
    pub fn has_work(&self) -> bool {
        self.running.is_some() || !self.inbox.is_empty() || self.is_over()
    }

    /// Returns whether the global read lock must wait for this session.
    pub fn blocks_switch(&self) -> bool {
        self.table_lock || self.wait().is_some_and(Wait::holds_writes)
    }

    /// Returns the session's process list entry, with ages rounded as on a real server. MySQL subtracts whole
    /// seconds, and both flavors round a transaction's start down to a whole second.
    pub fn listed(&self, flavor: Flavor, now_ms: u64) -> Client {
        let whole = |ms: u64| ms / 1000 * 1000;
        let in_commit = matches!(self.wait(), Some(Wait::Ack(..) | Wait::Disk));
        let transaction = match (&self.transaction, in_commit) {
            (Some(open), _) => Some((open.number, now_ms - whole(open.since_ms))),
            (None, true) => Some((self.id, now_ms - whole(self.since_ms))),
            _ => None,
        };
        Client {
            id: self.id,
            user: self.account.user().to_owned(),
            host: self.host.clone(),
            killed: self.killed,
            idle: self.running.is_none(),
            statement: self.statement().map(|s| format!("{s:?}")).unwrap_or_default(),
            in_state_ms: match flavor {
                Flavor::MySql => whole(now_ms) - whole(self.since_ms),
                Flavor::MariaDb => now_ms - self.since_ms,
            },
            transaction,
        }
    }
}
