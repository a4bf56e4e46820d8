//! What is mended by itself besides a dead primary, as one node sees it: servers, each with its code. Once a majority says the same,
//! whoever leads sees to it.

use std::collections::BTreeSet;

use super::{Code, members, observation::AttemptEnd, problem::View, sources};
use crate::{
    core::{
        analysis::members::server::Server,
        structure::{Cluster, Member},
    },
    model::{
        policy::{Ackers, OnDeadSource, OnReadOnlyPrimary, Policy},
        server::ServerId,
    },
};

/// Servers that need something, and what.
pub type Ailing = BTreeSet<(Code, ServerId)>;

/// Problems of a primary that lives.
const OF_PRIMARY: [Code; 3] =
    [Code::LockedSemiSyncPrimary, Code::PrimaryWithTooFewAckers, Code::PrimaryWithTooManyAckers];

/// Whether a primary that refuses writes is opened. One that was cut off was closed by a node on its side.
pub fn opens(policy: &Policy) -> bool {
    policy.on_read_only_primary == OnReadOnlyPrimary::Open || policy.demote_isolated_ms > 0
}

/// Returns whether the policy has the replicas of a dead intermediate source in this cluster moved.
pub fn repairs_sources(policy: &Policy, cluster: &Cluster) -> bool {
    let (primary, alias) = (cluster.primary_member().map(|member| &member.address), cluster.alias.as_deref());
    policy.on_dead_source == OnDeadSource::Move
        && policy.source_repair_clusters.iter().any(|filter| filter.matches_cluster(primary, alias))
}

/// Those that this node sees, as far as policy wants them mended.
pub fn seen(view: &View<'_>) -> Ailing {
    let mut ailing = Ailing::new();
    if repairs_sources(view.policy, view.cluster) {
        let is_ignored = |member: &Member| {
            view.policy.never_recover.iter().any(|filter| filter.matches_server(&member.address))
        };
        let dead = sources::dead(view)
            .into_iter()
            .filter(|server| !view.cluster.members.get(server).is_some_and(is_ignored));
        ailing.extend(dead.map(|server| (Code::DeadIntermediateSource, server)));
    }
    ailing.extend(away(view).map(|server| (Code::UnreachableReplica, server)));
    let Some(primary) = view.cluster.primary_member() else { return ailing };
    let server = Server::of(view, None, primary);
    let Some(facts) = server.facts.filter(|_| !server.recovery_runs && server.downtime.is_none()) else {
        return ailing;
    };
    let of_primary = |code| (code, primary.server.clone());
    if view.policy.semi_sync_ackers != Ackers::AsTheyAre && facts.semi_sync.source_enabled == Some(true) {
        let rows = members::rows().filter(|row| OF_PRIMARY.contains(&row.code) && (row.applies)(&server));
        ailing.extend(rows.map(|row| of_primary(row.code)));
    }
    if (opens(view.policy) || view.policy.reopen_restarted_primary) && !facts.writable() {
        ailing.insert(of_primary(Code::ReadOnlyPrimary));
    }
    ailing
}

/// Whoever does not answer this node, the primary included, where servers have datacenters: one that is lost is told as a whole.
fn away<'a>(view: &'a View<'_>) -> impl Iterator<Item = ServerId> + 'a {
    let placed = move |member: &&Member| member.datacenter.is_some() || view.policy.knows_datacenters();
    let is_away = move |member: &&Member| {
        let last = view.observations.get(&member.server).and_then(|seen| seen.last_attempt.as_ref());
        last.is_some_and(|(_, end)| is_unreachable(end))
    };
    view.cluster.members.values().filter(placed).filter(is_away).map(|member| member.server.clone())
}

/// Returns whether a probe that ended like this did not reach the server.
pub fn is_unreachable(end: &AttemptEnd) -> bool {
    matches!(
        end,
        AttemptEnd::Refused
            | AttemptEnd::ShuttingDown
            | AttemptEnd::Silent { .. }
            | AttemptEnd::Closed
            | AttemptEnd::Failed { .. }
    )
}
