//! Predicts what a node's probes would show shortly after the primary, or its whole datacenter, has died.
//!
//! The servers of a busy cluster are probed at different times, so their GTID sets always differ. The prediction
//! therefore assumes that a connected replica has received everything. Otherwise readiness would change with
//! every probe.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::Probes;
use crate::{
    analysis::{
        Finding,
        observation::{Observation, ProbeResult},
        problem::{self, NO_SERVERS, View},
        unsent,
    },
    plan::{choose::DecisionInputs, proof::PrimaryState, view::ClusterView},
    replicated::{State, recovery::Revoked},
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// The error of an IO thread whose source refuses connections.
const CANNOT_CONNECT: u32 = 2003;
/// The highest lag at which a replica counts as having applied what it has received.
const APPLIED_LAG_S: u64 = 1;
/// How long a replica must have applied nothing, with that much lag, to count as blocked.
const BLOCKED_S: u64 = 10;
/// The same time for a candidate, whose pause delays the failover itself.
pub(super) const PAUSED_S: u64 = 2;

/// The predicted probe results.
pub(super) struct Aftermath<'a> {
    state: &'a State,
    cluster: &'a Cluster,
    probes: &'a Probes,
    observations: BTreeMap<ServerId, Observation>,
    /// The time by which the failure has lasted long enough for any verdict.
    at_ms: u64,
    /// The transactions of the primary, if it responds now.
    written: Option<GtidSet>,
    primary: PrimaryState,
}

impl<'a> Aftermath<'a> {
    /// Predicts the death of `primary`, together with all servers in `datacenter` if that is given.
    pub(super) fn predict(view: ClusterView<'a>, primary: &Member, datacenter: Option<&str>) -> Self {
        let (ClusterView { state, cluster, probes }, policy) = (view, view.policy());
        let waits = [policy.silence_ms, policy.soft_confirm_for_ms, policy.hard_confirm_for_ms, 1];
        let at_ms = waits.into_iter().fold(probes.now_ms, u64::saturating_add);
        let dies = |member: &Member| {
            member.server == primary.server
                || datacenter.is_some() && state.datacenter_of_member(member).as_deref() == datacenter
        };
        let written = written_by_primary(view, primary);
        let predict = |member: &Member| {
            let seen = probes.observations.get(&member.server);
            let mut after = Observation {
                watched_since_ms: seen.and_then(|seen| seen.watched_since_ms).or(Some(probes.now_ms)),
                answered_ms: seen.and_then(|seen| seen.answered_ms),
                source_lost_ms: seen.and_then(|seen| seen.source_lost_ms),
                last_attempt: Some((at_ms, ProbeResult::Refused)),
                ..Observation::default()
            };
            let Some(mut facts) = view.facts(member).filter(|_| !dies(member)).cloned() else {
                return after;
            };
            if let Some(written) = written.as_ref().filter(|_| view.receives_everything(member)) {
                let unsent = view.facts(primary).and_then(|primary| unsent::never_reaching(primary, &facts));
                let sent = unsent.map(|unsent| written.subtract(&unsent));
                catch_up(cluster, member, &mut facts, sent.as_ref().unwrap_or(written));
            }
            for channel in &mut facts.channels {
                if channel.receiver == Receiver::Running && cluster.source_of(channel).is_some_and(dies) {
                    channel.receiver = Receiver::Connecting;
                    channel.receiver_error = Some((CANNOT_CONNECT, String::new()));
                    after.source_lost_ms = Some(probes.now_ms);
                }
            }
            (after.answered_ms, after.last_attempt) = (Some(at_ms), Some((at_ms, ProbeResult::Answered)));
            after.facts = Some(Arc::new(facts));
            after
        };
        let observations = cluster.members.values().map(|m| (m.server.clone(), predict(m))).collect();
        Self { state, cluster, probes, observations, at_ms, written, primary: probes.known.primary }
    }

    /// Rules out that the primary is replaced while it still responds.
    pub(super) fn of_a_death(self) -> Self {
        Self { primary: PrimaryState::Unreachable, ..self }
    }

    /// Returns the verdict that this node would reach.
    pub(super) fn finding(&self) -> Finding {
        self.finding_from(&self.observations)
    }

    /// Returns the verdict of a node that cannot read some of the servers.
    pub(super) fn finding_without(&self, unread: &BTreeSet<ServerId>) -> Finding {
        let mut observations = self.observations.clone();
        for (_, seen) in observations.iter_mut().filter(|(server, _)| unread.contains(server)) {
            if seen.facts.take().is_some() {
                (seen.answered_ms, seen.last_attempt) = (None, Some((self.at_ms, ProbeResult::Refused)));
            }
        }
        self.finding_from(&observations)
    }

