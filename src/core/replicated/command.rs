//! What the log carries. Every variant's meaning is fixed once released: a changed meaning is a new variant, gated
//! by the feature level.

mod kinds;
mod starts;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

pub use self::starts::{CallWitness, StartOperation, StartRecovery};
use super::{
    audit::EventKind,
    observation::Observed,
    recovery::{Decision, Ending, StepRecord},
};
use crate::{
    core::{
        agreement::DatedVerdict,
        analysis::Verdict,
        refusal::Refusal,
        structure::{
            Durability, Member,
            desired::Desired,
            orders::{Cause, OrderStage},
            starts::{PrimaryRun, ServerStart},
        },
    },
    model::{
        policy::{Overrides, Policy, PromotionRule},
        server::{ClusterId, Flavor, ServerId},
        sinks::EventId,
        site::Site,
    },
};

/// The feature level that brought [`Change::TakeBack`].
pub const TAKE_BACK_LEVEL: u32 = 2;

/// The feature level that brought [`Change::StartOperation`].
pub const OPERATIONS_LEVEL: u32 = 3;

/// From this level on a server that is told to acknowledge is on record as an acker before it does, and pairs are made.
pub const MENDING_LEVEL: u32 = 4;

/// The feature level that brought [`StartOperation::agreed`].
pub const AGREEMENT_LEVEL: u32 = 7;

/// One change, as proposed by a leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Log time in milliseconds, stamped by the leader that proposes (P10).
    pub at_ms: u64,
    /// Wall time at the proposer, Unix milliseconds; for display only, decides nothing.
    pub wall_ms: u64,
    /// Proposing node.
    pub node: u64,
    /// Its term.
    pub term: u64,
    /// Who wants it: an operator's name, or `quorate`.
    pub by: String,
    /// A client's request id; the same id never takes effect twice.
    pub request_id: Option<String>,
    /// What changes.
    pub change: Change,
}

