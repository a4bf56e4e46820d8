//! Faults of Quorate's own nodes, before or during a failover.

use super::{Scenario, steps::PAUSE_POINTS};
use crate::{pause, record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "kill-leader-and-primary",
        "The primary and the leader are killed at the same moment",
        |stage| Box::pin(kill_leader_and_primary(stage)),
    ),
    Scenario::new(
        "kill-leader-mid-recovery",
        "The leader is killed during a recovery, before or after a step that the seed chooses",
        |stage| Box::pin(kill_leader_mid_recovery(stage)),
    )
    .with_variants(&PAUSE_POINTS)
    .with_pause_points(),
    Scenario::new(
        "restart-all-nodes",
        "All nodes are killed and restarted; then the primary dies",
        |stage| Box::pin(restart_all(stage)),
    ),
    Scenario::new(
        "wiped-node",
        "S7: a node loses its data directory: it may not vote under its old id",
        |stage| Box::pin(wiped(stage)),
    ),
];

/// Kills the leader and the primary at the same moment.
pub async fn kill_leader_and_primary(stage: &mut TestEnv<'_>) -> Result<()> {
    let leader = stage.group.node(stage.group.leader().await?);
    let primary = stage.primary();
    let since = stage.mark_fault();
    leader.signal(rustix::process::Signal::KILL)?;
    primary.kill().await?;
    leader.kill().await.ok();
    stage.fault_is_in_place();
    stage.await_recovery(&[1], since).await
}

/// Kills the leader while it is held at a pause point of the recovery.
pub async fn kill_leader_mid_recovery(stage: &mut TestEnv<'_>) -> Result<()> {
    let primary = stage.primary();
    let since = stage.mark_fault();
    primary.kill().await?;
    let point = stage.record.variant.clone();
    let node = pause::wait_for_pause(stage, &point).await?;
    node.kill().await?;
    pause::release_pause(stage)?;
    stage.fault_is_in_place();
    stage.record.reason = format!("node {} died at {}", node.id, stage.record.variant);
    stage.await_recovery(&[1], since).await
}

/// Kills and restarts all nodes, which must recover on their own without touching the healthy primary. Then
/// kills the primary.
pub async fn restart_all(stage: &mut TestEnv<'_>) -> Result<()> {
    let settings = server_settings(stage).await?;
    stage.group.kill_all().await?;
    for node in &stage.group.nodes {
        node.launch(stage.run_dir)?;
    }
    stage.group.wait_ready().await.context("after a restart of all nodes")?;
    let address = stage.primary().address();
    stage
        .group
        .wait_settled(&address, stage.topology.servers.len())
        .await
        .context("after a restart of all nodes")?;
    if settings != self::server_settings(stage).await? {
        stage.record.violations.push("the restart of the nodes changed a server".into());
    }
    super::primary_faults::kill(stage).await
}

/// Restarts a voter with an empty data directory. It must not count towards a majority.
pub async fn wiped(stage: &mut TestEnv<'_>) -> Result<()> {
    let leader = stage.group.leader().await?;
    let count = stage.group.nodes.len() as u64;
    let followers: Vec<u64> = (1..=count).filter(|id| *id != leader).collect();
    let wiped = stage.group.node(followers[0]);
    wiped.kill().await?;
    wiped.wipe()?;
    wiped.launch(stage.run_dir)?;
    // Leave one intact voter fewer than a majority, so that counting the wiped node would give a quorum.
    let majority = count as usize / 2 + 1;
    let down: Vec<u64> = followers[1..].iter().copied().take(count as usize - majority).collect();
    for id in &down {
        stage.group.node(*id).kill().await?;
    }
    stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_nothing(Duration::from_secs(8)).await?;
    if stage.record.outcome != Outcome::Nothing {
        return Ok(());
    }
    // Once the intact voters are back the group must fail over, still without the wiped node.
    let since = stage.mark_fault();
    for id in &down {
        stage.group.node(*id).launch(stage.run_dir)?;
    }
    stage.await_recovery(&[1], since).await?;
    if let Ok(status) = stage.group.json(&["nodes", "status"]).await {
        let entry = status["nodes"]
            .as_array()
            .and_then(|all| all.iter().find(|n| n["id"].as_u64() == Some(wiped.id)).cloned());
        let role = entry.as_ref().and_then(|e| e["role"].as_str()).unwrap_or_default().to_string();
        if role == "leader" || role == "follower" {
            stage.record.violations.push(format!("the wiped node {} takes part again as {role}", wiped.id));
        }
    }
    Ok(())
}

/// Returns each server's settings and replication status, so that the caller can detect any change.
pub async fn server_settings(stage: &TestEnv<'_>) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for server in &stage.topology.servers {
        let rows = server.root(Duration::from_secs(5)).named(stage.topology.flavor.settings()).await?;
        all.push(format!("{rows:?} {:?}", server.replica_status().await));
    }
    Ok(all)
}
