//! Detaches the candidate, makes it writable and writes the test row, in one round trip where that is safe.

use super::{apply, fence, verify};
use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::gtid::GtidSet;

/// Sends all statements in one batch if this session has just read the server as drained. An error stops the
/// batch, so the server never becomes writable with its channel still running.
///
/// Without such a reading, or after an error, the separate actions run. They read the server first, and handle
/// a backup's lock, a missing grant and a missing table.
pub(super) async fn promote(
    run: &mut StepRun<'_>,
    name: &str,
    must_hold: &GtidSet,
    test_row: Option<&(String, u64)>,
) -> Result<StepEnd, StepEnd> {
    let may_write = test_row.is_none() || run.options.write_obstacle(&run.target().address).is_none();
    if may_write && run.has_just_seen_drained() && run.has_seen_executed(must_hold) {
        let syntax = run.syntax()?;
        let mut statements = vec![syntax.control("STOP", "", name), syntax.reset_all(name)];
        statements.extend(fence::writable_statements(run.flavor()));
        statements.extend(test_row.map(|(recovery, epoch)| verify::insert_statement(run, recovery, *epoch)));
        match fence::enable_writes(run, &statements).await {
            Ok(after) => return fence::check_writable(run, after).await,
            Err(BatchError::StepEnded(end)) => return Err(end),
            Err(BatchError::Statement(..)) => {}
        }
    }
    apply::detach(run, name, must_hold).await?;
    let writable = fence::make_writable(run, must_hold).await?;
    match test_row {
        Some((recovery, epoch)) => verify::write(run, recovery, *epoch).await,
        None => Ok(writable),
    }
}
