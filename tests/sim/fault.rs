//! Fault injection: the kinds of fault, their targets, and how they are reverted. A fault is counted only if
//! it had an effect.

use super::{
    config_files::TIMEOUT_MAX_MS,
    fleet::{
        BackupLock, Kill, ServerNo, Thread,
        channel::{Channel, Receiver},
    },
    impostor::ImpostorKind,
    net::{Endpoint, NetFault, Select},
    node::StartDelay,
    real::{Tier, fault::RaftFault},
    trace::Event,
    world::World,
};

/// Polling interval of an operator who waits for a recovery to end before starting a receiver.
const OPERATOR_POLL_MS: u64 = 500;

/// Selects a server by its current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerSelector {
    /// The recorded primary.
    Primary,
    /// The n-th of the other servers, wrapping around.
    Other(usize),
    /// The n-th of all servers.
    Server(usize),
    /// The candidate of the latest recovery.
    Candidate,
    /// The first acker that the latest recovery has chosen.
    Acker,
}

/// Selects a node by its current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeSelector {
    /// The leader.
    Leader,
    /// The n-th of the other voters, wrapping around.
    Other(usize),
    /// The node with this id.
    Node(u64),
}

/// A fault. Checkers match the `Debug` names of some variants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The server's process or machine dies; it starts again at the end.
    KillServer(ServerSelector, Kill),
    /// A clean SHUTDOWN; it starts again at the end.
    ShutDown(ServerSelector),
    /// SIGSTOP, SIGCONT at the end.
    FreezeServer(ServerSelector),
    /// The server's disk blocks all writes.
    StallServer(ServerSelector),
    /// The server reaches `max_connections`.
    SaturateServer(ServerSelector),
    /// The server's applier waits for a row lock.
    HoldApplier(ServerSelector),
    /// A backup holds a lock on the server.
    Backup(ServerSelector, BackupLock),
    /// An operator stops the receiver, and starts it at the end.
    StopReceiver(ServerSelector),
    /// A privileged client writes to a replica despite `read_only`.
    WriteErrant(ServerSelector),
    /// An operator makes the semi-sync timeout finite.
    SemiSyncTimeout(ServerSelector),
    /// An impostor takes over the server's address until the end.
    Stranger(ServerSelector, ImpostorKind),
    /// Two replicas swap addresses until the end.
    SwapServers(ServerSelector, ServerSelector),
    /// The node's process dies; it starts again at the end.
    KillNode(NodeSelector),
    /// SIGSTOP, SIGCONT at the end.
    PauseNode(NodeSelector),
    /// The node's machine is suspended.
    SuspendNode(NodeSelector),
    /// The node's wall clock jumps by this many hours.
    SetWall(NodeSelector, i64),
    /// The node's disk takes up to this many milliseconds per entry.
    SlowDisk(NodeSelector, u64),
    /// Recovery starts reach the node's Raft this many milliseconds late, so other proposals overtake them.
    HoldStarts(NodeSelector, u64),
    /// The node loses its data directory and returns with an empty one under its old id. It is then replaced
    /// under a new id.
    WipeNode(NodeSelector),
    /// The node is replaced by a new one.
    ReplaceNode(NodeSelector),
    /// The node is partitioned from all other nodes.
    IsolateNode(NodeSelector),
    /// Packets from the first node to the second are dropped.
    CutNodes(NodeSelector, NodeSelector),
    /// Packets from the node to the server are dropped.
    CutNodeServer(NodeSelector, ServerSelector),
    /// Packets from the server to the node are dropped.
    CutServerNode(ServerSelector, NodeSelector),
    /// A majority of the nodes cannot reach the server, but its replicas can.
    CutMajority(ServerSelector),
    /// Packets between two servers are dropped in both directions.
    CutServers(ServerSelector, ServerSelector),
    /// The server is partitioned from everything.
    IsolateServer(ServerSelector),
    /// Two servers can reach only each other and the clients.
    Aside(ServerSelector, ServerSelector),
    /// A datacenter is partitioned from the rest.
    CutDatacenter(u8),
    /// This percentage of all packets is lost.
    Loss(u64),
    /// All packets are delayed by this many milliseconds.
    Delay(u64),
    /// All of the server's links go down and up, changing at this interval in milliseconds.
    FlapServer(ServerSelector, u64),
    /// The link between a node and a server goes down and up.
    FlapNodeServer(NodeSelector, ServerSelector, u64),
    /// No node reaches any other.
    Apart,
    /// A fault in Raft itself (tier B).
    Raft(RaftFault),
}

