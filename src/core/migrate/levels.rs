//! Brings a group from the level of its log to one at which nodes work.
//!
//! Every log begins at [`FIRST_LEVEL`], and that of an old group may end below [`OLDEST_LEVEL`]. Until the leader has
//! raised the level, every other command is refused, so no server is changed.

use std::collections::BTreeMap;

use super::{ApplyRule, Remnants, policy};
use crate::{
    agreement::majority,
    replicated::{OperationStatus, State, apply::desired::apply_operation_to_desired},
    structure::{Cluster, Durability, desired::Desired},
};
use quorate_model::{policy::Policy, server::ClusterId, upgrade::Release};

/// The level before the first log entry.
pub(crate) const FIRST_LEVEL: u32 = 1;
/// The level of release 0.5.0, and the lowest at which this release acts.
pub const OLDEST_LEVEL: u32 = 13;
/// The level that added the second part of the policy.
const SECOND_PART_LEVEL: u32 = 12;
/// Earlier releases took a group for new if its first event was no older than this.
const NEW_GROUP_FOR_MS: u64 = 60_000;

impl State {
    /// Returns whether the group has reached a level at which nodes act.
    pub fn is_operational(&self) -> bool {
        self.feature_level >= OLDEST_LEVEL
    }
}

/// Returns whether nothing has been recorded yet. A node that is still reading its log looks the same.
fn is_new_group(state: &State) -> bool {
    state.feature_level == FIRST_LEVEL && state.audit.is_empty() && state.clusters.is_empty()
}

/// Why this release cannot work in a group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "node {node} runs quorate {version}, and a rolling upgrade to this release starts from 0.5.0. Either upgrade \
         every node to 0.5.0 first and finish that upgrade, or stop all nodes and upgrade them together"
    )]
    OlderRelease { node: u64, version: String },
    #[error(
        "node {node} holds the group at feature level {level}, and this release needs level {OLDEST_LEVEL}. Either \
         finish the upgrade to 0.5.0 first, with `quorate nodes finish-upgrade` on 0.5.0, or stop all nodes, remove \
         `hold_upgrade` and upgrade them together, which rules out a rollback"
    )]
    Held { node: u64, level: u32 },
}

/// Returns what keeps a group from reaching [`OLDEST_LEVEL`], given the releases of the voters that respond.
pub fn obstacle(state: &State, releases: &BTreeMap<u64, Release>) -> Option<Obstacle> {
    let level = Some(state.feature_level).filter(|level| *level < OLDEST_LEVEL)?;
    if let Some((node, release)) = releases.iter().find(|(_, release)| release.level < OLDEST_LEVEL) {
        return Some(Obstacle::OlderRelease { node: *node, version: release.version.clone() });
    }
    // A new group has no earlier release to return to.
    let holder = releases.iter().find(|(_, release)| release.holds && !is_new_group(state));
    holder.map(|(node, _)| Obstacle::Held { node: *node, level })
}

/// Returns the level to which the leader raises a group that is below [`OLDEST_LEVEL`], given the releases of those of
/// its `voters` that respond. An old group needs all of them, because one that is down may hold the upgrade or run an older
/// release, and a raise cannot be undone.
pub fn next_level(state: &State, voters: usize, releases: &BTreeMap<u64, Release>) -> Option<u32> {
    if obstacle(state, releases).is_some() {
        return None;
    }
    match is_new_group(state) {
        true => releases
            .values()
            .map(|release| release.level)
            .min()
            .filter(|_| releases.len() >= majority(voters)),
        false => (releases.len() == voters).then_some(OLDEST_LEVEL),
    }
}

