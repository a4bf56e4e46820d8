//! One run: builds a scenario's world, injects its faults, heals everything, and runs the final checks.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use quorate_core::{
    plan::durability,
    refusal::Refusal,
    replicated::{Change, Outcome},
    structure::{
        Durability, Member, MemberState,
        desired::Desired,
        starts::{PrimaryRun, ServerStart, WriteMode},
    },
};
use quorate_model::{
    policy::Policy,
    server::{ClusterId, Flavor, ServerId},
};

use serde::{Deserialize, Serialize};

use super::{
    check::{self, Violation},
    clock::Clock,
    config_files::SemiSyncLines,
    count::Counts,
    fleet::{Config, Fleet, ServerNo, ServerSpec},
    net::Endpoint,
    node::Node,
    real::Tier,
    scenario::{Kind, Scenario},
    world::{Sim, World},
};

/// How often a healed run is checked for quiescence.
const QUIESCENCE_POLL_MS: usize = 1_000;

/// The result of a run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    pub violations: Vec<Violation>,
    /// Simulated time, milliseconds.
    pub simulated_ms: u64,
    /// Faults that took effect.
    pub faults: usize,
    /// Interesting states.
    pub counts: Counts,
    /// The timeline, one line per event.
    pub lines: Vec<String>,
    /// Polls of tasks.
    pub polls: u64,
}

/// Runs a scenario. The report includes the timeline if `keep_timeline` is set or a check failed.
pub fn run(seed: u64, scenario: &Scenario, keep_timeline: bool) -> Report {
    let runtime = Clock::runtime(scenario.tier);
    let sim = runtime.block_on(async {
        let sim = Sim::new(seed, scenario.tier);
        sim.with(|world| build(world, scenario));
        for (number, servers) in (1..).zip(scenario.clusters()) {
            sim.start(adopt(sim.clone(), scenario.clone(), ClusterId(format!("c-{number}")), servers));
        }
        let is_quiescent = simulate(&sim, scenario).await;
        sim.with(World::finish);
        if is_quiescent && scenario.kind == Kind::Storm {
            check::p16_resumes::lose_the_primary(&sim).await;
        }
        sim
    });
    let mut world = sim.end();
    drop(runtime);
    world.polls += world.nodes.values().map(Node::polls).sum::<u64>();
    let mut lines: Vec<String> = match keep_timeline || !world.violations.is_empty() {
        true => world.trace.lines().collect(),
        false => Vec::new(),
    };
    if !world.violations.is_empty() {
        lines.extend(
            describe_servers(&world)
                .into_iter()
                .map(|(at, description)| format!("in the end server {at}: {description}")),
        );
    }
    Report {
        seed,
        violations: std::mem::take(&mut world.violations),
        simulated_ms: world.now,
        faults: world.faults.effective,
        counts: std::mem::take(&mut world.counts),
        lines,
        polls: world.polls,
    }
}

/// How long a run continues for work whose own time limit outlasts it.
const OVERTIME_MS: u64 = 90_000;
const OVERTIME_POLL_MS: usize = 10_000;

/// Simulates until the scheduled end, or until the run is quiescent after the faults. Tier B always runs to
/// the end, because its proposals and barriers never stop. Returns whether the run became quiescent.
async fn simulate(sim: &Sim, scenario: &Scenario) -> bool {
    if scenario.tier == Tier::A && scenario.kind != Kind::Fleet {
        let last_request =
            scenario.operations.iter().map(|(at, _)| *at).fold(scenario.faulty_until, u64::max);
        for at in (scenario.faulty_until..scenario.end).step_by(QUIESCENCE_POLL_MS) {
            sim.run_until(at).await;
            if at > last_request && sim.with(|world| world.is_quiescent()) {
                return true;
            }
        }
    }
    sim.run_until(scenario.end).await;
    for at in (scenario.end..=scenario.end + OVERTIME_MS).step_by(OVERTIME_POLL_MS).skip(1) {
        if !sim.with(|world| check::p4_procedures_end::needs_overtime(world)) {
            break;
        }
        sim.run_until(at).await;
    }
    if let Some(now) = sim.with(|world| (world.now > scenario.end).then_some(world.now)) {
        // The end of a reseed may start an operation.
        sim.run_until(now + OVERTIME_POLL_MS as u64).await;
    }
    false
}

