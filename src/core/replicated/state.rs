//! The state that every node builds by applying the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    audit::AuditEntry,
    baselines::Baseline,
    breaker::Outage,
    channels::{BinlogGap, OutsideChannel},
    command::Outcome,
    divergence::Divergence,
    drain::Drain,
    drill::Drills,
    index::Indexes,
    observation::Observation,
    operation::{Operation, OperationStatus},
    prepared_xa::XaCheck,
    problems::ProblemHistory,
    recovery::{Recovery, RecoveryNotes},
    reseed::Reseed,
    returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
};
use crate::{
    analysis::exposure::Exposure,
    analysis::{Class, Verdict},
    migrate::{self, ApplyRule, Remnants, StateIn},
    refusal::Refusal,
    structure::{Cluster, Suspension, Switch, rejoin_tasks::RejoinTask},
};
use quorate_model::{
    channel_setup::ChannelSetup,
    policy::{ClusterPolicy, Policy, PromotionRule},
    server::{ClusterId, ServerId},
    sinks::{EventId, SinkProgress},
    site::Site,
};

/// The highest feature level that this build supports. A feature level is a version of the log's format: a
/// command may be proposed only once every voter supports the level that introduced it.
pub const FEATURE_LEVEL: u32 = 14;

/// The newest format of snapshots and backups. A release refuses a newer one rather than drop its fields.
pub const SNAPSHOT_FORMAT: u32 = 6;

/// Tag names with their values. A tag without a value has an empty string.
pub type Tags = BTreeMap<String, String>;

/// The number of request ids that are kept for deduplication.
pub const REQUESTS_KEPT: usize = 4_096;

/// A cooldown after a failover. It prevents further failovers of this class in the cluster until it expires
/// or is acknowledged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cooldown {
    /// The recovery that started the cooldown.
    pub recovery: u64,
    pub cluster: ClusterId,
    pub class: Class,
    /// The log time of the expiry.
    pub until_ms: u64,
    /// The operator, the comment and the log time, if the cooldown was lifted early.
    pub lifted: Option<(String, String, u64)>,
}

/// A promotion rule that an operator set for a server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    pub rule: PromotionRule,
    /// The operator who set the rule.
    pub by: String,
    /// The log time of the expiry, if there is one.
    pub until_ms: Option<u64>,
}

/// An operator's lock on one server. It refuses moves and switchovers, and does not hold back a failover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServerLock {
    /// The index of the log entry that took the lock.
    pub id: u64,
    /// The owner, the reason and the expiry.
    pub pause: Suspension,
}

