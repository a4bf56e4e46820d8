//! A Quorate node: its persistent state, and its process while it runs.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::{
    executor::SimServers,
    host::{Clocks, SimHost, Tasks},
    net::Endpoint,
    peers::SimPeers,
    raft::{Disk, SimLog, VolatileState},
    real::{self, Crash, Member, Storage, Tier},
    trace::Event,
    watched::Watched,
    world::{Action, Sim, World},
};
use quorate_daemon::{
    actors::{self, Actors},
    base::ports::{Host, Ports},
};
use quorate_executor::StallDetector;

/// One node.
pub struct Node {
    /// Identifies the node's data directory (P9).
    pub incarnation: Arc<str>,
    /// Persistent state in tier A.
    pub disk: Disk,
    /// Persistent state in tier B.
    pub storage: Storage,
    /// Number of entries between snapshots, and number kept after one.
    pub snapshot_every: (usize, usize),
    pub process: Option<Process>,
    /// Number of times the node has started.
    pub boots: u64,
    /// Maximum delay between committing and applying an entry.
    pub apply_lag_ms: u64,
    /// Maximum time to sync an entry to disk.
    pub sync_ms: u64,
    /// The time that a fault adds to each sync.
    pub extra_sync_ms: u64,
    /// A fault that delays recovery starts before they reach Raft.
    pub start_delay: Option<StartDelay>,
    /// Parts per million by which its clock is fast.
    pub drift: i64,
}

/// A delay imposed on recovery starts.
pub struct StartDelay {
    pub ms: u64,
    /// Whether a start was delayed.
    pub took_effect: bool,
}

/// The process of a node.
pub struct Process {
    /// The number of this start of the node. It distinguishes the process from earlier ones.
    pub boot: u64,
    pub tasks: Arc<Tasks>,
    pub clocks: Arc<Clocks>,
    /// Total stall time that the process has detected, in milliseconds.
    pub pauses: Arc<Watched<u64>>,
    /// Actions queued while the process is paused. `None` if it is running.
    pub paused_actions: Option<Vec<Action>>,
    /// Raft state in tier A.
    pub raft: VolatileState,
    /// Raft state in tier B, once the store is open.
    pub member: Option<Member>,
    pub actors: Option<Actors>,
    /// The stall detector of the executor, which is told of each stall.
    pub stall_detector: Arc<StallDetector>,
}

impl Node {
    /// Creates a node that has never run.
    pub fn new(incarnation: String, snapshot_every: (usize, usize)) -> Self {
        Self {
            incarnation: incarnation.into(),
            disk: Disk::default(),
            storage: Storage::default(),
            snapshot_every,
            process: None,
            boots: 0,
            apply_lag_ms: 0,
            start_delay: None,
            sync_ms: 0,
            extra_sync_ms: 0,
            drift: 0,
        }
    }
}

/// A process that is about to start its actors.
struct Starting {
    sim: Sim,
    node: u64,
    boot: u64,
    host: Arc<dyn Host>,
    log: Arc<SimLog>,
    nodes: Vec<u64>,
}

impl Starting {
    async fn begin(self) {
        let Self { sim, node, boot, host, log, nodes } = self;
        let servers = Arc::new(SimServers::new(sim.clone(), node, boot, host.clone(), nodes));
        let peers = Arc::new(SimPeers { sim: sim.clone(), node, boot });
        let actors = actors::start(Ports { log, peers, servers, host });
        sim.with(|world| {
            if world.is_alive(node, boot) {
                world.process(node).expect("it lives").actors = Some(actors);
            }
        });
    }
}

impl Node {
    /// Returns how often the current process's tasks have been polled.
    pub fn polls(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.tasks.polls.load(Relaxed))
    }
}

impl World {
    /// Returns a node's process, if it has one.
    pub fn process(&mut self, node: u64) -> Option<&mut Process> {
        self.nodes.get_mut(&node).and_then(|node| node.process.as_mut())
    }