fn build(world: &mut World, scenario: &Scenario) {
    (world.net.near_ms, world.net.far_ms, world.net.jitter_ms) = scenario.latencies_ms;
    world.group.timing = scenario.timing;
    (world.kind, world.inspects) = (scenario.kind, scenario.persists || scenario.kind == Kind::Reboots);
    (world.rewords, world.checks) = (scenario.rewords, check::all(scenario.kind));
    (world.semi_sync_acks, world.holds_upgrade) = (scenario.semi_sync, scenario.holds_upgrade);
    build_servers(world, scenario);
    for (at, plan) in scenario.nodes.iter().enumerate() {
        let id = at as u64 + 1;
        let mut node = Node::new(format!("i{id}"), scenario.snapshot_every);
        (node.apply_lag_ms, node.sync_ms, node.drift) = (plan.apply_lag_ms, plan.sync_ms, plan.drift);
        world.nodes.insert(id, node);
        world.net.set_datacenter(Endpoint::Node(id), plan.datacenter);
    }
    let ids: Vec<u64> = world.nodes.keys().copied().collect();
    if world.tier == Tier::A {
        world.group.first = 1;
        world.bootstrap_group(&ids);
    }
    for id in ids {
        world.start_node(id);
    }
    if world.tier == Tier::B {
        world.make_group();
    }
    let clusters = scenario.clusters();
    for (number, pause_ms) in scenario.clients.iter().enumerate() {
        let number = number as u32;
        world.net.set_datacenter(
            Endpoint::Client(number),
            scenario.nodes[number as usize % scenario.nodes.len()].datacenter,
        );
        world.start_client(number, clusters[number as usize % clusters.len()].clone(), *pause_ms);
    }
    world.plan_faults(scenario.faults.clone());
    for (at, operation) in scenario.operations.clone() {
        world.at(at, move |world| {
            let send_twice = world.rng.chance(30);
            world.operate(operation, send_twice);
        });
    }
    world.at(scenario.faulty_until, World::heal_everything);
    world.plan_clean_up(scenario.faulty_until);
}

fn build_servers(world: &mut World, scenario: &Scenario) {
    let spec = |(at, plan): (usize, &super::scenario::ServerPlan)| {
        let ordinary = ServerSpec::ordinary(scenario.flavor, at as u32 + 1);
        let mut config = Config {
            read_only: plan.read_only,
            super_read_only: plan.read_only && scenario.flavor == Flavor::MySql,
            skip_replica_start: scenario.skips_replica_start,
            ..ordinary.config.clone()
        };
        // The settings with which the run begins; the file is replaced below.
        if let Some(acks) = scenario.semi_sync {
            plan.semi_sync_lines.configure(&mut config, acks, at == 0);
            let from_file = config.semi_sync_replica;
            SemiSyncLines::FirstRole.configure(&mut config, acks, at == 0);
            config.semi_sync_replica |= from_file;
        }
        ServerSpec {
            config,
            large_transaction_ms: scenario.large_transaction_ms,
            by_position: scenario.by_position,
            apply_ms: plan.apply_ms,
            sync_binlog: plan.sync_binlog,
            max_connections: scenario.max_connections,
            ..ordinary
        }
    };
    world.fleet = Fleet::new(scenario.servers.iter().enumerate().map(spec));
    for servers in scenario.clusters() {
        world.fleet.set_read_only(ServerNo(servers.start), false, 0);
    }
    for (at, plan) in scenario.servers.iter().enumerate() {
        world.net.set_datacenter(Endpoint::Server(at), plan.datacenter);
        if let Some(acks) = scenario.semi_sync {
            world
                .fleet
                .edit_config_file(ServerNo(at), |file| plan.semi_sync_lines.configure(file, acks, at == 0));
        }
        if let Some(source) = plan.source {
            world.fleet.follow(
                ServerNo(at),
                ServerNo(source),
                scenario.policy.heartbeat_ms,
                scenario.connect_retry_s,
            );
            if scenario.servers[source].source.is_some() {
                world.chained.insert(ServerNo(at));
            }
        }
    }
}

