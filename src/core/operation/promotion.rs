//! The state machine of a failover or switchover. It does no I/O: the driver feeds it [`Event`]s and the
//! monotonic time, and carries out the [`Effect`]s that it returns.
//!
//! ```text
//!                 ┌─► Revoke (failover) ──┐
//! New ─► [Clear] ─┤                       ├─► Decide ─► Drain ─► [Ackers] ─┐
//!                 └─► Fence (switchover) ─┘               ▲                │
//!                         TakeBack: read-only again,      │                │
//!                         and nothing was written there   │                │
//!                      ┌──────────┬───────────┬───────────┘                │
//!                ┌─► Commit ─► Writable ─► [Verify] ─► Publish ─► Repoint ─┼─► Finish ─► Over
//!                └─────────────────────────────────────────────────────────┘
//! ```

mod ackers;
mod advance;
mod catch_up;
mod drain;
mod fences;
mod opening;
mod pause;
mod stages;
mod stalled;
mod undo;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    core::{
        operation::promotion::fences::Fences,
        plan::choose::Sets,
        replicated::{
            Change, Outcome,
            recovery::{Decision, Ending, Kind, Phase, Recovery, StepRecord},
            state::State,
        },
        step::{Action, Step, StepEnd},
        structure::Target,
    },
    model::{policy::Policy, server::ServerId},
};

/// Where a recovery stands in the process that executes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Not begun.
    New,
    /// A successor makes sure that its predecessors' sessions are gone.
    Clear,
    /// Receivers are being stopped; every node attempts the fence.
    Revoke,
    /// Switchover: the old primary is made read-only while the ackers still acknowledge.
    Fence,
    /// The decision is being committed.
    Decide,
    /// The candidate applies what it received.
    Drain,
    /// Ackers are pointed at the candidate, its semi-sync source is switched on.
    Ackers,
    /// Intent and detachment.
    Commit,
    /// The candidate is made writable.
    Writable,
    /// A write proves it.
    Verify,
    /// The cluster's record changes hands.
    Publish,
    /// The others are re-pointed.
    Repoint,
    /// What was done is undone.
    Undo,
    /// The end is being committed.
    Finish,
    /// Over.
    Over,
}

/// Names a running step among the machine's own.
pub type StepId = u32;

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The driver begins, or resumes a predecessor's recovery.
    Begin {
        /// Resumed: predecessors may have left sessions and half-done steps.
        resumed: bool,
    },
    /// A step ended.
    StepEnded {
        /// Which.
        id: StepId,
        /// How.
        end: StepEnd,
        /// When it began, monotonic milliseconds.
        began_ms: u64,
    },
    /// A node's attempt to fence the old primary ended (`None`: the node gave no answer).
    FenceEnded {
        /// Which node.
        node: u64,
        /// How.
        end: StepEnd,
    },
    /// The command proposed last ended: committed with this outcome.
    Committed {
        /// Its outcome.
        outcome: Outcome,
    },
    /// The old primary answers: before anything was promoted the group has lost faith in the failure; in an undo it can
    /// be opened now.
    PrimaryAnswers {
        /// What was seen.
        how: String,
    },
    /// It may not go on: a successor found no fresh evidence, or an operator withdrew it. Past the point of no return
    /// this changes nothing.
    Cancel {
        /// Why.
        why: String,
    },
    /// Nothing but time passed.
    Tick,
}

/// What the driver is to do. Effects of one event may run in parallel.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Run a step on this node.
    Run {
        /// Its name.
        id: StepId,
        /// The step.
        step: Step,
        /// Client-side bound, milliseconds.
        deadline_ms: u64,
    },
    /// Every node, this one included, attempts this step; each end comes back as `FenceEnded`.
    FenceEverywhere {
        /// The step.
        step: Step,
        /// Bound, milliseconds.
        deadline_ms: u64,
    },
    /// Commit a command in this node's term.
    Propose(Change),
    /// Record steps, off the critical path.
    Record(Vec<StepRecord>),
    /// Nothing is left to do.
    Over,
}

