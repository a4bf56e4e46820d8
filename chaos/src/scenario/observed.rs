//! Observe mode next to another failover tool: Quorate records what it would have done, and changes nothing.

use super::{Scenario, moving::wait_operations_supported, sent_statements};
use crate::{record::Outcome, server::Server, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "only-observed",
    "The primary dies in observe mode and another tool replaces it: Quorate records its own choice \
     and the tool's",
    |stage| Box::pin(only_observed(stage)),
)
.with_outcomes(&[Outcome::Nothing])];

/// Long enough for several new verdicts, each of which could cause a duplicate refusal event.
const QUIET_PERIOD: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(30);

async fn only_observed(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    stage.group.json(&["recoveries-enabled", "observe", "--why", "a month beside another tool"]).await?;
    // Stop the writes, so that all replicas are equal and the other tool may promote any of them.
    stage.client().rest(true);
    let (old, replicas) = (stage.primary(), stage.topology.others(stage.primary));
    stage.topology.wait_equal(&old, &replicas, TIMEOUT).await?;
    let first_term = stage.group.term().await?;
    stage.mark_fault();
    old.kill().await?;
    stage.fault_is_in_place();
    let seen = wait_for_observation(stage, |_| true).await?;
    stage.await_nothing(QUIET_PERIOD).await?;
    sent_statements::check_no_changes_sent(stage)?;
    check_refusal_reported_once(stage, first_term).await?;

    let would =
        seen["would_promote"].as_str().context("Quorate would not have promoted any server")?.to_owned();
    let chosen = replicas.iter().find(|server| server.address() != would).context("no other replica")?;
    promote(chosen, &replicas).await?;
    stage.primary = chosen.number;
    stage.client().rest(false);
    let ended = wait_for_observation(stage, |seen| seen["ended"] == true).await?;
    if ended["would_promote"] != would.as_str() || ended["new_primary"] != chosen.address().as_str() {
        stage
            .record
            .violations
            .push(format!("the observation does not name both {would} and {chosen}: {ended}"));
    }
    stage.record.reason = ended["what"].as_str().unwrap_or_default().to_owned();
    Ok(())
}

/// Waits for an observation that satisfies `condition` and returns it.
async fn wait_for_observation(stage: &TestEnv<'_>, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::every(Duration::from_millis(100), "the failure among the observations", TIMEOUT, async || {
        let list = stage.group.json(&["observations"]).await.ok()?;
        list["observations"].as_array()?.iter().find(|entry| condition(entry)).cloned()
    })
    .await
}

/// Checks that the refusal is reported once per leader, so that an on-call engineer is not flooded.
async fn check_refusal_reported_once(stage: &mut TestEnv<'_>, first_term: u64) -> Result<()> {
    let events = stage.group.events().await?;
    let refusals = events.iter().filter(|event| event["kind"] == "recovery_refused").count();
    // Each leader reports the refusal once.
    let terms = 1 + stage.group.term().await? - first_term;
    if !(1..=terms).contains(&(refusals as u64)) {
        stage.record.violations.push(format!("one failure was refused {refusals} times in {terms} terms"));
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
