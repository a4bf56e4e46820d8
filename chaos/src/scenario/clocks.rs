//! Wall clock steps and suspended machines. The group must rely on elapsed time (P10), and must not act on
//! information from before a suspension.

use super::{Scenario, operator_actions};
use crate::{
    check::evidence::Thawed, harness_error::harness_failure, node::Node, record::Outcome, test_env::TestEnv,
    wait, wall,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "wall-clocks-step",
        "C1, C3: the nodes' wall clocks step by an hour, the leader's during a failover cooldown, \
         and two primaries die",
        |env| Box::pin(wall_clocks_step(env)),
    )
    .with_outcomes(&[Outcome::Refused])
    .with_variants(&["forth", "back"])
    .with_preload(),
    Scenario::new(
        "suspended-nodes",
        "The machines of some or all nodes are suspended while the primary dies: exactly one \
         failover follows",
        |env| Box::pin(suspended_nodes(env)),
    )
    .with_variants(&["the leader", "all", "a follower"])
    .with_preload(),
];

/// The size of the clock step, in seconds.
const HOUR: i64 = 3_600;
/// How long the machines are suspended. By then the other nodes have replaced the primary, and earlier probe
/// results are stale.
const SUSPENDED: Duration = Duration::from_secs(6);

/// C1, C3: kills the primary while a follower's wall clock is wrong. Then steps the leader's clock and kills
/// the next primary during the cooldown, which must still block a failover.
pub async fn wall_clocks_step(env: &mut TestEnv<'_>) -> Result<()> {
    let offset_s = if env.record.variant == "back" { -HOUR } else { HOUR };
    let leader_id = env.group.leader().await?;
    let follower = env.group.nodes.iter().find(|node| node.id != leader_id).context("no follower")?;
    follower.fault_controls()?.set_wall(offset_s)?;
    super::primary_faults::kill(env).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let leader = env.group.node(env.group.leader().await?);
    leader.fault_controls()?.set_wall(offset_s)?;
    if !operator_actions::next_failover_is_refused(env).await? {
        return Ok(());
    }
    verify_clock_stepped(env, offset_s).await?;
    for node in &env.group.nodes {
        node.fault_controls()?.set_wall(0)?;
    }
    operator_actions::acknowledge_and_recover(env).await
}

/// Verifies that the fault was injected: the refusal event must carry the leader's shifted wall time.
async fn verify_clock_stepped(env: &TestEnv<'_>, offset_s: i64) -> Result<()> {
    let now_ms = wall::now();
    let events = env.group.events().await?;
    let times =
        events.iter().filter(|e| e["kind"] == "recovery_refused").filter_map(|e| e["time_ms"].as_f64());
    let is_shifted = |at: f64| (at - now_ms - offset_s as f64 * 1_000.0).abs() < 600_000.0;
    match times.into_iter().any(is_shifted) {
        true => Ok(()),
        false => Err(harness_failure("the leader's wall clock was not shifted when it refused the recovery")),
    }
}

/// C4: suspends the machines of some nodes, kills the primary, and resumes them. Exactly one failover must
/// follow.
pub async fn suspended_nodes(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let chosen = |node: &&Arc<Node>| match env.record.variant.as_str() {
        "the leader" => node.id == leader,
        "a follower" => node.id == leader % env.group.nodes.len() as u64 + 1,
        _ => true,
    };
    let nodes: Vec<Arc<Node>> = env.group.nodes.iter().filter(chosen).cloned().collect();
    let mut suspended = Vec::new();
    for node in nodes {
        let since = Instant::now();
        node.signal(Signal::STOP)?;
        node.process().context("no process")?.wait_stopped().await?;
        suspended.push((node, since));
    }
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    // This sleep is the duration of the fault.
    tokio::time::sleep(SUSPENDED).await;
    for (node, since) in &suspended {
        node.fault_controls()?.hold_back(since.elapsed())?;
        node.signal(Signal::CONT)?;
        env.log_action(format!("node {} wakes", node.id));
        env.thawed.push(Thawed { node: node.id, at_ms: wall::now() });
    }
    env.await_recovery(&[1], since).await?;
    for (node, _) in &suspended {
        verify_suspension_logged(node).await?;
    }
    env.group.wait_ready().await
}

/// Verifies that the fault was injected: the node must log that it was suspended.
async fn verify_suspension_logged(node: &Node) -> Result<()> {
    wait::until("a node to notice its suspension", Duration::from_secs(10), async || {
        std::fs::read_to_string(node.log()).is_ok_and(|log| log.contains("slept=true")).then_some(())
    })
    .await
    .map_err(|error| harness_failure(format!("node {}: {error:#}", node.id)))
}
