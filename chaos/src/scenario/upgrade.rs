//! A rolling upgrade of the nodes from an earlier release, under load.

use super::{Scenario, harmless_partitions::wait_for_write};
use crate::{test_env::TestEnv, wait};
use anyhow::{Context, Result};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "upgrade",
    "Nodes are upgraded one by one, downgraded and upgraded again; one primary dies while releases \
     are mixed, and another afterwards",
    |stage| Box::pin(upgrade(stage)),
)
.starting_on_previous_release()];

/// Upgrades the nodes. While releases are mixed the group must use only features that both support, and it
/// raises its feature level after the last node is upgraded.
async fn upgrade(stage: &mut TestEnv<'_>) -> Result<()> {
    let settings = super::node_faults::server_settings(stage).await?;
    let last = stage.group.nodes.len() as u64;
    for id in 1..last {
        replace(stage, id, false).await?;
    }
    for id in (1..last).rev() {
        replace(stage, id, true).await?;
    }
    replace(stage, 1, false).await?;
    if settings != super::node_faults::server_settings(stage).await? {
        stage.record.violations.push("replacing nodes changed a server".into());
    }
    super::primary_faults::kill(stage).await.context("while releases are mixed")?;
    for id in 2..=last {
        replace(stage, id, false).await?;
    }
    wait::every(
        Duration::from_millis(200),
        "the feature level of the new release",
        Duration::from_secs(30),
        async || {
            let status = stage.group.json(&["nodes", "status"]).await.ok()?;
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
    stage.group.change(&["ack", "--all", "--comment", "upgraded"]).await?;
    let since = stage.mark_fault();
    let (gone, address) = (stage.primary, stage.primary().address());
    stage.log_action(format!("{address} dies under the new release"));
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1, gone], since).await
}

async fn replace(stage: &mut TestEnv<'_>, id: u64, to_previous: bool) -> Result<()> {
    let release = if to_previous { "earlier" } else { "new" };
    stage.log_action(format!("node {id} is replaced by the {release} release"));
    stage.group.node(id).change_release(stage.run_dir, to_previous).await?;
    stage
        .group
        .wait_ready()
        .await
        .with_context(|| format!("after starting node {id} on the {release} release"))?;
    wait_for_write(stage).await
}
