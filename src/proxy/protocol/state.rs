//! What the proxy knows about a session's state from the traffic that it has passed on.

mod verdict;

use std::sync::Arc;

use mysql_common::constants::StatusFlags;

pub use self::verdict::Checks;
use super::{
    Reason,
    catalog::Catalog,
    counters::Counts,
    diagnostics::Diagnostics,
    effects::{Access, Effects, Results, VARIABLES_MAX},
    response::Summary,
    snapshot::{Dialect, Question, Request, Snapshot},
    transaction::Transaction,
};

const ER_PARSE_ERROR: u16 = 1064;
const ER_UNKNOWN_SYSTEM_VARIABLE: u16 = 1193;

/// What a session has done on its current server since its login or reset.
#[derive(Debug, Default)]
struct History {
    access: Access,
    counts: Counts,
    /// The state that the text has mentioned.
    mentioned: Results,
    /// The last statement about named locks has taken one.
    has_taken_lock: bool,
    /// The counters no longer include the statements of `init_connect`.
    was_reset: bool,
    /// The session has used tables under an earlier role, which may reach other stored code.
    has_used_other_role: bool,
    depends_on_charset: bool,
    depends_on_quotes: bool,
    /// The server's counters have shown that stored programs left no state.
    is_audited: bool,
}

#[derive(Debug, Default)]
pub struct SessionState {
    obstacle: Option<Reason>,
    transaction: Transaction,
    history: History,
    /// The variables that the client has set, in the order of their last assignment.
    variables: Vec<String>,
    /// The server's report, unless a command has run since.
    snapshot: Option<Arc<Snapshot>>,
    /// `LAST_INSERT_ID()`. The id in an OK packet may be another one, so it is unknown after an insert.
    insert_id: Option<u64>,
    diagnostics: Diagnostics,
    /// The last statement has left a result that the client is likely to ask for.
    invites_follow_up: bool,
    /// The results that the client has ever asked for.
    asked_for: Results,
    /// The results that stayed on an earlier server. The session is closed if it may ask for one of them.
    lost: Results,
    /// The stored code that may ask for them, as of the last move.
    catalog: Option<Arc<Catalog>>,
}

impl SessionState {
    /// Returns the state after a login that ended with this status.
    pub fn new(status: StatusFlags) -> Self {
        Self { transaction: Transaction::new(Some(status)), insert_id: Some(0), ..Self::default() }
    }

    pub fn backslash_escapes(&self) -> bool {
        !self.transaction.has_status(StatusFlags::SERVER_STATUS_NO_BACKSLASH_ESCAPES)
    }

    pub fn autocommit(&self) -> bool {
        self.transaction.autocommit()
    }

    pub fn is_status_outdated(&self) -> bool {
        self.transaction.is_status_outdated
    }

    /// Returns what keeps the session from being at a transaction boundary.
    pub fn open_work(&self) -> Option<Reason> {
        self.transaction.open_work()
    }

    /// Returns the session's settings if the server has just reported them.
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

    pub(crate) fn seems_to_hold_named_locks(&self) -> bool {
        self.history.has_taken_lock
    }

    /// Returns whether the session may have a lock that blocks a fence, or a temporary table whose end the server
    /// would write to its binlog behind the fence.
    pub(crate) fn may_disturb_fence(&self, dialect: Dialect) -> bool {
        let has_run_unseen = self.obstacle.is_some() || self.history.access == Access::Calls;
        matches!(self.obstacle, Some(Reason::Locks | Reason::TemporaryTables))
            || has_run_unseen && dialect.logs_temporary_tables()
    }

    pub(super) fn access(&self) -> Access {
        self.history.access
    }

    pub(crate) fn on_status(&mut self, summary: &Summary) {
        self.transaction.on_response(summary);
    }

    /// Records a command that is not a statement, such as a ping.
    pub fn on_command(&mut self, summary: &Summary) {
        self.snapshot = None;
        self.on_status(summary);
        self.diagnostics.on_command(summary);
        self.lost = self.lost.without(Results::ROW_COUNT.when(self.diagnostics.row_count.is_some()));
    }

    /// Records a command that MariaDB and MySQL count as a `SET`.
    pub(super) fn on_set_option(&mut self) {
        self.history.counts.sets += 1;
    }

    /// Records that the session is about to get another role.
    pub(super) fn on_role_change(&mut self, effects: &Effects) {
        self.history.has_used_other_role |= self.history.access.max(effects.access) >= Access::Reads;
    }

    /// Records a request and its response.
    pub(super) fn on_request(&mut self, effects: &Effects, summary: &Summary) {
        let has_failed = summary.error.is_some();
        let may_have_assigned = effects.replay.has_several_assignments
            && !matches!(summary.error_code, Some(ER_PARSE_ERROR | ER_UNKNOWN_SYSTEM_VARIABLE));
        let may_have_run = !has_failed || effects.statements > 1 || may_have_assigned;
        if let Some(reason) = effects.obstacle {
            self.obstruct(reason);
        }
        if may_have_run
            && (effects.doubts.is_unknown
                || effects.doubts.is_unterminated
                || has_failed && effects.changes.settings)
        {
            self.obstruct(Reason::UnknownState);
        }
        self.snapshot = None;
        self.transaction.on_statement(effects, summary);
        self.diagnostics.on_statement(effects, summary);
        self.update_history(effects, has_failed);
        for name in effects.variables.iter().filter(|_| !has_failed) {
            self.variables.retain(|other| other != name);
            self.variables.push(name.clone());
        }
        if self.variables.len() > VARIABLES_MAX {
            self.variables.clear();
            self.obstruct(Reason::UnknownState);
        }
        let may_have_generated_id =
            effects.access >= Access::Writes && (has_failed || summary.rows.is_some());
        self.insert_id.take_if(|_| summary.has_insert_id || may_have_generated_id || effects.sets_insert_id);
        self.asked_for |= effects.reads;
        self.invites_follow_up = has_failed || summary.warnings > 0 || effects.calculates_found_rows;
        let has_new_warnings = (has_failed || summary.warnings > 0) && effects.replaces != Results::NONE;
        self.lost =
            self.lost.without(effects.replaces.when(!has_failed) | Results::WARNINGS.when(has_new_warnings));
    }