/// Returns the id that Quorate uses for a server.
pub fn server_id(spec: &ServerSpec) -> ServerId {
    ServerId(spec.uuid.clone().unwrap_or_else(|| format!("mdb-{}", spec.server_id)))
}

/// Sets the policy and adopts the cluster as an operator would, retrying until both succeed.
async fn adopt(sim: Sim, scenario: Scenario, cluster: ClusterId, servers: Range<usize>) {
    let members: Vec<Member> = sim.with(|world| {
        let member = |(at, plan): (usize, &super::scenario::ServerPlan)| {
            let spec = &world.fleet.server(ServerNo(at)).spec;
            Member {
                server: server_id(spec),
                identity: spec.identity(),
                address: spec.address.clone(),
                version: spec.version.text.clone(),
                source: plan.source.map(|source| server_id(&world.fleet.server(ServerNo(source)).spec)),
                channel: String::new(),
                channels: u32::from(plan.source.is_some()),
                datacenter: Some(format!("dc{}", plan.datacenter)),
                state: MemberState::Normal,
            }
        };
        servers.clone().map(|at| (at, &scenario.servers[at])).map(member).collect()
    });
    let durability = sim.with(|world| {
        let now = world.now;
        let read =
            |(at, member): (usize, &Member)| (member.server.clone(), world.fleet.read(ServerNo(at), now));
        let facts = servers.clone().zip(&members).map(read).collect();
        durability::observed(&members[0].server, &members, &facts)
    });
    let durability = durability.expect("every server was read");
    let semi_sync_on = sim.with(|world| semi_sync_on(world, &scenario, &cluster, &durability));
    let adopt = Change::AdoptCluster {
        cluster: cluster.clone(),
        alias: None,
        flavor: scenario.flavor,
        primary: Some(members[0].server.clone()),
        members,
        durability,
    };
    // One seed in four keeps the defaults. The others fail over as early as possible.
    let policy = match sim.with(|world| world.seed) % 4 == 2 {
        true => scenario.policy.clone(),
        false => Policy { unprotected_silence_ms: 0, end_sessions_after_ms: 0, ..scenario.policy.clone() },
    };
    // One seed in five leaves that choice open. A held group cannot record it.
    let is_chosen = scenario.kind == Kind::Fleet
        || sim.with(|world| world.seed % 5 != 3 || super::regressions::needs_current_level(world.seed));
    let policy = Policy { failover_without_semi_sync: is_chosen && !scenario.holds_upgrade, ..policy };
    // A rewind would forestall the reseeds that some runs are about. A held group cannot change that key.
    let rewinds = scenario.policy.auto_reseed_after_ms == 0
        && !sim.with(|world| super::regressions::needs_current_level(world.seed));
    let policy = Policy { auto_rewind: rewinds || scenario.holds_upgrade, ..policy };
    let policy = Change::SetPolicy { version: 1, policy: Box::new(policy) };
    // A discovery records the run of the primary that it has found writable.
    let primary = sim.with(|world| {
        let now = world.now;
        world.fleet.read(ServerNo(servers.start), now)
    });
    let run = primary.started_at_s.filter(|_| primary.writable()).map(|started_at_s| {
        let run = PrimaryRun { epoch: 1, started_at_s, mode: WriteMode::Writable };
        Change::RecordPrimaryRun { cluster: cluster.clone(), run }
    });
    let changes = [policy, adopt].into_iter().chain(semi_sync_on).chain(run);
    // All clusters set the same policy, which takes effect once.
    let request =
        |number| if number == 0 { "policy".to_owned() } else { format!("setup-{cluster}-{number}") };
    let changes = changes.enumerate().map(|(number, change)| (request(number), change));
    for (request, change) in changes {
        if !submit(sim.clone(), request, change).await {
            return;
        }
    }
}

