//! Beside another tool: Quorate records what it would have done, and does nothing.

use super::{Scenario, moving::can_move, sent};
use crate::{record::Outcome, server::Server, stage::Stage, wait};
use anyhow::{Context, Result};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// What is played here.
pub const ALL: &[Scenario] = &[Scenario::new(
    "only-observed",
    "The primary dies while recoveries are only observed, and somebody else replaces it: both are recorded",
    |stage| Box::pin(only_observed(stage)),
)
.ends(&[Outcome::Nothing])];

/// Long enough for verdicts to be made anew, several times: each would be a chance to be told again.
const WATCHED: Duration = Duration::from_secs(8);
const SOON: Duration = Duration::from_secs(30);

async fn only_observed(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    stage.group.json(&["recoveries-enabled", "observe", "--why", "a month beside another tool"]).await?;
    // All replicas are equal then, and the other tool may take any.
    stage.client().rest(true);
    let (old, replicas) = (stage.primary(), stage.topology.others(stage.primary));
    stage.topology.wait_equal(&old, &replicas, SOON).await?;
    let first_term = stage.group.term().await?;
    stage.mark_fault();
    old.kill().await?;
    stage.fault_is_in_place();
    let seen = observation(stage, |_| true).await?;
    stage.await_nothing(WATCHED).await?;
    sent::accuse(stage)?;
    told_once(stage, first_term).await?;

    let would = seen["would_promote"].as_str().context("Quorate would have promoted nobody")?.to_owned();
    let chosen = replicas.iter().find(|server| server.address() != would).context("no other replica")?;
    promote(chosen, &replicas).await?;
    stage.primary = chosen.number;
    stage.client().rest(false);
    let ended = observation(stage, |seen| seen["ended"] == true).await?;
    if ended["would_promote"] != would.as_str() || ended["new_primary"] != chosen.address().as_str() {
        stage.record.violations.push(format!("{would} and {chosen} are not told side by side: {ended}"));
    }
    stage.record.reason = ended["what"].as_str().unwrap_or_default().to_owned();
    Ok(())
}

/// The one failure, once it is told so.
async fn observation(stage: &Stage<'_>, told: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::every(Duration::from_millis(100), "the failure among the observations", SOON, async || {
        let list = stage.group.json(&["observations"]).await.ok()?;
        list["observations"].as_array()?.iter().find(|seen| told(seen)).cloned()
    })
    .await
}

/// Whoever is called at night reads the reason once, not a page of it.
async fn told_once(stage: &mut Stage<'_>, first_term: u64) -> Result<()> {
    let events = stage.group.events().await?;
    let refusals = events.iter().filter(|event| event["kind"] == "recovery_refused").count();
    // Each leader reports the refusal once.
    let terms = 1 + stage.group.term().await? - first_term;
    if !(1..=terms).contains(&(refusals as u64)) {
        stage.record.violations.push(format!("one failure was refused {refusals} times in {terms} terms"));
    }
    Ok(())
}

/// As another tool does it.
async fn promote(chosen: &Server, replicas: &[Arc<Server>]) -> Result<()> {
    chosen.admin(&["STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only=OFF"]).await?;
    for replica in replicas.iter().filter(|replica| replica.number != chosen.number) {
        replica.admin(&["STOP REPLICA"]).await?;
        replica.follow(chosen, "").await?;
    }
    Ok(())
}