/// When a fault starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// At this simulated time.
    At(u64),
    /// This many milliseconds after a recovery first reaches the point.
    After(Point, u64),
}

/// A point in a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// The start is proposed.
    Proposed,
    /// The start is committed.
    Started,
    /// A step of this name begins.
    Step(&'static str),
    /// The candidate is chosen.
    Decided,
    /// Past the point of no return.
    Intent,
    /// The new primary is published.
    Published,
}

/// A scheduled fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedFault {
    pub when: When,
    /// Duration of the fault.
    pub for_ms: u64,
    pub fault: Fault,
}

/// Reverts an active fault and returns whether the fault had an effect.
pub type Undo = Box<dyn FnOnce(&mut World) -> bool + Send>;

/// The faults of a run.
#[derive(Default)]
pub struct Faults {
    waiting: Vec<(usize, PlannedFault)>,
    undo: Vec<(usize, Undo)>,
    /// Number of faults that had an effect.
    pub effective: usize,
    /// The kinds of fault that had an effect, for the summary.
    pub kinds: std::collections::BTreeSet<String>,
    all_ended: bool,
}

impl World {
    /// Plans the faults of a run.
    pub fn plan_faults(&mut self, faults: Vec<PlannedFault>) {
        for (number, planned) in faults.into_iter().enumerate() {
            match planned.when {
                When::At(at) => self.at(at, move |world| world.install(number, planned)),
                When::After(..) => self.faults.waiting.push((number, planned)),
            }
        }
    }

    /// Schedules the faults that wait for a recovery to reach `point`.
    pub fn point_reached(&mut self, point: Point) {
        let waits_for_point = |(_, planned): &mut (usize, PlannedFault)| matches!(planned.when, When::After(at, _) if at == point);
        let due: Vec<_> = self.faults.waiting.extract_if(.., waits_for_point).collect();
        for (number, planned) in due {
            let When::After(_, ms) = planned.when else { continue };
            self.after(ms, move |world| world.install(number, planned));
        }
    }

    fn install(&mut self, number: usize, planned: PlannedFault) {
        if self.faults.all_ended {
            return;
        }
        let PlannedFault { fault, for_ms, .. } = planned;
        self.record_event(Event::Fault { number, what: format!("{fault:?} for {for_ms} ms") });
        let kind = format!("{fault:?}");
        let kind = kind.split(['(', ' ']).next().unwrap_or_default().to_owned();
        match self.inject(fault, for_ms) {
            None => self.record_event(Event::FaultOver { number, took_effect: false }),
            Some(undo) => {
                self.faults.undo.push((number, undo));
                self.after(for_ms, move |world| {
                    if world.revert(number) {
                        world.faults.kinds.insert(kind);
                    }
                });
            }
        }
    }

    fn revert(&mut self, number: usize) -> bool {
        let Some(at) = self.faults.undo.iter().position(|(n, _)| *n == number) else { return false };
        let (_, undo) = self.faults.undo.remove(at);
        let took_effect = undo(self);
        self.faults.effective += usize::from(took_effect);
        self.record_event(Event::FaultOver { number, took_effect });
        took_effect
    }

    /// Ends all faults, restarts every server and node that is down, and resumes those that are stopped.
    pub fn heal_everything(&mut self) {
        self.faults.all_ended = true;
        self.faults.waiting.clear();
        while let Some((number, _)) = self.faults.undo.last() {
            let number = *number;
            self.revert(number);
        }
        self.net.heal_all();
        self.fleet.paths_changed(self.now);
        let now = self.now;
        for no in (0..self.fleet.servers().len()).map(ServerNo) {
            self.fleet.thaw(no, now);
            self.fleet.unstall(no, now);
            self.fleet.restart(no, now);
        }
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        for node in nodes {
            self.resume_node(node, 1_000, false);
            self.start_node(node);
        }
        self.log_message("EVERYTHING IS HEALED");
    }

