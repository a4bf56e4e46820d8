//! Lets a recovery resume a promotion that has failed (`replicated::unfinished`). That candidate and its ackers
//! then count as replicas of the old primary, and its writes as the cluster's.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use super::{DecisionInputs, not_chosen};
use crate::{
    refusal::Considered,
    replicated::{Decision, Recovery, RecoveryKind, State},
    step::position::{order, received},
    structure::{Cluster, Member, MemberState},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

/// The record and the inputs from which the candidate is chosen.
pub(super) struct Resumed<'a> {
    pub cluster: Cow<'a, Cluster>,
    pub inputs: Cow<'a, DecisionInputs>,
    /// The failed candidates that may be chosen again, each with the decision that chose it.
    pub candidates: BTreeMap<ServerId, &'a Decision>,
    /// The ackers that need not be read again, or proven to have survived a restart. An earlier decision lists all
    /// that they have acknowledged.
    pub complete: BTreeSet<ServerId>,
    /// The replicas that have received transactions from the old primary after a failover had given it up.
    pub set_aside: Vec<Considered>,
}

pub(super) fn as_replicas<'a>(
    state: &'a State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
) -> Resumed<'a> {
    let mut resumed = Resumed {
        cluster: Cow::Borrowed(cluster),
        inputs: Cow::Borrowed(inputs),
        candidates: BTreeMap::new(),
        complete: BTreeSet::new(),
        set_aside: Vec::new(),
    };
    for member in cluster.members.values() {
        let Some(failed) = state.unfinished_promotion(cluster, member) else { continue };
        let ackers = cluster.replicas_of(&member.server);
        for acker in ackers.filter(|acker| state.was_acker_of_failed_promotion(cluster, acker)) {
            resumed.make_replica(acker, recovery);
        }
        let facts = inputs.facts.get(&member.server);
        let Some(facts) = facts.filter(|facts| facts.read_only && state.is_fence_settled(member)) else {
            continue;
        };
        let is_given_up =
            recovery.kind != RecoveryKind::Switchover && state.has_given_up_primary(cluster, member);
        let has_written = |other: &ServerFacts| {
            !failed.must_hold.contains(&other.executed_or_received().written_by(&member.identity))
        };
        let is_needed =
            recovery.to.as_ref() == Some(&member.server) || inputs.facts.values().any(has_written);
        let is_completed = is_given_up && is_needed && recovery.kind == RecoveryKind::Forced;
        if is_completed {
            resumed.complete_failover(failed, facts, recovery);
        }
        // Under semi-sync, what only the old primary has was never confirmed.
        let is_unconfirmed = recovery.kind != RecoveryKind::Switchover && recovery.semi_sync.is_some();
        let of_old_primary = inputs.old_primary.as_ref().filter(|_| !is_given_up && !is_unconfirmed);
        if continues(failed, facts, recovery, (&resumed.inputs, of_old_primary))
            && continues_by_position(state, cluster, recovery, (member, failed), inputs)
        {
            resumed.admit((member, failed), facts, recovery);
            resumed.complete.extend(is_completed.then(|| member.server.clone()));
        }
    }
    resumed
}

/// Returns whether a failed candidate still has what it was promoted with, and the old primary has written nothing
/// since. Two histories must never be merged. `of_old_primary` is that server's GTID set, unless it has been given up.
fn continues(
    failed: &Decision,
    facts: &ServerFacts,
    recovery: &Recovery,
    (inputs, of_old_primary): (&DecisionInputs, Option<&GtidSet>),
) -> bool {
    let mut known = of_old_primary.cloned().unwrap_or_else(|| GtidSet::empty(facts.identity.flavor));
    inputs.facts.values().for_each(|other| known.merge(&other.executed_or_received()));
    let mut missing = known.written_by(&recovery.old_primary.identity).subtract(&facts.executed);
    if recovery.kind != RecoveryKind::Switchover {
        missing = missing.subtract(&failed.lost);
    }
    missing.is_empty() && facts.executed.contains(&failed.must_hold)
}

/// Adds to [`continues`] what a promotion by position needs. The candidate must have been detached at the junction.
/// Without GTIDs, the old primary must not have been writable since. A switchover checks its binlogs. In a failover, a
/// replica beyond the junction forbids the choice, unless the candidate is named and no write was protected.
fn continues_by_position(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    (member, failed): (&Member, &Decision),
    inputs: &DecisionInputs,
) -> bool {
    let (Some(found), Some(facts)) = (&failed.special.by_position, inputs.facts.get(&member.server)) else {
        return true;
    };
    let is_beyond = |channel: &Channel| {
        found.junction.source_of(channel).is_some_and(|(_, at)| order(received(channel)) > order(at))
    };
    let is_unchallenged = recovery.kind == RecoveryKind::Switchover
        || recovery.to.as_ref() == Some(&member.server) && recovery.semi_sync.is_none()
        || !inputs.facts.values().flat_map(|other| &other.channels).any(is_beyond);
    facts.channels.is_empty()
        && found.junction.on(&recovery.old_primary.address).is_some()
        && (facts.gtid_on || is_unchallenged && !state.has_reopened_after(cluster, member))
}

