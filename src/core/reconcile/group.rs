//! Rules about the group as a whole.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    context::GroupContext,
    datacenters::{Count, Datacenter},
    intent::{Response, Task},
    rules::Finding,
};
use crate::{
    agreement::majority,
    analysis::Code,
    migrate,
    mutant::{Mutant, is_injected},
    plan::{
        outage::{self, Site},
        proof,
    },
    replicated::{Change, EventKind, audit::EventSubject, state::FEATURE_LEVEL},
    structure::Member,
};
use quorate_model::server::ClusterId;

/// The maximum number of clusters about which the other nodes are asked to confirm an outage.
const ASKED_CLUSTERS_MAX: usize = 32;

/// Returns whether this build supports a higher feature level than the group uses, and no operator has to choose.
fn may_rise(cx: &GroupContext<'_>) -> bool {
    cx.state.feature_level < FEATURE_LEVEL
        && (proof::losing_failover(cx.state).next().is_none() || is_injected(Mutant::FailoverRemovedSilently))
}

pub(super) fn old_level(cx: &GroupContext<'_>) -> Vec<Finding> {
    may_rise(cx).then(|| Finding::new(Task::AskReleases)).into_iter().collect()
}

/// Raises the feature level to the highest that all voters support. Every voter must have responded, so a voter
/// that holds the upgrade also holds it while it is down.
pub(super) fn raise_level(cx: &GroupContext<'_>, _subject: &str, response: Response) -> Option<Task> {
    let Response::Releases(mut releases) = response else { return None };
    releases.retain(|node, _| cx.view.voters.contains(node));
    let offer = |node| releases.get(node).filter(|release| !release.holds).map(|release| release.level);
    let level = match cx.state.is_operational() {
        true => cx.view.voters.iter().map(offer).min().flatten(),
        false => migrate::next_level(cx.state, cx.view.voters.len(), &releases),
    };
    Some(match level.filter(|level| *level > cx.state.feature_level && may_rise(cx)) {
        Some(level) => Task::Propose(cx.state.raise_level_to(level)),
        None => Task::Fail("a voter holds the upgrade, runs an older release or is unreachable".into()),
    })
}

/// Finds that the group has no id, because it adopted its clusters at a feature level without group ids.
/// Applying an empty `UpdateMembers` change assigns one.
pub(super) fn no_id(cx: &GroupContext<'_>) -> Vec<Finding> {
    if cx.state.group_id.is_some() {
        return Vec::new();
    }
    let change =
        cx.state.clusters.values().find(|cluster| cluster.active_recovery.is_none()).map(|cluster| {
            Change::UpdateMembers {
                cluster: cluster.id.clone(),
                generation: cluster.generation,
                members: Vec::new(),
                why: "assigned an ID to this group of nodes".to_owned(),
            }
        });
    change.map(|change| Finding::new(Task::Propose(change))).into_iter().collect()
}

/// Finds that a recovery cooldown, downtime or backoff has expired. Log time advances only with entries, so
/// an empty one is proposed.
pub(super) fn expiry(cx: &GroupContext<'_>) -> Vec<Finding> {
    let due =
        cx.state.next_expiry().filter(|at_ms| cx.view.log_now_ms.is_some_and(|now_ms| now_ms >= *at_ms));
    due.map(|at_ms| Finding::new(Task::Propose(Change::Tick)).version(at_ms)).into_iter().collect()
}

fn alert(subject: EventSubject, text: String) -> Task {
    let note = Change::Note { kind: EventKind::Alert, cluster: None, server: None, text };
    Task::Propose(note.about(subject))
}

/// Finds datacenters of which the leader reaches no server, and those that were reported lost and answer again.
pub(super) fn datacenters(cx: &GroupContext<'_>) -> Vec<Finding> {
    let all = &cx.datacenters.0;
    let reported = if all.is_empty() { BTreeSet::new() } else { outage::reported_lost(cx.state) };
    let finding = |(name, datacenter): (&String, &Datacenter)| {
        let Count { servers, unreachable } = datacenter.total;
        let is_reachable = unreachable < servers;
        let task = match (is_reachable, reported.contains(name)) {
            (true, true) => alert(
                EventSubject::DatacenterBack(name.clone()),
                outage::back_text(name, servers - unreachable, servers),
            ),
            (false, false) => Task::AskProblems(asked_clusters(datacenter).cloned().collect()),
            _ => return None,
        };
        Some(Finding::new(task).about(name).version(is_reachable))
    };
    all.iter().filter_map(finding).collect()
}

/// Returns the clusters about which the other nodes are asked, spread over the datacenter.
fn asked_clusters(datacenter: &Datacenter) -> impl Iterator<Item = &ClusterId> {
    datacenter.clusters.keys().step_by(datacenter.clusters.len().div_ceil(ASKED_CLUSTERS_MAX).max(1))
}

/// Reports a datacenter as lost if a majority of the voters reaches none of the servers that they were asked
/// about, and none of its nodes answers.
pub(super) fn confirm_outage(cx: &GroupContext<'_>, name: &str, response: Response) -> Option<Task> {
    let Response::Problems(others) = response else { return None };
    let datacenter = cx.datacenters.0.get(name)?;
    let members_of = |id: &ClusterId| {
        let members = cx.state.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.values());
        members.filter(|member| outage::datacenter_of(cx.state, member).as_deref() == Some(name))
    };
    let is_unreachable = |member: &Member| {
        let problem = (Code::UnreachableReplica, member.server.clone());
        let agrees = |node: &&u64| {
            **node == cx.view.node || others.get(node).is_some_and(|problems| problems.contains(&problem))
        };
        cx.view.voters.iter().filter(agrees).count() >= majority(cx.view.voters.len())
    };
    let nodes = cx.view.datacenters.iter().filter(|(_, datacenter)| *datacenter == name);
    let nodes: BTreeMap<u64, bool> =
        nodes.map(|(node, _)| (*node, *node == cx.view.node || others.contains_key(node))).collect();
    if nodes.values().any(|answers| *answers)
        || !asked_clusters(datacenter).flat_map(members_of).all(is_unreachable)
    {
        return None;
    }
    let servers =
        datacenter.clusters.keys().flat_map(members_of).map(|member| (member.address.to_string(), false));
    let site = Site { servers: servers.collect(), nodes };
    site.is_lost()
        .then(|| alert(EventSubject::DatacenterLost(name.to_owned()), outage::lost_alert(name, &site)))
}
