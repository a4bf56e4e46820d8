//! Decides what a drain or a return does next. That follows from the replicated state alone, so any leader can
//! continue one.

use std::collections::BTreeMap;

use super::{
    acker_placement,
    arrange::{
        ClusterTopology, MoveRequest, Plan,
        change_request::{self, ChangeRequest, ClusterReading},
        rules,
    },
};
use crate::{
    refusal::{Refusal, format_seconds},
    replicated::{
        Change, Command, Ending, EventKind, Job, JobKind, Operation, OperationStatus, Outcome, Recovery,
        State,
        command::StartOperation,
        drain::{
            Drain, DrainFailure, DrainGoal, DrainPart, DrainStage, DrainUpdate, IDLE_LIMIT_MS, StartDrain,
        },
    },
    structure::Cluster,
};
use quorate_model::{
    facts::{RESTART_DETECTABLE_UPTIME_S, ServerFacts},
    server::{ClusterId, ServerId},
};

/// How long a drain waits for its servers to leave the record of ackers.
const LEAVE_RECORD_MS: u64 = 5_000;

/// How long a drain waits for the replicas that its switchover has left to a rejoin task.
const REJOIN_MS: u64 = 10_000;

/// The next action of a drain.
#[derive(Debug, Clone, PartialEq)]
pub enum DrainAction {
    Wait,
    /// Plans the moves, and begins unless too few ackers would remain. Without this check, the drain of a primary
    /// would be refused only after its switchover.
    CheckAndBegin,
    /// Begins a return once its servers have caught up.
    CatchUpAndBegin,
    SwitchOver {
        request_id: String,
    },
    /// Plans and starts the operation that moves the replicas.
    Move {
        request_id: String,
    },
    Commit(DrainUpdate),
}

/// The work of a drain on one cluster, with the state that it is part of.
pub struct DrainView<'a> {
    pub state: &'a State,
    pub drain: &'a Drain,
    pub index: usize,
    pub part: &'a DrainPart,
}

impl<'a> DrainView<'a> {
    /// Returns the view of the current part, unless the drain has ended.
    pub fn current(state: &'a State, id: u64) -> Option<Self> {
        let drain = state.drains.get(&id)?;
        Some(Self { state, drain, index: drain.current, part: drain.parts.get(drain.current)? })
    }

