//! Which transactions the replicas hold between them, and which of those the candidate keeps.

use super::{Candidate, DecisionInputs, errant, second_tier};
use crate::{
    mutant::{Mutant, is_injected},
    replicated::{
        recovery::{CatchUp, Recovery, RecoveryKind},
        state::State,
    },
    structure::{Cluster, Member},
};
use quorate_model::gtid::GtidSet;

/// Returns all transactions of the reachable members that `include` selects. The transactions of quarantined
/// members, and of members whose identity changed, are not the cluster's.
pub(super) fn union(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    include: impl Fn(&Member) -> bool,
) -> GtidSet {
    let mut held = GtidSet::empty(cluster.flavor);
    let old_primary = errant::held_by_old_primary(state, recovery, inputs);
    let is_in_service = |m: &&Member| m.is_in_service() && m.server != recovery.old_primary.server;
    for (server, facts) in &inputs.facts {
        let Some(member) = cluster.members.get(server).filter(is_in_service).filter(|m| include(m)) else {
            continue;
        };
        let errant = errant::of(state, cluster, recovery, inputs, (member, facts));
        let mut transactions = facts.executed_or_received().subtract(&errant.subtract(&old_primary));
        // Transactions from another topology cannot be lost by this cluster.
        if facts.channels.len() > 1 {
            let ours = cluster.members.values().map(|m| transactions.written_by(&m.identity));
            transactions = ours.fold(GtidSet::empty(cluster.flavor), |mut all, written| {
                all.merge(&written);
                all
            });
        }
        // Transactions that the replica or an intermediate source above it wrote, and the old primary lacks, are
        // errant rather than lost.
        let above = second_tier::sources(cluster, recovery, member);
        for writer in above.iter().map(|source| &source.identity).chain([&facts.identity]) {
            transactions = transactions.subtract(&transactions.written_by(writer).subtract(&old_primary));
        }
        held.merge(&transactions);
    }
    held
}

/// Returns what the candidate must hold, which of the `known` transactions are lost, and all catch-ups of the recovery.
pub(super) fn outcome_for(
    recovery: &Recovery,
    best: &Candidate<'_>,
    mut known: GtidSet,
) -> (GtidSet, GtidSet, Vec<CatchUp>) {
    let mut catch_ups = recovery.decision.as_ref().map(|d| d.special.catch_ups.clone()).unwrap_or_default();
    // A donor that has died since then is no longer among the inputs.
    catch_ups.iter().for_each(|earlier| known.merge(&earlier.missing));
    let mut must_hold = best.reported.clone();
    if let Some(catch_up) = &best.catch_up {
        must_hold.merge(&catch_up.missing);
        must_hold.merge(&catch_up.skipped);
        catch_ups.push(catch_up.clone());
    }
    // A switchover waits until the candidate has caught up with the fenced old primary, so nothing is lost.
    if recovery.kind == RecoveryKind::Switchover && !is_injected(Mutant::SwitchoverWithoutEquality) {
        must_hold.merge(&known);
    }
    let lost = known.subtract(&must_hold).subtract(&best.held);
    (must_hold, lost, catch_ups)
}
