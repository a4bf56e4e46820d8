//! The part of the replicated state that is read only through methods of `State`. New records belong here.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    State,
    channels::{BinlogGap, OutsideChannel},
    loss::FenceReading,
    problems::{ProblemHistory, RecordedProblem},
    returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
};
use quorate_model::{
    channel_setup::ChannelSetup,
    gtid::GtidSet,
    policy::{EnvironmentPolicy, WholePolicy},
    server::{ClusterId, ServerId},
};

/// A field is not stored while it is empty, so that it changes neither the snapshots nor the hash of an older group.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Records {
    /// `None` in an upgraded group that has not set any of these keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<EnvironmentPolicy>,
    /// The former primaries on which the applications' sessions are still to be ended, each with the log time of its
    /// demotion.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub demoted: BTreeMap<ServerId, u64>,
    /// The failed recoveries after which the old primary has been seen writable.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub reopened: BTreeSet<u64>,
    /// The failed recoveries whose ackers had received no write of the candidate when they were pointed back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unconfirmed: BTreeSet<u64>,
    #[serde(skip_serializing_if = "ProblemHistory::is_empty")]
    pub problems: ProblemHistory,
    /// By the id of the recovery.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub notes: BTreeMap<u64, RecoveryNotes>,
    /// The options of the last channel that each member had within its cluster.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<ServerId, ChannelSetup>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outside: BTreeMap<ClusterId, OutsideChannel>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub gaps: BTreeMap<ServerId, BinlogGap>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<ServerId, ReplicaRecord>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub raised_limits: BTreeMap<ServerId, RaisedLimit>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub returned: BTreeMap<ClusterId, ReturnedPrimary>,
}

impl Records {
    /// Removes the records of a server that is no longer a member.
    pub fn forget(&mut self, server: &ServerId) {
        self.channels.remove(server);
        self.gaps.remove(server);
        self.replicas.remove(server);
        self.raised_limits.remove(server);
    }
}

/// What was known before a recovery, and learnt after it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecoveryNotes {
    /// The problems that the cluster had when the recovery started.
    pub problems: Vec<RecordedProblem>,
    pub fence: Option<FenceReading>,
    /// The transactions of the old primary that its comparison has found missing.
    pub missing: Option<GtidSet>,
}

impl State {
    /// Returns all keys of the group's policy.
    pub fn whole_policy(&self) -> WholePolicy {
        WholePolicy::new(self.policy.clone(), self.environment_policy())
    }

    fn environment_policy(&self) -> EnvironmentPolicy {
        self.records().policy.clone().unwrap_or_else(EnvironmentPolicy::upgraded)
    }

    /// Returns the environment's keys as they are in force for a cluster.
    pub fn environment_policy_of(&self, cluster: &ClusterId) -> EnvironmentPolicy {
        let (group, own) = (self.environment_policy(), self.cluster_policies.get(cluster));
        own.and_then(|own| group.with_overrides(&own.overrides).ok()).unwrap_or(group)
    }

    /// Returns the former primaries whose sessions are still to be ended, each with the log time of its demotion.
    pub fn demoted(&self) -> &BTreeMap<ServerId, u64> {
        &self.records().demoted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{
            Change, Command, Outcome,
            state::{READINESS_LEVEL, RESUME_LEVEL},
        },
        samples,
        structure::{Cluster, Durability},
    };
    use quorate_model::server::Flavor;

    fn apply(state: &mut State, change: Change) {
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        assert!(matches!(state.apply_entry(1, &command), Outcome::Done { .. }));
    }

    /// Returns a group that has risen through these levels, with one cluster.
    fn group(levels: &[u32]) -> (State, Cluster) {
        let (mut state, cluster) = (State::default(), samples::cluster(Flavor::MySql, 2));
        levels.iter().for_each(|level| apply(&mut state, Change::raise_level_to(*level)));
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        (state, cluster)
    }

    fn silence_ms(state: &State, cluster: &Cluster) -> u64 {
        let policy = state.detection_policy_of(cluster);
        policy.silence_ms + policy.soft_confirm_for_ms
    }

    #[test]
    fn a_new_group_rides_out_a_pause_unless_a_failover_keeps_semi_sync() {
        let (mut new, mut cluster) = group(&[RESUME_LEVEL]);
        assert_eq!(silence_ms(&new, &cluster), 5_000);
        for levels in [&[READINESS_LEVEL][..], &[READINESS_LEVEL, RESUME_LEVEL]] {
            let (upgraded, _) = group(levels);
            assert_eq!(silence_ms(&upgraded, &cluster), 1_200);
            assert_eq!(upgraded.environment_policy_of(&cluster.id).end_sessions_after_ms, 0);
        }
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![samples::id(2)] };
        assert_eq!(silence_ms(&new, &cluster), 5_000, "a failover would leave no acker");
        cluster.members.insert(samples::id(3), samples::member(Flavor::MySql, 3));
        assert_eq!(silence_ms(&new, &cluster), 1_200);
        new.policy.failover_by_position = true;
        assert_eq!(silence_ms(&new, &cluster), 5_000);
    }

    #[test]
    fn environment_keys_are_set_overridden_hashed_and_stored() {
        let (mut state, cluster) = group(&[READINESS_LEVEL, RESUME_LEVEL]);
        let mut policy = state.whole_policy();
        (policy.environment.unprotected_silence_ms, policy.failover.lag_s) = (4_000, 3);
        let change = Change::SetWholePolicy { version: 1, policy: Box::new(policy.clone()) };
        assert_eq!((change.level(), change.name()), (RESUME_LEVEL, "set_policy"));
        apply(&mut state, change);
        assert_eq!((state.whole_policy(), silence_ms(&state, &cluster)), (policy, 4_000));
        assert!(
            state.audit.back().unwrap().text.ends_with("lag_s 10 -> 3, unprotected_silence_ms 0 -> 4000")
        );

        let overrides = [("unprotected_silence_ms".to_owned(), "9000".to_owned())].into();
        apply(&mut state, Change::SetClusterPolicy { cluster: cluster.id.clone(), version: 2, overrides });
        assert_eq!(silence_ms(&state, &cluster), 9_000);

        let mut stored: State = serde_json::from_str(&serde_json::to_string(&state).unwrap()).unwrap();
        stored.enable_indexes(1);
        assert_eq!((&stored, stored.whole_policy()), (&state, state.whole_policy()));
        let without = State { indexes: Default::default(), ..state.clone() };
        assert!(without != state && without.hash() != state.hash());
    }
}
