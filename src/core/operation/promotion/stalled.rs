//! The failover away from a primary that answers and cannot commit.
//!
//! That primary's disk may wake up at any moment, and its waiting clients would then be told that their commits succeeded. So the
//! fence comes first and disconnects them. Only then are the receivers stopped.

use crate::core::{
    analysis::{Code, commit_stall::FENCE_WAS_BLOCKED},
    operation::promotion::{Context, Effect, Machine},
    replicated::recovery::{Kind, Recovery},
    step::StepEnd,
};

/// The least time for such a fence, milliseconds. It waits a second for the commits before it disconnects the clients. On
/// MariaDB, clients that reconnect cost another second each time, and a fence that ends unknown may roll the failover back.
pub(super) const FENCE_MIN_MS: u64 = 6_000;
/// Extra time for the other nodes' reports of their fences, milliseconds.
const REPORT_MS: u64 = 1_000;

/// Returns whether the old primary's commits were stalled when the recovery started.
pub(super) fn commits_were_stalled(recovery: &Recovery) -> bool {
    let mut failures = recovery.evidence.iter().filter_map(|dated| dated.verdict.failure());
    recovery.code == Some(Code::PrimaryCannotCommit)
        || recovery.kind == Kind::Forced && failures.any(|(_, code, _)| code == Code::PrimaryCannotCommit)
}

impl Machine {
    /// Stops the receivers once a fence has disconnected the clients. Rolls an automatic failover back if the commits completed
    /// before that, because the replicas may not have received them yet.
    pub(super) fn after_cut_off(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let ends = || self.fence_ends.values();
        let cut_off =
            ends().any(|end| matches!(end, StepEnd::Done(report) if report.note.contains(FENCE_WAS_BLOCKED)));
        let waited_ms = context.now_ms.saturating_sub(self.since_ms);
        if !cut_off && self.fences.are_under_way() && waited_ms < self.policy.revoke_deadline_ms + REPORT_MS {
            return Vec::new();
        }
        // With a disk that hangs, the fence disconnects the clients and then waits for `read_only` until its deadline. With a full
        // binlog disk, MySQL aborts when the first waiting commit is killed. Both end as unknown.
        // A decision from an earlier leader shows that its fence had disconnected them.
        let obstacle = if cut_off || self.decision.is_some() || self.recovery.kind == Kind::Forced {
            None
        } else if ends().any(StepEnd::is_done) {
            Some("the old primary commits again")
        } else if ends().any(|end| matches!(end, StepEnd::Unknown { .. })) {
            None
        } else {
            Some("no node could disconnect the old primary's clients")
        };
        self.awaits_cut_off = false;
        if let Some(obstacle) = obstacle {
            return self.start_undo(format!("{obstacle}, and nothing was promoted"), context);
        }
        self.since_ms = context.now_ms;
        self.stop_receivers(context)
    }
}
