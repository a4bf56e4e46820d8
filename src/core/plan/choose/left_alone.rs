//! The replicas that a promotion must not point at the new primary.

use super::DecisionInputs;
use crate::{
    plan::manual::{self, ManualState},
    replicated::{Recovery, RecoveryKind, State, state::READINESS_LEVEL},
    structure::{Cluster, Member},
};
use quorate_model::server::ServerId;

/// Returns a member's manual state, unless the operator overrides it by naming the member as the candidate.
pub(super) fn manual_state(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    server: &ServerId,
) -> Option<ManualState> {
    let cluster = state.clusters.get(&recovery.cluster).filter(|_| recovery.to.as_ref() != Some(server))?;
    let facts = inputs.facts.get(server);
    // A failover would lift the delay to fetch transactions. The replica is repointed afterwards, with its delay.
    let keeps_delay = recovery.kind != RecoveryKind::Switchover
        && state.feature_level >= READINESS_LEVEL
        && state.downtimes.contains_key(server)
        && facts.is_some_and(|facts| facts.channels.iter().any(|channel| channel.delay_s > 0));
    manual::of(state, cluster, server, facts).or(keeps_delay.then_some(ManualState::Delayed))
}

/// Returns why `member` keeps its source when `candidate` is promoted.
pub(super) fn reason(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    (member, candidate): (&Member, &ServerId),
) -> Option<String> {
    let server = &member.server;
    let may_have_diverged = match inputs.facts.get(server) {
        Some(facts) => cluster.disputed(server, facts, candidate).is_some(),
        None => cluster.rewinds_between(server, candidate).next().is_some(),
    };
    let diverged = may_have_diverged
        .then(|| "its GTIDs may stand for other transactions than the new primary's".to_owned());
    manual_state(state, recovery, inputs, server).map(|manual| manual.to_string()).or(diverged)
}
