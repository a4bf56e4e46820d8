//! Turns one job of an operation into a sequence.

use super::{
    ActionResult, FixedSequence, NextAction, POINT_TIMEOUT_MS, STEP_TIMEOUT_MS, Sequence, SequenceContext,
    by_gtid::GtidMove, by_position::PositionMove, facts,
};
use crate::{
    plan::arrange::rules::CATCH_UP_S,
    replicated::{Job, JobKind, State},
    step::Action,
    structure::Target,
};
use quorate_model::{facts::Channel, gtid::GtidSet, server::ServerId};

/// How long a new source may take to catch up with the moved replica, and a server to apply its relay log.
pub const CATCH_UP_MS: u64 = CATCH_UP_S * 1_000;

/// Returns the address and identity of a cluster member.
pub fn target(state: &State, server: &ServerId) -> Option<Target> {
    state.cluster_of(server)?.members.get(server).map(|member| member.target())
}

/// Returns the sequence that carries out `job`. `is_rollback` says that the job reverses an earlier one, and
/// `until_ms` is the deadline for a new source to catch up.
pub fn sequence_for(
    state: &State,
    job: &Job,
    is_rollback: bool,
    until_ms: u64,
) -> Result<Box<dyn Sequence>, String> {
    let server = target(state, &job.server).ok_or("the server is no longer a member of the cluster")?;
    Ok(match &job.kind {
        JobKind::Tend { command, .. } => Box::new(FixedSequence::new(vec![NextAction::run(
            &server,
            Action::Tend(command.clone()),
            POINT_TIMEOUT_MS,
        )])),
        JobKind::Leave { channel, .. } => Box::new(DetachReplica::new(&server, channel)),
        JobKind::Follow { channel, to, .. } => {
            let source = target(state, to).ok_or("the new source is no longer a member of the cluster")?;
            let spec = MoveSpec { server, channel: channel.clone(), source, until_ms };
            Box::new(MoveReplica { spec, is_rollback, phase: Phase::Start })
        }
    })
}

/// Returns the history text for a finished job. `note` is the summary that its sequence ended with.
pub fn describe_result(job: &Job, note: &str) -> String {
    match &job.kind {
        JobKind::Tend { command, .. } if note.is_empty() => format!("done: {command}"),
        JobKind::Tend { command, .. } => format!("done: {command}: {note}"),
        JobKind::Leave { .. } => "done: detached from its source".to_owned(),
        JobKind::Follow { .. } => format!("done: {note}"),
    }
}

/// The parameters of moving a replica to a new source.
#[derive(Clone)]
pub(super) struct MoveSpec {
    pub server: Target,
    pub channel: String,
    pub source: Target,
    pub until_ms: u64,
}

impl MoveSpec {
    pub fn done(&self) -> NextAction {
        NextAction::Done(format!("replicates from {}", self.source.address))
    }
}

/// Moves a replica by GTID or by position, depending on how it replicates now.
struct MoveReplica {
    spec: MoveSpec,
    is_rollback: bool,
    phase: Phase,
}

enum Phase {
    Start,
    Read,
    Moving(Box<dyn Sequence>),
    /// The replica was read again after moving it back had failed for this reason.
    NotMoved(String),
    Receiving(String),
}

impl Sequence for MoveReplica {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let MoveSpec { server, channel, source, .. } = &self.spec;
        let (phase, action) = match &mut self.phase {
            Phase::Start => (Phase::Read, NextAction::read_briefly(server)),
            Phase::Read => {
                let replica_facts = facts(last)?;
                if self.is_rollback
                    && replica_facts
                        .channel(channel)
                        .is_some_and(|found| only_needs_receiver_start(found, source))
                {
                    self.phase = Phase::Receiving("its IO thread could not be restarted".into());
                    return Ok(NextAction::run(
                        server,
                        Action::StartReceiver { channel: channel.clone() },
                        STEP_TIMEOUT_MS,
                    ));
                }
                self.phase =
                    Phase::Moving(match replica_facts.channel(channel).filter(|found| !found.by_gtid) {
                        Some(found) => Box::new(PositionMove::new(self.spec.clone(), found, context.state)),
                        None => Box::new(GtidMove::new(self.spec.clone(), replica_facts)),
                    });
                return self.next(Ok(Default::default()), context);
            }
            Phase::Moving(method) => match method.next(last, context) {
                Err(why) if self.is_rollback => (Phase::NotMoved(why), NextAction::read(server)),
                action => return action,
            },
            // The original source does not respond. If the replica still points at it, start the receiver, so
            // that replication resumes when the source is back.
            Phase::NotMoved(why) => {
                let reading = facts(last).map_err(|_| why.clone())?;
                reading
                    .channel(channel)
                    .filter(|found| found.source == source.address)
                    .ok_or(why.as_str())?;
                let start = Action::StartReceiver { channel: channel.clone() };
                (Phase::Receiving(why.clone()), NextAction::run(server, start, STEP_TIMEOUT_MS))
            }
            Phase::Receiving(why) => return last.map(|_| self.spec.done()).map_err(|_| why.clone()),
        };
        self.phase = phase;
        Ok(action)
    }
}

/// Returns whether the channel still points at `source` and at most its receiver was stopped. Pointing it
/// there again would needlessly wait for the source to catch up and, on MariaDB, for the whole relay log to
/// be applied.
fn only_needs_receiver_start(channel: &Channel, source: &Target) -> bool {
    let was_not_stopped = channel.applier_running || channel.applier_error.is_some();
    channel.by_gtid && channel.source == source.address && was_not_stopped
}

/// Detaches a replica: applies its relay log and removes the channel.
struct DetachReplica {
    channel: String,
    steps: FixedSequence,
}

impl DetachReplica {
    fn new(server: &Target, name: &str) -> Self {
        let (channel, until) = (|| name.to_owned(), || GtidSet::empty(server.identity.flavor));
        let steps = FixedSequence::new(vec![
            NextAction::run(server, Action::StopReceiver { channel: channel() }, STEP_TIMEOUT_MS),
            NextAction::run(server, Action::Drain { channel: channel(), until: until() }, CATCH_UP_MS),
            NextAction::run(server, Action::Detach { channel: channel(), until: until() }, STEP_TIMEOUT_MS),
        ]);
        Self { channel: channel(), steps }
    }
}

impl Sequence for DetachReplica {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let report = last?;
        let is_kept = report.facts.as_ref().is_some_and(|facts| facts.channel(&self.channel).is_some());
        match self.steps.next(Ok(report), context)? {
            // A backup's lock or a missing grant kept the channel, so replication would resume at the next
            // server start.
            NextAction::Done(note) if is_kept => {
                Err(format!("its replication channel could not be removed: {note}"))
            }
            turn => Ok(turn),
        }
    }
}
