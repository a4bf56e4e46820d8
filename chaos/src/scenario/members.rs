//! Changes while the group is working: a rolling restart of the nodes, membership changes during a recovery,
//! and an old primary that returns during a recovery.
//!
//! Codes such as `M11` number the kinds of fault; see the parent module.

use super::{Scenario, settle::wait_until_settled, steps::PAUSE_POINTS};
use crate::{pause, record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::time::Duration;

/// The variants: every combination of a pause point and the membership change that is made there.
const CHANGES: [&str; 8] = [
    "revoke:after a voter joins",
    "revoke:after a voter is removed",
    "decide:after a voter joins",
    "decide:after a voter is removed",
    "intent:after a voter joins",
    "intent:after a voter is removed",
    "publish:before a voter joins",
    "publish:before a voter is removed",
];

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "returns-mid-recovery",
        "The old primary restarts during its failover, before or after a step that the seed chooses",
        |env| Box::pin(returns_mid_recovery(env)),
    )
    .with_outcomes(&[Outcome::Recovered, Outcome::Cancelled])
    .with_variants(&PAUSE_POINTS)
    .with_pause_points()
    .with_two_writers(),
    Scenario::new(
        "rolling-restart",
        "M11: all nodes are restarted in turn under load; then the primary dies",
        |env| Box::pin(rolling_restart(env)),
    ),
    Scenario::new(
        "membership-mid-recovery",
        "M12: a voter joins or leaves the group during a recovery",
        |env| Box::pin(membership_mid_recovery(env)),
    )
    .with_variants(&CHANGES)
    .with_pause_points(),
];

/// M11: restarts the nodes one by one, as an upgrade does, and then kills the primary.
pub async fn rolling_restart(env: &mut TestEnv<'_>) -> Result<()> {
    let settings = super::node_faults::server_settings(env).await?;
    env.mark_fault();
    for node in &env.group.nodes {
        node.signal(Signal::TERM)?;
        node.process().context("no process")?.wait_end(Duration::from_secs(30)).await?;
        node.launch(env.run_dir)?;
        env.group.wait_ready().await.with_context(|| format!("after restarting node {}", node.id))?;
    }
    env.assert_no_recovery_for(Duration::from_secs(1)).await?;
    super::harmless_partitions::wait_for_write(env).await?;
    super::sent_statements::check_no_changes_sent(env)?;
    if settings != super::node_faults::server_settings(env).await? {
        env.record.violations.push("the restart of the nodes changed a server".into());
    }
    super::primary_faults::kill(env).await
}

/// M12: changes the group's membership while the leader is held at a pause point of a recovery.
pub async fn membership_mid_recovery(env: &mut TestEnv<'_>) -> Result<()> {
    let since = env.mark_fault();
    env.primary().kill().await?;
    let (point, change) = env.record.variant.split_once(' ').context("the variant names no pause point")?;
    let (point, change) = (point.to_owned(), change.to_owned());
    let leader = pause::wait_for_pause(env, &point).await?;
    env.confirm_fault();
    let count = env.group.nodes.len() as u64;
    match change.as_str() {
        "a voter is removed" => {
            let gone = leader.id % count + 1;
            env.group.json(&["nodes", "remove", &gone.to_string()]).await?;
            env.group.node(gone).leave();
            env.log_action(format!("node {gone} was removed"));
        }
        _ => {
            let node = env.group.join(env.run_dir, env.net).await?;
            env.log_action(format!("node {} has joined as a voter", node.id));
        }
    }
    pause::release_pause(env)?;
    env.await_recovery(&[1], since).await?;
    env.group.wait_ready().await
}

/// D11: restarts the old primary, writable, during its failover. Either it is replaced and fenced, or no
/// replica is promoted and it remains the primary.
pub async fn returns_mid_recovery(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.primary();
    env.mark_fault();
    old.kill().await?;
    let point = env.record.variant.clone();
    let leader = pause::wait_for_pause(env, &point).await?;
    env.confirm_fault();
    old.launch_writable(env.run_dir, "clients must be able to write to it during the failover")?;
    old.wait_until_responding().await?;
    env.record.reason =
        format!("the old primary returned while node {} was held at {}", leader.id, env.record.variant);
    pause::release_pause(env)?;
    wait_until_settled(env).await?;
    if env.primary == 1 {
        return Ok(());
    }
    env.old_primary_returns(1, async |_| Ok(None)).await
}
