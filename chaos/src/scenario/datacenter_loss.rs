//! The loss of a whole datacenter that holds the Raft leader and most primaries.
//!
//! There are three datacenters, and each semi-sync cluster has one server in each. The nodes are dealt out in
//! turn, so the first datacenter has one of three nodes, or two of five. It also has the primaries of all
//! clusters but the last, which loses only a replica. Apart from the servers' datacenters, the policy is the
//! default.

use super::Scenario;
use crate::{
    client::Workload,
    gather,
    harness_error::HarnessError,
    net::firewall::Cut,
    node::Node,
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv, millis},
    topology::TopologySpec,
    wait,
};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    in_three_datacenters(Scenario::new(
        "datacenter-killed",
        "All processes in the datacenter with the leader and most primaries are killed, and later restarted",
        |env| Box::pin(killed(env)),
    )),
    in_three_datacenters(Scenario::new(
        "datacenter-partitioned",
        "N6: the datacenter with the leader and most primaries is silently cut off from everything else",
        |env| Box::pin(partitioned(env, false)),
    )),
    in_three_datacenters(Scenario::new(
        "datacenter-split-clients",
        "N8: the datacenter with the leader and most primaries is cut off, and clients keep writing to both sides",
        |env| Box::pin(partitioned(env, true)),
    ))
    .with_two_writers(),
];

const DATACENTERS: usize = 3;
/// The datacenter that is lost.
const LOST: usize = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const fn in_three_datacenters(scenario: Scenario) -> Scenario {
    scenario
        .across_datacenters()
        .with_workload(Workload::NothingLarge, "the harness itself forwards every packet between datacenters")
        .with_topology(one_server_each)
        .before_discovery(|env| Box::pin(place(env)))
}

fn one_server_each(shape: &mut TopologySpec) {
    (shape.replicas, shape.second_tier_replicas) = (DATACENTERS - 1, 0);
    shape.settings.semi_sync = Some(1);
}

/// Returns each node with its datacenter, from 1.
fn nodes(env: &TestEnv<'_>) -> Vec<(Arc<Node>, usize)> {
    env.group.nodes.iter().enumerate().map(|(index, node)| (node.clone(), 1 + index % DATACENTERS)).collect()
}

/// Returns each server with its datacenter, from 1. The first cluster must be the current one.
fn servers(env: &TestEnv<'_>) -> Vec<(Arc<Server>, usize)> {
    let mut all = Vec::new();
    for (index, topology) in env.topologies().enumerate() {
        let shift = usize::from(index + 1 == env.cluster_count());
        let datacenter = |server: &Server| 1 + (server.number - 1 + shift) % DATACENTERS;
        all.extend(topology.servers.iter().map(|server| (server.clone(), datacenter(server))));
    }
    all
}

/// Returns the nodes or servers that are in the lost datacenter.
fn lost<T>(placed: Vec<(T, usize)>) -> Vec<T> {
    placed.into_iter().filter(|(_, datacenter)| *datacenter == LOST).map(|(item, _)| item).collect()
}

/// Makes the datacenters known to the network and to the group.
async fn place(env: &mut TestEnv<'_>) -> Result<()> {
    if 2 * lost(nodes(env)).len() >= env.voters {
        let why = format!("{} nodes have no majority without the first datacenter", env.voters);
        return Err(HarnessError::Skipped(why).into());
    }
    for (node, datacenter) in nodes(env) {
        env.net.place(&node.host, datacenter);
    }
    let mut policy = Map::new();
    for (server, datacenter) in servers(env) {
        env.net.place(&server.host, datacenter);
        policy.insert(server.address(), format!("dc{datacenter}").into());
    }
    env.group.json_with_retry(&["policy", "set", &format!("datacenters={}", Value::Object(policy))]).await?;
    Ok(())
}

async fn move_leader_to_lost_datacenter(env: &TestEnv<'_>) -> Result<()> {
    let ids: Vec<u64> = lost(nodes(env)).iter().map(|node| node.id).collect();
    wait::every(POLL_INTERVAL, "a leader in the first datacenter", RECOVER_WITHIN, async || {
        if ids.contains(&env.group.leader().await.ok()?) {
            return Some(());
        }
        let _ = env.group.json(&["nodes", "transfer-leader", &ids[0].to_string()]).await;
        None
    })
    .await
}

/// Kills the datacenter's processes. Its hosts stay up, so connections to it are refused.
async fn killed(env: &mut TestEnv<'_>) -> Result<()> {
    move_leader_to_lost_datacenter(env).await?;
    let (nodes, servers) = (lost(nodes(env)), lost(servers(env)));
    let since = env.mark_fault();
    let processes =
        nodes.iter().map(|node| node.process()).chain(servers.iter().map(|server| server.process()));
    let processes: Vec<_> = processes.flatten().collect();
    processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
    for process in &processes {
        process.wait_end(RECOVER_WITHIN).await?;
    }
    env.confirm_fault();
    if !await_failovers(env, since).await? {
        return Ok(());
    }
    env.log_action("the datacenter returns");
    nodes.iter().try_for_each(|node| node.launch(env.run_dir))?;
    servers.iter().try_for_each(|server| server.launch(env.run_dir))?;
    await_return(env).await
}

