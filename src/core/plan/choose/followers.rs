//! Whether the other replicas could replicate from a candidate.

use super::{DecisionInputs, is_sibling};
use crate::{
    mutant::{Mutant, is_injected},
    plan::{
        binlog_gap,
        compatibility::{self, Incompatibility},
    },
    replicated::{State, channels::BinlogGap, recovery::Recovery},
    structure::{Cluster, Member},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// Returns the future replicas of `member` whose version or settings keep them from replicating from it.
pub(super) fn incompatible<'a>(
    cluster: &'a Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    inputs: &DecisionInputs,
) -> Vec<(&'a Member, Incompatibility)> {
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let obstacle =
        |m: &'a Member| Some((m, compatibility::check(inputs.facts.get(&m.server)?, facts).err()?));
    followers
        .filter(|m| !m.is_binlog_server() && !is_injected(Mutant::FollowersNotChecked))
        .filter_map(obstacle)
        .collect()
}

/// Returns the future replicas of `member` that lack transactions which it has purged or never logged, and so cannot
/// replicate from it.
pub(super) fn stranded(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    skipped: Option<&GtidSet>,
    inputs: &DecisionInputs,
) -> Vec<String> {
    // MariaDB's purged set is read only in an inventory. Using it would make a dry run choose differently
    // from the real failover.
    let purged = facts.purged.as_ref().filter(|purged| matches!(purged, GtidSet::MySql(_)));
    let purged =
        purged.map(|purged| skipped.map_or_else(|| purged.clone(), |skipped| purged.subtract(skipped)));
    let gap_end = state.binlog_gap(&member.server).map(|gap| match gap {
        BinlogGap::Until(end) => end.clone(),
        BinlogGap::Open => binlog_gap::end(state, cluster, facts),
    });
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let lacks = |m: &&Member| {
        inputs.facts.get(&m.server).is_some_and(|replica| {
            purged.as_ref().is_some_and(|purged| !replica.executed_or_received().contains(purged))
                || gap_end.as_ref().is_some_and(|end| binlog_gap::obstacle(end, replica).is_some())
        })
    };
    followers.filter(lacks).map(|m| m.address.to_string()).collect()
}