/// The state every node holds after applying the same entries.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Commands up to this level may be proposed.
    pub feature_level: u32,
    /// The group's unique id, which is written into the ownership markers of its clusters
    /// ([`quorate_model::ownership`]). The group's name cannot serve, because two groups may share one.
    pub group_id: Option<String>,
    /// The log time in milliseconds. It never decreases.
    pub log_time_ms: u64,
    /// The voters and their incarnations, from the membership entries of the log.
    pub voters: BTreeMap<u64, String>,
    /// The group-wide switch for automatic recoveries.
    pub recoveries_switch: Switch,
    pub policy: Policy,
    /// The number that is incremented with every policy change.
    pub policy_version: u64,
    pub clusters: BTreeMap<ClusterId, Cluster>,
    /// Failovers and switchovers, by id.
    pub recoveries: BTreeMap<u64, Recovery>,
    /// Operations that do not change a primary, by id.
    pub operations: BTreeMap<u64, Operation>,
    /// Rejoin tasks, by id.
    pub rejoin_tasks: BTreeMap<u64, RejoinTask>,
    /// Cooldowns, by the id of the recovery that started them.
    pub cooldowns: BTreeMap<u64, Cooldown>,
    pub downtimes: BTreeMap<ServerId, Suspension>,
    pub maintenance: BTreeMap<ClusterId, Suspension>,
    /// Promotion rules.
    pub rules: BTreeMap<ServerId, Rule>,
    /// The newest verdict of each node on each cluster.
    pub verdicts: BTreeMap<ClusterId, BTreeMap<u64, Verdict>>,
    /// Outcomes by request id, for deduplication.
    pub requests: BTreeMap<String, Outcome>,
    /// Request ids in order of arrival.
    pub request_order: VecDeque<String>,
    /// The audit log, oldest entry first.
    pub audit: VecDeque<AuditEntry>,
    /// The log times at which automatic failovers started, within the circuit breaker's window.
    pub starts: VecDeque<u64>,
    /// The last event that each sink has handled, by the sink's name in policy.
    pub cursors: BTreeMap<String, EventId>,
    pub tags: BTreeMap<ServerId, Tags>,
    pub cluster_tags: BTreeMap<ClusterId, Tags>,
    /// Failures seen in observe mode, by id.
    pub observations: BTreeMap<u64, Observation>,
    /// The datacenter and region that each server reported, by `HOST:PORT`.
    pub sites: BTreeMap<String, Site>,
    /// The policy of each cluster that overrides keys of the group's. Read it through [`State::policy_of`].
    pub cluster_policies: BTreeMap<ClusterId, ClusterPolicy>,
    /// Log index of the last `quorate confirm` of each member. Observers then forget how they recognised the
    /// server before.
    pub confirmed: BTreeMap<ServerId, u64>,
    /// The delivery state of each sink beyond its cursor, by the sink's name in policy.
    pub sink_progress: BTreeMap<String, SinkProgress>,
    /// Maintenance locks, by server.
    pub locks: BTreeMap<ServerId, ServerLock>,
    /// The datacenters that were lost within the circuit breaker's window, by name.
    pub outages: BTreeMap<String, Outage>,
    pub drills: Drills,
    /// Reseeds, by id.
    pub reseeds: BTreeMap<u64, Reseed>,
    /// Drains and returns, by id.
    pub drains: BTreeMap<u64, Drain>,
    /// The former primaries on which the applications' sessions are still to be ended, each with the log time of its
    /// demotion.
    pub demoted: BTreeMap<ServerId, u64>,
    /// The failed recoveries after which the old primary has been seen writable.
    pub reopened_failures: BTreeSet<u64>,
    /// The failed recoveries whose ackers had received no write of the candidate when they were pointed back.
    pub unconfirmed_failures: BTreeSet<u64>,
    /// The problems that have begun and ended.
    pub problem_history: ProblemHistory,
    /// What was known before a recovery and learnt after it, by its id.
    pub recovery_notes: BTreeMap<u64, RecoveryNotes>,
    /// The options of the last channel that each member had within its cluster.
    pub channel_setups: BTreeMap<ServerId, ChannelSetup>,
    /// The channel through which each cluster replicates from outside.
    pub outside_channels: BTreeMap<ClusterId, OutsideChannel>,
    /// The gap in each member's binlogs.
    pub binlog_gaps: BTreeMap<ServerId, BinlogGap>,
    /// The leader's record of each replica's applier and of whether it has caught up.
    pub replica_records: BTreeMap<ServerId, ReplicaRecord>,
    /// What each member's data last looked like.
    pub baselines: BTreeMap<ServerId, Baseline>,
    /// The last check of each former primary for prepared XA transactions.
    pub xa_checks: BTreeMap<ServerId, XaCheck>,
    /// The original `max_connections` of each member on which it is raised.
    pub raised_limits: BTreeMap<ServerId, RaisedLimit>,
    /// What a returned primary held before it was replaced.
    pub returned_primaries: BTreeMap<ClusterId, ReturnedPrimary>,
    /// The primaries that may have confirmed commits which no acker has.
    pub exposures: BTreeMap<ClusterId, Exposure>,
    /// How the replicas of each cluster differ from their primary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub divergences: BTreeMap<ClusterId, Divergence>,
    /// Derived data that speeds up lookups. It is neither stored nor compared.
    #[serde(skip)]
    pub indexes: Indexes,
    #[serde(skip)]
    pub remnants: Remnants,
}

impl Default for State {
    /// Returns the state before the first log entry. It must not depend on the build, because the same log must
    /// produce the same state on all nodes.
    fn default() -> Self {
        Self {
            feature_level: migrate::FIRST_LEVEL,
            group_id: None,
            log_time_ms: 0,
            voters: BTreeMap::new(),
            recoveries_switch: Switch::default(),
            policy: migrate::policy::initial(),
            policy_version: 1,
            clusters: BTreeMap::new(),
            recoveries: BTreeMap::new(),
            operations: BTreeMap::new(),
            rejoin_tasks: BTreeMap::new(),
            cooldowns: BTreeMap::new(),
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
            outages: BTreeMap::new(),
            drills: Drills::default(),
            reseeds: BTreeMap::new(),
            drains: BTreeMap::new(),
            demoted: BTreeMap::new(),
            reopened_failures: BTreeSet::new(),
            unconfirmed_failures: BTreeSet::new(),
            problem_history: ProblemHistory::default(),
            recovery_notes: BTreeMap::new(),
            channel_setups: BTreeMap::new(),
            outside_channels: BTreeMap::new(),
            binlog_gaps: BTreeMap::new(),
            replica_records: BTreeMap::new(),
            baselines: BTreeMap::new(),
            xa_checks: BTreeMap::new(),
            raised_limits: BTreeMap::new(),
            returned_primaries: BTreeMap::new(),
            exposures: BTreeMap::new(),
            divergences: BTreeMap::new(),
            indexes: Indexes::default(),
            remnants: Remnants::default(),
        }
    }
}

