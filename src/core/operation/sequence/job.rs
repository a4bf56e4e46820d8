//! One job of an operation, as a sequence.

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

/// How long a new source may take to come as far as the server that is moved below it, and a server to apply what it received.
pub const CATCH_UP_MS: u64 = CATCH_UP_S * 1_000;

/// Where a member is.
pub fn target(state: &State, server: &ServerId) -> Option<Target> {
    state.cluster_of(server)?.members.get(server).map(|member| member.target())
}

/// What does a job. `back`: it takes another one back. `until_ms`: when a new source is waited for no longer.
pub fn of(state: &State, job: &Job, back: bool, until_ms: u64) -> Result<Box<dyn Sequence>, String> {
    let server = target(state, &job.server).ok_or("it is no member any more")?;
    Ok(match &job.deed {
        Deed::Tend { chore, .. } => {
            Box::new(Listed::new(vec![Turn::run(&server, Action::Tend(chore.clone()), POINT_MS)]))
        }
        Deed::Leave { channel, .. } => Box::new(Leave::new(&server, channel)),
        Deed::Follow { channel, to, .. } => {
            let source = target(state, to).ok_or("its source is no member any more")?;
            let way = Move { server, channel: channel.clone(), source, until_ms };
            Box::new(Follow { way, back, at: At::Begun })
        }
    })
}

/// A job that is done, for the record; `note`: what its sequence ended with.
pub fn told(job: &Job, note: &str) -> String {
    match &job.deed {
        Deed::Tend { chore, .. } if note.is_empty() => format!("done: {chore}"),
        Deed::Tend { chore, .. } => format!("done: {chore}: {note}"),
        Deed::Leave { .. } => "done: follows nobody".to_owned(),
        Deed::Follow { .. } => format!("done: {note}"),
    }
}

/// A server on its way below another one.
#[derive(Clone)]
pub(super) struct Move {
    pub server: Target,
    pub channel: String,
    pub source: Target,
    pub until_ms: u64,
}

impl Move {
    pub fn done(&self) -> Turn {
        Turn::Done(format!("follows {}", self.source.address))
    }
}

/// Chooses the method by how the server replicates now.
struct Follow {
    way: Move,
    back: bool,
    at: At,
}

enum At {
    Begun,
    Read,
    Moving(Box<dyn Sequence>),
    /// It was read after it could not be moved back, for this reason.
    NotMoved(String),
    Receiving(String),
}

impl Sequence for Follow {
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String> {
        let Move { server, channel, source, .. } = &self.way;
        let (at, turn) = match &mut self.at {
            At::Begun => (At::Read, Turn::read_briefly(server)),
            At::Read => {
                let below = facts(last)?;
                if self.back && below.channel(channel).is_some_and(|found| only_stands(found, source)) {
                    self.at = At::Receiving("its receiver could not be started again".into());
                    return Ok(Turn::run(
                        server,
                        Action::StartReceiver { channel: channel.clone() },
                        STEP_MS,
                    ));
                }
                self.at = At::Moving(match below.channel(channel).filter(|found| !found.by_gtid) {
                    Some(found) => Box::new(ByPosition::new(self.way.clone(), found, now.state)),
                    None => Box::new(ByGtid::new(self.way.clone(), below)),
                });
                return self.next(Ok(Default::default()), now);
            }
            At::Moving(method) => match method.next(last, now) {
                Err(why) if self.back => (At::NotMoved(why), Turn::read(server)),
                turn => return turn,
            },
            // Its former source does not answer: where it was not pointed elsewhere, it goes on as soon as that one does.
            At::NotMoved(why) => {
                let said = facts(last).map_err(|_| why.clone())?;
                said.channel(channel).filter(|found| found.source == source.address).ok_or(why.as_str())?;
                let start = Action::StartReceiver { channel: channel.clone() };
                (At::Receiving(why.clone()), Turn::run(server, start, STEP_MS))
            }
            At::Receiving(why) => return last.map(|_| self.way.done()).map_err(|_| why.clone()),
        };
        self.at = at;
        Ok(turn)
    }
}

/// It never left its source, and at most its receiver was stopped. To point it there anew would wait for that source to catch up, and on
/// MariaDB for its whole relay log.
fn only_stands(channel: &Channel, source: &Target) -> bool {
    let was_not_stopped = channel.applier_running || channel.applier_error.is_some();
    channel.by_gtid && channel.source == source.address && was_not_stopped
}

/// A server applies what it received, and forgets its source.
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
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String> {
        let report = last?;
        let is_kept = report.facts.as_ref().is_some_and(|facts| facts.channel(&self.channel).is_some());
        match self.steps.next(Ok(report), now)? {
            // By a backup's lock, or for want of a grant; it would go on at the next start.
            Turn::Done(note) if is_kept => Err(format!("its source could not be forgotten: {note}")),
            turn => Ok(turn),
        }
    }
}
