//! A model of `daemon::driver`, running the real promotion state machine. The driver acquires a permit before
//! each batch of steps, sends the proposals of one event together, and queues all input until all of them have
//! committed.

use std::rc::Rc;

use quorate_core::{
    operation::promotion::PromotionMachine,
    replicated::{Change, Outcome, Recovery},
    step::{Action, Step},
};

use crate::{
    memo::{self, DriverEffect, Input, Interned},
    samples,
    servers::StepResult,
    world::{Driver, FenceCheck, InFlightStep, Origin, Pending, Progress, Proposer, QueuedInput, World},
};

impl World {
    /// Returns whether a read barrier would confirm that this node is the leader.
    pub fn is_confirmed_leader(&self, node: usize) -> bool {
        self.leader == Some(node) && self.nodes[node].leader_term == Some(self.term)
    }

    /// Starts a driver for a committed recovery on this node, after stopping any driver that the node still
    /// has.
    pub fn drive(&mut self, node: usize, recovery: &Recovery, resumed: bool, cancel: bool) {
        self.stop_driving(node);
        let known = self.servers[samples::number(&recovery.old_primary.server)].executed;
        // The state machine does not read the evidence, so drop it to reduce the number of distinct states.
        let recovery = Recovery { evidence: Vec::new(), ..recovery.clone() };
        let id = recovery.id;
        let machine = PromotionMachine::new(recovery, self.state.value.policy.clone(), self.now_ms);
        self.nodes[node].driver = Some(Driver {
            recovery: id,
            term: self.nodes[node].leader_term.expect("only a leader drives"),
            machine: memo::machine(machine, self.now_ms),
            known,
            uncommitted: 0,
            inbox: Vec::new(),
        });
        self.deliver(node, Input::Begin { resumed }, 0);
        if cancel {
            self.deliver(node, Input::Cancel, 0);
        }
    }

    /// Drops the node's driver task. Steps that it had not sent are discarded; those already sent may still
    /// take effect.
    pub fn stop_driving(&mut self, node: usize) {
        if self.nodes[node].driver.take().is_none() {
            return;
        }
        self.flights.retain_mut(|flight| {
            let own = flight.node == node && matches!(flight.origin, Origin::Step(_) | Origin::Fence { .. });
            let asked = matches!(flight.origin, Origin::Fence { asked_by } if asked_by == node);
            if !own && !asked || flight.abandoned {
                return true;
            }
            flight.abandoned = true;
            // A fence that was delegated to another node continues there.
            flight.progress == Progress::Sent || flight.node != node && flight.progress != Progress::Landed
        });
        self.drop_harmless();
    }

    /// Passes an input to the state machine, or queues it if a proposal is pending. `action_hash` identifies
    /// the action that finished.
    pub fn deliver(&mut self, node: usize, input: Input, action_hash: u64) {
        let Some(driver) = &mut self.nodes[node].driver else { return };
        match driver.uncommitted > 0 {
            true => driver.inbox.push(QueuedInput { input, action_hash }),
            false => self.advance(node, input),
        }
    }

    fn advance(&mut self, node: usize, input: Input) {
        let now_ms = self.now_ms;
        let this = &mut self.nodes[node];
        let Some(driver) = &mut this.driver else { return };
        let moved = memo::advance(
            &driver.machine,
            &this.applied,
            input,
            driver.known,
            (node, self.scenario.fencers),
            now_ms,
        );
        driver.machine = moved.machine.clone();
        self.carry_out(node, &moved.effects);
    }

    fn carry_out(&mut self, node: usize, effects: &[DriverEffect]) {
        let acts = effects
            .iter()
            .any(|w| matches!(w, DriverEffect::Run { .. } | DriverEffect::FenceEverywhere { .. }));
        if acts && !(self.is_confirmed_leader(node) && self.owns_recovery(node)) {
            return self.stop_driving(node);
        }
        for effect in effects {
            match effect {
                DriverEffect::Run { id, step, mark: action_hash, deadline_ms } => {
                    self.permit(node, node, (step, *action_hash), Origin::Step(*id), *deadline_ms);
                }
                DriverEffect::FenceEverywhere { step, mark: action_hash, deadline_ms } => {
                    let origin = Origin::Fence { asked_by: node };
                    (0..self.scenario.fencers)
                        .for_each(|by| self.permit(node, by, (step, *action_hash), origin, *deadline_ms));
                }
                DriverEffect::Propose(change) => {
                    let driver = self.nodes[node].driver.as_mut().expect("the driver is running");
                    driver.uncommitted += 1;
                    let term = driver.term;
                    self.propose(node, term, change.clone(), None, Proposer::Driver);
                }
                DriverEffect::Over => return self.stop_driving(node),
            }
        }
    }

