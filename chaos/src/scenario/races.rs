//! Races between two operators, or between an operator and an automatic recovery.

use super::{Scenario, settle::wait_until_settled};
use crate::{record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result, anyhow};
use rand::RngExt;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new("two-operators", "H1: two operators change the primary at once", |env| {
        Box::pin(two_operators(env))
    })
    .with_variants(&["planned", "by force"])
    .losing_nothing(),
    Scenario::new("switchover-and-death", "H2: an operator changes the primary while it dies", |env| {
        Box::pin(switchover_and_death(env))
    }),
    Scenario::new("disabled-in-the-act", "H3: recoveries are switched off while the primary dies", |env| {
        Box::pin(disabled_in_the_act(env))
    })
    .with_outcomes(&[Outcome::Recovered, Outcome::Nothing])
    .with_variants(&["death first", "the switch first"]),
    Scenario::new("repeated-request", "H4: one request is sent three times", |env| {
        Box::pin(repeated_request(env))
    })
    .losing_nothing(),
];

/// The largest random delay between two racing actions, in milliseconds.
const MAX_RACE_DELAY_MS: u64 = 300;

/// H1: two operators change the primary at the same time, each to a different server. The changes must run
/// one after the other, or one must be refused.
pub async fn two_operators(env: &mut TestEnv<'_>) -> Result<()> {
    let address = env.primary().address();
    let (one, other) = (env.topology.server(2).address(), env.topology.server(3).address());
    env.mark_fault();
    env.confirm_fault();
    // A forced failover names no target, because a target that lags by one write would rightly be refused.
    let is_forced = env.record.variant == "by force";
    let args = |to| -> Vec<&str> {
        match is_forced {
            true => vec!["failover", &address, "--waive", "verdict"],
            false => vec!["switchover", &address, "--to", to],
        }
    };
    let (to_one, to_other) = (args(&one), args(&other));
    let (first, second) = tokio::join!(env.group.run_json(&to_one), env.group.run_json(&to_other));
    for (code, output) in [first?, second?] {
        env.log_action(format!("exit code {code}: {}", output.trim()));
        if !matches!(code, 0 | 1) {
            env.record.violations.push(format!("exit code {code}: {}", output.trim()));
        }
    }
    wait_until_settled(env).await
}

/// H2: the primary dies during a switchover. Exactly one new primary must result.
pub async fn switchover_and_death(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let address = primary.address();
    let delay = Duration::from_millis(env.rng.random_range(0..MAX_RACE_DELAY_MS));
    let since = env.mark_fault();
    let change = ["switchover", address.as_str()];
    let (result, killed) = tokio::join!(env.group.run_json(&change), async {
        tokio::time::sleep(delay).await;
        primary.kill().await
    });
    killed?;
    env.confirm_fault();
    let (code, output) = result?;
    env.log_action(format!("the switchover ended with exit code {code}: {}", output.trim()));
    // The automatic failover may have to wait for the switchover's rollback and its backoff.
    env.await_recovery(&[1], since).await?;
    if env.record.outcome == Outcome::Recovered { wait_until_settled(env).await } else { Ok(()) }
}

/// H3: recoveries are disabled while the primary dies. Whichever is committed to the Raft log first wins.
pub async fn disabled_in_the_act(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    // Try both orders: the failure is detected within milliseconds, whereas the command takes tens of them.
    let (before, after) = match env.record.variant.as_str() {
        "death first" => (Duration::ZERO, Duration::from_millis(env.rng.random_range(0..MAX_RACE_DELAY_MS))),
        _ => (Duration::from_millis(env.rng.random_range(0..MAX_RACE_DELAY_MS)), Duration::ZERO),
    };
    env.mark_fault();
    let off = ["recoveries-enabled", "off", "--why", "a race"];
    let (killed, result) = tokio::join!(
        async {
            tokio::time::sleep(before).await;
            primary.kill().await
        },
        async {
            tokio::time::sleep(after).await;
            env.group.run_json(&off).await
        }
    );
    killed?;
    env.confirm_fault();
    let (code, text) = result?;
    if code != 0 {
        return Err(anyhow!("recoveries-enabled off: exit code {code}: {text}"));
    }
    check_log_order(env).await
}

/// Checks that no automatic recovery starts after the log entry that disables recoveries, and that an earlier
/// one finishes.
async fn check_log_order(env: &mut TestEnv<'_>) -> Result<()> {
    // There is no event to wait for. A recovery would start within half of this time.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let events = env.group.events().await?;
    let first = |kind: &str| events.iter().filter(|e| e["kind"] == kind).find_map(|e| e["index"].as_u64());
    let off = first("switched").context("no event records that recoveries were disabled")?;
    match first("recovery_started") {
        Some(start) if start > off => {
            env.record.violations.push(format!(
                "a recovery started at log index {start}, after recoveries were disabled at {off}"
            ));
            Ok(())
        }
        Some(_) => {
            let since = env.fault_at.unwrap_or_else(Instant::now);
            env.record.reason = "the recovery started first".into();
            env.await_recovery(&[1], since).await
        }
        None => {
            env.record.outcome = Outcome::Nothing;
            env.record.reason = "recoveries were disabled first".into();
            Ok(())
        }
    }
}

/// H4: sends the same request three times. It must be executed once, and every response must report that
/// execution.
pub async fn repeated_request(env: &mut TestEnv<'_>) -> Result<()> {
    let address = env.primary().address();
    let since = env.mark_fault();
    env.confirm_fault();
    let id = format!("rig-{}", env.record.seed);
    let args = ["--request-id", &id, "switchover", &address];
    let (first, second) = tokio::join!(env.group.run_json(&args), env.group.run_json(&args));
    let third = env.group.run_json(&args).await?;
    let answers = [first?, second?, third];
    for (code, output) in &answers {
        env.log_action(format!("exit code {code}: {}", output.trim()));
        if *code != 0 {
            env.record.outcome = Outcome::Refused;
            env.record.reason = format!("exit code {code}: {}", output.trim());
            return Ok(());
        }
    }
    env.await_recovery(&[], since).await?;
    let count = env.group.recoveries().await?.len();
    if count != 1 {
        env.record.violations.push(format!("one request became {count} switchovers"));
    }
    Ok(())
}
