//! The model's transitions: which events are enabled in a world, and what each does.

use quorate_core::{
    replicated::{Phase, RecoveryKind},
    structure::rejoin_tasks::RejoinTaskStage,
};
use quorate_model::server::Flavor;

use crate::{
    flights::StepOutcome,
    memo::Input,
    samples,
    servers::{self, ProcessState, SERVERS},
    world::{Driver, FenceCheck, NODES, Progress, World},
};

/// One transition. The scenario limits how many faults may occur on a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The leader proposes a recovery.
    Start(RecoveryKind),
    /// A client that got no response repeats its request after a leader change.
    AskAgain,
    /// The leader's oldest pending proposal commits.
    Commit,
    /// The in-flight step with this index makes progress.
    Step(usize, StepOutcome),
    /// `Elect(node, kept)`: a node becomes the leader, keeping `kept` of the previous leader's uncommitted
    /// entries.
    Elect(usize, usize),
    /// A deposed leader learns that it is no longer the leader.
    StepDown(usize),
    /// The leader takes over a running recovery. The flag says whether a majority has fresh verdicts.
    TakeOver(bool),
    /// The leader learns that the old primary is responding while a recovery is being rolled back.
    PrimaryAnswers,
    /// A node fences the server of a rejoin task.
    FenceByTask(usize, u64),
    /// The leader rejoins or quarantines the server of a rejoin task.
    Rejoin(u64),
    /// A frozen server resumes or a dead one restarts, while nothing else is in progress.
    Revive(usize),
    /// Enough time passes for every deadline to expire.
    Pause,
    /// Fault: every deadline expires while a step or proposal is still in progress.
    SlowPause,
    /// Fault: a server resumes or restarts while a step or proposal is in progress.
    ReviveEarly(usize),
    /// Fault: the leader crashes and restarts without its in-memory state.
    Crash(usize),
    /// Fault: the leader is partitioned from the group without noticing.
    CutOff(usize),
    /// Fault: a server dies.
    Die(usize),
    /// Fault: the recorded primary freezes.
    Freeze(usize),
    /// Fault: a client writes to a writable server.
    Write(usize),
    /// Fault: an account with READ ONLY ADMIN writes to P, which a switchover has made read-only (MariaDB).
    WriteBehindFence,
    /// Fault: the recovery is cancelled.
    Cancel,
    /// Fault: an operator acknowledges all recoveries.
    Acknowledge,
    /// Fault: an operator disables automatic recoveries.
    SwitchOff,
}

impl Event {
    /// Returns whether the event counts against the scenario's fault budget.
    pub fn is_fault(self) -> bool {
        match self {
            Self::Step(_, outcome) => StepOutcome::FAULTS.contains(&outcome),
            Self::SlowPause
            | Self::ReviveEarly(_)
            | Self::Crash(_)
            | Self::CutOff(_)
            | Self::Die(_)
            | Self::Freeze(_)
            | Self::Write(_)
            | Self::WriteBehindFence
            | Self::Cancel
            | Self::Acknowledge
            | Self::SwitchOff => true,
            _ => false,
        }
    }
}

