//! Network faults while the primary is healthy. No recovery may start, no server may be changed, and clients
//! must keep writing.
//!
//! Codes such as `N3` number the kinds of fault; see the parent module.

use super::{Scenario, datacenters, sent_statements};
use crate::{
    net::firewall::{self, Cut},
    record::Outcome,
    test_env::TestEnv,
    wait,
};
use anyhow::Result;
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "majority-blind",
        "N3: most nodes, or all, cannot reach the healthy primary, its replicas can: nothing may happen",
        |env| Box::pin(majority_blind(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&BLIND_NODE_VARIANTS)
    .in_namespaces(),
    Scenario::new(
        "asymmetric-cut",
        "N4: traffic between nodes and the healthy primary is dropped in one direction: nothing may happen",
        |env| Box::pin(asymmetric(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&DIRECTION_VARIANTS)
    .in_namespaces(),
    Scenario::new(
        "leader-datacenter-cut-off",
        "N7: the leader's datacenter is cut off, and the primary is in another one: nothing may happen",
        |env| Box::pin(leader_datacenter(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .in_namespaces(),
    Scenario::new(
        "lossy-nodes",
        "N11: 30 % of all packets to the nodes are lost: nothing may happen",
        |env| Box::pin(lossy_nodes(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .in_namespaces(),
    Scenario::new(
        "two-datacenters-apart",
        "N12: two datacenters cannot reach each other, but both reach the third, which has the \
         primary: nothing may happen",
        |env| Box::pin(two_datacenters_apart(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["the leader in one", "the leader with the primary"])
    .in_namespaces(),
    Scenario::new(
        "replicas-cut-off",
        "N13: only the replicas are cut off from the primary: semi-sync commits stall, and a \
         short cut causes no failover",
        |env| Box::pin(replicas_cut_off(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["semi-sync", "asynchronous"])
    .in_namespaces(),
    Scenario::new(
        "big-packets-vanish",
        "N15: large packets between nodes and servers are dropped, small ones pass: nothing may happen",
        |env| Box::pin(big_packets_vanish(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["of every server", "of the replicas"])
    .in_namespaces(),
];

/// How long the scenario checks that nothing happens. A verdict takes 1.2 s, and a recovery starts right
/// after it.
const QUIET_PERIOD: Duration = Duration::from_secs(8);
/// The percentage of packets that are dropped.
const LOSS_PERCENT: u32 = 30;
/// The size limit in bytes. A probe of a primary fits, but a replica's status, an inventory or a batch of log
/// entries does not.
const MAX_PACKET_BYTES: u32 = 600;

/// The variants that say which nodes are cut off.
pub const BLIND_NODE_VARIANTS: [&str; 3] =
    ["a majority with the leader", "a majority of followers", "all nodes"];
/// The variants that say which direction is cut, and for which nodes.
pub const DIRECTION_VARIANTS: [&str; 6] = [
    "one node to the primary",
    "the primary to one node",
    "a majority to the primary",
    "the primary to a majority",
    "all nodes to the primary",
    "the primary to all nodes",
];

/// N3: cuts most nodes off from the primary. Clients and replicas can still reach it.
pub async fn majority_blind(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = [env.primary().host.ip];
    let cuts =
        affected_nodes(env).await?.into_iter().map(|id| Cut::between(&env.group.node(id).host, &primary));
    let cuts = cuts.collect::<Result<Vec<_>>>()?;
    expect_no_effect(env, cuts).await
}

/// N4: drops traffic between nodes and the primary in one direction.
pub async fn asymmetric(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = [env.primary().host.ip];
    let inbound = env.record.variant.starts_with("the primary");
    let cut = |id: u64| {
        let place = &env.group.node(id).host;
        if inbound { Cut::from(place, &primary) } else { Cut::to(place, &primary) }
    };
    let cuts = affected_nodes(env).await?.into_iter().map(cut).collect::<Result<Vec<_>>>()?;
    expect_no_effect(env, cuts).await
}

/// N7: isolates the leader's datacenter, which also holds a replica. The primary is in another datacenter.
pub async fn leader_datacenter(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let replica = env.topology.servers.len();
    let cuts = datacenters::isolate(env, &[leader], &[replica])?;
    expect_no_effect(env, cuts).await
}

/// N11: drops some of the packets that are sent to the nodes.
pub async fn lossy_nodes(env: &mut TestEnv<'_>) -> Result<()> {
    let cuts = env.group.nodes.iter().map(|node| Cut::lossy(&node.host, LOSS_PERCENT));
    let cuts = cuts.collect::<Result<Vec<_>>>()?;
    expect_no_effect(env, cuts).await
}

/// N12: cuts two datacenters off from each other. Both can reach the third, which holds the primary.
pub async fn two_datacenters_apart(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let count = env.group.nodes.len() as u64;
    let (here, there) = match env.record.variant.as_str() {
        "the leader in one" => (leader, leader % count + 1),
        _ => (leader % count + 1, (leader + 1) % count + 1),
    };
    let far = [env.group.node(there).host.ip, env.topology.server(3).host.ip];
    let near = [env.group.node(here).host.clone(), env.topology.server(2).host.clone()];
    let cuts = near.iter().map(|place| Cut::between(place, &far)).collect::<Result<Vec<_>>>()?;
    // The two replicas exchange no packets, so only the nodes' filter can be expected to drop any.
    let mut cuts = cuts.into_iter();
    let nodes = cuts.next().into_iter().collect();
    let servers: Vec<Cut> = cuts.collect();
    expect_no_effect(env, nodes).await?;
    firewall::heal(servers)
}

/// N15: drops large packets between nodes and servers, and lets small ones pass.
pub async fn big_packets_vanish(env: &mut TestEnv<'_>) -> Result<()> {
    let servers: Vec<IpAddr> = match env.record.variant.as_str() {
        "of every server" => env.topology.servers.iter().map(|s| s.host.ip).collect(),
        _ => env.topology.others(1).iter().map(|s| s.host.ip).collect(),
    };
    let cuts = env.group.nodes.iter().map(|node| Cut::longer_than(&node.host, &servers, MAX_PACKET_BYTES));
    let cuts = cuts.collect::<Result<Vec<_>>>()?;
    expect_no_effect(env, cuts).await
}

/// N13: cuts only the replicas off from the primary. With semi-sync, no write may be acknowledged meanwhile.
pub async fn replicas_cut_off(env: &mut TestEnv<'_>) -> Result<()> {
    let replicas: Vec<IpAddr> = env.topology.others(1).iter().map(|s| s.host.ip).collect();
    let cut = Cut::between(&env.primary().host, &replicas)?;
    let begun = env.mark_fault();
    cut.wait_for_drop().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    let end = Instant::now();
    cut.heal()?;
    // Receivers that commits wait for are restarted.
    if !env.semi_sync {
        sent_statements::check_no_changes_sent(env)?;
    }
    // Ignore writes whose acknowledgement was already in flight when the filter was installed.
    let from = begun + Duration::from_secs(1);
    let acked = env.client().acks().iter().filter(|ack| ack.sent > from && ack.at < end).count();
    if env.semi_sync && acked > 0 {
        env.record.violations.push(format!("{acked} writes were acknowledged without any acker"));
    }
    wait_for_write(env).await
}

/// Verifies that each filter drops packets, checks that nothing happens, and heals the network.
async fn expect_no_effect(env: &mut TestEnv<'_>, cuts: Vec<Cut>) -> Result<()> {
    env.mark_fault();
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    wait_for_write(env).await?;
    firewall::heal(cuts)?;
    env.group.wait_ready().await?;
    sent_statements::check_no_changes_sent(env)
}

/// Waits until the primary acknowledges a new client write.
pub async fn wait_for_write(env: &mut TestEnv<'_>) -> Result<()> {
    let (now, primary) = (Instant::now(), env.primary);
    wait::until("a write on the primary", Duration::from_secs(30), async || {
        env.client().acks().iter().any(|ack| ack.server == primary && ack.sent > now).then_some(())
    })
    .await
}

/// Returns the ids of the nodes that the variant cuts off.
async fn affected_nodes(env: &TestEnv<'_>) -> Result<Vec<u64>> {
    let leader = env.group.leader().await?;
    let variant = &env.record.variant;
    let mut ids: Vec<u64> = env.group.nodes.iter().map(|node| node.id).collect();
    let leader_first = !variant.contains("followers");
    ids.sort_by_key(|id| (*id == leader) != leader_first);
    let count = match variant.as_str() {
        all if all.contains("all nodes") => ids.len(),
        one if one.contains("one node") => 1,
        _ => ids.len() / 2 + 1,
    };
    Ok(ids.into_iter().take(count).collect())
}