    fn owns_recovery(&self, node: usize) -> bool {
        let this = &self.nodes[node];
        let driver = this.driver.as_ref().expect("the driver is running");
        let recovery = this.applied.value.recoveries.get(&driver.recovery);
        recovery.is_some_and(|r| r.driven_by(Self::node_id(node), driver.term))
    }

    /// Permits a step of the recovery that node `driver` owns, for execution by `node`.
    fn permit(
        &mut self,
        driver: usize,
        node: usize,
        (step, action_hash): (&Rc<Step>, u64),
        origin: Origin,
        deadline_ms: u64,
    ) {
        let of = self.nodes[driver].driver.as_ref().expect("the driver is running");
        let (under, term) = (of.recovery, of.term);
        self.check_permit(driver, under, term, step);
        self.note_tried(under, samples::number(&step.target.server), &step.action);
        self.flights.push(InFlightStep {
            node,
            server: samples::number(&step.target.server),
            step: step.clone(),
            action_hash,
            origin,
            permitted_by: under,
            term,
            expires_ms: self.now_ms + deadline_ms,
            progress: if node == driver { Progress::Permitted } else { Progress::Asked },
            abandoned: false,
            cleared: false,
            end: None,
        });
    }

    fn note_tried(&mut self, recovery: u64, server: usize, action: &Action) {
        match action {
            Action::Fence | Action::MakeReadOnly { .. } => self.history.fence_tried = recovery,
            Action::StopReceiver { .. } => {
                let tried = &mut self.history.stop_tried;
                if tried.0 != recovery {
                    *tried = (recovery, Default::default());
                }
                tried.1[server] = true;
            }
            _ => {}
        }
    }

    /// Appends a proposal to the leader's log. The proposal is dropped if the node is not the current leader.
    pub fn propose(
        &mut self,
        node: usize,
        term: u64,
        change: Rc<Interned<Change>>,
        request_id: Option<&'static str>,
        sender: Proposer,
    ) {
        if self.is_confirmed_leader(node) {
            let since_ms = self.now_ms;
            self.pending.push(Pending { node, term, change, request_id, sender, since_ms });
        }
    }

    /// Tells the driver that its proposal has committed, after the inputs that were queued in the meantime.
    pub fn on_commit(&mut self, node: usize, outcome: &Outcome) {
        let Some(driver) = self.nodes[node].driver.as_mut() else { return };
        driver.uncommitted = driver.uncommitted.saturating_sub(1);
        let done = !matches!(outcome, Outcome::Refused(_));
        driver.inbox.push(QueuedInput { input: Input::Committed { done }, action_hash: 0 });
        while let Some(driver) =
            self.nodes[node].driver.as_mut().filter(|d| d.uncommitted == 0 && !d.inbox.is_empty())
        {
            let queued = driver.inbox.remove(0);
            self.advance(node, queued.input);
        }
    }

    /// Reports a step's result to its originator, unless that has stopped waiting.
    pub fn report(&mut self, flight: &InFlightStep, end: StepResult) {
        if flight.abandoned {
            return;
        }
        match flight.origin {
            Origin::Step(id) => {
                self.note_stopped(flight, end);
                // An old primary that cannot be read may have died, so its switchover continues.
                if flight.step.action == Action::ReadFacts && flight.server == 0 && !end.is_done() {
                    self.history.fence_check = FenceCheck::Over;
                }
                self.deliver(flight.node, Input::Step { id, end }, flight.action_hash);
            }
            Origin::Fence { asked_by } => {
                self.deliver(asked_by, Input::Fence { node: flight.node, end }, flight.action_hash);
            }
            Origin::Task { id, waiting } => self.task_fenced(id, waiting, end),
            Origin::Rejoin { id } => self.rejoin_ended(flight.node, id, end),
        }
    }

    fn note_stopped(&mut self, flight: &InFlightStep, end: StepResult) {
        if !end.is_done() || !matches!(flight.step.action, Action::StopReceiver { .. }) {
            return;
        }
        let stopped = &mut self.history.stopped;
        if (stopped.0, stopped.1) != (flight.permitted_by, flight.term) {
            *stopped = (flight.permitted_by, flight.term, Default::default());
        }
        stopped.2[flight.server] = true;
    }
}
