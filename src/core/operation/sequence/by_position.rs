//! Moves a replica by binlog file and position: stops it, finds the equivalent coordinates in the new
//! source's binlogs, and points it there.
//!
//! A move by one level uses a *reference replica*, which reports its position in its source's binlogs and in
//! its own at the same moment. That is the new source if it is a sibling, or the old source if it replicates
//! from the new one. The moved replica then applies up to exactly that event. Any other move is
//! matched by a Pseudo-GTID marker (`plan::binlog_match`).

use std::mem;

use super::{
    ActionResult, NextAction, POINT_TIMEOUT_MS, Sequence, SequenceContext, facts,
    job::{CATCH_UP_MS, MoveSpec},
};
use crate::{
    plan::{arrange::rules::CATCH_UP_S, rejoin::is_rejected},
    replicated::{State, recovery::ByPosition},
    step::{
        Action, Coordinates, ServerCommand, SourceOptions,
        position::{UNKNOWN, order},
    },
    structure::Target,
};
use quorate_model::facts::{Channel, Receiver, ServerFacts};

/// Interval between polls of a server that has not caught up yet.
const POLL_INTERVAL_MS: u64 = 100;

pub(super) struct PositionMove {
    spec: MoveSpec,
    /// The current source. `None` if it is not in service or the replica is delayed or rejected, which rules out a
    /// reference replica.
    old_source: Option<Target>,
    /// The current source, if it is a replaced primary. Its last transactions may then exist only in the relay log.
    abandoned_source: Option<Target>,
    /// Whether the replica has lost its source, and so may be inside a transaction that never ends.
    is_orphan: bool,
    phase: Phase,
}

#[derive(Clone)]
struct ReferenceReplica {
    server: Target,
    channel: String,
    /// The source that it must still replicate from for its coordinates to be valid.
    source: Target,
}

/// The reference replica that is asked, and the coordinates at which the moved replica has stopped.
#[derive(Clone)]
struct Search {
    reference: ReferenceReplica,
    stopped_at: Coordinates,
}

/// The action that was requested last.
enum Phase {
    Start,
    /// The replica already has the new source.
    AlreadyMoved,
    NewSourceRead(Target),
    OldSourceRead(Target),
    Stopped(Option<ReferenceReplica>),
    Waited(Search),
    Searched(Search),
    /// The replica applied up to the event that has these coordinates in the new source's binlogs.
    Aligned(Coordinates),
    Pointed,
    /// The replica was stopped in order to be restarted where it is. Holds the reason if the move failed.
    Resuming(Option<String>),
    Resumed(Option<String>),
}

impl Sequence for PositionMove {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let phase = mem::replace(&mut self.phase, Phase::Start);
        let may_be_stopped = !matches!(phase, Phase::NewSourceRead(_) | Phase::Resumed(_));
        let (phase, action) = match self.advance(phase, last, context) {
            Err(why) if may_be_stopped => self.resume(Some(why)),
            next => next?,
        };
        self.phase = phase;
        Ok(action)
    }
}

impl PositionMove {
    pub fn new(spec: MoveSpec, found: &Channel, state: &State) -> Self {
        let mut members = state.cluster_of(&spec.server.server).into_iter().flat_map(|c| c.members.values());
        let old_source = members.find(|member| receives_from(found, &member.target()));
        let phase = if found.source == spec.source.address { Phase::AlreadyMoved } else { Phase::Start };
        Self {
            spec,
            old_source: old_source
                .filter(|member| found.delay_s == 0 && !is_rejected(found) && member.is_in_service())
                .map(|member| member.target()),
            abandoned_source: old_source.filter(|member| member.is_replaced()).map(|member| member.target()),
            is_orphan: found.receiver != Receiver::Running,
            phase,
        }
    }

    fn advance(
        &self,
        phase: Phase,
        last: ActionResult,
        context: &SequenceContext<'_>,
    ) -> Result<(Phase, NextAction), String> {
        let MoveSpec { channel, source, .. } = &self.spec;
        Ok(match phase {
            Phase::AlreadyMoved => self.resume(None),
            Phase::Start => match &self.old_source {
                Some(old) => (Phase::NewSourceRead(old.clone()), NextAction::read(source)),
                None => self.stop(None, context),
            },
            Phase::NewSourceRead(old) => match as_reference(source, &facts(last)?, &old) {
                None => (Phase::OldSourceRead(old.clone()), NextAction::read(&old)),
                guide => self.stop(guide, context),
            },
            Phase::OldSourceRead(old) => {
                self.stop(facts(last).ok().and_then(|reading| as_reference(&old, &reading, source)), context)
            }
            Phase::Stopped(Some(guide)) => {
                let reading = facts(last)?;
                let found =
                    reading.channel(channel).ok_or("the server did not report its replication position")?;
                self.search(Search { reference: guide, stopped_at: found.executed_position.clone() })
            }
            Phase::Stopped(None) => last.map(|_| self.point_by_marker(context))?,
            Phase::Waited(search) => self.search(search),
            Phase::Searched(search) => match self.on_search_result(&search, last)? {
                Some(next) => next,
                None if context.ms < self.spec.until_ms => {
                    (Phase::Waited(search), NextAction::Pause(POLL_INTERVAL_MS))
                }
                None => {
                    return Err(format!(
                        "its position was not found in the binlogs of {} within {CATCH_UP_S} s",
                        source.address
                    ));
                }
            },
            Phase::Aligned(from) => last.map(|_| self.point(from, context))?,
            Phase::Resuming(why) => (Phase::Resumed(why), self.replicate(true)),
            Phase::Resumed(Some(why)) => return Err(why),
            Phase::Pointed | Phase::Resumed(None) => match last?.finding {
                Some(finding) => return Err(finding.why().into()),
                None => (Phase::Pointed, self.spec.done()),
            },
        })
    }

