//! Replicas of the old primary's replicas. They stand in for a source that cannot take over: one that died with the primary, or a
//! binlog server.

use std::borrow::Cow;

use super::Sets;
use crate::{
    core::{
        replicated::recovery::Recovery,
        structure::{Cluster, Member},
    },
    model::facts::Receiver,
};

/// The source of a member of the second tier that this recovery reads.
pub fn source<'a>(cluster: &'a Cluster, recovery: &Recovery, member: &Member) -> Option<&'a Member> {
    let source = cluster.between(&recovery.old_primary.server, member)?;
    recovery.revoked.iter().any(|read| read.target.server == member.server).then_some(source)
}

/// Whether it goes on receiving meanwhile: its binlog server is stopped instead, and gives it the rest.
pub fn is_fed(cluster: &Cluster, recovery: &Recovery, member: &Member) -> bool {
    source(cluster, recovery, member).is_some_and(Member::is_binlog_server)
}

/// Why one that is no direct replica may not be promoted.
pub(super) fn hinders(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    sets: &Sets,
) -> Option<String> {
    let Some(source) = source(cluster, recovery, member) else {
        return Some("it is no direct replica of the old primary".into());
    };
    let (server, address) = (&source.server, &source.address);
    if source.is_binlog_server() {
        return None;
    }
    if sets.facts.contains_key(server) {
        return Some(format!("its source {address} answers"));
    }
    let unlogged =
        sets.unlogged.get(server).filter(|own| sets.unlogged.get(&recovery.old_primary.server) != Some(own));
    (unlogged.is_some() || !sets.passing_all.contains(server))
        .then(|| format!("its source {address} was not seen to pass everything on: no filters, no second source, all logged"))
}

/// The sets as if those of the second tier replicated from the old primary, and had received what their binlog server has for them.
pub(super) fn as_replicas<'a>(cluster: &Cluster, recovery: &Recovery, sets: &'a Sets) -> Cow<'a, Sets> {
    let mut seen = Cow::Borrowed(sets);
    for member in cluster.members.values().filter(|member| sets.facts.contains_key(&member.server)) {
        let Some(source) = source(cluster, recovery, member) else { continue };
        let kept = sets.facts.get(&source.server).filter(|_| source.is_binlog_server());
        let channels =
            seen.to_mut().facts.get_mut(&member.server).into_iter().flat_map(|facts| &mut facts.channels);
        for channel in channels.filter(|channel| channel.is_from(&source.identity, &source.address)) {
            if let Some(kept) = kept.filter(|_| channel.receiver == Receiver::Running) {
                channel.received.merge(&kept.executed);
            }
            (channel.source, channel.source_uuid) = (recovery.old_primary.address.clone(), None);
        }
    }
    seen
}
