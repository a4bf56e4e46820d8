//! One run: builds a scenario's world, injects its faults, heals everything, and runs the final checks.

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    core::{
        plan::durability,
        refusal::Refusal,
        replicated::{Change, Outcome, Recovery, RecoveryKind},
        structure::{
            Durability, Member, MemberState,
            desired::Desired,
            starts::{PrimaryRun, ServerStart, WriteMode},
        },
    },
    model::server::{ClusterId, Flavor, ServerId},
};

use serde::{Deserialize, Serialize};

use super::{
    check::Violation,
    clock::Clock,
    config_files::SemiSyncLines,
    count::Counts,
    fleet::{Config, Fleet, ServerNo, ServerSpec, Thread},
    net::Endpoint,
    node::Node,
    operator::Operation,
    real::Tier,
    scenario::Scenario,
    world::{Sim, World},
};

/// How often a healed run is checked for quiescence.
const QUIESCENCE_POLL_MS: usize = 1_000;
/// The run's one cluster.
const CLUSTER: &str = "c-1";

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
        sim.start(adopt(sim.clone(), scenario.clone()));
        simulate(&sim, scenario).await;
        sim.with(World::finish);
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

/// Simulates until the scheduled end, or until the run is quiescent after the faults. Tier B always runs to
/// the end, because its proposals and barriers never stop.
async fn simulate(sim: &Sim, scenario: &Scenario) {
    if scenario.tier == Tier::A {
        for at in (scenario.faulty_until..scenario.end).step_by(QUIESCENCE_POLL_MS) {
            sim.run_until(at).await;
            if at > scenario.faulty_until && sim.with(|world| world.is_quiescent()) {
                return;
            }
        }
    }
    sim.run_until(scenario.end).await;
}

fn build(world: &mut World, scenario: &Scenario) {
    (world.net.near_ms, world.net.far_ms, world.net.jitter_ms) = scenario.latencies_ms;
    world.group.timing = scenario.timing;
    (world.kind, world.inspects) = (scenario.kind, scenario.persists);
    world.semi_sync_acks = scenario.semi_sync;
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
    for (number, pause_ms) in scenario.clients.iter().enumerate() {
        let number = number as u32;
        world.net.set_datacenter(
            Endpoint::Client(number),
            scenario.nodes[number as usize % scenario.nodes.len()].datacenter,
        );
        world.start_client(number, 0, *pause_ms);
    }
    world.plan_faults(scenario.faults.clone());
    for (at, operation) in scenario.operations.clone() {
        world.at(at, move |world| {
            let send_twice = world.rng.chance(30);
            world.operate(operation, send_twice);
        });
    }
    world.at(scenario.faulty_until, World::heal_everything);
    for after in [500, 3_000, 20_000, 30_000, 40_000] {
        // An operator cleans up after the faults.
        world.at(scenario.faulty_until + after, World::operator_cleans_up);
    }
}