    /// Returns the server that the selector currently refers to.
    pub fn select_server(&self, selector: ServerSelector) -> Option<ServerNo> {
        let count = self.fleet.servers().len();
        let primary = self.primary();
        let decision = || self.group.state.recoveries.values().next_back()?.decision.as_ref();
        match selector {
            ServerSelector::Primary => primary,
            ServerSelector::Server(at) => Some(ServerNo(at % count)),
            ServerSelector::Other(at) => {
                let others: Vec<usize> = (0..count).filter(|no| Some(ServerNo(*no)) != primary).collect();
                others.get(at % others.len().max(1)).copied().map(ServerNo)
            }
            ServerSelector::Candidate => self.server_at(&decision()?.candidate.address),
            ServerSelector::Acker => self.server_at(&decision()?.ackers.first()?.target.address),
        }
    }

    /// Returns the recorded primary.
    pub fn primary(&self) -> Option<ServerNo> {
        let cluster = self.group.state.clusters.values().next()?;
        self.server_at(&cluster.primary_member()?.address)
    }

    pub fn select_node(&self, selector: NodeSelector) -> Option<u64> {
        let leader = self.leader();
        match selector {
            NodeSelector::Leader => leader,
            NodeSelector::Node(id) => Some(id),
            NodeSelector::Other(at) => {
                let members = self.group.state.voters.keys().filter(|id| Some(**id) != leader);
                let others: Vec<u64> = members.copied().collect();
                others.get(at % others.len().max(1)).copied()
            }
        }
    }

