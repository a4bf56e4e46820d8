//! The main session's part in probe writes. The write itself is in `executor::write_probe`.

use super::sessions;
use crate::{
    core::step::StepEnd,
    executor::{batch::StepRun, write_probe::LOCK},
};

/// Refuses to write in the executor's main session, where a write that hangs would block every other step.
pub(super) async fn write(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    Err(run.refuse("a probe write must run in its own session"))
}

/// Kills a probe write that hangs. It would block `read_only`, and commit as an errant transaction once the
/// disk has space.
pub(super) async fn kill_hung(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let sets = run.query(&format!("SELECT IS_USED_LOCK('{LOCK}') AS id")).await?;
    let holder: Option<u64> = sets.first().and_then(|set| set.first()?.number("id"));
    sessions::kill(run, holder.as_slice()).await.map(drop)
}
