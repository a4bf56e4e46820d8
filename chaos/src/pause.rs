//! Pauses the leader at a named point of a recovery (see Quorate's `pause_point` module).

use crate::{harness_error::harness_failure, node::Node, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the leader to reach the pause point.
const POINT_WITHIN: Duration = Duration::from_secs(30);

/// Waits until the leader pauses at `point` and returns it. If it never does, the fault was not injected,
/// which is a harness failure.
pub async fn wait_for_pause(env: &mut TestEnv<'_>, point: &str) -> Result<Arc<Node>> {
    let dir = env.pause_dir.clone().context("no pause directory")?;
    let what = format!("a node to pause at {point}");
    let held = wait::until(&what, POINT_WITHIN, async || {
        let is_held = |node: &&Arc<Node>| dir.join(format!("node-{}", node.id)).exists();
        env.group.nodes.iter().find(is_held).cloned()
    });
    match held.await {
        Ok(node) => {
            env.log_action(format!("node {} is paused at {point}", node.id));
            Ok(node)
        }
        Err(_) => {
            // Release the pause point, so that no node waits there forever.
            release_pause(env)?;
            Err(harness_failure(format!("timed out waiting for {what}; the fault was not injected")))
        }
    }
}

/// Releases the pause point for all nodes.
pub fn release_pause(env: &TestEnv<'_>) -> Result<()> {
    let dir = env.pause_dir.as_ref().context("no pause directory")?;
    std::fs::write(dir.join("continue"), "").map_err(Into::into)
}
