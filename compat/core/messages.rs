//! The released shapes of the messages that have gained variants, or that hold one which has, with their conversions.
//!
//! Records such as `State` have released methods that return these messages. Only the crate of a record can define its
//! methods, so `quorate_core` compiles this file, as its module `released`.

#[macro_use]
#[path = "../twin.rs"]
mod twin;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::{
    agreement::DatedVerdict,
    analysis::{Verdict, repairable::RepairableProblems},
    operation::{
        authorization::Authorization,
        promotion::{self, StepId},
        reseed::{self, ReseedStep},
        sequence,
    },
    reconcile::{self, AfterStep, Key},
    refusal::Refusal,
    replicated::{
        self, Decision, EventKind, StepRecord,
        audit::EventSubject,
        breaker::UnreachableServers,
        codec,
        command::{
            AckScope, DeliveryStatus, StartCanaryCheck, StartOperation, StartRecovery, kinds::supported_level,
        },
        drain::{DrainUpdate, StartDrain},
        drill::DrillChange,
        observation::ObservedFailure,
        recovery::{ByPosition, Ending},
        reseed::{CopyStart, ReseedUpdate, StartReseed},
    },
    step::{self, Coordinates, ServerCommand, SourceOptions, StepEnd, position::Follow},
    structure::{
        Durability, Member, Target,
        desired::Desired,
        duplicates::Duplicate,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage, Unconfirmed},
        retirement::RetirementCause,
        rewinds::Rewind,
        starts::{PrimaryRun, ServerStart},
    },
};
use quorate_model::{
    address::Address,
    facts::{SemiSync, ServerFacts},
    gtid::GtidSet,
    inventory::ScheduledEvent,
    ownership::OwnershipMarker,
    policy::{Overrides, Policy, PromotionRule},
    server::{ClusterId, Flavor, Identity, ServerId},
    sinks::EventId,
    site::Site,
};