    /// Returns whether this boot of the node is still alive, paused or not.
    pub fn is_alive(&self, node: u64, boot: u64) -> bool {
        self.nodes.get(&node).and_then(|n| n.process.as_ref()).is_some_and(|p| p.boot == boot)
    }

    /// Returns whether a node's process is alive and not paused.
    pub fn runs(&self, node: u64) -> bool {
        self.nodes.get(&node).and_then(|n| n.process.as_ref()).is_some_and(|p| p.paused_actions.is_none())
    }

    /// Runs an action in a process: now, after its pause, or never if the process is gone.
    pub fn as_process(&mut self, node: u64, boot: u64, due: impl FnOnce(&mut World) + Send + 'static) {
        if !self.is_alive(node, boot) {
            return;
        }
        let process = self.process(node).expect("it lives");
        match &mut process.paused_actions {
            Some(held) => held.push(Box::new(due)),
            None => due(self),
        }
    }

    /// Calls `as_process` after `ms`.
    pub fn process_after(
        &mut self,
        node: u64,
        boot: u64,
        ms: u64,
        due: impl FnOnce(&mut World) + Send + 'static,
    ) {
        self.after(ms, move |world| world.as_process(node, boot, due));
    }

    /// Pauses a node's process, like SIGSTOP. Returns whether it was running.
    pub fn pause_node(&mut self, node: u64) -> bool {
        let Some(process) = self.process(node).filter(|p| p.paused_actions.is_none()) else { return false };
        process.paused_actions = Some(Vec::new());
        process.tasks.pause();
        self.record_event(Event::NodePaused(node));
        true
    }

    /// Resumes a node's process, like SIGCONT. The process detects a stall of more than 200 ms within one
    /// tick (25 ms) of its stall detector.
    pub fn resume_node(&mut self, node: u64, slept_ms: u64, suspended: bool) -> bool {
        let tick_ms = self.rng.range(0, 25);
        let woke = self.instant;
        let Some(process) = self.process(node) else { return false };
        let Some(held) = process.paused_actions.take() else { return false };
        let boot = process.boot;
        if suspended {
            process.clocks.suspended(slept_ms);
        }
        if slept_ms > 200 {
            process.stall_detector.record_stall();
        }
        process.tasks.resume((slept_ms > 200).then_some(woke));
        self.record_event(Event::NodeResumed(node));
        for due in held {
            due(self);
        }
        if slept_ms > 200 {
            self.process_after(node, boot, tick_ms, move |world| {
                if let Some(process) = world.process(node) {
                    // The monotonic clock stops while a machine is suspended.
                    let more_ms = if suspended { 0 } else { slept_ms };
                    process.pauses.set(process.pauses.now() + more_ms);
                }
            });
        }
        true
    }

    /// Kills a node's process, like SIGKILL. The disk is kept.
    pub fn kill_node(&mut self, node: u64) -> bool {
        self.end_process(node, Crash::Process)
    }

    /// Ends a node's process by a crash or a power loss.
    pub fn end_process(&mut self, node: u64, crash: Crash) -> bool {
        let Some(process) = self.nodes.get_mut(&node).and_then(|n| n.process.take()) else { return false };
        process.tasks.kill();
        if self.tier == Tier::B {
            self.crash_disk(node, crash);
            self.close_wires_of(node, process.boot, crash == Crash::Power);
        }
        let polls = process.tasks.polls.load(Relaxed);
        self.polls += polls;
        self.close_sessions_of(node, process.boot);

        self.record_event(Event::NodeKilled(node));
        true
    }

