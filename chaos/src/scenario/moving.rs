//! Replicas that are moved by operators, or by repairs after an intermediate source fails.

use super::Scenario;
use crate::{
    record::Outcome,
    test_env::{TestEnv, millis},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use rand::Rng;
use serde_json::Value;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "arrange-under-load",
        "The topology is rearranged repeatedly under load while the leader is killed: every replica \
         reaches its new source, and none has errant transactions",
        |stage| Box::pin(arrange_under_load(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(twenty_servers),
    Scenario::new(
        "drain-and-return",
        "An intermediate source and then the primary are drained, restarted and returned under load",
        |stage| Box::pin(drain_and_return(stage)),
    )
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.below_first) = (3, 2)),
    Scenario::new(
        "dead-intermediate",
        "An intermediate source with ten replicas dies: they are repointed promptly, and no server \
         is promoted",
        |stage| Box::pin(dead_intermediate(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.below_first) = (2, 10)),
    Scenario::new(
        "dead-intermediate-and-primary",
        "The primary and an intermediate source die together: a replica is promoted, and all \
         survivors replicate again",
        |stage| Box::pin(dead_intermediate_and_primary(stage)),
    )
    .with_topology(|shape| (shape.replicas, shape.below_first) = (3, 3)),
    Scenario::new(
        "dead-first-tier",
        "The primary and its only direct replica die together: one of three second-tier replicas is \
         promoted, and the others are repointed",
        |stage| Box::pin(dead_first_tier(stage)),
    )
    .with_topology(|shape| (shape.replicas, shape.below_first) = (1, 3)),
];

/// The timeout for operations. It is generous, because the scenarios check results and not durations.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the topology is rearranged. The leader is killed in every round except the first.
const ARRANGE_ROUNDS: usize = 3;

/// Configures twenty servers, including the primary.
pub fn twenty_servers(shape: &mut TopologySpec) {
    (shape.replicas, shape.below_first) = (12, 7);
}

/// Returns a random tree below the primary, as pairs of server numbers: a replica and its source.
pub fn random_tree(stage: &mut TestEnv<'_>) -> Vec<(usize, usize)> {
    let mut placed = vec![stage.primary];
    let mut left: Vec<usize> =
        stage.topology.others(stage.primary).iter().map(|server| server.number).collect();
    let mut edges = Vec::new();
    while !left.is_empty() {
        let server = left.swap_remove(stage.rng.random_range(0..left.len()));
        edges.push((server, placed[stage.rng.random_range(0..placed.len())]));
        placed.push(server);
    }
    edges
}

/// Formats a tree as `quorate topology` prints it.
pub fn format_tree(stage: &TestEnv<'_>, edges: &[(usize, usize)], source: usize, depth: usize) -> String {
    let mut text = format!("{}{}\n", "  ".repeat(depth), stage.topology.server(source).address());
    for (server, _) in edges.iter().filter(|(_, of)| *of == source) {
        text.push_str(&format_tree(stage, edges, *server, depth + 1));
    }
    text
}

async fn arrange_under_load(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    for round in 0..ARRANGE_ROUNDS {
        let edges = random_tree(stage);
        let file = stage.run_dir.path().join("tree");
        std::fs::write(&file, format_tree(stage, &edges, stage.primary, 0))?;
        let (primary, file) = (stage.primary().address(), file.display().to_string());
        let began = Instant::now();
        let started = stage.group.change(&["arrange", &primary, &file, "--yes", "--no-wait"]).await?;
        let leader = stage.group.node(stage.group.leader().await?);
        if round > 0 {
            tokio::time::sleep(Duration::from_millis(stage.rng.random_range(0..150))).await;
            leader.kill().await?;
            stage.log_action(format!("killed the leader, node {}", leader.id));
        }
        let jobs = started["jobs"].as_array().map_or(0, Vec::len);
        if let Some(id) = started["id"].as_u64() {
            let ended = wait_operation_finished(stage, id).await?;
            stage.log_action(format!(
                "{jobs} servers moved in {} ms: {}",
                millis(began.elapsed()),
                ended["state"]
            ));
            if ended["state"] != "done" {
                stage.record.violations.push(format!("operation {id} did not succeed: {ended}"));
            }
        }
        for (server, source) in edges {
            let (server, source) = (stage.topology.server(server), stage.topology.server(source));
            stage.topology.wait_follows(&server, &source, OPERATION_TIMEOUT).await?;
        }
        if round > 0 {
            leader.launch(stage.run_dir)?;
            stage.group.wait_ready().await?;
        }
    }
    check_no_errant_transactions(stage).await?;
    stage.await_nothing(Duration::from_secs(2)).await
}

/// Waits until the group's feature level supports operations. A new group agrees on its level shortly after
/// its first election.
pub async fn wait_operations_supported(stage: &TestEnv<'_>) -> Result<()> {
    wait::until("the group's feature level to support operations", Duration::from_secs(20), async || {
        let status = stage.group.json(&["nodes", "status"]).await.ok()?;
        (status["feature_level"].as_u64()? >= 4).then_some(())
    })
    .await
}

/// Waits for an operation to finish and returns its record.
pub async fn wait_operation_finished(stage: &TestEnv<'_>, id: u64) -> Result<Value> {
    wait::every(Duration::from_millis(50), &format!("operation {id} to end"), OPERATION_TIMEOUT, async || {
        let list = stage.group.json(&["operations"]).await.ok()?;
        let found = list.as_array()?.iter().find(|operation| operation["id"].as_u64() == Some(id))?.clone();
        (!matches!(found["state"].as_str()?, "running" | "undoing")).then_some(found)
    })
    .await
}

/// Returns the numbers of the servers that replicate from server 2, given how many direct `replicas` the
/// primary has.
fn second_tier(stage: &TestEnv<'_>, replicas: usize) -> Vec<usize> {
    let first = 2 + replicas;
    let all = stage.topology.servers.iter().map(|server| server.number);
    all.filter(|number| *number >= first).collect()
}

async fn dead_intermediate(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    stage.mark_fault();
    stage.topology.server(2).kill().await?;
    stage.fault_is_in_place();
    let (began, sibling) = (Instant::now(), stage.topology.server(3));
    for number in second_tier(stage, 2) {
        stage.topology.wait_follows(&stage.topology.server(number), &sibling, OPERATION_TIMEOUT).await?;
    }
    stage.log_action(format!("all replicas were repointed after {} ms", millis(began.elapsed())));
    stage.record.repointed_ms = Some(began.elapsed().as_secs_f64() * 1000.0);
    check_no_errant_transactions(stage).await?;
    stage.await_nothing(Duration::from_secs(1)).await
}

async fn dead_intermediate_and_primary(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let (since, behind) = (stage.mark_fault(), second_tier(stage, 3));
    stage.topology.server(2).kill().await?;
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    let others: Vec<usize> = behind.iter().copied().chain([1, 2]).collect();
    stage.await_recovery(&others, since).await?;
    let what = "the dead source's replicas to replicate again";
    wait::every(Duration::from_millis(100), what, OPERATION_TIMEOUT, async || {
        let address = stage.primary().address();
        let cluster = stage.group.json(&["topology", &address]).await.ok()?;
        let mut placed = Vec::new();
        collect_replicating(cluster["tree"].as_array()?, &mut placed);
        let is_placed = |number: &usize| placed.contains(&stage.topology.server(*number).address());
        behind.iter().all(is_placed).then_some(())
    })
    .await?;
    check_no_errant_transactions(stage).await
}

async fn dead_first_tier(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let (since, primary, between) = (stage.mark_fault(), stage.primary(), stage.topology.server(2));
    tokio::try_join!(primary.kill(), between.kill())?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 2], since).await?;
    check_no_errant_transactions(stage).await
}