    /// Returns the next action at this log time and wall time.
    pub fn next_action(&self, now_ms: u64, wall_ms: u64) -> DrainAction {
        let Some(cluster) = self.state.clusters.get(&self.part.cluster) else {
            let name = self.part.cluster.0.clone();
            return self.fail(DrainFailure::Refused(Refusal::Unknown {
                what: "cluster".into(),
                name,
                near: vec![],
            }));
        };
        if let Some(operation) = self.operation() {
            return self.after_operation(cluster, operation, now_ms);
        }
        if let Some(id) = self.operation_id() {
            return self.fail(DrainFailure::Incomplete(format!(
                "the record of operation {id} is no longer kept; run the command again"
            )));
        }
        if self.part.moves.is_some() {
            return self.finish(cluster, now_ms.saturating_sub(self.drain.updated_ms));
        }
        match self.switchover().map(|switchover| (switchover.ending, switchover)) {
            Some((None, _)) => return DrainAction::Wait,
            Some((Some(ending), Recovery { id, old_primary, reason, .. })) if ending != Ending::Succeeded => {
                let address = &old_primary.address;
                let text = format!("switchover {id} did not replace the primary {address}: {reason}");
                return self.fail(DrainFailure::Incomplete(text));
            }
            _ => {}
        }
        if let Some(by) = &self.drain.cancelled_by {
            return self.fail(DrainFailure::Incomplete(format!("{by} has cancelled it")));
        }
        if self.drain.is_stale_at(now_ms, wall_ms) {
            let limit = format_seconds(IDLE_LIMIT_MS / 1_000);
            return self.fail(DrainFailure::Incomplete(format!(
                "it made no progress for {limit}; run the command again"
            )));
        }
        let drains_primary = self.drain.goal != DrainGoal::Return
            && cluster.primary.as_ref().is_some_and(|primary| self.part.servers.contains(primary));
        match self.part.stage {
            DrainStage::Waiting if self.state.drains.values().any(|other| other.holds(&cluster.id)) => {
                DrainAction::Wait
            }
            DrainStage::Waiting if cluster.active_recovery.is_some() => {
                self.fail(DrainFailure::Refused(Refusal::RecoveryLockHeld {
                    what: "recovery".into(),
                    id: cluster.active_recovery.unwrap_or_default(),
                }))
            }
            DrainStage::Waiting if let Some(refusal) = self.holds_back_a_promotion(cluster) => {
                self.fail(DrainFailure::Refused(refusal))
            }
            DrainStage::Waiting if drains_primary => DrainAction::CheckAndBegin,
            DrainStage::Waiting if self.drain.goal == DrainGoal::Return => DrainAction::CatchUpAndBegin,
            DrainStage::Waiting => DrainAction::Commit(DrainUpdate::Begin { part: self.index }),
            _ if cluster.active_recovery.is_some() => DrainAction::Wait,
            // If a failover has made one of the servers the primary, the move is refused.
            DrainStage::Running { epoch, .. }
                if drains_primary && epoch == cluster.epoch && self.switchover().is_none() =>
            {
                DrainAction::SwitchOver { request_id: self.request("switchover").0 }
            }
            _ if self.awaits_rejoin(cluster, now_ms) => DrainAction::Wait,
            _ => DrainAction::Move { request_id: self.request("move").0 },
        }
    }

    /// Returns a refusal if a server to drain may hold the newest writes, so that no other can become the primary.
    fn holds_back_a_promotion(&self, cluster: &Cluster) -> Option<Refusal> {
        let mut members = self.part.servers.iter().filter_map(|server| cluster.members.get(server));
        let candidate = members.find(|member| {
            self.drain.goal != DrainGoal::Return
                && self.state.unfinished_promotion(cluster, member).is_some()
                && !self.state.has_reopened_after(cluster, member)
        })?;
        Some(Refusal::Invalid(format!(
            "the promotion of {} has failed and may have to be resumed; drain it once the cluster takes writes",
            candidate.address
        )))
    }

    /// Returns whether the switchover has just left a replica behind. It cannot be moved while its task lasts, and
    /// the task may leave it where it is.
    fn awaits_rejoin(&self, cluster: &Cluster, now_ms: u64) -> bool {
        let is_recent = |it: &&Recovery| it.ended_ms.is_some_and(|at| now_ms.saturating_sub(at) < REJOIN_MS);
        self.switchover().filter(is_recent).is_some_and(|switchover| {
            self.state.rejoin_tasks_of(&cluster.id).any(|task| task.recovery == switchover.id)
        })
    }

    /// Returns the request that moves the replicas off the servers, or back.
    pub fn move_request(&self) -> ChangeRequest {
        let servers = self.part.servers.clone();
        ChangeRequest::Edges(match self.drain.goal {
            DrainGoal::Drain { .. } => MoveRequest::Drain { servers },
            DrainGoal::Return => MoveRequest::Return { servers },
        })
    }

    /// Returns how long a return must wait until its servers have been up for long enough to be trusted as ackers.
    /// One that is recorded earlier would delay a failover ([`super::watermarks`]).
    pub fn seconds_until_trusted(&self, facts: &BTreeMap<ServerId, ServerFacts>) -> u64 {
        let cluster = self.state.clusters.get(&self.part.cluster);
        let is_protected = cluster.is_some_and(|cluster| !cluster.durability.ackers().is_empty());
        let uptimes_s = self.part.servers.iter().filter_map(|server| facts.get(server)?.uptime_s);
        let youngest_s = uptimes_s.min().filter(|_| is_protected && self.drain.goal == DrainGoal::Return);
        youngest_s.map_or(0, |uptime_s| RESTART_DETECTABLE_UPTIME_S.saturating_sub(uptime_s))
    }

