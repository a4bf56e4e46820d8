//! Generates a scenario from a seed: a random topology, a reasonable random policy, and at least three
//! faults.

use super::regressions;
use quorate_model::{
    policy::{DrainPolicy, Policy, TooFewAckers},
    server::Flavor,
};

use super::{
    backups, by_position, combinations,
    config_files::{self, SemiSyncLines},
    fault::{Fault, NodeSelector, PlannedFault, Point, ServerSelector, When},
    fleet::Kill,
    fleets, held_upgrade,
    operator::Operation,
    procedures,
    raft::Timing,
    real::{Tier, fault::RaftFault},
    reboots,
    rng::Rng,
    scenario::{Kind, NodePlan, Scenario, ScenarioOptions, ServerPlan},
    second_faults, topology_changes,
};

/// Fault-free period at the start, in which the cluster is adopted and probed.
pub const WARM_UP_MS: u64 = 6_000;
/// Length of the phase with faults.
const FAULTY_MS: u64 = 60_000;
/// Length of the phase after all faults have ended.
const HEALED_MS: u64 = 45_000;

/// Returns the scenario of a seed. Tier B uses the same base scenario, with added Raft faults and more
/// frequent snapshots.
pub fn scenario(options: ScenarioOptions, seed: u64) -> Scenario {
    let is_plain = !options.holds_upgrade && !options.by_position && options.tier == Tier::A;
    let is_drawn = is_plain && seed % 16 == 12 && !regressions::needs_current_level(seed);
    if options.kind.map_or(is_drawn, |kind| kind == Kind::Reboots) {
        return reboots::scenario(
            seed,
            Scenario { tier: options.tier, ..base_scenario(seed, Some(Kind::Storm)) },
        );
    }
    let mut scenario = at_current_level(options, seed);
    held_upgrade::vary(options, seed, &mut scenario);
    by_position::vary(options, seed, &mut scenario);
    scenario
}

fn at_current_level(options: ScenarioOptions, seed: u64) -> Scenario {
    let is_fleet =
        options.kind.map_or(seed % 16 == 10 && !regressions::is_known(seed), |kind| kind == Kind::Fleet);
    if is_fleet {
        return Scenario {
            tier: options.tier,
            ..fleets::scenario(seed, base_scenario(seed, Some(Kind::Flap)))
        };
    }
    let is_drawn = seed % 16 == 7 && !regressions::needs_current_level(seed) && !options.holds_upgrade;
    if options.kind.map_or(is_drawn, |kind| kind == Kind::SecondFault) {
        let mut scenario = Scenario { tier: options.tier, ..base_scenario(seed, Some(Kind::Storm)) };
        config_files::vary(seed, &mut scenario);
        return second_faults::scenario(seed, scenario);
    }
    let mut scenario = base_scenario(seed, options.kind);
    config_files::vary(seed, &mut scenario);
    vary_servers(seed, &mut scenario);
    if options.tier == Tier::A {
        scenario.faults.extend(combinations::faults(seed, &scenario));
        scenario.faults.extend(combinations::identities(seed, &scenario));
        scenario.faults.extend(backups::faults(seed, &scenario));
        scenario.operations.extend(topology_changes::topology_changes(seed, &scenario));
        procedures::add(seed, &mut scenario);
        procedures::add_errant_reseed(seed, &mut scenario);
        procedures::add_automatic_reseeds(seed, &mut scenario);
    } else {
        let rng = &mut Rng::new(seed, "faults of Raft");
        scenario.tier = options.tier;
        scenario.snapshot_every = *rng.pick(&[(8, 3), (20, 5), (50, 10), (200, 50)]);
        scenario.faults.extend((0..rng.range(2, 7)).map(|_| raft_fault(rng)));
        for node in &mut scenario.nodes {
            node.sync_ms = *rng.pick(&[0, 1, 5, 20]);
        }
    }
    scenario
}

