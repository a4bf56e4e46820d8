//! Scenarios in which hosts of the recommended setup reboot or lose power. The policy is the default one, no operator
//! acts, and clients that time out and reconnect fill a primary whose commits wait.

use quorate_model::policy::Policy;

use super::{
    config_files::SemiSyncLines,
    fault::{Fault, NodeSelector, PlannedFault, ServerSelector, When},
    fleet::Kill,
    generate::WARM_UP_MS,
    rng::Rng,
    scenario::{Kind, Scenario, ServerPlan},
};

/// The time from the start of one incident to the next.
const INCIDENT_MS: u64 = 45_000;
const INCIDENTS: u64 = 2;

/// Replaces the servers, the policy, the faults and the requests of `base`.
pub fn scenario(seed: u64, base: Scenario) -> Scenario {
    let rng = &mut Rng::new(seed, "reboots");
    let server = |at: usize| ServerPlan {
        datacenter: 0,
        source: (at > 0).then_some(0),
        apply_ms: 0,
        read_only: true,
        semi_sync_lines: SemiSyncLines::Absent,
        sync_binlog: 1,
    };
    let servers: Vec<ServerPlan> = (0..*rng.pick(&[2, 3, 3, 4])).map(server).collect();
    let starts = (0..INCIDENTS).map(|number| WARM_UP_MS + 2_000 + number * INCIDENT_MS);
    let faults = starts.flat_map(|at| incident(rng, at, servers.len(), base.nodes.len() as u64)).collect();
    let faulty_until = WARM_UP_MS + INCIDENTS * INCIDENT_MS;
    Scenario {
        kind: Kind::Reboots,
        servers,
        semi_sync: Some(1),
        max_connections: 30,
        connect_retry_s: *rng.pick(&[1, 60]),
        skips_replica_start: rng.chance(25),
        policy: Policy { heartbeat_ms: *rng.pick(&[500, 30_000]), ..Policy::default() },
        faults,
        operations: Vec::new(),
        clients: vec![600; 8],
        faulty_until,
        end: faulty_until + base.end - base.faulty_until,
        ..base
    }
}

/// Takes some of the primary, its replicas and all nodes down within a second.
fn incident(rng: &mut Rng, at: u64, servers: usize, nodes: u64) -> Vec<PlannedFault> {
    let (has_primary, replicas, has_nodes) = *rng.pick(&[
        (true, 0, false),
        (true, 0, true),
        (true, 1, false),
        (true, servers - 1, false),
        (true, servers - 1, true),
        (false, servers - 1, false),
        (false, servers - 1, true),
    ]);
    let (how, down_ms) = (rng.range(0, 3), *rng.pick(&[1_000, 5_000, 15_000]));
    let stop = |server| match how {
        0 => Fault::KillServer(server, Kill::Process),
        1 => Fault::KillServer(server, Kill::Machine),
        _ => Fault::ShutDown(server),
    };
    let replicas = (0..replicas).map(ServerSelector::Other);
    let servers = has_primary.then_some(ServerSelector::Primary).into_iter().chain(replicas).map(stop);
    let nodes = (1..=nodes).filter(|_| has_nodes).map(|id| Fault::KillNode(NodeSelector::Node(id)));
    let plan = |fault| PlannedFault {
        when: When::At(at + rng.range(0, 1_000)),
        for_ms: down_ms + rng.range(0, 5_000),
        fault,
    };
    servers.chain(nodes).map(plan).collect()
}
