//! Network partitions that separate the primary from the group, or the nodes from each other. A failover must
//! follow if a majority cannot reach the primary for long enough, and the old primary must be fenced when it
//! returns.
//!
//! Codes such as `N5` number the kinds of fault; see the parent module.

use super::{Scenario, datacenters, harmless_partitions};
use crate::{
    net::firewall::{self, Cut},
    record::Outcome,
    test_env::TestEnv,
};
use anyhow::Result;
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "nodes-half-apart",
        "N5: traffic between two nodes is dropped in one or both directions, and the primary dies",
        |env| Box::pin(nodes_half_apart(env)),
    )
    .with_variants(&[
        "a follower does not hear the leader",
        "the leader does not hear a follower",
        "leader and follower apart",
        "two followers apart",
    ])
    .in_namespaces(),
    Scenario::new(
        "primary-datacenter-cut-off",
        "N6, N8: the primary's datacenter is cut off, with clients, a replica and a node, perhaps the leader",
        |env| Box::pin(primary_datacenter(env)),
    )
    .with_variants(&["with a follower", "with the leader"])
    .in_namespaces()
    .with_two_writers(),
    Scenario::new(
        "flapping-link",
        "N10: the primary's link is down for 1 s in every 2 s: nothing may happen",
        |env| Box::pin(flapping_short(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .in_namespaces(),
    Scenario::new(
        "flapping-link-long",
        "N10: the primary's link is down for 4 s in every 5 s: exactly one failover",
        |env| Box::pin(flapping_long(env)),
    )
    .in_namespaces()
    .with_two_writers(),
    Scenario::new(
        "clients-only",
        "N13: only clients can reach the primary: it is replaced, and with semi-sync it acknowledges \
         no write meanwhile",
        |env| Box::pin(clients_only(env)),
    )
    .with_variants(&["semi-sync", "asynchronous"])
    .in_namespaces()
    .with_two_writers(),
    Scenario::new(
        "nodes-apart",
        "N14: all nodes are cut off from each other: nothing may happen until they reconnect, even \
         if the primary dies",
        |env| Box::pin(nodes_apart(env)),
    )
    .in_namespaces(),
];

/// How long the scenario checks that nothing happens.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// A link outage that is longer than the failure detection time.
const LONG_OUTAGE: Duration = Duration::from_secs(4);
/// How long the link is up between long outages.
const UPTIME: Duration = Duration::from_secs(1);
/// A link outage that is shorter than the failure detection time.
const SHORT_OUTAGE: Duration = Duration::from_secs(1);

/// N6, N8: isolates the primary's datacenter, which also holds a replica and a node. Clients can reach both
/// sides.
pub async fn primary_datacenter(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let count = env.group.nodes.len() as u64;
    let node = if env.record.variant == "with the leader" { leader } else { leader % count + 1 };
    let replica = env.topology.servers.len();
    let cuts = datacenters::isolate(env, &[node], &[1, replica])?;
    env.cut_off.push(replica);
    let since = env.mark_fault();
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    env.await_recovery(&[1, replica], since).await?;
    heal_partition(env, cuts).await
}

/// N13: cuts the primary off from all nodes and replicas, but not from clients.
pub async fn clients_only(env: &mut TestEnv<'_>) -> Result<()> {
    let nodes = env.group.nodes.iter().map(|node| node.host.ip);
    let others: Vec<IpAddr> = nodes.chain(env.topology.others(1).iter().map(|s| s.host.ip)).collect();
    let cut = Cut::between(&env.primary().host, &others)?;
    let since = env.mark_fault();
    cut.wait_for_drop().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    heal_partition(env, vec![cut]).await
}

/// N5: drops traffic between two nodes, in one or both directions, and kills the primary.
pub async fn nodes_half_apart(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let count = env.group.nodes.len() as u64;
    let (one, other) = (leader % count + 1, (leader + 1) % count + 1);
    let (leading, first) = (env.group.node(leader), env.group.node(one));
    let cut = match env.record.variant.as_str() {
        "a follower does not hear the leader" => Cut::from(&first.host, &[leading.host.ip])?,
        "the leader does not hear a follower" => Cut::to(&first.host, &[leading.host.ip])?,
        "leader and follower apart" => Cut::between(&first.host, &[leading.host.ip])?,
        // Followers exchange no messages until there is an election.
        _ => Cut::between(&first.host, &[env.group.node(other).host.ip])?,
    };
    let quiet = env.record.variant == "two followers apart";
    if !quiet {
        cut.wait_for_drop().await?;
    }
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.await_recovery(&[1], since).await?;
    // By now the requests that nodes exchange in a recovery (fence, GTID watermarks) have hit the packet
    // filter.
    cut.wait_for_drop().await?;
    env.confirm_fault();
    cut.heal()?;
    env.group.wait_ready().await
}

/// N14: cuts all nodes off from each other. Until they reconnect, they must neither touch a live primary nor
/// replace a dead one.
pub async fn nodes_apart(env: &mut TestEnv<'_>) -> Result<()> {
    let mut cuts = Vec::new();
    for node in &env.group.nodes {
        let others: Vec<IpAddr> =
            env.group.nodes.iter().filter(|n| n.id != node.id).map(|n| n.host.ip).collect();
        cuts.push(Cut::between(&node.host, &others)?);
    }
    env.mark_fault();
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    harmless_partitions::wait_for_write(env).await?;
    super::sent_statements::check_no_changes_sent(env)?;
    env.primary().kill().await?;
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    if env.record.outcome != Outcome::Nothing {
        return firewall::heal(cuts);
    }
    super::sent_statements::check_no_changes_sent(env)?;
    let since = env.mark_fault();
    firewall::heal(cuts)?;
    env.await_recovery(&[1], since).await
}

/// N10: repeats outages that are shorter than the failure detection time. Nothing may happen.
pub async fn flapping_short(env: &mut TestEnv<'_>) -> Result<()> {
    flap(env, SHORT_OUTAGE, SHORT_OUTAGE, 12).await?;
    env.assert_no_recovery_for(Duration::from_secs(2)).await?;
    harmless_partitions::wait_for_write(env).await?;
    super::sent_statements::check_no_changes_sent(env)
}

/// N10: repeats outages that are longer than the failure detection time. The primary must be replaced exactly
/// once, although its link keeps flapping.
pub async fn flapping_long(env: &mut TestEnv<'_>) -> Result<()> {
    let since = flap(env, LONG_OUTAGE, UPTIME, 5).await?;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let promotions = env.group.recoveries().await?.iter().filter(|r| r.state == "succeeded").count();
    if promotions != 1 {
        env.record.violations.push(format!("one flapping link caused {promotions} promotions"));
    }
    env.old_primary_returns(1, async |_| Ok(None)).await
}

/// Takes the primary's link down and up repeatedly, verifying each time that packets were dropped. Returns
/// the start time.
async fn flap(env: &mut TestEnv<'_>, down: Duration, up: Duration, times: usize) -> Result<Instant> {
    let since = env.mark_fault();
    for _ in 0..times {
        let cut = Cut::isolate(&env.topology.server(1).host)?;
        tokio::time::sleep(down).await;
        cut.wait_for_drop().await?;
        cut.heal()?;
        tokio::time::sleep(up).await;
    }
    env.confirm_fault();
    Ok(since)
}

/// Heals the partition and, after a failover, checks how the old primary is handled.
async fn heal_partition(env: &mut TestEnv<'_>, cuts: Vec<Cut>) -> Result<()> {
    if env.record.outcome != Outcome::Recovered {
        return firewall::heal(cuts);
    }
    env.old_primary_returns(1, async |_| firewall::heal(cuts).map(|()| Some(Instant::now()))).await?;
    env.group.wait_ready().await
}