/// Adds large transactions, persisted settings and a primary whose disk hangs.
fn vary_servers(seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "servers");
    if regressions::is_bare(seed) {
        return;
    }
    scenario.large_transaction_ms = *rng.pick(&[0, 0, 80, 250]);
    scenario.persists = scenario.flavor == Flavor::MySql && rng.chance(50);
    scenario.policy.failover_stalled_commits_ms = *rng.pick(&[0, 5_000, 15_000]);
    if scenario.kind == Kind::Storm && rng.chance(15) {
        let (at, for_ms) = (WARM_UP_MS + rng.range(0, 30_000), rng.range(4_000, 25_000));
        scenario.faults.push(PlannedFault {
            when: When::At(at),
            for_ms,
            fault: Fault::StallServer(ServerSelector::Primary),
        });
        // The replicas lack the last transactions before the stall.
        for replica in (0..scenario.servers.len() - 1).filter(|_| seed.is_multiple_of(3)) {
            let fault = Fault::CutServers(ServerSelector::Primary, ServerSelector::Other(replica));
            scenario.faults.push(PlannedFault {
                when: When::At(at.saturating_sub(1_500).max(WARM_UP_MS)),
                for_ms,
                fault,
            });
        }
    }
}

fn raft_fault(rng: &mut Rng) -> PlannedFault {
    use RaftFault::{
        AddLearner, AddVoter, Bridge, CutBoth, Deaf, DiskErrors, DiskFull, DiskLow, HandOver,
        KillThenPowerOff, Mute, PowerOff, PowerOffAll, PowerOffInSync, PowerOffInVote, Replace, SlowDisks,
        Wipe,
    };
    let node = match rng.chance(50) {
        true => NodeSelector::Leader,
        false => NodeSelector::Other(rng.range(0, 4) as usize),
    };
    let other = NodeSelector::Other(rng.range(0, 4) as usize);
    let fault = match rng.range(0, 28) {
        0..=2 => PowerOff(node),
        3..=4 => KillThenPowerOff(node, rng.range(1, 5)),
        5 => PowerOffAll,
        24..=25 => PowerOffInSync(node),
        26..=27 => PowerOffInVote(other),
        6 => DiskErrors(node),
        7 => DiskFull(node),
        8 => DiskLow(node),
        9..=10 => CutBoth(node, other),
        11..=12 => Bridge(other),
        13 => Mute(node),
        14 => Deaf(node),
        15..=16 => HandOver(other),
        17 => SlowDisks(other, rng.range(100, 600)),
        18 => AddLearner,
        19..=20 => AddVoter,
        21..=22 => Replace(node),
        23 => Wipe(node),
        _ => unreachable!("the number is below 28"),
    };
    let for_ms = match fault {
        // Long enough to miss entries that then exist only in a snapshot.
        CutBoth(..) | Mute(_) | Deaf(_) => rng.range(500, 20_000),
        _ => random_duration(rng),
    };
    let when = match rng.chance(25) {
        true => When::After(point(rng), rng.range(0, 60)),
        false => When::At(WARM_UP_MS + rng.range(0, FAULTY_MS - 5_000)),
    };
    PlannedFault { when, for_ms, fault: Fault::Raft(fault) }
}

fn base_scenario(seed: u64, kind: Option<Kind>) -> Scenario {
    let mut rng = Rng::new(seed, "scenario");
    let rng = &mut rng;
    let drawn = match rng.range(0, 100) {
        0..=79 => Kind::Storm,
        80..=91 => Kind::Observers,
        _ => Kind::Flap,
    };
    let kind = kind.unwrap_or(drawn);
    let datacenters = *rng.pick(&[1u8, 1, 2, 3, 3]);
    let nodes: Vec<NodePlan> = (0..*rng.pick(&[3, 3, 3, 5])).map(|at| node(at, datacenters, rng)).collect();
    let flavor = *rng.pick(&[Flavor::MySql, Flavor::MySql, Flavor::MariaDb]);
    let servers = servers(datacenters, rng);
    let replicas = servers.iter().filter(|plan| plan.source == Some(0)).count() as u64;
    let semi_sync = match (rng.range(0, 3), flavor) {
        (0, Flavor::MySql) if replicas >= 3 => Some(rng.range(1, 3) as u32),
        (0, _) if replicas >= 2 => Some(1),
        _ => None,
    };
    let faulty_until = WARM_UP_MS + FAULTY_MS;
    let timing = match rng.chance(75) {
        true => Timing::default(),
        false => Timing { heartbeat_ms: 250, election_max_ms: 2_000 },
    };
    let far = if datacenters > 1 { *rng.pick(&[2, 5, 20]) } else { 1 };
    Scenario {
        kind,
        tier: Tier::A,
        faults: faults(kind, semi_sync.is_some(), servers.len(), datacenters, rng),
        operations: operations(kind, faulty_until, rng),
        policy: with_limits(seed, policy(semi_sync, rng)),
        nodes,
        flavor,
        servers,
        semi_sync,
        across_datacenters: false,
        large_transaction_ms: 0,
        persists: false,
        max_connections: 100,
        connect_retry_s: 1,
        skips_replica_start: false,
        rewords: false,
        holds_upgrade: false,
        by_position: None,
        timing,
        latencies_ms: (*rng.pick(&[0, 1]), far, *rng.pick(&[0, 0, 1, 10])),
        snapshot_every: *rng.pick(&[(20, 5), (50, 10), (400, 50), (5_000, 2_000)]),
        faulty_until,
        end: faulty_until + HEALED_MS,
        clients: (0..rng.range(1, 3)).map(|_| *rng.pick(&[100, 250, 600])).collect(),
    }
}

