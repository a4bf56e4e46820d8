//! Replicas that are moved by operators, or by repairs after an intermediate source fails.

use super::Scenario;
use crate::{
    record::Outcome,
    test_env::{TestEnv, millis},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use rand::RngExt;
use serde_json::Value;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "arrange-under-load",
        "The topology is rearranged repeatedly under load while the leader is killed: every replica \
         reaches its new source, and none has errant transactions",
        |env| Box::pin(arrange_under_load(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(twenty_servers),
    Scenario::new(
        "drain-and-return",
        "An intermediate source and then the primary are drained, restarted and returned under load",
        |env| Box::pin(drain_and_return(env)),
    )
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (3, 2)),
    Scenario::new(
        "dead-intermediate",
        "An intermediate source with ten replicas dies: they are repointed promptly, and no server \
         is promoted",
        |env| Box::pin(dead_intermediate(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (2, 10)),
    Scenario::new(
        "dead-intermediate-and-primary",
        "The primary and an intermediate source die together: a replica is promoted, and all \
         survivors replicate again",
        |env| Box::pin(dead_intermediate_and_primary(env)),
    )
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (3, 3)),
    Scenario::new(
        "dead-first-tier",
        "The primary and its only direct replica die together: one of three second-tier replicas is \
         promoted, and the others are repointed",
        |env| Box::pin(dead_first_tier(env)),
    )
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (1, 3)),
];

/// The timeout for operations. It is generous, because the scenarios check results and not durations.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the topology is rearranged. The leader is killed in every round except the first.
const ARRANGE_ROUNDS: usize = 3;

/// Configures twenty servers, including the primary.
pub fn twenty_servers(shape: &mut TopologySpec) {
    (shape.replicas, shape.second_tier_replicas) = (12, 7);
}

/// Returns a random tree below the primary, as pairs of server numbers: a replica and its source.
pub fn random_tree(env: &mut TestEnv<'_>) -> Vec<(usize, usize)> {
    let mut placed = vec![env.primary];
    let mut left: Vec<usize> = env.topology.others(env.primary).iter().map(|server| server.number).collect();
    let mut edges = Vec::new();
    while !left.is_empty() {
        let server = left.swap_remove(env.rng.random_range(0..left.len()));
        edges.push((server, placed[env.rng.random_range(0..placed.len())]));
        placed.push(server);
    }
    edges
}

/// Formats a tree as `quorate topology` prints it.
pub fn format_tree(env: &TestEnv<'_>, edges: &[(usize, usize)], source: usize, depth: usize) -> String {
    let mut text = format!("{}{}\n", "  ".repeat(depth), env.topology.server(source).address());
    for (server, _) in edges.iter().filter(|(_, of)| *of == source) {
        text.push_str(&format_tree(env, edges, *server, depth + 1));
    }
    text
}

async fn arrange_under_load(env: &mut TestEnv<'_>) -> Result<()> {
    env.mark_fault();
    env.confirm_fault();
    for round in 0..ARRANGE_ROUNDS {
        let edges = random_tree(env);
        let file = env.run_dir.path().join("tree");
        std::fs::write(&file, format_tree(env, &edges, env.primary, 0))?;
        let (primary, file) = (env.primary().address(), file.display().to_string());
        let began = Instant::now();
        let started = env.group.json_with_retry(&["arrange", &primary, &file, "--yes", "--no-wait"]).await?;
        let leader = env.group.node(env.group.leader().await?);
        if round > 0 {
            tokio::time::sleep(Duration::from_millis(env.rng.random_range(0..150))).await;
            leader.kill().await?;
            env.log_action(format!("killed the leader, node {}", leader.id));
        }
        let jobs = started["jobs"].as_array().map_or(0, Vec::len);
        if let Some(id) = started["id"].as_u64() {
            let ended = wait_operation_finished(env, id).await?;
            env.log_action(format!(
                "{jobs} servers moved in {} ms: {}",
                millis(began.elapsed()),
                ended["state"]
            ));
            if ended["state"] != "done" {
                env.record.violations.push(format!("operation {id} did not succeed: {ended}"));
            }
        }
        for (server, source) in edges {
            let (server, source) = (env.topology.server(server), env.topology.server(source));
            env.topology.wait_follows(&server, &source, OPERATION_TIMEOUT).await?;
        }
        if round > 0 {
            leader.launch(env.run_dir)?;
            env.group.wait_ready().await?;
        }
    }
    check_no_errant_transactions(env).await?;
    env.assert_no_recovery_for(Duration::from_secs(2)).await
}

/// Waits for an operation to finish and returns its record.
pub async fn wait_operation_finished(env: &TestEnv<'_>, id: u64) -> Result<Value> {
    wait::every(Duration::from_millis(50), &format!("operation {id} to end"), OPERATION_TIMEOUT, async || {
        let list = env.group.json(&["operations"]).await.ok()?;
        let found = list.as_array()?.iter().find(|operation| operation["id"].as_u64() == Some(id))?.clone();
        (!matches!(found["state"].as_str()?, "running" | "undoing")).then_some(found)
    })
    .await
}

/// Returns the numbers of the servers that replicate from server 2, given how many direct `replicas` the
/// primary has.
fn second_tier(env: &TestEnv<'_>, replicas: usize) -> Vec<usize> {
    let first = 2 + replicas;
    let all = env.topology.servers.iter().map(|server| server.number);
    all.filter(|number| *number >= first).collect()
}

async fn dead_intermediate(env: &mut TestEnv<'_>) -> Result<()> {
    env.mark_fault();
    env.topology.server(2).kill().await?;
    env.confirm_fault();
    let (began, sibling) = (Instant::now(), env.topology.server(3));
    for number in second_tier(env, 2) {
        env.topology.wait_follows(&env.topology.server(number), &sibling, OPERATION_TIMEOUT).await?;
    }
    env.log_action(format!("all replicas were repointed after {} ms", millis(began.elapsed())));
    env.record.repointed_ms = Some(began.elapsed().as_secs_f64() * 1000.0);
    check_no_errant_transactions(env).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}

async fn dead_intermediate_and_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let (since, behind) = (env.mark_fault(), second_tier(env, 3));
    env.topology.server(2).kill().await?;
    env.primary().kill().await?;
    env.confirm_fault();
    let others: Vec<usize> = behind.iter().copied().chain([1, 2]).collect();
    env.await_recovery(&others, since).await?;
    let what = "the dead source's replicas to replicate again";
    wait::every(Duration::from_millis(100), what, OPERATION_TIMEOUT, async || {
        let address = env.primary().address();
        let cluster = env.group.json(&["topology", &address]).await.ok()?;
        let mut placed = Vec::new();
        collect_replicating(cluster["tree"].as_array()?, &mut placed);
        let is_placed = |number: &usize| placed.contains(&env.topology.server(*number).address());
        behind.iter().all(is_placed).then_some(())
    })
    .await?;
    check_no_errant_transactions(env).await
}

