//! The state in snapshot formats 1 to 5, which are encoded alike. Format 5 is written, and hashed, below feature level 14.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize, Serializer};

use super::{
    ApplyRule,
    policy::{self, FirstPart, SecondPart},
    sentences,
};
use crate::{
    analysis::Verdict,
    replicated::{
        AuditEntry, Operation, Outcome, Recovery, State,
        breaker::Outage,
        channels::{BinlogGap, OutsideChannel},
        drain::Drain,
        drill::Drills,
        loss::{COMPARE_STEP, LossVerdict},
        observation::Observation,
        problems::ProblemHistory,
        recovery::{RecoveryNotes, StepResult},
        reseed::Reseed,
        returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
        state::{Cooldown, Rule, SNAPSHOT_FORMAT, ServerLock, Tags},
    },
    structure::{Cluster, Suspension, Switch, rejoin_tasks::RejoinTask},
};
use quorate_model::{
    channel_setup::ChannelSetup,
    policy::{ClusterPolicy, Overrides},
    server::{ClusterId, ServerId},
    sinks::{EventId, SinkProgress},
    site::Site,
};

/// What format 5 distinguishes and [`State`] does not. The hash of 0.5.0 depends on it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Remnants {
    /// Whether the second part of the policy is stored even if it has its initial values.
    pub(super) has_second_part: bool,
}

/// A state that serializes in a snapshot format.
pub struct StateIn<'a> {
    pub format: u32,
    pub state: &'a State,
}

impl<'a> StateIn<'a> {
    /// Selects the format that every release which supports the state's feature level can read.
    pub fn format_of_level(state: &'a State) -> Self {
        Self {
            format: if ApplyRule::OnePolicy.holds_at(state.feature_level) { SNAPSHOT_FORMAT } else { 5 },
            state,
        }
    }
}

impl Serialize for StateIn<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.format {
            ..=5 => Format5::from(self.state.clone()).serialize(serializer),
            _ => self.state.serialize(serializer),
        }
    }
}

/// The stored form. A field that [`State`] gains does not belong here.
#[derive(Serialize, Deserialize)]
pub struct Format5 {
    feature_level: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group_id: Option<String>,
    log_time_ms: u64,
    voters: BTreeMap<u64, String>,
    recoveries_switch: Switch,
    policy: FirstPart,
    policy_version: u64,
    clusters: BTreeMap<ClusterId, Cluster>,
    recoveries: BTreeMap<u64, Recovery>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    operations: BTreeMap<u64, Operation>,
    #[serde(rename = "orders")]
    rejoin_tasks: BTreeMap<u64, RejoinTask>,
    #[serde(rename = "blocks")]
    cooldowns: BTreeMap<u64, Cooldown>,
    downtimes: BTreeMap<ServerId, Suspension>,
    maintenance: BTreeMap<ClusterId, Suspension>,
    rules: BTreeMap<ServerId, Rule>,
    verdicts: BTreeMap<ClusterId, BTreeMap<u64, Verdict>>,
    requests: BTreeMap<String, Outcome>,
    request_order: VecDeque<String>,
    audit: VecDeque<AuditEntry>,
    starts: VecDeque<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    cursors: BTreeMap<String, EventId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<ServerId, Tags>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    cluster_tags: BTreeMap<ClusterId, Tags>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    observations: BTreeMap<u64, Observation>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sites: BTreeMap<String, Site>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    cluster_policies: BTreeMap<ClusterId, StoredClusterPolicy>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    confirmed: BTreeMap<ServerId, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    sink_progress: BTreeMap<String, SinkProgress>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    locks: BTreeMap<ServerId, ServerLock>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    outages: BTreeMap<String, Outage>,
    #[serde(default, skip_serializing_if = "Drills::is_empty")]
    drills: Drills,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    reseeds: BTreeMap<u64, Reseed>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    drains: BTreeMap<u64, Drain>,
    #[serde(default, skip_serializing_if = "Extension::is_empty")]
    extension: Extension,
}

