//! The main session's part in probe writes. The write itself is in `executor::write_probe`.

use super::sessions;
use crate::{batch::StepRun, write_probe::writers_query};
use quorate_core::step::StepEnd;

/// Refuses to write in the executor's main session, where a write that hangs would block every other step.
pub(super) async fn write(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    Err(run.refuse("a probe write must run in its own session"))
}

/// Kills a probe write that hangs. It would block `read_only`, and commit as an errant transaction once the
/// disk has space.
pub(super) async fn kill_hung(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let sets = run.query(&writers_query()).await?;
    let holders: Vec<u64> =
        sets.iter().flat_map(|set| set.rows().filter_map(|row| row.number("id"))).collect();
    sessions::kill(run, &holders).await.map(drop)
}
