//! Tracks whether a server has caught up with the primary since it was last started. Does no I/O.
//!
//! A machine that lost power may have lost transactions that it had received and acknowledged. The primary
//! had executed all of those before the restart. So the *goal* is the primary's GTID set from a reading that
//! began after the restart was observed, and a server that reaches the goal has all of them again (P6,
//! `core::plan::watermarks`).
//!
//! A run of the server is identified by its start time, but two starts within a few seconds can have the same
//! one. Until the server has been up for [`RESTART_DETECTABLE_UPTIME_S`], only an unbroken probe connection,
//! or an uptime that covers the gap, proves that it has not restarted. Evidence from that period is kept while that
//! holds, and counts once the start time is unambiguous, even if the primary has died by then.

#[cfg(test)]
mod tests;

use quorate_model::{
    facts::{RESTART_DETECTABLE_UPTIME_S, Receiver, ServerFacts, is_same_start},
    gtid::GtidSet,
};

/// A server's role at the time of a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The primary, whose executed set defines the other servers' goal.
    Primary,
    /// A replica whose receiver is running from its recorded source.
    Receiving,
    /// A server that is not receiving from its recorded source. Its GTID set proves nothing.
    Other,
}

impl Role {
    /// Returns a replica's role, given the state of the receiver from its recorded source.
    pub fn of_replica(receiver: Option<Receiver>) -> Self {
        match receiver {
            Some(Receiver::Running) => Self::Receiving,
            _ => Self::Other,
        }
    }
}

/// The catch-up state of one run of a server process.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerRun {
    /// The start time that the server reports, in Unix seconds.
    started_at_s: u64,
    /// The uptime at the last reading, seconds.
    uptime_s: Option<u64>,
    /// Whether the server has been up for so long that no later start can have the same start time.
    is_start_unambiguous: bool,
    /// The first reading since which the server is known not to have restarted, monotonic milliseconds.
    known_since_ms: Option<u64>,
    /// The GTID set that the server must reach: the primary's, from a reading that began after
    /// `known_since_ms`.
    goal: Option<GtidSet>,
    has_passed_goal: bool,
}

impl ServerRun {
    /// Updates `run` with a reading that ended at `at_ms`. Starts a new run if the server has restarted.
    pub fn update(run: &mut Option<Self>, facts: &ServerFacts, role: Role, at_ms: u64) {
        let Some(started_at_s) = facts.started_at_s else { return *run = None };
        let same = run.take().filter(|run| is_same_start(run.started_at_s, started_at_s));
        let mut current = same.unwrap_or(Self {
            started_at_s,
            uptime_s: None,
            is_start_unambiguous: false,
            known_since_ms: None,
            goal: None,
            has_passed_goal: false,
        });
        if facts.uptime_s < current.uptime_s {
            current.interrupt();
        }
        current.uptime_s = facts.uptime_s;
        current.is_start_unambiguous |= facts.uptime_s.is_some_and(|up| up >= RESTART_DETECTABLE_UPTIME_S);
        current.known_since_ms.get_or_insert(at_ms);
        current.has_passed_goal = current.has_passed_goal
            || match role {
                Role::Primary => current.is_start_unambiguous,
                Role::Receiving => {
                    current.goal.as_ref().is_some_and(|goal| facts.executed_or_received().contains(goal))
                }
                Role::Other => false,
            };
        *run = Some(current);
    }

    /// Handles a probe that failed or used a new connection. A server that has only just started may have
    /// restarted unnoticed.
    pub fn interrupt(&mut self) {
        if !self.is_start_unambiguous {
            (self.known_since_ms, self.goal, self.has_passed_goal) = (None, None, false);
        }
    }

    /// Returns whether an uptime that was reported at `at_ms` shows that the server has run since this node knows it.
    /// One second is for the rounding of the uptime, and one for the probe's round trip.
    pub(super) fn has_lasted(&self, uptime_s: u64, at_ms: u64) -> bool {
        self.known_since_ms
            .is_some_and(|since_ms| uptime_s.saturating_mul(1_000) >= at_ms.saturating_sub(since_ms) + 2_000)
    }

    /// Sets the goal from the primary's executed set, read at `began_ms`. An existing goal is kept unless the
    /// primary itself has lost part of it, so that a replica which lags for an hour still reaches it. Returns
    /// whether the goal is new, in which case the server should be probed at once.
    pub(crate) fn set_goal(&mut self, executed: &GtidSet, began_ms: u64) -> bool {
        let is_valid = |goal: &GtidSet| executed.contains(goal);
        if self.has_passed_goal
            || self.goal.as_ref().is_some_and(is_valid)
            || self.known_since_ms.is_none_or(|since| began_ms < since)
        {
            return false;
        }
        self.goal = Some(executed.position());
        true
    }

    /// Drops the goal after a change of primary, because it may contain transactions that no replica
    /// received.
    pub(crate) fn forget_goal(&mut self) {
        self.goal = None;
    }

    /// Returns whether the server was seen to hold all that the primary had executed.
    pub(crate) fn has_passed_goal(&self) -> bool {
        self.has_passed_goal
    }

    /// Returns the start time, in Unix seconds, of the run in which the server was seen to have caught up.
    pub(crate) fn caught_up_since(&self) -> Option<u64> {
        (self.has_passed_goal && self.is_start_unambiguous).then_some(self.started_at_s)
    }
}
