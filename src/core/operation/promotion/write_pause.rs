//! The write pause of a switchover. It starts when the old primary is told to become read-only, and
//! `switchover_pause_ms` limits everything from then to the point of no return. A switchover that is not
//! ready in time is rolled back, so that writes resume on the old primary.

use crate::operation::promotion::{Context, Effect, PromotionMachine, Stage};

/// The shortest timeout that a step gets. With less, it could time out before it is even sent.
const MIN_STEP_TIMEOUT_MS: u64 = 50;

impl PromotionMachine {
    /// Returns how long writes have been paused, or `None` if they are not.
    fn paused_for(&self, context: &Context<'_>) -> Option<u64> {
        self.switchover.paused_since_ms.map(|since| context.now_ms.saturating_sub(since))
    }

    /// Limits a step's timeout to what remains of the write pause, if there is one.
    pub(super) fn cap_to_write_pause(&self, deadline_ms: u64, context: &Context<'_>) -> u64 {
        let left =
            self.paused_for(context).map(|for_ms| self.policy.switchover_pause_ms.saturating_sub(for_ms));
        left.map_or(deadline_ms, |left| deadline_ms.min(left.max(MIN_STEP_TIMEOUT_MS)))
    }

    /// Returns whether a switchover has used up its write pause.
    pub(super) fn write_pause_expired(&self, context: &Context<'_>) -> bool {
        self.paused_for(context).is_some_and(|for_ms| for_ms >= self.policy.switchover_pause_ms)
    }

    /// Rolls a switchover back if its write pause has expired. The `Fence` stage is exempt, because its step
    /// has a timeout on the server.
    pub(super) fn undo_if_write_pause_expired(&mut self, context: &Context<'_>) -> Option<Vec<Effect>> {
        let is_limited = self.stage > Stage::Fence && self.stage < Stage::Commit;
        let for_ms = self
            .paused_for(context)
            .filter(|for_ms| is_limited && *for_ms >= self.policy.switchover_pause_ms)?;
        let candidate = self.current_decision().candidate;
        let obstacle = match (self.stage, self.inputs.held_off.get(&candidate.server)) {
            (Stage::Drain, Some(why)) => format!("{} cannot be made writable: {why}", candidate.address),
            (Stage::Drain, None) => {
                format!("{} has not applied all of the primary's transactions", candidate.address)
            }
            _ => self.describe_missing_ackers(&candidate.address),
        };
        Some(self.start_undo(
            format!("writes were paused for {for_ms} ms (limit: switchover_pause_ms), and {obstacle}"),
            context,
        ))
    }
}
