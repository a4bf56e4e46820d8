//! Tracks whether a fence of the old primary can still take effect, so that a rollback knows when it may end.
//!
//! A fence with an unknown result may have been applied, may be waiting for a lock on the server, or may sit
//! in the socket of a frozen process and run when that process resumes. It is ruled out only after all of the
//! following, in this order:
//!
//! 1. Every attempt has ended and the rollback is in the log, so that no node starts another fence.
//! 2. The sessions of all nodes are confirmed gone from the old primary.
//! 3. A new session has read the old primary as writable.

use std::collections::BTreeSet;

use crate::{
    mutant::{Mutant, is_injected},
    step::StepEnd,
};
use quorate_model::facts::is_same_start;

/// Interval between attempts to unfence the old primary. It must not be shorter, because a frozen host still
/// accepts connections and they pile up.
const UNFENCE_RETRY_MS: u64 = 1_000;

/// The fence attempts of one recovery, as far as the executing node knows them.
#[derive(Debug, Clone, Default)]
pub(super) struct FenceTracker {
    /// Nodes whose attempt has not ended.
    pending: BTreeSet<u64>,
    /// An attempt succeeded or had an unknown result, or an earlier leader may have made one.
    may_be_fenced: bool,
    /// An attempt may still start unnoticed, from an unanswered request or from an earlier leader.
    may_start_late: bool,
    /// When the start of the rollback was committed.
    rollback_committed_ms: Option<u64>,
    /// The running attempt to unfence the old primary.
    unfence_attempt: Option<UnfenceAttempt>,
    /// The last unfence attempt left the old primary writable.
    is_unfenced: bool,
    /// Start time of the mysqld process that was unfenced first, in seconds.
    unfenced_boot_s: Option<u64>,
    /// The earliest time at which a failed unfence attempt is retried.
    retry_at_ms: u64,
    /// The result of the last unfence attempt, kept so that repeats are recorded only once.
    last_result: String,
}

#[derive(Debug, Clone, Copy)]
struct UnfenceAttempt {
    /// No fence could start any more when this attempt began, so its success is final.
    is_final: bool,
}

impl FenceTracker {
    /// Notes that an earlier leader or a superseded recovery may have sent fences.
    pub(super) fn assume_earlier_fences(&mut self) {
        (self.may_be_fenced, self.may_start_late) = (true, true);
    }

    /// Notes that `node` was asked to fence the old primary.
    pub(super) fn on_fence_requested(&mut self, node: u64) {
        self.pending.insert(node);
    }

    /// Notes the result of a node's attempt. A refused attempt has changed nothing.
    pub(super) fn on_fence_ended(&mut self, node: u64, end: &StepEnd) {
        self.pending.remove(&node);
        self.may_be_fenced |= match is_injected(Mutant::UnknownTakenForNo) {
            true => end.is_done(),
            false => !matches!(end, StepEnd::Refused { .. }),
        };
        self.may_start_late |= matches!(end, StepEnd::Unknown { .. });
    }

    /// Returns whether any node's attempt has not ended.
    pub(super) fn any_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether the old primary may be fenced now or may become fenced later.
    pub(super) fn may_take_effect(&self) -> bool {
        self.may_be_fenced || !self.pending.is_empty()
    }

    /// Notes that the start of the rollback is in the log.
    pub(super) fn on_rollback_committed(&mut self, now_ms: u64) {
        self.rollback_committed_ms.get_or_insert(now_ms);
    }

    /// Lets the next unfence attempt start at once, because the old primary responds again.
    pub(super) fn skip_retry_delay(&mut self) {
        self.retry_at_ms = 0;
    }

    /// Starts an unfence attempt if one is due, and returns whether it did. `fence_ms` is the longest that a
    /// node spends on a fence after receiving the request.
    pub(super) fn start_unfence_if_due(&mut self, now_ms: u64, fence_ms: u64) -> bool {
        let last = self.no_more_fences(now_ms, fence_ms);
        let due = if self.is_unfenced { last } else { now_ms >= self.retry_at_ms };
        if self.unfence_attempt.is_some() || !self.may_take_effect() || !due {
            return false;
        }
        self.unfence_attempt = Some(UnfenceAttempt { is_final: last });
        true
    }

    /// Returns whether no further fence can be sent. A request may still be in transit to another node after
    /// it has timed out here. No node starts a fence once the rollback is committed, and one that started
    /// just before has ended `fence_ms` later.
    fn no_more_fences(&self, now_ms: u64, fence_ms: u64) -> bool {
        let grace_ms = if self.may_start_late { fence_ms } else { 0 };
        self.pending.is_empty()
            && self.rollback_committed_ms.is_some_and(|at| now_ms >= at.saturating_add(grace_ms))
    }

    /// Notes the result of an unfence attempt, and returns whether it differs from the previous result.
    pub(super) fn on_unfence_ended(&mut self, end: &StepEnd, now_ms: u64) -> bool {
        let last = self.unfence_attempt.take().is_some_and(|opening| opening.is_final);
        self.is_unfenced = end.is_done();
        self.unfenced_boot_s = self.unfenced_boot_s.or(started_at_s(end));
        if self.is_unfenced && last {
            self.may_be_fenced = false;
        }
        self.retry_at_ms = now_ms.saturating_add(UNFENCE_RETRY_MS);
        let result = end.to_string();
        std::mem::replace(&mut self.last_result, result.clone()) != result
    }

    /// Returns whether `end` shows that the old primary has restarted since it was first unfenced.
    pub(super) fn restarted_since_unfence(&self, end: &StepEnd) -> bool {
        self.unfenced_boot_s.zip(started_at_s(end)).is_some_and(|(then, now)| !is_same_start(then, now))
    }

    /// Drops the running unfence attempt, which has not changed anything yet.
    pub(super) fn cancel_unfence(&mut self) {
        self.unfence_attempt = None;
    }

    /// Returns whether the last unfence attempt left the old primary writable.
    pub(super) fn is_unfenced(&self) -> bool {
        self.is_unfenced
    }
}

fn started_at_s(end: &StepEnd) -> Option<u64> {
    let StepEnd::Done(report) = end else { return None };
    report.facts.as_ref()?.started_at_s
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The primary is down: an unfence attempt starts while fences are pending, and all of them are refused.
    #[test]
    fn refused_unfence_does_not_count_as_writable() {
        let refused = StepEnd::Refused { why: "nothing listens there".into() };
        let mut fences = FenceTracker::default();
        fences.on_fence_requested(2);
        assert!(fences.start_unfence_if_due(1_000, 100));
        fences.on_fence_ended(2, &refused);
        fences.on_unfence_ended(&refused, 1_010);
        assert!(!fences.may_take_effect() && !fences.is_unfenced());
    }
}
