//! The direct promotion, which a failover uses if the candidate has nothing left to apply. It needs two round
//! trips from the choice to a verified primary:
//!
//! 1. The decision and the intent are committed together. The reading that followed the stop of the
//!    candidate's receiver replaces the `Drain` step.
//! 2. One step detaches the candidate, makes it writable and writes the test row.
//!
//! The second must wait for the first. A candidate that was detached before its decision is in the log would
//! look like a server without a source to the next leader, which could then neither promote nor restore it.
//! The log gets the same entries as with separate steps, so any leader can resume the recovery.

use crate::mutant::{Mutant, is_injected};
use crate::{
    operation::promotion::{
        Context, Effect, PromotionMachine, Stage, StepPurpose, make_writable::DETACH_TIMEOUT_MS,
    },
    plan::applied::{DRAINED_READING_MS, is_drained},
    replicated::{Change, recovery::Decision},
    step::{Action, StepEnd},
};
use quorate_model::facts::ServerFacts;

/// The progress of a direct promotion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum DirectPromotion {
    /// The recovery uses separate steps.
    #[default]
    Unused,
    /// Neither the decision nor the intent is committed yet.
    AwaitingDecision,
    AwaitingIntent,
    /// The step's outcome is unknown, so the candidate may be writable while the separate steps follow.
    OutcomeUnknown,
}

impl PromotionMachine {
    /// Returns whether the reading after the candidate's stop proves all that `Drain` would, and no other
    /// stage is needed before `Commit`.
    pub(super) fn may_promote_directly(&self, decision: &Decision, context: &Context<'_>) -> bool {
        let candidate = &decision.candidate.server;
        let is_ready = |facts: &ServerFacts| {
            is_drained(facts)
                && facts.executed.contains(&decision.must_hold)
                && facts.channel(&decision.channel).is_some_and(|channel| channel.applier_running)
        };
        self.stage == Stage::Revoke
            && (self.recovery.semi_sync.is_none() && decision.semi_sync_acks.is_none()
                || is_injected(Mutant::DirectWithSemiSync))
            && !self.stays_read_only(context)
            && decision.catch_up().is_none()
            && decision.special.by_position.is_none()
            && context.now_ms.saturating_sub(self.stage_entered_ms) <= DRAINED_READING_MS
            && !self.incomplete.was_seen_on(candidate)
            && !self.inputs.held_off.contains_key(candidate)
            && self.inputs.facts.get(candidate).is_some_and(is_ready)
    }

    /// Proposes the intent right behind `decide`. The log refuses the intent unless it has accepted the decision.
    pub(super) fn start_direct_promotion(&mut self, decide: Change, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Commit, context.now_ms);
        self.commit.direct = DirectPromotion::AwaitingDecision;
        vec![Effect::Propose(decide), Effect::Propose(Change::RecordIntent { recovery: self.recovery.id })]
    }

    /// Starts the one step, now that the intent is committed.
    pub(super) fn promote_directly(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Writable, context.now_ms);
        (self.commit.direct, self.commit.intent_committed) = (DirectPromotion::Unused, true);
        let Decision { candidate, channel, must_hold, .. } = self.current_decision();
        self.touched.insert(candidate.server.clone());
        let test_row =
            self.policy.verify_by_write.then(|| (self.recovery.id.to_string(), self.recovery.epoch + 1));
        let action = Action::Promote { channel, must_hold, test_row };
        vec![self.run(StepPurpose::Promote, candidate, action, DETACH_TIMEOUT_MS)]
    }

    /// Publishes the candidate, or continues with the separate steps, which retry and can take the promotion
    /// back.
    pub(super) fn on_direct_promotion_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if end.is_done() {
            return self.on_verify_ended(end, context);
        }
        if !matches!(end, StepEnd::Refused { .. }) {
            self.commit.direct = DirectPromotion::OutcomeUnknown;
        }
        self.return_to_stage(Stage::Commit, context.now_ms);
        vec![self.detach_step()]
    }
}
