//! What this node keeps of one server between probes, and how a probe's end changes what is seen of it. Pure.

use std::sync::Arc;

use super::life::{Life, Part};
use crate::{
    core::{
        analysis::{
            observation::{Advance, AttemptEnd, Observation},
            receiver::ReceiverIdle,
            replica_sign::is_connection_error,
        },
        plan::marks::Remembered,
        structure::recognise::{Answerer, Known},
    },
    model::{
        address::Address,
        boot::BootObservation,
        facts::{Channel, Receiver, ServerFacts},
        gtid::GtidSet,
        routine::Routine,
        server::Identity,
    },
};

/// A gap between two answers from which on it counts as a pause, milliseconds.
const PAUSE_MS: u64 = 700;
/// How long a pause stays worth telling, milliseconds.
const PAUSE_TOLD_MS: u64 = 10_000;

/// What the judged channel said at the probe before.
#[derive(Debug, Clone, PartialEq)]
struct Heard {
    /// Its name and source: what another channel says cannot be compared with it.
    channel: (String, Address),
    heartbeats: Option<u64>,
    read_position: (String, u64),
}

impl Heard {
    fn of(channel: &Channel) -> Self {
        Self {
            channel: (channel.name.clone(), channel.source.clone()),
            heartbeats: channel.heartbeats,
            read_position: channel.read_position.clone(),
        }
    }

    fn is_of(&self, channel: &Channel) -> bool {
        (&self.channel.0, &self.channel.1) == (&channel.name, &channel.source)
    }

    fn moved(&self, channel: &Channel) -> bool {
        (self.heartbeats, &self.read_position) != (channel.heartbeats, &channel.read_position)
    }
}

/// Whether it takes writes, and how each of its channels stands.
pub fn role(facts: &ServerFacts) -> (bool, Vec<(&Address, Receiver, bool)>) {
    let channels = facts.channels.iter().map(|of| (&of.source, of.receiver, of.applier_running));
    (facts.writable(), channels.collect())
}

/// One server as watched by this node, besides its observation.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// All that was seen in hand. A restart does not lower it: until it is held again the shrink shows (P6).
    pub high_water: Option<GtidSet>,
    /// Its present life.
    pub life: Option<Life>,
    /// By what it is known again.
    known: Known,
    /// Whom it was bound to at the last look.
    bound: Option<Identity>,
    last_heard: Option<Heard>,
    /// When it was asked what it answered last.
    pub asked_ms: Option<u64>,
    pause_seen_ms: Option<u64>,
    /// Since when it is probed at its present pace.
    rhythm_since_ms: u64,
    /// End of this node's last short pause.
    resumed_ms: u64,
    /// Log index of the last `quorate confirm` that was taken into account.
    confirmed: Option<u64>,
}

impl Watch {
    /// Begins at `now_ms`: the silence of a server that never answers counts from here.
    pub fn begun(now_ms: u64) -> (Self, Observation) {
        (Self::default(), Observation { watched_since_ms: Some(now_ms), ..Observation::default() })
    }

    /// It is probed at another pace from now on: gaps between answers that came before mean nothing.
    pub fn begin_rhythm(&mut self, seen: &mut Observation, now_ms: u64) {
        self.rhythm_since_ms = now_ms;
        seen.recent_pause_ms = None;
    }

    /// Handles an operator's `confirm` of this server, which may have been restored from a backup since it was last recognised. If
    /// it holds less than before, it is not trusted as an acker until it has caught up with the primary again.
    pub fn note_confirmation(&mut self, confirmed: Option<u64>, facts: &ServerFacts) {
        if std::mem::replace(&mut self.confirmed, confirmed) == confirmed {
            return;
        }
        self.known = Known::default();
        let in_hand = facts.in_hand();
        if self.high_water.as_ref().is_some_and(|held| !in_hand.contains(held)) {
            self.life = None;
        }
    }

