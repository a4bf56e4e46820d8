//! What the proxy knows about a session's state, and the decision whether the session may move.
//!
//! The text of each request and the server's state tracker say *that* something has changed, at no cost. Only
//! then is the server asked for the values. A change that the text does not explain makes the session unmovable.

use std::sync::Arc;

use mysql_common::constants::StatusFlags;

use super::{
    Reason,
    effects::{Effects, Results, VARIABLES_MAX},
    response::Summary,
    snapshot::{AFFECT_ONE_ROW, Dialect, FOUND_ROWS_MAX, Question, Request, Snapshot, select_rows},
};

/// What the old primary reported just before a move. `None` means that it could not be asked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checks {
    pub named_locks: Option<u64>,
    pub user_variables: Option<u64>,
}

/// What the previous statements left for `SHOW WARNINGS`, `ROW_COUNT()` and `FOUND_ROWS()`.
#[derive(Debug, Clone, Copy, Default)]
struct Diagnostics {
    has_warnings: bool,
    /// `None` stands for -1.
    row_count: Option<u64>,
    /// `None` until the server has been asked.
    found_rows: Option<u64>,
    may_have_found_many: bool,
}

#[derive(Debug, Default)]
pub struct SessionState {
    obstacle: Option<Reason>,
    status: Option<StatusFlags>,
    /// An error has arrived since `status`, and may have begun or ended a transaction.
    is_status_outdated: bool,
    holds_table_locks: bool,
    has_next_transaction_settings: bool,
    may_hold_named_locks: bool,
    may_have_user_variables: bool,
    ran_stored_programs: bool,
    has_used_tables: bool,
    /// The tracker has yet to report on a stored program, so no change can be attributed to the text.
    awaits_report: bool,
    depends_on_charset: bool,
    /// The variables that the client has set, in the order of their last assignment.
    variables: Vec<String>,
    /// The last snapshot, unless the settings have changed since.
    snapshot: Option<Arc<Snapshot>>,
    /// The snapshot that a reset leads to. Pools reset a session every time that they lend it.
    snapshot_after_reset: Option<Arc<Snapshot>>,
    /// No statement has run since the session was reset.
    is_freshly_reset: bool,
    /// The id in an OK packet is not always `LAST_INSERT_ID()`, so an insert outdates the snapshot's value.
    is_insert_id_outdated: bool,
    diagnostics: Diagnostics,
    asks_for_diagnostics: bool,
    /// The results that the server no longer has. The session is closed if it asks for one of them.
    lost: Results,
}

impl SessionState {
    /// Returns the state after a login that ended with this status.
    pub fn new(status: StatusFlags) -> Self {
        Self { status: Some(status), ..Self::default() }
    }

    fn has_status(&self, flag: StatusFlags) -> bool {
        self.status.is_some_and(|status| status.contains(flag))
    }

    pub fn backslash_escapes(&self) -> bool {
        !self.has_status(StatusFlags::SERVER_STATUS_NO_BACKSLASH_ESCAPES)
    }

    pub fn autocommit(&self) -> bool {
        self.has_status(StatusFlags::SERVER_STATUS_AUTOCOMMIT)
    }

    pub fn is_status_outdated(&self) -> bool {
        self.is_status_outdated
    }

    /// Returns the session's settings if they are known.
    pub fn snapshot(&self) -> Option<&Arc<Snapshot>> {
        self.snapshot.as_ref()
    }

    /// Returns the reason why the session cannot move until it is reset.
    pub fn obstacle(&self) -> Option<Reason> {
        self.obstacle
    }

    pub fn obstruct(&mut self, reason: Reason) {
        self.obstacle.get_or_insert(reason);
    }

    /// Records the status and the tracker's report from any response.
    pub fn on_response(&mut self, summary: &Summary, expected_changes: u32) {
        if let Some(status) = summary.status {
            (self.status, self.is_status_outdated) = (Some(status), false);
            self.has_next_transaction_settings &= !status.contains(StatusFlags::SERVER_STATUS_IN_TRANS);
        }
        if summary.changes > if self.awaits_report { 0 } else { expected_changes } {
            self.obstruct(Reason::UnknownState);
        }
        self.awaits_report &= !summary.ends_with_ok;
    }

    /// Records a command that is not a statement, such as a ping.
    pub fn on_command(&mut self, summary: &Summary) {
        self.on_response(summary, 0);
        self.diagnostics.has_warnings |= summary.error.is_some();
        if summary.affected_rows.is_some() {
            self.diagnostics.row_count = summary.affected_rows;
        }
    }

