//! Moves a replica by binlog file and position: stops it, finds the equivalent coordinates in the new
//! source's binlogs, and points it there.
//!
//! A move by one level uses a *reference replica*, which reports its position in its source's binlogs and in
//! its own at the same moment. That is the new source if it is a sibling, or the old source if it replicates
//! from the new one. The moved replica then applies up to exactly that event. Any other move counts
//! transactions after a Pseudo-GTID marker.

use std::mem;

use super::{
    Ended, Now, POINT_MS, Sequence, Turn, facts,
    job::{CATCH_UP_MS, Move},
};
use crate::{
    core::{
        plan::arrange::rules::CATCH_UP_S,
        replicated::State,
        step::{Action, Chore, Coordinates, SourceOptions},
        structure::Target,
    },
    model::facts::{Channel, ServerFacts},
};

/// Interval between polls of a server that has not caught up yet.
const LOOK_AFTER_MS: u64 = 100;

pub(super) struct ByPosition {
    way: Move,
    /// The current source. `None` if it is not a member or the replica is delayed, which rules out a
    /// reference replica.
    old: Option<Target>,
    at: At,
}

#[derive(Clone)]
struct Guide {
    server: Target,
    channel: String,
    /// The source that it must still replicate from for its coordinates to be valid.
    source: Target,
}

/// The method for finding the coordinates on the new source.
#[derive(Clone)]
enum Search {
    /// Ask a reference replica. The moved replica has stopped at these coordinates.
    Guided(Guide, Coordinates),
    /// Search for a Pseudo-GTID marker. The moved replica has stopped this many transactions after it.
    Marked(String, u64),
}

/// The action that was requested last.
enum At {
    Begun,
    /// The replica already has the new source.
    There,
    NewRead(Target),
    OldRead(Target),
    Stopped(Option<Guide>),
    OwnPlaceRead,
    Waited(Search),
    Asked(Search),
    /// The replica applied up to the event that has these coordinates in the new source's binlogs.
    Aligned(Coordinates),
    Pointed,
    /// The replica was stopped in order to be restarted where it is. Holds the reason if the move failed.
    Resuming(Option<String>),
    Resumed(Option<String>),
}

impl Sequence for ByPosition {
    fn next(&mut self, last: Ended, context: &Now<'_>) -> Result<Turn, String> {
        let phase = mem::replace(&mut self.at, At::Begun);
        let may_be_stopped = !matches!(phase, At::NewRead(_) | At::Resumed(_));
        let (phase, action) = match self.advance(phase, last, context) {
            Err(why) if may_be_stopped => self.resume(Some(why)),
            next => next?,
        };
        self.at = phase;
        Ok(action)
    }
}

impl ByPosition {
    pub fn new(spec: Move, found: &Channel, state: &State) -> Self {
        let members = state.cluster_of(&spec.server.server).into_iter().flat_map(|c| c.members.values());
        let old_source = members.map(|member| member.target()).find(|member| receives_from(found, member));
        let phase = if found.source == spec.source.address { At::There } else { At::Begun };
        Self { way: spec, old: old_source.filter(|_| found.delay_s == 0), at: phase }
    }

    fn advance(&self, phase: At, last: Ended, context: &Now<'_>) -> Result<(At, Turn), String> {
        let Move { server, channel, source, .. } = &self.way;
        Ok(match phase {
            At::There => self.resume(None),
            At::Begun => match &self.old {
                Some(old) => (At::NewRead(old.clone()), Turn::read(source)),
                None => self.stop(None),
            },
            At::NewRead(old) => match guide(source, &facts(last)?, &old) {
                None => (At::OldRead(old.clone()), Turn::read(&old)),
                guide => self.stop(guide),
            },
            At::OldRead(old) => self.stop(facts(last).ok().and_then(|reading| guide(&old, &reading, source))),
            At::Stopped(Some(guide)) => {
                let reading = facts(last)?;
                let found =
                    reading.channel(channel).ok_or("the server did not report its replication position")?;
                self.ask(Search::Guided(guide, found.executed_position.clone()))
            }
            At::Stopped(None) => last.map(|_| (At::OwnPlaceRead, find(server, None)))?,
            At::OwnPlaceRead => {
                let marker = last?.place.ok_or(
                    "its binlogs do not end with a Pseudo-GTID marker followed only by writes from \
                     the same server. Wait for the next marker (policy binlog_marks_ms), or switch it \
                     to GTID",
                )?;
                self.ask(Search::Marked(marker.mark, marker.behind))
            }
            At::Waited(search) => self.ask(search),
            At::Asked(search) => match self.found(&search, last, context)? {
                Some(next) => next,
                None if context.ms < self.way.until_ms => (At::Waited(search), Turn::Pause(LOOK_AFTER_MS)),
                None => {
                    return Err(format!(
                        "its position was not found in the binlogs of {} within {CATCH_UP_S} s",
                        source.address
                    ));
                }
            },
            At::Aligned(from) => last.map(|_| self.point(from, context))?,
            At::Resuming(why) => (At::Resumed(why), self.replicate(true)),
            At::Resumed(Some(why)) => return Err(why),
            At::Pointed | At::Resumed(None) => last.map(|_| (At::Pointed, self.way.done()))?,
        })
    }