fn collect_replicating(members: &[Value], found: &mut Vec<String>) {
    for member in members {
        if matches!(member["status"].as_str(), Some("ok" | "lag")) {
            found.extend(member["address"].as_str().map(str::to_owned));
            collect_replicating(member["replicas"].as_array().map_or(&[], Vec::as_slice), found);
        }
    }
}

/// Drains, restarts and returns server 2, which has replicas, and then does the same to the primary.
async fn drain_and_return(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    toggle_semi_sync(stage).await?;
    let (server, below) = (stage.topology.server(2), [5, 6].map(|number| stage.topology.server(number)));
    drain(stage, 2).await?;
    for replica in &below {
        stage.topology.wait_follows(replica, &stage.primary(), OPERATION_TIMEOUT).await?;
    }
    restart_and_return(stage, 2).await?;
    for replica in &below {
        stage.topology.wait_follows(replica, &server, OPERATION_TIMEOUT).await?;
    }
    let (since, old) = (stage.mark_fault(), stage.primary);
    stage.fault_is_in_place();
    drain(stage, old).await?;
    stage.await_recovery(&[], since).await?;
    restart_and_return(stage, old).await?;
    let (old, new) = (stage.topology.server(old), stage.primary());
    stage.topology.wait_follows(&old, &new, OPERATION_TIMEOUT).await?;
    check_no_errant_transactions(stage).await
}

