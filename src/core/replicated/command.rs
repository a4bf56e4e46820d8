//! The commands in the Raft log. The meaning of a released variant never changes. New behaviour needs a new
//! variant, gated by the feature level.

pub(crate) mod kinds;
mod starts;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

pub use self::starts::{StartCanaryCheck, StartOperation, StartRecovery};
use super::{
    audit::{EventKind, EventSubject},
    baselines::{Baseline, Replacement},
    breaker::UnreachableServers,
    channels::{BinlogGap, OutsideChannel},
    drain::{DrainUpdate, StartDrain},
    drill::DrillChange,
    loss::{FenceReading, Finding},
    observation::ObservedFailure,
    prepared_xa::XaCheck,
    problems::ProblemChange,
    recovery::{Decision, Ending, StepRecord},
    reseed::{ReseedUpdate, StartReseed},
    returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
};
use crate::{
    agreement::DatedVerdict,
    analysis::Verdict,
    analysis::exposure::Exposure,
    migrate,
    refusal::Refusal,
    structure::{
        Durability, Member,
        desired::Desired,
        duplicates::Duplicate,
        history_losses::HistoryLoss,
        rejoin_tasks::{RejoinCause, RejoinTaskStage},
        retirement::RetirementCause,
        starts::{PrimaryRun, ServerStart},
    },
};
use quorate_model::{
    channel_setup::ChannelSetup,
    gtid::GtidSet,
    policy::{Overrides, Policy, PromotionRule},
    server::{ClusterId, Flavor, ServerId},
    sinks::EventId,
    site::Site,
};

/// One change, with the metadata of the leader that proposed it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The log time in milliseconds, set by the proposer (P10).
    pub at_ms: u64,
    /// The proposer's wall time in Unix milliseconds.
    pub wall_ms: u64,
    /// The proposing node.
    pub node: u64,
    /// The proposer's Raft term.
    pub term: u64,
    /// The requester: an operator's name, or `quorate`.
    pub by: String,
    /// A client's request id. The same id never takes effect twice.
    pub request_id: Option<String>,
    pub change: Change,
}