twin! {
    /// A change of the replicated state. One that this enum lacks appears as a `SetAlias` for the empty cluster id.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Change {
        AdoptCluster {
            cluster: ClusterId,
            alias: Option<String>,
            flavor: Flavor,
            primary: Option<ServerId>,
            members: Vec<Member>,
            durability: Durability,
        },
        UpdateMembers { cluster: ClusterId, generation: u64, members: Vec<Member>, why: String },
        SetPrimary { cluster: ClusterId, generation: u64, primary: ServerId, durability: Durability },
        FollowPrimary { cluster: ClusterId, generation: u64, primary: ServerId, why: String },
        ForgetServer { cluster: ClusterId, server: ServerId },
        ForgetCluster { cluster: ClusterId },
        SetAlias { cluster: ClusterId, alias: Option<String> },
        SetDurability { cluster: ClusterId, durability: Durability },
        ReportVerdict { verdict: Verdict },
        StartRecovery(inner: Box<StartRecovery>),
        CallWitness(inner: Box<StartCanaryCheck>),
        SettleWitness { cluster: ClusterId, witness: u64, said: String },
        TakeOver { recovery: u64, evidence: Vec<DatedVerdict> },
        DecidePromotion { recovery: u64, decision: Box<Decision> },
        NextCandidate { recovery: u64, why: String, decision: Box<Decision> },
        BeginUndo { recovery: u64, why: String, fence_unknown: bool },
        RecordRefusal { recovery: u64 },
        LiftBackoff { recovery: u64 },
        RecordIntent { recovery: u64 },
        TakeBack { recovery: u64, why: String },
        Publish { recovery: u64 },
        RecordSteps { recovery: u64, steps: Vec<StepRecord> },
        FinishRecovery {
            recovery: u64,
            ending: Ending,
            reason: String,
            left_behind: Vec<(ServerId, String)>,
            repointed: Vec<ServerId>,
            #[serde(default)]
            candidate_open: bool,
        },
        StartOperation(inner: Box<StartOperation>),
        AdvanceOperation { operation: u64, stage: usize, steps: Vec<StepRecord> },
        UndoOperation { operation: u64, why: String, steps: Vec<StepRecord> },
        FinishOperation { operation: u64, left: Vec<(ServerId, String)>, steps: Vec<StepRecord> },
        IssueOrder { cluster: ClusterId, epoch: u64, server: ServerId, cause: RejoinCause, why: String },
        AdvanceOrder { order: u64, stage: RejoinTaskStage },
        Acknowledge { scope: AckScope, comment: String },
        SetRecoveries { cluster: Option<ClusterId>, enabled: bool, why: String },
        ObserveRecoveries { cluster: Option<ClusterId>, why: String },
        RecordObservation(inner: Box<ObservedFailure>),
        EndObservation { observation: u64, primary: Option<ServerId>, what: String },
        SetDowntime { server: ServerId, for_ms: Option<u64>, why: String },
        SetMaintenance { cluster: ClusterId, for_ms: Option<u64>, why: String },
        SetPromotionRule { server: ServerId, rule: PromotionRule, for_ms: Option<u64> },
        SetTag {
            servers: BTreeSet<ServerId>,
            clusters: BTreeSet<ClusterId>,
            tag: String,
            value: Option<String>,
        },
        SetPolicy { version: u64, policy: Box<Policy> },
        ConfirmMember { cluster: ClusterId, server: ServerId },
        RecordSites { sites: BTreeMap<ServerId, Site> },
        Note { kind: EventKind, cluster: Option<ClusterId>, server: Option<String>, text: String },
        RecordTold { sink: String, event: EventId, cluster: Option<ClusterId>, told: DeliveryStatus },
        Tick,
        RaiseFeatureLevel { level: u32 },
        FinishUpgrade { level: u32 },
        RequireLevel {
            #[serde(deserialize_with = "supported_level")]
            level: u32,
        },
        SetClusterPolicy { cluster: ClusterId, version: u64, overrides: Overrides },
        SetDesired { cluster: ClusterId, before: Box<Desired>, after: Box<Desired>, why: String },
        RecordStarts { cluster: ClusterId, starts: BTreeMap<ServerId, ServerStart> },
        RecordPrimaryRun { cluster: ClusterId, run: PrimaryRun },
        LockServer { server: ServerId, for_ms: u64, why: String },
        UnlockServer { server: ServerId, lock: Option<u64> },
        RecordOutage { datacenter: String, unreachable: UnreachableServers },
        RecordDrill { cluster: ClusterId, change: Box<DrillChange> },
        StartReseed(inner: Box<StartReseed>),
        UpdateReseed { reseed: u64, update: Box<ReseedUpdate> },
        RetireAcker { cluster: ClusterId, epoch: u64, server: ServerId, cause: RetirementCause },
        EndRetirement { cluster: ClusterId, server: ServerId },
        RecordDuplicate { cluster: ClusterId, server: ServerId, duplicate: Option<Duplicate> },
        RecordUnprotectedWrites { order: u64 },
        RecordUnconfirmed(inner: Box<Unconfirmed>),
        StartAutomaticReseed(inner: Box<StartReseed>),
        RecordRewind { cluster: ClusterId, generation: u64, server: ServerId, rewind: Box<Rewind> },
        RecordLateWrites { recovery: u64, late: GtidSet },
        RecordJunction {
            recovery: u64,
            found: Box<ByPosition>,
            must_hold: GtidSet,
            lost: GtidSet,
        },
        SetCredentials { cluster: ClusterId, credentials: Option<String> },
        AdoptWithCredentials {
            cluster: ClusterId,
            alias: Option<String>,
            flavor: Flavor,
            primary: Option<ServerId>,
            members: Vec<Member>,
            durability: Durability,
            credentials: String,
        },
        ReplacePrimary { cluster: ClusterId, epoch: u64, primary: ServerId, why: String },
        NoteAbout {
            kind: EventKind,
            subject: EventSubject,
            cluster: Option<ClusterId>,
            server: Option<String>,
            text: String,
        },
        StartDrain(inner: Box<StartDrain>),
        UpdateDrain { drain: u64, update: Box<DrainUpdate> },
    }
    living: replicated::Change, wrap: wrap_change, unwrap: unwrap_change,
}