/// Toggles semi-sync in quick succession. Each request must be planned from the servers' current state, not
/// from an older probe.
async fn toggle_semi_sync(stage: &mut TestEnv<'_>) -> Result<()> {
    let address = stage.primary().address();
    for switch in ["on", "off", "on", "off", "on", "off"] {
        let operation = stage.group.change(&["semi-sync", switch, &address]).await?;
        if operation["jobs"].as_array().is_none_or(Vec::is_empty) {
            stage.record.violations.push(format!("semi-sync {switch} found nothing to do"));
        }
    }
    Ok(())
}

/// Drains a server, with retries: a switchover that is aborted before its point of no return changes nothing
/// and can be repeated.
async fn drain(stage: &mut TestEnv<'_>, number: usize) -> Result<()> {
    let address = stage.topology.server(number).address();
    let began = Instant::now();
    let args = ["drain", &address, "--for", "10m", "--why", "a new disk"];
    let what = format!("server {number} to be drained");
    wait::every(Duration::from_millis(200), &what, OPERATION_TIMEOUT, async || {
        let (code, _) = stage.group.run_json(&args).await.ok()?;
        (code == 0).then_some(())
    })
    .await?;
    stage.log_action(format!("server {number} was drained in {} ms", millis(began.elapsed())));
    Ok(())
}

/// Restarts a drained server and runs `quorate return` until it succeeds.
async fn restart_and_return(stage: &mut TestEnv<'_>, number: usize) -> Result<()> {
    let server = stage.topology.server(number);
    server.kill().await?;
    server.launch_read_only(stage.run_dir)?;
    server.wait_answer().await?;
    let address = server.address();
    let what = format!("`return` of server {number} to succeed");
    wait::every(Duration::from_millis(200), &what, OPERATION_TIMEOUT, async || {
        let (code, _) = stage.group.run_json(&["return", &address]).await.ok()?;
        (code == 0).then_some(())
    })
    .await
}

pub async fn check_no_errant_transactions(stage: &mut TestEnv<'_>) -> Result<()> {
    let address = stage.primary().address();
    let cluster = stage.group.json(&["topology", &address]).await?;
    let mut found = Vec::new();
    collect_errant(cluster["tree"].as_array().context("no tree")?, &mut found);
    stage.record.violations.extend(found);
    Ok(())
}

fn collect_errant(members: &[Value], found: &mut Vec<String>) {
    for member in members {
        if let Some(ahead) = member["live"]["gtid_ahead"].as_str() {
            found.push(format!("{} has transactions that the primary lacks: {ahead}", member["address"]));
        }
        collect_errant(member["replicas"].as_array().map_or(&[], Vec::as_slice), found);
    }
}
