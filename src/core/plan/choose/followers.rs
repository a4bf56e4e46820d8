//! Whether the other replicas could replicate from a candidate.

use super::{DecisionInputs, is_sibling};
use crate::{
    replicated::recovery::Recovery,
    structure::{Cluster, Member},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// Returns the address and version of the future replica of `member` that has the oldest major version, if
/// that is older than the member's own.
pub(super) fn older_follower(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    inputs: &DecisionInputs,
) -> Option<(String, String)> {
    let major_version = |facts: &ServerFacts| (facts.version.number.0, facts.version.number.1);
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let versions =
        followers.filter(|m| !m.is_binlog_server()).filter_map(|m| Some((m, inputs.facts.get(&m.server)?)));
    let (oldest, oldest_facts) =
        versions.min_by_key(|(m, facts)| (major_version(facts), m.address.clone()))?;
    (major_version(oldest_facts) < major_version(facts))
        .then(|| (oldest.address.to_string(), oldest_facts.version.text.clone()))
}

/// Returns the future replicas of `member` that lack transactions which it has purged, and so cannot
/// replicate from it.
pub(super) fn stranded(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    skipped: Option<&GtidSet>,
    inputs: &DecisionInputs,
) -> Vec<String> {
    // MariaDB's purged set is read only in an inventory. Using it would make a dry run choose differently
    // from the real failover.
    let Some(purged @ GtidSet::MySql(_)) = &facts.purged else { return Vec::new() };
    let purged = &skipped.map_or_else(|| purged.clone(), |skipped| purged.subtract(skipped));
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let lacks = |m: &&Member| {
        inputs.facts.get(&m.server).is_some_and(|replica| !replica.executed_or_received().contains(purged))
    };
    followers.filter(lacks).map(|m| m.address.to_string()).collect()
}
