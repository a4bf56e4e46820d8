//! The replicas that a promotion must not point at the new primary.

use super::DecisionInputs;
use crate::{
    plan::{
        guard::{self, Chosen, Hold, Use},
        manual::{self, ManualState},
    },
    replicated::{Recovery, RecoveryKind, State},
    structure::{Cluster, Member},
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// Returns a member's manual state, unless the operator overrides it by naming the member as the candidate.
pub(super) fn manual_state(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    server: &ServerId,
) -> Option<ManualState> {
    let cluster = state.clusters.get(&recovery.cluster).filter(|_| recovery.to.as_ref() != Some(server))?;
    let facts = inputs.facts.get(server);
    let delayed = keeps_delay(state, recovery, server, facts).then_some(ManualState::Delayed);
    manual::of(state, cluster, server, facts).or(delayed)
}

/// Returns whether a failover must not lift a replica's delay to fetch transactions. The replica is repointed
/// afterwards, with its delay.
fn keeps_delay(state: &State, recovery: &Recovery, server: &ServerId, facts: Option<&ServerFacts>) -> bool {
    recovery.kind != RecoveryKind::Switchover
        && state.downtimes.contains_key(server)
        && facts.is_some_and(|facts| facts.channels.iter().any(|channel| channel.delay_s > 0))
}

/// Asks the guard on behalf of a recovery.
pub(super) fn may(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    (member, facts): (&Member, Option<&ServerFacts>),
    to: Use<'_>,
) -> Result<(), Hold> {
    let is_named = recovery.to.as_ref() == Some(&member.server);
    guard::may(
        state,
        cluster,
        (member, facts),
        to,
        if is_named { Chosen::ByOperator } else { Chosen::Automatically },
    )?;
    match !is_named && keeps_delay(state, recovery, &member.server, facts) {
        true => Err(Hold::Manual(ManualState::Delayed)),
        false => Ok(()),
    }
}

/// Returns why `member` keeps its source when `candidate` is promoted.
pub(super) fn reason(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    (member, candidate): (&Member, &ServerId),
) -> Option<String> {
    let read = (member, inputs.facts.get(&member.server));
    Some(match may(state, cluster, recovery, read, Use::Attach { source: candidate }).err()? {
        Hold::Manual(manual) => manual.to_string(),
        Hold::Disputed(_) => "its GTIDs may stand for other transactions than the new primary's".to_owned(),
        other => other.to_string(),
    })
}