/// Drops all packets to and from the datacenter. Unless `clients_reach_both` is set, that includes those of
/// the clients, which then return only when the old primaries are fenced, like applications that follow the
/// published primary.
async fn partitioned(env: &mut TestEnv<'_>, clients_reach_both: bool) -> Result<()> {
    move_leader_to_lost_datacenter(env).await?;
    let (nodes, servers) = (lost(nodes(env)), lost(servers(env)));
    let server_ips: Vec<IpAddr> = servers.iter().map(|server| server.host.ip).collect();
    let all_ips: Vec<IpAddr> = nodes.iter().map(|node| node.host.ip).chain(server_ips.clone()).collect();
    let clients_cut = (!clients_reach_both).then(|| Cut::from_clients(&server_ips)).transpose()?;
    let cut = Cut::around(&all_ips)?;
    let since = env.mark_fault();
    nodes.iter().for_each(|node| node.leave());
    cut.wait_for_drop().await?;
    env.confirm_fault();
    if !await_failovers(env, since).await? {
        return Ok(());
    }
    env.log_action("the datacenter returns");
    cut.heal()?;
    nodes.iter().for_each(|node| node.come_back());
    for server in &servers {
        wait::every(POLL_INTERVAL, &format!("{server} to be read-only"), RECOVER_WITHIN, async || {
            server.is_read_only().await?.then_some(())
        })
        .await?;
    }
    clients_cut.map(Cut::heal).transpose()?;
    await_return(env).await
}

/// Waits until every cluster takes writes without the lost datacenter, and returns whether they all do. The
/// record gets the times of the slowest failover.
async fn await_failovers(env: &mut TestEnv<'_>, since: Instant) -> Result<bool> {
    let (mut writable_at, mut written_at) = (since, since);
    for _ in 1..env.cluster_count() {
        env.await_recovery(&[1], since).await?;
        if env.record.outcome != Outcome::Recovered {
            return Ok(false);
        }
        let written = env.client().first_elsewhere(1, since).map_or(since, |ack| ack.at);
        let writable = env.watch().first_writable_elsewhere(1, since).map_or(written, |change| change.at);
        (writable_at, written_at) = (writable_at.max(writable.min(written)), written_at.max(written));
        env.next_cluster();
    }
    env.record.writable_ms = Some(millis(writable_at - since));
    env.record.first_write_ms = Some(millis(written_at - since));
    env.record.repointed_ms = None;
    let now = Instant::now();
    wait::until("a write to the primary that was not lost", RECOVER_WITHIN, async || {
        env.client().acks().iter().any(|ack| ack.server == 1 && ack.sent > now).then_some(())
    })
    .await?;
    env.next_cluster();
    Ok(true)
}

/// Waits until the nodes and servers of the datacenter have rejoined, and checks that nothing else failed
/// over meanwhile.
async fn await_return(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.wait_ready().await?;
    let mut quarantined = 0;
    for _ in 0..env.cluster_count() {
        quarantined += usize::from(await_members(env).await?);
        env.next_cluster();
    }
    let (affected, recoveries) = (env.cluster_count() - 1, env.group.recoveries().await?);
    if recoveries.len() != affected {
        let states: Vec<String> = recoveries.iter().map(|r| format!("{} {}", r.state, r.reason)).collect();
        env.record
            .violations
            .push(format!("{affected} primaries were lost, but the recoveries are {states:?}"));
    }
    env.record.reason = format!(
        "{affected} failovers; old primaries: {} rejoined, {quarantined} quarantined",
        affected - quarantined
    );
    Ok(())
}

/// Waits until all members of the current cluster replicate from its primary and have caught up. Returns
/// whether the old primary was quarantined instead, which is allowed only if it holds writes that the new
/// primary lacks. The check `lost-writes` then shows that none of them was acknowledged.
async fn await_members(env: &TestEnv<'_>) -> Result<bool> {
    let (primary, old) = (env.primary(), env.topology.server(1));
    let mut replicas = env.topology.others(primary.number);
    let is_quarantined = primary.number != old.number
        && wait::every(
            POLL_INTERVAL,
            &format!("{old} to rejoin or be quarantined"),
            RECOVER_WITHIN,
            async || match old.replica_status().await {
                Some(status) if status.source == primary.address() && status.is_running() => Some(false),
                _ => env.is_quarantined(&old).await.then_some(true),
            },
        )
        .await?;
    if is_quarantined {
        let (commits, rows) = (gather::commits(&env.topology)?, gather::ids(&primary).await?);
        let has_diverged =
            commits.iter().any(|commit| commit.server == old.number && !rows.contains(&commit.id));
        let has_diverged =
            has_diverged || !gather::ddl_ids(&old).await?.is_subset(&gather::ddl_ids(&primary).await?);
        ensure!(has_diverged, "{old} was quarantined, although {primary} has all its writes");
        replicas.retain(|replica| replica.number != old.number);
    }
    for replica in &replicas {
        env.topology.wait_follows(replica, &primary, RECOVER_WITHIN).await?;
    }
    let last_write = env.client().acks().iter().rfind(|ack| ack.server == primary.number).map(|ack| ack.id);
    for replica in &replicas {
        wait::every(POLL_INTERVAL, &format!("{replica} to catch up"), RECOVER_WITHIN, async || {
            gather::ids(replica).await.ok()?.contains(&last_write?).then_some(())
        })
        .await?;
    }
    Ok(is_quarantined)
}
