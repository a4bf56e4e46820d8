//! Semi-sync in which only replicas outside the primary's datacenter acknowledge.

use super::{
    Scenario,
    ackers::{recorded_ackers, wait_until_failover_is_possible},
    desired_state::{acknowledges, turn_semi_sync_on_with},
    harmless_partitions::wait_for_write,
    planned::switch_to,
    repairs::{assign_datacenters, set_policy},
};
use crate::{
    client::Workload,
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "remote-ackers",
    "Only replicas outside the primary's datacenter acknowledge, through switchovers and a drain. That datacenter \
     has two of four servers, and its loss costs no write",
    |env| Box::pin(remote_ackers(env)),
)
.with_workload(Workload::NothingLarge, "its switchovers need replicas that keep up")
.with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (3, 0))];

const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn datacenter(server: usize) -> &'static str {
    ["dc1", "dc1", "dc2", "dc3"][server - 1]
}

async fn remote_ackers(env: &mut TestEnv<'_>) -> Result<()> {
    assign_datacenters(env, datacenter).await?;
    // Otherwise Quorate switches back to the lost datacenter while the ackers are checked.
    set_policy(env, "second_step=leave").await?;
    turn_semi_sync_on_with(env, &["--across-datacenters"]).await?;
    check_ackers(env, &[]).await.context("after `semi-sync on`")?;
    switch_over(env, 3).await?;
    drain_primary(env).await?;
    if env.primary != 1 {
        switch_over(env, 1).await?;
    }

    let (first, second, node) = (env.topology.server(1), env.topology.server(2), env.group.node(1));
    env.group.long_transactions.resume();
    wait_for_write(env).await?;
    // The record's times are those of this failover.
    env.record.repointed_ms = None;
    let since = env.mark_fault();
    tokio::try_join!(first.kill(), second.kill(), node.kill())?;
    env.confirm_fault();
    env.await_recovery(&[1, 2], since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);

    env.group.json_with_retry(&["ack", "--cluster", &env.primary().address(), "--comment", "seen"]).await?;

    env.log_action("the datacenter returns");
    node.launch(env.run_dir)?;
    tokio::try_join!(first.boot(env.run_dir), second.boot(env.run_dir))?;
    // A server that died with commits for which no acknowledgement had come cannot replicate again.
    let (primary, mut quarantined) = (env.primary().address(), Vec::new());
    for server in [first, second] {
        let what = format!("{server} to rejoin or be quarantined");
        let is_quarantined = wait::every(POLL_INTERVAL, &what, RECOVER_WITHIN, async || {
            match server.follows(&primary).await {
                true => Some(false),
                false => env.is_quarantined(&server).await.then_some(true),
            }
        });
        quarantined.extend(is_quarantined.await?.then_some(server.number));
    }
    check_ackers(env, &quarantined).await.context("after the datacenter returned")?;
    env.record.reason = format!("quarantined servers: {quarantined:?}");
    let other = if env.primary == 3 { 4 } else { 3 };
    let target = [1, 2].into_iter().find(|number| !quarantined.contains(number)).unwrap_or(other);
    let since = Instant::now();
    env.group
        .json_with_retry(&["switchover", &primary, "--to", &env.topology.server(target).address()])
        .await?;
    env.await_recovery(&quarantined, since).await?;
    check_ackers(env, &quarantined).await.context("after the last switchover")
}

async fn switch_over(env: &mut TestEnv<'_>, to: usize) -> Result<()> {
    switch_to(env, to).await?;
    check_ackers(env, &[]).await.with_context(|| format!("after the switchover to server {to}"))
}

/// Drains the primary, which makes Quorate choose another one, and returns it.
async fn drain_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, since) = (env.primary(), Instant::now());
    let address = old.address();
    env.group.json_with_retry(&["drain", &address, "--for", "1h", "--why", "maintenance"]).await?;
    env.await_recovery(&[], since).await?;
    check_ackers(env, &[old.number]).await.context("after the drain")?;
    wait::every(POLL_INTERVAL, "`return` to succeed", RECOVER_WITHIN, async || {
        env.group.json(&["return", &address]).await.ok().map(drop)
    })
    .await?;
    check_ackers(env, &[]).await.context("after the return")
}

/// Checks that no replica beside the primary acknowledges. Then waits until all other replicas do, except the
/// `excluded` ones, and until the group's record says the same.
async fn check_ackers(env: &TestEnv<'_>, excluded: &[usize]) -> Result<()> {
    let has_failed = matches!(env.record.outcome, Outcome::Failed | Outcome::Refused | Outcome::Cancelled);
    ensure!(!has_failed, "{}", env.record.reason);
    let (local, mut remote): (Vec<_>, Vec<_>) = (env.topology.others(env.primary).into_iter())
        .partition(|replica| datacenter(replica.number) == datacenter(env.primary));
    remote.retain(|replica| !excluded.contains(&replica.number));
    let expected: BTreeSet<String> = remote.iter().map(|replica| replica.address()).collect();
    let mut recorded = BTreeSet::new();
    let what = format!("exactly {expected:?} to acknowledge");
    let settled = wait::every(POLL_INTERVAL, &what, RECOVER_WITHIN, async || {
        for replica in &local {
            if acknowledges(replica).await? {
                return Some(Some(replica.address()));
            }
        }
        for replica in &remote {
            acknowledges(replica).await?.then_some(())?;
        }
        recorded = recorded_ackers(env).await.ok()?;
        (recorded == expected).then_some(None)
    });
    let local_acker = settled.await.with_context(|| format!("the recorded ackers are {recorded:?}"))?;
    ensure!(local_acker.is_none(), "{local_acker:?} acknowledges in the primary's datacenter");
    wait_until_failover_is_possible(env).await
}
