//! The state of one run and its event loop. A single queue, ordered by time and then by insertion, decides
//! the order of all events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use tokio::{sync::Notify, task::yield_now, time::Instant};

use super::fleet::log::TxnId;
use quorate_core::replicated::{Change, Command};
use quorate_model::address::Address;
use quorate_model::binlog_export::{ExportSelection, ExportSummary};

use super::{
    check::{Check, Violation, account::applied_change},
    client::Clients,
    clock::Clock,
    count::Counts,
    event_queue::EventQueue,
    fault::Faults,
    fleet::{Account, ConnectResult, Fleet, ServerNo, SessionNo, Statement, Ticket},
    host::Tasks,
    impostor::Impostors,
    lines::Lines,
    net::{Endpoint, Net, NetFault, Select},
    node::Node,
    prober::Probers,
    raft::Group,
    real::{Calls, Members, Tier, Trap, Wires},
    rng::Rng,
    scenario::Kind,
    trace::{Event, Trace},
};

/// The `expect` message for locks. The simulation has one thread and a panic ends the run, so no lock is used
/// after being poisoned.
pub const POISON: &str = "one thread, and a panic ends the run";

/// Number of calls at one instant above which the run is considered to be in an endless loop.
const CALLS_PER_INSTANT_MAX: u64 = 200_000;

/// A scheduled action.
pub type Action = Box<dyn FnOnce(&mut World) + Send>;

/// The complete state of a run.
pub struct World {
    /// Simulated time, in milliseconds since the run began.
    pub now: u64,
    /// `now` as a tokio instant.
    pub instant: Instant,
    queue: EventQueue<Action>,
    /// When the event loop wakes up next, in tier B.
    asleep_until: u64,
    must_wake: bool,
    /// Time of the last event other than an acknowledged write or a state comparison.
    pub last_activity_at: u64,
    /// Number of calls since time last advanced.
    calls_this_instant: u64,
    pub seed: u64,
    /// A handle to this world, for tasks and callbacks.
    pub handle: Sim,
    /// Randomness for delays and losses. The scenario has its own generators.
    pub rng: Rng,
    pub net: Net,
    /// Quorate's nodes.
    pub nodes: BTreeMap<u64, Node>,
    /// The committed log and the state that it produces.
    pub group: Group,
    /// Which Raft implementation the nodes use.
    pub tier: Tier,
    /// Connections between nodes (tier B).
    pub wires: Wires,
    /// RPCs between nodes (tier B).
    pub calls: Calls,
    /// Operators' membership changes.
    pub members: Members,
    /// Power losses that wait for a sync.
    pub traps: Vec<Trap>,
    /// The database servers.
    pub fleet: Fleet,
    /// Connections to the database servers.
    pub lines: Lines,
    pub probers: Probers,
    pub clients: Clients,
    pub faults: Faults,
    /// Servers with errant transactions, and when the first was written.
    pub errant: BTreeMap<ServerNo, u64>,
    /// Replicas that were set up to replicate from another replica.
    pub chained: BTreeSet<ServerNo>,
    /// Servers at an address that belongs to another server.
    pub impostors: Impostors,
    /// When each recovery was published.
    pub published: BTreeMap<u64, u64>,
    /// Servers that have restarted, which reset their settings to those of their configuration files.
    pub restarted: BTreeSet<ServerNo>,
    /// How many acknowledgements a commit waited for when the cluster was adopted; `None` without semi-sync.
    pub semi_sync_acks: Option<u32>,
    /// When starts, decisions and publications were proposed: by node, term and log time.
    pub proposed: BTreeMap<(u64, u64, u64), u64>,
    /// Ids of the operator requests that have had a response.
    pub answered: BTreeSet<String>,
    /// The node that is being replaced: one at a time.
    pub replacing: Option<u64>,
    /// Number of operator requests so far.
    pub operations: u64,
    /// Whether the nodes inspect grants and persisted variables, and can therefore persist settings.
    pub inspects: bool,
    /// Whether the sentences in the results of steps are replaced by others.
    pub rewords: bool,
    /// Whether the group began at the previous feature level, and its nodes have `hold_upgrade`.
    pub holds_upgrade: bool,
    /// The transactions that reseeds have saved to files.
    pub saved: BTreeSet<TxnId>,
    /// Coverage counters.
    pub counts: Counts,
    pub kind: Kind,
    pub trace: Trace,
    pub checks: Vec<Box<dyn Check>>,
    pub violations: Vec<Violation>,
    /// Number of task polls in processes that have ended.
    pub polls: u64,
}