impl State {
    /// Returns a hash that is equal on all nodes that applied the same entries.
    ///
    /// The hash leaves out the sentences that `apply` writes. Their wording depends on the version that
    /// applied each entry, and nodes are upgraded at different log indexes, so the sentences can differ long
    /// after an upgrade.
    pub fn hash(&self) -> String {
        let bytes = serde_json::to_vec(&StateIn::format_of_level(&self.without_sentences()))
            .expect("the state is serializable");
        Sha256::digest(bytes).iter().take(16).map(|b| format!("{b:02x}")).collect()
    }

    /// Returns a copy without the text that `apply` may have worded. Stored refusals are reduced to their
    /// stable reason.
    fn without_sentences(&self) -> Self {
        let mut state = self.clone();
        // An entry that an earlier release has applied lacks the typed form of its sentence.
        state.audit.iter_mut().for_each(|entry| (entry.text, entry.subject) = (String::new(), None));
        let of_recoveries = state.recoveries.values_mut().flat_map(|recovery| &mut recovery.steps);
        let of_operations = state.operations.values_mut().flat_map(|operation| &mut operation.steps);
        of_recoveries.chain(of_operations).for_each(|step| step.result = None);
        state.recoveries.values_mut().for_each(|recovery| recovery.reason.clear());
        for operation in state.operations.values_mut() {
            match &mut operation.status {
                OperationStatus::Undoing { why }
                | OperationStatus::Undone { why }
                | OperationStatus::Unfinished { why, .. } => why.clear(),
                OperationStatus::Running | OperationStatus::Done => {}
            }
        }
        state.clear_reseed_sentences();
        for outcome in state.requests.values_mut() {
            if let Outcome::Refused(refusal) = outcome {
                *refusal = Refusal::Invalid(refusal.reason().to_owned());
            }
        }
        state
    }

    /// Assigns the group's id, unless it has one. The id is derived from the voters' random incarnations, the
    /// log index and the wall time.
    pub(crate) fn assign_group_id(&mut self, index: u64, wall_ms: u64) {
        if self.group_id.is_none() && ApplyRule::GroupId.holds_at(self.feature_level) {
            let seed = serde_json::to_vec(&(&self.voters, index, wall_ms)).expect("the seed is serializable");
            self.group_id = Some(Sha256::digest(seed).iter().take(8).map(|b| format!("{b:02x}")).collect());
            self.indexes.touch_all();
        }
    }

    /// Removes the records of a server that is no longer a member.
    pub(super) fn forget_records_of(&mut self, server: &ServerId) {
        self.channel_setups.remove(server);
        self.binlog_gaps.remove(server);
        self.replica_records.remove(server);
        self.baselines.remove(server);
        self.xa_checks.remove(server);
        self.raised_limits.remove(server);
        self.divergences.values_mut().for_each(|it| drop(it.errant.remove(server)));
    }

    /// Sets the voters from a membership entry of the log, and drops the verdicts of all other nodes.
    pub fn set_voters(&mut self, voters: BTreeMap<u64, String>) {
        let ids: BTreeSet<u64> = voters.keys().copied().collect();
        for verdicts in self.verdicts.values_mut() {
            verdicts.retain(|node, _| ids.contains(node));
        }
        self.voters = voters;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{Change, Command, EventKind};

    /// Returns a state with one event and one stored refusal, both worded as `text`.
    fn state_with(kind: EventKind, text: &str) -> State {
        let mut state = crate::samples::state();
        let change = Change::Note { kind, cluster: None, server: None, text: text.into() };
        state.apply_entry(
            1,
            &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change },
        );
        state.requests.insert("r".into(), Outcome::Refused(Refusal::Invalid(text.into())));
        state
    }

    #[test]
    fn the_hash_ignores_wording_but_not_decisions() {
        let hash = state_with(EventKind::Alert, "old wording").hash();
        assert_eq!(state_with(EventKind::Alert, "new wording").hash(), hash);
        assert_ne!(state_with(EventKind::Group, "old wording").hash(), hash);
        for outcome in
            [Outcome::Refused(Refusal::OnlyObserves), Outcome::Done { id: 1, acknowledged: vec![] }]
        {
            let mut state = state_with(EventKind::Alert, "old wording");
            state.requests.insert("r".into(), outcome);
            assert_ne!(state.hash(), hash);
        }
    }
}
