//! A rolling upgrade of the nodes from an earlier release, under load.

use super::{Scenario, harmless_partitions::wait_for_write};
use crate::{test_env::TestEnv, wait};
use anyhow::{Context, Result};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "upgrade",
    "Nodes are upgraded one by one, downgraded and upgraded again; one primary dies while releases \
     are mixed, and another afterwards",
    |env| Box::pin(upgrade(env)),
)
.starting_on_previous_release()];

/// Upgrades the nodes. While releases are mixed the group must use only features that both support, and it
/// raises its feature level after the last node is upgraded.
async fn upgrade(env: &mut TestEnv<'_>) -> Result<()> {
    let settings = super::node_faults::server_settings(env).await?;
    let last = env.group.nodes.len() as u64;
    for id in 1..last {
        replace(env, id, false).await?;
    }
    for id in (1..last).rev() {
        replace(env, id, true).await?;
    }
    replace(env, 1, false).await?;
    if settings != super::node_faults::server_settings(env).await? {
        env.record.violations.push("replacing nodes changed a server".into());
    }
    super::primary_faults::kill(env).await.context("while releases are mixed")?;
    for id in 2..=last {
        replace(env, id, false).await?;
    }
    wait::every(
        Duration::from_millis(200),
        "the feature level of the new release",
        Duration::from_secs(30),
        async || {
            let status = env.group.json(&["nodes", "status"]).await.ok()?;
            let level = status["feature_level"].as_u64()?;
            status["nodes"]
                .as_array()?
                .iter()
                .all(|node| node["feature_level"].as_u64() == Some(level))
                .then_some(())
        },
    )
    .await?;
    // The cooldown of the first failover blocks a second one until an operator acknowledges it.
    env.group.json_with_retry(&["ack", "--all", "--comment", "upgraded"]).await?;
    let since = env.mark_fault();
    let (gone, address) = (env.primary, env.primary().address());
    env.log_action(format!("{address} dies under the new release"));
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1, gone], since).await
}

async fn replace(env: &mut TestEnv<'_>, id: u64, to_previous: bool) -> Result<()> {
    let release = if to_previous { "earlier" } else { "new" };
    env.log_action(format!("node {id} is replaced by the {release} release"));
    env.group.node(id).change_release(env.run_dir, to_previous).await?;
    env.group
        .wait_ready()
        .await
        .with_context(|| format!("after starting node {id} on the {release} release"))?;
    wait_for_write(env).await
}
