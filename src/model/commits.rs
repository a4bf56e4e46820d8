//! The sessions of a server that are in the middle of a commit, as its process list shows them.

/// One sample of the process list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitQueue {
    /// Sessions that are committing, or that wait for disk space.
    pub sessions: Vec<CommittingSession>,
    /// Whether a commit waits for a semi-sync acknowledgement or for a backup's lock. The other
    /// commits queue behind it.
    pub is_held_back: bool,
    /// Whether the sample has read the sizes of the transactions.
    pub has_sizes: bool,
    /// How many bytes the server has written to its binlogs. Only MySQL's performance schema shows that while a
    /// commit is under way.
    pub binlog_bytes: Option<u64>,
}

/// A session in [`CommitQueue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittingSession {
    /// The connection id.
    pub id: u64,
    /// How long the current statement has run, in whole seconds.
    pub statement_s: u64,
    /// Whether the session waits for disk space. A query that fills the temporary directory shows the same
    /// state.
    pub waits_for_space: bool,
    /// The size of the session's transaction, if this sample read it.
    pub transaction: Option<TransactionSize>,
}

/// What InnoDB reports about an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionSize {
    /// Rows that the transaction has changed.
    pub rows: u64,
    /// Age of the transaction, in whole seconds.
    pub age_s: u64,
}