/// Returns whether `held` has writes of a failed candidate, and also later ones of the old primary. No catch-up may bring
/// that about, because one would be applied on top of the other.
pub(super) fn mixes_histories(state: &State, cluster: &Cluster, recovery: &Recovery, held: &GtidSet) -> bool {
    state.failed_promotions(cluster).any(|(_, failed)| {
        let since = held.subtract(&failed.must_hold);
        [&failed.candidate, &recovery.old_primary]
            .iter()
            .all(|writer| !since.written_by(&writer.identity).is_empty())
    })
}

impl<'a> Resumed<'a> {
    /// Continues from the point of no return of the failover that made the decision `failed`. That has accounted for
    /// the old primary's ackers, and would have taken a replica out of service that is ahead of its candidate.
    fn complete_failover(&mut self, failed: &Decision, candidate: &ServerFacts, recovery: &Recovery) {
        let ackers = recovery.semi_sync.iter().flat_map(|(_, ackers)| ackers);
        // The candidate's own ackers must still be read, because they may have a write that it has lost.
        let is_read =
            |acker: &ServerId| *acker != failed.candidate.server && self.inputs.facts.contains_key(acker);
        self.complete.extend(ackers.filter(|acker| !failed.moves_early(acker) || is_read(acker)).cloned());
        for (server, facts) in self.inputs.facts.clone() {
            let received = facts.executed_or_received().written_by(&recovery.old_primary.identity);
            let ahead = received.subtract(&candidate.executed).subtract(&failed.must_hold);
            if ahead.is_empty() || failed.moves_early(&server) {
                continue;
            }
            let Some(member) = self.cluster.to_mut().members.remove(&server) else { continue };
            let why = format!("it has transactions that the new primary will lack ({ahead})");
            self.set_aside.push(not_chosen(&member, why));
            let inputs = self.inputs.to_mut();
            inputs.facts.remove(&server);
            inputs.old_primary.get_or_insert_with(|| ahead.clone()).merge(&ahead);
        }
    }

    fn make_replica(&mut self, member: &Member, recovery: &Recovery) {
        let source = Some(recovery.old_primary.server.clone());
        let replica = Member { source, channels: 1, state: MemberState::Normal, ..member.clone() };
        self.cluster.to_mut().members.insert(member.server.clone(), replica);
    }

    fn admit(&mut self, (member, failed): (&Member, &'a Decision), facts: &ServerFacts, recovery: &Recovery) {
        self.make_replica(member, recovery);
        self.candidates.insert(member.server.clone(), failed);
        let inputs = self.inputs.to_mut();
        let own = facts.executed.written_by(&facts.identity);
        inputs.old_primary.get_or_insert_with(|| own.clone()).merge(&own);
        if facts.channels.is_empty() {
            self.complete.insert(member.server.clone());
            let channels = vec![removed_channel(member, failed, recovery)];
            inputs.facts.insert(member.server.clone(), ServerFacts { channels, ..facts.clone() });
        }
    }
}

/// Returns the channel that the failed recovery has removed, as it was then: stopped and fully applied.
fn removed_channel(member: &Member, failed: &Decision, recovery: &Recovery) -> Channel {
    let found = failed.special.by_position.as_ref();
    let position = found.and_then(|found| found.junction.on(&recovery.old_primary.address)).cloned();
    Channel {
        name: member.channel.clone(),
        source: recovery.old_primary.address.clone(),
        source_uuid: None,
        source_server_id: None,
        receiver: Receiver::Stopped,
        receiver_error: None,
        applier_running: true,
        has_non_transactional: false,
        has_until_condition: false,
        applier_error: None,
        received: GtidSet::empty(member.identity.flavor),
        by_gtid: found.is_none(),
        read_position: position.clone().unwrap_or_default(),
        executed_position: position.unwrap_or_default(),
        lag_s: Some(0),
        lag_by: Default::default(),
        delay_s: 0,
        heartbeat_period_ms: None,
        heartbeats: None,
        heartbeat_age_ms: None,
        filtered: false,
        tls: false,
        needs_tls: false,
        is_dialing: false,
        user: "repl".into(),
    }
}