    /// Starts a node's process and its actors.
    pub fn start_node(&mut self, node: u64) -> bool {
        if self.nodes.get(&node).is_none_or(|entry| entry.process.is_some()) {
            return false;
        }
        let host = self.boot_node(node);
        let boot = self.process(node).expect("just booted").boot;
        let sim = self.handle.clone();
        if self.tier == Tier::B {
            let tasks = self.process(node).expect("just booted").tasks.clone();
            tokio::spawn(tasks.task(Box::pin(real::begin(sim, node, boot, host))));
            return true;
        }
        let nodes = self.nodes[&node].disk.config().voters.keys().copied().collect();
        let log = SimLog::new(self, node);
        // The actors use their ports immediately, so they must start while the world is unlocked.
        let began = Starting { sim, node, boot, host, log: Arc::new(log), nodes };
        self.handle.start(began.begin());
        true
    }

    /// The node loses its data directory: it comes back with an empty one, of another incarnation, under its
    /// old id.
    pub fn wipe_node(&mut self, node: u64) -> bool {
        // Losing a second node meanwhile could lose the quorum, which needs a manual `quorate nodes rescue`.
        if self.replacing.is_some() || !self.kill_node(node) {
            return false;
        }
        self.replacing = Some(node);
        self.wipe(node);
        true
    }

    /// Wipes a node even if another is being replaced.
    pub fn wipe(&mut self, node: u64) {
        self.kill_node(node);
        let entry = self.nodes.get_mut(&node).expect("a node of the run");
        entry.incarnation = format!("{}-wiped", entry.incarnation).into();
        (entry.disk, entry.storage) = (Disk::default(), Storage::default());
        self.log_message(format!("node {node} has lost its data directory"));
        self.start_node(node);
    }

    /// Replaces a node with one that has a new id, as an operator would.
    pub fn replace_node(&mut self, old: u64) -> bool {
        let new = self.nodes.keys().max().expect("nodes") + 1;
        let Some(entry) = self.nodes.get(&old) else { return false };
        if self.replacing.is_some_and(|other| other != old) {
            return false;
        }
        self.replacing = Some(old);
        let snapshot_every = entry.snapshot_every;
        self.nodes.insert(new, Node::new(format!("i{new}"), snapshot_every));
        let datacenter = self.net.datacenter(Endpoint::Node(old));
        self.net.set_datacenter(Endpoint::Node(new), datacenter);
        self.start_node(new);
        self.replace_step(old, new, 0);
        true
    }

    /// Removes the old voter and then adds the new one, retrying each until it is committed.
    fn replace_step(&mut self, old: u64, new: u64, tries: u32) {
        let voters = self.group.state.voters.clone();
        if voters.contains_key(&new) {
            self.kill_node(old);
            self.nodes.remove(&old);
            self.replacing = None;
            return;
        }
        match voters.contains_key(&old) {
            true => self.remove_voter(old),
            false => self.add_voter(new),
        };
        if tries < 400 {
            self.after(250, move |world| world.replace_step(old, new, tries + 1));
        }
    }

    /// Creates a node's process without its actors, and returns their host.
    fn boot_node(&mut self, node: u64) -> Arc<dyn Host> {
        let uptime = self.rng.range(10_000, 100_000_000);
        let now = self.now;
        let entry = self.nodes.get_mut(&node).expect("a node of the run");
        assert!(entry.process.is_none(), "the node is already running");
        entry.boots += 1;
        let boot = entry.boots;
        let clocks = Arc::new(Clocks::new(self.handle.clock().clone(), entry.drift, uptime, 0));
        let tasks = Arc::new(Tasks::new(self.handle.clock().clone()));
        let pauses = Arc::new(Watched::new(0));
        let raft = VolatileState::restore(&entry.disk, now);
        let names = (self.seed, node, boot);
        let host = SimHost::new(tasks.clone(), clocks.clone(), pauses.clone(), names, self.holds_upgrade);
        let (held, member, actors) = (None, None, None);
        entry.process = Some(Process {
            boot,
            tasks,
            clocks,
            pauses,
            paused_actions: held,
            raft,
            member,
            actors,
            stall_detector: Arc::default(),
        });
        self.record_event(Event::NodeStarted(node));
        if self.tier == Tier::A {
            self.begin_raft(node);
        }
        Arc::new(host)
    }
}
