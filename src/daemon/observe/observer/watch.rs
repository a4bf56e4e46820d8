//! The state that this node keeps for one server between probes, and how a probe's result updates its
//! observation. Does no I/O.

use std::sync::Arc;

use super::catch_up::{Role, ServerRun};
use quorate_core::{
    analysis::{
        observation::{Advance, Observation, ProbeResult},
        receiver::ReceiverIdle,
        replica_evidence::is_connection_error,
    },
    plan::watermarks::Watermark,
    step::position::order,
    structure::recognise::{IdentityHistory, IdentityMatch},
};
use quorate_model::{
    address::Address,
    boot::BootObservation,
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    inventory::FiltersAndEvents,
    server::{Flavor, Identity},
};

/// A gap between two responses of at least this length counts as a stall of the server.
const SERVER_STALL_MS: u64 = 700;
/// A server that has not responded for this long was absent, and not only late.
const ABSENCE_MS: u64 = 5_000;
/// How long a server's stall stays in its observation.
const STALL_RETENTION_MS: u64 = 10_000;

/// A replication channel's progress at an earlier probe.
#[derive(Debug, Clone, PartialEq)]
struct ChannelProgress {
    /// The channel's name and source. The progress of different channels cannot be compared.
    channel: (String, Address),
    heartbeats: Option<u64>,
    read_position: (String, u64),
}

impl ChannelProgress {
    fn new(channel: &Channel) -> Self {
        Self {
            channel: (channel.name.clone(), channel.source.clone()),
            heartbeats: channel.heartbeats,
            read_position: channel.read_position.clone(),
        }
    }

    fn is_for_channel(&self, channel: &Channel) -> bool {
        (&self.channel.0, &self.channel.1) == (&channel.name, &channel.source)
    }

    fn has_advanced(&self, channel: &Channel) -> bool {
        (self.heartbeats, &self.read_position) != (channel.heartbeats, &channel.read_position)
    }
}

fn has_advanced_without_gtids(before: &ServerFacts, after: &ServerFacts) -> bool {
    let mut channels = before.channels.iter().zip(&after.channels);
    channels.any(|(before, after)| !after.by_gtid && before.executed_position != after.executed_position)
}

/// Returns the transactions that later readings will show too, unless the server loses them.
fn lasting_transactions(facts: &ServerFacts) -> GtidSet {
    match (facts.may_overstate_position(), facts.logs_its_only_source()) {
        (false, _) => facts.executed_or_received(),
        (true, true) => facts.executed.clone(),
        (true, false) => {
            let mut lasting = facts.executed.written_by(&facts.identity);
            facts.channels.iter().for_each(|channel| lasting.merge(&channel.received));
            lasting
        }
    }
}

/// Returns whether two readings show the same executed and received transactions.
fn has_same_transactions(one: &ServerFacts, other: &ServerFacts) -> bool {
    one.executed == other.executed
        && one
            .channels
            .iter()
            .map(|channel| &channel.received)
            .eq(other.channels.iter().map(|channel| &channel.received))
}

/// The state that this node keeps for one server, apart from its observation.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// The GTID watermark: all transactions that the server was seen to have executed or received. A restart
    /// does not lower it, so lost transactions remain detectable until the server has them again (P6).
    pub high_water: Option<GtidSet>,
    /// The catch-up state of the server's current run.
    pub life: Option<ServerRun>,
    /// The facts by which the server is recognized.
    identity_history: IdentityHistory,
    /// The identity that was expected at the last probe.
    expected_identity: Option<Identity>,
    last_progress: Option<ChannelProgress>,
    /// The time of the last response before a channel by position discarded its relay log.
    discarded_after_ms: Option<u64>,
    /// When the last successful probe began.
    pub asked_ms: Option<u64>,
    /// The primary epoch of the last successful probe, if the server was the primary then.
    pub(super) primary_in: Option<u64>,
    /// When a probe first ended after the server had been replaced as the primary.
    pub(super) replaced_ms: Option<u64>,
    /// When an inventory was last requested because the previous one was outdated.
    pub(super) inventory_requested_ms: Option<u64>,
    /// When the server's last stall (a long gap between two responses) was observed.
    stall_seen_ms: Option<u64>,
    /// Whether the server has closed its connection in order, and has not responded since.
    pub(super) has_hung_up: bool,
    /// When the last probe began that a live server answered, even with an error.
    pub(super) alive_ms: Option<u64>,
    /// When the probe interval last changed.
    interval_since_ms: u64,
    /// When this node's last short stall ended.
    resumed_ms: u64,
    /// Log index of the last `quorate confirm` that was taken into account.
    pub(super) confirmed: Option<u64>,
}

