//! Nodes that were wiped, that hang, whose disks stall; and groups that meet each other.

use super::{Scenario, of_primaries};
use crate::{node::Node, stage::Stage, wait};
use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What is played here.
pub const ALL: &[Scenario] = &[
    Scenario::new(
        "second-group",
        "A wiped node is told to found a group and is refused, also alone; then the primary dies",
        |stage| Box::pin(second_group(stage)),
    ),
    Scenario::new(
        "frozen-node",
        "SIGSTOP of a follower for 8 s: no command hangs, and it is in touch again at once; then the primary dies",
        |stage| Box::pin(frozen_node(stage)),
    ),
    Scenario::new(
        "stalling-disk",
        "The leader's disk stalls for half a second again and again: nothing comes of it; then the primary dies",
        |stage| Box::pin(stalling_disk(stage)),
    )
    .with_dials(),
];

/// What leads a wiped node back into its group.
const WAY_BACK: &str = "quorate nodes replace";
const STALL: Duration = Duration::from_millis(500);
/// Changes that are written meanwhile.
const CHANGES: u64 = 12;
/// Entries that a quiet group may write by itself in that time.
const OWN_ENTRIES: u64 = 3;

/// The follower behind the leader.
async fn follower(stage: &Stage<'_>) -> Result<Arc<Node>> {
    let leader = stage.group.leader().await?;
    Ok(stage.group.node(leader % stage.group.nodes.len() as u64 + 1))
}

/// Two groups of the same nodes would both fail over.
async fn second_group(stage: &mut Stage<'_>) -> Result<()> {
    let wiped = follower(stage).await?;
    wiped.kill().await?;
    wiped.wipe()?;
    wiped.launch(stage.run_dir)?;
    stage.mark_fault();
    stage.fault_is_in_place();
    let (there, group) = ([wiped.endpoint()], &stage.group);
    wait::until("the wiped node to say how it comes back", Duration::from_secs(20), async || {
        let (_, said) = group.run(&there, &["nodes", "status"], 10).await.ok()?;
        said.contains(WAY_BACK).then_some(())
    })
    .await?;
    let all: Vec<String> = group.nodes.iter().map(|node| node.member()).collect();
    let mut found = Vec::new();
    for members in [all, vec![wiped.member()]] {
        let words: Vec<&str> =
            ["nodes", "init"].into_iter().chain(members.iter().map(String::as_str)).collect();
        let (code, said) = group.run(&there, &words, 60).await?;
        if code == 0 || !said.contains(WAY_BACK) {
            found.push(format!("`{}` at a wiped node ended with {code}: {said}", words.join(" ")));
        }
    }
    stage.record.violations.extend(found);
    of_primaries::kill(stage).await
}

/// The kernel of a frozen node accepts connections that nobody greets.
async fn frozen_node(stage: &mut Stage<'_>) -> Result<()> {
    let frozen = follower(stage).await?;
    stage.mark_fault();
    frozen.signal(Signal::STOP)?;
    stage.fault_is_in_place();
    let asked = Instant::now();
    let words = ["--timeout", "2s", "nodes", "status"];
    let (code, said) = stage.group.run(&[frozen.endpoint()], &words, 30).await?;
    let took = asked.elapsed();
    // 124 and 137 come from the rig's `timeout`: the command hung.
    if [0, 124, 137].contains(&code) {
        stage.record.violations.push(format!("--timeout 2s at a frozen node: exit code {code}: {said}"));
    }
    wait::ensure_in_time(took < Duration::from_secs(6), format!("--timeout 2s took {took:?}: {said}"))?;
    // Long enough for the others to give their connections up and to dial anew.
    stage.await_nothing(Duration::from_secs(8).saturating_sub(asked.elapsed())).await?;
    frozen.signal(Signal::CONT)?;
    let thawed = Instant::now();
    let leader = [stage.group.node(stage.group.leader().await?).endpoint()];
    let (group, id) = (&stage.group, frozen.id);
    wait::until("the thawed node to be in touch again", Duration::from_secs(10), async || {
        let (_, text) = group.run(&leader, &["--json", "nodes", "status"], 10).await.ok()?;
        let status: Value = serde_json::from_str(&text).ok()?;
        let node = status["nodes"].as_array()?.iter().find(|node| node["id"] == id)?.clone();
        (node["role"] == "follower" && node["heard_ms"].as_u64()? < 1_000).then_some(())
    })
    .await?;
    stage.record.reason = format!("in touch again after {} ms", thawed.elapsed().as_millis());
    of_primaries::kill(stage).await
}

/// Heartbeats and probes do not wait for the disk: no other leader, no late probes, no verdicts in the log.
async fn stalling_disk(stage: &mut Stage<'_>) -> Result<()> {
    let node = stage.group.node(stage.group.leader().await?);
    let before = stage.group.json(&["nodes", "status"]).await?;
    let lag = stage.group.json(&["policy", "get", "lag_s"]).await?["settings"]["lag_s"]
        .as_u64()
        .context("no policy `lag_s`")?;
    let paused_before = pauses(&node)?;
    node.dials()?.slow_syncs(STALL)?;
    stage.mark_fault();
    stage.fault_is_in_place();
    for change in 1..=CHANGES {
        let value = format!("lag_s={}", lag + (CHANGES - change) % 2);
        stage.group.json(&["policy", "set", &value]).await?;
    }
    let met = node.dials()?.syncs_met()?;
    node.dials()?.slow_syncs(Duration::ZERO)?;
    let after = stage.group.json(&["nodes", "status"]).await?;
    stage.say(format!("{met} syncs of node {} stalled", node.id));
    for what in ["leader", "term"] {
        // An election means that heartbeats missed their deadline.
        let changed = format!("the {what} changed from {} to {}", before[what], after[what]);
        wait::ensure_in_time(before[what] == after[what], changed)?;
    }
    let index = |status: &Value| status["log_index"].as_u64().context("no log index");
    let written = index(&after)?.saturating_sub(index(&before)?);
    if written > CHANGES + OWN_ENTRIES {
        stage.record.violations.push(format!("{written} log entries for {CHANGES} changes"));
    }
    // A node that waits for its disk pauses at each change; a busy machine makes any node pause now and then.
    let paused = pauses(&node)? - paused_before;
    let held_up = format!("node {} was held up {paused} times in {CHANGES} changes", node.id);
    wait::ensure_in_time(paused < CHANGES / 2, held_up)?;
    of_primaries::kill(stage).await
}

/// How often a node has noticed that it stood still.
fn pauses(node: &Node) -> Result<u64> {
    Ok(std::fs::read_to_string(node.log())?.matches("this node paused: ").count() as u64)
}