fn wrap_change(change: replicated::Change) -> Change {
    codec::wrap(&change).into()
}

fn unwrap_change(change: replicated::Change) -> replicated::Change {
    match change {
        replicated::Change::SetAlias { .. } => codec::decode(change.clone()).unwrap_or(change),
        _ => change,
    }
}

impl Change {
    fn living(&self) -> replicated::Change {
        self.clone().into()
    }

    /// Returns the change that raises the feature level to `level`.
    pub fn raise_level_to(level: u32) -> Self {
        replicated::Change::raise_level_to(level).into()
    }

    /// Returns the feature level that introduced the change.
    pub fn level(&self) -> u32 {
        self.living().level()
    }

    /// Returns whether the change starts work on servers.
    pub fn starts_server_changes(&self) -> bool {
        self.living().starts_server_changes()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `starts_server_changes`"]
    pub fn begins_something(&self) -> bool {
        self.starts_server_changes()
    }

    /// Returns a short name for log lines.
    pub fn name(&self) -> &'static str {
        self.living().name()
    }
}

/// One change, with the metadata of the leader that proposed it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    pub at_ms: u64,
    pub wall_ms: u64,
    pub node: u64,
    pub term: u64,
    pub by: String,
    pub request_id: Option<String>,
    pub change: Change,
}

impl From<Command> for replicated::Command {
    fn from(Command { at_ms, wall_ms, node, term, by, request_id, change }: Command) -> Self {
        Self { at_ms, wall_ms, node, term, by, request_id, change: change.into() }
    }
}

impl From<replicated::Command> for Command {
    fn from(living: replicated::Command) -> Self {
        let replicated::Command { at_ms, wall_ms, node, term, by, request_id, change } = living;
        Self { at_ms, wall_ms, node, term, by, request_id, change: change.into() }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        replicated::Command::from(self.clone()).fmt(f)
    }
}

twin! {
    /// An action on one server. One that this enum lacks appears as a `VerifyWrite` for epoch 0.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Action {
        StopReceiver { channel: String },
        StartReceiver { channel: String },
        RestartReceiver { channel: String },
        ReadFacts,
        Fence,
        Unfence { semi_sync_acks: Option<u32>, must_hold: GtidSet },
        Drain { channel: String, until: GtidSet },
        ApplyRelayLog { channel: String, until: GtidSet },
        RestoreDelay { channel: String, seconds: u64 },
        SkipPurged { channel: String, source: Address, errant: GtidSet },
        Detach { channel: String, until: GtidSet },
        Point { channel: String, options: SourceOptions, semi_sync_replica: Option<bool>, wait: bool },
        EnableSemiSyncSource { acks: u32 },
        DisableSemiSyncSource,
        RestoreSemiSyncSource { before: SemiSync },
        MakeWritable { must_hold: GtidSet },
        MakeReadOnly { lock_wait_s: u64 },
        VerifyWrite { recovery: String, epoch: u64 },
        Mark { claim: Option<OwnershipMarker>, instead_of: Vec<OwnershipMarker> },
        EnableEvents { events: Vec<ScheduledEvent> },
        Tend(inner: ServerCommand),
        ListBlockers { older_than_ms: u64 },
        KillWriters,
        KillPredecessors,
        Promote { channel: String, must_hold: GtidSet, test_row: Option<(String, u64)> },
        ReadPosition,
        DrainByPosition { channel: String, until: Option<Coordinates> },
        PointByPosition(inner: Box<Follow>),
    }
    living: step::Action, wrap: wrap_action, unwrap: unwrap_action,
}

fn wrap_action(action: step::Action) -> Action {
    Action::VerifyWrite {
        recovery: serde_json::to_string(&action).expect("an action is serializable"),
        epoch: 0,
    }
}

fn unwrap_action(action: step::Action) -> step::Action {
    match &action {
        step::Action::VerifyWrite { recovery, epoch: 0 } => serde_json::from_str(recovery).unwrap_or(action),
        _ => action,
    }
}

