//! Rejoin tasks: any node that reaches a replaced primary fences it (`daemon::fencer`), and the leader then
//! makes it a replica of the new primary or quarantines it (`core::reconcile`).

use std::rc::Rc;

use quorate_core::{
    plan::rejoin::{self, Comparison},
    replicated::Change,
    step::{Action, SourceOptions, Step},
    structure::rejoin_tasks::{RejoinTask, RejoinTaskStage},
};

use crate::{
    fingerprint, memo, samples,
    servers::StepResult,
    world::{InFlightStep, Origin, Progress, World},
};

/// The deadline of one attempt to fence.
const ATTEMPT_MS: u64 = 5_000;
/// The deadline of a rejoin step.
const POINT_MS: u64 = 15_000;

impl World {
    /// Returns the ids of the rejoin tasks whose server this node would fence now.
    pub fn to_fence(&self, node: usize) -> Vec<u64> {
        // All nodes behave alike, so only a follower fences here. That is the harder case, because the leader
        // may have to kill its sessions.
        let reaches = !self.nodes[node].cut_off && self.leader.is_some_and(|leader| leader != node);
        let busy = self.flights.iter().any(|f| matches!(f.origin, Origin::Task { .. }) && !f.abandoned);
        if !reaches || busy || self.summary().rejoin_tasks.is_empty() {
            return Vec::new();
        }
        let due = |task: &&RejoinTask| {
            let server = &self.servers[samples::number(&task.target.server)];
            server.up()
                && (!server.read_only || task.stage == RejoinTaskStage::Waiting)
                && self.still_applies(task)
        };
        self.state.value.rejoin_tasks.values().filter(due).map(|task| task.id).collect()
    }

    fn still_applies(&self, task: &RejoinTask) -> bool {
        self.summary().primary != samples::number(&task.target.server)
    }

    pub fn fence_by_task(&mut self, node: usize, id: u64) {
        let task = self.state.value.rejoin_tasks[&id].clone();
        let waiting = task.stage == RejoinTaskStage::Waiting;
        self.start_task_step(node, &task, Action::Fence, Origin::Task { id, waiting }, ATTEMPT_MS);
    }

    fn start_task_step(
        &mut self,
        node: usize,
        task: &RejoinTask,
        action: Action,
        origin: Origin,
        deadline_ms: u64,
    ) {
        let step = Step::new(task.target.clone(), action);
        self.flights.push(InFlightStep {
            node,
            server: samples::number(&task.target.server),
            action_hash: fingerprint::of(0, &step.action),
            step: Rc::new(step),
            origin,
            permitted_by: task.id,
            term: self.term,
            expires_ms: self.now_ms + deadline_ms,
            progress: Progress::Permitted,
            abandoned: false,
            cleared: false,
            end: None,
        });
    }

    /// Records a successful fence, if the task was still waiting for one.
    pub fn task_fenced(&mut self, id: u64, waiting: bool, end: StepResult) {
        if end.is_done() && waiting {
            self.advance_task(id, RejoinTaskStage::Fenced);
        }
    }

    fn advance_task(&mut self, task: u64, stage: RejoinTaskStage) {
        if let Some(leader) = self.leader {
            let change = memo::change(Change::AdvanceRejoinTask { task, stage });
            self.apply(leader, self.term, &change, None);
        }
    }

    /// Returns the ids of the rejoin tasks that the leader would work on now.
    pub fn to_rejoin(&self) -> Vec<u64> {
        let brief = self.summary();
        let busy = self.flights.iter().any(|f| matches!(f.origin, Origin::Rejoin { .. }) && !f.abandoned);
        let primary_up = self.servers[brief.primary].up();
        if self.leader.is_none()
            || brief.rejoin_tasks.is_empty()
            || brief.running.is_some()
            || busy
            || !primary_up
        {
            return Vec::new();
        }
        let due = |task: &&RejoinTask| {
            let server = &self.servers[samples::number(&task.target.server)];
            let stage = matches!(task.stage, RejoinTaskStage::Fenced | RejoinTaskStage::Rejoining);
            stage && server.up() && server.read_only && self.still_applies(task)
        };
        self.state.value.rejoin_tasks.values().filter(due).map(|task| task.id).collect()
    }

    /// Kills stale sessions on the server and compares its GTID set with the primary's. Then quarantines it
    /// or starts to rejoin it.
    pub fn rejoin(&mut self, id: u64) {
        let leader = self.leader.expect("the event is only enabled with a leader");
        let task = self.state.value.rejoin_tasks[&id].clone();
        let (server, primary) = (samples::number(&task.target.server), self.summary().primary);
        self.flights.retain(|f| {
            !(f.node == leader && f.server == server && f.progress == Progress::Sent && f.abandoned)
        });
        self.kill_stale_sessions(leader, server, u64::MAX);
        let facts = |of: usize| samples::facts(of, &self.servers[of]);
        match rejoin::compare(&task, false, &facts(server), &facts(primary)) {
            Comparison::Errant { errant, why } => {
                self.advance_task(id, RejoinTaskStage::Quarantined { errant: errant.to_string(), why });
            }
            Comparison::Lost { why } | Comparison::Purged { why } => {
                self.advance_task(id, RejoinTaskStage::Quarantined { errant: String::new(), why });
            }
            Comparison::Contained { gtid_slave_pos } => {
                if task.stage != RejoinTaskStage::Rejoining {
                    self.advance_task(id, RejoinTaskStage::Rejoining);
                }
                let policy = &self.state.value.policy;
                let options = SourceOptions {
                    source: samples::address(primary),
                    heartbeat_ms: policy.heartbeat_ms,
                    connect_retry_s: policy.connect_retry_s,
                    gtid_slave_pos,
                };
                let semi_sync_replica = task.semi_sync.then_some(true);
                let action = Action::Point { channel: String::new(), options, semi_sync_replica, wait: true };
                self.start_task_step(leader, &task, action, Origin::Rejoin { id }, POINT_MS);
            }
        }
    }

    pub fn rejoin_ended(&mut self, node: usize, id: u64, end: StepResult) {
        if self.is_confirmed_leader(node) {
            self.advance_task(
                id,
                if end.is_done() { RejoinTaskStage::Rejoined } else { RejoinTaskStage::Waiting },
            );
        }
    }

    /// Abandons the rejoin steps of a node that is no longer the leader.
    pub fn stop_rejoining(&mut self, node: usize) {
        self.flights.retain_mut(|flight| {
            if flight.node == node && matches!(flight.origin, Origin::Rejoin { .. }) {
                flight.abandoned = true;
            }
            !(flight.node == node
                && flight.abandoned
                && flight.progress != Progress::Sent
                && matches!(flight.origin, Origin::Rejoin { .. }))
        });
    }

    /// Kills a node's process. Its unsent steps are lost; those already sent may still take effect.
    pub fn crash(&mut self, node: usize) {
        self.stop_driving(node);
        self.stop_rejoining(node);
        let (own, rest): (Vec<InFlightStep>, Vec<InFlightStep>) = std::mem::take(&mut self.flights)
            .into_iter()
            .partition(|f| f.node == node && f.progress != Progress::Asked);
        self.flights = rest;
        let sent = own.iter().filter(|f| f.progress == Progress::Sent);
        self.flights.extend(sent.map(|f| InFlightStep { abandoned: true, ..f.clone() }));
        for flight in own {
            // A node that delegated a fence to this one gets no response.
            self.report(&flight, StepResult::Unknown("the node ended"));
        }
        self.drop_harmless();
        self.nodes[node].leader_term = None;
        self.leader = self.leader.filter(|leader| *leader != node);
    }
}
