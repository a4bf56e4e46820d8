//! Scenarios with several clusters that fail at once. Their primaries are in datacenter 0, which has no node.

use quorate_model::policy::Policy;

use super::{
    fault::{Fault, NodeSelector, PlannedFault, ServerSelector, When},
    fleet::Kill,
    generate::WARM_UP_MS,
    rng::Rng,
    scenario::{Kind, Scenario, ServerPlan},
};

/// The servers of a cluster: a primary and two replicas.
const CLUSTER_SIZE: usize = 3;

/// Replaces the servers, the limits and the faults of a scenario.
pub fn scenario(seed: u64, mut base: Scenario) -> Scenario {
    let rng = &mut Rng::new(seed, "fleet");
    let clusters = rng.range(3, 6) as usize;
    let server = |at: usize| ServerPlan {
        datacenter: (at % CLUSTER_SIZE) as u8,
        source: (!at.is_multiple_of(CLUSTER_SIZE)).then_some(at - at % CLUSTER_SIZE),
        apply_ms: 0,
        read_only: true,
        sync_binlog: 1,
        ..base.servers[0].clone()
    };
    let servers: Vec<ServerPlan> = (0..clusters * CLUSTER_SIZE).map(server).collect();
    base.nodes.truncate(3);
    base.nodes.iter_mut().zip(1..).for_each(|(node, datacenter)| node.datacenter = datacenter);
    let policy = Policy {
        recoveries_at_once: rng.range(1, 3) as _,
        breaker_recoveries: rng.range(1, 4) as u32,
        breaker_window_ms: *rng.pick(&[8_000, 20_000]),
        breaker_datacenters: Some(rng.range(0, 2) as u32),
        allow_known_loss: true,
        rejoin: true,
        ..base.policy.clone()
    };
    let faults = faults(clusters, rng);
    Scenario {
        kind: Kind::Fleet,
        servers,
        semi_sync: None,
        policy,
        faults,
        clients: vec![600; clusters],
        ..base
    }
}

fn faults(clusters: usize, rng: &mut Rng) -> Vec<PlannedFault> {
    let (at, for_ms) = (WARM_UP_MS + rng.range(3_000, 8_000), rng.range(15_000, 45_000));
    let planned = |at, fault| PlannedFault { when: When::At(at), for_ms, fault };
    let servers =
        || (0..clusters * CLUSTER_SIZE).partition::<Vec<_>, _>(|at| at.is_multiple_of(CLUSTER_SIZE));
    let (primaries, replicas) = servers();
    let primaries = primaries.into_iter().map(ServerSelector::Server);
    let mut faults: Vec<PlannedFault> = match rng.range(0, 3) {
        0 => primaries.map(|primary| planned(at, Fault::KillServer(primary, Kill::Process))).collect(),
        1 => vec![planned(at, Fault::CutDatacenter(0))],
        // Only the nodes are cut off, and no replica could tell.
        _ => {
            let stopped = replicas
                .into_iter()
                .map(|no| planned(at - 2_500, Fault::StopReceiver(ServerSelector::Server(no))));
            let nodes = [NodeSelector::Leader, NodeSelector::Other(0), NodeSelector::Other(1)];
            let cuts = primaries
                .flat_map(|primary| nodes.map(|node| planned(at, Fault::CutNodeServer(node, primary))));
            stopped.chain(cuts).collect()
        }
    };
    if rng.chance(50) {
        let (when, fault) = (When::At(at + rng.range(1, 3_000)), Fault::KillNode(NodeSelector::Leader));
        faults.push(PlannedFault { when, for_ms: rng.range(1_000, 10_000), fault });
    }
    faults
}
