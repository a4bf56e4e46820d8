//! Decides whether a session may move. Each kind of state must be restored or proved absent.
//!
//! docs/reference/proxy.md lists the kinds.

use std::{sync::Arc, time::Duration};

use super::{History, SessionState};
use crate::protocol::{
    Reason,
    catalog::Catalog,
    command,
    counters::{Counters, Counts},
    dialect::Dialect,
    effects::{Access, Analyzer, Results},
    snapshot::{Request, Snapshot},
    transaction::Pending,
};

/// What the old primary reported just before a move. `None` means that it could not be asked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checks {
    pub named_locks: Option<u64>,
    pub user_variables: Option<u64>,
}

impl Checks {
    /// Returns the state that the server has counted, or that it could not count and that is `possible`.
    fn exclude(self, possible: Results) -> Result<(), Reason> {
        for (count, kind, reason) in [
            (self.named_locks, Results::NAMED_LOCKS, Reason::Locks),
            (self.user_variables, Results::USER_VARIABLES, Reason::UserVariables),
        ] {
            if count.map_or(possible.intersects(kind), |count| count > 0) {
                return Err(reason);
            }
        }
        Ok(())
    }
}

impl SessionState {
    /// Returns whether the catalog of the session's role covers everything that it has run.
    pub(crate) fn has_kept_role(&self) -> bool {
        !self.history.has_used_other_role
    }

    /// Returns whether the session may have run statements that the proxy has not seen.
    pub(crate) fn needs_audit(&self, catalog: &Catalog) -> bool {
        catalog.reach(self.history.access).runs_statements
    }

    /// Checks the server's counters, which include the proxy's one `SET`, for a session of this age.
    pub(crate) fn audit(&mut self, counters: &Counters, catalog: &Catalog, dialect: Dialect, age: Duration) {
        let mut seen = self.history.counts;
        seen.sets += 1 + if self.history.was_reset { 0 } else { catalog.initial_sets };
        match counters.check(seen, self.autocommit()) {
            Ok(()) => self.history.is_audited = dialect.is_mariadb || !counters.was_flushed_within(age),
            Err(reason) => self.obstruct(reason),
        }
    }

    /// Returns the state that keeps the session from moving, whatever code the server stores.
    pub fn check_own_state(&self, checks: Checks) -> Result<(), Reason> {
        if let Some(reason) = self.obstacle.or_else(|| self.open_work()) {
            return Err(reason);
        }
        checks.exclude(self.history.mentioned)?;
        // The catalog lacks the routines of the server's own schemas, so it cannot stand in for these checks.
        let is_checked = self.history.is_audited && checks.named_locks.and(checks.user_variables).is_some();
        if self.history.access == Access::Calls && !is_checked { Err(Reason::StoredPrograms) } else { Ok(()) }
    }

    /// Checks the state that stored code may have left. Returns the results that the move loses.
    pub(crate) fn check_stored_code(
        &self,
        checks: Checks,
        catalog: &Catalog,
        dialect: Dialect,
    ) -> Result<Results, Reason> {
        let History { access, mentioned, is_audited, .. } = self.history;
        let reach = catalog.reach(access);
        if matches!(self.transaction.pending, Pending::UsedBy(table) if !catalog.is_transactional(table)) {
            return Err(Reason::Transaction);
        }
        if reach.has_private_state || reach.runs_statements && !is_audited {
            return Err(Reason::StoredPrograms);
        }
        checks.exclude(reach.leaves).map_err(|_| Reason::StoredPrograms)?;
        let used_sequences = dialect.is_mariadb && (mentioned | reach.leaves).intersects(Results::SEQUENCES);
        // Nothing renews these values, and it is kinder to close the session now than in a later transaction.
        let readers = self.asked_for | catalog.reach(access.max(Access::Writes)).reads;
        if used_sequences && readers.intersects(Results::SEQUENCES) {
            return Err(Reason::PreviousResult);
        }
        let unread = match &self.snapshot {
            Some(snapshot) => Results::LAST_GTID.when(snapshot.has_last_gtid),
            None => {
                Results::LAST_GTID.when(dialect.is_mariadb && (access >= Access::Writes || used_sequences))
                    | Results::INSERT_ID
                        .when(self.insert_id.is_none() || reach.leaves.intersects(Results::INSERT_ID))
            }
        };
        // A trigger that has been dropped since is not in the catalog.
        let uncounted = Results::NAMED_LOCKS.when(checks.named_locks.is_none())
            | Results::USER_VARIABLES.when(checks.user_variables.is_none());
        Ok(self.lost
            | unread
            | uncounted.when(access >= Access::Reads)
            | Results::SEQUENCES.when(used_sequences)
            | Results::VARIABLE_LIST)
    }

    /// Returns the command that ends the recreation of the settings.
    pub(crate) fn restore_status(&self, lost: Results) -> Request {
        let insert_id = self.insert_id.filter(|_| !lost.intersects(Results::INSERT_ID)).unwrap_or(0);
        Request::query(format!(
            "SET SESSION last_insert_id={insert_id},autocommit={}",
            u8::from(self.autocommit())
        ))
    }

    /// Checks the settings that the new server reports. `relies_on_defaults` says that a statement was prepared
    /// under settings that the old server has not reported.
    pub(crate) fn verify(
        &self,
        restored: &Snapshot,
        lost: Results,
        relies_on_defaults: bool,
    ) -> Result<(), Mismatch> {
        if let Some(old) = &self.snapshot {
            let defaults = (relies_on_defaults && old.default_sql_mode != restored.default_sql_mode)
                .then_some("sql_mode");
            if let Some(name) = old.difference(restored).or(defaults) {
                return Err(Mismatch::Setting(name.to_owned()));
            }
        }
        if self.history.depends_on_charset && restored.has_ambiguous_charset()
            || self.history.depends_on_quotes && restored.has_ansi_quotes()
        {
            return Err(Mismatch::AmbiguousText);
        }
        let has_inserted = restored.insert_id != 0 || lost.intersects(Results::INSERT_ID);
        if restored.finds_insert_id_by_null && has_inserted { Err(Mismatch::AutoIsNull) } else { Ok(()) }
    }

    /// Records that the session continues on a server on which the proxy has run `requests`.
    pub(crate) fn on_moved(
        &mut self,
        requests: &[Request],
        dialect: Dialect,
        lost: Results,
        catalog: Arc<Catalog>,
    ) {
        self.history = History::default();
        for request in requests {
            if request.code == command::RESET_CONNECTION {
                (self.history.counts, self.history.was_reset) = (Counts::default(), true);
            } else if request.code == command::QUERY && !request.body.starts_with(b"SELECT") {
                let mut analyzer = Analyzer::for_server(true, dialect);
                analyzer.feed(&request.body);
                self.history.counts += analyzer.finish().counts;
            }
        }
        self.lost |= lost;
        (self.snapshot, self.catalog, self.transaction.pending) = (None, Some(catalog), Pending::Nothing);
    }
}

/// Why a session that was recreated may not continue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("{0} differs from the old primary's")]
    Setting(String),
    #[error("a backslash in one of its statements may have been misread in its character set or SQL mode")]
    AmbiguousText,
    #[error("with sql_auto_is_null, its next query could depend on its last insert")]
    AutoIsNull,
}