/// What the machine may look at.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The replicated state as applied here.
    pub state: &'a State,
    /// Sets known from observation: the old primary's last, as of the beginning, and what all voters remember of the others,
    /// as of the decision.
    pub known: &'a Sets,
    /// This node.
    pub node: u64,
    /// Voters that were asked to fence.
    pub fencers: &'a BTreeSet<u64>,
    /// Monotonic milliseconds.
    pub now_ms: u64,
}

/// A step under way.
#[derive(Debug, Clone, PartialEq)]
struct Running {
    step: Step,
    purpose: Purpose,
    /// Actions that follow on the same server for the same purpose, each with its deadline.
    then: Vec<(Action, u64)>,
}

/// Why a step runs: what its end means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Clear,
    Revoke,
    Fence,
    Read,
    KillWriters,
    Drain,
    CatchUp,
    Acker,
    SemiSyncSource,
    Detach,
    Writable,
    Verify,
    Close,
    Repoint,
    Forget,
    Undo,
    Reopen,
}

/// One recovery in the hands of one process.
#[derive(Debug, Clone)]
pub struct Machine {
    recovery: Recovery,
    policy: Policy,
    stage: Stage,
    /// Stage begun, monotonic milliseconds.
    since_ms: u64,
    /// When the first receiver's stop ended beyond the deadline of revocation.
    late_stop_ms: Option<u64>,
    began_ms: u64,
    resumed: bool,
    next_id: StepId,
    running: BTreeMap<StepId, Running>,
    /// Steps of the present stage that must end before it does.
    sets: Sets,
    fence_ends: BTreeMap<u64, StepEnd>,
    /// The fence must disconnect the old primary's clients before the receivers are stopped.
    awaits_cut_off: bool,
    /// What may still happen to the old primary.
    fences: Fences,
    /// When it is fenced once more, where the opening takes so long.
    fence_again_ms: u64,
    decision: Option<Decision>,
    /// The next candidate, while the decision on it is being committed, and why the present one is passed over.
    next: Option<(Decision, String)>,
    /// How far the candidate has fetched what a donor holds.
    catch_up: catch_up::Progress,
    /// When a drain that was refused is tried again.
    drain_again_ms: Option<u64>,
    /// When those who were found held off are asked again.
    others_again_ms: u64,
    /// What a candidate that is waited for said last.
    said: Option<String>,
    /// Since when a switchover holds writes up.
    paused_ms: Option<u64>,
    /// When the receivers had been stopped and the sets were judged, monotonic milliseconds.
    decided_ms: u64,
    intent_committed: bool,
    detached: bool,
    ackers_done: u32,
    semi_sync_source_on: bool,
    /// It was told to be on.
    source_side_touched: bool,
    /// Whether the candidate has no channel from the old primary left.
    forgotten: bool,
    /// How often the present stage of the opening was tried.
    tries: u32,
    /// When it is tried again.
    try_again_ms: Option<u64>,
    /// Why the candidate is being closed again.
    taking_back: Option<String>,
    /// Closed again, it held what clients had written there.
    was_written_to: bool,
    kill_tried: bool,
    /// Members whose receiver was or may have been stopped, or who were or may have been pointed elsewhere.
    touched: BTreeSet<ServerId>,
    /// Candidates that were detached, and closed again.
    moved: BTreeSet<ServerId>,
    repointed: BTreeSet<ServerId>,
    left_behind: BTreeMap<ServerId, String>,
    /// Cancelled while predecessors' sessions were still being cleared: undone once they are.
    cancel_pending: Option<String>,
    /// Why it is being undone, and what could not be.
    cancel: Option<String>,
    undo_committed: bool,
    unfinished: BTreeMap<ServerId, undo::Unfinished>,
    ending: Option<(Ending, String)>,
    not_undone: Vec<String>,
}