impl Action {
    /// Returns the short name used in step records.
    pub fn name(&self) -> &'static str {
        step::Action::from(self.clone()).name()
    }

    /// Returns whether the action can change the server.
    pub fn changes(&self) -> bool {
        step::Action::from(self.clone()).changes()
    }
}

/// One action on one server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub target: Target,
    pub action: Action,
    #[serde(skip)]
    pub brief: bool,
    #[serde(skip)]
    pub keeps_manual_state: bool,
}

impl Step {
    /// Creates a step with full readings.
    pub fn new(target: Target, action: Action) -> Self {
        step::Step::new(target, action.into()).into()
    }
}

impl From<Step> for step::Step {
    fn from(Step { target, action, brief, keeps_manual_state }: Step) -> Self {
        Self { brief, keeps_manual_state, ..Self::new(target, action.into()) }
    }
}

impl From<step::Step> for Step {
    fn from(step::Step { target, action, brief, keeps_manual_state, .. }: step::Step) -> Self {
        Self { target, action: action.into(), brief, keeps_manual_state }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        step::Step::from(self.clone()).fmt(f)
    }
}

twin! {
    /// What a promotion asks its driver to do.
    #[derive(Debug, Clone, PartialEq)]
    pub enum Effect {
        Run { id: StepId, step: Step, deadline_ms: u64 },
        FenceEverywhere { step: Step, deadline_ms: u64 },
        Propose(change: Change),
        Record(steps: Vec<StepRecord>),
        Over,
    }
    living: promotion::Effect,
}

twin! {
    /// What a sequence asks its driver to do.
    #[derive(Debug, Clone, PartialEq)]
    pub enum SequenceAction {
        Run(step: Step, timeout_ms: u64),
        Commit(change: Change),
        Pause(for_ms: u64),
        Done(note: String),
    }
    living: sequence::NextAction,
}

twin! {
    /// What a reseed asks its driver to do.
    #[derive(Debug, Clone, PartialEq)]
    pub enum ReseedAction {
        Run(action: Action),
        Change(step: ReseedStep),
        Commit(update: ReseedUpdate),
        Rebind(identity: Identity),
        Copy { start: CopyStart, executed: GtidSet },
        Wait(why: String),
    }
    living: reseed::NextAction,
}

twin! {
    /// What a rule of the reconciler wants done.
    #[derive(Debug, Clone, PartialEq)]
    pub enum Task {
        Propose(change: Change),
        Switchover(start: Box<StartRecovery>),
        Run { warrant: Authorization, step: Step, timeout_ms: u64, then: AfterStep },
        Rejoin { order: RejoinTask, primary: Target },
        Refresh(servers: Vec<ServerId>),
        Read(batches: Vec<Vec<Address>>),
        Query { addresses: Vec<Address>, sql: String },
        AskProblems(clusters: Vec<ClusterId>),
        AskLevels,
        Fail(why: String),
    }
    living: reconcile::Task, wrap: wrap_task,
}

/// The one query that is answered with the first two columns of every row.
pub const LIST_BINLOGS: &str = "SHOW BINARY LOGS";
/// The rules that list binlogs, and send no other query.
const LISTING_RULES: [&str; 2] =
    ["make the primary writable", "record the binlog of a server with a lazy redo log"];

fn wrap_task(task: reconcile::Task) -> Task {
    match task {
        reconcile::Task::ListBinlogs(address) => {
            Task::Query { addresses: vec![address], sql: LIST_BINLOGS.into() }
        }
        other => Task::Fail(format!("the released library cannot express {other:?}")),
    }
}

/// Returns the ends of the binlogs in the answer to [`LIST_BINLOGS`].
pub fn binlog_ends(values: &[Option<String>]) -> Result<Vec<Coordinates>, String> {
    let ends = values
        .as_chunks::<2>()
        .0
        .iter()
        .map(|file| Some((file[0].clone()?, file[1].as_ref()?.parse().ok()?)));
    ends.collect::<Option<_>>().ok_or_else(|| "its list of binlogs cannot be read".to_owned())
}

