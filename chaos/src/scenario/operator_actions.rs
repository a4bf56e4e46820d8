//! Operator actions: switchovers, policy changes, and acknowledging a failover to end its cooldown.

use super::Scenario;
use crate::{
    client::longest_gap,
    group::SWITCHOVER_ATTEMPTS,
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
    Scenario::new("switchover", "A switchover under load", |env| Box::pin(switchover(env))).losing_nothing(),
    Scenario::new(
        "other-datacenter-forbidden",
        "N9: the primary dies and has no candidate in its datacenter: the failover is refused until \
         policy allows another one",
        |env| Box::pin(other_datacenter_forbidden(env)),
    )
    .with_outcomes(&[Outcome::Refused]),
    Scenario::new(
        "flap",
        "The new primary dies during the cooldown: the failover is refused until an operator \
         acknowledges the first one",
        |env| Box::pin(flap(env)),
    )
    .with_outcomes(&[Outcome::Refused]),
];

/// Runs a switchover under load and records the longest gap between the client's writes.
pub async fn switchover(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.primary();
    let address = old.address();
    let mut since = env.mark_fault();
    env.confirm_fault();
    for left in (0..SWITCHOVER_ATTEMPTS).rev() {
        let (code, output) = env.group.run_json(&["switchover", &address]).await?;
        if code == 0 {
            break;
        }
        if left == 0 || !output.contains("LONG_STATEMENT") {
            env.record.outcome = Outcome::Refused;
            env.record.reason = format!("exit code {code}: {}", output.trim());
            return Ok(());
        }
        since = env.mark_fault();
    }
    env.await_recovery(&[], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    // Wait for further writes, so that the gap can be measured.
    let acks_before = env.client().count();
    wait::until("writes after the switchover", Duration::from_secs(30), async || {
        (env.client().count() > acks_before + 50).then_some(())
    })
    .await?;
    env.record.first_write_ms = longest_gap(&env.client().acks(), since).map(millis);
    Ok(())
}

/// Kills two primaries within the cooldown. The second failover must wait for an operator.
pub async fn flap(env: &mut TestEnv<'_>) -> Result<()> {
    super::primary_faults::kill(env).await?;
    if env.record.outcome != Outcome::Recovered || !next_failover_is_refused(env).await? {
        return Ok(());
    }
    acknowledge_and_recover(env).await
}

/// Kills the primary during a cooldown and checks that the group reports a refusal. Returns whether no server
/// was promoted.
pub async fn next_failover_is_refused(env: &mut TestEnv<'_>) -> Result<bool> {
    let second = env.primary();
    let since = std::time::Instant::now();
    second.kill().await?;
    // The refusal comes after the nodes have agreed on the failure, so a second recovery would have started
    // by then.
    let refused = wait::every(
        Duration::from_millis(100),
        "the group to refuse a second recovery",
        Duration::from_secs(30),
        async || {
            let events = env.group.events().await.ok()?;
            let is_refusal = |e: &serde_json::Value| {
                e["kind"] == "recovery_refused"
                    && e["text"].as_str().is_some_and(|text| text.starts_with("CLUSTER_BLOCKED"))
            };
            events.iter().any(is_refusal).then_some(())
        },
    )
    .await;
    if let Err(error) = refused {
        env.record.violations.push(format!("{error:#}"));
    }
    if let Some(change) = env.watch().first_writable_elsewhere(second.number, since) {
        env.record.violations.push(format!("server {} was promoted during the cooldown", change.server));
        env.record.outcome = Outcome::Recovered;
        return Ok(false);
    }
    Ok(true)
}

/// Acknowledges the previous failover, and waits for the dead primary to be replaced.
pub async fn acknowledge_and_recover(env: &mut TestEnv<'_>) -> Result<()> {
    let second = env.primary().number;
    let survives = |s: &&Arc<Server>| s.number != 1 && s.number != second;
    let address = env.topology.servers.iter().find(survives).context("no survivor")?.address();
    let since = std::time::Instant::now();
    env.group.json(&["ack", "--cluster", &address, "--comment", "acknowledged by the test"]).await?;
    env.await_recovery(&[1, second], since).await?;
    if env.record.outcome == Outcome::Recovered {
        env.record.outcome = Outcome::Refused;
        env.record.reason = "refused until acknowledged, then recovered".into();
    }
    Ok(())
}

/// Kills the primary while all replicas are in another datacenter, which policy forbids at first and then
/// allows.
pub async fn other_datacenter_forbidden(env: &mut TestEnv<'_>) -> Result<()> {
    let servers = &env.topology.servers;
    let place = |server: &Server| (server.address(), if server.number == 1 { "here" } else { "there" });
    let places: BTreeMap<String, &str> = servers.iter().map(|server| place(server)).collect();
    let places = format!("datacenters={}", serde_json::to_string(&places)?);
    env.group.json(&["policy", "set", &places, "allow_other_datacenter=false"]).await?;
    env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(Duration::from_secs(8)).await?;
    let recoveries = env.group.recoveries().await?;
    let events = env.group.events().await?;
    let refusals =
        events.iter().filter(|e| e["kind"] == "recovery_refused").filter_map(|e| e["text"].as_str());
    let reasons: Vec<&str> = refusals.chain(recoveries.iter().map(|r| r.reason.as_str())).collect();
    let named = reasons.iter().any(|reason| reason.contains("datacenter"));
    env.record.reason = reasons.last().copied().unwrap_or_default().to_owned();
    if !named {
        env.record.violations.push(format!("no refusal names the datacenter: {reasons:?}"));
    }
    if env.record.outcome != Outcome::Nothing {
        return Ok(());
    }
    let since = std::time::Instant::now();
    env.group.json(&["policy", "set", "allow_other_datacenter=true"]).await?;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome == Outcome::Recovered {
        env.record.outcome = Outcome::Refused;
    }
    Ok(())
}
