//! The state machine of a failover or switchover. It does no I/O: the driver feeds it [`Event`]s and the
//! monotonic time, and carries out the [`Effect`]s that it returns.
//!
//! ```text
//! New ─► [Clear] ─┬─► Revoke (failover) ──┬─► Decide ─► Drain ─► [Ackers] ─► Commit
//!                 └─► Fence (switchover) ─┘
//!
//! Commit ─► Writable ─► [Verify] ─► Publish ─► Repoint ─► Finish (succeeded) ─► Over
//!
//! Revoke ─► Commit (decision and intent) ─► Writable (one step) ─► Publish    (see `direct`)
//!
//! any stage before Commit ─► Undo ─► Finish (cancelled) ─► Over
//!
//! Ackers ─► Drain (a failover decides again, because an acker or the candidate has failed)
//!
//! Commit, Writable or Verify ─┬─► Drain (the candidate is not writable and received no writes)
//!      when retries run out   ├─► Commit or Writable (clients have written to it, so it is retried)
//!                             └─► Finish (failed) ─► Over    (see `abandon`)
//! ```
//!
//! Stages in brackets are skipped when they do not apply. No stage starts before the previous one has ended
//! (P5). In particular, the candidate is chosen from GTID sets that were read after the receivers stopped.
//!
//! - Within `Drain`, a candidate that is too slow, fails or has lost its relay log may be replaced by a new
//!   decision, and a candidate that lacks transactions fetches them from another replica (`catch_up`). A MySQL
//!   candidate is made to roll back a transaction that it received only in part (`incomplete`). Without
//!   GTIDs, the stage first finds where the candidate's binlog continues the old primary's (`by_position`).
//! - `Commit` is the point of no return. It commits the intent to the Raft log and detaches the candidate
//!   in parallel. Both must finish before the candidate is made writable.
//! - `Undo` lasts for as long as a fence may still take effect on the old primary.
//! - A new leader starts with `Clear`. It then continues at `Commit` if the intent is in the log, at
//!   `Repoint` if the new primary is published, and at `Undo` if a rollback had begun.
//! - If the log refuses a proposal, the machine goes straight to `Over`.

mod abandon;
mod ackers;
mod advance;
mod by_position;
mod catch_up;
mod co_primary;
mod direct;
mod drain;
mod fence_check;
mod fence_wait;
mod fences;
mod incomplete;
mod invariants;
mod latecomers;
mod make_writable;
mod repeat;
mod repoint;
mod stages;
mod stalled;
mod undo;
mod write_pause;

use std::collections::{BTreeMap, BTreeSet};

pub use self::repeat::Interrupted;
use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{
        ackers::AckersState,
        drain::DrainState,
        fences::FenceTracker,
        incomplete::IncompleteTransactions,
        make_writable::CommitState,
        stages::{ClearState, RepointState, RevokeState, SwitchoverState},
        undo::UndoState,
    },
    plan::choose::{DecisionInputs, Setbacks},
    replicated::{
        Change, Outcome,
        recovery::{Decision, Recovery, RecoveryKind, StepRecord},
        state::State,
    },
    step::{Action, Step, StepEnd},
    structure::{Cluster, Target},
};
use quorate_model::{policy::Policy, server::ServerId};

/// The stage that a recovery has reached on the node that executes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    New,
    /// Sessions of earlier leaders are killed, so that none of their statements can still run.
    Clear,
    /// Failover: the replicas' receivers are stopped while every node tries to fence the old primary.
    Revoke,
    /// Switchover: the old primary is made read-only while its semi-sync replicas still acknowledge.
    Fence,
    /// The choice of the candidate is being committed.
    Decide,
    /// The candidate applies its relay log.
    Drain,
    /// Semi-sync replicas are pointed at the candidate, and it is enabled as a semi-sync source.
    Ackers,
    /// The intent to promote is committed, and the candidate is detached from its source.
    Commit,
    /// The candidate is made writable.
    Writable,
    /// A test write verifies that the candidate can commit.
    Verify,
    /// The candidate is recorded in the log as the cluster's primary.
    Publish,
    /// The remaining replicas are pointed at the new primary.
    Repoint,
    /// The recovery is rolled back.
    Undo,
    /// The result is being committed.
    Finish,
    /// The machine has stopped and ignores all events.
    Over,
}

/// The id of a step, unique within one [`PromotionMachine`].
pub type StepId = u32;

