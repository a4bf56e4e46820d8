//! The one change of a server that no entry of the log allows: a node without a majority closes a primary that is cut off with it.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    core::{
        step::{Action, Step, StepEnd},
        structure::Target,
    },
    executor::Permit,
    server::tools::Tools,
};

/// Bound of one fence.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Fences it on the word of policy, as that was applied last; a sentence where it has no session.
pub async fn demote(tools: &Tools, primary: Target) -> Result<StepEnd, String> {
    tools.ports.servers.open(&primary, ATTEMPT).await?;
    let index = *tools.ports.log.applied().borrow();
    let permit = Permit::new("isolation", index, tools.leads().term, Instant::now(), ATTEMPT);
    Ok(tools.ports.servers.run(permit, Step::new(primary, Action::Fence), ATTEMPT).await)
}
