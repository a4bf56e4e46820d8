//! Applies the commands of `replicated::loss`.

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{
        State, StepRecord,
        loss::{COMPARE_STEP, FenceReading, Finding, LossVerdict},
        recovery::StepResult,
    },
};
use quorate_model::server::Flavor;

impl State {
    /// Keeps the earliest reading, because the kills of one node's fence commit transactions that another then sees.
    pub(super) fn record_fence(&mut self, id: u64, reading: &FenceReading) -> Result<Applied, Refusal> {
        self.recoveries.get(&id).ok_or_else(|| unknown("recovery", &id.to_string()))?;
        let kept = &mut self.recovery_notes.entry(id).or_default().fence;
        let is_later = |kept: &FenceReading| match reading.written.flavor() {
            Flavor::MySql => reading.written.contains(&kept.written),
            Flavor::MariaDb => kept.written == reading.written && reading.committed.contains(&kept.committed),
        };
        if !kept.as_ref().is_some_and(is_later) {
            *kept = Some(reading.clone());
        }
        Ok(Applied::default())
    }

    pub(super) fn record_watch(&mut self, id: u64, wall_ms: [u64; 2]) -> Result<Applied, Refusal> {
        self.recoveries.get(&id).ok_or_else(|| unknown("recovery", &id.to_string()))?;
        self.recovery_notes.entry(id).or_default().watched_wall_ms = Some(wall_ms);
        Ok(Applied::default())
    }

    /// Records the verdict, and a step that describes it. The first one stands, because a later one may follow a rebuild.
    pub(super) fn record_comparison(
        &mut self,
        context: &Context<'_>,
        id: u64,
        finding: &Finding,
    ) -> Result<Applied, Refusal> {
        let recovery = self.recoveries.get_mut(&id).ok_or_else(|| unknown("recovery", &id.to_string()))?;
        let Some(decision) = recovery.decision.as_ref().filter(|_| recovery.loss_verdict.is_none()) else {
            return Ok(Applied::default());
        };
        let is_known = !decision.lost.is_empty() && !recovery.relies_on_semi_sync();
        let (verdict, outcome, missing) = match finding {
            // The old primary no longer shows all that it has had.
            _ if decision.special.is_history_rewritten => return Ok(Applied::default()),
            Finding::Nothing | Finding::NothingProven if is_known => return Ok(Applied::default()),
            Finding::Nothing => {
                (LossVerdict::NoneLost, "done: the new primary has all its transactions".to_owned(), None)
            }
            Finding::NothingProven if recovery.loss_doubt().is_none() && recovery.relies_on_semi_sync() => {
                return Ok(Applied::default());
            }
            Finding::NothingProven => {
                let outcome = "unknown: it has nothing more, but it does not sync every commit, or it has been restored";
                (LossVerdict::Unknown, outcome.to_owned(), None)
            }
            Finding::Unconfirmed(set) => (
                LossVerdict::NoneLost,
                format!("done: it alone has {set}, which no client saw commit"),
                Some(set),
            ),
            Finding::MayBeConfirmed(set) if recovery.relies_on_semi_sync() => (
                LossVerdict::Unknown,
                format!("unknown: it alone has {set}, which clients may have seen commit"),
                Some(set),
            ),
            Finding::MayBeConfirmed(set) => {
                (LossVerdict::Lost, format!("failed: it alone has {set}"), Some(set))
            }
        };
        recovery.loss_verdict = Some(verdict);
        let result = match verdict {
            LossVerdict::NoneLost => StepResult::Done,
            LossVerdict::Lost => StepResult::Failed,
            LossVerdict::Unknown => StepResult::Unknown,
        };
        recovery.steps.push(StepRecord {
            step: COMPARE_STEP.to_owned(),
            server: recovery.old_primary.address.to_string(),
            node: context.command.node,
            outcome,
            // Log time stands still while the group is down.
            at_ms: context.command.wall_ms.saturating_sub(recovery.started_wall_ms),
            took_ms: 0,
            result: Some(result),
        });
        if missing.is_some_and(|set| set.flavor() == recovery.old_primary.identity.flavor) {
            self.recovery_notes.entry(id).or_default().missing = missing.cloned();
        }
        Ok(Applied::default())
    }
}
