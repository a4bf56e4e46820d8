//! The state itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    audit::AuditEntry, command::Outcome, observation::Observation, operation::Operation, recovery::Recovery,
};
use crate::{
    core::{
        analysis::{Class, Verdict},
        structure::{Cluster, Pause, Switch, orders::StandingOrder},
    },
    model::{
        policy::{ClusterPolicy, Policy, PromotionRule},
        server::{ClusterId, ServerId},
        sinks::{EventId, SinkProgress},
        site::Site,
    },
};

/// Commands this build understands.
pub const FEATURE_LEVEL: u32 = 8;

/// Where every group begins, whatever build its nodes run: the same log must make the same state on all of them.
pub const FIRST_FEATURE_LEVEL: u32 = 1;

/// From this level on the group has an id, and a member that is bound anew takes its standing orders along.
pub const MARKS_LEVEL: u32 = 2;

/// From this level on sinks are told of what happens, and their cursors are kept.
pub const SINKS_LEVEL: u32 = 3;

/// From this level on servers and clusters have tags.
pub const TAGS_LEVEL: u32 = 5;

/// From this level on recoveries can be observed only.
pub const OBSERVE_LEVEL: u32 = 5;

/// From this level on servers can be asked where they stand.
pub const SITES_LEVEL: u32 = 6;

/// From this level on clusters have a desired state and policy overrides, and stalled commits can start a failover.
pub const DESIRED_STATE_LEVEL: u32 = 8;

/// Names with their values; many have none.
pub type Tags = BTreeMap<String, String>;

/// Request ids remembered, newest last.
pub const REQUESTS_KEPT: usize = 4_096;

/// A block: no automatic recovery of this class on this cluster until it is over or acknowledged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Block {
    /// The completed recovery it came from.
    pub recovery: u64,
    /// Whose.
    pub cluster: ClusterId,
    /// Of which class.
    pub class: Class,
    /// Log time of its end.
    pub until_ms: u64,
    /// Lifted before its end: by whom, why, when (log time).
    pub lifted: Option<(String, String, u64)>,
}

/// A promotion rule with its end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// The rule.
    pub rule: PromotionRule,
    /// Who set it.
    pub by: String,
    /// Log time of its end; `None`: none.
    pub until_ms: Option<u64>,
}

/// An operator's lock on one server. It refuses moves and switchovers, and does not hold back a failover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServerLock {
    /// The index of the log entry that took the lock.
    pub id: u64,
    /// The owner, the reason and the expiry.
    pub pause: Pause,
}

/// The state every node holds after applying the same entries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Commands up to this level may be proposed.
    pub feature_level: u32,
    /// The group's own id, which the marks on its clusters bear ([`crate::model::claim`]): two groups may have one name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_id: Option<String>,
    /// Log time in milliseconds; never goes back.
    pub log_time_ms: u64,
    /// Voters of the group with the incarnation each is bound to, as the membership entries of the same log say.
    pub voters: BTreeMap<u64, String>,
    /// Automatic recoveries of all clusters.
    pub recoveries_switch: Switch,
    /// Policy.
    pub policy: Policy,
    /// Counts its changes.
    pub policy_version: u64,
    /// Clusters.
    pub clusters: BTreeMap<ClusterId, Cluster>,
    /// Recoveries and operations, by id.
    pub recoveries: BTreeMap<u64, Recovery>,
    /// Operations that change no role, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operations: BTreeMap<u64, Operation>,
    /// Standing orders, by id.
    pub orders: BTreeMap<u64, StandingOrder>,
    /// Blocks, by the recovery they came from.
    pub blocks: BTreeMap<u64, Block>,
    /// Downtimes, by server.
    pub downtimes: BTreeMap<ServerId, Pause>,
    /// Maintenance, by cluster.
    pub maintenance: BTreeMap<ClusterId, Pause>,
    /// Promotion rules, by server.
    pub rules: BTreeMap<ServerId, Rule>,
    /// Newest verdict of each node on each cluster.
    pub verdicts: BTreeMap<ClusterId, BTreeMap<u64, Verdict>>,
    /// Outcomes by request id, for deduplication.
    pub requests: BTreeMap<String, Outcome>,
    /// Request ids in order of arrival.
    pub request_order: VecDeque<String>,
    /// The audit trail, oldest first.
    pub audit: VecDeque<AuditEntry>,
    /// Log times of automatic starts within the breaker's window.
    pub starts: VecDeque<u64>,
    /// The last event that each sink was told of, by its name in policy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cursors: BTreeMap<String, EventId>,
    /// What people and scripts noted about servers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<ServerId, Tags>,
    /// And about clusters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_tags: BTreeMap<ClusterId, Tags>,
    /// Failures that were only observed, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub observations: BTreeMap<u64, Observation>,
    /// Where servers said that they stand, by `HOST:PORT`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, Site>,
    /// The policy of each cluster that overrides keys of the group's. Read it through [`State::policy_of`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cluster_policies: BTreeMap<ClusterId, ClusterPolicy>,
    /// Log index of the last `quorate confirm` of each member. Observers then forget how they recognised the server before.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confirmed: BTreeMap<ServerId, u64>,
    /// The delivery state of each sink beyond its cursor, by the sink's name in policy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sink_progress: BTreeMap<String, SinkProgress>,
    /// Maintenance locks, by server.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub locks: BTreeMap<ServerId, ServerLock>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            feature_level: FIRST_FEATURE_LEVEL,
            group_id: None,
            log_time_ms: 0,
            voters: BTreeMap::new(),
            recoveries_switch: Switch::default(),
            policy: Policy::default(),
            policy_version: 1,
            clusters: BTreeMap::new(),
            recoveries: BTreeMap::new(),
            operations: BTreeMap::new(),
            orders: BTreeMap::new(),
            blocks: BTreeMap::new(),
            downtimes: BTreeMap::new(),
            maintenance: BTreeMap::new(),
            rules: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            requests: BTreeMap::new(),
            request_order: VecDeque::new(),
            audit: VecDeque::new(),
            starts: VecDeque::new(),
            cursors: BTreeMap::new(),
            tags: BTreeMap::new(),
            cluster_tags: BTreeMap::new(),
            observations: BTreeMap::new(),
            sites: BTreeMap::new(),
            cluster_policies: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            sink_progress: BTreeMap::new(),
            locks: BTreeMap::new(),
        }
    }
}

impl State {
    /// A hash of all of it: equal on all nodes that applied the same entries.
    pub fn hash(&self) -> String {
        let bytes = serde_json::to_vec(self).expect("the state holds only values that serialise");
        Sha256::digest(bytes).iter().take(16).map(|b| format!("{b:02x}")).collect()
    }

    /// Gives the group its id, once. It rests on the random names of its nodes' data directories, and on the moment.
    pub(super) fn name_group(&mut self, index: u64, wall_ms: u64) {
        if self.group_id.is_none() && self.feature_level >= MARKS_LEVEL {
            let seed = serde_json::to_vec(&(&self.voters, index, wall_ms)).expect("plain values serialise");
            self.group_id = Some(Sha256::digest(seed).iter().take(8).map(|b| format!("{b:02x}")).collect());
        }
    }

    /// Tells the state who votes, from a membership entry of the log.
    pub fn set_voters(&mut self, voters: BTreeMap<u64, String>) {
        let ids: BTreeSet<u64> = voters.keys().copied().collect();
        for verdicts in self.verdicts.values_mut() {
            verdicts.retain(|node, _| ids.contains(node));
        }
        self.voters = voters;
    }
}
