//! A primary is frozen, and thawed during its failover or after the failover was aborted. A fence statement
//! may be waiting in its socket buffer and execute when it thaws.

use super::{Scenario, settle::wait_until_settled};
use crate::{
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
    watch::ServerState,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "frozen-undo",
        "The primary is frozen while no replica may be promoted, then thawed: it ends up writable \
         even if a late fence executes",
        |env| Box::pin(undo(env)),
    )
    .with_outcomes(&[Outcome::Cancelled]),
    Scenario::new(
        "frozen-supersede",
        "The primary is frozen while no replica may be promoted, then one may: a new failover \
         supersedes the rollback",
        |env| Box::pin(supersede(env)),
    )
    .with_two_writers(),
    Scenario::new(
        "freeze-into-recovery",
        "M3: the primary is frozen for 2 s or until a recovery begins, and thawed during the recovery",
        |env| Box::pin(freeze_into_recovery(env)),
    )
    .with_outcomes(&[Outcome::Recovered, Outcome::Cancelled, Outcome::Nothing])
    .with_variants(&["for 2 s", "until a recovery began"])
    .with_two_writers(),
];

/// How long the primary stays frozen. This exceeds the 15 s limit of other rollbacks, so a rollback that
/// wrongly abandons the old primary has done so by then.
const FREEZE_DURATION: Duration = Duration::from_secs(17);

/// Freezes the primary for a while and thaws it. Writes must resume on it, and the recovery must end as
/// cancelled.
pub async fn undo(env: &mut TestEnv<'_>) -> Result<()> {
    cause_aborted_failover(env).await?;
    env.assert_no_recovery_for(FREEZE_DURATION).await?;
    let while_frozen = env.group.recoveries().await?;
    if while_frozen.iter().all(|r| r.state != "running") && !no_fence_was_sent(env)? {
        env.record.violations.push("all recoveries have ended although a fence may still execute".into());
    }
    let thawed_at = Instant::now();
    env.primary().signal(Signal::CONT)?;
    let resumed = wait::every(
        Duration::from_millis(50),
        "the recovery to end, the primary to be writable, and writes on it",
        RECOVER_WITHIN,
        async || {
            let recoveries = env.group.recoveries().await.ok()?;
            let ended = recoveries.iter().all(|r| r.state == "cancelled");
            let writable = env.primary().is_read_only().await == Some(false);
            let writes = env.client().acks().iter().any(|a| a.server == 1 && a.at > thawed_at);
            (ended && writable && writes).then_some(())
        },
    )
    .await;
    env.record.outcome = Outcome::Cancelled;
    let was_fenced = env.watch().first(1, ServerState::ReadOnly, thawed_at).is_some();
    env.record.reason =
        if was_fenced { "a fence executed after the thaw and was undone" } else { "no fence executed" }
            .into();
    match resumed {
        // The primary must stay writable: no fence may execute later.
        Ok(()) => check_stays_writable(env).await,
        Err(error) => {
            env.record.violations.push(format!("{error:#}"));
            Ok(())
        }
    }
}

/// Allows promotions again while the failover is being rolled back. The next failover must supersede it.
pub async fn supersede(env: &mut TestEnv<'_>) -> Result<()> {
    let since = cause_aborted_failover(env).await?;
    set_promotion_rules(env, "neutral").await?;
    env.await_recovery(&[1], since).await?;
    let superseded = |r: &crate::group::Recovery| r.state == "cancelled" && r.reason.contains("superseded");
    if env.record.outcome != Outcome::Recovered {
        return env.topology.server(1).signal(Signal::CONT);
    }
    if env.group.recoveries().await?.iter().any(superseded) {
        env.record.reason = "the failover superseded the one that was being rolled back".into();
    } else if no_fence_was_sent(env)? {
        env.record.reason = "no fence could be sent: nothing was left to supersede".into();
    } else {
        env.record.violations.push("no recovery was superseded".into());
    }
    env.old_primary_returns(1, async |env| env.topology.server(1).signal(Signal::CONT).map(|()| None)).await
}

