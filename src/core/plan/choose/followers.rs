//! Whether the other replicas could replicate from a candidate.

use super::{Sets, is_sibling};
use crate::{
    core::{
        replicated::recovery::Recovery,
        structure::{Cluster, Member},
    },
    model::{facts::ServerFacts, gtid::GtidSet},
};

/// The oldest of those that would follow `member`, where its series is older than that one's.
pub(super) fn older_follower(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    sets: &Sets,
) -> Option<(String, String)> {
    let series = |facts: &ServerFacts| (facts.version.number.0, facts.version.number.1);
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let versions =
        followers.filter(|m| !m.is_binlog_server()).filter_map(|m| Some((m, sets.facts.get(&m.server)?)));
    let (oldest, its_facts) = versions.min_by_key(|(m, facts)| (series(facts), m.address.clone()))?;
    (series(its_facts) < series(facts)).then(|| (oldest.address.to_string(), its_facts.version.text.clone()))
}

/// Those that would follow `member`, and lack what it has purged: no source sends them that.
pub(super) fn stranded(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    facts: &ServerFacts,
    skipped: Option<&GtidSet>,
    sets: &Sets,
) -> Vec<String> {
    // MariaDB tells it in an inventory only: a plan would choose otherwise than the failover.
    let Some(purged @ GtidSet::MySql(_)) = &facts.purged else { return Vec::new() };
    let purged = &skipped.map_or_else(|| purged.clone(), |skipped| purged.subtract(skipped));
    let followers =
        cluster.members.values().filter(|m| m.server != member.server && is_sibling(cluster, recovery, m));
    let lacks = |m: &&Member| sets.facts.get(&m.server).is_some_and(|of| !of.in_hand().contains(purged));
    followers.filter(lacks).map(|m| m.address.to_string()).collect()
}
