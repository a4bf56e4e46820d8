//! A move by file and position: the server is stopped, its place is found in the binlogs of the new source, and it is pointed there.
//!
//! One step away that is done by coordinates. A *guide* says where it stands in its source's binlogs and in its own at one moment: the
//! new source where that reads the same binlogs, the old one where it follows the new. The server goes on up to that very event.
//! Anywhere else the place is so many transactions behind the same mark.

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

/// Between two looks at a server that is behind, milliseconds.
const LOOK_AFTER_MS: u64 = 100;

pub(super) struct ByPosition {
    way: Move,
    /// Whom it replicates from now, where coordinates can lead away from there.
    old: Option<Target>,
    at: At,
}

#[derive(Clone)]
struct Guide {
    server: Target,
    channel: String,
    /// Whom it must follow for its word to count.
    source: Target,
}

/// How the place is looked for.
#[derive(Clone)]
enum Search {
    /// The server has stopped there.
    Guided(Guide, Coordinates),
    /// It has stopped so many transactions behind that mark.
    Marked(String, u64),
}

/// What the last turn was.
enum At {
    Begun,
    /// It follows the new source already.
    There,
    NewRead(Target),
    OldRead(Target),
    Stopped(Option<Guide>),
    OwnPlaceRead,
    Waited(Search),
    Asked(Search),
    /// It went on to the event that stands there in the binlogs of the new source.
    Aligned(Coordinates),
    Pointed,
    /// Stopped, in order to go on from where it stands; why, where it was not moved.
    Resuming(Option<String>),
    Resumed(Option<String>),
}

impl Sequence for ByPosition {
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String> {
        let at = mem::replace(&mut self.at, At::Begun);
        let may_stand = !matches!(at, At::NewRead(_) | At::Resumed(_));
        let (at, turn) = match self.advance(at, last, now) {
            Err(why) if may_stand => self.resume(Some(why)),
            next => next?,
        };
        self.at = at;
        Ok(turn)
    }
}

impl ByPosition {
    pub fn new(way: Move, found: &Channel, state: &State) -> Self {
        let members = state.cluster_of(&way.server.server).into_iter().flat_map(|c| c.members.values());
        let old = members.map(|member| member.target()).find(|member| receives_from(found, member));
        let at = if found.source == way.source.address { At::There } else { At::Begun };
        Self { way, old: old.filter(|_| found.delay_s == 0), at }
    }

    fn advance(&self, at: At, last: Ended, now: &Now<'_>) -> Result<(At, Turn), String> {
        let Move { server, channel, source, .. } = &self.way;
        Ok(match at {
            At::There => self.resume(None),
            At::Begun => match &self.old {
                Some(old) => (At::NewRead(old.clone()), Turn::read(source)),
                None => self.stop(None),
            },
            At::NewRead(old) => match guide(source, &facts(last)?, &old) {
                None => (At::OldRead(old.clone()), Turn::read(&old)),
                guide => self.stop(guide),
            },
            At::OldRead(old) => self.stop(facts(last).ok().and_then(|said| guide(&old, &said, source))),
            At::Stopped(Some(guide)) => {
                let said = facts(last)?;
                let found = said.channel(channel).ok_or("it does not say where it stands")?;
                self.ask(Search::Guided(guide, found.executed_position.clone()))
            }
            At::Stopped(None) => last.map(|_| (At::OwnPlaceRead, find(server, None)))?,
            At::OwnPlaceRead => {
                let place = last?.place.ok_or(
                    "its binlogs do not end with a mark and what the same server wrote behind it: wait for the next mark \
                     (policy binlog_marks_ms), or switch it to GTID",
                )?;
                self.ask(Search::Marked(place.mark, place.behind))
            }
            At::Waited(search) => self.ask(search),
            At::Asked(search) => match self.found(&search, last, now)? {
                Some(next) => next,
                None if now.ms < self.way.until_ms => (At::Waited(search), Turn::Pause(LOOK_AFTER_MS)),
                None => {
                    return Err(format!(
                        "its place is not found on {}, after {CATCH_UP_S} s",
                        source.address
                    ));
                }
            },
            At::Aligned(from) => last.map(|_| self.point(from, now))?,
            At::Resuming(why) => (At::Resumed(why), self.replicate(true)),
            At::Resumed(Some(why)) => return Err(why),
            At::Pointed | At::Resumed(None) => last.map(|_| (At::Pointed, self.way.done()))?,
        })
    }