    /// Takes a finished attempt into `seen`. `expected` is what the server must say of itself, `channel` the one of
    /// `facts` to be judged.
    pub fn attempt(
        &mut self,
        seen: &mut Observation,
        ended_ms: u64,
        end: AttemptEnd,
        facts: Option<Arc<ServerFacts>>,
        expected: Option<&Identity>,
        channel: Option<&Channel>,
    ) {
        if let Some(expected) = expected
            && self.bound.as_ref().is_none_or(|bound| !bound.is_alike(expected))
        {
            // Another server was confirmed as this member: what the last one held says nothing of it.
            let rhythm_since_ms = self.rhythm_since_ms;
            *self = Self { bound: Some(expected.clone()), rhythm_since_ms, ..Self::default() };
        }
        let end = match (&facts, expected) {
            (Some(facts), Some(expected)) if self.known.who_answers(expected, facts) == Answerer::Another => {
                AttemptEnd::WrongIdentity { seen: facts.identity.to_string() }
            }
            _ => end,
        };
        seen.waiting_since_ms = None;
        if let (AttemptEnd::Answered, Some(facts)) = (&end, facts) {
            self.known.learn(&facts);
            self.answered(seen, ended_ms, facts, channel);
        }
        seen.last_attempt = Some((ended_ms, end));
        if self.pause_seen_ms.is_some_and(|at| ended_ms.saturating_sub(at) > PAUSE_TOLD_MS) {
            seen.recent_pause_ms = None;
        }
    }

    fn answered(
        &mut self,
        seen: &mut Observation,
        at_ms: u64,
        facts: Arc<ServerFacts>,
        channel: Option<&Channel>,
    ) {
        let last = seen.answered_ms.map(|last| last.max(self.rhythm_since_ms));
        if let Some(gap) = last.map(|last| at_ms.saturating_sub(last))
            && gap >= PAUSE_MS
        {
            seen.recent_pause_ms = Some(gap);
            self.pause_seen_ms = Some(at_ms);
        }
        self.hear_source(seen, at_ms, channel);
        self.raise_high_water(&facts);
        if let Some(before) = seen.facts.as_ref().filter(|before| before.executed != facts.executed) {
            seen.ack_wait_since_ms = None;
            let is_comparable = before.executed.flavor() == facts.executed.flavor();
            let added = is_comparable.then(|| facts.executed.position().subtract(&before.executed));
            seen.last_advance = added.map(|added| Advance { at_ms, added });
        }
        let awaits_ack = facts.semi_sync.source_waiting > Some(0);
        seen.ack_wait_since_ms = awaits_ack.then(|| seen.ack_wait_since_ms.unwrap_or(at_ms));
        seen.boot = BootObservation::update(seen.boot, seen.facts.as_deref(), &facts);
        seen.answered_ms = Some(at_ms);
        seen.facts = Some(facts);
    }

    /// When the receiver last proved that its source lives, and when it lost it.
    fn hear_source(&mut self, seen: &mut Observation, at_ms: u64, channel: Option<&Channel>) {
        let same_source = match (channel, &self.last_heard) {
            (Some(channel), Some(heard)) => heard.is_of(channel),
            (channel, heard) => channel.is_none() && heard.is_none(),
        };
        if !same_source {
            // Another source: what was heard of the last one is no word about it.
            seen.source_heard_ms = None;
            seen.source_noticed_ms = None;
            seen.source_lost_ms = None;
            seen.receiver_idle = None;
            self.last_heard = None;
        }
        let Some(channel) = channel else { return };
        let moved = self.last_heard.as_ref().is_some_and(|heard| heard.moved(channel));
        let idle = seen.receiver_idle.filter(|_| !moved);
        let idle = idle.unwrap_or(ReceiverIdle { since_ms: at_ms, missing_since_ms: None });
        seen.receiver_idle = (channel.receiver == Receiver::Running).then_some(idle);
        if channel.receiver == Receiver::Running {
            seen.source_lost_ms = None;
            if moved {
                seen.source_noticed_ms = Some(at_ms);
                // It moved at some time since the last probe: the earliest is all that is proven.
                let since = seen.answered_ms.unwrap_or(at_ms);
                seen.source_heard_ms = seen.source_heard_ms.max(Some(since));
            }
            if let Some(age) = channel.heartbeat_age_ms {
                let heard = at_ms.saturating_sub(age);
                seen.source_heard_ms = seen.source_heard_ms.max(Some(heard));
            }
        } else {
            let by_connection = channel.receiver == Receiver::Connecting
                || channel.receiver_error.as_ref().is_some_and(|(code, _)| is_connection_error(*code));
            if by_connection && seen.source_lost_ms.is_none() {
                seen.source_lost_ms = Some(at_ms);
            }
        }
        if moved || self.last_heard.is_none() {
            self.last_heard = Some(Heard::of(channel));
        }
    }

