//! The model's state: the log, two nodes that can lead, three servers, and the steps in flight between them.

use std::{
    hash::{Hash as _, Hasher as _},
    rc::Rc,
    sync::OnceLock,
    time::Duration,
};

use quorate_core::{
    operation::promotion::{PromotionMachine, StepId},
    replicated::{Change, State},
    step::Step,
};
use quorate_executor::Permit;
use tokio::time::Instant;

use crate::{
    fingerprint,
    hasher::QuickHasher,
    memo::{self, Input, Interned, Summary},
    milestones::Milestone,
    scenario::Scenario,
    servers::{GtidCounts, SERVERS, Servers, StepResult},
};

/// The start of the model's clock. No other number in the state is this large, so the fingerprint can
/// recognize timestamps.
pub const BASE_MS: u64 = 1_000_000_000_000;
/// The length of a `Pause` event, which exceeds every deadline of a recovery, its steps and their permits.
pub const PAUSE_MS: u64 = 20_000;
/// The number of nodes that can lead. A third node only votes.
pub const NODES: usize = 2;

/// The originator of a proposal, which is notified when it commits.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Proposer {
    /// The driver of the proposing node.
    Driver,
    /// The leader's task, starting a recovery.
    Start,
    /// The leader's task, taking over a recovery. `cancel` says whether it then cancels the recovery.
    TakeOver { cancel: bool },
}

/// An uncommitted proposal in its leader's log.
#[derive(Debug, Clone)]
pub struct Pending {
    pub node: usize,
    pub term: u64,
    pub change: Rc<Interned<Change>>,
    pub request_id: Option<&'static str>,
    pub sender: Proposer,
    pub since_ms: u64,
}

/// The state that `daemon::driver` keeps for one recovery.
#[derive(Debug, Clone)]
pub struct Driver {
    pub recovery: u64,
    pub term: u64,
    pub machine: Rc<Interned<PromotionMachine>>,
    /// The old primary's GTID set when it was last probed.
    pub known: GtidCounts,
    /// The number of proposals that the driver is waiting for. Meanwhile its inputs queue up in `inbox`.
    pub uncommitted: usize,
    pub inbox: Vec<QueuedInput>,
}

/// A queued input for a state machine. When worlds are compared, `action_hash` stands in for the input's step
/// id.
#[derive(Debug, Clone, Copy)]
pub struct QueuedInput {
    pub input: Input,
    /// The fingerprint of the action that finished.
    pub action_hash: u64,
}

#[derive(Debug, Clone)]
pub struct Node {
    /// Whether the node is partitioned from the group, so that its state is stale. It can still reach the
    /// servers.
    pub cut_off: bool,
    /// The term in which the node believes that it is the leader.
    pub leader_term: Option<u64>,
    /// The replicated state as applied on this node.
    pub applied: Rc<Interned<State>>,
    pub driver: Option<Driver>,
}

/// The reason why a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A step of a recovery, run by the recovery's owner.
    Step(StepId),
    /// A recovery's fence, requested by the recovery's owner.
    Fence { asked_by: usize },
    /// A rejoin task's fence, which any node may run. `waiting` says whether the task was still waiting for
    /// its first fence.
    Task { id: u64, waiting: bool },
    /// A rejoin task's step in which the leader makes the server a replica of the primary.
    Rejoin { id: u64 },
}

/// The progress of an in-flight step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Progress {
    /// Delegated to another node, which has not started it yet.
    Asked,
    /// Permitted, but not sent yet.
    Permitted,
    /// In transit or queued on the server. It may or may not take effect.
    Sent,
    /// The step has taken effect, but its sender does not know the result yet.
    Landed,
}

/// A step that has been started and may still take effect or report its result.
#[derive(Debug, Clone)]
pub struct InFlightStep {
    /// The node whose session executes the step.
    pub node: usize,
    pub server: usize,
    pub step: Rc<Step>,
    /// The fingerprint of the step's action.
    pub action_hash: u64,
    pub origin: Origin,
    /// The id of the recovery or rejoin task that permitted the step. `term` and `expires_ms` are also the
    /// permit's.
    pub permitted_by: u64,
    pub term: u64,
    pub expires_ms: u64,
    pub progress: Progress,
    /// Whether the sender has stopped waiting for the result.
    pub abandoned: bool,
    /// Whether another node has verified, since the step was permitted, that this node has no session on the
    /// server.
    pub cleared: bool,
    /// The result, once the step has taken effect.
    pub end: Option<StepResult>,
}

impl InFlightStep {
    /// Returns whether the step's permit is still valid, using the executor's own check.
    pub fn permitted(&self, now_ms: u64) -> bool {
        let expires = instant(self.expires_ms);
        let permit = Permit {
            recovery: String::new(),
            log_index: self.permitted_by,
            term: self.term,
            confirmed: expires,
            expires,
        };
        permit.is_unexpired(instant(now_ms))
    }
}