impl Watch {
    /// Creates a watch that starts at `now_ms`. The silence of a server that never responds is counted from
    /// then.
    pub fn begun(now_ms: u64) -> (Self, Observation) {
        (Self::default(), Observation { watched_since_ms: Some(now_ms), ..Observation::default() })
    }

    /// Notes a change of the probe interval, which makes earlier gaps between responses meaningless.
    pub fn reset_interval(&mut self, observation: &mut Observation, now_ms: u64) {
        self.interval_since_ms = now_ms;
        observation.recent_pause_ms = None;
    }

    /// Handles an operator's `confirm` of this server, which may have been restored from a backup since it
    /// was last recognised. If it holds less than before, it is not trusted as an acker until it has caught
    /// up with the primary again. What a reseed or a rewind has removed is not lost.
    pub fn note_confirmation(&mut self, confirmed: Option<u64>, is_rebuilt: bool, facts: &ServerFacts) {
        if std::mem::replace(&mut self.confirmed, confirmed) == confirmed {
            return;
        }
        self.identity_history = IdentityHistory::default();
        let executed_or_received = facts.executed_or_received();
        if self.high_water.as_ref().is_some_and(|watermark| !executed_or_received.contains(watermark)) {
            self.life = None;
        }
        if is_rebuilt {
            self.high_water = None;
        }
    }

    /// Returns whether [`Self::attempt`] will accept `facts` as those of the server that it knows. MySQL's
    /// identity suffices for that. MariaDB's facts must also include the ownership markers.
    pub(super) fn recognizes(
        &self,
        expected: &Identity,
        confirmed: Option<u64>,
        facts: &ServerFacts,
    ) -> bool {
        self.confirmed == confirmed
            && self.expected_identity.as_ref() == Some(expected)
            && (expected.flavor == Flavor::MySql || facts.claims.is_some())
            && self.identity_history.identify(expected, facts) != IdentityMatch::Another
    }

    /// Applies a finished probe to `observation`. `expected` is the identity that the server must report, and
    /// `channel` the replication channel in `facts` that belongs to the cluster.
    pub fn attempt(
        &mut self,
        observation: &mut Observation,
        ended_ms: u64,
        end: ProbeResult,
        facts: Option<Arc<ServerFacts>>,
        expected: Option<&Identity>,
        channel: Option<&Channel>,
    ) {
        if let Some(expected) = expected
            && self.expected_identity.as_ref().is_none_or(|previous| !previous.matches_ignoring_uid(expected))
        {
            // A different server was confirmed as this member, so the previous server's history does not
            // apply.
            let interval_since_ms = self.interval_since_ms;
            *self = Self { expected_identity: Some(expected.clone()), interval_since_ms, ..Self::default() };
        }
        let end = match (&facts, expected) {
            (Some(facts), Some(expected))
                if self.identity_history.identify(expected, facts) == IdentityMatch::Another =>
            {
                ProbeResult::WrongIdentity { seen: facts.identity.to_string() }
            }
            _ => end,
        };
        observation.waiting_since_ms = None;
        if let (ProbeResult::Answered, Some(facts)) = (&end, facts) {
            self.identity_history.learn(&facts);
            self.on_response(observation, ended_ms, facts, channel);
        }
        observation.last_attempt = Some((ended_ms, end));
        if self.stall_seen_ms.is_some_and(|at| ended_ms.saturating_sub(at) > STALL_RETENTION_MS) {
            observation.recent_pause_ms = None;
        }
    }

    fn on_response(
        &mut self,
        observation: &mut Observation,
        at_ms: u64,
        facts: Arc<ServerFacts>,
        channel: Option<&Channel>,
    ) {
        let last = observation.answered_ms.map(|last| last.max(self.interval_since_ms));
        if let Some(gap) = last.map(|last| at_ms.saturating_sub(last))
            && gap >= SERVER_STALL_MS
        {
            observation.recent_pause_ms = Some(gap);
            self.stall_seen_ms = Some(at_ms);
        }
        let has_missed_probes = !matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
            && last.is_none_or(|last| at_ms.saturating_sub(last) >= ABSENCE_MS);
        if has_missed_probes || observation.responsive_since_ms.is_none() {
            observation.responsive_since_ms = Some(at_ms);
        }
        self.track_source(observation, at_ms, channel);
        let is_in_watermark = self.high_water.is_some()
            && observation.facts.as_deref().is_some_and(|before| {
                !before.may_overstate_position() && has_same_transactions(before, &facts)
            });
        if !is_in_watermark {
            self.raise_watermark(&facts);
        }
        if let Some(before) = observation.facts.as_ref().filter(|before| before.executed != facts.executed) {
            observation.ack_wait_since_ms = None;
            let is_comparable = before.executed.flavor() == facts.executed.flavor();
            let added = is_comparable.then(|| facts.executed.position().subtract(&before.executed));
            // A local heartbeat must not hide that a replica's applier is blocked.
            let is_local = |added: &GtidSet| {
                facts.read_only
                    && channel.is_some_and(|channel| channel.lag_s > Some(0))
                    && added.written_by(&facts.identity) == *added
            };
            if !added.as_ref().is_some_and(is_local) {
                observation.last_advance = added.map(|added| Advance { at_ms, added });
            }
        } else if observation
            .facts
            .as_deref()
            .is_some_and(|before| has_advanced_without_gtids(before, &facts))
        {
            observation.last_advance =
                Some(Advance { at_ms, added: GtidSet::empty(facts.executed.flavor()) });
        }
        if observation
            .facts
            .as_ref()
            .is_none_or(|before| before.replica_connections != facts.replica_connections)
        {
            observation.replica_connected_ms = facts.replica_connections.map(|_| at_ms);
        }
        let awaits_ack = facts.semi_sync.source_waiting > Some(0);
        observation.ack_wait_since_ms = awaits_ack.then(|| observation.ack_wait_since_ms.unwrap_or(at_ms));
        observation.boot = BootObservation::update(observation.boot, observation.facts.as_deref(), &facts);
        observation.answered_ms = Some(at_ms);
        observation.facts = Some(facts);
    }