    /// On MariaDB what is received and not applied yet is told by where it ends: neither contains the other then.
    fn raise_high_water(&mut self, facts: &ServerFacts) {
        let in_hand = facts.in_hand();
        match &mut self.high_water {
            Some(mark) => mark.merge(&in_hand),
            None => self.high_water = Some(in_hand),
        }
    }

    /// Takes in what an answer that ended at `at_ms` says of its present life.
    pub fn live(&mut self, facts: &ServerFacts, part: Part, at_ms: u64) {
        let had_passed = self.life.as_ref().is_some_and(Life::has_passed_goal);
        Life::read(&mut self.life, facts, part, at_ms);
        if !had_passed && self.life.as_ref().is_some_and(Life::has_passed_goal) {
            // It holds all that it can have acknowledged: what it held beyond that, in an earlier life, nobody was promised.
            self.high_water = Some(facts.in_hand());
        }
    }

    /// What a voter is told when it asks; `None` for a server that never answered.
    pub fn mark(&self) -> Option<Remembered> {
        let since = self.life.as_ref().and_then(Life::caught_up_since);
        Some(Remembered { held: self.high_water.clone()?, caught_up: since.into_iter().collect() })
    }

    /// This node has stood still for a moment, until `now_ms`: what it saw of a server that was well is no older than it was
    /// when that began. So its own pause is nobody's silence.
    pub fn postpone(&mut self, seen: &mut Observation, by_ms: u64, now_ms: u64) {
        let later = |at: &mut u64| *at = at.saturating_add(by_ms).min(now_ms);
        let times = [
            &mut seen.answered_ms,
            &mut seen.source_heard_ms,
            &mut seen.source_noticed_ms,
            &mut seen.source_lost_ms,
            &mut seen.ack_wait_since_ms,
            &mut self.pause_seen_ms,
        ];
        if let Some(idle) = &mut seen.receiver_idle {
            later(&mut idle.since_ms);
            idle.missing_since_ms.iter_mut().for_each(later);
        }
        times.into_iter().flatten().for_each(later);
        seen.last_attempt.iter_mut().for_each(|(at, _)| later(at));
        later(&mut self.rhythm_since_ms);
        self.resumed_ms = now_ms;
    }

    /// Whether an attempt that began then and found no answer says nothing: this node was not there to hear one.
    pub fn was_away(&self, began_ms: u64) -> bool {
        began_ms < self.resumed_ms
    }

    /// Forgets what was open across this node's own pause, which ended at `now_ms`.
    pub fn discard(&mut self, seen: &mut Observation, now_ms: u64) {
        let (facts, access, boot) = (seen.facts.take(), seen.access.take(), seen.boot);
        // A commit that is still pending afterwards, at the same position, was pending throughout.
        let pending_commits = std::mem::take(&mut seen.pending_commits);
        *seen = Observation {
            facts,
            access,
            boot,
            pending_commits,
            watched_since_ms: Some(now_ms),
            ..Observation::default()
        };
        self.last_heard = None;
    }
}