/// M3: freezes the primary for longer than the failure detection time, and thaws it during the failover.
pub async fn freeze_into_recovery(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let begun = Instant::now();
    primary.signal(Signal::STOP)?;
    primary.process().context("no process")?.wait_stopped().await?;
    env.mark_fault_at_last_ack(1, begun);
    env.confirm_fault();
    let during =
        if env.record.variant == "until a recovery began" { wait_recovery_started(env).await } else { None };
    if during.is_none() {
        tokio::time::sleep(Duration::from_secs(2).saturating_sub(begun.elapsed())).await;
    }
    primary.signal(Signal::CONT)?;
    wait_until_settled(env).await
}

/// Waits for a recovery to begin. Returns `None` if none begins in time, which is not a failure.
async fn wait_recovery_started(env: &TestEnv<'_>) -> Option<()> {
    wait::every(Duration::from_millis(10), "a recovery", Duration::from_secs(10), async || {
        let recoveries = env.group.recoveries().await.ok()?;
        (!recoveries.is_empty()).then_some(())
    })
    .await
    .ok()
}

/// Freezes the primary while no replica may be promoted, and waits until the group reports the outcome of the
/// fence as unknown.
async fn cause_aborted_failover(env: &mut TestEnv<'_>) -> Result<Instant> {
    set_promotion_rules(env, "must_not").await?;
    let primary = env.primary();
    let address = primary.address();
    let since = env.mark_fault();
    primary.signal(Signal::STOP)?;
    primary.process().context("no process")?.wait_stopped().await?;
    env.confirm_fault();
    wait::every(
        Duration::from_millis(50),
        "the primary to be shown as fence unknown",
        RECOVER_WITHIN,
        async || {
            let cluster = env.group.json(&["topology", &address]).await.ok()?;
            let root = cluster["tree"].as_array()?.iter().find(|m| m["address"] == address.as_str())?;
            (root["fence_unknown"] == true).then_some(())
        },
    )
    .await?;
    Ok(since)
}

/// Returns whether no node could send a fence. This happens when every node stalled on a busy machine,
/// dropped its session to the frozen server and could not reconnect. No fence can execute later, so the
/// recovery ends without waiting.
fn no_fence_was_sent(env: &TestEnv<'_>) -> Result<bool> {
    let mut logs = String::new();
    for node in &env.group.nodes {
        logs += &std::fs::read_to_string(node.log()).context("reading a node's log")?;
    }
    Ok(all_refused(&logs))
}

/// Returns whether the logs show at least one fence attempt by a recovery, and all attempts were refused
/// before being sent.
fn all_refused(logs: &str) -> bool {
    // Pending fences log a similar message; only the promotion's driver sends the fences of a recovery.
    let attempts = logs.lines().filter(|line| line.contains("driver::promotion: fence "));
    let ends: Vec<&str> = attempts.filter_map(|line| line.split_once(" end=")).map(|(_, end)| end).collect();
    !ends.is_empty() && ends.iter().all(|end| end.starts_with("refused"))
}

async fn set_promotion_rules(env: &TestEnv<'_>, rule: &str) -> Result<()> {
    for replica in env.topology.others(1) {
        env.group.json(&["promotion-rule", &replica.address(), rule]).await?;
    }
    Ok(())
}

async fn check_stays_writable(env: &mut TestEnv<'_>) -> Result<()> {
    let since = Instant::now();
    // There is no event to wait for. This covers three probes of the primary and the retry interval of
    // pending fences.
    tokio::time::sleep(Duration::from_secs(3)).await;
    if env.watch().first(1, ServerState::ReadOnly, since).is_some() {
        env.record.violations.push("the primary became read-only after the recovery had ended".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_refused_is_false_if_any_fence_was_sent() {
        let log_line = |end: &str| {
            format!(
                "INFO quorate::daemon::driver::promotion: fence attempt on the old primary finished node=1 step=fence on h:1 end={end}\n"
            )
        };
        let refused = log_line("refused: cannot connect to h:1: no greeting within 999 ms");
        assert!(all_refused(&refused.repeat(3)));
        assert!(!all_refused(&(refused.clone() + &log_line("unknown: no answer"))));
        assert!(!all_refused(&(refused + &log_line("done"))));
        assert!(!all_refused(
            "INFO quorate::daemon::driver::promotion: recovery recovery=28 from=New to=Revoke"
        ));
    }
}