    /// Tracks when the receiver last showed that its source is alive, and when it lost the connection.
    fn track_source(&mut self, observation: &mut Observation, at_ms: u64, channel: Option<&Channel>) {
        let same_source = match (channel, &self.last_progress) {
            (Some(channel), Some(previous)) => previous.is_for_channel(channel),
            (channel, previous) => channel.is_none() && previous.is_none(),
        };
        if !same_source {
            // The source changed, so the evidence about the previous one does not apply.
            observation.source_heard_ms = None;
            observation.source_noticed_ms = None;
            observation.source_lost_ms = None;
            observation.receiver_idle = None;
            self.last_progress = None;
        }
        let Some(channel) = channel else { return };
        let has_stepped_back =
            |previous: &ChannelProgress| order(&channel.read_position) < order(&previous.read_position);
        if !channel.by_gtid && self.last_progress.as_ref().is_some_and(has_stepped_back) {
            self.discarded_after_ms = observation.answered_ms;
        }
        let moved = self.last_progress.as_ref().is_some_and(|previous| previous.has_advanced(channel));
        let idle = observation.receiver_idle.filter(|_| !moved);
        let idle = idle.unwrap_or(ReceiverIdle { since_ms: at_ms, missing_since_ms: None });
        observation.receiver_idle = (channel.receiver == Receiver::Running).then_some(idle);
        if channel.receiver == Receiver::Running {
            observation.source_lost_ms = None;
            if moved {
                observation.source_noticed_ms = Some(at_ms);
                // The receiver advanced at some point since the last probe. Only the earliest possible time
                // is proven.
                let since = observation.answered_ms.unwrap_or(at_ms);
                observation.source_heard_ms = observation.source_heard_ms.max(Some(since));
            }
            if let Some(age) = channel.heartbeat_age_ms {
                let heartbeat_ms = at_ms.saturating_sub(age);
                observation.source_heard_ms = observation.source_heard_ms.max(Some(heartbeat_ms));
            }
        } else {
            let by_connection = channel.receiver == Receiver::Connecting
                || channel.receiver_error.as_ref().is_some_and(|(code, _)| is_connection_error(*code));
            if by_connection && observation.source_lost_ms.is_none() {
                observation.source_lost_ms = Some(at_ms);
            }
        }
        if moved || self.last_progress.is_none() {
            self.last_progress = Some(ChannelProgress::new(channel));
        }
    }

    /// Merges into the watermark instead of replacing it. MariaDB reports only the end position of received
    /// but unapplied transactions, so neither of two readings need contain the other.
    fn raise_watermark(&mut self, facts: &ServerFacts) {
        let watermark = self.high_water.get_or_insert_with(|| GtidSet::empty(facts.executed.flavor()));
        watermark.merge(&lasting_transactions(facts));
    }

    /// Treats a discarded relay log like a restart, because no GTID may show what was in it. That applies only since
    /// `quiet_since_ms`, the end of the last recovery: a recovery itself discards an incomplete transaction.
    pub(super) fn distrust_after_discard(&mut self, quiet_since_ms: Option<u64>) {
        if self.discarded_after_ms.take().zip(quiet_since_ms).is_some_and(|(after, quiet)| after >= quiet) {
            self.life = None;
        }
    }

    /// Updates the catch-up state from a response that arrived at `at_ms`.
    pub fn update_run(&mut self, facts: &ServerFacts, role: Role, at_ms: u64) {
        let had_passed = self.life.as_ref().is_some_and(ServerRun::has_passed_goal);
        ServerRun::update(&mut self.life, facts, role, at_ms);
        if !had_passed && self.life.as_ref().is_some_and(ServerRun::has_passed_goal) {
            // The server has everything that it can have acknowledged. Anything else it had before a restart
            // was never promised to a client.
            self.high_water = Some(lasting_transactions(facts));
        }
    }