    fn stop(&self, guide: Option<Guide>) -> (At, Turn) {
        (At::Stopped(guide), self.replicate(false))
    }

    /// By a stop first: an applier that was told to go on up to a place keeps that in mind while it runs.
    fn resume(&self, why: Option<String>) -> (At, Turn) {
        (At::Resuming(why), self.replicate(false))
    }

    fn replicate(&self, on: bool) -> Turn {
        let chore = Chore::Replicate { channel: self.way.channel.clone(), on };
        Turn::run(&self.way.server, Action::Tend(chore), POINT_MS)
    }

    fn ask(&self, search: Search) -> (At, Turn) {
        let turn = match &search {
            Search::Marked(mark, behind) => find(&self.way.source, Some((mark.clone(), *behind))),
            Search::Guided(guide, _) => {
                let stand = Chore::Stand { channel: guide.channel.clone() };
                Turn::run(&guide.server, Action::Tend(stand), POINT_MS)
            }
        };
        (At::Asked(search), turn)
    }

    /// `None` while who was asked has not come as far.
    fn found(&self, search: &Search, last: Ended, now: &Now<'_>) -> Result<Option<(At, Turn)>, String> {
        let report = last?;
        let Search::Guided(asked, stands) = search else {
            return Ok(report.place.map(|there| self.point((there.file, there.position), now)));
        };
        // Moved meanwhile, it would speak of other binlogs.
        let counts = report.facts.is_some_and(|said| guide(&asked.server, &said, &asked.source).is_some());
        let stand = report.stand.filter(|_| counts).ok_or_else(|| {
            format!("{} does not say where it stands below {}", asked.server.address, asked.source.address)
        })?;
        let (meet, from) = match asked.server.server == self.way.source.server {
            true => (stand.applied, stand.written),
            false => (stand.written, stand.applied),
        };
        Ok((!is_before(&meet, stands)).then(|| {
            let go_on = Chore::GoOn { channel: self.way.channel.clone(), until: meet };
            (At::Aligned(from), Turn::run(&self.way.server, Action::Tend(go_on), CATCH_UP_MS))
        }))
    }

    fn point(&self, (file, position): Coordinates, now: &Now<'_>) -> (At, Turn) {
        let options =
            SourceOptions::of(&self.way.source.address, now.state.policy_of_server(&self.way.server.server));
        let point = Chore::PointAt { channel: self.way.channel.clone(), options, file, position };
        (At::Pointed, Turn::run(&self.way.server, Action::Tend(point), POINT_MS))
    }
}

fn find(server: &Target, behind: Option<(String, u64)>) -> Turn {
    Turn::run(server, Action::Tend(Chore::FindPlace { behind }), CATCH_UP_MS)
}

/// The server as a guide below `source`. One that replicates by GTID is none: it may hold more than its position says.
fn guide(server: &Target, said: &ServerFacts, source: &Target) -> Option<Guide> {
    let [found] = &said.channels[..] else { return None };
    let fits = !found.by_gtid && found.replicates() && receives_from(found, source);
    fits.then(|| Guide { server: server.clone(), channel: found.name.clone(), source: source.clone() })
}

/// Until it is connected, a channel goes on naming the identity of the source that it had before.
fn receives_from(channel: &Channel, source: &Target) -> bool {
    channel.source == source.address
        || channel.replicates() && channel.is_from(&source.identity, &source.address)
}

/// In the binlogs of one server: `binlog.999999` is followed by `binlog.1000000`.
fn is_before(one: &Coordinates, other: &Coordinates) -> bool {
    (one.0.len(), one) < (other.0.len(), other)
}
