//! Ends a recovery whose candidate stopped responding after the point of no return.
//!
//! The ackers already replicate from that candidate. Left there, they would not count as replicas of the
//! recorded primary, so the next failover could neither confirm the failure nor promote one of them. They are
//! therefore pointed back, unless one of them may have acknowledged a write of the candidate. In that case the
//! old primary lacks a confirmed write, and must not get its ackers back.

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, StepPurpose, stages::SHORT_TIMEOUT_MS},
    replicated::recovery::{Ending, Revoked},
    step::{Action, Step, StepEnd},
};

/// The state of a recovery that is about to fail.
#[derive(Debug, Clone)]
pub(super) struct Abandonment {
    why: String,
    /// Whether an acker has a write of the candidate, or could not be read.
    may_have_acknowledged: bool,
}

impl PromotionMachine {
    /// Stops the ackers' receivers, so that the readings show all that they will ever acknowledge.
    pub(super) fn abandon_candidate(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        let ackers = self.current_decision().ackers;
        if ackers.is_empty() {
            return self.finish(Ending::Failed, why, context);
        }
        self.running.retain(|_, running| running.purpose != StepPurpose::Acker);
        self.commit.abandonment = Some(Abandonment { why, may_have_acknowledged: false });
        let stop = |Revoked { target, channel }| {
            self.run(StepPurpose::ReturnAcker, target, Action::StopReceiver { channel }, SHORT_TIMEOUT_MS)
        };
        ackers.into_iter().map(stop).collect()
    }

    pub(super) fn on_acker_return_ended(
        &mut self,
        step: &Step,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let (decision, is_waiting) = (self.current_decision(), self.is_running(StepPurpose::ReturnAcker));
        let Some(abandonment) = &mut self.commit.abandonment else { return Vec::new() };
        let was_stop = matches!(step.action, Action::StopReceiver { .. });
        if was_stop {
            let written = end
                .facts()
                .map(|facts| facts.executed_or_received().written_by(&decision.candidate.identity));
            abandonment.may_have_acknowledged |=
                written.is_none_or(|written| !decision.must_hold.contains(&written));
        } else if !end.is_done() {
            abandonment.why += &format!("; not rolled back: {step} {end}");
        }
        if is_waiting {
            return Vec::new();
        }
        let Abandonment { why, may_have_acknowledged } = abandonment.clone();
        if !was_stop {
            return self.finish(Ending::Failed, why, context);
        }
        let resume = |Revoked { target, channel }| {
            let options = self.original_source(&target.server, context);
            let action = match may_have_acknowledged {
                true => Action::StartReceiver { channel },
                false => Action::Point { channel, options, semi_sync_replica: None, wait: false },
            };
            self.run(StepPurpose::ReturnAcker, target, action, SHORT_TIMEOUT_MS)
        };
        decision.ackers.into_iter().map(resume).collect()
    }
}
