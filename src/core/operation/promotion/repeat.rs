//! Decides whether work that failed while this node was stalled is repeated. A stall invalidates the permits
//! of running steps, so their failure says nothing about the server and is no reason to roll back.

use crate::operation::promotion::{Context, PromotionMachine, Stage, StepId};

/// Work that did not succeed, and during which this node stalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupted {
    Step(StepId),
    /// This node's own attempt to fence the old primary.
    Fence,
}

impl PromotionMachine {
    /// Notes that this node has just stalled. The wait for the fence starts again, and the wait for the
    /// receivers is extended. The stall does not count as write pause, because a rollback would now take about
    /// as long as finishing.
    pub fn exclude_stall(&mut self, stall_ms: u64, now_ms: u64) {
        if let Some(since_ms) = &mut self.switchover.paused_since_ms {
            *since_ms = since_ms.saturating_add(stall_ms).min(now_ms);
        }
        if self.stage == Stage::Revoke {
            self.revoke.last_stall_ms = Some(now_ms);
            let in_stage_ms = now_ms.saturating_sub(self.stage_entered_ms);
            self.revoke.excluded_ms = self.revoke.excluded_ms.saturating_add(stall_ms).min(in_stage_ms);
        }
    }

    /// Returns whether the driver must run `work` again instead of reporting its result. `started_in` is the
    /// stage that started it.
    pub fn repeats(&mut self, work: Interrupted, started_in: Stage, context: &Context<'_>) -> bool {
        let is_awaited = match work {
            Interrupted::Step(id) => self.running.contains_key(&id),
            // A second fence could not tell that the first one disconnected the waiting clients.
            Interrupted::Fence => self.stage == Stage::Revoke && !self.recovery.commits_were_stalled(),
        };
        // The steps of a later stage, such as a rollback, may already have overtaken this one.
        if !is_awaited || self.stage != started_in {
            return false;
        }
        if self.stage != Stage::Revoke {
            return self.stage >= Stage::Commit || !self.write_pause_expired(context);
        }
        // After a longer stall the failure may be over, and only fresh verdicts may start a failover (P4).
        let is_fresh = context.now_ms.saturating_sub(self.started_ms) <= context.state.policy.start_within_ms;
        if is_fresh {
            self.revoke.last_stall_ms = Some(context.now_ms);
        } else if work != Interrupted::Fence {
            self.revoke.stop_was_interrupted = true;
        }
        is_fresh
    }
}
