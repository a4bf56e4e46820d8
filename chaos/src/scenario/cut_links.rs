//! The links between a semi-sync primary and its replicas fail, while the nodes and the client reach every server.

use super::{
    Scenario,
    ackers::{recorded_ackers, wait_until_failover_is_possible},
    harmless_partitions::wait_for_write,
    primary_faults,
    stalls::shorten_failover_delay,
};
use crate::{
    net::firewall::Cut,
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "primary-cut-from-replicas",
        "No replica reaches the primary, whose commits wait: it is fenced and replaced",
        |env| Box::pin(primary_cut_off(env)),
    )
    .in_namespaces()
    .losing_nothing()
    .with_topology(two_ackers),
    Scenario::new(
        "dead-receivers",
        "The replicas' connections carry nothing, and new ones would work: the receivers are restarted",
        |env| Box::pin(dead_receivers(env)),
    )
    .in_namespaces()
    .with_outcomes(&[Outcome::Nothing])
    .with_topology(two_ackers),
    Scenario::new(
        "dead-connection",
        "The primary still counts a replica that is cut off, and then dies: the connection is no stranger's",
        |env| Box::pin(dead_connection(env)),
    )
    .in_namespaces()
    .losing_nothing()
    .with_topology(two_ackers),
];

/// An unknown acker would be on record after this long.
const RECORDED_WITHIN: Duration = Duration::from_secs(4);

fn two_ackers(shape: &mut TopologySpec) {
    shape.enable_semi_sync();
    shape.add_option_per_server("`quorate semi-sync on` sets it", |_| {
        "--loose-rpl-semi-sync-master-wait-point=AFTER_SYNC".into()
    });
    (shape.replicas, shape.second_tier_replicas) = (2, 0);
}

async fn primary_cut_off(env: &mut TestEnv<'_>) -> Result<()> {
    shorten_failover_delay(env).await?;
    let replicas: Vec<_> = env.topology.others(1).iter().map(|replica| replica.host.ip).collect();
    let cut = Cut::between(&env.primary().host, &replicas)?;
    let since = env.mark_fault();
    cut.wait_for_drop().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    cut.heal()
}

async fn dead_receivers(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let ports = "SELECT SUBSTRING_INDEX(HOST,':',-1) FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
    let mut cuts = Vec::new();
    for replica in env.topology.others(1) {
        let of_replica = format!("{ports} AND HOST LIKE '{}:%'", replica.host.ip);
        let port = primary.root(RECOVER_WITHIN).value(&of_replica).await?.context("a dump thread")?;
        cuts.push(Cut::connection(&replica.host, port.parse()?)?);
    }
    env.mark_fault();
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    wait_for_write(env).await?;
    env.assert_no_recovery_for(RECORDED_WITHIN).await?;
    cuts.into_iter().try_for_each(Cut::heal)
}

async fn dead_connection(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(3);
    let cut = Cut::between(&replica.host, &[env.primary().host.ip])?;
    cut.wait_for_drop().await?;
    redial(&replica).await?;
    env.assert_no_recovery_for(RECORDED_WITHIN).await?;
    let ackers = recorded_ackers(env).await?;
    ensure!(ackers.len() == 2, "the record has a stranger: {ackers:?}");
    wait_until_failover_is_possible(env).await?;
    primary_faults::kill_without(env, &[]).await?;
    cut.heal()
}

/// Makes a receiver give up its connection, as its network timeout would after a minute.
async fn redial(replica: &Server) -> Result<()> {
    let flavor = replica.flavor();
    replica.admin(&[flavor.stop_replica(), &flavor.start_replica("")]).await?;
    wait::until("the receiver to dial", RECOVER_WITHIN, async || {
        (!replica.replica_status().await?.is_running()).then_some(())
    })
    .await
}