fn node(at: u64, datacenters: u8, rng: &mut Rng) -> NodePlan {
    NodePlan {
        datacenter: (at % u64::from(datacenters)) as u8,
        drift: *rng.pick(&[0, 0, 200, -200, 50_000, -50_000]),
        apply_lag_ms: *rng.pick(&[0, 0, 0, 5, 100]),
        sync_ms: *rng.pick(&[0, 0, 3, 20]),
    }
}

/// Generates a primary, its replicas, and sometimes second-tier replicas.
fn servers(datacenters: u8, rng: &mut Rng) -> Vec<ServerPlan> {
    let plan = |source: Option<usize>, rng: &mut Rng| ServerPlan {
        datacenter: rng.range(0, u64::from(datacenters)) as u8,
        source,
        apply_ms: *rng.pick(&[0, 0, 1, 20, 150]),
        read_only: rng.chance(80),
        semi_sync_lines: SemiSyncLines::FirstRole,
        sync_binlog: if rng.chance(70) { 1 } else { 0 },
    };
    let mut servers = vec![plan(None, rng)];
    let replicas = *rng.pick(&[1, 2, 2, 3, 3, 4, 5]);
    for at in 0..replicas {
        let chained = at >= 2 && rng.chance(25);
        let source = if chained { 1 } else { 0 };
        servers.push(plan(Some(source), rng));
    }
    servers
}

/// Gives a quarter of the seeds a queue with one place and a circuit breaker that the first failover trips. Half
/// of those exempt a lost datacenter.
fn with_limits(seed: u64, policy: Policy) -> Policy {
    if seed % 4 != 3 {
        return policy;
    }
    Policy {
        recoveries_at_once: 1,
        breaker_recoveries: 1,
        breaker_window_ms: 8_000,
        breaker_datacenters: Some(u32::from(seed % 8 == 3)),
        ..policy
    }
}

fn policy(semi_sync: Option<u32>, rng: &mut Rng) -> Policy {
    let defaults = Policy::default();
    Policy {
        primary_probe_interval_ms: *rng.pick(&[250, 250, 500]),
        replica_probe_interval_ms: *rng.pick(&[1_000, 1_000, 2_000]),
        block_for_ms: *rng.pick(&[10_000, 30_000, 1_800_000]),
        retry_backoff_ms: *rng.pick(&[1_000, 5_000]),
        hard_confirm_for_ms: *rng.pick(&[0, 0, 0, 500]),
        soft_confirm_for_ms: *rng.pick(&[0, 0, 1_000]),
        drain_policy: *rng.pick(&[DrainPolicy::Wait, DrainPolicy::NextCandidate, DrainPolicy::Refuse]),
        drain_deadline_ms: *rng.pick(&[1_000, 10_000]),
        drain_max_ms: 20_000,
        allow_known_loss: rng.chance(80),
        verify_by_write: rng.chance(85),
        heartbeat_ms: *rng.pick(&[500, 500, 10_000]),
        rejoin: rng.chance(90),
        witness_pause_ms: *rng.pick(&[0, 5_000, 60_000]),
        semi_sync_acks: semi_sync.unwrap_or(1),
        on_too_few_ackers: *rng.pick(&[TooFewAckers::PromoteUnprotected, TooFewAckers::Refuse]),
        ..defaults
    }
}

