//! Waits for the cluster to settle in scenarios that have several possible outcomes.

use crate::{
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv, millis},
    wait,
};
use anyhow::Result;
use std::time::{Duration, Instant};

/// How long the state must stay unchanged. Another recovery would have started within this time.
const QUIET: Duration = Duration::from_secs(3);
/// The maximum age of the client's last write.
const RECENT: Duration = Duration::from_millis(500);

/// Waits until all recoveries have ended and the client has been writing for a while to the primary that the
/// group reports.
///
/// Sets the run's outcome from the newest recovery, or to `Nothing` if there was none. The run fails if the
/// cluster does not settle.
pub async fn wait_until_settled(env: &mut TestEnv<'_>) -> Result<()> {
    let mut last = String::new();
    let mut seen: Option<(SettledState, Instant)> = None;
    let rest = wait::every(Duration::from_millis(50), "the cluster to settle", RECOVER_WITHIN, async || {
        let now = settled_state(env).await.inspect_err(|why| last = why.clone()).ok();
        match (&seen, now) {
            (Some((before, since)), Some(now)) if *before == now => {
                return (since.elapsed() >= QUIET).then_some(now);
            }
            (_, now) => seen = now.map(|now| (now, Instant::now())),
        }
        None
    })
    .await;
    match rest {
        Ok(rest) => {
            env.primary = rest.primary;
            env.record.outcome = match rest.newest.as_deref() {
                None => Outcome::Nothing,
                Some("succeeded") => Outcome::Recovered,
                Some("cancelled") => Outcome::Cancelled,
                Some(_) => Outcome::Failed,
            };
            env.record.first_write_ms = env.fault_at.and_then(|fault| {
                let first = env.client().first_elsewhere(1, fault)?;
                Some(millis(first.at.saturating_duration_since(fault)))
            });
        }
        Err(error) => {
            env.record.outcome = Outcome::Failed;
            env.record.reason = format!("{}; {error:#}; {last}", env.record.reason);
        }
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SettledState {
    primary: usize,
    recoveries: usize,
    newest: Option<String>,
}

async fn settled_state(env: &TestEnv<'_>) -> Result<SettledState, String> {
    let recoveries = env.group.recoveries().await.map_err(|e| format!("{e:#}"))?;
    if let Some(open) = recoveries.iter().find(|r| r.state == "running") {
        return Err(format!("recovery {} is running", open.id));
    }
    let clusters = env.group.json(&["clusters"]).await.map_err(|e| format!("{e:#}"))?;
    let address = clusters[0]["primary"].as_str().unwrap_or_default().to_owned();
    let named = env.topology.servers.iter().find(|s| s.address() == address);
    let primary = named.ok_or(format!("no server has the primary's address {address}"))?.number;
    let since = Instant::now() - RECENT;
    if !env.client().acks().iter().any(|ack| ack.server == primary && ack.sent > since) {
        return Err(format!("no client writes to server {primary}"));
    }
    let newest = recoveries.first().map(|r| r.state.clone());
    Ok(SettledState { primary, recoveries: recoveries.len(), newest })
}
