//! The preconditions of the machine's effects, which debug builds check after every event. They restate the order of
//! the stages (P5) from the side of the servers and the log, independently of the handlers that keep it.

use crate::{
    CHECKS_INVARIANTS,
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose},
    replicated::{
        Change,
        recovery::{Ending, Phase},
    },
    step::{Action, Step},
};

impl PromotionMachine {
    /// Checks the effects of one event against the machine's state after that event.
    pub(super) fn check_effects(&self, effects: &[Effect], context: &Context<'_>) {
        if !CHECKS_INVARIANTS {
            return;
        }
        invariant!(
            self.decision.is_some() || !(Stage::Decide..=Stage::Repoint).contains(&self.stage),
            "the stage {:?} has no decision",
            self.stage
        );
        invariant!(
            self.stage != Stage::Undo || !self.commit.intent_committed,
            "a recovery is rolled back after its point of no return (P4)"
        );
        for effect in effects {
            match effect {
                Effect::Run { id, step, .. } => {
                    self.check_step(step, self.running.get(id).map(|running| running.purpose));
                }
                Effect::FenceEverywhere { step, .. } => invariant!(
                    step.target == self.recovery.old_primary && !self.is_switchover(),
                    "{step} is not the fence of a failed primary"
                ),
                Effect::Propose(change) => self.check_proposal(change, context),
                Effect::Record(_) | Effect::Over => {}
            }
        }
    }

    /// Checks a step. `purpose` is `None` if the same event has begun a rollback, which ignores the step's result.
    fn check_step(&self, step: &Step, purpose: Option<StepPurpose>) {
        let (server, stage) = (&step.target.server, self.stage);
        let is_old_primary = *server == self.recovery.old_primary.server;
        let Some(decision) = self.decision.as_ref().filter(|_| stage != Stage::Undo) else {
            return self.check_step_without_candidate(step, is_old_primary);
        };
        let is_candidate = *server == decision.candidate.server;
        match &step.action {
            Action::MakeWritable { must_hold } | Action::Promote { must_hold, .. } => {
                invariant!(
                    is_candidate && *must_hold == decision.must_hold,
                    "{step} does not carry out the decision (P6)"
                );
                invariant!(
                    stage == Stage::Writable && self.commit.intent_committed,
                    "{step} runs in the stage {stage:?}, or before the intent is committed (P5)"
                );
                invariant!(
                    self.commit.detached || purpose == Some(StepPurpose::Promote),
                    "{step} runs before the candidate is detached (P5)"
                );
                // An earlier leader has connected the ackers before it committed the intent.
                invariant!(
                    !decision.lacks_ackers()
                        && (decision.semi_sync_acks.is_none() || self.resumed || self.has_enough_ackers()),
                    "{step} runs before enough ackers are connected (P6)"
                );
            }
            Action::Detach { .. } | Action::VerifyWrite { .. } => invariant!(
                is_candidate && stage >= Stage::Commit,
                "{step} runs in the stage {stage:?}, or on a server other than the candidate (P5)"
            ),
            Action::Fence => invariant!(is_old_primary, "{step} fences a server other than the old primary"),
            Action::Unfence { .. } => invariant!(false, "{step} runs outside a rollback (P5)"),
            _ => {}
        }
        if purpose == Some(StepPurpose::Repoint) {
            invariant!(
                self.recovery.phase == Phase::Published && !is_candidate,
                "{step} repoints the new primary, or runs before it is published (P5)"
            );
            invariant!(
                decision.special.left_alone.iter().all(|(left_alone, _)| left_alone != server),
                "{step} runs on a replica that the decision leaves alone (P17)"
            );
        }
    }

    /// Checks a step before the decision or during the rollback.
    fn check_step_without_candidate(&self, step: &Step, is_old_primary: bool) {
        let is_allowed = match step.action {
            Action::ReadFacts | Action::KillPredecessors => true,
            // The rollback restores only the servers in `touched`.
            Action::StopReceiver { .. } => self.touched.contains(&step.target.server),
            Action::MakeReadOnly { .. } | Action::KillWriters => is_old_primary && self.is_switchover(),
            Action::Drain { .. } if self.stage == Stage::Fence => is_old_primary,
            Action::Unfence { .. } => is_old_primary && self.stage == Stage::Undo,
            Action::MakeWritable { .. } | Action::Promote { .. } | Action::Detach { .. } => false,
            _ => self.stage == Stage::Undo,
        };
        invariant!(is_allowed, "{step} runs in the stage {:?}, without a candidate (P14)", self.stage);
    }

    fn check_proposal(&self, change: &Change, context: &Context<'_>) {
        let (stage, commit) = (self.stage, &self.commit);
        invariant!(
            change.level() <= context.state.feature_level,
            "{} is proposed at feature level {}",
            change.name(),
            context.state.feature_level
        );
        let is_due = match change {
            Change::DecidePromotion { .. } => self.recovery.phase == Phase::Started,
            Change::NextCandidate { .. } => {
                stage == Stage::Drain && !commit.intent_committed && !self.is_switchover()
            }
            Change::RecordIntent { .. } => stage == Stage::Commit && !commit.intent_committed,
            Change::TakeBack { .. } => {
                (Stage::Commit..=Stage::Verify).contains(&stage) && !commit.clients_have_written
            }
            Change::Publish { .. } => commit.intent_committed && commit.take_back_reason.is_none(),
            Change::FinishRecovery { ending: Ending::Succeeded, .. } => {
                self.recovery.phase == Phase::Published && !self.is_running(StepPurpose::Repoint)
            }
            // A fence that takes effect after the rollback would leave the cluster without a writable primary.
            Change::FinishRecovery { ending: Ending::Cancelled, .. } => {
                self.undo.committed && !self.fences.may_take_effect()
            }
            _ => true,
        };
        invariant!(
            is_due,
            "{} is proposed too early or too late, in the stage {stage:?} (P4, P5)",
            change.name()
        );
    }
}