    /// Records a request and its response. The server's tracker may report one more change than the text
    /// explains if `switches_schema` is set.
    pub fn on_statement(&mut self, effects: &Effects, summary: &Summary, switches_schema: bool) {
        let has_failed = summary.error.is_some();
        let is_simple = effects.statements == 1 && !effects.runs_stored_programs;
        if let Some(reason) = effects.obstacle {
            self.obstruct(reason);
        }
        // It is not known which statements of a failed request have run.
        if effects.is_unterminated && !has_failed
            || has_failed && effects.statements > 1 && effects.changes_settings
        {
            self.obstruct(Reason::UnknownState);
        }
        // An error packet has no report of the tracker, and MariaDB does not deliver it later.
        if has_failed && effects.runs_stored_programs {
            self.obstruct(Reason::StoredPrograms);
        }
        self.awaits_report |= effects.runs_stored_programs;
        self.has_next_transaction_settings |= effects.sets_next_transaction;
        self.on_response(summary, effects.expected_changes.saturating_add(switches_schema.into()));
        if has_failed {
            let was_outside = self.autocommit() && !self.has_status(StatusFlags::SERVER_STATUS_IN_TRANS);
            self.is_status_outdated |= !(was_outside && is_simple);
        }
        match effects.locks_tables {
            Some(locks) if locks || !has_failed => self.holds_table_locks = locks,
            Some(_) => self.holds_table_locks |= effects.statements > 1,
            None => {}
        }
        self.may_hold_named_locks |= effects.takes_named_locks;
        self.may_have_user_variables |= effects.uses_user_variables;
        self.ran_stored_programs |= effects.runs_stored_programs;
        self.has_used_tables |= effects.uses_tables;
        self.depends_on_charset |= effects.depends_on_charset;
        self.is_freshly_reset = false;
        if effects.changes_settings {
            self.on_settings_changed(effects, has_failed);
        }
        let may_have_generated_id = effects.inserts && (has_failed || summary.rows.is_some());
        self.is_insert_id_outdated |= summary.has_insert_id
            || may_have_generated_id
            || effects.sets_insert_id
            || effects.runs_stored_programs;
        self.update_diagnostics(effects, summary);
    }

    fn on_settings_changed(&mut self, effects: &Effects, has_failed: bool) {
        self.snapshot = None;
        if effects.changes_schema_or_role {
            self.snapshot_after_reset = None;
        }
        // A `SET` checks all of its assignments before it makes the first.
        for name in effects.variables.iter().filter(|_| !has_failed) {
            self.variables.retain(|other| other != name);
            self.variables.push(name.clone());
        }
        if self.variables.len() > VARIABLES_MAX {
            self.variables.clear();
            self.obstruct(Reason::UnknownState);
        }
    }

    fn update_diagnostics(&mut self, effects: &Effects, summary: &Summary) {
        let (before, has_failed) = (self.diagnostics, summary.error.is_some());
        let keeps_found_rows = effects.statements <= effects.expected_changes && summary.rows.is_none();
        let finds_many =
            effects.calculates_found_rows || summary.rows.is_some_and(|rows| rows > FOUND_ROWS_MAX);
        let selects = effects.replaces.intersects(Results::FOUND_ROWS) && !has_failed;
        self.diagnostics = Diagnostics {
            has_warnings: has_failed
                || summary.warnings > 0
                || before.has_warnings && effects.reads.intersects(Results::WARNINGS),
            row_count: summary.affected_rows.filter(|_| !has_failed),
            found_rows: before.found_rows.filter(|_| keeps_found_rows),
            may_have_found_many: finds_many || before.may_have_found_many && !selects,
        };
        self.asks_for_diagnostics |= effects.reads.intersects(Results::DIAGNOSTICS);
        self.lost = self.lost.without(if has_failed {
            Results::WARNINGS | Results::ROW_COUNT
        } else {
            effects.replaces
        });
    }

    /// Records `COM_RESET_CONNECTION`, or `COM_CHANGE_USER` if `is_new_login` is set.
    pub fn on_reset(&mut self, status: Option<StatusFlags>, is_new_login: bool) {
        let is_predictable = !is_new_login && self.obstacle.is_none() && !self.ran_stored_programs;
        let snapshot = self.snapshot_after_reset.take().filter(|_| is_predictable);
        *self = Self {
            status,
            snapshot: snapshot.clone(),
            snapshot_after_reset: snapshot,
            is_freshly_reset: !is_new_login,
            asks_for_diagnostics: self.asks_for_diagnostics,
            diagnostics: Diagnostics { row_count: Some(0), ..Diagnostics::default() },
            ..Self::default()
        };
    }

    /// Returns whether a snapshot taken now would serve for all later resets.
    pub fn needs_snapshot_after_reset(&self) -> bool {
        self.is_freshly_reset && self.snapshot.is_none()
    }

    pub fn question(&self, dialect: Dialect) -> Question {
        Question::new(dialect, &self.variables)
    }

    /// Records the answer to [`Self::question`]. `None` means that the question failed.
    pub fn on_answer(&mut self, answer: Option<(Snapshot, u64)>) {
        self.is_insert_id_outdated = false;
        self.diagnostics.found_rows = answer.as_ref().map(|(_, found_rows)| *found_rows);
        let Some((snapshot, _)) = answer else { return self.obstruct(Reason::UnknownState) };
        if std::mem::take(&mut self.depends_on_charset) && snapshot.has_ambiguous_charset() {
            self.obstruct(Reason::UnknownState);
        }
        self.snapshot = Some(Arc::new(snapshot));
        if self.is_freshly_reset {
            self.snapshot_after_reset = self.snapshot.clone();
        }
    }