/// An input of the state machine.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The driver starts the recovery.
    Begin {
        /// Whether the recovery was taken over from an earlier leader, which may have left sessions and
        /// unfinished steps behind.
        resumed: bool,
    },
    /// A step that [`Effect::Run`] started has ended.
    StepEnded {
        id: StepId,
        end: StepEnd,
        /// Start time of the step, in monotonic milliseconds.
        began_ms: u64,
    },
    /// One node's attempt to fence the old primary has ended.
    FenceEnded { node: u64, end: StepEnd },
    /// The most recently proposed command has been committed and applied.
    Committed { outcome: Outcome },
    /// The old primary responds again. A failover that has not reached its point of no return is rolled back.
    /// A rollback that is already running tries at once to make the old primary writable.
    PrimaryAnswers {
        /// The evidence, in human-readable form.
        how: String,
    },
    /// The recovery must stop, because a new leader found no fresh evidence of the failure or an operator
    /// cancelled it. Ignored after the point of no return.
    Cancel { why: String },
    /// Time has passed.
    Tick,
}

/// An instruction for the driver. The effects of one event may run in parallel.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Run a step from this node.
    Run {
        id: StepId,
        step: Step,
        /// Client-side timeout of the step.
        deadline_ms: u64,
    },
    /// Run the step from every node, including this one. Each result comes back as [`Event::FenceEnded`].
    FenceEverywhere {
        step: Step,
        /// Client-side timeout of each attempt.
        deadline_ms: u64,
    },
    /// Commit a command in this node's term.
    Propose(Change),
    /// Add steps to the recovery's history. The recovery does not wait for this.
    Record(Vec<StepRecord>),
    /// The machine has stopped, and the driver can exit.
    Over,
}

/// Read-only data that the driver supplies with each event.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The replicated state as applied on this node.
    pub state: &'a State,
    /// GTID sets known from probes: the old primary's last set when the recovery began, and the voters' GTID
    /// watermarks for the other servers, which keep arriving until the decision of a failover. A switchover
    /// uses those that are known when it begins.
    pub known: &'a DecisionInputs,
    /// The id of this node.
    pub node: u64,
    /// The voters that were asked to fence the old primary.
    pub fencers: &'a BTreeSet<u64>,
    /// Monotonic milliseconds.
    pub now_ms: u64,
}

/// A step that has started and not ended.
#[derive(Debug, Clone, PartialEq)]
struct RunningStep {
    step: Step,
    purpose: StepPurpose,
    /// Further actions for the same server and purpose, each with its timeout in milliseconds.
    remaining_actions: Vec<(Action, u64)>,
}

/// The reason for running a step, which selects the handler of its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StepPurpose {
    Clear,
    Revoke,
    Fence,
    Read,
    StopCoPrimary,
    KillWriters,
    CheckFence,
    Junction,
    Drain,
    RecheckCandidate,
    ReadProgress,
    StopLatecomer,
    CatchUp,
    EndIncomplete,
    Acker,
    SemiSyncSource,
    Detach,
    Writable,
    Verify,
    ReleaseTestWrite,
    Promote,
    MakeCandidateReadOnly,
    ReturnAcker,
    Repoint,
    RemoveOldChannel,
    Undo,
    UnfenceOldPrimary,
}

/// The state of one recovery on the node that executes it. All times are monotonic milliseconds.
#[derive(Debug, Clone)]
pub struct PromotionMachine {
    recovery: Recovery,
    policy: Policy,
    stage: Stage,
    /// When the current stage was entered. The stage's deadlines count from here.
    stage_entered_ms: u64,
    /// When this machine was created. Step records are timed from here.
    started_ms: u64,
    /// The recovery was taken over from an earlier leader.
    resumed: bool,
    next_id: StepId,
    // The model checker's fingerprint (`tests/model/fingerprint.rs`) expects `inputs` right after `running`.
    running: BTreeMap<StepId, RunningStep>,
    /// GTID sets and facts from which the candidate is chosen.
    inputs: DecisionInputs,
    /// The latest result of each node's attempt to fence the old primary in a failover.
    fence_results: BTreeMap<u64, StepEnd>,
    fences: FenceTracker,
    decision: Option<Decision>,
    setbacks: Setbacks,
    /// When this machine chose the first candidate, or adopted an earlier leader's choice.
    decided_ms: u64,
    /// The replicas on which an operator may have stopped the applier or set `offline_mode`.
    keeps_manual_state: BTreeSet<ServerId>,
    /// Members that may have been stopped or pointed elsewhere, and that a rollback must restore.
    touched: BTreeSet<ServerId>,
    /// Members that the recovery cannot use or could not repoint, each with the reason.
    left_behind: BTreeMap<ServerId, String>,

    // Each stage's own state. It outlives the stage, because steps can end late, `TakeBack` enters stages
    // again, and a rollback must know what was done.
    clear: ClearState,
    revoke: RevokeState,
    switchover: SwitchoverState,
    drain: DrainState,
    incomplete: IncompleteTransactions,
    ackers: AckersState,
    commit: CommitState,
    repoint: RepointState,
    undo: UndoState,
}