impl Machine {
    /// A machine for a committed recovery.
    pub fn new(recovery: Recovery, mut policy: Policy, now_ms: u64) -> Self {
        if stalled::commits_were_stalled(&recovery) {
            policy.revoke_deadline_ms = policy.revoke_deadline_ms.max(stalled::FENCE_MIN_MS);
        }
        let decision = recovery.decision.clone();
        let intent_committed = matches!(recovery.phase, Phase::Intent | Phase::Published);
        Self {
            recovery,
            policy,
            stage: Stage::New,
            since_ms: now_ms,
            late_stop_ms: None,
            began_ms: now_ms,
            resumed: false,
            next_id: 0,
            running: BTreeMap::new(),
            sets: Sets::default(),
            fence_ends: BTreeMap::new(),
            awaits_cut_off: false,
            fences: Fences::default(),
            fence_again_ms: 0,
            decision,
            next: None,
            catch_up: catch_up::Progress::default(),
            drain_again_ms: None,
            others_again_ms: 0,
            said: None,
            paused_ms: None,
            decided_ms: now_ms,
            intent_committed,
            detached: false,
            ackers_done: 0,
            semi_sync_source_on: false,
            source_side_touched: false,
            forgotten: false,
            tries: 0,
            try_again_ms: None,
            taking_back: None,
            was_written_to: false,
            kill_tried: false,
            touched: BTreeSet::new(),
            moved: BTreeSet::new(),
            repointed: BTreeSet::new(),
            left_behind: BTreeMap::new(),
            cancel_pending: None,
            cancel: None,
            undo_committed: false,
            unfinished: BTreeMap::new(),
            ending: None,
            not_undone: Vec::new(),
        }
    }

    /// Its id.
    pub fn id(&self) -> u64 {
        self.recovery.id
    }

    /// Where it stands.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// The recovery it works on, as it was when this process took it.
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    fn is_switchover(&self) -> bool {
        self.recovery.kind == Kind::Switchover
    }

    fn run(&mut self, purpose: Purpose, target: Target, action: Action, deadline_ms: u64) -> Effect {
        self.run_each(purpose, target, vec![(action, deadline_ms)])
    }

    /// Runs actions on one server one after the other. Only the end of the last one is handled, or a failure that stops them.
    fn run_each(&mut self, purpose: Purpose, target: Target, mut actions: Vec<(Action, u64)>) -> Effect {
        let id = self.next_id;
        self.next_id += 1;
        let (action, deadline_ms) = actions.remove(0);
        let step = Step::new(target, action);
        self.running.insert(id, Running { step: step.clone(), purpose, then: actions });
        Effect::Run { id, step, deadline_ms }
    }

    fn waiting_for(&self, purpose: Purpose) -> bool {
        self.running.values().any(|r| r.purpose == purpose)
    }

    fn enter(&mut self, stage: Stage, now_ms: u64) {
        assert!(
            stage > self.stage || stage == Stage::Undo,
            "a recovery goes forward: {:?} to {stage:?}",
            self.stage
        );
        self.stage = stage;
        self.since_ms = now_ms;
    }

    /// Where the candidate was seen closed again.
    fn back_to(&mut self, stage: Stage, now_ms: u64) {
        assert!((Stage::Commit..=Stage::Verify).contains(&self.stage), "{:?} back to {stage:?}", self.stage);
        (self.stage, self.since_ms, self.tries) = (stage, now_ms, 0);
    }

    fn record(&self, context: &Context<'_>, step: &Step, end: &StepEnd, began_ms: u64) -> StepRecord {
        StepRecord {
            step: step.action.name().into(),
            server: step.target.address.to_string(),
            node: context.node,
            outcome: end.to_string().chars().take(300).collect(),
            at_ms: began_ms.saturating_sub(self.began_ms),
            took_ms: context.now_ms.saturating_sub(began_ms),
        }
    }
}

#[cfg(test)]
mod tests;