/// A change of the replicated state. A `generation` field holds the structure generation that the change was
/// planned on; the change is refused if that is outdated. A `why` field holds a human-readable reason.
///
/// `Undo` and `TakeBack` stand for a rollback, and `Told` for the delivery of an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Starts managing a discovered cluster.
    AdoptCluster {
        /// The new id, chosen by the proposer.
        cluster: ClusterId,
        alias: Option<String>,
        flavor: Flavor,
        /// The primary, if exactly one was found.
        primary: Option<ServerId>,
        members: Vec<Member>,
        /// The durability that the discovery read, so that P6 applies to a semi-sync cluster from the start.
        durability: Durability,
    },
    /// Adds members or updates existing ones.
    UpdateMembers {
        cluster: ClusterId,
        generation: u64,
        /// Each member replaces the entry with the same server id.
        members: Vec<Member>,
        /// The text of the audit event.
        why: String,
    },
    /// Sets the primary of a cluster whose primary was unclear at discovery.
    SetPrimary {
        cluster: ClusterId,
        generation: u64,
        primary: ServerId,
        /// The durability that was read from the primary.
        durability: Durability,
    },
    /// Records a primary that was promoted outside Quorate and that all reachable servers agree on.
    FollowPrimary {
        cluster: ClusterId,
        generation: u64,
        primary: ServerId,
        /// The text of the audit event.
        why: String,
    },
    /// Removes a member.
    ForgetServer { cluster: ClusterId, server: ServerId },
    /// Removes a cluster and everything that belongs to it.
    ForgetCluster { cluster: ClusterId },
    /// Sets or removes the alias of a cluster.
    SetAlias { cluster: ClusterId, alias: Option<String> },
    /// Records the durability that the leader observed.
    SetDurability { cluster: ClusterId, durability: Durability },
    /// Records a change of a node's verdict.
    ReportVerdict { verdict: Verdict },
    /// Starts a failover or switchover.
    StartRecovery(Box<StartRecovery>),
    /// Starts a canary check. It is used only if no other evidence shows whether an unresponsive primary is
    /// alive.
    #[serde(rename = "call_witness")]
    StartCanary(Box<StartCanaryCheck>),
    /// Records that the canary replica's IO thread is running again.
    #[serde(rename = "settle_witness")]
    SettleCanary {
        cluster: ClusterId,
        /// The id of the canary check.
        #[serde(rename = "witness")]
        canary: u64,
        /// A description of the result.
        said: String,
    },
    /// Transfers a running recovery to a new leader.
    TakeOver {
        recovery: u64,
        /// Fresh verdicts, which are needed if no side effect is recorded yet.
        evidence: Vec<DatedVerdict>,
    },
    /// Records the choice of the candidate.
    DecidePromotion { recovery: u64, decision: Box<Decision> },
    /// Replaces the decision, because the candidate did not apply its relay log in time or its catch-up
    /// failed.
    NextCandidate { recovery: u64, why: String, decision: Box<Decision> },
    /// Aborts a recovery before its point of no return. From now on every leader only rolls it back.
    BeginUndo {
        recovery: u64,
        why: String,
        /// Whether a fence of the old primary may have taken effect, or still may.
        fence_unknown: bool,
    },
    /// Records that an aborted failover was refused, so that the circuit breaker does not count it.
    RecordRefusal { recovery: u64 },
    /// Ends the backoff after a refused failover, because the reason for the refusal is gone.
    LiftBackoff { recovery: u64 },
    /// Records the point of no return, after which the candidate may be made writable.
    RecordIntent { recovery: u64 },
    /// Returns a recovery to before its point of no return. The candidate could not be made writable or
    /// failed the test write, and it was confirmed read-only with no writes on it.
    TakeBack { recovery: u64, why: String },
    /// Records the candidate as the cluster's primary.
    Publish { recovery: u64 },
    /// Records a batch of step results for operators to read.
    RecordSteps { recovery: u64, steps: Vec<StepRecord> },
    /// Ends a recovery and releases the recovery lock.
    FinishRecovery {
        recovery: u64,
        ending: Ending,
        reason: String,
        /// The members that were not pointed at the new primary, each with the reason.
        left_behind: Vec<(ServerId, String)>,
        /// The members that now replicate from the primary.
        repointed: Vec<ServerId>,
        /// Whether the recovery failed after it may have sent the statement that makes the candidate
        /// writable. That statement may still take effect.
        #[serde(default)]
        candidate_open: bool,
    },
    /// Starts an operation.
    StartOperation(Box<StartOperation>),
    /// Records the progress of an operation.
    AdvanceOperation {
        operation: u64,
        /// The number of finished stages.
        stage: usize,
        /// The results of the jobs that ended since the last command.
        steps: Vec<StepRecord>,
    },
    /// Aborts an operation and starts its rollback.
    UndoOperation {
        operation: u64,
        why: String,
        /// The results of the jobs that ended since the last command.
        steps: Vec<StepRecord>,
    },
    /// Ends an operation that has finished or was rolled back as far as possible.
    FinishOperation {
        operation: u64,
        /// The servers that could not be changed or rolled back, each with a description of its state.
        left: Vec<(ServerId, String)>,
        /// The results of the jobs that ended since the last command.
        steps: Vec<StepRecord>,
    },
    /// Creates a rejoin task for a member that should be a read-only replica of the primary and is not.
    #[serde(rename = "issue_order")]
    CreateRejoinTask {
        cluster: ClusterId,
        /// The primary epoch in which the problem was seen.
        epoch: u64,
        server: ServerId,
        cause: RejoinCause,
        /// The text of the audit event.
        why: String,
    },
    /// Moves a rejoin task to another stage.
    #[serde(rename = "advance_order")]
    AdvanceRejoinTask {
        #[serde(rename = "order")]
        task: u64,
        stage: RejoinTaskStage,
    },
    /// Acknowledges recoveries and lifts their cooldowns.
    Acknowledge { scope: AckScope, comment: String },
    /// Enables or disables automatic recoveries.
    SetRecoveries {
        /// `None` for all clusters.
        cluster: Option<ClusterId>,
        enabled: bool,
        why: String,
    },
    /// Turns on observe mode, in which failovers are recorded but not run.
    ObserveRecoveries {
        /// `None` for all clusters.
        cluster: Option<ClusterId>,
        why: String,
    },
    /// Records a failure that was seen in observe mode.
    RecordObservation(Box<ObservedFailure>),
    /// Records how an observed failure ended.
    EndObservation {
        observation: u64,
        /// The new primary; `None` if the old primary came back.
        primary: Option<ServerId>,
        /// The text of the audit event.
        what: String,
    },
    /// Starts or ends a downtime, during which a failure of this server starts no automatic recovery.
    SetDowntime {
        server: ServerId,
        /// The duration in log time; `None` ends the downtime.
        for_ms: Option<u64>,
        why: String,
    },
    /// Starts or ends a maintenance window, during which the cluster has no automatic recoveries.
    SetMaintenance {
        cluster: ClusterId,
        /// The duration in log time; `None` ends the window.
        for_ms: Option<u64>,
        why: String,
    },
    /// Sets how strongly a server is preferred as a candidate.
    SetPromotionRule {
        server: ServerId,
        rule: PromotionRule,
        /// The duration in log time; `None` if the rule does not expire.
        for_ms: Option<u64>,
    },
    /// Sets or removes a tag on servers and clusters.
    SetTag {
        servers: BTreeSet<ServerId>,
        clusters: BTreeSet<ClusterId>,
        tag: String,
        /// The value, which may be empty; `None` removes the tag.
        value: Option<String>,
    },
    /// Replaces the group's policy.
    #[serde(rename = "set_whole_policy")]
    SetPolicy {
        /// The policy version that was edited. The change is refused if it is no longer current.
        version: u64,
        #[serde(with = "migrate::policy")]
        policy: Box<Policy>,
    },
    /// Replaces a part of the group's policy. Only earlier releases propose it.
    #[serde(rename = "set_policy")]
    SetPartOfPolicy { version: u64, policy: Box<migrate::FirstPart> },
    /// Confirms a member whose identity changed, or releases a member from quarantine.
    ConfirmMember { cluster: ClusterId, server: ServerId },
    /// Records the servers' results for the policy's `datacenter_query`.
    RecordSites {
        /// The results that changed.
        sites: BTreeMap<ServerId, Site>,
    },
    /// Records an event and changes nothing else.
    Note {
        kind: EventKind,
        /// `None` for an event about the whole group.
        cluster: Option<ClusterId>,
        /// The address of the affected server.
        server: Option<String>,
        text: String,
    },
    /// Records the result of delivering an event to a sink.
    RecordTold {
        /// The sink's name in policy.
        sink: String,
        event: EventId,
        /// `None` for an event about the whole group.
        cluster: Option<ClusterId>,
        told: DeliveryStatus,
    },
    /// Advances the log time, so that expiries take effect.
    Tick,
    /// Records that all voters support commands up to this level.
    #[serde(rename = "require_level", alias = "raise_feature_level", alias = "finish_upgrade")]
    RaiseLevel {
        /// A node cannot decode a level that it does not support, and therefore stops at this entry.
        #[serde(deserialize_with = "kinds::supported_level")]
        level: u32,
        /// The policy keys that get their default if they are 0.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        defaults: Vec<String>,
        /// The clusters that get the policy `failover_without_semi_sync`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        asynchronous: Vec<ClusterId>,
    },
    /// Replaces the policy overrides of one cluster.
    SetClusterPolicy {
        /// The cluster whose overrides change.
        cluster: ClusterId,
        /// The policy version that was edited. The change is refused if it is no longer current.
        version: u64,
        /// All overrides of the cluster.
        overrides: Overrides,
    },
    /// Adopts observed settings as the desired state. Operators change it through operations.
    SetDesired {
        /// The cluster whose desired state changes.
        cluster: ClusterId,
        /// The desired state that was edited. The change is refused if it is no longer current.
        before: Box<Desired>,
        /// The new desired state.
        after: Box<Desired>,
        /// The text of the audit event; empty if there is to be none.
        why: String,
    },
    /// Records how servers started.
    RecordStarts {
        /// The cluster that the servers belong to.
        cluster: ClusterId,
        /// The records that changed.
        starts: BTreeMap<ServerId, ServerStart>,
    },
    /// Records that the primary restarted, became read-only or became writable.
    RecordPrimaryRun {
        /// The primary's cluster.
        cluster: ClusterId,
        /// The primary's current run.
        run: PrimaryRun,
    },
    /// Takes the maintenance lock of a server. The change is refused while the server is locked.
    LockServer {
        /// The server to lock.
        server: ServerId,
        /// The duration in log time.
        for_ms: u64,
        why: String,
    },
    /// Ends the maintenance lock of a server.
    UnlockServer {
        /// The locked server.
        server: ServerId,
        /// The id that the lock must have; `None` ends any lock.
        lock: Option<u64>,
    },
    /// Records that a datacenter is lost, so that the circuit breaker does not count its failovers.
    RecordOutage {
        /// The name of the datacenter.
        datacenter: String,
        /// The servers of the datacenter's sample that each voter cannot reach.
        unreachable: UnreachableServers,
    },
    /// Starts a drill, or records its progress or its end.
    RecordDrill { cluster: ClusterId, change: Box<DrillChange> },
    /// Starts replacing the data of a server by a copy of another's.
    StartReseed(Box<StartReseed>),
    /// Records the progress or the end of a reseed.
    UpdateReseed { reseed: u64, update: Box<ReseedUpdate> },
    /// Takes an unreachable replica out of the record of ackers. The proposer has seen that enough other ackers
    /// hold everything that the primary had executed.
    RetireAcker {
        cluster: ClusterId,
        /// The primary epoch in which the servers were read.
        epoch: u64,
        server: ServerId,
        cause: RetirementCause,
    },
    /// Records that a retired replica responds again.
    EndRetirement { cluster: ClusterId, server: ServerId },
    /// Records that another server uses a member's identity, or with `None` that it no longer does.
    RecordDuplicate { cluster: ClusterId, server: ServerId, duplicate: Option<Duplicate> },
    /// Records that the replaced primary of a rejoin task was found writable without semi-sync.
    RecordUnprotectedWrites {
        #[serde(rename = "order")]
        task: u64,
    },
    /// Records that no client saw the errant transactions of a replaced primary commit.
    RecordUnconfirmed(Box<crate::structure::rejoin_tasks::Unconfirmed>),
    /// Records that a quarantined server is to be rewound automatically.
    RecordDueRewind(Box<crate::structure::rejoin_tasks::DueRewind>),
    /// Records why the server of a rejoin task cannot be rewound.
    DeclineRewind { task: u64, why: String },
    /// Announces a reseed that the policy asks for. It waits for the announced time.
    StartAutomaticReseed(Box<StartReseed>),
    /// Records that the primary has lost transactions, or updates the members that may hold them.
    #[serde(rename = "record_rewind")]
    RecordHistoryLoss {
        cluster: ClusterId,
        generation: u64,
        server: ServerId,
        #[serde(rename = "rewind")]
        loss: Box<HistoryLoss>,
    },
    /// Records transactions that the old primary of a switchover accepted behind its fence.
    RecordLateWrites { recovery: u64, late: GtidSet },
    /// Completes the decision of a promotion by position with what is known once a relay log is applied.
    RecordJunction {
        recovery: u64,
        found: Box<super::recovery::ByPosition>,
        must_hold: GtidSet,
        lost: GtidSet,
    },
    /// Names a cluster's set of credentials. `None` stands for the default one.
    SetCredentials { cluster: ClusterId, credentials: Option<String> },
    /// `AdoptCluster` and `SetCredentials` in one entry, so that no node ever logs in with the default set.
    AdoptWithCredentials {
        cluster: ClusterId,
        alias: Option<String>,
        flavor: Flavor,
        primary: Option<ServerId>,
        members: Vec<Member>,
        durability: Durability,
        credentials: String,
    },
    /// Like `FollowPrimary`, for an old primary that does not follow the new one. It gets a rejoin task.
    ReplacePrimary { cluster: ClusterId, epoch: u64, primary: ServerId, why: String },
    /// Like `Note`, for an event that later decisions refer to.
    NoteAbout {
        kind: EventKind,
        subject: EventSubject,
        cluster: Option<ClusterId>,
        server: Option<String>,
        text: String,
    },
    /// Starts draining servers, or returning them to service.
    StartDrain(Box<StartDrain>),
    /// Records the progress of a drain or a return.
    UpdateDrain { drain: u64, update: Box<DrainUpdate> },
    /// Starts a recovery whose candidate an operator has already made writable, and publishes that candidate.
    DeclarePrimary {
        cluster: ClusterId,
        epoch: u64,
        decision: Box<Decision>,
        accepts_loss: bool,
        why: String,
    },
    /// Records that nothing more is to be done about the sessions on a server that was demoted at `demoted_ms`.
    SettleSessions {
        server: ServerId,
        demoted_ms: u64,
        /// The text of the audit event; empty if there is to be none.
        text: String,
    },
    /// Records that problems have begun or ended.
    RecordProblems { changes: Vec<ProblemChange> },
    /// Records what a fence has measured on the old primary of a recovery.
    RecordFence { recovery: u64, reading: FenceReading },
    /// Records how long ago the leader began to probe the old primary of a recovery, and last saw it respond.
    RecordWatch { recovery: u64, began_ms_ago: u64, answered_ms_ago: u64 },
    /// Records the result of comparing the old primary of a recovery with the current one.
    RecordComparison { recovery: u64, finding: Finding },
    /// Replaces or ends the baselines of some members.
    RecordBaselines { cluster: ClusterId, baselines: BTreeMap<ServerId, Option<Baseline>> },
    /// Quarantines a member whose data was replaced.
    QuarantineReplaced { cluster: ClusterId, generation: u64, server: ServerId, evidence: Replacement },
    /// Records whether a former primary is kept offline for its prepared XA transactions.
    RecordXaCheck { cluster: ClusterId, server: ServerId, check: XaCheck },
    /// Records the options of some members' channels.
    RecordChannels { cluster: ClusterId, setups: BTreeMap<ServerId, ChannelSetup> },
    /// Replaces or ends the record of the gap in a member's binlogs.
    RecordGap { cluster: ClusterId, server: ServerId, gap: Option<BinlogGap> },
    /// Replaces or ends the record of a cluster's outside channel.
    RecordOutside {
        cluster: ClusterId,
        channel: Option<Box<OutsideChannel>>,
        /// Whether the cluster is a standby, whose primaries stay read-only.
        is_standby: bool,
        /// The text of the audit event; empty if there is to be none.
        text: String,
    },
    /// Replaces the records of some replicas.
    RecordReplicas { cluster: ClusterId, replicas: BTreeMap<ServerId, ReplicaRecord> },
    /// Records a member's `max_connections` before it is raised, or ends that record.
    RecordRaisedLimit { cluster: ClusterId, server: ServerId, raised: Option<RaisedLimit> },
    /// Records how the replicas differ from their primary.
    RecordDivergence { cluster: ClusterId, update: super::divergence::Update },
    /// Records what a returned primary holds, before it is replaced.
    RecordReturnedPrimary { cluster: ClusterId, returned: ReturnedPrimary },
    /// Records that the primary may have confirmed commits which no acker has, or ends that record.
    RecordExposure { cluster: ClusterId, exposure: Option<Exposure> },
    /// Records how a member's run with a lazy redo log has ended. A replica that has crashed is quarantined.
    RecordRunEnd { cluster: ClusterId, server: ServerId, started_at_s: u64, has_crashed: bool },
}

/// The result of delivering an event to a sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryStatus {
    /// The sink accepted the event.
    Taken,
    /// The delivery failed and will be retried.
    Failing {
        /// The error message.
        why: String,
    },
    /// The delivery was abandoned after the retry period in policy. The sink continues with the next event.
    GivenUp {
        /// The last error message.
        why: String,
    },
}

/// The recoveries that an acknowledgement covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckScope {
    /// One recovery.
    Recovery(u64),
    /// All recoveries of one cluster.
    Cluster(ClusterId),
    /// All recoveries. This also resets the circuit breaker.
    All,
}

/// The result that `apply` returns to the proposer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The result of a blank or membership entry.
    #[default]
    None,
    /// The command took effect.
    Done {
        /// The id of the recovery, operation or task that the command refers to, or else the log index.
        id: u64,
        /// The recoveries that the command acknowledged.
        acknowledged: Vec<u64>,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {} via node {}", self.change.name(), self.by, self.node)
    }
}