    /// Returns the blocked replicas, which would not follow a new primary in time to acknowledge its commits. Only a MySQL
    /// replica with GTIDs can change its source before it has applied its relay log.
    pub(super) fn slow_to_repoint(&self) -> BTreeSet<ServerId> {
        applying_nothing(self.probes, BLOCKED_S, |facts, channel| {
            facts.identity.flavor == Flavor::MariaDb || !channel.by_gtid
        })
    }

    fn finding_from(&self, observations: &BTreeMap<ServerId, Observation>) -> Finding {
        problem::finding(&View {
            cluster: self.cluster,
            observations,
            policy: self.state.policy_of(&self.cluster.id),
            downtimes: &self.state.downtimes,
            rejoin_tasks: &self.state.rejoin_tasks,
            now_ms: self.at_ms,
            urgent_round_done_ms: Some(self.at_ms),
            recoveries_running: false,
            moving: &NO_SERVERS,
        })
    }

    /// Returns the inputs that a failover would have after it has read the replicas `read`.
    pub(super) fn into_inputs(mut self, read: &[Revoked]) -> DecisionInputs {
        let mut inputs = DecisionInputs { primary: self.primary, ..self.probes.known.clone() };
        let has_failed = self.written.is_none();
        inputs.old_primary = self.written.or(inputs.old_primary);
        for server in read.iter().map(|replica| &replica.target.server) {
            let facts = self.observations.remove(server).and_then(|observation| observation.facts);
            inputs.facts.extend(facts.map(|facts| (server.clone(), Arc::unwrap_or_clone(facts))));
        }
        // A failover by GTID waits for a relay log whose GTIDs are not listed. Its end is known once the primary has failed.
        if has_failed && !self.state.policy_of(&self.cluster.id).failover_by_position {
            let unlisted = inputs.facts.values_mut().filter(|facts| facts.may_overstate_position());
            let channels = unlisted.flat_map(|facts| &mut facts.channels);
            for channel in channels.filter(|it| !it.by_gtid && it.receiver == Receiver::Connecting) {
                channel.receiver = Receiver::Stopped;
            }
        }
        inputs
    }
}

/// Returns the replicas that have a backlog and apply nothing, so that a failover would have to wait for them.
pub(super) fn paused(probes: &Probes) -> BTreeSet<ServerId> {
    applying_nothing(probes, PAUSED_S, |_, _| true)
}

/// Returns whether the probes of a server have shown no new transaction for this long.
pub(super) fn is_idle(seen: &Observation, for_s: u64) -> bool {
    let since_ms = seen.last_advance.as_ref().map(|advance| advance.at_ms).or(seen.watched_since_ms);
    seen.answered_ms
        .zip(since_ms)
        .is_some_and(|(now_ms, since_ms)| now_ms.saturating_sub(since_ms) >= for_s * 1_000)
}

fn applying_nothing(
    probes: &Probes,
    for_s: u64,
    counts: fn(&ServerFacts, &Channel) -> bool,
) -> BTreeSet<ServerId> {
    let lags = |facts: &ServerFacts| {
        facts
            .channels
            .iter()
            .any(|channel| counts(facts, channel) && channel.delay_s == 0 && channel.lag_s >= Some(for_s))
    };
    let blocked = probes
        .observations
        .iter()
        .filter(|(_, seen)| is_idle(seen, for_s) && seen.facts.as_deref().is_some_and(lags));
    blocked.map(|(server, _)| server.clone()).collect()
}

/// Gives a connected replica the transactions that are on their way to it.
fn catch_up(cluster: &Cluster, member: &Member, facts: &mut ServerFacts, written: &GtidSet) {
    let name = cluster.channel_of(member, facts).map(|channel| channel.name.clone());
    let Some(channel) = facts.channels.iter_mut().find(|channel| Some(&channel.name) == name.as_ref()) else {
        return;
    };
    // A source never sends a replica's own transactions back.
    let sent = written.subtract(&written.written_by(&facts.identity));
    channel.received.merge(&sent);
    if channel.applier_running && channel.delay_s == 0 && channel.lag_s <= Some(APPLIED_LAG_S) {
        facts.executed.merge(&sent);
    }
}

/// Returns the primary's transactions, including those that a replica was seen with after the primary's last
/// probe. Returns `None` if the primary does not respond.
fn written_by_primary(view: ClusterView<'_>, primary: &Member) -> Option<GtidSet> {
    let mut written = view.facts(primary)?.executed.clone();
    for facts in view.cluster.members.values().filter_map(|member| view.facts(member)) {
        let sets = facts.channels.iter().map(|channel| &channel.received).chain([&facts.executed]);
        sets.for_each(|set| written.merge(&set.written_by(&primary.identity)));
    }
    Some(written)
}
