//! Nodes that are wiped or frozen, or whose disks stall.

use super::{Scenario, primary_faults};
use crate::{node::Node, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "second-group",
        "A wiped node refuses to create a new group, with the other nodes or alone; then the primary \
         dies",
        |env| Box::pin(second_group(env)),
    ),
    Scenario::new(
        "frozen-node",
        "A follower is frozen for 8 s: no command hangs, and the follower reconnects promptly; then \
         the primary dies",
        |env| Box::pin(frozen_node(env)),
    ),
    Scenario::new(
        "stalling-disk",
        "The leader's disk repeatedly stalls for half a second without any effect on the group; then \
         the primary dies",
        |env| Box::pin(stalling_disk(env)),
    )
    .with_preload(),
];

/// The command that a wiped node must recommend for rejoining its group.
const REJOIN_COMMAND: &str = "quorate nodes replace";
const STALL: Duration = Duration::from_millis(500);
/// The number of policy changes that are written while the disk stalls.
const CHANGES: u64 = 12;
/// The number of log entries that an idle group may write on its own in that time.
const BACKGROUND_ENTRIES: u64 = 3;

/// Returns the follower whose id comes after the leader's.
async fn follower(env: &TestEnv<'_>) -> Result<Arc<Node>> {
    let leader = env.group.leader().await?;
    Ok(env.group.node(leader % env.group.nodes.len() as u64 + 1))
}

/// Checks that a wiped node cannot create a second group, because both groups would run failovers.
async fn second_group(env: &mut TestEnv<'_>) -> Result<()> {
    let wiped = follower(env).await?;
    wiped.kill().await?;
    wiped.wipe()?;
    wiped.launch(env.run_dir)?;
    env.mark_fault();
    env.confirm_fault();
    let (endpoints, group) = ([wiped.endpoint()], &env.group);
    wait::until("the wiped node to explain how to rejoin", Duration::from_secs(20), async || {
        let (_, output) = group.run(&endpoints, &["nodes", "status"], 10).await.ok()?;
        output.contains(REJOIN_COMMAND).then_some(())
    })
    .await?;
    let all: Vec<String> = group.nodes.iter().map(|node| node.member_arg()).collect();
    let mut violations = Vec::new();
    for members in [all, vec![wiped.member_arg()]] {
        let args: Vec<&str> =
            ["nodes", "init"].into_iter().chain(members.iter().map(String::as_str)).collect();
        let (code, output) = group.run(&endpoints, &args, 60).await?;
        if code == 0 || !output.contains(REJOIN_COMMAND) {
            violations.push(format!("`{}` on a wiped node exited with {code}: {output}", args.join(" ")));
        }
    }
    env.record.violations.extend(violations);
    primary_faults::kill(env).await
}

/// Freezes a follower. Its kernel still accepts connections, but nothing answers on them.
async fn frozen_node(env: &mut TestEnv<'_>) -> Result<()> {
    let frozen = follower(env).await?;
    env.mark_fault();
    frozen.signal(Signal::STOP)?;
    env.confirm_fault();
    let started = Instant::now();
    let args = ["--timeout", "2s", "nodes", "status"];
    let (code, output) = env.group.run(&[frozen.endpoint()], &args, 30).await?;
    let took = started.elapsed();
    // Exit codes 124 and 137 come from the harness's `timeout`, and mean that the command hung.
    if [0, 124, 137].contains(&code) {
        env.record.violations.push(format!("--timeout 2s at a frozen node: exit code {code}: {output}"));
    }
    wait::ensure_in_time(took < Duration::from_secs(6), format!("--timeout 2s took {took:?}: {output}"))?;
    // Long enough for the other nodes to drop their connections and reconnect.
    env.assert_no_recovery_for(Duration::from_secs(8).saturating_sub(started.elapsed())).await?;
    frozen.signal(Signal::CONT)?;
    let thawed = Instant::now();
    let leader = [env.group.node(env.group.leader().await?).endpoint()];
    let (group, id) = (&env.group, frozen.id);
    wait::until("the thawed node to reconnect", Duration::from_secs(10), async || {
        let (_, text) = group.run(&leader, &["--json", "nodes", "status"], 10).await.ok()?;
        let status: Value = serde_json::from_str(&text).ok()?;
        let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == id)?.clone();
        (node["role"] == "follower" && node["heard_ms"].as_u64()? < 1_000).then_some(())
    })
    .await?;
    env.record.reason = format!("reconnected after {} ms", thawed.elapsed().as_millis());
    primary_faults::kill(env).await
}

/// Checks that heartbeats and probes do not wait for the disk: no election, no late probes and no verdicts in
/// the Raft log.
async fn stalling_disk(env: &mut TestEnv<'_>) -> Result<()> {
    let node = env.group.node(env.group.leader().await?);
    let before = env.group.json(&["nodes", "status"]).await?;
    let lag = env.group.json(&["policy", "get", "lag_s"]).await?["settings"]["lag_s"]
        .as_u64()
        .context("no policy `lag_s`")?;
    let paused_before = stall_count(&node)?;
    node.fault_controls()?.slow_syncs(STALL)?;
    env.mark_fault();
    env.confirm_fault();
    for change in 1..=CHANGES {
        let value = format!("lag_s={}", lag + (CHANGES - change) % 2);
        env.group.json(&["policy", "set", &value]).await?;
    }
    let stalled_syncs = node.fault_controls()?.affected_syncs()?;
    node.fault_controls()?.slow_syncs(Duration::ZERO)?;
    let after = env.group.json(&["nodes", "status"]).await?;
    env.log_action(format!("{stalled_syncs} syncs of node {} stalled", node.id));
    for key in ["leader", "term"] {
        // An election means that heartbeats missed their deadline.
        let changed = format!("the {key} changed from {} to {}", before[key], after[key]);
        wait::ensure_in_time(before[key] == after[key], changed)?;
    }
    let index = |status: &Value| status["log_index"].as_u64().context("no log index");
    let written = index(&after)?.saturating_sub(index(&before)?);
    if written > CHANGES + BACKGROUND_ENTRIES {
        env.record.violations.push(format!("{written} log entries for {CHANGES} changes"));
    }
    // A node that blocks on its disk stalls at every change. On a busy machine any node stalls occasionally.
    let paused = stall_count(&node)? - paused_before;
    let message = format!("node {} stalled {paused} times in {CHANGES} changes", node.id);
    wait::ensure_in_time(paused < CHANGES / 2, message)?;
    primary_faults::kill(env).await
}

/// Returns how many stalls the node has logged.
fn stall_count(node: &Node) -> Result<u64> {
    Ok(std::fs::read_to_string(node.log())?.matches("this node paused: ").count() as u64)
}
