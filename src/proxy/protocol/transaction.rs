//! Follows whether a session is between two transactions, and holds nothing for the next one.

use mysql_common::constants::StatusFlags;

use super::{
    Reason,
    catalog::TableName,
    effects::{Access, Effects},
    response::Summary,
};

/// What `SET TRANSACTION` or `SAVEPOINT` has left for a transaction that the status does not show yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pending {
    #[default]
    Nothing,
    Settings,
    /// A statement in autocommit mode has used up the settings if this table is transactional.
    UsedBy(TableName),
}

#[derive(Debug, Default)]
pub struct Transaction {
    status: Option<StatusFlags>,
    /// An error has arrived since `status`, and may have begun or ended a transaction.
    pub is_status_outdated: bool,
    holds_table_locks: bool,
    holds_flush_lock: bool,
    pub pending: Pending,
}

impl Transaction {
    pub fn new(status: Option<StatusFlags>) -> Self {
        Self { status, ..Self::default() }
    }

    pub fn has_status(&self, flag: StatusFlags) -> bool {
        self.status.is_some_and(|status| status.contains(flag))
    }

    pub fn autocommit(&self) -> bool {
        self.has_status(StatusFlags::SERVER_STATUS_AUTOCOMMIT)
    }

    fn is_open(&self) -> bool {
        self.has_status(StatusFlags::SERVER_STATUS_IN_TRANS)
    }

    pub fn on_response(&mut self, summary: &Summary) {
        if let Some(status) = summary.status {
            (self.status, self.is_status_outdated) = (Some(status), false);
            if self.is_open() {
                self.pending = Pending::Nothing;
            }
        }
    }

    pub fn on_statement(&mut self, effects: &Effects, summary: &Summary) {
        if summary.error.is_some() {
            // It is not known which statements of a failed request have run.
            let is_single = effects.statements <= 1;
            self.is_status_outdated |=
                !(is_single && effects.access < Access::Calls && self.autocommit() && !self.is_open());
            self.holds_table_locks |= !is_single && effects.locks_tables.is_some();
            self.holds_flush_lock |= !is_single && effects.flushes_with_lock;
            if !is_single && effects.counts.sets + effects.counts.savepoints > 0 {
                self.pending = Pending::Settings;
            }
            return;
        }
        self.on_response(summary);
        self.holds_table_locks &= !effects.transaction.begins;
        if let Some(locks) = effects.locks_tables {
            self.holds_table_locks = locks;
            self.holds_flush_lock = locks && (self.holds_flush_lock || effects.flushes_with_lock);
        }
        if effects.transaction.begins || effects.transaction.ends {
            self.pending = Pending::Nothing;
        }
        if !self.is_open()
            && (effects.transaction.sets_next || effects.counts.savepoints > 0 && !self.autocommit())
        {
            self.pending = Pending::Settings;
        }
        let is_own_transaction = self.autocommit() && !self.holds_table_locks;
        if let Some(table) = effects.table.filter(|_| is_own_transaction && self.pending != Pending::Nothing)
        {
            self.pending = Pending::UsedBy(table);
        }
    }

    /// Returns what keeps the session from being at a transaction boundary.
    pub fn open_work(&self) -> Option<Reason> {
        if self.holds_table_locks || self.holds_flush_lock {
            return Some(Reason::Locks);
        }
        (self.is_open() || self.is_status_outdated || self.pending == Pending::Settings)
            .then_some(Reason::Transaction)
    }
}
