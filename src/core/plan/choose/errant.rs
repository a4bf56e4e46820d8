//! Applies the rule about errant transactions (`plan::errant`) to the servers of one recovery, and finds those that other
//! servers skip.

use super::{Candidate, DecisionInputs, second_tier};
use crate::{
    plan::errant::{self, Objection},
    replicated::{
        divergence,
        recovery::{Decision, Recovery, RecoveryKind},
        state::State,
    },
    structure::{Cluster, Member},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// The maximum number of transactions to skip. More than this do not come from an occasional `FLUSH` or
/// `ANALYZE`.
const SKIPPED_MAX: u64 = 1_000;

/// Returns the transactions that the old primary is known to have had, none of which is errant. In a failover, its
/// last reading may be missing, or older than its own promotion.
pub(super) fn held_by_old_primary(state: &State, recovery: &Recovery, inputs: &DecisionInputs) -> GtidSet {
    let (identity, read) = (&recovery.old_primary.identity, inputs.old_primary.as_ref());
    // A reading that is empty, or lacks the server's own earlier writes, follows a reset of its GTIDs instead.
    let is_newer = |held: &&GtidSet| {
        read.is_none_or(|read| {
            !read.is_empty() && held.contains(read) && read.contains(&held.written_by(identity))
        })
    };
    let promotion = state.promotion_of(&recovery.cluster, &recovery.old_primary.server);
    let at_promotion =
        promotion.filter(|_| recovery.kind != RecoveryKind::Switchover).map(|it| &it.must_hold);
    at_promotion.filter(is_newer).or(read).cloned().unwrap_or_else(|| GtidSet::empty(identity.flavor))
}

/// Returns the errant transactions of a replica. Another replica that has them shows that they came through the old
/// primary, unless it is below their writer, or an earlier recovery has put it there for a while. Servers that only a dry
/// run reads show nothing, or the dry run would choose another candidate than the recovery.
pub(super) fn of(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    (member, facts): (&Member, &ServerFacts),
) -> GtidSet {
    let witnessed = |writer: Option<&Member>| {
        let is_involved =
            |it: &Member| it.server == member.server || writer.is_some_and(|w| w.server == it.server);
        let is_witness = |other: &&Member| {
            let is_read = other.server == recovery.old_primary.server
                || recovery.revoked.iter().any(|read| read.target.server == other.server);
            is_read
                && !is_involved(other)
                && !second_tier::source(cluster, recovery, other).is_some_and(is_involved)
                && !writer.is_some_and(|writer| may_have_followed(state, recovery, other, writer))
        };
        let witnesses =
            cluster.members.values().filter(is_witness).filter_map(|it| inputs.facts.get(&it.server));
        witnesses.fold(GtidSet::empty(cluster.flavor), |mut all, facts| {
            all.merge(&facts.executed_or_received());
            all
        })
    };
    let errant = errant::of(state, cluster, (member, facts), inputs.old_primary.as_ref(), witnessed);
    if errant.is_empty() {
        return errant;
    }
    // A promotion that has failed was checked, or waived, when it began.
    let errant =
        state.failed_promotions(cluster).fold(errant, |rest, (_, failed)| rest.subtract(&failed.must_hold));
    // Its candidate's writes are the cluster's, even if only an acker has kept them.
    let recorded = state.clusters.get(&cluster.id).unwrap_or(cluster);
    let unfinished =
        recorded.members.values().filter(|it| state.unfinished_promotion(recorded, it).is_some());
    let errant = unfinished.fold(errant, |rest, writer| rest.subtract(&rest.written_by(&writer.identity)));
    // Once the cluster has their GTIDs, nothing is left to say about harmless ones.
    errant.subtract(&errant::masked(state, cluster, member).intersection(&errant::harmless(
        state,
        cluster,
        &member.server,
    )))
}

/// Returns whether an earlier attempt to replace the same primary may have pointed `replica` at `candidate`.
fn may_have_followed(state: &State, recovery: &Recovery, replica: &Member, candidate: &Member) -> bool {
    let has_chosen = |earlier: &Recovery| {
        earlier.decision.as_ref().is_some_and(|it| it.candidate.server == candidate.server)
            || earlier.passed_over.iter().any(|it| it.server == candidate.server)
    };
    state
        .recoveries_of(&recovery.cluster)
        .filter(|earlier| earlier.epoch == recovery.epoch && earlier.id != recovery.id)
        .any(|earlier| has_chosen(earlier) && state.may_have_moved_early(earlier, &replica.server))
}

/// Returns why a candidate may be promoted only with the waiver `loss`, and what an operator can do.
pub(super) fn obstacle(
    state: &State,
    cluster: &Cluster,
    (recovery, inputs): (&Recovery, &DecisionInputs),
    candidate: &Candidate<'_>,
) -> Option<String> {
    let Member { server, address, .. } = candidate.member;
    let accept = match recovery.kind {
        RecoveryKind::Switchover => String::new(),
        _ => format!(
            ", and `quorate failover {} --to {address} --waive loss` makes them the cluster's",
            cluster.name()
        ),
    };
    // If every replica was found writable, nobody has chosen this one to take writes.
    let is_read_only =
        |other: &Member| other.source == cluster.primary && !cluster.was_found_writable(&other.server);
    if !candidate.facts.gtid_on
        && cluster.was_found_writable(server)
        && cluster.members.values().any(is_read_only)
    {
        return Some(format!(
            "it is writable and has no GTIDs, so it may have errant transactions (`quorate read-only on {address}` \
             declares that it has none{accept})"
        ));
    }
    let (all, of_primary) = (&candidate.errant, inputs.old_primary.as_ref());
    let errant = errant::without_heartbeats(cluster, all, &inputs.beside_heartbeats, of_primary);
    let objection = errant::objection(state, cluster, server, &errant)?;
    let remove = match objection {
        Objection::Unexamined if state.feature_level < divergence::LEVEL => {
            "that begins after `quorate nodes finish-upgrade`".to_owned()
        }
        Objection::Unexamined => "Quorate is reading them from its binlogs".to_owned(),
        _ => format!("`quorate reseed {address}` removes them"),
    };
    Some(format!("it has errant transactions {errant}, {objection} ({remove}{accept})"))
}

/// Returns whether a set is small enough to be skipped. A MariaDB set always passes, because it does not show
/// how many transactions a server wrote.
pub(super) fn are_few(set: &GtidSet) -> bool {
    matches!(set, GtidSet::MariaDb(_)) || GtidSet::empty(set.flavor()).count_missing(set) <= SKIPPED_MAX
}

/// Returns the `errant` transactions of a candidate that its replicas skip: its account statements, and those that its
/// binlogs may no longer contain. MariaDB's purged set is not read during a failover; the step that skips them determines it.
pub(super) fn skipped(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, &ServerFacts),
    errant: &GtidSet,
) -> Option<GtidSet> {
    if errant.is_empty() {
        return None;
    }
    let mut skipped = errant::to_skip(state, cluster, &member.server, errant).0;
    let purged = match errant {
        GtidSet::MySql(_) => facts.purged.as_ref().map(|purged| errant.intersection(purged)),
        GtidSet::MariaDb(_) => Some(errant.clone()),
    };
    purged.iter().filter(|purged| are_few(purged)).for_each(|purged| skipped.merge(purged));
    (!skipped.is_empty()).then_some(skipped)
}

/// Lists in `decision` what the replicas skip. If it resumes the promotion that `failed` began, the candidate's errant
/// transactions can no longer be told from its later writes, so the earlier list stays.
pub(super) fn record_skips(
    state: &State,
    cluster: &Cluster,
    chosen: &Candidate<'_>,
    failed: Option<&&Decision>,
    decision: &mut Decision,
) {
    let special = &mut decision.special;
    (special.skipped_errant, special.harmless_runs) = match (failed, &chosen.skipped_errant) {
        (Some(failed), _) => (failed.special.skipped_errant.clone(), failed.special.harmless_runs.clone()),
        (None, Some(skipped)) => {
            (Some(skipped.clone()), errant::to_skip(state, cluster, &chosen.member.server, skipped).1)
        }
        (None, None) => return,
    };
}
