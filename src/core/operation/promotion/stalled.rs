//! The failover of a primary that responds but cannot commit.
//!
//! That primary's disk may recover at any moment, and its waiting clients would then be told that their
//! commits succeeded. So the fence comes first and disconnects them. Only then are the receivers stopped.

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine},
    replicated::recovery::RecoveryKind,
    step::StepEnd,
};

/// The minimum timeout of such a fence. It waits a second for the commits before it disconnects the clients.
/// On MariaDB, clients that reconnect cost another second each time, and a fence with an unknown result may
/// roll the failover back.
pub(super) const FENCE_MIN_MS: u64 = 6_000;
/// Extra time for the other nodes to report the results of their fences.
const REPORT_MS: u64 = 1_000;

impl PromotionMachine {
    /// Stops the receivers once a fence has disconnected the clients. Rolls an automatic failover back if the
    /// commits completed before that, because the replicas may not have received them yet.
    pub(super) fn stop_receivers_after_disconnect(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let ends = || self.fence_results.values();
        let clients_disconnected =
            ends().any(|end| matches!(end, StepEnd::Done(report) if report.fence.was_blocked));
        let waited_ms = context.now_ms.saturating_sub(self.stage_entered_ms);
        if !clients_disconnected
            && self.fences.any_pending()
            && waited_ms < self.policy.revoke_deadline_ms + REPORT_MS
        {
            return Vec::new();
        }
        // With a hung disk, the fence disconnects the clients and then waits for `read_only` until its
        // deadline. With a full binlog disk, MySQL aborts when the first waiting commit is killed. In both
        // cases the result is unknown.
        // A decision by an earlier leader shows that its fence had disconnected the clients.
        let obstacle = if clients_disconnected
            || self.decision.is_some()
            || self.recovery.kind == RecoveryKind::Forced
        {
            None
        } else if ends().any(StepEnd::is_done) {
            Some("the old primary is committing again")
        } else if ends().any(|end| matches!(end, StepEnd::Unknown { .. })) {
            None
        } else {
            Some("no node could disconnect the old primary's clients")
        };
        self.revoke.awaits_client_disconnect = false;
        if let Some(obstacle) = obstacle {
            return self.start_undo(format!("{obstacle}, so no replica was promoted"), context);
        }
        self.stage_entered_ms = context.now_ms;
        self.stop_receivers(context)
    }
}
