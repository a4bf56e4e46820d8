//! Scenarios in which nothing may happen: no recovery, no statement that changes a server.

use super::{Scenario, sent_statements};
use crate::{net::firewall::Cut, record::Outcome, test_env::TestEnv, wait};
use anyhow::Result;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "one-observer-blind",
        "N1, N2: one node cannot reach the healthy primary: nothing may happen",
        |stage| Box::pin(one_observer_blind(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["leader", "leader, receivers stopped", "follower", "follower, receivers stopped"])
    .in_namespaces(),
    Scenario::new(
        "witness-clears",
        "No node can reach the idle, healthy primary, and heartbeats are rare: restarting a canary \
         replica proves that it is alive",
        |stage| Box::pin(canary_proves_primary_alive(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .in_namespaces()
    .with_topology(|shape| shape.heartbeat = Duration::from_secs(60)),
    Scenario::new(
        "minority",
        "The primary dies while a majority of the nodes is down: nothing may happen",
        |stage| Box::pin(minority(stage)),
    )
    .with_outcomes(&[Outcome::Nothing]),
];

/// How long the scenario checks that nothing happens. A verdict takes 1.2 s, or 1.5 s with the urgent probe
/// round, and a recovery starts right after it, so any action would occur in the first third of this period.
const QUIET_PERIOD: Duration = Duration::from_secs(6);

/// Cuts one node off from the primary. In some variants an operator has stopped all receivers beforehand.
pub async fn one_observer_blind(stage: &mut TestEnv<'_>) -> Result<()> {
    if stage.record.variant.contains("receivers stopped") {
        for replica in stage.topology.others(1) {
            replica.admin(&[stage.topology.flavor.stop_receiver()]).await?;
        }
    }
    let leader = stage.group.leader().await?;
    let count = stage.group.nodes.len() as u64;
    let blind = if stage.record.variant.starts_with("leader") { leader } else { leader % count + 1 };
    stage.mark_fault();
    let cut = Cut::between(&stage.group.node(blind).place, &[stage.primary().place.ip])?;
    cut.wait_hit().await?;
    stage.fault_is_in_place();
    stage.await_nothing(QUIET_PERIOD).await?;
    cut.heal()?;
    sent_statements::check_no_changes_sent(stage)
}

/// Cuts all nodes off from an idle primary that its replicas can still reach.
pub async fn canary_proves_primary_alive(stage: &mut TestEnv<'_>) -> Result<()> {
    // Without writes, the replicas receive nothing until the next heartbeat, which takes a minute.
    stage.client().rest(true);
    stage.mark_fault();
    let primary = [stage.primary().place.ip];
    let cuts: Vec<Cut> =
        stage.group.nodes.iter().map(|node| Cut::between(&node.place, &primary)).collect::<Result<_>>()?;
    for cut in &cuts {
        cut.wait_hit().await?;
    }
    stage.fault_is_in_place();
    wait::every(
        Duration::from_millis(100),
        "a canary replica to be restarted",
        Duration::from_secs(30),
        async || {
            let events = stage.group.events().await.ok()?;
            events
                .iter()
                .any(|e| e["kind"] == "witness" && e["text"] == "its receiver was restarted")
                .then_some(())
        },
    )
    .await?;
    stage.await_nothing(QUIET_PERIOD).await?;
    let calls = stage.group.events().await?;
    let calls =
        calls.iter().filter(|e| e["kind"] == "witness" && e["text"] != "its receiver was restarted").count();
    if calls != 1 {
        stage.record.violations.push(format!("{calls} canary replicas were chosen for one outage"));
    }
    for replica in stage.topology.others(1) {
        if replica.replica_status().await.is_none_or(|status| !status.is_running()) {
            stage.record.violations.push(format!("{replica} no longer replicates"));
        }
    }
    for cut in cuts {
        cut.heal()?;
    }
    stage.client().rest(false);
    Ok(())
}

/// Kills a majority of the nodes and then the primary.
pub async fn minority(stage: &mut TestEnv<'_>) -> Result<()> {
    let down = stage.group.nodes.len() / 2 + 1;
    let leader = stage.group.leader().await?;
    // Half of the runs keep the leader.
    let keep_leader = stage.record.run.is_multiple_of(2);
    let mut order: Vec<u64> = stage.group.nodes.iter().map(|n| n.id).collect();
    order.sort_by_key(|id| (*id == leader) == keep_leader);
    for id in order.into_iter().take(down) {
        stage.group.node(id).kill().await?;
    }
    stage.record.variant = if keep_leader { "the leader survives" } else { "the leader is down" }.into();
    stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_nothing(QUIET_PERIOD).await?;
    sent_statements::check_no_changes_sent(stage)?;
    if stage.record.outcome == Outcome::Nothing {
        stage.record.reason = format!("{down} of {} nodes were down", stage.group.nodes.len());
    }
    Ok(())
}
