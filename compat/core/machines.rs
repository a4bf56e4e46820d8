//! The released functions and state machines that return a released message, as wrappers of the living ones.

use std::fmt;

use living::{
    operation::{
        promotion::{self, Context, Event, Interrupted, Stage},
        reseed,
        sequence::{self, ActionResult, SequenceContext, canary, job, rejoin::Rejoin},
    },
    plan::{
        placement,
        preview::{self, PreviewRequest},
        reseed::Readings,
    },
    reconcile::{self, ClusterView, GroupView, Memory},
    released::{Change, Effect, Intent, ReseedAction, SequenceAction, Step},
    replicated::{Decision, Job, Recovery, State, reseed::Reseed},
    structure::{CanaryCheck, Cluster},
};
use quorate_model::{policy::Policy, server::ClusterId};

fn converted<T: Into<U>, U>(items: Vec<T>) -> Vec<U> {
    items.into_iter().map(Into::into).collect()
}

/// The state machine of one failover or switchover.
#[derive(Clone)]
pub struct PromotionMachine {
    living: promotion::PromotionMachine,
}

impl PromotionMachine {
    pub fn new(recovery: Recovery, policy: Policy, now_ms: u64) -> Self {
        Self { living: promotion::PromotionMachine::new(recovery, policy, now_ms) }
    }

    pub fn id(&self) -> u64 {
        self.living.id()
    }

    pub fn stage(&self) -> Stage {
        self.living.stage()
    }

    pub fn recovery(&self) -> &Recovery {
        self.living.recovery()
    }

    pub fn advance(&mut self, event: Event, context: &Context<'_>) -> Vec<Effect> {
        converted(self.living.advance(event, context))
    }

    pub fn exclude_stall(&mut self, stall_ms: u64, now_ms: u64) {
        self.living.exclude_stall(stall_ms, now_ms);
    }

    pub fn repeats(&mut self, work: Interrupted, started_in: Stage, context: &Context<'_>) -> bool {
        self.living.repeats(work, started_in, context)
    }
}

impl fmt::Debug for PromotionMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.living.fmt(f)
    }
}

/// The state machine of one reseed.
#[derive(Debug, Default)]
pub struct ReseedMachine {
    living: reseed::ReseedMachine,
}

impl ReseedMachine {
    pub fn next(&mut self, state: &State, reseed: &Reseed, readings: &Readings, now_ms: u64) -> ReseedAction {
        self.living.next(state, reseed, readings, now_ms).into()
    }

    pub fn on_result(&mut self, result: Result<(), String>) {
        self.living.on_result(result);
    }
}

/// The steps of a change other than a promotion.
pub trait Sequence: Send {
    /// Returns the next action, given the result of the last one.
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<SequenceAction, String>;
}

impl Sequence for Rejoin {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<SequenceAction, String> {
        sequence::Sequence::next(self, last, context).map(Into::into)
    }
}

struct LivingSequence(Box<dyn sequence::Sequence>);

impl Sequence for LivingSequence {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<SequenceAction, String> {
        self.0.next(last, context).map(Into::into)
    }
}

pub fn restart(cluster: ClusterId, check: CanaryCheck) -> impl Sequence {
    LivingSequence(Box::new(canary::restart(cluster, check)))
}

pub fn settle(cluster: ClusterId, check: CanaryCheck) -> impl Sequence {
    LivingSequence(Box::new(canary::settle(cluster, check)))
}

pub fn sequence_for(
    state: &State,
    job: &Job,
    is_rollback: bool,
    operation: u64,
) -> Result<Box<dyn Sequence>, String> {
    Ok(Box::new(LivingSequence(job::sequence_for(state, job, is_rollback, operation)?)))
}

pub fn left_behind(state: &State) -> Vec<Change> {
    converted(placement::left_behind(state))
}

pub fn left_behind_in(state: &State, cluster: &ClusterId) -> Vec<Change> {
    converted(placement::left_behind_in(state, cluster))
}

pub fn stages(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    decision: &Decision,
) -> Vec<(String, Vec<Step>)> {
    let stages = preview::stages(state, cluster, request, decision);
    stages.into_iter().map(|(title, steps)| (title, converted(steps))).collect()
}

pub fn reconcile_cluster(state: &State, view: &ClusterView<'_>, memory: &mut Memory) -> Vec<Intent> {
    converted(reconcile::reconcile(state, view, memory))
}

pub fn reconcile_group(state: &State, view: &GroupView<'_>, memory: &mut Memory) -> Vec<Intent> {
    converted(reconcile::reconcile_group(state, view, memory))
}

pub fn reconcile_write_probe(state: &State, view: &ClusterView<'_>, memory: &mut Memory) -> Vec<Intent> {
    converted(reconcile::reconcile_write_probe(state, view, memory))
}