    pub fn switchover(&self) -> Option<&'a Recovery> {
        self.state.recoveries.get(&self.request("switchover").1?)
    }

    pub fn operation(&self) -> Option<&'a Operation> {
        self.state.operations.get(&self.operation_id()?)
    }

    pub fn operation_id(&self) -> Option<u64> {
        self.request("move").1
    }

    /// Returns the request id under which a step is committed, and the id of its record if it has been. The log
    /// remembers refusals too, so each one moves on to another request id. So does an interrupted switchover.
    fn request(&self, step: &str) -> (String, Option<u64>) {
        let mut attempt = 0;
        loop {
            let id_of = |attempt| format!("drain-{}-{}-{step}.{attempt}", self.drain.id, self.index);
            let id = id_of(attempt);
            match self.state.requests.get(&id) {
                None => return (id, None),
                Some(Outcome::Done { id: record, .. })
                    if !self.was_interrupted(*record)
                        && !self.state.requests.contains_key(&id_of(attempt + 1)) =>
                {
                    return (id, Some(*record));
                }
                Some(_) => attempt += 1,
            }
        }
    }

    /// Returns whether a switchover was cancelled because its leader had stopped before the point of no return.
    fn was_interrupted(&self, recovery: u64) -> bool {
        let mut later = self.state.audit.iter().rev().take_while(|entry| entry.index > recovery);
        self.state.recoveries.get(&recovery).is_some_and(|record| record.ending == Some(Ending::Cancelled))
            && later.any(|entry| entry.kind == EventKind::TakenOver && entry.recovery == Some(recovery))
    }

    fn after_operation(&self, cluster: &Cluster, operation: &Operation, now_ms: u64) -> DrainAction {
        let (how, why) = match &operation.status {
            OperationStatus::Running | OperationStatus::Undoing { .. } => return DrainAction::Wait,
            OperationStatus::Done => {
                return self.finish(cluster, now_ms.saturating_sub(operation.ended_ms.unwrap_or_default()));
            }
            OperationStatus::Undone { why } => ("rolled back", why),
            OperationStatus::Unfinished { why, .. } => ("could not be fully rolled back", why),
        };
        self.fail(DrainFailure::Incomplete(format!(
            "operation {} was aborted and {how}: {why}",
            operation.id
        )))
    }

    /// Ends the part once the drained servers no longer count as ackers. A host that is switched off before that
    /// would block a failover.
    fn finish(&self, cluster: &Cluster, waited_ms: u64) -> DrainAction {
        let is_leaving = |server: &&ServerId| {
            self.drain.goal != DrainGoal::Return
                && cluster.durability.ackers().contains(server)
                && acker_placement::leaves_when_drained(self.state, cluster, server)
        };
        let leaving =
            self.part.servers.iter().filter(is_leaving).filter_map(|server| cluster.members.get(server));
        let notes: Vec<String> = leaving.map(|member| still_an_acker(&member.address)).collect();
        match notes.is_empty() || waited_ms >= LEAVE_RECORD_MS {
            true => DrainAction::Commit(DrainUpdate::End { part: self.index, failure: None, notes }),
            false => DrainAction::Wait,
        }
    }

    fn fail(&self, failure: DrainFailure) -> DrainAction {
        DrainAction::Commit(DrainUpdate::End { part: self.index, failure: Some(failure), notes: Vec::new() })
    }
}

/// Performs the check of [`DrainAction::CheckAndBegin`].
pub fn check_ackers(state: &State, reading: &ClusterReading, request: &ChangeRequest) -> Result<(), Refusal> {
    match change_request::start(state, reading, request) {
        Err(refusal @ (Refusal::TooFewAckers { .. } | Refusal::DrainLeavesTooFewAckers { .. })) => {
            Err(refusal)
        }
        // The move itself is always refused, because the primary has not been switched over yet.
        _ => Ok(()),
    }
}