    fn update_history(&mut self, effects: &Effects, has_failed: bool) {
        let history = &mut self.history;
        history.access = history.access.max(effects.access);
        history.mentioned |= Results::NAMED_LOCKS.when(effects.uses.named_locks)
            | Results::USER_VARIABLES.when(effects.uses.user_variables)
            | Results::SEQUENCES.when(effects.uses.sequences);
        history.has_taken_lock = effects.uses.named_locks
            || history.has_taken_lock && !effects.reads.intersects(Results::NAMED_LOCKS);
        history.depends_on_charset |= effects.doubts.depends_on_charset;
        history.depends_on_quotes |= effects.doubts.depends_on_quotes;
        // The settings under which such a text was read can no longer be checked, so it may have done anything.
        let may_be_misread = history.depends_on_charset || history.depends_on_quotes;
        if may_be_misread && effects.changes.context && effects.counts.sets > 0 {
            history.access = Access::Calls;
        }
        if !has_failed {
            history.counts += Counts { requests: 1, ..effects.counts };
        }
    }

    /// Records `COM_RESET_CONNECTION`, or `COM_CHANGE_USER` if `is_new_login` is set.
    pub fn on_reset(&mut self, status: Option<StatusFlags>, is_new_login: bool) {
        *self = Self {
            transaction: Transaction::new(status),
            history: History { was_reset: true, ..History::default() },
            insert_id: Some(0),
            asked_for: self.asked_for.when(!is_new_login),
            lost: self.lost & Results::FOUND_ROWS,
            catalog: self.catalog.take(),
            ..Self::default()
        };
    }

    pub fn question(&self, dialect: Dialect) -> Question {
        Question::new(dialect, &self.variables)
    }

    /// Records the answer to [`Self::question`]. `None` means that the question failed.
    pub fn on_answer(&mut self, answer: Option<(Snapshot, u64)>) {
        let Some((snapshot, found_rows)) = answer else { return self.obstruct(Reason::UnknownState) };
        self.insert_id = Some(snapshot.insert_id);
        // MySQL counts the question's own warning, that `FOUND_ROWS()` is deprecated.
        let may_have_warnings =
            snapshot.has_warnings && (snapshot.is_of_mariadb() || self.diagnostics.may_have_warnings);
        let row_count = snapshot.row_count;
        self.diagnostics = Diagnostics { may_have_warnings, row_count, found_rows: Some(found_rows) };
        // A move leaves these empty, so a value is one that the session has produced since.
        let renewed = Results::INSERT_ID.when(snapshot.insert_id != 0)
            | Results::LAST_GTID.when(snapshot.has_last_gtid);
        self.lost = self.lost.without(renewed);
        self.snapshot = Some(Arc::new(snapshot));
    }

    /// Returns the commands that put the diagnostics back after the proxy's own queries, and records what they
    /// cannot put back.
    pub fn restore_diagnostics(&mut self) -> Vec<Request> {
        let (requests, lost) =
            self.diagnostics.restore(self.snapshot.as_ref().is_some_and(|it| it.is_of_mariadb()));
        self.lost |= lost;
        requests
    }

    /// Records that the commands of [`Self::restore_diagnostics`] failed.
    pub fn on_diagnostics_lost(&mut self) {
        self.lost |= Results::DIAGNOSTICS;
    }

    /// Returns the lost results that the request, or stored code that it runs, may ask for.
    fn lost_reads(&self, effects: &Effects) -> Results {
        let is_after_query = self.diagnostics.row_count.is_none_or(|count| count < 0);
        let hidden = self
            .catalog
            .as_ref()
            .map_or(Results::NONE, |catalog| catalog.reads(effects.access, is_after_query));
        // Another role may reach other stored code.
        self.lost
            & (effects.reads | hidden | (Results::SEQUENCES | Results::INSERT_ID).when(effects.changes.role))
    }

    /// Returns whether the request may ask for a result that the server does not have.
    pub fn reads_lost_result(&self, effects: &Effects) -> bool {
        self.lost_reads(effects) != Results::NONE
    }

    /// Returns whether the server should be asked before this request, because it may have a newer value of a lost
    /// result.
    pub fn wants_snapshot_before(&self, effects: &Effects) -> bool {
        self.snapshot.is_none()
            && self.lost_reads(effects).intersects(Results::INSERT_ID | Results::LAST_GTID)
    }

    /// Returns whether the client is likely to ask about its last statement next.
    pub fn expects_follow_up(&self) -> bool {
        self.invites_follow_up || self.asked_for.intersects(Results::FOLLOW_UPS)
    }
}