impl PromotionMachine {
    /// Creates the machine for a recovery whose start has been committed.
    pub fn new(recovery: Recovery, mut policy: Policy, now_ms: u64) -> Self {
        if recovery.commits_were_stalled() {
            policy.revoke_deadline_ms = policy.revoke_deadline_ms.max(stalled::FENCE_MIN_MS);
        }
        let decision = recovery.decision.clone();
        let commit = CommitState::new(recovery.phase);
        Self {
            recovery,
            policy,
            stage: Stage::New,
            stage_entered_ms: now_ms,
            started_ms: now_ms,
            resumed: false,
            next_id: 0,
            running: BTreeMap::new(),
            inputs: DecisionInputs::default(),
            fence_results: BTreeMap::new(),
            fences: FenceTracker::default(),
            decision,
            setbacks: Setbacks::default(),
            decided_ms: now_ms,
            keeps_manual_state: BTreeSet::new(),
            touched: BTreeSet::new(),
            left_behind: BTreeMap::new(),
            clear: ClearState::default(),
            revoke: RevokeState::default(),
            switchover: SwitchoverState::default(),
            drain: DrainState::default(),
            incomplete: IncompleteTransactions::default(),
            ackers: AckersState::default(),
            commit,
            repoint: RepointState::default(),
            undo: UndoState::default(),
        }
    }

    /// Returns the id of the recovery.
    pub fn id(&self) -> u64 {
        self.recovery.id
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Returns this machine's copy of the recovery. It may lag behind the replicated state.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    fn is_switchover(&self) -> bool {
        self.recovery.kind == RecoveryKind::Switchover
    }

    /// Returns whether the new primary stays read-only, because an operator has made the old one so, or because it
    /// cannot commit before that has been repointed.
    fn stays_read_only(&self, context: &Context<'_>) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let is_requested = cluster.is_some_and(Cluster::is_read_only_by_request)
            && !is_injected(Mutant::ReadOnlyRequestIgnored);
        is_requested || self.decision.as_ref().is_some_and(Decision::lacks_ackers)
    }

    fn run(&mut self, purpose: StepPurpose, target: Target, action: Action, deadline_ms: u64) -> Effect {
        self.run_in_order(purpose, target, vec![(action, deadline_ms)])
    }

    /// Runs actions on one server in order. Only the result of the last action is handled, or that of the
    /// first failure, which drops the rest.
    fn run_in_order(
        &mut self,
        purpose: StepPurpose,
        target: Target,
        mut actions: Vec<(Action, u64)>,
    ) -> Effect {
        let id = self.next_id;
        self.next_id += 1;
        let (action, deadline_ms) = actions.remove(0);
        let action = match self.by_position() {
            Some(found) => found.translate(action),
            None => action,
        };
        let keeps_manual_state = self.keeps_manual_state.contains(&target.server);
        let is_failover = self.recovery.kind != RecoveryKind::Switchover;
        let step = Step { keeps_manual_state, is_failover, ..Step::new(target, action) };
        self.running.insert(id, RunningStep { step: step.clone(), purpose, remaining_actions: actions });
        Effect::Run { id, step, deadline_ms }
    }

    fn is_running(&self, purpose: StepPurpose) -> bool {
        self.running.values().any(|r| r.purpose == purpose)
    }

    fn enter(&mut self, stage: Stage, now_ms: u64) {
        assert!(
            stage > self.stage || stage == Stage::Undo,
            "a recovery must not move backwards from {:?} to {stage:?}",
            self.stage
        );
        self.stage = stage;
        self.stage_entered_ms = now_ms;
    }

    /// Returns to an earlier stage. Only allowed while the candidate is known to have taken no writes, or keeps its role.
    fn return_to_stage(&mut self, stage: Stage, now_ms: u64) {
        assert!(
            (Stage::Ackers..=Stage::Verify).contains(&self.stage),
            "a recovery must not return from {:?} to {stage:?}",
            self.stage
        );
        (self.stage, self.stage_entered_ms, self.commit.failed_attempts) = (stage, now_ms, 0);
    }

    fn step_record(&self, context: &Context<'_>, step: &Step, end: &StepEnd, began_ms: u64) -> StepRecord {
        StepRecord {
            step: step.action.name().into(),
            server: step.target.address.to_string(),
            node: context.node,
            result: Some(end.into()),
            outcome: end.to_string().chars().take(300).collect(),
            at_ms: began_ms.saturating_sub(self.started_ms),
            took_ms: context.now_ms.saturating_sub(began_ms),
        }
    }
}

#[cfg(test)]
mod tests;