/// Predicts the moves with which the drain of a primary follows its switchover `to` a candidate, if that leaves any
/// replicas alone.
pub fn moves_after_switchover(
    (cluster, drained): (&Cluster, &[ServerId]),
    reading: &ClusterReading,
    left_alone: &[ServerId],
    to: &ServerId,
) -> Result<Option<StartOperation>, Refusal> {
    let Some(primary) = cluster.primary_member() else { return Ok(None) };
    let mut after = Cluster { primary: Some(to.clone()), ..cluster.clone() };
    after.members.entry(to.clone()).and_modify(|member| member.source = None);
    let topology = ClusterTopology::new(&after, &reading.facts);
    let mut jobs = Vec::new();
    for server in left_alone.iter().filter(|server| !drained.contains(server)) {
        let replica = topology.entry(server)?;
        if replica.member.source != cluster.primary || replica.facts.is_none() {
            continue;
        }
        // A move by position depends on coordinates that only the switchover reads.
        if replica.cluster_channel().is_some_and(|channel| channel.by_gtid) {
            rules::check_move(&topology, replica, topology.entry(to)?)
                .map_err(|why| Refusal::CannotFollow { each: vec![why] })?;
        }
        let (channel, from) = (replica.member.channel.clone(), replica.member.source.clone());
        jobs.push(Job { server: server.clone(), kind: JobKind::Follow { channel, from, to: to.clone() } });
    }
    let plan = (!jobs.is_empty()).then(|| Plan { stages: vec![jobs], ..Plan::default() });
    Ok(plan.map(|plan| plan.into_operation(cluster, format!("drain {} of replicas", primary.address))))
}

/// The first step of a drain that would change a server.
#[derive(Debug)]
pub struct Rehearsal {
    /// Whether a switchover comes before the moves.
    pub switches_over: bool,
    pub moves: ChangeRequest,
}

/// Takes a drain up to its first change of a server, on `copy` of the state. The servers stay in downtime there.
pub fn rehearse(
    copy: &mut State,
    goal: DrainGoal,
    target: (ClusterId, Vec<ServerId>),
) -> Result<Rehearsal, DrainFailure> {
    const ID: u64 = u64::MAX;
    let commit = |copy: &mut State, change| {
        let (at_ms, by) = (copy.log_time_ms, "this request".to_owned());
        match copy
            .apply_entry(ID, &Command { at_ms, wall_ms: 0, node: 0, term: 0, by, request_id: None, change })
        {
            Outcome::Refused(refusal) => Err(DrainFailure::Refused(refusal)),
            _ => Ok(()),
        }
    };
    // This replaces the record of an earlier rehearsal.
    let start = StartDrain { goal, targets: vec![target], denied: [].into(), successors: [].into() };
    commit(copy, Change::StartDrain(Box::new(start)))?;
    loop {
        let view = DrainView::current(copy, ID).expect("a rehearsal is never ended");
        let moves = view.move_request();
        match view.next_action(copy.log_time_ms, 0) {
            DrainAction::SwitchOver { .. } => return Ok(Rehearsal { switches_over: true, moves }),
            DrainAction::Move { .. } => return Ok(Rehearsal { switches_over: false, moves }),
            DrainAction::Commit(DrainUpdate::End { failure: Some(failure), .. }) => return Err(failure),
            // What the drain would wait for refuses this.
            _ => commit(
                copy,
                Change::UpdateDrain { drain: ID, update: Box::new(DrainUpdate::Begin { part: 0 }) },
            )?,
        }
    }
}

/// Returns the warning about a drained server that has not left the record of ackers.
pub(crate) fn still_an_acker(address: &impl std::fmt::Display) -> String {
    format!(
        "{address} still counts as a semi-sync replica. If its host is switched off now, it blocks failovers until \
         you run `quorate retire {address}`"
    )
}

#[cfg(test)]
mod tests;