    /// Returns the GTID watermark and catch-up state that are shared with other voters, or `None` if the
    /// server never responded.
    pub fn watermark(&self) -> Option<Watermark> {
        let since = self.life.as_ref().and_then(ServerRun::caught_up_since);
        Some(Watermark::new(self.high_water.clone()?, since.into_iter().collect()))
    }

    /// Shifts all timestamps forward after a short stall of this node that ended at `now_ms`, so that the
    /// stall does not count as silence of the server.
    pub fn shift_timestamps(&mut self, observation: &mut Observation, by_ms: u64, now_ms: u64) {
        let later = |at: &mut u64| *at = at.saturating_add(by_ms).min(now_ms);
        let times = [
            &mut observation.watched_since_ms,
            &mut observation.answered_ms,
            &mut observation.source_heard_ms,
            &mut observation.source_noticed_ms,
            &mut observation.source_lost_ms,
            &mut observation.ack_wait_since_ms,
            &mut observation.responsive_since_ms,
            &mut self.stall_seen_ms,
        ];
        if let Some(idle) = &mut observation.receiver_idle {
            later(&mut idle.since_ms);
            idle.missing_since_ms.iter_mut().for_each(later);
        }
        times.into_iter().flatten().for_each(later);
        observation.last_advance.iter_mut().for_each(|advance| later(&mut advance.at_ms));
        observation.last_attempt.iter_mut().for_each(|(at, _)| later(at));
        later(&mut self.interval_since_ms);
        self.resumed_ms = now_ms;
    }

    /// Returns whether a probe that began at `began_ms` overlapped a stall of this node. Its timeout then
    /// may say nothing about the server.
    pub fn overlaps_stall(&self, began_ms: u64) -> bool {
        began_ms < self.resumed_ms
    }

    /// Discards the timing evidence after a stall of this node that ended at `now_ms`.
    pub fn discard(&mut self, observation: &mut Observation, now_ms: u64) {
        let (facts, access, boot) = (observation.facts.take(), observation.access.take(), observation.boot);
        // A commit that is still pending afterwards, at the same position, was pending throughout.
        let pending_commits = std::mem::take(&mut observation.pending_commits);
        *observation = Observation {
            facts,
            access,
            boot,
            pending_commits,
            discontinuity: observation.discontinuity.take(),
            watched_since_ms: Some(now_ms),
            ..Observation::default()
        };
        self.last_progress = None;
    }
}

/// Moves the lists that only an inventory reads from the previous facts into those of a regular probe, which is
/// much cheaper than copying them. Returns `false`, and changes nothing, if the previous facts are shared or the
/// probe has read a list itself.
pub(super) fn move_last_inventory(observation: &mut Observation, facts: &mut ServerFacts) -> bool {
    let has_no_lists = facts.replicas.is_none() && facts.dump_clients.is_none() && facts.routine.is_none();
    let before = observation.facts.as_mut().and_then(Arc::get_mut);
    let Some(before) = before.filter(|_| has_no_lists) else { return false };
    facts.replicas = before.replicas.take();
    facts.dump_clients = before.dump_clients.take();
    facts.routine = before.routine.take();
    true
}

/// Fills in the facts that only an inventory reads from the previous observation.
pub fn fill_from_last_inventory(observation: &Observation, mut facts: ServerFacts) -> ServerFacts {
    if let Some(before) = &observation.facts {
        // Only an inventory reads `routine`. An inventory without a replication group (`replication_group`) means
        // that the server has left the group, so the old value is kept only after a regular probe.
        if facts.routine.is_none() {
            facts.replication_group = facts.replication_group.or_else(|| before.replication_group.clone());
        }
        facts.purged = facts.purged.or_else(|| before.purged.clone());
        facts.replicas = facts.replicas.or_else(|| before.replicas.clone());
        facts.dump_clients = facts.dump_clients.or_else(|| before.dump_clients.clone());
        let previous = before.claims.as_deref().unwrap_or_default();
        match &mut facts.claims {
            None => facts.claims.clone_from(&before.claims),
            // Only an inventory reads the markers' human-readable names.
            Some(claims) => claims.iter_mut().filter(|claim| claim.says.is_empty()).for_each(|claim| {
                let known = previous.iter().find(|known| known.has_same_owner(claim));
                claim.says = known.map(|known| known.says.clone()).unwrap_or_default();
            }),
        }
        facts.routine = FiltersAndEvents::latest(facts.routine, before.routine.as_ref());
    }
    facts
}

#[cfg(test)]
mod tests;