fn build_servers(world: &mut World, scenario: &Scenario) {
    let spec = |(at, plan): (usize, &super::scenario::ServerPlan)| {
        let ordinary = ServerSpec::ordinary(scenario.flavor, at as u32 + 1);
        let mut config = Config {
            read_only: plan.read_only,
            super_read_only: plan.read_only && scenario.flavor == Flavor::MySql,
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
            apply_ms: plan.apply_ms,
            sync_binlog: plan.sync_binlog,
            ..ordinary
        }
    };
    world.fleet = Fleet::new(scenario.servers.iter().enumerate().map(spec));
    world.fleet.set_read_only(ServerNo(0), false, 0);
    for (at, plan) in scenario.servers.iter().enumerate() {
        world.net.set_datacenter(Endpoint::Server(at), plan.datacenter);
        if let Some(acks) = scenario.semi_sync {
            world
                .fleet
                .edit_config_file(ServerNo(at), |file| plan.semi_sync_lines.configure(file, acks, at == 0));
        }
        if let Some(source) = plan.source {
            world.fleet.follow(ServerNo(at), ServerNo(source), scenario.policy.heartbeat_ms, 1);
            if source != 0 {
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
async fn adopt(sim: Sim, scenario: Scenario) {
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
        scenario.servers.iter().enumerate().map(member).collect()
    });
    let durability = sim.with(|world| {
        let now = world.now;
        let read =
            |(at, member): (usize, &Member)| (member.server.clone(), world.fleet.read(ServerNo(at), now));
        let facts = members.iter().enumerate().map(read).collect();
        durability::observed(&members[0].server, &members, &facts)
    });
    let durability = durability.expect("every server was read");
    let semi_sync_on = sim.with(|world| semi_sync_on(world, &scenario, &durability));
    let adopt = Change::AdoptCluster {
        cluster: ClusterId(CLUSTER.into()),
        alias: None,
        flavor: scenario.flavor,
        primary: Some(members[0].server.clone()),
        members,
        durability,
    };
    let policy = Change::SetPolicy { version: 1, policy: Box::new(scenario.policy.clone()) };
    // A discovery records the run of the primary that it has found writable.
    let primary = sim.with(|world| {
        let now = world.now;
        world.fleet.read(ServerNo(0), now)
    });
    let run = primary.started_at_s.filter(|_| primary.writable()).map(|started_at_s| {
        let run = PrimaryRun { epoch: 1, started_at_s, mode: WriteMode::Writable };
        Change::RecordPrimaryRun { cluster: ClusterId(CLUSTER.into()), run }
    });
    let changes = [policy, adopt].into_iter().chain(semi_sync_on).chain(run);
    for (number, change) in changes.enumerate() {
        loop {
            sim.clock().sleep(Duration::from_millis(200)).await;
            let leader = sim.try_with(|world| {
                let leader = world.leader()?;
                let process = world.process(leader)?;
                Some((process.tasks.clone(), process.actors.clone()?))
            });
            let Some(leader) = leader else { return };
            let Some((tasks, actors)) = leader else { continue };
            let request = Some(format!("setup-{number}"));
            match tasks.serve(actors.tools.group.submit(change.clone(), "setup", request)).await {
                // The leader raises the feature level within moments.
                Some(Ok((_, Outcome::Refused(Refusal::FeatureLevel { .. })))) => {}
                // The reconciler has adopted a setting first, so this run keeps the default choice of ackers.
                Some(Ok((_, Outcome::Refused(_)))) if matches!(change, Change::SetDesired { .. }) => break,
                // A failover has come first.
                Some(Ok((_, Outcome::Refused(Refusal::Outdated { .. }))))
                    if matches!(change, Change::RecordPrimaryRun { .. }) =>
                {
                    break;
                }
                Some(Ok((_, Outcome::Refused(refusal)))) => panic!("the setup was refused: {refusal}"),
                Some(Ok(_)) => break,
                Some(Err(_)) | None => {}
            }
        }
    }
}

/// Returns what the log would hold if `quorate semi-sync on` had set semi-sync up: the replicas that were first
/// seen with the replica side off, and the choice of ackers.
fn semi_sync_on(world: &mut World, scenario: &Scenario, durability: &Durability) -> Vec<Change> {
    let (cluster, now) = (ClusterId(CLUSTER.into()), world.now);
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

    /// Does what an operator would after the faults: re-enables recoveries, acknowledges them, and acts on
    /// alerts.
    fn operator_cleans_up(&mut self) {
        for operation in [
            Operation::Recoveries(true),
            Operation::Downtime(0),
            Operation::Maintenance(0),
            Operation::Acknowledge,
        ] {
            self.operate(operation, false);
        }
        self.enable_semi_sync_on_changed_members();
        self.act_on_writable_alert();
        self.make_doubtful_primary_writable();
        self.finish_rollbacks();
        self.accept_data_loss();
    }

    /// Resolves a rollback that refuses to unfence an old primary that lost writes. The operator forces a
    /// failover or, if that was already tried, makes the server writable manually.
    fn accept_data_loss(&mut self) {
        let refuses_unfence = |recovery: &Recovery| {
            recovery.running()
                && recovery.steps.iter().any(|s| {
                    s.step == "unfence" && s.outcome.contains("has lost transactions that it committed")
                })
        };
        let Some(recovery) = self.group.state.recoveries.values().find(|recovery| refuses_unfence(recovery))
        else {
            return;
        };
        let (tried, old) = (recovery.kind == RecoveryKind::Forced, recovery.old_primary.address.clone());
        match self.fleet.server_at(&old).filter(|_| tried) {
            // The forced failover found no candidate.
            Some(no) => {
                self.fleet.set_read_only(no, false, self.now);
                self.log_message(format!("an operator sets read_only=false on server {}", no.0));
            }
            None => self.operate(Operation::Force, false),
        }
    }

    /// Restarts or repoints the replicas that an aborted recovery reports as not rolled back.
    fn finish_rollbacks(&mut self) {
        let state = &self.group.state;
        if state.clusters.values().any(|cluster| cluster.slot.is_some()) {
            return;
        }
        let not_rolled_back =
            state.recoveries.values().filter_map(|r| r.reason.split_once("not rolled back"));
        let not_rolled_back: Vec<String> = not_rolled_back.map(|(_, what)| what.to_owned()).collect();
        for no in (0..self.fleet.servers().len()).map(ServerNo) {
            let server = self.fleet.server(no);
            let address = server.spec.address.to_string();
            let stopped = server.channels.iter().any(|channel| channel.receiver.stream().is_none());
            let named = not_rolled_back.iter().any(|what| what.contains(&address));
            if server.runs() && stopped && named && self.primary() != Some(no) {
                self.fleet.start_threads(no, Thread::Receiver, self.now);
                self.log_message(format!("an operator starts the receiver of server {}", no.0));
            }
            let point = format!("point on {address} ");
            let primary = self.primary().filter(|primary| *primary != no);
            if let Some(primary) =
                primary.filter(|_| not_rolled_back.iter().any(|what| what.contains(&point)))
            {
                self.point_back(no, primary);
            }
        }
    }

    /// Points a replica back to the primary, unless that would discard relay log.
    fn point_back(&mut self, no: ServerNo, primary: ServerNo) {
        let server = self.fleet.server(no);
        let source = &self.fleet.server(primary).spec.address;
        let elsewhere = server.channels.iter().any(|c| c.options.source != *source && c.relay.is_empty());
        if server.runs() && elsewhere {
            let heartbeat_ms = self.group.state.policy.heartbeat_ms;
            self.fleet.stop_threads(no, Thread::Both, self.now);
            self.fleet.follow(no, primary, heartbeat_ms, 1);
            self.log_message(format!("an operator points server {} back to server {}", no.0, primary.0));
        }
    }

    /// Enables semi-sync on replicas at whose address another server has answered. Quorate sends nothing to
    /// such a member until an operator confirms it, so the reconciler cannot repair it.
    fn enable_semi_sync_on_changed_members(&mut self) {
        let idle = self.group.state.clusters.values().filter(|cluster| cluster.slot.is_none());
        let members = idle.flat_map(|cluster| cluster.members.values());
        let changed = members.filter(|member| matches!(member.state, MemberState::Changed { .. }));
        let servers: Vec<ServerNo> =
            changed.filter_map(|member| self.fleet.server_at(&member.address)).collect();
        let waits = self.primary().is_some_and(|no| self.fleet.server(no).semi.source_enabled);
        for no in servers {
            let server = self.fleet.server(no);
            let receives = server.channels.iter().any(|channel| channel.receiver.stream().is_some());
            if waits && receives && !server.semi.replica_enabled && self.primary() != Some(no) {
                self.fleet.enable_semi_sync_replica(no, self.now);
                self.log_message(format!("an operator makes server {} a semi-sync replica", no.0));
            }
        }
    }

    /// Makes the other servers read-only after an alert that a writable one keeps the primary read-only.
    fn act_on_writable_alert(&mut self) {
        let Some(primary) = self.primary().filter(|no| self.fleet.server(*no).switches.read_only) else {
            return;
        };
        let state = &self.group.state;
        let is_alerted = state.audit.iter().any(|entry| {
            entry.text.contains("cannot make the primary writable") && entry.text.contains(" is writable")
        });
        if !is_alerted || state.clusters.values().any(|cluster| cluster.slot.is_some()) {
            return;
        }
        // The alert is raised once and names the first such server; the operator looks at all of them.
        for no in (0..self.fleet.servers().len()).map(ServerNo).filter(|no| *no != primary) {
            if self.is_server_running(no) && !self.fleet.server(no).switches.read_only {
                self.fleet.set_read_only(no, true, self.now);
                self.log_message(format!("an operator sets read_only=true on server {}", no.0));
            }
        }
    }

    /// Makes a primary writable that restarted read-only and that the reconciler must leave alone: the
    /// primary may have lost transactions, or another server answered at its address. Every other effect of a
    /// restart is the reconciler's to repair.
    fn make_doubtful_primary_writable(&mut self) {
        let state = &self.group.state;
        let idle = state.clusters.values().next().filter(|cluster| cluster.slot.is_none());
        let Some((member, no)) = idle.and_then(|cluster| cluster.primary_member()).zip(self.primary()) else {
            return;
        };
        let server = self.fleet.server(no);
        let may_have_lost = server.power_failed_ms.is_some() && server.spec.sync_binlog != 1;
        let is_doubtful = match member.state {
            MemberState::Normal => may_have_lost,
            MemberState::Changed { .. } => true,
            _ => false,
        };
        let has_rejoin_task = state.orders.values().any(|order| order.target.server == member.server);
        if is_doubtful && !has_rejoin_task && self.restarted.contains(&no) && server.switches.read_only {
            self.fleet.set_read_only(no, false, self.now);
            self.log_message(format!("an operator sets read_only=false on server {}", no.0));
        }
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