    fn stop(&self, guide: Option<ReferenceReplica>, context: &SequenceContext<'_>) -> (Phase, NextAction) {
        match guide {
            None if self.is_orphan => self.point_by_marker(context),
            guide => (Phase::Stopped(guide), self.replicate(false)),
        }
    }

    /// Moves the replica if both servers have logged the same transactions since its last marker.
    fn point_by_marker(&self, context: &SequenceContext<'_>) -> (Phase, NextAction) {
        let MoveSpec { server, channel, source, .. } = &self.spec;
        let options =
            SourceOptions::for_address(&source.address, context.state.policy_of_server(&server.server));
        let point = Action::Point { channel: channel.clone(), options, semi_sync_replica: None, wait: true };
        // As after a failover, what lies beyond the junction is applied and compared instead of being fetched again.
        let mut by_position = ByPosition::default();
        self.abandoned_source.iter().for_each(|old| by_position.junction.set(old, UNKNOWN));
        (Phase::Pointed, NextAction::run(server, by_position.translate(point), CATCH_UP_MS))
    }

    /// Restarts replication from the current source. It stops first, because a running applier remembers an
    /// earlier `UNTIL` clause.
    fn resume(&self, why: Option<String>) -> (Phase, NextAction) {
        (Phase::Resuming(why), self.replicate(false))
    }

    fn replicate(&self, on: bool) -> NextAction {
        let command = ServerCommand::Replicate { channel: self.spec.channel.clone(), on };
        NextAction::run(&self.spec.server, Action::Tend(command), POINT_TIMEOUT_MS)
    }

    fn search(&self, search: Search) -> (Phase, NextAction) {
        let ReferenceReplica { server, channel, .. } = &search.reference;
        let read_position = ServerCommand::Stand { channel: channel.clone() };
        let action = NextAction::run(server, Action::Tend(read_position), POINT_TIMEOUT_MS);
        (Phase::Searched(search), action)
    }

    /// Handles the result of a search. Returns `None` while the queried server has not reached the replica's
    /// position.
    fn on_search_result(
        &self,
        search: &Search,
        last: ActionResult,
    ) -> Result<Option<(Phase, NextAction)>, String> {
        let (report, Search { reference, stopped_at }) = (last?, search);
        // If the reference replica was moved meanwhile, its coordinates refer to another server's binlogs.
        let is_valid = report
            .facts
            .is_some_and(|reading| as_reference(&reference.server, &reading, &reference.source).is_some());
        let positions = report.stand.filter(|_| is_valid).ok_or_else(|| {
            format!(
                "{} did not report its position in the binlogs of {}",
                reference.server.address, reference.source.address
            )
        })?;
        let (apply_until, start_at) = match reference.server.server == self.spec.source.server {
            true => (positions.applied, positions.written),
            false => (positions.written, positions.applied),
        };
        Ok((order(&apply_until) >= order(stopped_at)).then(|| {
            let apply = ServerCommand::GoOn { channel: self.spec.channel.clone(), until: apply_until };
            (Phase::Aligned(start_at), NextAction::run(&self.spec.server, Action::Tend(apply), CATCH_UP_MS))
        }))
    }

    fn point(&self, (file, position): Coordinates, context: &SequenceContext<'_>) -> (Phase, NextAction) {
        let options = SourceOptions::for_address(
            &self.spec.source.address,
            context.state.policy_of_server(&self.spec.server.server),
        );
        let point = ServerCommand::PointAt { channel: self.spec.channel.clone(), options, file, position };
        (Phase::Pointed, NextAction::run(&self.spec.server, Action::Tend(point), POINT_TIMEOUT_MS))
    }
}

/// Returns `server` as a reference replica if it replicates from `source` by position. With GTID it may have
/// more than its position says.
fn as_reference(server: &Target, facts: &ServerFacts, source: &Target) -> Option<ReferenceReplica> {
    let [found] = &facts.channels[..] else { return None };
    let fits = !found.by_gtid && found.replicates() && receives_from(found, source);
    fits.then(|| ReferenceReplica {
        server: server.clone(),
        channel: found.name.clone(),
        source: source.clone(),
    })
}

/// Returns whether `channel` replicates from `source`. Until it has connected, a channel still reports its
/// previous source's identity.
fn receives_from(channel: &Channel, source: &Target) -> bool {
    channel.source == source.address
        || channel.replicates() && channel.is_from(&source.identity, &source.address)
}
