//! Faults of Quorate's own nodes, before or during a failover.

use super::{Scenario, steps::PAUSE_POINTS};
use crate::{pause, record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "kill-leader-and-primary",
        "The primary and the leader are killed at the same moment",
        |env| Box::pin(kill_leader_and_primary(env)),
    ),
    Scenario::new(
        "kill-leader-mid-recovery",
        "The leader is killed during a recovery, before or after a step that the seed chooses",
        |env| Box::pin(kill_leader_mid_recovery(env)),
    )
    .with_variants(&PAUSE_POINTS)
    .with_pause_points(),
    Scenario::new("restart-all-nodes", "All nodes are killed and restarted; then the primary dies", |env| {
        Box::pin(restart_all(env))
    }),
    Scenario::new(
        "wiped-node",
        "S7: a node loses its data directory: it may not vote under its old id",
        |env| Box::pin(wiped(env)),
    ),
];

/// Kills the leader and the primary at the same moment.
pub async fn kill_leader_and_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.node(env.group.leader().await?);
    let primary = env.primary();
    let since = env.mark_fault();
    leader.signal(rustix::process::Signal::KILL)?;
    primary.kill().await?;
    leader.kill().await.ok();
    env.confirm_fault();
    env.await_recovery(&[1], since).await
}

/// Kills the leader while it is held at a pause point of the recovery.
pub async fn kill_leader_mid_recovery(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let since = env.mark_fault();
    primary.kill().await?;
    let point = env.record.variant.clone();
    let node = pause::wait_for_pause(env, &point).await?;
    node.kill().await?;
    pause::release_pause(env)?;
    env.confirm_fault();
    env.record.reason = format!("node {} died at {}", node.id, env.record.variant);
    env.await_recovery(&[1], since).await
}

/// Kills and restarts all nodes, which must recover on their own without touching the healthy primary. Then
/// kills the primary.
pub async fn restart_all(env: &mut TestEnv<'_>) -> Result<()> {
    let settings = server_settings(env).await?;
    env.group.kill_all().await?;
    for node in &env.group.nodes {
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await.context("after a restart of all nodes")?;
    let address = env.primary().address();
    env.group
        .wait_settled(&address, env.topology.servers.len())
        .await
        .context("after a restart of all nodes")?;
    if settings != self::server_settings(env).await? {
        env.record.violations.push("the restart of the nodes changed a server".into());
    }
    super::primary_faults::kill(env).await
}

/// Restarts a voter with an empty data directory. It must not count towards a majority.
pub async fn wiped(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let count = env.group.nodes.len() as u64;
    let followers: Vec<u64> = (1..=count).filter(|id| *id != leader).collect();
    let wiped = env.group.node(followers[0]);
    wiped.kill().await?;
    wiped.wipe()?;
    wiped.launch(env.run_dir)?;
    // Leave one intact voter fewer than a majority, so that counting the wiped node would give a quorum.
    let majority = count as usize / 2 + 1;
    let down: Vec<u64> = followers[1..].iter().copied().take(count as usize - majority).collect();
    for id in &down {
        env.group.node(*id).kill().await?;
    }
    env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(Duration::from_secs(8)).await?;
    if env.record.outcome != Outcome::Nothing {
        return Ok(());
    }
    // Once the intact voters are back the group must fail over, still without the wiped node.
    let since = env.mark_fault();
    for id in &down {
        env.group.node(*id).launch(env.run_dir)?;
    }
    env.await_recovery(&[1], since).await?;
    if let Ok(status) = env.group.json(&["nodes", "status"]).await {
        let entry = status["nodes"]
            .as_array()
            .and_then(|all| all.iter().find(|n| n["id"].as_u64() == Some(wiped.id)).cloned());
        let role = entry.as_ref().and_then(|e| e["role"].as_str()).unwrap_or_default().to_string();
        if role == "leader" || role == "follower" {
            env.record.violations.push(format!("the wiped node {} takes part again as {role}", wiped.id));
        }
    }
    Ok(())
}

/// Returns each server's settings and replication status, so that the caller can detect any change.
pub async fn server_settings(env: &TestEnv<'_>) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for server in &env.topology.servers {
        let rows = server.root(Duration::from_secs(5)).named_rows(env.topology.flavor.settings()).await?;
        all.push(format!("{rows:?} {:?}", server.replica_status().await));
    }
    Ok(all)
}
