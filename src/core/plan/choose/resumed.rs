//! Lets a recovery resume a promotion that has failed (`replicated::unfinished`). That candidate and its ackers
//! then count as replicas of the old primary, and its writes as the cluster's.

use std::{borrow::Cow, collections::BTreeSet};

use super::DecisionInputs;
use crate::{
    replicated::{Decision, Recovery, RecoveryKind, State},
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
    /// The failed candidates that may be chosen again.
    pub candidates: BTreeSet<ServerId>,
    /// Those of them that are proven to hold all that they have acknowledged, even after a restart. They have had no
    /// source since a decision that lists it.
    pub complete: BTreeSet<ServerId>,
}

pub(super) fn as_replicas<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
) -> Resumed<'a> {
    let mut resumed = Resumed {
        cluster: Cow::Borrowed(cluster),
        inputs: Cow::Borrowed(inputs),
        candidates: BTreeSet::new(),
        complete: BTreeSet::new(),
    };
    for member in cluster.members.values() {
        let Some(failed) = state.unfinished_promotion(cluster, member) else { continue };
        let ackers = cluster.replicas_of(&member.server);
        for acker in ackers.filter(|acker| state.was_acker_of_failed_promotion(cluster, acker)) {
            resumed.make_replica(acker, recovery);
        }
        let is_given_up =
            recovery.kind != RecoveryKind::Switchover && state.has_given_up_primary(cluster, member);
        let of_old_primary = inputs.old_primary.as_ref().filter(|_| !is_given_up);
        let facts = inputs.facts.get(&member.server).filter(|facts| {
            facts.read_only
                && state.is_fence_settled(member)
                && continues(failed, facts, recovery, (inputs, of_old_primary))
        });
        if let Some(facts) = facts {
            resumed.admit(member, facts, recovery);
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

impl Resumed<'_> {
    fn make_replica(&mut self, member: &Member, recovery: &Recovery) {
        let source = Some(recovery.old_primary.server.clone());
        let replica = Member { source, channels: 1, state: MemberState::Normal, ..member.clone() };
        self.cluster.to_mut().members.insert(member.server.clone(), replica);
    }

    fn admit(&mut self, member: &Member, facts: &ServerFacts, recovery: &Recovery) {
        self.make_replica(member, recovery);
        self.candidates.insert(member.server.clone());
        let inputs = self.inputs.to_mut();
        let own = facts.executed.written_by(&facts.identity);
        inputs.old_primary.get_or_insert_with(|| own.clone()).merge(&own);
        if facts.channels.is_empty() {
            self.complete.insert(member.server.clone());
            let channels = vec![removed_channel(member, recovery)];
            inputs.facts.insert(member.server.clone(), ServerFacts { channels, ..facts.clone() });
        }
    }
}

/// Returns the channel that the failed recovery has removed, as it was then: stopped and fully applied.
fn removed_channel(member: &Member, recovery: &Recovery) -> Channel {
    Channel {
        name: member.channel.clone(),
        source: recovery.old_primary.address.clone(),
        source_uuid: None,
        source_server_id: None,
        receiver: Receiver::Stopped,
        receiver_error: None,
        applier_running: true,
        has_until_condition: false,
        applier_error: None,
        received: GtidSet::empty(member.identity.flavor),
        by_gtid: true,
        read_position: Default::default(),
        executed_position: Default::default(),
        lag_s: Some(0),
        lag_by: Default::default(),
        delay_s: 0,
        heartbeat_period_ms: None,
        heartbeats: None,
        heartbeat_age_ms: None,
        filtered: false,
        tls: false,
    }
}
