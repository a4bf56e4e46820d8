//! Network partitions that isolate a datacenter.

use crate::{
    net::{NetHost, firewall::Cut},
    test_env::TestEnv,
};
use anyhow::Result;
use std::net::IpAddr;

/// Cuts the given nodes and servers off from all others. The harness and its clients can still reach all of
/// them.
pub fn isolate(env: &TestEnv<'_>, nodes: &[u64], servers: &[usize]) -> Result<Vec<Cut>> {
    let nodes_of = env.group.nodes.iter().map(|node| (nodes.contains(&node.id), node.host.clone()));
    let servers_of =
        env.topology.servers.iter().map(|server| (servers.contains(&server.number), server.host.clone()));
    let all: Vec<(bool, NetHost)> = nodes_of.chain(servers_of).collect();
    let outside: Vec<IpAddr> = all.iter().filter(|(inside, _)| !inside).map(|(_, host)| host.ip).collect();
    all.iter().filter(|(inside, _)| *inside).map(|(_, host)| Cut::between(host, &outside)).collect()
}
