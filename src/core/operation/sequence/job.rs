//! Turns one job of an operation into a sequence.

use super::{
    Ended, Listed, Now, POINT_MS, STEP_MS, Sequence, Turn, by_gtid::ByGtid, by_position::ByPosition, facts,
};
use crate::{
    core::{
        plan::arrange::rules::CATCH_UP_S,
        replicated::{Deed, Job, State},
        step::Action,
        structure::Target,
    },
    model::{facts::Channel, gtid::GtidSet, server::ServerId},
};

/// How long a new source may take to catch up with the moved replica, and a server to apply its relay log.
pub const CATCH_UP_MS: u64 = CATCH_UP_S * 1_000;

/// Returns the address and identity of a cluster member.
pub fn target(state: &State, server: &ServerId) -> Option<Target> {
    state.cluster_of(server)?.members.get(server).map(|member| member.target())
}

/// Returns the sequence that carries out `job`. `is_rollback` says that the job reverses an earlier one, and
/// `until_ms` is the deadline for a new source to catch up.
pub fn of(state: &State, job: &Job, is_rollback: bool, until_ms: u64) -> Result<Box<dyn Sequence>, String> {
    let server = target(state, &job.server).ok_or("the server is no longer a member of the cluster")?;
    Ok(match &job.deed {
        Deed::Tend { chore: command, .. } => {
            Box::new(Listed::new(vec![Turn::run(&server, Action::Tend(command.clone()), POINT_MS)]))
        }
        Deed::Leave { channel, .. } => Box::new(Leave::new(&server, channel)),
        Deed::Follow { channel, to, .. } => {
            let source = target(state, to).ok_or("the new source is no longer a member of the cluster")?;
            let spec = Move { server, channel: channel.clone(), source, until_ms };
            Box::new(Follow { way: spec, back: is_rollback, at: At::Begun })
        }
    })
}

/// Returns the history text for a finished job. `note` is the summary that its sequence ended with.
pub fn told(job: &Job, note: &str) -> String {
    match &job.deed {
        Deed::Tend { chore, .. } if note.is_empty() => format!("done: {chore}"),
        Deed::Tend { chore, .. } => format!("done: {chore}: {note}"),
        Deed::Leave { .. } => "done: detached from its source".to_owned(),
        Deed::Follow { .. } => format!("done: {note}"),
    }
}

/// The parameters of moving a replica to a new source.
#[derive(Clone)]
pub(super) struct Move {
    pub server: Target,
    pub channel: String,
    pub source: Target,
    pub until_ms: u64,
}

impl Move {
    pub fn done(&self) -> Turn {
        Turn::Done(format!("replicates from {}", self.source.address))
    }
}

/// Moves a replica by GTID or by position, depending on how it replicates now.
struct Follow {
    way: Move,
    back: bool,
    at: At,
}

enum At {
    Begun,
    Read,
    Moving(Box<dyn Sequence>),
    /// The replica was read again after moving it back had failed for this reason.
    NotMoved(String),
    Receiving(String),
}

impl Sequence for Follow {
    fn next(&mut self, last: Ended, context: &Now<'_>) -> Result<Turn, String> {
        let Move { server, channel, source, .. } = &self.way;
        let (phase, action) = match &mut self.at {
            At::Begun => (At::Read, Turn::read_briefly(server)),
            At::Read => {
                let replica_facts = facts(last)?;
                if self.back && replica_facts.channel(channel).is_some_and(|found| only_stands(found, source))
                {
                    self.at = At::Receiving("its IO thread could not be restarted".into());
                    return Ok(Turn::run(
                        server,
                        Action::StartReceiver { channel: channel.clone() },
                        STEP_MS,
                    ));
                }
                self.at = At::Moving(match replica_facts.channel(channel).filter(|found| !found.by_gtid) {
                    Some(found) => Box::new(ByPosition::new(self.way.clone(), found, context.state)),
                    None => Box::new(ByGtid::new(self.way.clone(), replica_facts)),
                });
                return self.next(Ok(Default::default()), context);
            }
            At::Moving(method) => match method.next(last, context) {
                Err(why) if self.back => (At::NotMoved(why), Turn::read(server)),
                action => return action,
            },
            // The original source does not respond. If the replica still points at it, start the receiver, so
            // that replication resumes when the source is back.
            At::NotMoved(why) => {
                let reading = facts(last).map_err(|_| why.clone())?;
                reading
                    .channel(channel)
                    .filter(|found| found.source == source.address)
                    .ok_or(why.as_str())?;
                let start = Action::StartReceiver { channel: channel.clone() };
                (At::Receiving(why.clone()), Turn::run(server, start, STEP_MS))
            }
            At::Receiving(why) => return last.map(|_| self.way.done()).map_err(|_| why.clone()),
        };
        self.at = phase;
        Ok(action)
    }
}

/// Returns whether the channel still points at `source` and at most its receiver was stopped. Pointing it
/// there again would needlessly wait for the source to catch up and, on MariaDB, for the whole relay log to
/// be applied.
fn only_stands(channel: &Channel, source: &Target) -> bool {
    let was_not_stopped = channel.applier_running || channel.applier_error.is_some();
    channel.by_gtid && channel.source == source.address && was_not_stopped
}

/// Detaches a replica: applies its relay log and removes the channel.
struct Leave {
    channel: String,
    steps: Listed,
}

impl Leave {
    fn new(server: &Target, name: &str) -> Self {
        let (channel, until) = (|| name.to_owned(), || GtidSet::empty(server.identity.flavor));
        let steps = Listed::new(vec![
            Turn::run(server, Action::StopReceiver { channel: channel() }, STEP_MS),
            Turn::run(server, Action::Drain { channel: channel(), until: until() }, CATCH_UP_MS),
            Turn::run(server, Action::Detach { channel: channel(), until: until() }, STEP_MS),
        ]);
        Self { channel: channel(), steps }
    }
}

impl Sequence for Leave {
    fn next(&mut self, last: Ended, context: &Now<'_>) -> Result<Turn, String> {
        let report = last?;
        let is_kept = report.facts.as_ref().is_some_and(|facts| facts.channel(&self.channel).is_some());
        match self.steps.next(Ok(report), context)? {
            // A backup's lock or a missing grant kept the channel, so replication would resume at the next
            // server start.
            Turn::Done(note) if is_kept => {
                Err(format!("its replication channel could not be removed: {note}"))
            }
            turn => Ok(turn),
        }
    }
}