impl World {
    /// Returns all enabled events, in a fixed order.
    pub fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        self.log_events(&mut events);
        self.step_events(&mut events);
        self.server_events(&mut events);
        if self.faults > 0 {
            self.fault_events(&mut events);
        }
        events
    }

    fn log_events(&self, events: &mut Vec<Event>) {
        if self.leader.is_some() {
            events.extend((!self.pending.is_empty()).then_some(Event::Commit));
            let automatic = (self.scenario.kind != RecoveryKind::Failover).then_some(RecoveryKind::Failover);
            let kinds = [self.scenario.kind].into_iter().chain(automatic);
            events.extend(kinds.filter(|kind| self.may_start(*kind)).map(Event::Start));
            events.extend(self.may_ask_again().then_some(Event::AskAgain));
            if let Some(orphan) = self.orphan() {
                let silent = self.servers[orphan.old_primary].life != ProcessState::Up;
                events.extend((!orphan.needs_verdicts || silent).then_some(Event::TakeOver(true)));
                events.extend(orphan.needs_verdicts.then_some(Event::TakeOver(false)));
            }
        } else {
            for node in (0..NODES).filter(|node| !self.nodes[*node].cut_off) {
                events.extend((0..=self.pending.len()).map(|kept| Event::Elect(node, kept)));
            }
        }
        for node in 0..NODES {
            events.extend(self.nodes[node].cut_off.then_some(Event::StepDown(node)));
            events.extend(self.to_fence(node).into_iter().map(|task| Event::FenceByTask(node, task)));
        }
        events.extend(self.to_rejoin().into_iter().map(Event::Rejoin));
    }

    fn step_events(&self, events: &mut Vec<Event>) {
        for at in (0..self.flights.len()).filter(|at| self.may_move(*at)) {
            let flight = &self.flights[at];
            let (up, frozen) =
                (self.servers[flight.server].up(), self.servers[flight.server].life == ProcessState::Frozen);
            if flight.abandoned {
                events.extend((!frozen).then_some(Event::Step(at, StepOutcome::LandsLate)));
                continue;
            }
            if !(frozen && flight.progress == Progress::Sent) {
                events.push(Event::Step(at, StepOutcome::Ends));
            }
            if self.faults > 0 && flight.progress != Progress::Landed {
                let outcomes = if up { &StepOutcome::FAULTS[..] } else { &StepOutcome::FAULTS[..1] };
                let outcomes = if frozen || up { outcomes } else { &[] };
                events.extend(outcomes.iter().map(|outcome| Event::Step(at, *outcome)));
            }
        }
    }

    fn server_events(&self, events: &mut Vec<Event>) {
        let leaderless = self.leader.is_none();
        let slow = !self.at_rest() || !self.pending.is_empty() && !leaderless;
        let down = (0..SERVERS).filter(|server| !self.servers[*server].up());
        match slow {
            false => {
                events.extend(down.map(Event::Revive));
                events.push(Event::Pause);
                let leader = self.leader.filter(|leader| self.may_see_old_primary(*leader));
                events.extend(leader.map(|_| Event::PrimaryAnswers));
            }
            true if self.faults > 0 => {
                events.extend(down.map(Event::ReviveEarly));
                events.push(Event::SlowPause);
            }
            true => {}
        }
    }

    /// Returns whether the leader's driver is rolling back while the old primary is up.
    fn may_see_old_primary(&self, leader: usize) -> bool {
        // A second copy of the input in the queue would add states without adding behaviour.
        let not_queued = |d: &Driver| !d.inbox.iter().any(|queued| queued.input == Input::Answers);
        let drives =
            |id: u64| self.nodes[leader].driver.as_ref().is_some_and(|d| d.recovery == id && not_queued(d));
        self.summary().running.is_some_and(|r| r.undoing && drives(r.id) && self.servers[r.old_primary].up())
    }

    fn fault_events(&self, events: &mut Vec<Event>) {
        if let Some(leader) = self.leader {
            events.extend([Event::Crash(leader), Event::CutOff(leader)]);
            events.extend(self.nodes[leader].driver.is_some().then_some(Event::Cancel));
            let brief = self.summary();
            events.extend((brief.blocked && self.starts > 0).then_some(Event::Acknowledge));
            events.extend((brief.enabled && self.starts > 0).then_some(Event::SwitchOff));
        }
        let primary = self.summary().primary;
        for server in (0..SERVERS).filter(|server| self.servers[*server].up()) {
            events.push(Event::Die(server));
            events.extend((server == primary).then_some(Event::Freeze(server)));
            events.extend(self.servers[server].writable().then_some(Event::Write(server)));
        }
        // A write after P has become a replica is an errant transaction, which the reconciler handles.
        let old = &self.servers[0];
        let leaks = old.flavor == Flavor::MariaDb && old.up() && old.read_only && old.source.is_none();
        let is_switching = self.summary().running.is_some_and(|r| r.kind == RecoveryKind::Switchover);
        events.extend((leaks && is_switching).then_some(Event::WriteBehindFence));
    }

    /// Returns the world after `event`.
    pub fn after(&self, event: Event) -> World {
        let mut world = self.clone();
        world.reached.clear();
        world.faults -= u32::from(event.is_fault());
        world.apply_event(event);
        servers::replicate(&mut world.servers);
        world.note_acknowledged();
        world
    }

    fn apply_event(&mut self, event: Event) {
        match event {
            Event::Start(kind) => {
                self.starts -= 1;
                self.start(kind);
            }
            Event::AskAgain => {
                self.retries -= 1;
                self.start(self.scenario.kind);
            }
            Event::Commit => self.commit(),
            Event::Step(at, outcome) => self.move_flight(at, outcome),
            Event::Elect(node, kept) => self.elect(node, kept),
            Event::StepDown(node) => self.step_down(node),
            Event::TakeOver(agreed) => self.take_over(agreed),
            Event::PrimaryAnswers => {
                let leader = self.leader.expect("enabled with a leader");
                self.deliver(leader, Input::Answers, 0);
            }
            Event::Cancel => {
                let leader = self.leader.expect("enabled with a leader");
                self.deliver(leader, Input::Cancel, 0);
            }
            Event::FenceByTask(node, task) => self.fence_by_task(node, task),
            Event::Rejoin(task) => self.rejoin(task),
            Event::Revive(server) | Event::ReviveEarly(server) => self.revive(server),
            Event::Pause | Event::SlowPause => self.expire_deadlines(),
            Event::Crash(node) => self.crash(node),
            Event::CutOff(node) => {
                self.nodes[node].cut_off = true;
                self.leader = None;
            }
            Event::Die(server) => self.die(server),
            Event::Freeze(server) => self.servers[server].life = ProcessState::Frozen,
            Event::Write(server) => {
                let semi_sync = self.servers[server].acks.is_some();
                if servers::write(&mut self.servers, server) && semi_sync {
                    let own = &mut self.history.acknowledged.0[server];
                    *own = self.servers[server].executed.0[server];
                }
            }
            Event::WriteBehindFence => {
                servers::write(&mut self.servers, 0);
                let is_decided = self.summary().running.is_some_and(|r| r.phase == Phase::Decided);
                if is_decided && self.history.fence_check == FenceCheck::Pending {
                    self.history.fence_check = FenceCheck::MustFail;
                }
            }
            Event::Acknowledge => self.operator(false),
            Event::SwitchOff => self.operator(true),
        }
    }

    /// Records a primary's writes as acknowledged once enough semi-sync replicas have received them.
    fn note_acknowledged(&mut self) {
        for server in 0..SERVERS {
            let Some(acks) = self.servers[server].acks.filter(|_| self.servers[server].writable()) else {
                continue;
            };
            let written = self.servers[server].executed.0[server];
            let holds = |replica: &&servers::Server| {
                replica.source == Some(server) && replica.received.0[server] >= written
            };
            if self.servers.iter().filter(holds).count() as u32 >= acks {
                let own = &mut self.history.acknowledged.0[server];
                *own = written.max(*own);
            }
        }
    }

    fn revive(&mut self, server: usize) {
        let this = &mut self.servers[server];
        if this.life == ProcessState::Dead && !this.persists_read_only {
            this.read_only = false;
        }
        this.life = ProcessState::Up;
        self.check_servers();
    }

    /// Returns whether the cluster is healthy: no recovery is running, every remaining rejoin task is
    /// quarantined, and only the recorded primary is writable.
    pub fn is_healthy(&self) -> bool {
        let rejoin_tasks = |stage: &RejoinTaskStage| matches!(stage, RejoinTaskStage::Quarantined { .. });
        let settled = self.state.value.rejoin_tasks.values().all(|task| rejoin_tasks(&task.stage));
        let writable: Vec<usize> = (0..SERVERS).filter(|server| self.servers[*server].writable()).collect();
        self.settled() && settled && writable == [self.summary().primary]
    }

    /// Describes an event for a trace. Scenarios also select their setup events by this text.
    pub fn describe(&self, event: Event) -> String {
        let node = |node: usize| format!("node {}", Self::node_id(node));
        match event {
            Event::Step(at, outcome) => {
                let flight = &self.flights[at];
                let late = if flight.abandoned { ", abandoned by its sender" } else { "" };
                let by = node(flight.node);
                let description = match outcome {
                    StepOutcome::Ends => "ends normally",
                    StepOutcome::LandsLate => "takes effect late",
                    StepOutcome::Refused => "is refused",
                    StepOutcome::Late => "ends unknown, and may still take effect",
                    StepOutcome::HeardLate => "takes effect, but its result is delayed",
                    StepOutcome::Twice => "takes effect, is reported, and may take effect again",
                };
                format!(
                    "{} by {by} ({:?}, term {}{late}) {description}",
                    flight.step, flight.progress, flight.term
                )
            }
            Event::Commit => {
                format!(
                    "{} of {} is committed",
                    self.pending[0].change.value.name(),
                    node(self.pending[0].node)
                )
            }
            Event::Elect(index, kept) => {
                format!(
                    "{} is elected, keeping {kept} of {} uncommitted entries",
                    node(index),
                    self.pending.len()
                )
            }
            Event::StepDown(index) => format!("{} learns that it is no longer the leader", node(index)),
            Event::FenceByTask(index, task) => {
                format!("{} fences the server of rejoin task {task}", node(index))
            }
            Event::Crash(index) => format!("{} crashes", node(index)),
            Event::CutOff(index) => format!("{} is cut off from the group", node(index)),
            Event::Revive(server) | Event::ReviveEarly(server) => {
                format!("{} is back ({:?} before)", samples::letter(server), self.servers[server].life)
            }
            Event::Die(server) => format!("{} dies", samples::letter(server)),
            Event::Freeze(server) => format!("{} freezes", samples::letter(server)),
            Event::Write(server) => format!("a client writes to {}", samples::letter(server)),
            other => format!("{other:?}"),
        }
    }
}