fn faults(kind: Kind, semi_sync: bool, servers: usize, datacenters: u8, rng: &mut Rng) -> Vec<PlannedFault> {
    match kind {
        Kind::Storm => storm(semi_sync, servers, datacenters, rng),
        Kind::Observers => {
            let count = rng.range(3, 7);
            (0..count).map(|_| observer_fault(rng)).collect()
        }
        Kind::Flap | Kind::Fleet | Kind::SecondFault | Kind::Reboots => {
            let period = *rng.pick(&[300, 1_000, 3_000]);
            let flap = Fault::FlapServer(ServerSelector::Server(0), period);
            let whole = PlannedFault { when: When::At(WARM_UP_MS), for_ms: FAULTY_MS, fault: flap };
            let more = (0..2).map(|_| observer_fault(rng));
            std::iter::once(whole).chain(more).collect()
        }
    }
}

fn storm(semi_sync: bool, servers: usize, datacenters: u8, rng: &mut Rng) -> Vec<PlannedFault> {
    let mut faults = Vec::new();
    // Start with a primary failure, which usually causes a recovery.
    let first = *rng.pick(&[0, 0, 0, 1, 2, 3]);
    let at = When::At(WARM_UP_MS + rng.range(0, 10_000));
    let primary = match first {
        0 => Fault::KillServer(ServerSelector::Primary, kill(rng)),
        1 => Fault::IsolateServer(ServerSelector::Primary),
        2 => Fault::FreezeServer(ServerSelector::Primary),
        _ => Fault::ShutDown(ServerSelector::Primary),
    };
    faults.push(PlannedFault { when: at, for_ms: random_duration(rng), fault: primary });
    if let (When::At(at), true) = (at, rng.chance(35)) {
        faults.push(concurrent_fault(at, rng));
    }
    for _ in 0..rng.range(3, 8) {
        let fault = random_fault(semi_sync, servers, datacenters, rng);
        let when = match rng.chance(40) {
            true => When::After(point(rng), rng.range(0, 60)),
            false => When::At(WARM_UP_MS + rng.range(0, FAULTY_MS - 5_000)),
        };
        let for_ms = match fault {
            Fault::Loss(_) | Fault::Delay(_) | Fault::Apart => rng.range(500, 6_000),
            _ => random_duration(rng),
        };
        faults.push(PlannedFault { when, for_ms, fault });
    }
    faults
}

/// Generates a fault that hits a failover early: while verdicts are reported, the start is proposed, or the
/// candidate catches up.
fn concurrent_fault(at: u64, rng: &mut Rng) -> PlannedFault {
    let soon = When::At(at + rng.range(0, 60));
    let leader = NodeSelector::Leader;
    let fault = match rng.range(0, 6) {
        0 => Fault::PauseNode(leader),
        1 => Fault::IsolateNode(leader),
        2 => Fault::KillNode(leader),
        3 => Fault::CutNodes(NodeSelector::Other(0), leader),
        4 => Fault::Delay(rng.range(50, 800)),
        // The first replica does not apply what it receives.
        _ => {
            let when = When::At(at.saturating_sub(rng.range(200, 3_000)).max(WARM_UP_MS));
            return PlannedFault {
                when,
                for_ms: 15_000,
                fault: Fault::HoldApplier(ServerSelector::Other(0)),
            };
        }
    };
    PlannedFault { when: soon, for_ms: rng.range(300, 3_500), fault }
}

fn random_duration(rng: &mut Rng) -> u64 {
    match rng.range(0, 4) {
        0 => rng.range(100, 1_000),
        1 => rng.range(1_000, 4_000),
        _ => rng.range(4_000, 25_000),
    }
}

fn kill(rng: &mut Rng) -> Kill {
    match rng.range(0, 4) {
        0 => Kill::Machine,
        1 => Kill::Power { lost_ms: rng.range(0, 500) },
        _ => Kill::Process,
    }
}

