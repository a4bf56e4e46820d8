//! Observe mode next to another failover tool: Quorate records what it would have done, and changes nothing.

use super::{Scenario, sent_statements};
use crate::{record::Outcome, server::Server, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "only-observed",
    "The primary dies in observe mode and another tool replaces it: Quorate records its own choice \
     and the tool's",
    |env| Box::pin(only_observed(env)),
)
.with_outcomes(&[Outcome::Nothing])];

/// Long enough for several new verdicts, each of which could cause a duplicate refusal event.
const QUIET_PERIOD: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(30);

async fn only_observed(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["recoveries-enabled", "observe", "--why", "a month beside another tool"]).await?;
    // Stop the writes, so that all replicas are equal and the other tool may promote any of them.
    env.client().pause_writes(true).await;
    let (old, replicas) = (env.primary(), env.topology.others(env.primary));
    env.topology.wait_equal(&old, &replicas, TIMEOUT).await?;
    let first_term = env.group.term().await?;
    env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    let observation = wait_for_observation(env, |_| true).await?;
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    sent_statements::check_no_changes_sent(env)?;
    check_refusal_reported_once(env, first_term).await?;

    let would_promote = observation["would_promote"]
        .as_str()
        .context("Quorate would not have promoted any server")?
        .to_owned();
    let chosen =
        replicas.iter().find(|server| server.address() != would_promote).context("no other replica")?;
    promote(chosen, &replicas).await?;
    env.primary = chosen.number;
    env.client().pause_writes(false).await;
    let ended = wait_for_observation(env, |observation| observation["ended"] == true).await?;
    if ended["would_promote"] != would_promote.as_str() || ended["new_primary"] != chosen.address().as_str() {
        env.record
            .violations
            .push(format!("the observation does not name both {would_promote} and {chosen}: {ended}"));
    }
    env.record.reason = ended["what"].as_str().unwrap_or_default().to_owned();
    Ok(())
}

/// Waits for an observation that satisfies `condition` and returns it.
async fn wait_for_observation(env: &TestEnv<'_>, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::every(Duration::from_millis(100), "the failure among the observations", TIMEOUT, async || {
        let list = env.group.json(&["observations"]).await.ok()?;
        list["observations"].as_array()?.iter().find(|entry| condition(entry)).cloned()
    })
    .await
}

/// Checks that the refusal is reported once per leader, so that an on-call engineer is not flooded.
async fn check_refusal_reported_once(env: &mut TestEnv<'_>, first_term: u64) -> Result<()> {
    let events = env.group.events().await?;
    let refusals = events.iter().filter(|event| event["kind"] == "recovery_refused").count();
    // Each leader reports the refusal once.
    let terms = 1 + env.group.term().await? - first_term;
    if !(1..=terms).contains(&(refusals as u64)) {
        env.record.violations.push(format!("one failure was refused {refusals} times in {terms} terms"));
    }
    Ok(())
}

/// Promotes `chosen` with plain SQL, as another tool would.
async fn promote(chosen: &Server, replicas: &[Arc<Server>]) -> Result<()> {
    chosen.admin(&["STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only=OFF"]).await?;
    for replica in replicas.iter().filter(|replica| replica.number != chosen.number) {
        replica.admin(&["STOP REPLICA"]).await?;
        replica.follow(chosen, "").await?;
    }
    Ok(())
}