/// What a switchover can know about writes behind its fence, before its point of no return.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum FenceCheck {
    /// The old primary has not been read since its fence, and has taken no such write.
    #[default]
    Pending,
    /// The old primary has taken a write that the reading will show, or has shown.
    MustFail,
    /// The reading came before any such write, or failed.
    Over,
}

/// History that only the invariant checks need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// The writes that were acknowledged under semi-sync.
    pub acknowledged: GtidCounts,
    /// The latest recovery that attempted its fence.
    pub fence_tried: u64,
    /// The latest recovery that tried to stop IO threads, and on which servers.
    pub stop_tried: (u64, [bool; SERVERS]),
    /// A recovery, its owner's term, and the servers whose IO thread that owner has seen stopped.
    pub stopped: (u64, u64, [bool; SERVERS]),
    /// Whether a server has died since the latest recovery started.
    pub died: bool,
    pub fence_check: FenceCheck,
}

#[derive(Clone)]
pub struct World {
    pub scenario: &'static Scenario,
    pub now_ms: u64,
    pub index: u64,
    pub term: u64,
    pub state: Rc<Interned<State>>,
    /// The leader of `term`, if it is connected to a majority.
    pub leader: Option<usize>,
    pub pending: Vec<Pending>,
    pub nodes: [Node; NODES],
    pub servers: Servers,
    pub flights: Vec<InFlightStep>,
    /// The number of faults that may still occur.
    pub faults: u32,
    /// The number of recoveries that may still be started.
    pub starts: u32,
    /// The number of times that a client may still repeat its request.
    pub retries: u32,
    pub history: History,
    /// The first invariant violation.
    pub violation: Option<String>,
    /// The milestones that the event which led to this world has reached.
    pub reached: Vec<Milestone>,
}

impl World {
    pub fn violate(&mut self, message: impl Into<String>) {
        self.violation.get_or_insert(message.into());
    }

    pub fn node_id(node: usize) -> u64 {
        node as u64 + 1
    }

    /// Returns whether no recovery is running and no node has a driver or a pending proposal.
    pub fn settled(&self) -> bool {
        let runs = self.summary().running.is_some();
        !runs && self.pending.is_empty() && self.nodes.iter().all(|node| node.driver.is_none())
    }

    /// Returns the summary of the committed state.
    pub fn summary(&self) -> Rc<Summary> {
        memo::summary(&self.state)
    }

    /// Returns a hash that is equal for worlds with the same possible futures.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = QuickHasher::new();
        let h = &mut hasher;
        let state = |state: &Interned<State>| {
            state.fingerprint(self.now_ms, |state| fingerprint::of_state(self.now_ms, state))
        };
        state(&self.state).hash(h);
        (self.term, self.leader, (self.faults, self.starts, self.retries), self.history, self.servers)
            .hash(h);
        for pending in &self.pending {
            (pending.node, pending.term, pending.request_id, &pending.sender, pending.change.number).hash(h);
            (pending.since_ms == self.now_ms).hash(h);
        }
        for node in &self.nodes {
            (node.cut_off, node.leader_term, node.driver.is_some(), state(&node.applied)).hash(h);
            if let Some(driver) = &node.driver {
                self.hash_driver(driver, h);
            }
        }
        let mut flights: Vec<u64> = self.flights.iter().map(|flight| self.hash_flight(flight)).collect();
        flights.sort_unstable();
        flights.hash(h);
        hasher.finish()
    }

    fn hash_driver(&self, driver: &Driver, h: &mut QuickHasher) {
        let machine =
            driver.machine.fingerprint(self.now_ms, |machine| fingerprint::of(self.now_ms, machine));
        (driver.recovery, driver.term, driver.uncommitted, driver.known, machine).hash(h);
        for queued in &driver.inbox {
            let input = match queued.input {
                Input::Step { end, .. } => Input::Step { id: 0, end },
                input => input,
            };
            (queued.action_hash, input).hash(h);
        }
    }

    fn hash_flight(&self, flight: &InFlightStep) -> u64 {
        let mut hasher = QuickHasher::new();
        let h = &mut hasher;
        let origin = match flight.origin {
            Origin::Step(_) => Origin::Step(0),
            other => other,
        };
        (flight.node, flight.server, origin, flight.permitted_by, flight.term, flight.permitted(self.now_ms))
            .hash(h);
        (flight.progress, flight.abandoned, flight.cleared, flight.action_hash, flight.end).hash(h);
        hasher.finish()
    }
}

/// Converts model time to the `Instant` that the executor uses.
pub fn instant(at_ms: u64) -> Instant {
    static BEGAN: OnceLock<Instant> = OnceLock::new();
    *BEGAN.get_or_init(Instant::now) + Duration::from_millis(at_ms - BASE_MS)
}

const _: () = assert!(SERVERS == 3 && NODES == 2);