/// What changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Take a cluster under care.
    AdoptCluster {
        /// Its id, chosen by the proposer.
        cluster: ClusterId,
        /// Name given by people.
        alias: Option<String>,
        /// Dialect.
        flavor: Flavor,
        /// Its primary, if exactly one was found.
        primary: Option<ServerId>,
        /// Its members.
        members: Vec<Member>,
        /// Durability as the discovery read it: a semi-sync primary is held to P6 from its first moment on.
        durability: Durability,
    },
    /// What committed discoveries changed: new or changed members. Refused when `generation` has moved on.
    UpdateMembers {
        /// Whose.
        cluster: ClusterId,
        /// Generation it was built on.
        generation: u64,
        /// Members as they are now; replaces entries of the same name.
        members: Vec<Member>,
        /// What happened, for the audit.
        why: String,
    },
    /// Adopt a primary where the cluster had none (it was unclear at adoption).
    SetPrimary {
        /// Whose.
        cluster: ClusterId,
        /// Generation it was built on.
        generation: u64,
        /// The primary.
        primary: ServerId,
        /// Durability as it was read with it.
        durability: Durability,
    },
    /// The primary was changed by hand, outside Quorate, and all that answer agree on it: the record follows.
    FollowPrimary {
        /// Whose.
        cluster: ClusterId,
        /// Generation it was built on.
        generation: u64,
        /// The primary.
        primary: ServerId,
        /// What was seen, in a sentence.
        why: String,
    },
    /// Remove a member.
    ForgetServer {
        /// Whose.
        cluster: ClusterId,
        /// Who.
        server: ServerId,
    },
    /// Remove a cluster with all that belongs to it.
    ForgetCluster {
        /// Which.
        cluster: ClusterId,
    },
    /// Name a cluster; `None` removes the name.
    SetAlias {
        /// Which.
        cluster: ClusterId,
        /// Its name.
        alias: Option<String>,
    },
    /// Durability as observed by the leader.
    SetDurability {
        /// Whose.
        cluster: ClusterId,
        /// What.
        durability: Durability,
    },
    /// A node's verdict changed.
    ReportVerdict {
        /// The verdict.
        verdict: Verdict,
    },
    /// First decision.
    StartRecovery(Box<StartRecovery>),
    /// Restart the receiver of one replica, to find out whether the silent primary lives: only where nothing else can tell.
    CallWitness(Box<CallWitness>),
    /// Its receiver was seen started again.
    SettleWitness {
        /// Whose.
        cluster: ClusterId,
        /// Which call.
        witness: u64,
        /// What it said, in a sentence.
        said: String,
    },
    /// Another leader takes a running recovery over.
    TakeOver {
        /// Which.
        recovery: u64,
        /// Fresh verdicts, where its first side effect is not recorded.
        evidence: Vec<DatedVerdict>,
    },
    /// Second decision.
    DecidePromotion {
        /// Which.
        recovery: u64,
        /// The decision.
        decision: Box<Decision>,
    },
    /// The second decision anew: the candidate did not apply in time what it received, and another holds as much.
    NextCandidate {
        /// Which.
        recovery: u64,
        /// Why the candidate is passed over, in a sentence.
        why: String,
        /// The decision that takes the place of the first.
        decision: Box<Decision>,
    },
    /// Given up before the point of no return: from here on it is only undone, whoever leads.
    BeginUndo {
        /// Which.
        recovery: u64,
        /// Why, in a sentence.
        why: String,
        /// Whether a fence of the old primary may have landed, or may still land.
        fence_unknown: bool,
    },
    /// Point of no return.
    RecordIntent {
        /// Which.
        recovery: u64,
    },
    /// The candidate could not be opened, or not be proven by a write; it was seen closed again, and nothing was written there. The
    /// recovery stands before its point of no return again.
    TakeBack {
        /// Which.
        recovery: u64,
        /// Why, in a sentence.
        why: String,
    },
    /// The new primary serves: the cluster's record changes.
    Publish {
        /// Which.
        recovery: u64,
    },
    /// Steps as they ended, batched; for the reader.
    RecordSteps {
        /// Which.
        recovery: u64,
        /// The steps.
        steps: Vec<StepRecord>,
    },
    /// The end.
    FinishRecovery {
        /// Which.
        recovery: u64,
        /// How.
        ending: Ending,
        /// Why, in a sentence.
        reason: String,
        /// Members left behind, with why.
        left_behind: Vec<(ServerId, String)>,
        /// Members that now replicate from the (new) primary.
        repointed: Vec<ServerId>,
        /// It failed after its candidate may have been told to take writes, which may still come to pass.
        #[serde(default)]
        candidate_open: bool,
    },
    /// Do jobs on servers, stage by stage.
    StartOperation(Box<StartOperation>),
    /// Jobs of an operation have ended.
    AdvanceOperation {
        /// Which.
        operation: u64,
        /// How many stages are done.
        stage: usize,
        /// The jobs that ended since, for the reader.
        steps: Vec<StepRecord>,
    },
    /// An operation is given up, and taken back.
    UndoOperation {
        /// Which.
        operation: u64,
        /// Why, in a sentence.
        why: String,
        /// The jobs that ended since, for the reader.
        steps: Vec<StepRecord>,
    },
    /// Its end: all of it done, or taken back as far as that could be.
    FinishOperation {
        /// Which.
        operation: u64,
        /// Servers that are not as they were, where it was given up, with how they are.
        left: Vec<(ServerId, String)>,
        /// The jobs that ended since, for the reader.
        steps: Vec<StepRecord>,
    },
    /// A member is to be a read-only replica of the primary, and is not: a standing order sees to it.
    IssueOrder {
        /// Whose.
        cluster: ClusterId,
        /// Primary epoch at which that was seen.
        epoch: u64,
        /// Who.
        server: ServerId,
        /// Why.
        cause: Cause,
        /// What was seen, in a sentence about it.
        why: String,
    },
    /// A standing order moves on.
    AdvanceOrder {
        /// Which.
        order: u64,
        /// The stage it enters.
        stage: OrderStage,
    },
    /// Acknowledge recoveries, lifting their blocks.
    Acknowledge {
        /// Which.
        scope: AckScope,
        /// Why.
        comment: String,
    },
    /// Allow or forbid automatic recoveries, of one cluster or of all.
    SetRecoveries {
        /// `None`: globally.
        cluster: Option<ClusterId>,
        /// On or off.
        enabled: bool,
        /// Why.
        why: String,
    },
    /// Forbid automatic recoveries, and record what would have been done.
    ObserveRecoveries {
        /// `None`: globally.
        cluster: Option<ClusterId>,
        /// Why.
        why: String,
    },
    /// A failure that is only observed.
    RecordObservation(Box<Observed>),
    /// It is over, without Quorate.
    EndObservation {
        /// Which.
        observation: u64,
        /// Who serves since; `None`: the old primary is back.
        primary: Option<ServerId>,
        /// In a sentence.
        what: String,
    },
    /// No automatic recovery on account of this server for a while.
    SetDowntime {
        /// Who.
        server: ServerId,
        /// For how long, log milliseconds; `None` ends it.
        for_ms: Option<u64>,
        /// Why.
        why: String,
    },
    /// No automatic recovery of this cluster for a while.
    SetMaintenance {
        /// Whose.
        cluster: ClusterId,
        /// For how long, log milliseconds; `None` ends it.
        for_ms: Option<u64>,
        /// Why.
        why: String,
    },
    /// Preference of a server as candidate.
    SetPromotionRule {
        /// Who.
        server: ServerId,
        /// The rule.
        rule: PromotionRule,
        /// For how long, log milliseconds; `None`: until changed.
        for_ms: Option<u64>,
    },
    /// Note something about servers and clusters; it decides nothing.
    SetTag {
        /// Which servers.
        servers: BTreeSet<ServerId>,
        /// Which clusters.
        clusters: BTreeSet<ClusterId>,
        /// Its name.
        tag: String,
        /// Its value, which may be empty; `None` takes the tag away.
        value: Option<String>,
    },
    /// New policy; refused when `version` is not the current one.
    SetPolicy {
        /// Version it was edited from.
        version: u64,
        /// All of it.
        policy: Box<Policy>,
    },
    /// Confirm a member whose identity changed, or release a quarantined one.
    ConfirmMember {
        /// Whose.
        cluster: ClusterId,
        /// Who.
        server: ServerId,
    },
    /// What servers answer to policy `datacenter_query`.
    RecordSites {
        /// Of each whose answer is new.
        sites: BTreeMap<ServerId, Site>,
    },
    /// Something worth keeping happened that changes nothing else.
    Note {
        /// What kind.
        kind: EventKind,
        /// Whose, if a cluster's.
        cluster: Option<ClusterId>,
        /// On which server.
        server: Option<String>,
        /// In words.
        text: String,
    },
    /// What became of telling a sink of an event.
    RecordTold {
        /// Which sink, by its name in policy.
        sink: String,
        /// Which event.
        event: EventId,
        /// Whose it is, if a cluster's.
        cluster: Option<ClusterId>,
        /// What became of it.
        told: Told,
    },
    /// Nothing but the passing of log time: expiries take effect.
    Tick,
    /// All voters understand commands up to this level.
    RaiseFeatureLevel {
        /// The level.
        level: u32,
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
        /// The reason.
        why: String,
    },
    /// Ends the maintenance lock of a server.
    UnlockServer {
        /// The locked server.
        server: ServerId,
        /// The id that the lock must have; `None` ends any lock.
        lock: Option<u64>,
    },
}

/// What became of telling a sink of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Told {
    /// It took it: the next one's turn.
    Taken,
    /// It does not take it, and is told again.
    Failing {
        /// Why not, in a sentence.
        why: String,
    },
    /// It was told for as long as policy says: the next one's turn.
    GivenUp {
        /// Why it did not take it, in a sentence.
        why: String,
    },
}

/// What an acknowledgement covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AckScope {
    /// One recovery.
    Recovery(u64),
    /// All of a cluster.
    Cluster(ClusterId),
    /// All.
    All,
}

/// What `apply` answers to whoever proposed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Nothing to tell (blank and membership entries).
    #[default]
    None,
    /// It took effect.
    Done {
        /// Id of what it made (recovery, order), else the log index.
        id: u64,
        /// Recoveries acknowledged, where that was asked.
        acknowledged: Vec<u64>,
    },
    /// Nothing happened, and why.
    Refused(Refusal),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {} via node {}", self.change.name(), self.by, self.node)
    }
}
