//! Races between two operators, or between an operator and an automatic recovery.

use super::{Scenario, settle::wait_until_settled};
use crate::{record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result, anyhow};
use rand::Rng;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new("two-operators", "H1: two operators change the primary at once", |stage| {
        Box::pin(two_operators(stage))
    })
    .with_variants(&["planned", "by force"])
    .losing_nothing(),
    Scenario::new("switchover-and-death", "H2: an operator changes the primary while it dies", |stage| {
        Box::pin(switchover_and_death(stage))
    }),
    Scenario::new("disabled-in-the-act", "H3: recoveries are switched off while the primary dies", |stage| {
        Box::pin(disabled_in_the_act(stage))
    })
    .with_outcomes(&[Outcome::Recovered, Outcome::Nothing])
    .with_variants(&["death first", "the switch first"]),
    Scenario::new("repeated-request", "H4: one request is sent three times", |stage| {
        Box::pin(repeated_request(stage))
    })
    .losing_nothing(),
];

/// The largest random delay between two racing actions, in milliseconds.
const MAX_RACE_DELAY_MS: u64 = 300;

/// H1: two operators change the primary at the same time, each to a different server. The changes must run
/// one after the other, or one must be refused.
pub async fn two_operators(stage: &mut TestEnv<'_>) -> Result<()> {
    let address = stage.primary().address();
    let (one, other) = (stage.topology.server(2).address(), stage.topology.server(3).address());
    stage.mark_fault();
    stage.fault_is_in_place();
    // A forced failover names no target, because a target that lags by one write would rightly be refused.
    let is_forced = stage.record.variant == "by force";
    let args = |to| -> Vec<&str> {
        match is_forced {
            true => vec!["failover", &address, "--waive", "verdict"],
            false => vec!["switchover", &address, "--to", to],
        }
    };
    let (to_one, to_other) = (args(&one), args(&other));
    let (first, second) = tokio::join!(stage.group.run_json(&to_one), stage.group.run_json(&to_other));
    for (code, output) in [first?, second?] {
        stage.log_action(format!("exit code {code}: {}", output.trim()));
        if !matches!(code, 0 | 1) {
            stage.record.violations.push(format!("exit code {code}: {}", output.trim()));
        }
    }
    wait_until_settled(stage).await
}

/// H2: the primary dies during a switchover. Exactly one new primary must result.
pub async fn switchover_and_death(stage: &mut TestEnv<'_>) -> Result<()> {
    let primary = stage.primary();
    let address = primary.address();
    let delay = Duration::from_millis(stage.rng.random_range(0..MAX_RACE_DELAY_MS));
    let since = stage.mark_fault();
    let change = ["switchover", address.as_str()];
    let (result, killed) = tokio::join!(stage.group.run_json(&change), async {
        tokio::time::sleep(delay).await;
        primary.kill().await
    });
    killed?;
    stage.fault_is_in_place();
    let (code, output) = result?;
    stage.log_action(format!("the switchover ended with exit code {code}: {}", output.trim()));
    // The automatic failover may have to wait for the switchover's rollback and its backoff.
    stage.await_recovery(&[1], since).await?;
    if stage.record.outcome == Outcome::Recovered { wait_until_settled(stage).await } else { Ok(()) }
}

/// H3: recoveries are disabled while the primary dies. Whichever is committed to the Raft log first wins.
pub async fn disabled_in_the_act(stage: &mut TestEnv<'_>) -> Result<()> {
    let primary = stage.primary();
    // Try both orders: the failure is detected within milliseconds, whereas the command takes tens of them.
    let (before, after) = match stage.record.variant.as_str() {
        "death first" => {
            (Duration::ZERO, Duration::from_millis(stage.rng.random_range(0..MAX_RACE_DELAY_MS)))
        }
        _ => (Duration::from_millis(stage.rng.random_range(0..MAX_RACE_DELAY_MS)), Duration::ZERO),
    };
    stage.mark_fault();
    let off = ["recoveries-enabled", "off", "--why", "a race"];
    let (killed, result) = tokio::join!(
        async {
            tokio::time::sleep(before).await;
            primary.kill().await
        },
        async {
            tokio::time::sleep(after).await;
            stage.group.run_json(&off).await
        }
    );
    killed?;
    stage.fault_is_in_place();
    let (code, text) = result?;
    if code != 0 {
        return Err(anyhow!("recoveries-enabled off: exit code {code}: {text}"));
    }
    check_log_order(stage).await
}

/// Checks that no automatic recovery starts after the log entry that disables recoveries, and that an earlier
/// one finishes.
async fn check_log_order(stage: &mut TestEnv<'_>) -> Result<()> {
    // There is no event to wait for. A recovery would start within half of this time.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let events = stage.group.events().await?;
    let first = |kind: &str| events.iter().filter(|e| e["kind"] == kind).find_map(|e| e["index"].as_u64());
    let off = first("switched").context("no event records that recoveries were disabled")?;
    match first("recovery_started") {
        Some(start) if start > off => {
            stage.record.violations.push(format!(
                "a recovery started at log index {start}, after recoveries were disabled at {off}"
            ));
            Ok(())
        }
        Some(_) => {
            let since = stage.fault.unwrap_or_else(Instant::now);
            stage.record.reason = "the recovery started first".into();
            stage.await_recovery(&[1], since).await
        }
        None => {
            stage.record.outcome = Outcome::Nothing;
            stage.record.reason = "recoveries were disabled first".into();
            Ok(())
        }
    }
}

/// H4: sends the same request three times. It must be executed once, and every response must report that
/// execution.
pub async fn repeated_request(stage: &mut TestEnv<'_>) -> Result<()> {
    let address = stage.primary().address();
    let since = stage.mark_fault();
    stage.fault_is_in_place();
    let id = format!("rig-{}", stage.record.seed);
    let args = ["--request-id", &id, "switchover", &address];
    let (first, second) = tokio::join!(stage.group.run_json(&args), stage.group.run_json(&args));
    let third = stage.group.run_json(&args).await?;
    let answers = [first?, second?, third];
    for (code, output) in &answers {
        stage.log_action(format!("exit code {code}: {}", output.trim()));
        if *code != 0 {
            stage.record.outcome = Outcome::Refused;
            stage.record.reason = format!("exit code {code}: {}", output.trim());
            return Ok(());
        }
    }
    stage.await_recovery(&[], since).await?;
    let count = stage.group.recoveries().await?.len();
    if count != 1 {
        stage.record.violations.push(format!("one request became {count} switchovers"));
    }
    Ok(())
}
