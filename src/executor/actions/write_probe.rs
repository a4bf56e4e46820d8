//! The probe write that shows whether an idle primary can commit.

use crate::{
    core::step::StepEnd,
    executor::batch::{Run, done},
};

/// Commits one write in the schema `quorate`.
pub(super) async fn write(run: &mut Run<'_>) -> Result<StepEnd, StepEnd> {
    let write = "UPDATE quorate.verified_write SET at=NOW(6) WHERE @@read_only=0 LIMIT 1".to_owned();
    Ok(done(run.change_all(&[write]).await?))
}