impl From<StartOperation> for Task {
    fn from(start: StartOperation) -> Self {
        reconcile::Task::from(start).into()
    }
}

/// A task, with the key under which its outcome is reported.
#[derive(Debug, Clone, PartialEq)]
pub struct Intent {
    pub key: Key,
    pub task: Task,
}

impl From<reconcile::Intent> for Intent {
    fn from(intent: reconcile::Intent) -> Self {
        Self { key: intent.key, task: intent.task.into() }
    }
}

/// The answer to a task that reads.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Facts { read: BTreeMap<Address, Result<ServerFacts, String>>, unique: String },
    Rows(BTreeMap<Address, Result<Vec<Option<String>>, String>>),
    Problems(BTreeMap<u64, RepairableProblems>),
    Levels(BTreeMap<u64, u32>),
}

/// How a task has ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Done,
    Answered(Response),
    Postponed,
    Failed(String),
}

impl Outcome {
    pub(crate) fn into_living(self, key: &Key) -> reconcile::Outcome {
        reconcile::Outcome::Answered(match self {
            Self::Done => return reconcile::Outcome::Done,
            Self::Postponed => return reconcile::Outcome::Postponed,
            Self::Failed(why) => return reconcile::Outcome::Failed(why),
            Self::Answered(Response::Facts { read, unique }) => reconcile::Response::Facts { read, unique },
            Self::Answered(Response::Rows(rows)) if LISTING_RULES.contains(&key.rule) => {
                let values =
                    rows.into_values().next().unwrap_or_else(|| Err("no server has answered".into()));
                reconcile::Response::Binlogs(values.and_then(|values| binlog_ends(&values)))
            }
            Self::Answered(Response::Rows(rows)) => reconcile::Response::Rows(rows),
            Self::Answered(Response::Problems(problems)) => reconcile::Response::Problems(problems),
            Self::Answered(Response::Levels(levels)) => reconcile::Response::Levels(levels),
        })
    }

    /// Converts the outcome of a task that has failed.
    #[doc(hidden)]
    pub fn of_failure(failure: impl Into<reconcile::Outcome>) -> Self {
        match failure.into() {
            reconcile::Outcome::Failed(why) => Self::Failed(why),
            _ => Self::Postponed,
        }
    }
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Self::of_failure(refusal)
    }
}

impl replicated::State {
    /// Applies the command of log entry `index`.
    pub fn apply(&mut self, index: u64, command: &Command) -> replicated::Outcome {
        self.apply_entry(index, &command.clone().into())
    }

    /// Returns the command that records what a fence of a recovery's old primary has measured, if anything.
    pub fn fence_record(&self, recovery: u64, end: &StepEnd) -> Option<Change> {
        self.record_of_fence(recovery, end).map(Into::into)
    }
}

impl Decision {
    /// Returns the actions that a replica needs before it is pointed at the candidate.
    pub fn preparations(&self, server: &ServerId, channel: &str) -> Vec<Action> {
        self.preparatory_actions(server, channel).into_iter().map(Into::into).collect()
    }
}

impl crate::plan::placement::WritableReplica {
    /// Returns the command that creates the replica's rejoin task.
    pub fn order(&self, server: &ServerId, primary: &ServerFacts) -> Option<Change> {
        self.rejoin_command(server, primary).map(Into::into)
    }
}

impl crate::publish::pre_hooks::HookTrigger {
    /// Returns the cluster and the trigger of a change that hooks may veto.
    pub fn from_change(change: &Change) -> Option<(&ClusterId, Self)> {
        let cluster = match change {
            Change::StartRecovery(start) => &start.cluster,
            Change::StartOperation(start) => &start.cluster,
            _ => return None,
        };
        Self::of_change(&change.living()).map(|(_, trigger)| (cluster, trigger))
    }
}

impl reconcile::Memory {
    /// Records how an intent ended, and returns the failure if it is to be reported.
    pub fn finish(&mut self, key: &Key, outcome: Outcome, now_ms: u64) -> Option<reconcile::Failure> {
        self.record_outcome(key, outcome.into_living(key), now_ms)
    }
}
