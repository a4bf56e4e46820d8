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
    core::step::StepEnd,
    model::facts::is_same_start,
    mutant::{Mutant, is_injected},
};

/// Interval between attempts to unfence the old primary. It must not be shorter, because a frozen host still
/// accepts connections and they pile up.
const AGAIN_MS: u64 = 1_000;

/// The fence attempts of one recovery, as far as the executing node knows them.
#[derive(Debug, Clone, Default)]
pub(super) struct Fences {
    /// Nodes whose attempt has not ended.
    pending: BTreeSet<u64>,
    /// An attempt succeeded or had an unknown result, or an earlier leader may have made one.
    doubt: bool,
    /// An attempt may still start unnoticed, from an unanswered request or from an earlier leader.
    late: bool,
    /// When the start of the rollback was committed.
    given_up_ms: Option<u64>,
    /// The running attempt to unfence the old primary.
    opening: Option<Opening>,
    /// The last unfence attempt left the old primary writable.
    opened: bool,
    /// Start time of the mysqld process that was unfenced first, in seconds.
    opened_life: Option<u64>,
    /// The earliest time at which a failed unfence attempt is retried.
    next_ms: u64,
    /// The result of the last unfence attempt, kept so that repeats are recorded only once.
    said: String,
}

#[derive(Debug, Clone, Copy)]
struct Opening {
    /// No fence could start any more when this attempt began, so its success is final.
    last: bool,
}

impl Fences {
    /// Notes that an earlier leader or a superseded recovery may have sent fences.
    pub(super) fn inherited(&mut self) {
        (self.doubt, self.late) = (true, true);
    }

    /// Notes that `node` was asked to fence the old primary.
    pub(super) fn asked(&mut self, node: u64) {
        self.pending.insert(node);
    }

    /// Notes the result of a node's attempt. A refused attempt has changed nothing.
    pub(super) fn ended(&mut self, node: u64, end: &StepEnd) {
        self.pending.remove(&node);
        self.doubt |= match is_injected(Mutant::UnknownTakenForNo) {
            true => end.is_done(),
            false => !matches!(end, StepEnd::Refused { .. }),
        };
        self.late |= matches!(end, StepEnd::Unknown { .. });
    }

    /// Returns whether any node's attempt has not ended.
    pub(super) fn are_under_way(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether the old primary may be fenced now or may become fenced later.
    pub(super) fn may_still_land(&self) -> bool {
        self.doubt || !self.pending.is_empty()
    }

    /// Notes that the start of the rollback is in the log.
    pub(super) fn given_up(&mut self, now_ms: u64) {
        self.given_up_ms.get_or_insert(now_ms);
    }

    /// Lets the next unfence attempt start at once, because the old primary responds again.
    pub(super) fn hurry(&mut self) {
        self.next_ms = 0;
    }

    /// Starts an unfence attempt if one is due, and returns whether it did. `fence_ms` is the longest that a
    /// node spends on a fence after receiving the request.
    pub(super) fn try_now(&mut self, now_ms: u64, fence_ms: u64) -> bool {
        let last = self.none_begins(now_ms, fence_ms);
        let due = if self.opened { last } else { now_ms >= self.next_ms };
        if self.opening.is_some() || !self.may_still_land() || !due {
            return false;
        }
        self.opening = Some(Opening { last });
        true
    }

    /// Returns whether no further fence can be sent. A request may still be in transit to another node after
    /// it has timed out here. No node starts a fence once the rollback is committed, and one that started
    /// just before has ended `fence_ms` later.
    fn none_begins(&self, now_ms: u64, fence_ms: u64) -> bool {
        let grace_ms = if self.late { fence_ms } else { 0 };
        self.pending.is_empty() && self.given_up_ms.is_some_and(|at| now_ms >= at.saturating_add(grace_ms))
    }

    /// Notes the result of an unfence attempt, and returns whether it differs from the previous result.
    pub(super) fn tried(&mut self, end: &StepEnd, now_ms: u64) -> bool {
        let last = self.opening.take().is_some_and(|opening| opening.last);
        self.opened = end.is_done();
        self.opened_life = self.opened_life.or(started_at_s(end));
        if self.opened && last {
            self.doubt = false;
        }
        self.next_ms = now_ms.saturating_add(AGAIN_MS);
        let result = end.to_string();
        std::mem::replace(&mut self.said, result.clone()) != result
    }

    /// Returns whether `end` shows that the old primary has restarted since it was first unfenced.
    pub(super) fn was_started_anew(&self, end: &StepEnd) -> bool {
        self.opened_life.zip(started_at_s(end)).is_some_and(|(then, now)| !is_same_start(then, now))
    }

    /// Drops the running unfence attempt, which has not changed anything yet.
    pub(super) fn left_alone(&mut self) {
        self.opening = None;
    }

    /// Returns whether the last unfence attempt left the old primary writable.
    pub(super) fn opened(&self) -> bool {
        self.opened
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
        let mut fences = Fences::default();
        fences.asked(2);
        assert!(fences.try_now(1_000, 100));
        fences.ended(2, &refused);
        fences.tried(&refused, 1_010);
        assert!(!fences.may_still_land() && !fences.opened());
    }
}