    fn stop(&self, guide: Option<Guide>) -> (At, Turn) {
        (At::Stopped(guide), self.replicate(false))
    }

    /// Restarts replication from the current source. It stops first, because a running applier remembers an
    /// earlier `UNTIL` clause.
    fn resume(&self, why: Option<String>) -> (At, Turn) {
        (At::Resuming(why), self.replicate(false))
    }

    fn replicate(&self, on: bool) -> Turn {
        let command = Chore::Replicate { channel: self.way.channel.clone(), on };
        Turn::run(&self.way.server, Action::Tend(command), POINT_MS)
    }

    fn ask(&self, search: Search) -> (At, Turn) {
        let action = match &search {
            Search::Marked(marker, offset) => find(&self.way.source, Some((marker.clone(), *offset))),
            Search::Guided(guide, _) => {
                let read_position = Chore::Stand { channel: guide.channel.clone() };
                Turn::run(&guide.server, Action::Tend(read_position), POINT_MS)
            }
        };
        (At::Asked(search), action)
    }

    /// Handles the result of a search. Returns `None` while the queried server has not reached the replica's
    /// position.
    fn found(&self, search: &Search, last: Ended, context: &Now<'_>) -> Result<Option<(At, Turn)>, String> {
        let report = last?;
        let Search::Guided(reference, stopped_at) = search else {
            return Ok(report.place.map(|found| self.point((found.file, found.position), context)));
        };
        // If the reference replica was moved meanwhile, its coordinates refer to another server's binlogs.
        let is_valid = report
            .facts
            .is_some_and(|reading| guide(&reference.server, &reading, &reference.source).is_some());
        let positions = report.stand.filter(|_| is_valid).ok_or_else(|| {
            format!(
                "{} did not report its position in the binlogs of {}",
                reference.server.address, reference.source.address
            )
        })?;
        let (apply_until, start_at) = match reference.server.server == self.way.source.server {
            true => (positions.applied, positions.written),
            false => (positions.written, positions.applied),
        };
        Ok((!is_before(&apply_until, stopped_at)).then(|| {
            let apply = Chore::GoOn { channel: self.way.channel.clone(), until: apply_until };
            (At::Aligned(start_at), Turn::run(&self.way.server, Action::Tend(apply), CATCH_UP_MS))
        }))
    }

    fn point(&self, (file, position): Coordinates, context: &Now<'_>) -> (At, Turn) {
        let options = SourceOptions::of(
            &self.way.source.address,
            context.state.policy_of_server(&self.way.server.server),
        );
        let point = Chore::PointAt { channel: self.way.channel.clone(), options, file, position };
        (At::Pointed, Turn::run(&self.way.server, Action::Tend(point), POINT_MS))
    }
}

fn find(server: &Target, behind: Option<(String, u64)>) -> Turn {
    Turn::run(server, Action::Tend(Chore::FindPlace { behind }), CATCH_UP_MS)
}

/// Returns `server` as a reference replica if it replicates from `source` by position. With GTID it may have
/// more than its position says.
fn guide(server: &Target, facts: &ServerFacts, source: &Target) -> Option<Guide> {
    let [found] = &facts.channels[..] else { return None };
    let fits = !found.by_gtid && found.replicates() && receives_from(found, source);
    fits.then(|| Guide { server: server.clone(), channel: found.name.clone(), source: source.clone() })
}

/// Returns whether `channel` replicates from `source`. Until it has connected, a channel still reports its
/// previous source's identity.
fn receives_from(channel: &Channel, source: &Target) -> bool {
    channel.source == source.address
        || channel.replicates() && channel.is_from(&source.identity, &source.address)
}

/// Compares two coordinates on the same server. `binlog.999999` comes before `binlog.1000000`.
fn is_before(one: &Coordinates, other: &Coordinates) -> bool {
    (one.0.len(), one) < (other.0.len(), other)
}
