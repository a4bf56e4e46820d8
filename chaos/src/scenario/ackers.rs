//! One of two semi-sync replicas is down or silent, and then the primary dies.

use super::{
    Scenario,
    desired_state::{acknowledges, turn_semi_sync_on},
    harmless_partitions::wait_for_write,
    primary_faults,
    repairs::set_policy,
};
use crate::{
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "acker-down",
        "A semi-sync replica is drained and shut down, or killed: it stops counting as an acker until it returns, \
         and a failover meanwhile loses nothing",
        |env| Box::pin(acker_down(env)),
    )
    .with_variants(&["drained", "killed"])
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "acker-silent",
        "A frozen semi-sync replica blocks failovers until a command or the policy retires it. It stays a member, \
         and acknowledges again when it resumes",
        |env| Box::pin(acker_silent(env)),
    )
    .with_variants(&["command", "policy"])
    .with_topology(|shape| shape.replicas = 2),
];

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the group may take to adjust its record of the ackers.
const PROMPTLY: Duration = Duration::from_secs(10);
/// How long a silent replica is watched to see that it stays in the record. A dead one has left it by then.
const STAYS_RECORDED_FOR: Duration = Duration::from_secs(3);

/// Returns the addresses of the replicas that the group has recorded as ackers.
pub async fn recorded_ackers(env: &TestEnv<'_>) -> Result<BTreeSet<String>> {
    let topology = env.group.json_with_retry(&["topology", &env.primary().address()]).await?;
    Ok(serde_json::from_value(topology["durability"]["ackers"].clone())?)
}

/// Returns the plan of a failover as if the nodes had found the primary dead.
async fn failover_plan(env: &TestEnv<'_>) -> Result<Value> {
    env.group.json(&["failover", &env.primary().address(), "--dry-run", "--waive", "verdict"]).await
}

/// Waits briefly until a dry run shows that a failover would promote a replica.
pub async fn wait_until_failover_is_possible(env: &TestEnv<'_>) -> Result<()> {
    let mut last = String::new();
    let possible = wait::every(POLL_INTERVAL, "a failover plan that is not refused", PROMPTLY, async || {
        let plan = failover_plan(env).await.inspect_err(|error| last = format!("{error:#}")).ok()?;
        last = plan["blocked_by"].to_string();
        (plan["blocked_by"].as_array()?.is_empty() && plan["new_primary"].is_string()).then_some(())
    });
    possible.await.with_context(|| last.clone())
}

async fn wait_until_retired(env: &TestEnv<'_>, replica: &Server) -> Result<()> {
    wait::every(POLL_INTERVAL, &format!("{replica} to leave the record of ackers"), PROMPTLY, async || {
        (!recorded_ackers(env).await.ok()?.contains(&replica.address())).then_some(())
    })
    .await?;
    wait_until_failover_is_possible(env).await
}

async fn wait_until_acknowledging(replica: &Server) -> Result<()> {
    wait::until(&format!("{replica} to acknowledge again"), RECOVER_WITHIN, async || {
        acknowledges(replica).await?.then_some(())
    })
    .await
}

async fn acker_down(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let (replica, is_drained) = (env.topology.server(3), env.record.variant == "drained");
    let address = replica.address();
    take_down(env, &replica, is_drained).await?;

    replica.boot(env.run_dir).await?;
    if is_drained {
        wait::every(POLL_INTERVAL, "`return` to succeed", RECOVER_WITHIN, async || {
            env.group.json(&["return", &address]).await.ok().map(drop)
        })
        .await?;
    }
    wait_until_acknowledging(&replica).await?;
    ensure!(recorded_ackers(env).await?.contains(&address), "{replica} acknowledges before it is recorded");
    wait_until_failover_is_possible(env).await?;

    take_down(env, &replica, is_drained).await?;
    primary_faults::kill_without(env, &[replica.number]).await
}

async fn take_down(env: &mut TestEnv<'_>, replica: &Server, is_drained: bool) -> Result<()> {
    let address = replica.address();
    ensure!(recorded_ackers(env).await?.contains(&address), "{replica} is not recorded as an acker");
    if is_drained {
        env.group.json_with_retry(&["drain", &address, "--for", "1h", "--why", "maintenance"]).await?;
        env.group.long_transactions.resume();
        replica.shut_down().await?;
    } else {
        replica.kill().await?;
    }
    env.log_action(format!("{replica} is down"));
    wait_until_retired(env, replica).await?;
    wait_for_write(env).await
}

async fn acker_silent(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let (replica, has_policy) = (env.topology.server(3), env.record.variant == "policy");
    let address = replica.address();
    let retire = ["retire", &address, "--yes"];
    freeze_until_refused(env, &replica).await?;
    let since = Instant::now();
    while since.elapsed() < STAYS_RECORDED_FOR {
        ensure!(recorded_ackers(env).await?.contains(&address), "the silent {replica} was retired unasked");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    match has_policy {
        true => set_policy(env, "retire_silent_ackers_ms=2000").await?,
        false => drop(env.group.json_with_retry(&retire).await?),
    }
    wait_until_retired(env, &replica).await?;
    let clusters = env.group.json_with_retry(&["clusters"]).await?;
    ensure!(clusters[0]["members"] == 3, "the retired replica is no longer a member: {clusters}");

    replica.signal(Signal::CONT)?;
    wait::every(POLL_INTERVAL, &format!("{replica} to be recorded again"), RECOVER_WITHIN, async || {
        recorded_ackers(env).await.ok()?.contains(&address).then_some(())
    })
    .await?;
    wait_until_acknowledging(&replica).await?;
    wait_until_failover_is_possible(env).await?;

    if has_policy {
        replica.signal(Signal::STOP)?;
    } else {
        freeze_until_refused(env, &replica).await?;
        env.group.json_with_retry(&retire).await?;
    }
    wait_until_retired(env, &replica).await?;
    primary_faults::kill_without(env, &[replica.number]).await
}

async fn freeze_until_refused(env: &mut TestEnv<'_>, replica: &Server) -> Result<()> {
    replica.signal(Signal::STOP)?;
    env.log_action(format!("{replica} is frozen"));
    wait::every(POLL_INTERVAL, "the silent replica to block failovers", RECOVER_WITHIN, async || {
        failover_plan(env).await.ok()?["blocked_by"].to_string().contains("POSSIBLE_DATA_LOSS").then_some(())
    })
    .await
}