/// The network between database servers. TCP turns a lost packet into a delayed one.
struct ServerNetwork<'a> {
    net: &'a mut Net,
    rng: &'a mut Rng,
}

impl super::fleet::Net for ServerNetwork<'_> {
    fn path(&mut self, from: ServerNo, to: ServerNo) -> Option<u64> {
        self.net.delay_with_retries(Endpoint::Server(from.0), Endpoint::Server(to.0), self.rng)
    }
}

impl World {
    /// Records when a command was proposed. Checkers judge it by what was known then, however late it is
    /// committed.
    pub fn note_proposal(&mut self, node: u64, term: u64, command: &Command) {
        let judged = matches!(
            command.change,
            Change::StartRecovery(_)
                | Change::DecidePromotion { .. }
                | Change::NextCandidate { .. }
                | Change::Publish { .. }
                | Change::AdvanceRejoinTask { .. }
        );
        if judged || command.at_ms == 0 {
            self.proposed.insert((node, term, command.at_ms), self.now);
        }
    }

    /// Schedules an action at `at`, or now if that is in the past.
    pub fn at(&mut self, at: u64, due: impl FnOnce(&mut World) + Send + 'static) {
        let at = at.max(self.now);
        self.queue.push(at, Box::new(due));
        if at < self.asleep_until {
            self.must_wake = true;
        }
    }

    /// Schedules an action after `ms`.
    pub fn after(&mut self, ms: u64, due: impl FnOnce(&mut World) + Send + 'static) {
        self.at(self.now + ms, due);
    }

    /// Sends a packet that runs `due` on arrival. Returns `false` if the network dropped it.
    pub fn send_packet(
        &mut self,
        from: Endpoint,
        to: Endpoint,
        due: impl FnOnce(&mut World) + Send + 'static,
    ) -> bool {
        let Some(delay) = self.net.delay(from, to, &mut self.rng) else { return false };
        self.after(delay, due);
        true
    }

    /// Returns when a recovery was published.
    pub fn published_at(&self, recovery: u64) -> Option<u64> {
        self.published.get(&recovery).copied()
    }

    /// Records an event and passes it to the checkers.
    pub fn record_event(&mut self, event: Event) {
        if let Some((Change::Publish { recovery }, _)) = applied_change(&event) {
            self.published.insert(*recovery, self.now);
        }
        self.record_activity(&event);
        self.check(&event);
        self.count(&event);
        self.trace.push(self.now, event);
    }

    /// Adds a free-text line to the timeline.
    pub fn log_message(&mut self, what: impl Into<String>) {
        self.record_event(Event::Message(what.into()));
    }

    /// Adds a network fault rule and returns its number.
    pub fn add_net_fault(&mut self, from: Select, to: Select, fault: NetFault) -> u64 {
        let rule = self.net.add_fault(from, to, fault);
        self.fleet.paths_changed(self.now);
        rule
    }

    /// Removes a network fault rule and returns how many packets it affected.
    pub fn heal(&mut self, rule: u64) -> u64 {
        let hits = self.net.heal(rule);
        self.fleet.paths_changed(self.now);
        hits
    }

    /// Returns the server at an address.
    pub fn server_at(&self, address: &Address) -> Option<ServerNo> {
        self.fleet.server_at(address)
    }

    /// Saves the selected transactions from a server's binlogs, as a reseed does before it erases them.
    pub fn save_transactions(&mut self, address: &Address, selection: &ExportSelection) -> ExportSummary {
        let log = &self.fleet.server(self.server_at(address).expect("it has just responded")).log;
        let mut summary = ExportSummary { transactions: 0, bytes: 0, missing: selection.wanted.clone() };
        for entry in log.entries()[log.first()..].iter().filter(|entry| selection.includes(&entry.txn.gtid)) {
            self.saved.insert(entry.txn.id);
            summary.transactions += 1;
            summary.missing = summary.missing.subtract(&entry.txn.gtid);
        }
        summary
    }

