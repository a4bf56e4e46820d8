//! The observer's copy of what the replicated state says about one cluster. With it, a probe result is handled
//! without the state's lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_core::{
    analysis::{
        Class, Finding, Verdict,
        observation::{Observation, ProbeResult},
    },
    replicated::{State, channels::OutsideChannel},
    structure::{
        Cluster, Member, MemberState, Suspension, Target,
        rejoin_tasks::{RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{
    policy::{Policy, PromotionRule},
    server::ServerId,
};
use quorate_probe::{Mode, Priority, ProbeSettings};

/// The input that the analysis takes from the replicated state.
pub(super) struct ClusterRecord {
    pub cluster: Cluster,
    /// The policy of detection, which may allow for a pause of the primary.
    pub policy: Arc<Policy>,
    /// The policy without that allowance.
    policy_when_gone: Arc<Policy>,
    /// The downtimes of the members.
    pub downtimes: BTreeMap<ServerId, Suspension>,
    /// The cluster's rejoin tasks.
    pub rejoin_tasks: BTreeMap<u64, RejoinTask>,
    pub outside: Option<Box<OutsideChannel>>,
    /// The start time of the run in which each member is on record as caught up.
    pub caught_up: BTreeMap<ServerId, u64>,
    /// Whether the leader may have to act on this node's healthy verdict, which is therefore repeated and not
    /// only renewed: a recovery runs, or the log has a verdict that the healthy one replaces or contradicts.
    pub is_contested: bool,
}

impl ClusterRecord {
    /// Copies the record for `node`. Each of `last_policies` is shared if it is equal, and replaced otherwise.
    pub fn new(cluster: &Cluster, state: &State, node: u64, last_policies: &mut [Arc<Policy>; 2]) -> Self {
        let policies = [&*state.detection_policy_of(cluster), state.policy_of(&cluster.id)];
        for (last, policy) in last_policies.iter_mut().zip(policies) {
            if **last != *policy {
                *last = Arc::new(policy.clone());
            }
        }
        let [policy, policy_when_gone] = last_policies.clone();
        let contests = |verdict: &Verdict| match verdict.node == node {
            true => verdict.finding != Finding::Healthy,
            false => {
                verdict.epoch == cluster.epoch
                    && verdict.failure().is_some_and(|(class, ..)| class == Class::Primary)
            }
        };
        let mut logged = state.verdicts.get(&cluster.id).into_iter().flat_map(BTreeMap::values);
        let downtimes = cluster.members.keys().filter_map(|server| state.downtimes.get_key_value(server));
        Self {
            cluster: cluster.clone(),
            policy,
            policy_when_gone,
            downtimes: downtimes.map(|(server, downtime)| (server.clone(), downtime.clone())).collect(),
            rejoin_tasks: state.rejoin_tasks_of(&cluster.id).map(|task| (task.id, task.clone())).collect(),
            outside: state.outside_record(&cluster.id).cloned().map(Box::new),
            caught_up: (cluster.members.keys())
                .filter_map(|server| Some((server.clone(), state.replica_record(server).caught_up_in?)))
                .collect(),
            is_contested: cluster.active_recovery.is_some()
                || cluster.canary.as_ref().is_some_and(|canary_check| !canary_check.answered)
                || logged.any(contests),
        }
    }

    /// Returns the policy by which the primary is judged. One that refuses connections has not merely paused.
    pub(crate) fn policy_for(&self, primary: Option<&Observation>) -> &Policy {
        match primary.and_then(|primary| primary.last_attempt.as_ref()) {
            Some((_, ProbeResult::Refused | ProbeResult::ShuttingDown)) => &self.policy_when_gone,
            _ => &self.policy,
        }
    }
}

/// How the replicated state requires this node to watch one member.
pub(super) struct Assignment {
    pub target: Target,
    pub is_primary: bool,
    pub status: MemberStatus,
    pub settings: ProbeSettings,
    /// The prober's priority while nothing in the cluster is suspected.
    pub priority: Priority,
    /// The log index of the member's last `quorate confirm`.
    pub confirmed: Option<u64>,
    /// Whether a reseed or a rewind made that entry, when it had removed transactions from the member.
    pub is_rebuilt: bool,
}

impl Assignment {
    pub fn new(cluster: &Cluster, member: &Member, state: &State) -> Self {
        let is_primary = cluster.primary.as_ref() == Some(&member.server);
        let status = MemberStatus::of(member, state);
        let priority = match status {
            _ if is_primary => Priority::Primary,
            // A server with a pending fence must be noticed as soon as it returns.
            MemberStatus::Replaced | MemberStatus::FenceRequested(false) => Priority::Primary,
            MemberStatus::InService if state.rule_of(&member.server) != PromotionRule::MustNot => {
                Priority::Candidate
            }
            _ => Priority::Replica,
        };
        Self {
            target: member.target(),
            is_primary,
            status,
            settings: settings(member, is_primary, state.policy_of(&cluster.id)),
            priority,
            confirmed: state.confirmed.get(&member.server).copied(),
            is_rebuilt: state.is_confirmed_by_reseed(&member.server),
        }
    }
}

/// The parts of a cluster's state whose change makes earlier readings outdated.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct TopologyVersion {
    pub epoch: u64,
    pub is_recovering: bool,
    /// Members that an operation is changing.
    pub moving: BTreeSet<ServerId>,
    /// Members whose GTID sets were rebuilt, each with the id of the operation that did it.
    pub rebuilt: BTreeSet<(u64, ServerId)>,
    /// The ids of the newest recovery and the newest operation that have ended. Either may begin and end between two
    /// turns of the observer.
    last_ended: (Option<u64>, Option<u64>),
}

impl TopologyVersion {
    /// Returns whether the only change since `before` is that operations began. Earlier readings stay valid
    /// until those end.
    pub(crate) fn only_began_operations(&self, before: &Self) -> bool {
        (self.epoch, self.is_recovering, &self.rebuilt)
            == (before.epoch, before.is_recovering, &before.rebuilt)
            && self.last_ended == before.last_ended
            && self.moving.is_superset(&before.moving)
    }

    pub fn new(cluster: &Cluster, state: &State) -> Self {
        let operations = || state.operations_of(&cluster.id);
        let unfinished = operations().filter(|operation| !operation.status.ended());
        let moving = unfinished.flat_map(|operation| operation.changed_servers()).cloned().collect();
        let rebuilt = operations()
            .filter(|operation| operation.status.ended())
            .filter_map(|operation| Some((operation.id, operation.rebuilt_server()?.clone())))
            .collect();
        let last_ended = (
            state
                .recoveries_of(&cluster.id)
                .rfind(|recovery| !recovery.running())
                .map(|recovery| recovery.id),
            operations().filter(|operation| operation.status.ended()).map(|operation| operation.id).max(),
        );
        Self {
            epoch: cluster.epoch,
            is_recovering: cluster.active_recovery.is_some(),
            moving,
            rebuilt,
            last_ended,
        }
    }
}

/// A member's status in its cluster, as far as it affects how the member is watched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberStatus {
    InService,
    /// In service with a pending fence. The flag says whether the server has been seen read-only since.
    FenceRequested(bool),
    /// A replaced primary that has not been reached since.
    Replaced,
    /// A replaced primary that has come back and was fenced.
    Fenced,
    Quarantined,
}

