//! Servers whose tables may lack transactions that their binlog has.
//!
//! A server derives its GTIDs and its position from its binlog. If InnoDB's redo log is written later than the binlog, a
//! crash leaves the tables behind both, and nothing on the server shows that. Only a clean shutdown rules it out.

use super::State;
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    server::ServerId,
};

/// Why a server's binlog is no proof of its tables. The subject of each sentence is the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TableDoubt {
    #[error(
        "has restarted without innodb_flush_log_at_trx_commit=1, and is not known to have been shut down cleanly"
    )]
    Unchecked,
    #[error(
        "may have crashed without innodb_flush_log_at_trx_commit=1, so its tables may lack commits that its logs have"
    )]
    Crashed,
}

impl State {
    /// Returns why a member's tables may be behind its binlog. Only `facts` show a restart that is not on record.
    pub fn table_doubt(&self, server: &ServerId, facts: Option<&ServerFacts>) -> Option<TableDoubt> {
        let record = self.replica_record(server);
        let runs = record.lazy_redo_in.zip(facts.and_then(|facts| facts.started_at_s));
        match record.has_crashed {
            true => Some(TableDoubt::Crashed),
            false => runs.filter(|(lazy, now)| !is_same_start(*lazy, *now)).map(|_| TableDoubt::Unchecked),
        }
    }
}