    /// Delivers a connection request to a server.
    pub fn connect_server(&mut self, server: ServerNo, account: Account, from: Endpoint) -> ConnectResult {
        let host = match from {
            Endpoint::Node(node) => format!("node{node}"),
            Endpoint::Client(client) => format!("client{client}"),
            Endpoint::Server(server) => format!("db{server}"),
        };
        self.fleet.connect(server, &host, account, self.now)
    }

    /// Delivers statements to a server.
    pub fn send_to_session(&mut self, session: SessionNo, statements: Vec<Statement>) -> Ticket {
        self.fleet.send(session, statements, self.now)
    }

    /// Delivers the closing of a connection to a server.
    pub fn end_session(&mut self, session: SessionNo) {
        self.fleet.hang_up(session, self.now);
    }

    fn assert_time_advances(&self) {
        if self.calls_this_instant > CALLS_PER_INSTANT_MAX {
            let last = self.trace.last_lines(30).join("\n");
            let describe = |(id, node): (&u64, &Node)| {
                let live = &node.process.as_ref()?.raft;
                Some(format!("node {id}: {}", live.describe(&node.disk)))
            };
            let nodes: Vec<String> = self.nodes.iter().filter_map(describe).collect();
            let nodes = nodes.join("\n");
            panic!("simulated time is stuck at {} ms; last events:\n{last}\n{nodes}", self.now);
        }
    }

    /// Returns whether the database servers have an event due.
    fn fleet_due(&self) -> bool {
        self.fleet.next_ms().is_some_and(|at| at <= self.now)
    }

    /// Returns when the next event is due, but no later than `end`.
    fn next(&self, end: u64) -> u64 {
        let next = self.queue.next().map_or(end, |at| at.min(end));
        self.fleet.next_ms().map_or(next, |at| at.min(next))
    }

    fn advance_fleet(&mut self) {
        self.fleet.advance(self.now, &mut ServerNetwork { net: &mut self.net, rng: &mut self.rng });
        for output in self.fleet.take_outputs() {
            self.on_server_output(output);
        }
    }
}

/// A shared handle to the world.
#[derive(Clone)]
pub struct Sim {
    shared: Arc<Shared>,
}

struct Shared {
    world: Mutex<Option<World>>,
    /// Actions deferred by callers that may already hold the world's lock.
    deferred: Mutex<Vec<Action>>,
    /// Wakes the event loop, in tier B.
    wake: Notify,
    clock: Clock,
    /// Tasks outside any node's process, such as operators.
    operator_tasks: Arc<Tasks>,
}

impl Sim {
    /// Creates an empty world at time zero.
    pub fn new(seed: u64, tier: Tier) -> Self {
        let clock = Clock::new(tier);
        let instant = clock.instant(0);
        let operator_tasks = Arc::new(Tasks::new(clock.clone()));
        let (deferred, wake) = (Mutex::default(), Notify::new());
        let shared = Shared { world: Mutex::new(None), deferred, wake, clock, operator_tasks };
        let sim = Self { shared: Arc::new(shared) };
        let world = World {
            now: 0,
            instant,
            queue: EventQueue::default(),
            asleep_until: 0,
            must_wake: false,
            last_activity_at: 0,
            calls_this_instant: 0,
            seed,
            handle: sim.clone(),
            rng: Rng::new(seed, "world"),
            net: Net::default(),
            nodes: BTreeMap::new(),
            group: Group::default(),
            tier,
            wires: Wires::default(),
            calls: Calls::default(),
            members: Members::default(),
            traps: Vec::new(),
            fleet: Fleet::default(),
            lines: Lines::default(),
            probers: Probers::default(),
            clients: Clients::default(),
            faults: Faults::default(),
            counts: Counts::default(),
            kind: Kind::Storm,
            published: BTreeMap::new(),
            restarted: BTreeSet::new(),
            semi_sync_acks: None,
            proposed: BTreeMap::new(),
            answered: BTreeSet::new(),
            replacing: None,
            operations: 0,
            inspects: false,
            rewords: false,
            holds_upgrade: false,
            saved: BTreeSet::new(),
            errant: BTreeMap::new(),
            chained: BTreeSet::new(),
            impostors: Impostors::default(),
            trace: Trace::default(),
            checks: Vec::new(),
            violations: Vec::new(),
            polls: 0,
        };
        *sim.shared.world.lock().expect(POISON) = Some(world);
        sim
    }

