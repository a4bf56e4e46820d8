//! The problems other than a dead primary that are repaired automatically, as one node sees them. The leader
//! starts a repair once a majority reports the same problem. The set also lists unreachable members, which
//! are not repaired but used to report the outage of a datacenter and to retire silent ackers.

use std::collections::BTreeSet;

use super::{Code, members, observation::ProbeResult, problem::View, sources};
use crate::{
    analysis::members::server::ServerView,
    structure::{Cluster, Member},
};
use quorate_model::{
    filters::Capitals,
    policy::{Ackers, OnDeadSource, OnReadOnlyPrimary, Policy},
    server::ServerId,
};

/// Repairable problems, each with the affected server.
pub type RepairableProblems = BTreeSet<(Code, ServerId)>;

/// The semi-sync problems of a running primary.
const SEMI_SYNC_CODES: [Code; 3] =
    [Code::LockedSemiSyncPrimary, Code::PrimaryWithTooFewAckers, Code::PrimaryWithTooManyAckers];

/// Returns whether policy makes a read-only primary writable again. `demote_isolated_ms` implies this,
/// because a node makes an isolated primary read-only.
pub fn makes_primary_writable(policy: &Policy) -> bool {
    policy.on_read_only_primary == OnReadOnlyPrimary::Open || policy.demote_isolated_ms > 0
}

/// Returns whether policy allows moving the replicas of a dead intermediate source in this cluster.
pub fn repairs_sources(policy: &Policy, cluster: &Cluster) -> bool {
    selects_for_repairs(policy, cluster, Capitals::Ignored)
}

pub(crate) fn selects_for_repairs(policy: &Policy, cluster: &Cluster, capitals: Capitals) -> bool {
    let (primary, alias) = (cluster.primary_member().map(|member| &member.address), cluster.alias.as_deref());
    policy.on_dead_source == OnDeadSource::Move
        && policy.source_repair_clusters.iter().any(|filter| filter.selects_cluster(primary, alias, capitals))
}

/// Returns the problems that this node sees and that policy allows to be repaired. Also adds an
/// `UnreachableReplica` entry for each unreachable member.
pub fn find(view: &View<'_>) -> RepairableProblems {
    let mut problems = RepairableProblems::new();
    if repairs_sources(view.policy, view.cluster) {
        let is_ignored = |member: &Member| {
            view.policy.never_recover.iter().any(|filter| filter.matches_server(&member.address))
        };
        let dead = sources::dead(view)
            .into_iter()
            .filter(|server| !view.cluster.members.get(server).is_some_and(is_ignored));
        problems.extend(dead.map(|server| (Code::DeadIntermediateSource, server)));
    }
    problems.extend(unreachable_members(view).map(|server| (Code::UnreachableReplica, server)));
    let Some(primary) = view.cluster.primary_member() else { return problems };
    let server = ServerView::new(view, None, primary);
    let Some(facts) = server.facts.filter(|_| !server.recovery_runs && server.downtime.is_none()) else {
        return problems;
    };
    let of_primary = |code| (code, primary.server.clone());
    if view.policy.semi_sync_ackers != Ackers::AsTheyAre && facts.semi_sync.source_enabled == Some(true) {
        let rows =
            members::rows().filter(|row| SEMI_SYNC_CODES.contains(&row.code) && (row.applies)(&server));
        problems.extend(rows.map(|row| of_primary(row.code)));
    }
    if (makes_primary_writable(view.policy) || view.policy.reopen_restarted_primary) && !facts.writable() {
        problems.insert(of_primary(Code::ReadOnlyPrimary));
    }
    problems
}

/// Returns the members that this node cannot reach, including the primary, if that is needed to report the outage
/// of a whole datacenter or to retire a silent acker.
fn unreachable_members<'a>(view: &'a View<'_>) -> impl Iterator<Item = ServerId> + 'a {
    let is_needed = move |member: &&Member| {
        member.datacenter.is_some()
            || view.policy.knows_datacenters()
            || view.policy.retire_silent_ackers_ms > 0
    };
    let is_down = move |member: &&Member| {
        let last =
            view.observations.get(&member.server).and_then(|observation| observation.last_attempt.as_ref());
        last.is_some_and(|(_, result)| is_unreachable(result))
    };
    view.cluster.members.values().filter(is_needed).filter(is_down).map(|member| member.server.clone())
}

/// Returns whether the result means that the probe did not reach the server.
pub fn is_unreachable(result: &ProbeResult) -> bool {
    matches!(
        result,
        ProbeResult::Refused
            | ProbeResult::ShuttingDown
            | ProbeResult::Silent { .. }
            | ProbeResult::Closed
            | ProbeResult::Failed { .. }
    )
}