    /// Returns the commands that put the diagnostics back after the proxy's own queries, and records what they
    /// cannot put back.
    pub fn restore_diagnostics(&mut self) -> Vec<Request> {
        let Diagnostics { has_warnings, row_count, found_rows, .. } = self.diagnostics;
        self.lost |= Results::WARNINGS.when(has_warnings);
        // `FOUND_ROWS()` is undefined after a statement that changes rows.
        if row_count == Some(1) {
            return vec![Request::query(AFFECT_ONE_ROW)];
        }
        let found_rows = found_rows.filter(|count| *count <= FOUND_ROWS_MAX);
        self.lost |= Results::ROW_COUNT.when(row_count.is_some_and(|count| count > 0))
            | Results::FOUND_ROWS.when(found_rows.is_none());
        // `ROW_COUNT()` is -1 after a query, and 0 after a ping.
        [select_rows(found_rows.unwrap_or(0))].into_iter().chain(row_count.map(|_| Request::ping())).collect()
    }

    /// Records that the commands of [`Self::restore_diagnostics`] failed.
    pub fn on_diagnostics_lost(&mut self) {
        self.lost |= Results::DIAGNOSTICS;
    }

    /// Returns whether the proxy's own queries can run between two statements without a trace, apart from
    /// `ROW_COUNT()`.
    fn can_be_asked(&self) -> bool {
        let Diagnostics { has_warnings, may_have_found_many, .. } = self.diagnostics;
        self.obstacle.is_none() && self.open_work().is_none() && !has_warnings && !may_have_found_many
    }

    /// Returns whether a failover would find the settings or the last insert id unknown.
    pub fn is_outdated(&self) -> bool {
        self.obstacle.is_none() && (self.snapshot.is_none() || self.is_insert_id_outdated)
    }

    /// Returns whether the server should be asked for a snapshot while the client is idle.
    pub fn wants_snapshot_when_idle(&self) -> bool {
        self.is_outdated() && self.can_be_asked() && self.diagnostics.row_count.is_none_or(|count| count <= 1)
    }

    /// Returns whether the server should be asked for a snapshot before this request.
    pub fn wants_snapshot_before(&self, effects: &Effects) -> bool {
        let may_ask_for_row_count =
            effects.reads.intersects(Results::DIAGNOSTICS) || effects.runs_stored_programs;
        self.snapshot.is_none() && self.can_be_asked() && !may_ask_for_row_count
    }

    /// Returns whether the request asks for a result that the server no longer has.
    pub fn reads_lost_result(&self, effects: &Effects) -> bool {
        effects.reads.intersects(self.lost)
    }

    /// Returns whether the client is likely to ask about its last statement next.
    pub fn expects_follow_up(&self) -> bool {
        self.asks_for_diagnostics || self.diagnostics.has_warnings || self.diagnostics.may_have_found_many
    }

    /// Returns what keeps the session from being at a transaction boundary.
    pub fn open_work(&self) -> Option<Reason> {
        let in_transaction = self.has_status(StatusFlags::SERVER_STATUS_IN_TRANS);
        if self.holds_table_locks {
            return Some(Reason::Locks);
        }
        (in_transaction || self.is_status_outdated || self.has_next_transaction_settings)
            .then_some(Reason::Transaction)
    }

    /// Decides whether the session may move, and returns the settings that it must get on the new server.
    pub fn verdict(&self, checks: Checks) -> Result<Snapshot, Reason> {
        if let Some(reason) = self.obstacle.or_else(|| self.open_work()) {
            return Err(reason);
        }
        for (count, is_in_text, reason) in [
            (checks.named_locks, self.may_hold_named_locks, Reason::Locks),
            (checks.user_variables, self.may_have_user_variables, Reason::UserVariables),
        ] {
            if count.map_or(is_in_text, |count| count > 0) {
                return Err(reason);
            }
        }
        if self.awaits_report
            || self.ran_stored_programs && checks.named_locks.and(checks.user_variables).is_none()
        {
            return Err(Reason::StoredPrograms);
        }
        let may_be_misread = |known: &Snapshot| self.depends_on_charset && known.has_ambiguous_charset();
        let snapshot =
            self.snapshot.as_deref().filter(|known| !self.is_insert_id_outdated && !may_be_misread(known));
        snapshot.cloned().ok_or(Reason::UnknownState)
    }

    /// Records that the session has left its server after a positive [`Self::verdict`].
    pub fn on_leaving(&mut self, checks: Checks) {
        let unchecked = Results::NAMED_LOCKS.when(checks.named_locks.is_none())
            | Results::USER_VARIABLES.when(checks.user_variables.is_none());
        let sequences =
            Results::SEQUENCES.when(self.snapshot.as_ref().is_some_and(|known| known.is_of_mariadb()));
        self.lost |= (unchecked | sequences).when(std::mem::take(&mut self.has_used_tables));
        (self.may_hold_named_locks, self.may_have_user_variables, self.ran_stored_programs) =
            (false, false, false);
        (self.snapshot_after_reset, self.is_freshly_reset) = (None, false);
    }
}