impl MemberStatus {
    fn of(member: &Member, state: &State) -> Self {
        let waits = |task: &RejoinTask| task.stage == RejoinTaskStage::Waiting;
        match member.state {
            MemberState::Normal | MemberState::Changed { .. } => state
                .rejoin_task_of(&member.server)
                .map_or(Self::InService, |task| Self::FenceRequested(!waits(task))),
            MemberState::Replaced => {
                match state.rejoin_task_of(&member.server).is_some_and(|task| !waits(task)) {
                    true => Self::Fenced,
                    false => Self::Replaced,
                }
            }
            MemberState::Quarantined { .. } => Self::Quarantined,
        }
    }

    /// Returns whether the server may have a pending fence, so that each of its responses must go to the
    /// fencer.
    pub(crate) fn may_need_fence(self) -> bool {
        self != Self::InService
    }
}

fn settings(member: &Member, is_primary: bool, policy: &Policy) -> ProbeSettings {
    ProbeSettings {
        interval: Duration::from_millis(match is_primary {
            true => policy.primary_probe_interval_ms,
            false => policy.replica_probe_interval_ms,
        }),
        inventory_interval: Duration::from_millis(policy.inventory_interval_ms),
        mode: if member.is_replaced() { Mode::Suspected } else { Mode::Steady },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{
        replicated::{Command, state::FEATURE_LEVEL},
        samples,
    };
    use quorate_model::server::{ClusterId, Flavor};

    #[test]
    fn a_primary_that_refuses_connections_gets_no_allowance_for_a_pause() {
        let (mut state, change) = (State::default(), State::default().raise_level_to(FEATURE_LEVEL));
        state.apply_entry(
            1,
            &Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change },
        );
        let record =
            ClusterRecord::new(&samples::cluster(Flavor::MySql, 2), &state, 1, &mut Default::default());
        let waits_ms = |result| {
            let primary = Observation { last_attempt: Some((1, result)), ..Observation::default() };
            let policy = record.policy_for(Some(&primary));
            policy.silence_ms + policy.soft_confirm_for_ms
        };
        let results =
            [ProbeResult::Silent { greeted: false }, ProbeResult::Refused, ProbeResult::ShuttingDown];
        assert_eq!(results.map(waits_ms), [5_000, 1_200, 1_200]);
    }

    /// A reading from before a fence is outdated, so each stage must have its own status, which triggers a
    /// new probe.
    #[test]
    fn a_server_that_was_fenced_is_looked_at_anew() {
        let mut member = samples::member(Flavor::MySql, 1);
        let mut state = samples::state();
        let mut statuses = vec![MemberStatus::of(&member, &state)];
        let task = RejoinTask {
            id: 7,
            cluster: ClusterId("c".into()),
            target: member.target(),
            epoch: 1,
            recovery: 6,
            semi_sync: false,
            stage: RejoinTaskStage::Waiting,
            since_ms: 0,
            cause: Default::default(),
        };
        state.rejoin_tasks.insert(7, task);
        member.state = MemberState::Replaced;
        statuses.push(MemberStatus::of(&member, &state));
        state.rejoin_tasks.get_mut(&7).expect("the order").stage = RejoinTaskStage::Fenced;
        statuses.push(MemberStatus::of(&member, &state));
        assert!(statuses.windows(2).all(|two| two[0] != two[1]));
        assert_eq!(
            statuses.iter().map(|status| status.may_need_fence()).collect::<Vec<_>>(),
            [false, true, true]
        );
    }
}