#[derive(Serialize, Deserialize)]
struct StoredClusterPolicy {
    overrides: Overrides,
    effective: FirstPart,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Extension {
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<SecondPart>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    demoted: BTreeMap<ServerId, u64>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    reopened: BTreeSet<u64>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unconfirmed: BTreeSet<u64>,
    #[serde(skip_serializing_if = "ProblemHistory::is_empty")]
    problems: ProblemHistory,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    notes: BTreeMap<u64, RecoveryNotes>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    channels: BTreeMap<ServerId, ChannelSetup>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    outside: BTreeMap<ClusterId, OutsideChannel>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    gaps: BTreeMap<ServerId, BinlogGap>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    replicas: BTreeMap<ServerId, ReplicaRecord>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    raised_limits: BTreeMap<ServerId, RaisedLimit>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    returned: BTreeMap<ClusterId, ReturnedPrimary>,
}

impl Extension {
    fn is_empty(&self) -> bool {
        self.policy.is_none()
            && self.demoted.is_empty()
            && self.reopened.is_empty()
            && self.unconfirmed.is_empty()
            && self.problems.is_empty()
            && self.notes.is_empty()
            && self.channels.is_empty()
            && self.outside.is_empty()
            && self.gaps.is_empty()
            && self.replicas.is_empty()
            && self.raised_limits.is_empty()
            && self.returned.is_empty()
    }
}

impl From<State> for Format5 {
    fn from(mut state: State) -> Self {
        state.recoveries.values_mut().for_each(|recovery| recovery.loss_verdict = None);
        let has_second_part = state.remnants.has_second_part
            || policy::join(policy::initial(), state.policy.clone()) != policy::initial();
        let stored = |(id, ClusterPolicy { overrides, effective })| {
            (id, StoredClusterPolicy { overrides, effective: FirstPart(effective) })
        };
        Self {
            extension: Extension {
                policy: has_second_part.then(|| SecondPart(state.policy.clone())),
                demoted: state.demoted,
                reopened: state.reopened_failures,
                unconfirmed: state.unconfirmed_failures,
                problems: state.problem_history,
                notes: state.recovery_notes,
                channels: state.channel_setups,
                outside: state.outside_channels,
                gaps: state.binlog_gaps,
                replicas: state.replica_records,
                raised_limits: state.raised_limits,
                returned: state.returned_primaries,
            },
            policy: FirstPart(state.policy),
            cluster_policies: state.cluster_policies.into_iter().map(stored).collect(),
            feature_level: state.feature_level,
            group_id: state.group_id,
            log_time_ms: state.log_time_ms,
            voters: state.voters,
            recoveries_switch: state.recoveries_switch,
            policy_version: state.policy_version,
            clusters: state.clusters,
            recoveries: state.recoveries,
            operations: state.operations,
            rejoin_tasks: state.rejoin_tasks,
            cooldowns: state.cooldowns,
            downtimes: state.downtimes,
            maintenance: state.maintenance,
            rules: state.rules,
            verdicts: state.verdicts,
            requests: state.requests,
            request_order: state.request_order,
            audit: state.audit,
            starts: state.starts,
            cursors: state.cursors,
            tags: state.tags,
            cluster_tags: state.cluster_tags,
            observations: state.observations,
            sites: state.sites,
            confirmed: state.confirmed,
            sink_progress: state.sink_progress,
            locks: state.locks,
            outages: state.outages,
            drills: state.drills,
            reseeds: state.reseeds,
            drains: state.drains,
        }
    }
}

impl From<Format5> for State {
    fn from(stored: Format5) -> Self {
        let extension = stored.extension;
        let own = |(id, StoredClusterPolicy { overrides, effective })| {
            (id, ClusterPolicy { overrides, effective: effective.0 })
        };
        let mut state = Self {
            remnants: Remnants { has_second_part: extension.policy.is_some() },
            policy: policy::join(
                stored.policy.0,
                extension.policy.map_or_else(policy::initial, |part| part.0),
            ),
            cluster_policies: stored.cluster_policies.into_iter().map(own).collect(),
            feature_level: stored.feature_level,
            group_id: stored.group_id,
            log_time_ms: stored.log_time_ms,
            voters: stored.voters,
            recoveries_switch: stored.recoveries_switch,
            policy_version: stored.policy_version,
            clusters: stored.clusters,
            recoveries: stored.recoveries,
            operations: stored.operations,
            rejoin_tasks: stored.rejoin_tasks,
            cooldowns: stored.cooldowns,
            downtimes: stored.downtimes,
            maintenance: stored.maintenance,
            rules: stored.rules,
            verdicts: stored.verdicts,
            requests: stored.requests,
            request_order: stored.request_order,
            audit: stored.audit,
            starts: stored.starts,
            cursors: stored.cursors,
            tags: stored.tags,
            cluster_tags: stored.cluster_tags,
            observations: stored.observations,
            sites: stored.sites,
            confirmed: stored.confirmed,
            sink_progress: stored.sink_progress,
            locks: stored.locks,
            outages: stored.outages,
            drills: stored.drills,
            reseeds: stored.reseeds,
            drains: stored.drains,
            demoted: extension.demoted,
            reopened_failures: extension.reopened,
            unconfirmed_failures: extension.unconfirmed,
            problem_history: extension.problems,
            recovery_notes: extension.notes,
            channel_setups: extension.channels,
            outside_channels: extension.outside,
            binlog_gaps: extension.gaps,
            replica_records: extension.replicas,
            raised_limits: extension.raised_limits,
            returned_primaries: extension.returned,
            ..Self::default()
        };
        policy::derive_second_parts(&mut state);
        sentences::type_records(&mut state);
        state.recoveries.values_mut().for_each(|recovery| recovery.loss_verdict = loss_verdict(recovery));
        state
    }
}

/// Returns the verdict on data loss, which format 5 has only as the result of a step.
fn loss_verdict(recovery: &Recovery) -> Option<LossVerdict> {
    recovery.steps.iter().rfind(|step| step.step == COMPARE_STEP).map(|step| match step.result() {
        StepResult::Done => LossVerdict::NoneLost,
        StepResult::Failed => LossVerdict::Lost,
        StepResult::Unknown => LossVerdict::Unknown,
    })
}
