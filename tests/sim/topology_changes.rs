//! Topology changes that operators request while faults are active. They use a separate random stream, so
//! that seeds without them are unaffected. Regression seeds for which [`is_bare`] holds get none.

use std::time::Duration;

use futures::future::join_all;
use quorate_core::{
    plan::arrange::{
        MoveRequest,
        change_request::{self, ClusterReading},
    },
    refusal::Refusal,
    replicated::Change,
    structure::Cluster,
};
use quorate_daemon::actors::Actors;
use quorate_model::server::{ClusterId, ServerId};

use super::{
    operator::Operation,
    regressions::is_bare,
    rng::Rng,
    scenario::{Kind, Scenario},
};

/// Percentage of storm scenarios that include topology changes.
const STORMS_PERCENT: u64 = 30;
/// Timeout for reading a server's facts.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A requested topology change. Servers are given by their index among the cluster's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyChange {
    /// Move the first server below the second.
    Below(usize, usize),
    /// Make the server a sibling of its source.
    Up(usize),
    /// Put the server's best replica above its other replicas.
    Regroup(usize),
    /// Swap the server with its source.
    Swap(usize),
    /// Move all replicas off the server.
    Drain(usize),
    /// Move the server's former replicas back.
    Return(usize),
}

/// Returns the topology changes to add to a scenario.
pub fn topology_changes(seed: u64, scenario: &Scenario) -> Vec<(u64, Operation)> {
    let mut rng = Rng::new(seed, "wishes");
    let rng = &mut rng;
    let is_bare_seed = is_bare(seed);
    if is_bare_seed || scenario.kind != Kind::Storm || !rng.chance(STORMS_PERCENT) {
        return Vec::new();
    }
    let servers = scenario.servers.len() as u64;
    let mut one = |_| {
        let mut pick_server = || rng.range(0, servers) as usize;
        let (server, other) = (pick_server(), pick_server());
        let change = match rng.range(0, 10) {
            0..=4 => TopologyChange::Below(server, other),
            5 => TopologyChange::Up(server),
            6 => TopologyChange::Regroup(server),
            7 => TopologyChange::Swap(server),
            8 => TopologyChange::Drain(server),
            _ => TopologyChange::Return(server),
        };
        // Leave time, because an operation may wait a minute for a server before it aborts.
        (rng.range(7_000, scenario.faulty_until - 20_000), Operation::Arrange(change))
    };
    (0..8).map(&mut one).collect()
}

/// Plans the operation for a topology change as the API does. Returns `None` if there is nothing to do.
pub async fn plan_change(
    actors: &Actors,
    cluster: &ClusterId,
    change: TopologyChange,
) -> Result<Option<Change>, Refusal> {
    let cluster = actors.context.read(|state| state.find_cluster(&cluster.0).cloned())?;
    let mut reading = ClusterReading::begin(&cluster);
    let read = cluster.members.values().map(|member| async move {
        let facts = actors
            .context
            .within(READ_TIMEOUT, actors.context.ports.servers.read(&member.address))
            .await?
            .ok()?;
        member.identity.matches(&facts.identity).then(|| (member.server.clone(), facts))
    });
    reading.facts = join_all(read).await.into_iter().flatten().collect();
    let request = change_request::ChangeRequest::Edges(to_request(&cluster, change));
    let (start, _) = actors.context.read(|state| change_request::start(state, &reading, &request))?;
    Ok((!start.stages.is_empty()).then(|| Change::StartOperation(Box::new(start))))
}

fn to_request(cluster: &Cluster, change: TopologyChange) -> MoveRequest {
    let members: Vec<&ServerId> = cluster.members.keys().collect();
    let member_at = |at: usize| members[at % members.len()].clone();
    match change {
        TopologyChange::Below(server, target) => {
            MoveRequest::Below { servers: vec![member_at(server)], target: member_at(target) }
        }
        TopologyChange::Up(server) => MoveRequest::Up { servers: vec![member_at(server)] },
        TopologyChange::Regroup(of) => MoveRequest::Regroup { of: member_at(of) },
        TopologyChange::Swap(server) => MoveRequest::Swap { server: member_at(server) },
        TopologyChange::Drain(server) => MoveRequest::Drain { servers: vec![member_at(server)] },
        TopologyChange::Return(server) => MoveRequest::Return { servers: vec![member_at(server)] },
    }
}
