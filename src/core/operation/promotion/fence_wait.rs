//! Decides how long a failover waits for the nodes' attempts to fence the old primary before it chooses a
//! candidate. The wait finds a primary that is alive after all. Attempts that have not ended continue in the
//! background.
//!
//! A node's current verdict can show that it has just failed to reach the primary. The time of that urgent
//! round then counts as waited, so the two waits overlap instead of adding up.

use crate::{
    analysis::{Evidence, PrimaryEvidence},
    operation::promotion::{Context, PromotionMachine},
    replicated::recovery::RecoveryKind,
    step::StepEnd,
};

impl PromotionMachine {
    /// Returns whether one fence has succeeded, or no node has to be waited for any longer.
    pub(super) fn fence_settled(&self, context: &Context<'_>) -> bool {
        let since_ms = self.revoke.last_stall_ms.unwrap_or(0).max(self.stage_entered_ms);
        let waited_ms = context.now_ms.saturating_sub(since_ms);
        let is_settled = |node: &u64| {
            self.fence_results.contains_key(node)
                || waited_ms + self.waited_before_ms(*node, context) >= self.policy.fence_deadline_ms
        };
        self.fence_results.values().any(StepEnd::is_done) || context.fencers.iter().all(is_settled)
    }

    /// Returns how much of the wait for `node` its verdict replaces.
    fn waited_before_ms(&self, node: u64, context: &Context<'_>) -> u64 {
        // After a takeover or a delay on this node, the verdicts in its state may be outdated.
        let began_promptly = !self.resumed
            && self.revoke.last_stall_ms.is_none()
            && self.stage_entered_ms.saturating_sub(self.started_ms) < self.policy.fence_deadline_ms;
        let is_automatic = self.recovery.kind == RecoveryKind::Failover;
        let has_failed_to_connect = |evidence: &Evidence| match evidence.primary {
            // This node's own attempt ends with the stops, and notices a primary that has come back.
            PrimaryEvidence::Gone { .. } => node != context.node,
            PrimaryEvidence::Silent { .. } => evidence.urgent_round_done,
            PrimaryEvidence::CannotCommit { .. } => false,
        };
        let counts = began_promptly
            && is_automatic
            && self.current_evidence(node, context).is_some_and(has_failed_to_connect);
        if counts { self.policy.urgent_round_ms } else { 0 }
    }

    /// Returns the evidence of the node's newest verdict, if that reports a failure of the old primary.
    fn current_evidence<'a>(&'a self, node: u64, context: &Context<'a>) -> Option<&'a Evidence> {
        let logged = context.state.verdicts.get(&self.recovery.cluster).and_then(|nodes| nodes.get(&node));
        let at_start = self.recovery.evidence.iter().map(|dated| &dated.verdict).filter(|v| v.node == node);
        let newest = at_start.chain(logged).max_by_key(|verdict| verdict.sequence)?;
        let (_, _, evidence) = newest.failure()?;
        (newest.epoch == self.recovery.epoch && newest.subject == self.recovery.old_primary.server)
            .then_some(evidence)
    }
}
