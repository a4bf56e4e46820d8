//! What earlier statements have left for `SHOW WARNINGS`, `ROW_COUNT()` and `FOUND_ROWS()`.

use super::{
    effects::{Access, Effects, Results},
    response::Summary,
    snapshot::{FOUND_ROWS_MAX, Request, affect_one_row, select_rows},
};

/// A count is `None` if it is not known.
#[derive(Debug, Clone, Copy, Default)]
pub struct Diagnostics {
    pub may_have_warnings: bool,
    pub row_count: Option<i64>,
    pub found_rows: Option<u64>,
}

impl Diagnostics {
    /// Records a command that is not a statement, such as a ping.
    pub fn on_command(&mut self, summary: &Summary) {
        self.may_have_warnings |= summary.error.is_some() || summary.warnings > 0;
        self.row_count = summary.affected_rows.filter(|count| *count == 0).map(|_| 0);
    }

    pub fn on_statement(&mut self, effects: &Effects, summary: &Summary) {
        let has_failed = summary.error.is_some();
        let clears_warnings = effects.replaces.without(effects.reads).intersects(Results::WARNINGS);
        self.may_have_warnings = has_failed
            || summary.warnings > 0
            || effects.statements > 1
            || self.may_have_warnings && !clears_warnings;
        self.row_count = match summary.affected_rows {
            _ if has_failed || effects.access == Access::Calls => None,
            Some(count) => count.try_into().ok(),
            None => Some(-1),
        };
        self.found_rows.take_if(|_| effects.access > Access::Settings);
    }

    /// Returns the commands that recreate these results, and the results that they cannot recreate.
    pub fn restore(self, is_mariadb: bool) -> (Vec<Request>, Results) {
        let least = u64::from(self.row_count == Some(1) && !is_mariadb);
        let found_rows = self.found_rows.filter(|count| (least..=FOUND_ROWS_MAX).contains(count));
        let count = found_rows.unwrap_or(0);
        // `ROW_COUNT()` is -1 after a query, and 0 after a ping.
        let requests = match self.row_count {
            Some(1) => vec![affect_one_row(count)],
            Some(0) => vec![select_rows(count), Request::ping()],
            _ => vec![select_rows(count)],
        };
        let lost = Results::WARNINGS.when(self.may_have_warnings)
            | Results::ROW_COUNT.when(!matches!(self.row_count, Some(-1..=1)))
            | Results::FOUND_ROWS.when(found_rows.is_none());
        (requests, lost)
    }
}
