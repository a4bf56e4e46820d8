//! What every decision guarantees, whatever the inputs. Debug builds check each one.

use std::collections::BTreeSet;

use super::{Candidate, DecisionInputs, is_acker, left_alone::manual_state};
use crate::{
    CHECKS_INVARIANTS,
    replicated::{
        State,
        recovery::{Decision, Recovery, RecoveryKind, Waiver},
    },
    structure::{Cluster, Member},
};
use quorate_model::{policy::PromotionRule, server::ServerId};

pub(super) fn check(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    chosen: &Candidate<'_>,
    decision: &Decision,
) {
    if !CHECKS_INVARIANTS {
        return;
    }
    let (candidate, address) = (&decision.candidate.server, &decision.candidate.address);
    invariant!(
        chosen.member.is_in_service()
            && state.rule_of(candidate) != PromotionRule::MustNot
            && recovery.passed_over.iter().all(|passed| passed.server != *candidate),
        "the candidate {address} is out of service, must not be promoted, or was passed over (P11)"
    );
    invariant!(
        recovery.to.as_ref().is_none_or(|requested| requested == candidate),
        "{address} is chosen in place of the requested server"
    );
    let siblings: BTreeSet<&ServerId> =
        decision.siblings.iter().map(|sibling| &sibling.target.server).collect();
    invariant!(!siblings.contains(candidate), "the candidate {address} is pointed at itself");
    let donor = decision.catch_up().map(|catch_up| &catch_up.donor.server);
    invariant!(donor != Some(candidate), "the candidate {address} is its own donor");
    for server in siblings.iter().copied().chain(donor).chain([candidate]) {
        invariant!(
            manual_state(state, recovery, inputs, server).is_none(),
            "the decision uses {server}, which has a manual state (P17)"
        );
    }
    let ackers: BTreeSet<&ServerId> = decision.ackers.iter().map(|acker| &acker.target.server).collect();
    invariant!(
        ackers.is_subset(&siblings)
            && ackers.len() + usize::from(siblings.contains(&recovery.old_primary.server))
                >= decision.semi_sync_acks.unwrap_or(0) as usize,
        "{address} has too few ackers, or one that is not pointed at it (P6)"
    );
    invariant!(
        recovery.semi_sync.is_none() || decision.semi_sync_acks.is_some() != decision.unprotected.is_some(),
        "the decision for {address} neither keeps semi-sync nor says that it is off (P6)"
    );
    // Sets of different flavors cannot be merged.
    if chosen.reported.flavor() == cluster.flavor {
        check_transactions(cluster, recovery, inputs, chosen, decision);
    }
}

fn check_transactions(
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    chosen: &Candidate<'_>,
    decision: &Decision,
) {
    let Decision { must_hold, lost, candidate, .. } = decision;
    invariant!(
        must_hold.contains(&chosen.reported)
            && decision.catch_up().is_none_or(|catch_up| must_hold.contains(&catch_up.missing)),
        "{} need not apply all that it has received or will fetch (P13)",
        candidate.address
    );
    invariant!(lost.subtract(must_hold) == *lost, "{lost} is both required and lost");
    if recovery.kind == RecoveryKind::Switchover {
        invariant!(lost.is_empty(), "a switchover loses {lost}");
        return;
    }
    let counts = |member: &&Member| member.is_in_service() && is_acker(recovery, inputs, member);
    let is_ahead = |acker: &&Member| {
        let facts = &inputs.facts[&acker.server];
        let received = facts.executed_or_received().written_by(&recovery.old_primary.identity);
        let missing = received.subtract(&received.written_by(&facts.identity)).subtract(&chosen.will_hold());
        !missing.is_empty() && missing.flavor() == cluster.flavor
    };
    let ahead = cluster.members.values().filter(counts).filter(is_ahead).count();
    invariant!(
        recovery.semi_sync.as_ref().is_none_or(|(acks, _)| ahead < (*acks).max(1) as usize)
            || recovery.waived.contains(&Waiver::Loss),
        "{} lacks transactions that {ahead} replicas may have acknowledged (P6)",
        candidate.address
    );
}