    fn inject(&mut self, fault: Fault, for_ms: u64) -> Option<Undo> {
        let now = self.now;
        match fault {
            Fault::KillServer(selector, how) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.kill(no, how, now);
                self.restarted.insert(no);
                Some(Box::new(move |world| {
                    world.fleet.restart(no, world.now);
                    true
                }))
            }
            Fault::ShutDown(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.shut_down(no, 500, now);
                self.restarted.insert(no);
                Some(Box::new(move |world| {
                    world.fleet.restart(no, world.now);
                    true
                }))
            }
            Fault::FreezeServer(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.freeze(no, now);
                Some(Box::new(move |world| {
                    world.fleet.thaw(no, world.now);
                    true
                }))
            }
            Fault::StallServer(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.stall(no, now);
                Some(Box::new(move |world| {
                    world.fleet.unstall(no, world.now);
                    true
                }))
            }
            Fault::SaturateServer(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.saturate(no, now);
                Some(Box::new(move |world| {
                    world.fleet.occupy(no, 0, world.now);
                    true
                }))
            }
            Fault::HoldApplier(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.hold_applier(no, true, now);
                Some(Box::new(move |world| {
                    world.fleet.hold_applier(no, false, world.now);
                    true
                }))
            }
            Fault::Backup(selector, lock) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.lock_for_backup(no, Some(lock), now);
                Some(Box::new(move |world| {
                    world.fleet.lock_for_backup(no, None, world.now);
                    true
                }))
            }
            Fault::StopReceiver(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                let is_stopped = |channel: &Channel| channel.receiver == Receiver::Stopped;
                if self.fleet.server(no).channels.iter().all(is_stopped) {
                    return None;
                }
                self.fleet.stop_threads(no, Thread::Receiver, now);
                Some(Box::new(move |world| {
                    world.operator_starts_receiver(no);
                    true
                }))
            }
            Fault::WriteErrant(selector) => {
                let no = self
                    .select_server(selector)
                    .filter(|no| self.is_server_running(*no) && Some(*no) != self.primary())?;
                // A real server would hold this commit back, as it does those of the clients.
                if self.fleet.server(no).holds_commits_indefinitely() {
                    return None;
                }
                // A server that has been compared, and is about to get its channel, counts as a replica.
                let is_rejoining = self.group.state.rejoin_tasks.values().any(|task| {
                    task.stage == quorate_core::structure::rejoin_tasks::RejoinTaskStage::Rejoining
                        && self.server_at(&task.target.address) == Some(no)
                });
                let is_local = is_rejoining || !self.fleet.server(no).channels.is_empty();
                self.fleet.write_errant_as(no, 1_000_000 + now, is_local, now);
                self.errant.entry(no).or_insert(now);
                Some(Box::new(|_| true))
            }
            Fault::SemiSyncTimeout(selector) => {
                let no = self.select_server(selector).filter(|no| self.is_server_running(*no))?;
                self.fleet.set_semi_sync_timeout(no, 1_000, now);
                Some(Box::new(|_| true))
            }
            Fault::Stranger(selector, kind) => self.put_impostor(selector, kind),
            Fault::SwapServers(a, b) => self.swap_servers(a, b),
            Fault::Raft(fault) => self.inject_raft_fault(fault),
            other => self.inject_node_fault(other, for_ms),
        }
    }

    /// Restarts a receiver as an operator would, waiting for any running recovery, which may depend on it
    /// being stopped.
    pub fn operator_starts_receiver(&mut self, no: ServerNo) {
        let busy = self.group.state.clusters.values().any(|cluster| cluster.active_recovery.is_some());
        if busy {
            self.after(OPERATOR_POLL_MS, move |world| world.operator_starts_receiver(no));
        } else if self.is_server_running(no) && Some(no) != self.primary() {
            self.fleet.start_threads(no, Thread::Receiver, self.now);
        }
    }

    fn inject_node_fault(&mut self, fault: Fault, for_ms: u64) -> Option<Undo> {
        match fault {
            Fault::KillNode(selector) => {
                let node = self.select_node(selector)?;
                self.kill_node(node).then_some(())?;
                Some(Box::new(move |world| {
                    world.start_node(node);
                    true
                }))
            }
            Fault::PauseNode(selector) | Fault::SuspendNode(selector) => {
                let suspended = matches!(fault, Fault::SuspendNode(_));
                let node = self.select_node(selector)?;
                self.pause_node(node).then_some(())?;
                Some(Box::new(move |world| {
                    world.resume_node(node, for_ms, suspended);
                    true
                }))
            }
            Fault::SetWall(selector, hours) => {
                let node = self.select_node(selector)?;
                self.process(node)?.clocks.set_wall(hours * 3_600_000);
                Some(Box::new(|_| true))
            }
            Fault::SlowDisk(selector, ms) => {
                let node = self.select_node(selector)?;
                let before = std::mem::replace(&mut self.nodes.get_mut(&node)?.sync_ms, ms);
                Some(Box::new(move |world| {
                    if let Some(entry) = world.nodes.get_mut(&node) {
                        entry.sync_ms = before;
                    }
                    true
                }))
            }
            Fault::HoldStarts(selector, ms) => {
                let node = self.select_node(selector)?;
                self.nodes.get_mut(&node)?.start_delay = Some(StartDelay { ms, took_effect: false });
                Some(Box::new(move |world| {
                    let hold = world.nodes.get_mut(&node).and_then(|entry| entry.start_delay.take());
                    hold.is_some_and(|hold| hold.took_effect)
                }))
            }
            Fault::WipeNode(selector) if self.tier == Tier::B => {
                self.inject_raft_fault(RaftFault::Wipe(selector))
            }
            Fault::ReplaceNode(selector) if self.tier == Tier::B => {
                self.inject_raft_fault(RaftFault::Replace(selector))
            }
            Fault::WipeNode(selector) => {
                let node = self.select_node(selector)?;
                self.wipe_node(node).then_some(())?;
                Some(Box::new(move |world| {
                    world.replace_node(node);
                    true
                }))
            }
            Fault::ReplaceNode(selector) => {
                let node = self.select_node(selector)?;
                self.replace_node(node).then_some(())?;
                Some(Box::new(|_| true))
            }
            other => self.inject_network_fault(other),
        }
    }

    fn inject_network_fault(&mut self, fault: Fault) -> Option<Undo> {
        let one = |no: ServerNo| Select::One(Endpoint::Server(no.0));
        let node = |id: u64| Select::One(Endpoint::Node(id));
        let both = |a: Select, b: Select| vec![(a.clone(), b.clone()), (b, a)];
        let links = match fault {
            Fault::IsolateNode(selector) => both(node(self.select_node(selector)?), Select::Nodes),
            Fault::CutNodes(a, b) => vec![(node(self.select_node(a)?), node(self.select_node(b)?))],
            Fault::CutNodeServer(a, b) => vec![(node(self.select_node(a)?), one(self.select_server(b)?))],
            Fault::CutServerNode(a, b) => vec![(one(self.select_server(a)?), node(self.select_node(b)?))],
            Fault::CutMajority(selector) => {
                let server = one(self.select_server(selector)?);
                let voters: Vec<u64> = self.group.state.voters.keys().copied().collect();
                let majority = voters.len() / 2 + 1;
                voters.into_iter().take(majority).flat_map(|id| both(node(id), server.clone())).collect()
            }
            Fault::CutServers(a, b) => both(one(self.select_server(a)?), one(self.select_server(b)?)),
            Fault::IsolateServer(selector) => both(one(self.select_server(selector)?), Select::All),
            Fault::Aside(a, b) => {
                let aside = [self.select_server(a)?, self.select_server(b)?];
                let servers = (0..self.fleet.servers().len()).map(ServerNo);
                let rest = servers.filter(|no| !aside.contains(no)).map(one).chain([Select::Nodes]);
                rest.flat_map(|rest| aside.into_iter().flat_map(move |no| both(one(no), rest.clone())))
                    .collect()
            }
            Fault::CutDatacenter(at) => both(Select::Datacenter(at), Select::OutOf(at)),
            Fault::Apart => vec![(Select::Nodes, Select::Nodes)],
            Fault::Loss(percent) => return self.disturb_all_links(NetFault::Loss(percent)),
            Fault::Delay(ms) => return self.disturb_all_links(NetFault::Delay(ms)),
            Fault::FlapServer(selector, period) => {
                let links = both(one(self.select_server(selector)?), Select::All);
                return Some(self.flap(links, period));
            }
            Fault::FlapNodeServer(a, b, period) => {
                let links = both(node(self.select_node(a)?), one(self.select_server(b)?));
                return Some(self.flap(links, period));
            }
            other => unreachable!("{other:?} is not a network fault"),
        };
        Some(self.cut(links))
    }

    fn disturb_all_links(&mut self, fault: NetFault) -> Option<Undo> {
        let rule = self.add_net_fault(Select::All, Select::All, fault);
        Some(Box::new(move |world| world.heal(rule) > 0))
    }

    pub fn cut(&mut self, links: Vec<(Select, Select)>) -> Undo {
        let rules: Vec<u64> =
            links.into_iter().map(|(a, b)| self.add_net_fault(a, b, NetFault::Cut)).collect();
        Box::new(move |world| rules.into_iter().map(|rule| world.heal(rule)).sum::<u64>() > 0)
    }

    fn flap(&mut self, links: Vec<(Select, Select)>, period: u64) -> Undo {
        let on = std::sync::Arc::new(std::sync::Mutex::new((true, 0)));
        let shared = on.clone();
        self.flap_down(links, period, shared);
        Box::new(move |_| {
            let mut shared = on.lock().expect(super::world::POISON);
            shared.0 = false;
            shared.1 > 0
        })
    }

    /// Cuts the links for one period and schedules the next cycle. `shared` holds whether the fault is still
    /// active, and how many cuts have dropped a packet.
    fn flap_down(
        &mut self,
        links: Vec<(Select, Select)>,
        period: u64,
        shared: std::sync::Arc<std::sync::Mutex<(bool, u64)>>,
    ) {
        if !shared.lock().expect(super::world::POISON).0 {
            return;
        }
        let undo = self.cut(links.clone());
        self.after(period, move |world| {
            let dropped_packets = undo(world);
            shared.lock().expect(super::world::POISON).1 += u64::from(dropped_packets);
            world.after(period, move |world| world.flap_down(links, period, shared));
        });
    }

    /// Returns whether a server restarted with a configuration file that disables semi-sync or limits its
    /// timeout, and the reconciler has not yet restored it. A server that boots read-only is not affected,
    /// unless an operator had to make it writable.
    pub fn lost_semi_sync_at_restart(&self, no: ServerNo) -> bool {
        let server = self.fleet.server(no);
        let waits = server.semi.source_enabled && server.semi.source.timeout_ms == TIMEOUT_MAX_MS;
        let may_have_lost = server.power_failed_ms.is_some() && server.spec.sync_binlog != 1;
        self.restarted.contains(&no) && !waits && (!server.boot_config().read_only || may_have_lost)
    }

    /// Returns whether a server's process is up and not frozen.
    pub fn is_server_running(&self, no: ServerNo) -> bool {
        self.fleet.server(no).runs()
    }
}