/// What only an inventory reads stays until the next one: it is taken over from the facts seen before.
pub fn complete(seen: &Observation, mut facts: ServerFacts) -> ServerFacts {
    if let Some(before) = &seen.facts {
        // An inventory without one says that it has left its group.
        if facts.durability.is_none() {
            facts.alliance = facts.alliance.or_else(|| before.alliance.clone());
        }
        facts.purged = facts.purged.or_else(|| before.purged.clone());
        facts.replicas = facts.replicas.or_else(|| before.replicas.clone());
        facts.dump_clients = facts.dump_clients.or_else(|| before.dump_clients.clone());
        facts.durability = facts.durability.or(before.durability);
        let told = before.claims.as_deref().unwrap_or_default();
        match &mut facts.claims {
            None => facts.claims.clone_from(&before.claims),
            // What people call them is only read with an inventory.
            Some(claims) => claims.iter_mut().filter(|claim| claim.says.is_empty()).for_each(|claim| {
                let known = told.iter().find(|known| known.is(claim));
                claim.says = known.map(|known| known.says.clone()).unwrap_or_default();
            }),
        }
        facts.routine = Routine::latest(facts.routine, before.routine.as_ref());
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::{plan::marks, samples},
        model::{gtid::GtidSet, server::Flavor},
    };

    /// A pause of this node makes what it saw old, not wrong, and is nobody's silence.
    #[test]
    fn an_own_pause_is_no_silence_of_the_server() {
        let (mut watch, mut seen) = Watch::begun(0);
        let answers = |watch: &mut Watch, seen: &mut Observation, at_ms| {
            let facts = Some(Arc::new(samples::facts(Flavor::MySql, 1)));
            watch.attempt(seen, at_ms, AttemptEnd::Answered, facts, None, None);
        };
        answers(&mut watch, &mut seen, 1_000);
        watch.postpone(&mut seen, 900, 2_000);
        assert_eq!((seen.answered_ms, seen.facts.is_some()), (Some(1_900), true));
        assert!(watch.was_away(1_990) && !watch.was_away(2_000));
        answers(&mut watch, &mut seen, 2_010);
        assert_eq!(seen.recent_pause_ms, None);
        // More than there was is not taken out: nothing was seen in the future.
        watch.postpone(&mut seen, 900, 2_100);
        assert_eq!(seen.answered_ms, Some(2_100));
    }

    #[test]
    fn the_first_reading_of_a_run_is_kept_until_the_server_restarts() {
        let (mut watch, mut seen) = Watch::begun(0);
        let mut reads = |started_at_s, uptime_s, read_only| {
            let facts = ServerFacts {
                started_at_s: Some(started_at_s),
                uptime_s: Some(uptime_s),
                read_only,
                ..samples::facts(Flavor::MySql, 1)
            };
            watch.discard(&mut seen, 0);
            watch.attempt(&mut seen, 100, AttemptEnd::Answered, Some(Arc::new(facts)), None, None);
            seen.boot.map(|boot| (boot.uptime_s, boot.read_only))
        };
        assert_eq!(reads(1_000, 1, true), Some((1, true)));
        assert_eq!(reads(1_001, 2, false), Some((1, true)));
        assert_eq!(reads(1_002, 0, false), Some((0, false)), "the uptime fell");
        assert_eq!(reads(1_050, 3, true), Some((3, true)), "another start time");
    }

    /// A MariaDB replica stands behind a switchover that it has not applied up to, and loses its relay log: what it had received
    /// is remembered, though no later reading contained the one before.
    #[test]
    fn what_was_received_and_not_applied_is_remembered() {
        let maria = |text: &str| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        let (mut watch, mut seen) = Watch::begun(0);
        let mut reads = |executed, received| {
            let channel = Channel { received: maria(received), ..samples::channel(Flavor::MariaDb, 1) };
            let executed = maria(executed);
            let facts =
                ServerFacts { executed, channels: vec![channel], ..samples::facts(Flavor::MariaDb, 3) };
            watch.attempt(&mut seen, 100, AttemptEnd::Answered, Some(Arc::new(facts.clone())), None, None);
            (watch.mark(), facts)
        };
        reads("0-2-100", "0-2-114");
        reads("0-2-100", "0-1-150");
        let (mark, now) = reads("0-2-114,0-1-116", "0-1-116");
        let shrunk = marks::shrunk(mark.as_ref(), &now, &GtidSet::empty(Flavor::MariaDb));
        assert_eq!(shrunk.unwrap().to_string(), "0-1-150");
    }
}