/// Converts the state, whose level the log entry `index` has just raised from `before`.
pub(crate) fn convert_at_raise(state: &mut State, before: u32, index: u64, wall_ms: u64) {
    let age_ms = state.audit.front().map_or(0, |first| wall_ms.saturating_sub(first.wall_ms));
    let is_new = before == FIRST_LEVEL && age_ms <= NEW_GROUP_FOR_MS;
    if is_new && state.feature_level >= SECOND_PART_LEVEL {
        state.policy = policy::join(state.policy.clone(), Policy::default());
        policy::note_second_part(state);
        policy::derive_second_parts(state);
    }
    if ApplyRule::OnePolicy.holds_at(state.feature_level) {
        state.remnants = Remnants::default();
    }
    if ApplyRule::DesiredState.holds_at(before) || !ApplyRule::DesiredState.holds_at(state.feature_level) {
        return;
    }
    if !state.clusters.is_empty() {
        state.assign_group_id(index, wall_ms);
    }
    let ids: Vec<ClusterId> = state.clusters.keys().cloned().collect();
    for id in ids {
        let desired = desired_from_records(state, &state.clusters[&id]);
        state.clusters.entry(id).and_modify(|cluster| cluster.desired = desired);
    }
    if !is_new {
        state.policy.failover_stalled_commits_ms = 0;
    }
}

/// Replays the operators' commands that are still on record, and lets the last recorded durability
/// override them.
fn desired_from_records(state: &State, cluster: &Cluster) -> Desired {
    let mut desired = Desired::default();
    let done =
        state.operations.values().filter(|op| op.cluster == cluster.id && op.status == OperationStatus::Done);
    done.for_each(|operation| apply_operation_to_desired(&mut desired, cluster, operation));
    let recorded = Desired::from_recorded(&cluster.durability);
    match cluster.durability {
        Durability::SemiSync { .. } => {
            (desired.semi_sync, desired.ackers) = (recorded.semi_sync, recorded.ackers)
        }
        Durability::Async => (desired.semi_sync, desired.ackers) = Default::default(),
        // The last `semi-sync on` still stands. Without one, the reconciler adopts what it observes.
        Durability::Unprotected { .. } => {}
    }
    let pair = cluster.primary.clone().zip(cluster.co_primary());
    desired.pair = pair.map(|(primary, other)| [primary, other.server.clone()]);
    desired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{replicated::state::FEATURE_LEVEL, samples};

    /// Returns the releases of nodes 1, 2 and so on, each given by its level and whether it holds the upgrade.
    fn releases(nodes: &[(u32, bool)]) -> BTreeMap<u64, Release> {
        (1..)
            .zip(nodes.iter().map(|&(level, holds)| Release { version: "0.4.0".into(), level, holds }))
            .collect()
    }

    #[test]
    fn a_new_group_starts_at_the_level_of_its_nodes_even_if_they_hold() {
        let next = |nodes: &[(u32, bool)]| next_level(&State::default(), 3, &releases(nodes));
        assert_eq!(next(&[(FEATURE_LEVEL, true), (FEATURE_LEVEL, true)]), Some(FEATURE_LEVEL));
        assert_eq!(next(&[(FEATURE_LEVEL, false), (OLDEST_LEVEL, false)]), Some(OLDEST_LEVEL));
        assert_eq!(next(&[(FEATURE_LEVEL, false)]), None, "a majority has not responded");
        assert_eq!(next(&[(FEATURE_LEVEL, false), (FEATURE_LEVEL, false), (12, false)]), None);
    }

    #[test]
    fn only_a_group_below_the_oldest_level_has_an_obstacle() {
        let at = |level| State { feature_level: samples::older_level(level), ..samples::state() };
        let (mixed, held) =
            (releases(&[(FEATURE_LEVEL, false), (12, false)]), releases(&[(FEATURE_LEVEL, true)]));
        let older = obstacle(&at(12), &mixed).unwrap().to_string();
        assert!(
            older.starts_with("node 2 runs quorate 0.4.0") && older.contains("stop all nodes"),
            "{older}"
        );
        assert_eq!(obstacle(&at(12), &held), Some(Obstacle::Held { node: 1, level: 12 }));
        assert_eq!((obstacle(&at(OLDEST_LEVEL), &mixed), obstacle(&at(OLDEST_LEVEL), &held)), (None, None));
    }
}
