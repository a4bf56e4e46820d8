//! Verifies that the old primary of a switchover accepts no writes behind its fence.
//!
//! MariaDB's `read_only` does not stop accounts with READ ONLY ADMIN, so the old primary is read twice more. If it
//! has advanced before the point of no return, the switchover is rolled back. If it has advanced afterwards, the
//! transactions are recorded as lost, its clients are disconnected, and it is left for a rejoin task to quarantine.
//! MySQL's `super_read_only` stops every account.

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose, stages::SHORT_TIMEOUT_MS},
    replicated::Change,
    step::{Action, StepEnd},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};

/// The timeout of the reading during the write pause.
const CHECK_TIMEOUT_MS: u64 = 250;

impl PromotionMachine {
    /// Returns whether the old primary's fence lets privileged accounts through.
    pub(super) fn fence_can_leak(&self) -> bool {
        self.is_switchover() && self.recovery.old_primary.identity.flavor == Flavor::MariaDb
    }

    pub(super) fn check_fence(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let (old, timeout_ms) =
            (self.recovery.old_primary.clone(), self.cap_to_write_pause(CHECK_TIMEOUT_MS, context));
        vec![self.run(StepPurpose::CheckFence, old, Action::ReadFacts, timeout_ms)]
    }

    /// Rolls back if the old primary has advanced. If it cannot be read, it may have died, so the promotion goes on.
    pub(super) fn on_fence_checked(&mut self, end: &StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Drain {
            return Vec::new();
        }
        match end.facts().and_then(|facts| self.written_behind_fence(facts)) {
            None => self.start_ackers(context),
            Some(late) => {
                let why = format!(
                    "{} accepted {late} although it was read-only, because an account with READ ONLY ADMIN writes \
                     to it. Revoke that privilege, or stop that client",
                    self.recovery.old_primary.address
                );
                self.start_undo(why, context)
            }
        }
    }

    /// Handles a reading of the old primary after the promotion. Returns `None` if it has written nothing new.
    pub(super) fn on_old_primary_read(&mut self, facts: &ServerFacts) -> Option<Vec<Effect>> {
        let late = self.written_behind_fence(facts)?;
        let old = self.recovery.old_primary.clone();
        self.decision.iter_mut().for_each(|decision| decision.lost.merge(&late));
        self.left_behind.insert(old.server.clone(), format!("it accepted {late} although it was read-only"));
        self.repoint.awaits_commit = true;
        Some(vec![
            Effect::Propose(Change::RecordLateWrites { recovery: self.recovery.id, late }),
            self.run(StepPurpose::Repoint, old, Action::Fence, SHORT_TIMEOUT_MS),
        ])
    }

    /// Returns the old primary's own transactions that the candidate is not known to have.
    fn written_behind_fence(&self, facts: &ServerFacts) -> Option<GtidSet> {
        let mut late =
            facts.executed.written_by(&facts.identity).subtract(&self.current_decision().must_hold);
        if let Some(applied) = &self.repoint.applied_at_detach {
            late = late.subtract(applied);
        }
        (!late.is_empty()).then_some(late)
    }
}