/// Submits a change of the setup until it has a result. Returns `false` if the run ends first.
pub async fn submit(sim: Sim, request: String, change: Change) -> bool {
    loop {
        sim.clock().sleep(Duration::from_millis(200)).await;
        let leader = sim.try_with(|world| {
            let leader = world.leader()?;
            let process = world.process(leader)?;
            Some((process.tasks.clone(), process.actors.clone()?))
        });
        let Some(leader) = leader else { return false };
        let Some((tasks, actors)) = leader else { continue };
        // The leader raises the feature level within moments.
        if !actors.context.read(|state| state.is_operational()) {
            continue;
        }
        match tasks.serve(actors.context.group.submit(change.clone(), "setup", Some(request.clone()))).await {
            // The reconciler has adopted a setting first, so this run keeps the default choice of ackers.
            Some(Ok((_, Outcome::Refused(_)))) if matches!(change, Change::SetDesired { .. }) => return true,
            // A failover has come first.
            Some(Ok((_, Outcome::Refused(Refusal::Outdated { .. }))))
                if matches!(change, Change::RecordPrimaryRun { .. }) =>
            {
                return true;
            }
            Some(Ok((_, Outcome::Refused(refusal)))) => panic!("the setup was refused: {refusal}"),
            Some(Ok(_)) => return true,
            Some(Err(_)) | None => {}
        }
    }
}

/// Returns what the log would hold if `quorate semi-sync on` had set semi-sync up: the replicas that were first
/// seen with the replica side off, and the choice of ackers.
fn semi_sync_on(
    world: &mut World,
    scenario: &Scenario,
    cluster: &ClusterId,
    durability: &Durability,
) -> Vec<Change> {
    let (cluster, now) = (cluster.clone(), world.now);
    let mut starts = BTreeMap::new();
    for (at, plan) in scenario.servers.iter().enumerate() {
        if scenario.semi_sync.is_some() && plan.semi_sync_lines == SemiSyncLines::Absent {
            let started_at_s = world.fleet.read(ServerNo(at), now).started_at_s.unwrap_or(0);
            let start = ServerStart { started_at_s, replica_side: Some(false), ..ServerStart::default() };
            starts.insert(server_id(&world.fleet.server(ServerNo(at)).spec), start);
        }
    }
    let before = Desired::from_recorded(durability);
    let after = Desired { across_datacenters: true, ..before.clone() };
    let (before, after, why) = (Box::new(before), Box::new(after), String::new());
    let across = Change::SetDesired { cluster: cluster.clone(), before, after, why };
    let record = (!starts.is_empty()).then_some(Change::RecordStarts { cluster, starts });
    scenario.across_datacenters.then_some(across).into_iter().chain(record).collect()
}

impl World {
    /// Returns whether a replica's location lets it acknowledge the commits of the primary.
    pub fn may_acknowledge(&self, replica: ServerNo) -> bool {
        let Some(cluster) = self.group.state.clusters.values().next() else { return true };
        let datacenter = |member: Option<&Member>| member.and_then(|member| member.datacenter.clone());
        let own = cluster.member_at(&self.fleet.server(replica).spec.address);
        !cluster.desired.across_datacenters || datacenter(own) != datacenter(cluster.primary_member())
    }

    /// Ends a run: compares every node's state with the log's and runs the final checks.
    fn finish(&mut self) {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.compare_now(node);
        }
        self.check_end();
    }
}

/// Returns a human-readable description of each server's state.
pub fn describe_servers(world: &World) -> BTreeMap<usize, String> {
    let describe = |(at, server): (usize, &super::fleet::SimServer)| {
        let channels: Vec<String> = server
            .channels
            .iter()
            .map(|c| format!("from {} ({:?}, applier {})", c.options.source, c.receiver, c.applier_running))
            .collect();
        let state = format!(
            "{:?}{}, read_only {}, executed {}, {}",
            server.process,
            if server.frozen { " frozen" } else { "" },
            server.switches.read_only,
            server.log.executed(),
            channels.join("; ")
        );
        (at, state)
    };
    world.fleet.servers().iter().enumerate().map(describe).collect()
}
