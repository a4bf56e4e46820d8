//! Fences a primary that is partitioned together with a node that has lost quorum. This is the only server
//! change that no log entry authorizes.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::context::NodeContext;
use quorate_core::{
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_executor::Permit;

/// Timeout of one fence attempt.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fences `primary` on the authority of the last applied policy. Fails if no session to it can be opened.
pub async fn demote(context: &NodeContext, primary: Target) -> Result<StepEnd, String> {
    context.ports.servers.open(&primary, FENCE_TIMEOUT).await.map_err(|error| error.to_string())?;
    let index = *context.ports.log.applied().borrow();
    let permit = Permit::new("isolation", index, context.leadership().term, Instant::now(), FENCE_TIMEOUT);
    Ok(context.ports.servers.run(permit, Step::new(primary, Action::Fence), FENCE_TIMEOUT).await)
}
