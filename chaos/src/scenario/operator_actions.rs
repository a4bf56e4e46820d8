//! Operator actions: switchovers, policy changes, and acknowledging a failover to end its cooldown.

use super::Scenario;
use crate::{
    client::longest_gap,
    record::Outcome,
    server::Server,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new("switchover", "A switchover under load", |stage| Box::pin(switchover(stage)))
        .losing_nothing(),
    Scenario::new(
        "other-datacenter-forbidden",
        "N9: the primary dies and has no candidate in its datacenter: the failover is refused until \
         policy allows another one",
        |stage| Box::pin(other_datacenter_forbidden(stage)),
    )
    .with_outcomes(&[Outcome::Refused]),
    Scenario::new(
        "flap",
        "The new primary dies during the cooldown: the failover is refused until an operator \
         acknowledges the first one",
        |stage| Box::pin(flap(stage)),
    )
    .with_outcomes(&[Outcome::Refused]),
];

/// How often a switchover is tried. On a busy machine a slow commit of the client can cause a refusal.
const SWITCHOVER_ATTEMPTS: u32 = 3;

/// Runs a switchover under load and records the longest gap between the client's writes.
pub async fn switchover(stage: &mut TestEnv<'_>) -> Result<()> {
    let old = stage.primary();
    let address = old.address();
    let mut since = stage.mark_fault();
    stage.fault_is_in_place();
    for left in (0..SWITCHOVER_ATTEMPTS).rev() {
        let (code, output) = stage.group.run_json(&["switchover", &address]).await?;
        if code == 0 {
            break;
        }
        if left == 0 || !output.contains("LONG_STATEMENT") {
            stage.record.outcome = Outcome::Refused;
            stage.record.reason = format!("exit code {code}: {}", output.trim());
            return Ok(());
        }
        since = stage.mark_fault();
    }
    stage.await_recovery(&[], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    // Wait for further writes, so that the gap can be measured.
    let seen = stage.client().count();
    wait::until("writes after the switchover", Duration::from_secs(30), async || {
        (stage.client().count() > seen + 50).then_some(())
    })
    .await?;
    stage.record.first_write_ms = longest_gap(&stage.client().acks(), since).map(millis);
    Ok(())
}

/// Kills two primaries within the cooldown. The second failover must wait for an operator.
pub async fn flap(stage: &mut TestEnv<'_>) -> Result<()> {
    super::primary_faults::kill(stage).await?;
    if stage.record.outcome != Outcome::Recovered || !next_failover_is_refused(stage).await? {
        return Ok(());
    }
    acknowledge_and_recover(stage).await
}

/// Kills the primary during a cooldown and checks that the group reports a refusal. Returns whether no server
/// was promoted.
pub async fn next_failover_is_refused(stage: &mut TestEnv<'_>) -> Result<bool> {
    let second = stage.primary();
    let since = std::time::Instant::now();
    second.kill().await?;
    // The refusal comes after the nodes have agreed on the failure, so a second recovery would have started
    // by then.
    let refused = wait::every(
        Duration::from_millis(100),
        "the group to refuse a second recovery",
        Duration::from_secs(30),
        async || {
            let events = stage.group.events().await.ok()?;
            let is_refusal = |e: &serde_json::Value| {
                e["kind"] == "recovery_refused"
                    && e["text"].as_str().is_some_and(|text| text.starts_with("CLUSTER_BLOCKED"))
            };
            events.iter().any(is_refusal).then_some(())
        },
    )
    .await;
    if let Err(error) = refused {
        stage.record.violations.push(format!("{error:#}"));
    }
    if let Some(change) = stage.watch().first_writable_elsewhere(second.number, since) {
        stage.record.violations.push(format!("server {} was promoted during the cooldown", change.server));
        stage.record.outcome = Outcome::Recovered;
        return Ok(false);
    }
    Ok(true)
}

/// Acknowledges the previous failover, and waits for the dead primary to be replaced.
pub async fn acknowledge_and_recover(stage: &mut TestEnv<'_>) -> Result<()> {
    let second = stage.primary().number;
    let survives = |s: &&Arc<Server>| s.number != 1 && s.number != second;
    let address = stage.topology.servers.iter().find(survives).context("no survivor")?.address();
    let since = std::time::Instant::now();
    stage.group.json(&["ack", "--cluster", &address, "--comment", "acknowledged by the test"]).await?;
    stage.await_recovery(&[1, second], since).await?;
    if stage.record.outcome == Outcome::Recovered {
        stage.record.outcome = Outcome::Refused;
        stage.record.reason = "refused until acknowledged, then recovered".into();
    }
    Ok(())
}

/// Kills the primary while all replicas are in another datacenter, which policy forbids at first and then
/// allows.
pub async fn other_datacenter_forbidden(stage: &mut TestEnv<'_>) -> Result<()> {
    let servers = &stage.topology.servers;
    let place = |server: &Server| (server.address(), if server.number == 1 { "here" } else { "there" });
    let places: BTreeMap<String, &str> = servers.iter().map(|server| place(server)).collect();
    let places = format!("datacenters={}", serde_json::to_string(&places)?);
    stage.group.json(&["policy", "set", &places, "allow_other_datacenter=false"]).await?;
    stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_nothing(Duration::from_secs(8)).await?;
    let recoveries = stage.group.recoveries().await?;
    let events = stage.group.events().await?;
    let refusals =
        events.iter().filter(|e| e["kind"] == "recovery_refused").filter_map(|e| e["text"].as_str());
    let reasons: Vec<&str> = refusals.chain(recoveries.iter().map(|r| r.reason.as_str())).collect();
    let named = reasons.iter().any(|reason| reason.contains("datacenter"));
    stage.record.reason = reasons.last().copied().unwrap_or_default().to_owned();
    if !named {
        stage.record.violations.push(format!("no refusal names the datacenter: {reasons:?}"));
    }
    if stage.record.outcome != Outcome::Nothing {
        return Ok(());
    }
    let since = std::time::Instant::now();
    stage.group.json(&["policy", "set", "allow_other_datacenter=true"]).await?;
    stage.await_recovery(&[1], since).await?;
    if stage.record.outcome == Outcome::Recovered {
        stage.record.outcome = Outcome::Refused;
    }
    Ok(())
}
