//! Second-tier replicas: the replicas of the old primary's replicas. They become candidates if their source
//! cannot be promoted, because it died with the primary or is a binlog server.

use std::borrow::Cow;

use super::DecisionInputs;
use crate::{
    replicated::recovery::Recovery,
    structure::{Cluster, Member},
};
use quorate_model::facts::Receiver;

/// Returns the member's source if the member is a second-tier replica that this recovery reads.
pub fn source<'a>(cluster: &'a Cluster, recovery: &Recovery, member: &Member) -> Option<&'a Member> {
    let source = cluster.intermediate_source(&recovery.old_primary.server, member)?;
    recovery.revoked.iter().any(|read| read.target.server == member.server).then_some(source)
}

/// Returns the intermediate sources between the old primary and a member. A dry run also has the facts of replicas that
/// the recovery does not read, at any depth.
pub(super) fn sources<'a>(cluster: &'a Cluster, recovery: &Recovery, member: &Member) -> Vec<&'a Member> {
    if recovery.revoked.iter().any(|read| read.target.server == member.server) {
        return Vec::from_iter(source(cluster, recovery, member));
    }
    let source_of = |below: &Member| cluster.members.get(below.source.as_ref()?);
    // A ring has no end, so the walk is limited.
    let above =
        std::iter::successors(source_of(member), |below| source_of(below)).take(cluster.members.len());
    above.take_while(|source| source.server != recovery.old_primary.server).collect()
}

/// Returns whether the member replicates from a binlog server. Such a member keeps receiving: the binlog
/// server is stopped instead, and sends it the remaining transactions.
pub fn is_behind_binlog_server(cluster: &Cluster, recovery: &Recovery, member: &Member) -> bool {
    source(cluster, recovery, member).is_some_and(Member::is_binlog_server)
}

/// Returns the text which explains that a member is not a candidate because it is not a direct replica.
pub(super) fn not_direct_text(cluster: &Cluster, member: &Member) -> String {
    let source = member.source.as_ref().and_then(|source| cluster.members.get(source));
    let through = source.map(|source| format!(" (it replicates from {})", source.address));
    format!("it is not a direct replica of the primary{}", through.unwrap_or_default())
}

/// Returns why a server that is not a direct replica of the old primary may not be promoted.
pub(super) fn obstacle(
    cluster: &Cluster,
    recovery: &Recovery,
    member: &Member,
    inputs: &DecisionInputs,
) -> Option<String> {
    let Some(source) = source(cluster, recovery, member) else {
        return Some(not_direct_text(cluster, member));
    };
    let (server, address) = (&source.server, &source.address);
    if source.is_binlog_server() {
        return None;
    }
    if inputs.facts.contains_key(server) {
        return Some(format!("it is a second-tier replica, and its source {address} is reachable"));
    }
    let unlogged = inputs
        .unlogged
        .get(server)
        .filter(|own| inputs.unlogged.get(&recovery.old_primary.server) != Some(own));
    (unlogged.is_some() || !inputs.passing_all.contains(server)).then(|| {
        format!(
            "its source {address} is not known to have passed on every transaction (that requires no \
             filters, a single source, and log_replica_updates)"
        )
    })
}

/// Returns the inputs as if second-tier replicas replicated from the old primary, and had already received
/// everything on their binlog server.
pub(super) fn as_replicas<'a>(
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
) -> Cow<'a, DecisionInputs> {
    let mut adjusted = Cow::Borrowed(inputs);
    for member in cluster.members.values().filter(|member| inputs.facts.contains_key(&member.server)) {
        let Some(source) = source(cluster, recovery, member) else { continue };
        let binlog_server = inputs.facts.get(&source.server).filter(|_| source.is_binlog_server());
        let channels =
            adjusted.to_mut().facts.get_mut(&member.server).into_iter().flat_map(|facts| &mut facts.channels);
        for channel in channels.filter(|channel| channel.is_from(&source.identity, &source.address)) {
            if let Some(binlog_server) = binlog_server.filter(|_| channel.receiver == Receiver::Running) {
                channel.received.merge(&binlog_server.executed);
            }
            (channel.source, channel.source_uuid) = (recovery.old_primary.address.clone(), None);
        }
    }
    adjusted
}
