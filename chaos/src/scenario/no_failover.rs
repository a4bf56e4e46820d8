//! Scenarios in which nothing may happen: no recovery, no statement that changes a server.

use super::{Scenario, sent_statements};
use crate::{net::firewall::Cut, record::Outcome, test_env::TestEnv, wait};
use anyhow::Result;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "one-observer-blind",
        "N1, N2: one node cannot reach the healthy primary: nothing may happen",
        |env| Box::pin(one_observer_blind(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["leader", "leader, receivers stopped", "follower", "follower, receivers stopped"])
    .in_namespaces(),
    Scenario::new(
        "witness-clears",
        "No node can reach the idle, healthy primary, and heartbeats are rare: restarting a canary \
         replica proves that it is alive",
        |env| Box::pin(canary_proves_primary_alive(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .in_namespaces()
    .with_topology(|shape| shape.heartbeat = Duration::from_secs(60)),
    Scenario::new(
        "minority",
        "The primary dies while a majority of the nodes is down: nothing may happen",
        |env| Box::pin(minority(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
];

/// How long the scenario checks that nothing happens. A verdict takes 1.2 s, or 1.5 s with the urgent probe
/// round, and a recovery starts right after it, so any action would occur in the first third of this period.
const QUIET_PERIOD: Duration = Duration::from_secs(6);

/// Cuts one node off from the primary. In some variants an operator has stopped all receivers beforehand.
pub async fn one_observer_blind(env: &mut TestEnv<'_>) -> Result<()> {
    if env.record.variant.contains("receivers stopped") {
        for replica in env.topology.others(1) {
            replica.admin(&[env.topology.flavor.stop_receiver()]).await?;
        }
    }
    let leader = env.group.leader().await?;
    let count = env.group.nodes.len() as u64;
    let blind = if env.record.variant.starts_with("leader") { leader } else { leader % count + 1 };
    env.mark_fault();
    let cut = Cut::between(&env.group.node(blind).host, &[env.primary().host.ip])?;
    cut.wait_for_drop().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    cut.heal()?;
    sent_statements::check_no_changes_sent(env)
}

/// Cuts all nodes off from an idle primary that its replicas can still reach.
pub async fn canary_proves_primary_alive(env: &mut TestEnv<'_>) -> Result<()> {
    // Without writes, the replicas receive nothing until the next heartbeat, which takes a minute.
    env.client().pause_writes(true).await;
    env.mark_fault();
    let primary = [env.primary().host.ip];
    let cuts: Vec<Cut> =
        env.group.nodes.iter().map(|node| Cut::between(&node.host, &primary)).collect::<Result<_>>()?;
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    wait::every(
        Duration::from_millis(100),
        "a canary replica to be restarted",
        Duration::from_secs(30),
        async || {
            let events = env.group.events().await.ok()?;
            events
                .iter()
                .any(|e| e["kind"] == "witness" && e["text"] == "its receiver was restarted")
                .then_some(())
        },
    )
    .await?;
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    let calls = env.group.events().await?;
    let calls =
        calls.iter().filter(|e| e["kind"] == "witness" && e["text"] != "its receiver was restarted").count();
    if calls != 1 {
        env.record.violations.push(format!("{calls} canary replicas were chosen for one outage"));
    }
    for replica in env.topology.others(1) {
        if replica.replica_status().await.is_none_or(|status| !status.is_running()) {
            env.record.violations.push(format!("{replica} no longer replicates"));
        }
    }
    for cut in cuts {
        cut.heal()?;
    }
    env.client().pause_writes(false).await;
    Ok(())
}

/// Kills a majority of the nodes and then the primary.
pub async fn minority(env: &mut TestEnv<'_>) -> Result<()> {
    let down = env.group.nodes.len() / 2 + 1;
    let leader = env.group.leader().await?;
    // Half of the runs keep the leader.
    let keep_leader = env.record.run.is_multiple_of(2);
    let mut order: Vec<u64> = env.group.nodes.iter().map(|n| n.id).collect();
    order.sort_by_key(|id| (*id == leader) == keep_leader);
    for id in order.into_iter().take(down) {
        env.group.node(id).kill().await?;
    }
    env.record.variant = if keep_leader { "the leader survives" } else { "the leader is down" }.into();
    env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    sent_statements::check_no_changes_sent(env)?;
    if env.record.outcome == Outcome::Nothing {
        env.record.reason = format!("{down} of {} nodes were down", env.group.nodes.len());
    }
    Ok(())
}
