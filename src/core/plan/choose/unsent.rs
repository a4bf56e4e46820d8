//! Keeps a promotion from dropping transactions that the old primary had in no binlog (`analysis::unsent`). They were never
//! waiting for an acknowledgement, so that evidence overrides the mode of replication and the policy about loss.

use super::{Candidate, DecisionInputs, not_chosen};
use crate::{
    mutant::{Mutant, is_injected},
    refusal::{Considered, Refusal},
    replicated::{Recovery, RecoveryKind, State, recovery::Waiver},
    structure::Cluster,
};
use quorate_model::gtid::GtidSet;

/// Returns those of the transactions that a candidate will lack.
pub(super) fn lacked_by(
    state: &State,
    cluster: &Cluster,
    inputs: &DecisionInputs,
    candidate: &Candidate<'_>,
) -> GtidSet {
    let (mut unsent, held) = (GtidSet::empty(cluster.flavor), candidate.will_hold());
    inputs.purged.iter().chain(state.unsent(cluster)).for_each(|set| unsent.merge(set));
    unsent.subtract(&held).subtract(&unsent.at_or_before(&held))
}

/// Removes the candidates that lack some, and refuses the promotion if all do.
pub(super) fn remove_lacking(
    state: &State,
    cluster: &Cluster,
    (recovery, inputs): (&Recovery, &DecisionInputs),
    candidates: &mut Vec<Candidate<'_>>,
    considered: &mut Vec<Considered>,
) -> Result<(), Refusal> {
    let is_waived = recovery.kind != RecoveryKind::Switchover && recovery.waived.contains(&Waiver::Loss);
    if is_waived || is_injected(Mutant::UnsentTransactionsDropped) {
        return Ok(());
    }
    let mut first = None;
    candidates.retain(|candidate| {
        let lacked = lacked_by(state, cluster, inputs, candidate);
        if !lacked.is_empty() {
            let why = format!("lacks {lacked}, which the primary has executed but has in no binlog");
            considered.push(not_chosen(candidate.member, format!("it {why}")));
            first.get_or_insert((candidate.member.address.clone(), why));
        }
        lacked.is_empty()
    });
    match first.filter(|_| candidates.is_empty()) {
        None => Ok(()),
        Some((address, why)) => Err(Refusal::PossibleDataLoss {
            why: format!(
                "{address} {why}, and no other candidate has them all (see `quorate explain IncompleteReplica`)"
            ),
        }),
    }
}
