//! Carries out a rejoin task: compares a fenced server with the primary, then makes it a replica or
//! quarantines it.

use std::{collections::VecDeque, mem};

use super::{Ended, Now, POINT_MS, STEP_MS, Sequence, Turn, facts};
use crate::{
    core::{
        plan::rejoin::{self, Return},
        replicated::{Change, Decision, State},
        step::{Action, SourceOptions},
        structure::{
            Target,
            rejoin_tasks::{Cause, OrderStage, StandingOrder},
        },
    },
    model::facts::ServerFacts,
};

/// One attempt to rejoin a server.
pub struct Rejoin {
    order: StandingOrder,
    primary: Target,
    at: At,
}

/// The action that was requested last.
enum At {
    Begun,
    Seen,
    Alone,
    Read,
    Stopped,
    ReadStopped,
    /// The primary was read, after the returned server had reported these facts.
    Compared(ServerFacts),
    /// The server is being rejoined. Holds the remaining actions, the last of which points it at the primary.
    Joining(VecDeque<Turn>),
    /// The server was read again after pointing it had failed for this reason.
    NotPointed(String),
    GivenUp(String),
    Recorded,
}

impl Sequence for Rejoin {
    fn next(&mut self, last: Ended, context: &Now<'_>) -> Result<Turn, String> {
        let server = &self.order.target;
        let (phase, action) = match mem::replace(&mut self.at, At::Recorded) {
            At::Begun => (At::Seen, Turn::read(server)),
            At::Seen => match rejoin::not_yet(&self.order, &facts(last)?) {
                Some(why) => return Err(why),
                // An earlier leader's session could still send a statement.
                None => (At::Alone, Turn::run(server, Action::KillPredecessors, STEP_MS)),
            },
            At::Alone => last.map(|_| (At::Read, Turn::read(server)))?,
            At::Read => self.hold_still(facts(last)?)?,
            At::Stopped => last.map(|_| (At::ReadStopped, Turn::read(server)))?,
            At::ReadStopped => (At::Compared(facts(last)?), Turn::read(&self.primary)),
            At::Compared(returned) => self.decide(context.state, &returned, &facts(last)?),
            At::Joining(actions) => match last {
                Err(failure) if actions.is_empty() => (At::NotPointed(failure.why), Turn::read(server)),
                last => last.map(|_| self.join(actions))?,
            },
            At::NotPointed(why) => match facts(last).ok().as_ref().and_then(rejoin::refused_for_good) {
                Some(why) => self.set_aside(String::new(), why),
                None => (At::GivenUp(why), self.advance(OrderStage::Waiting)),
            },
            // The commit's result does not matter: a refusal means that the task was already reset or is
            // gone.
            At::GivenUp(why) => return Err(why),
            At::Recorded => last.map(|_| (At::Recorded, Turn::Done(String::new())))?,
        };
        self.at = phase;
        Ok(action)
    }
}

impl Rejoin {
    /// Creates an attempt for the server that `order` names.
    pub fn new(order: StandingOrder, primary: Target) -> Self {
        Self { order, primary, at: At::Begun }
    }

    /// Returns whether the server is a replica that was merely found writable. It keeps its current source.
    fn stays(&self) -> bool {
        self.order.cause == Cause::Writable
    }

    /// Stops the receiver if the server has another source, so that it receives nothing after the comparison.
    fn hold_still(&self, returned: ServerFacts) -> Result<(At, Turn), String> {
        if returned.writable() {
            return Err("the server is writable again and must be fenced first".into());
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
        // If the recovery's record is gone, assume the worst.
        let recovery = state.recoveries.get(&self.order.recovery);
        let left_behind =
            recovery.is_none_or(|recovery| rejoin::missed_a_replica(recovery, &self.order.target));
        let mut primary = primary.clone();
        if let Some(errant) =
            self.promotion(state).and_then(|decision| decision.special.purged_errant.as_ref())
        {
            // The server skips these transactions when it rejoins.
            primary.purged = primary.purged.map(|purged| purged.subtract(errant));
        }
        match rejoin::compare(&self.order, left_behind, returned, &primary) {
            Return::Errant { errant, why } => self.set_aside(errant.to_string(), why),
            Return::Lost { why } | Return::Purged { why } => self.set_aside(String::new(), why),
            Return::Contained { .. } if self.stays() => self.join(VecDeque::new()),
            Return::Contained { gtid_slave_pos } => self.join(self.way_back(state, returned, gtid_slave_pos)),
        }
    }

    /// Returns the decision that promoted the current primary, if the task comes from that recovery.
    fn promotion<'a>(&self, state: &'a State) -> Option<&'a Decision> {
        let decision = state.recoveries.get(&self.order.recovery)?.decision.as_ref()?;
        (decision.candidate.server == self.primary.server).then_some(decision)
    }

    fn way_back(&self, state: &State, returned: &ServerFacts, position: Option<String>) -> VecDeque<Turn> {
        let (server, mut actions) = (&self.order.target, VecDeque::new());
        if self.order.stage != OrderStage::Rejoining {
            actions.push_back(self.advance(OrderStage::Rejoining));
        }
        let was_source = returned.semi_sync.source_enabled == Some(true);
        if was_source {
            actions.push_back(Turn::run(server, Action::DisableSemiSyncSource, STEP_MS));
        }
        let channel = match &returned.channels[..] {
            [channel] => channel.name.clone(),
            _ => String::new(),
        };
        let preparations =
            self.promotion(state).map(|decision| decision.preparations(&server.server, &channel));
        actions.extend(preparations.into_iter().flatten().map(|action| Turn::run(server, action, POINT_MS)));
        // A replica's `gtid_slave_pos` is more reliable than its binlog, which may contain a local `FLUSH`.
        let was_replica = self.order.cause == Cause::LeftBehind && !returned.channels.is_empty();
        let options = SourceOptions {
            gtid_slave_pos: position.filter(|_| !was_replica),
            ..SourceOptions::of(&self.primary.address, state.policy_of(&self.order.cluster))
        };
        let semi_sync_replica = (was_source && self.order.semi_sync).then_some(true);
        let point = Action::Point { channel, options, semi_sync_replica, wait: true };
        actions.push_back(Turn::run(server, point, POINT_MS));
        actions
    }

    fn join(&self, mut actions: VecDeque<Turn>) -> (At, Turn) {
        match actions.pop_front() {
            Some(next) => (At::Joining(actions), next),
            None => (At::Recorded, self.advance(OrderStage::Rejoined)),
        }
    }

    /// Quarantines the server. Retrying would not help, so operators are notified once.
    fn set_aside(&self, errant: String, why: String) -> (At, Turn) {
        (At::Recorded, self.advance(OrderStage::Quarantined { errant, why }))
    }

    fn advance(&self, stage: OrderStage) -> Turn {
        Turn::Commit(Change::AdvanceOrder { order: self.order.id, stage })
    }
}
