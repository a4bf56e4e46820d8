//! Fences a primary that is partitioned together with a node that has lost quorum. This is the only server
//! change that no log entry authorizes.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    core::{
        step::{Action, Step, StepEnd},
        structure::Target,
    },
    daemon::context::Tools,
    executor::Permit,
};

/// Timeout of one fence attempt.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Fences `primary` on the authority of the last applied policy. Fails if no session to it can be opened.
pub async fn demote(context: &Tools, primary: Target) -> Result<StepEnd, String> {
    context.ports.servers.open(&primary, ATTEMPT).await?;
    let index = *context.ports.log.applied().borrow();
    let permit = Permit::new("isolation", index, context.leads().term, Instant::now(), ATTEMPT);
    Ok(context.ports.servers.run(permit, Step::new(primary, Action::Fence), ATTEMPT).await)
}