fn point(rng: &mut Rng) -> Point {
    const STEPS: &[&str] = &[
        "stop_receiver",
        "fence",
        "drain",
        "detach",
        "enable_semi_sync_source",
        "make_writable",
        "verify_write",
        "point",
        "unfence",
        "start_receiver",
        "kill_predecessors",
        "make_read_only",
    ];
    match rng.range(0, 8) {
        0 => Point::Started,
        1 => Point::Decided,
        2 => Point::Intent,
        3 => Point::Published,
        _ => Point::Step(rng.pick::<&str>(STEPS)),
    }
}

fn random_fault(semi_sync: bool, servers: usize, datacenters: u8, rng: &mut Rng) -> Fault {
    let server = match rng.chance(55) {
        true => ServerSelector::Primary,
        false => ServerSelector::Other(rng.range(0, servers as u64) as usize),
    };
    let replica = ServerSelector::Other(rng.range(0, servers as u64) as usize);
    let node = match rng.chance(60) {
        true => NodeSelector::Leader,
        false => NodeSelector::Other(rng.range(0, 4) as usize),
    };
    let other = NodeSelector::Other(rng.range(0, 4) as usize);
    match rng.range(0, 34) {
        0..=2 => Fault::KillServer(server, kill(rng)),
        3 => Fault::ShutDown(server),
        4..=5 => Fault::FreezeServer(server),
        6 => Fault::StallServer(server),
        7 => Fault::SaturateServer(server),
        8 => Fault::HoldApplier(replica),
        9 => Fault::StopReceiver(replica),
        10 => Fault::WriteErrant(replica),
        11 if semi_sync => Fault::SemiSyncTimeout(server),
        11..=14 => Fault::KillNode(node),
        15..=17 => Fault::PauseNode(node),
        18 => Fault::SuspendNode(node),
        19 => Fault::SetWall(node, *rng.pick(&[-24, -1, 1, 24])),
        20 => Fault::SlowDisk(node, rng.range(50, 500)),
        21 => Fault::WipeNode(node),
        22 => Fault::ReplaceNode(node),
        23..=24 => Fault::IsolateNode(node),
        25 => Fault::CutNodes(node, other),
        26 => Fault::CutNodeServer(node, server),
        27 => Fault::CutServerNode(server, node),
        28 => Fault::CutMajority(server),
        29 => Fault::CutServers(ServerSelector::Primary, replica),
        30 => Fault::IsolateServer(server),
        31 if datacenters > 1 => Fault::CutDatacenter(rng.range(0, u64::from(datacenters)) as u8),
        31 => Fault::Apart,
        32 => Fault::Loss(rng.range(5, 40)),
        _ => Fault::Delay(rng.range(20, 300)),
    }
}

/// Generates a fault that affects only the nodes' view, possibly in one direction.
fn observer_fault(rng: &mut Rng) -> PlannedFault {
    let leader = NodeSelector::Leader;
    let fault = match rng.range(0, 7) {
        0 => Fault::CutNodeServer(leader, ServerSelector::Primary),
        1 => Fault::CutServerNode(ServerSelector::Primary, leader),
        2 => Fault::FlapNodeServer(leader, ServerSelector::Primary, rng.range(200, 2_000)),
        3 => Fault::IsolateNode(NodeSelector::Other(rng.range(0, 4) as usize)),
        4 => Fault::CutNodes(leader, NodeSelector::Other(rng.range(0, 4) as usize)),
        5 => Fault::Apart,
        _ => Fault::PauseNode(leader),
    };
    PlannedFault {
        when: When::At(WARM_UP_MS + rng.range(0, FAULTY_MS - 10_000)),
        for_ms: random_duration(rng),
        fault,
    }
}

fn operations(kind: Kind, until: u64, rng: &mut Rng) -> Vec<(u64, Operation)> {
    if kind != Kind::Storm || rng.chance(40) {
        return Vec::new();
    }
    let count = rng.range(1, 5);
    let mut request = |_| {
        let operation = match rng.range(0, 12) {
            0..=4 => Operation::Switchover,
            5 => Operation::Force,
            6..=7 => Operation::Acknowledge,
            8 => Operation::Recoveries(false),
            9 => Operation::Recoveries(true),
            10 => Operation::Downtime(rng.range(1_000, 10_000)),
            _ => Operation::Maintenance(rng.range(1_000, 10_000)),
        };
        (rng.range(WARM_UP_MS, until), operation)
    };
    (0..count).map(&mut request).collect()
}