async fn dead_first_tier(env: &mut TestEnv<'_>) -> Result<()> {
    let (since, primary, between) = (env.mark_fault(), env.primary(), env.topology.server(2));
    tokio::try_join!(primary.kill(), between.kill())?;
    env.confirm_fault();
    env.await_recovery(&[1, 2], since).await?;
    check_no_errant_transactions(env).await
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
async fn drain_and_return(env: &mut TestEnv<'_>) -> Result<()> {
    toggle_semi_sync(env).await?;
    let (server, below) = (env.topology.server(2), [5, 6].map(|number| env.topology.server(number)));
    drain(env, 2).await?;
    for replica in &below {
        env.topology.wait_follows(replica, &env.primary(), OPERATION_TIMEOUT).await?;
    }
    restart_and_return(env, 2).await?;
    for replica in &below {
        env.topology.wait_follows(replica, &server, OPERATION_TIMEOUT).await?;
    }
    let (since, old) = (env.mark_fault(), env.primary);
    env.confirm_fault();
    drain(env, old).await?;
    env.await_recovery(&[], since).await?;
    restart_and_return(env, old).await?;
    let (old, new) = (env.topology.server(old), env.primary());
    env.topology.wait_follows(&old, &new, OPERATION_TIMEOUT).await?;
    check_no_errant_transactions(env).await
}

/// Toggles semi-sync in quick succession. Each request must be planned from the servers' current state, not
/// from an older probe.
async fn toggle_semi_sync(env: &mut TestEnv<'_>) -> Result<()> {
    let address = env.primary().address();
    for switch in ["on", "off", "on", "off", "on", "off"] {
        let operation = env.group.json_with_retry(&["semi-sync", switch, &address]).await?;
        if operation["jobs"].as_array().is_none_or(Vec::is_empty) {
            env.record.violations.push(format!("semi-sync {switch} found nothing to do"));
        }
    }
    Ok(())
}

/// Drains a server, with retries: a switchover that is aborted before its point of no return changes nothing
/// and can be repeated.
async fn drain(env: &mut TestEnv<'_>, number: usize) -> Result<()> {
    let address = env.topology.server(number).address();
    let began = Instant::now();
    let args = ["drain", &address, "--for", "10m", "--why", "a new disk"];
    let what = format!("server {number} to be drained");
    wait::every(Duration::from_millis(200), &what, OPERATION_TIMEOUT, async || {
        let (code, _) = env.group.run_json(&args).await.ok()?;
        (code == 0).then_some(())
    })
    .await?;
    env.log_action(format!("server {number} was drained in {} ms", millis(began.elapsed())));
    Ok(())
}

/// Restarts a drained server and runs `quorate return` until it succeeds.
async fn restart_and_return(env: &mut TestEnv<'_>, number: usize) -> Result<()> {
    let server = env.topology.server(number);
    server.kill().await?;
    server.launch(env.run_dir)?;
    server.wait_until_responding().await?;
    let address = server.address();
    let what = format!("`return` of server {number} to succeed");
    wait::every(Duration::from_millis(200), &what, OPERATION_TIMEOUT, async || {
        let (code, _) = env.group.run_json(&["return", &address]).await.ok()?;
        (code == 0).then_some(())
    })
    .await
}

pub async fn check_no_errant_transactions(env: &mut TestEnv<'_>) -> Result<()> {
    let address = env.primary().address();
    let cluster = env.group.json(&["topology", &address]).await?;
    let mut found = Vec::new();
    collect_errant(cluster["tree"].as_array().context("no tree")?, &mut found);
    env.record.violations.extend(found);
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
