//! A server under a standing order, read-only by now, is compared with the primary, then rejoined or quarantined.

use std::{collections::VecDeque, mem};

use super::{Ended, Now, POINT_MS, STEP_MS, Sequence, Turn, facts};
use crate::{
    core::{
        plan::rejoin::{self, Return},
        replicated::{Change, Decision, State},
        step::{Action, SourceOptions},
        structure::{
            Target,
            orders::{Cause, OrderStage, StandingOrder},
        },
    },
    model::facts::ServerFacts,
};

/// One attempt.
pub struct Rejoin {
    order: StandingOrder,
    primary: Target,
    at: At,
}

/// What the last turn was.
enum At {
    Begun,
    Seen,
    Alone,
    Read,
    Stopped,
    ReadStopped,
    /// The primary was read, after the server had said this.
    Compared(ServerFacts),
    /// These are left; the last of them points it.
    Joining(VecDeque<Turn>),
    /// It was read after it could not be pointed, for this reason.
    NotPointed(String),
    GivenUp(String),
    Recorded,
}

impl Sequence for Rejoin {
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String> {
        let server = &self.order.target;
        let (at, turn) = match mem::replace(&mut self.at, At::Recorded) {
            At::Begun => (At::Seen, Turn::read(server)),
            At::Seen => match rejoin::not_yet(&self.order, &facts(last)?) {
                Some(why) => return Err(why),
                // A session that a predecessor left may still send something.
                None => (At::Alone, Turn::run(server, Action::KillPredecessors, STEP_MS)),
            },
            At::Alone => last.map(|_| (At::Read, Turn::read(server)))?,
            At::Read => self.hold_still(facts(last)?)?,
            At::Stopped => last.map(|_| (At::ReadStopped, Turn::read(server)))?,
            At::ReadStopped => (At::Compared(facts(last)?), Turn::read(&self.primary)),
            At::Compared(returned) => self.decide(now.state, &returned, &facts(last)?),
            At::Joining(turns) => match last {
                Err(not_done) if turns.is_empty() => (At::NotPointed(not_done.why), Turn::read(server)),
                last => last.map(|_| self.join(turns))?,
            },
            At::NotPointed(why) => match facts(last).ok().as_ref().and_then(rejoin::refused_for_good) {
                Some(why) => self.set_aside(String::new(), why),
                None => (At::GivenUp(why), self.advance(OrderStage::Waiting)),
            },
            // Where that was refused, it was compared anew already, or the order is gone.
            At::GivenUp(why) => return Err(why),
            At::Recorded => last.map(|_| (At::Recorded, Turn::Done(String::new())))?,
        };
        self.at = at;
        Ok(turn)
    }
}

impl Rejoin {
    /// Of the server that the order is about.
    pub fn new(order: StandingOrder, primary: Target) -> Self {
        Self { order, primary, at: At::Begun }
    }

    /// One that only took writes beside the primary keeps its place.
    fn stays(&self) -> bool {
        self.order.cause == Cause::Writable
    }

    /// Nothing may reach it behind the comparison.
    fn hold_still(&self, returned: ServerFacts) -> Result<(At, Turn), String> {
        if returned.writable() {
            return Err("it is writable again; the fence comes first".into());
        }
        Ok(match rejoin::follows_another(&returned, &self.primary).filter(|_| !self.stays()) {
            Some(channel) => {
                let stop = Action::StopReceiver { channel: channel.name.clone() };
                (At::Stopped, Turn::run(&self.order.target, stop, STEP_MS))
            }
            None => (At::Compared(returned), Turn::read(&self.primary)),
        })
    }

    fn decide(&self, state: &State, returned: &ServerFacts, primary: &ServerFacts) -> (At, Turn) {
        // Of a record that is gone nothing is known.
        let recovery = state.recoveries.get(&self.order.recovery);
        let left_behind =
            recovery.is_none_or(|recovery| rejoin::missed_a_replica(recovery, &self.order.target));
        let mut primary = primary.clone();
        if let Some(errant) =
            self.promotion(state).and_then(|decision| decision.special.purged_errant.as_ref())
        {
            // The server skips them on its way back.
            primary.purged = primary.purged.map(|purged| purged.subtract(errant));
        }
        match rejoin::compare(&self.order, left_behind, returned, &primary) {
            Return::Errant { errant, why } => self.set_aside(errant.to_string(), why),
            Return::Lost { why } | Return::Purged { why } => self.set_aside(String::new(), why),
            Return::Contained { .. } if self.stays() => self.join(VecDeque::new()),
            Return::Contained { gtid_slave_pos } => self.join(self.way_back(state, returned, gtid_slave_pos)),
        }
    }

    /// Returns the decision that made the present primary, if the order comes from that recovery.
    fn promotion<'a>(&self, state: &'a State) -> Option<&'a Decision> {
        let decision = state.recoveries.get(&self.order.recovery)?.decision.as_ref()?;
        (decision.candidate.server == self.primary.server).then_some(decision)
    }

    fn way_back(&self, state: &State, returned: &ServerFacts, position: Option<String>) -> VecDeque<Turn> {
        let (server, mut turns) = (&self.order.target, VecDeque::new());
        if self.order.stage != OrderStage::Rejoining {
            turns.push_back(self.advance(OrderStage::Rejoining));
        }
        let was_source = returned.semi_sync.source_enabled == Some(true);
        if was_source {
            turns.push_back(Turn::run(server, Action::DisableSemiSyncSource, STEP_MS));
        }
        let channel = match &returned.channels[..] {
            [channel] => channel.name.clone(),
            _ => String::new(),
        };
        let preparations =
            self.promotion(state).map(|decision| decision.preparations(&server.server, &channel));
        turns.extend(preparations.into_iter().flatten().map(|action| Turn::run(server, action, POINT_MS)));
        // A replica's own position says more than its binlog, which may hold a `FLUSH` of its own.
        let was_replica = self.order.cause == Cause::LeftBehind && !returned.channels.is_empty();
        let options = SourceOptions {
            gtid_slave_pos: position.filter(|_| !was_replica),
            ..SourceOptions::of(&self.primary.address, state.policy_of(&self.order.cluster))
        };
        let semi_sync_replica = (was_source && self.order.semi_sync).then_some(true);
        let point = Action::Point { channel, options, semi_sync_replica, wait: true };
        turns.push_back(Turn::run(server, point, POINT_MS));
        turns
    }

    fn join(&self, mut turns: VecDeque<Turn>) -> (At, Turn) {
        match turns.pop_front() {
            Some(turn) => (At::Joining(turns), turn),
            None => (At::Recorded, self.advance(OrderStage::Rejoined)),
        }
    }

    /// Nothing that is tried again would help: a person is told, once.
    fn set_aside(&self, errant: String, why: String) -> (At, Turn) {
        (At::Recorded, self.advance(OrderStage::Quarantined { errant, why }))
    }

    fn advance(&self, stage: OrderStage) -> Turn {
        Turn::Commit(Change::AdvanceOrder { order: self.order.id, stage })
    }
}