    /// Runs `act` with the world locked. Calls must not be nested.
    pub fn with<T>(&self, act: impl FnOnce(&mut World) -> T) -> T {
        let mut locked = self.shared.world.lock().expect(POISON);
        let world = locked.as_mut().expect("the run is not over");
        let now = self.shared.clock.now_ms();
        if now == world.now {
            world.calls_this_instant += 1;
        } else {
            (world.now, world.instant, world.calls_this_instant) = (now, self.shared.clock.instant(now), 0);
        }
        world.assert_time_advances();
        let result = act(world);
        let fleet_waits = world.fleet.next_ms().is_some_and(|at| at < world.asleep_until);
        if std::mem::take(&mut world.must_wake) || fleet_waits {
            self.shared.wake.notify_one();
        }
        result
    }

    /// Runs `act` with the world locked, or returns `None` if the run is over.
    pub fn try_with<T>(&self, act: impl FnOnce(&mut World) -> T) -> Option<T> {
        let over = self.shared.world.lock().expect(POISON).is_none();
        (!over).then(|| self.with(act))
    }

    /// Defers an action to the event loop, at the current time. The caller may hold the world's lock.
    pub fn defer(&self, due: impl FnOnce(&mut World) + Send + 'static) {
        self.shared.deferred.lock().expect(POISON).push(Box::new(due));
        self.shared.wake.notify_one();
    }

    pub fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// Spawns a task outside any node's process.
    pub fn start(&self, work: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.shared.operator_tasks.task(Box::pin(work)));
    }

    /// Runs the simulation until `end`, in simulated milliseconds.
    pub async fn run_until(&self, end: u64) {
        match self.shared.clock.is_manual() {
            true => self.run_manual_clock_until(end).await,
            false => self.sleep_until(end).await,
        }
    }

    /// Runs tier A's event loop: due events, then tasks until all are idle, then a jump to the next event or
    /// timer.
    async fn run_manual_clock_until(&self, end: u64) {
        let clock = &self.shared.clock;
        loop {
            self.run_due(end);
            if clock.take_task_woken() {
                yield_now().await;
            }
            let next = self.next(end);
            if next <= clock.now_ms() {
                continue;
            }
            clock.advance_to(next);
            if next >= end {
                return;
            }
        }
    }

    /// Returns when the next event or timer is due, or 0 if there are deferred actions.
    fn next(&self, end: u64) -> u64 {
        if !self.shared.deferred.lock().expect(POISON).is_empty() {
            return 0;
        }
        let next = self.with(|world| world.next(end));
        self.shared.clock.next_ms().map_or(next, |at| at.min(next))
    }

    /// Runs tier B's event loop, in which tokio advances the clock.
    async fn sleep_until(&self, end: u64) {
        loop {
            let next = self.run_due(end);
            let until = self.shared.clock.instant(next);
            tokio::select! {
                biased;
                () = self.shared.wake.notified() => {}
                () = tokio::time::sleep_until(until) => {
                    if next >= end {
                        return;
                    }
                }
            }
        }
    }

    /// Runs everything that is due now, and returns when the next event is due.
    fn run_due(&self, end: u64) -> u64 {
        let deferred = std::mem::take(&mut *self.shared.deferred.lock().expect(POISON));
        self.with(|world| {
            deferred.into_iter().for_each(|due| due(world));
            loop {
                if world.fleet_due() {
                    world.advance_fleet();
                    continue;
                }
                let Some(due) = world.queue.take_due(world.now) else { break };
                due(world);
                world.calls_this_instant += 1;
                world.assert_time_advances();
            }
            let next = world.next(end);
            world.asleep_until = next;
            world.must_wake = false;
            next
        })
    }

    /// Takes the world out of the handle, which breaks the reference cycles.
    pub fn end(&self) -> World {
        self.shared.world.lock().expect(POISON).take().expect("it ends once")
    }
}
