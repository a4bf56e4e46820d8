//! Detects stalls of this process, such as SIGSTOP or a suspended machine. A stall invalidates all earlier
//! permits.
//!
//! The node's timer loop sends heartbeats. After a stall, a step may reach its next statement before that
//! loop runs, so the time since the last heartbeat is also checked before every statement.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::NOT_POISONED;
use quorate_core::mutant::{Mutant, is_injected};

/// The process counts as stalled after this long without a heartbeat: the timer loop's tolerance plus one
/// interval.
const STALL_THRESHOLD: Duration = Duration::from_millis(225);

/// Tracks this process's heartbeats and its last stall.
#[derive(Debug, Default)]
pub struct StallDetector {
    /// The time of the last heartbeat by `CLOCK_BOOTTIME`, which keeps running while the machine is
    /// suspended. 0 before the first one.
    last_heartbeat_ms: AtomicU64,
    /// The end of the last stall that was detected.
    last_stall_end: Mutex<Option<Instant>>,
}

impl StallDetector {
    /// Records a heartbeat. `stalled` says that the caller detected a stall since the previous one.
    pub fn heartbeat(&self, stalled: bool) {
        self.heartbeat_at(boottime_ms(), stalled);
    }

    /// Returns whether the process has run without a stall from `since` until now. Without heartbeats, no
    /// stall is detected.
    pub fn ran_since(&self, since: Instant) -> bool {
        self.ran_at(boottime_ms(), since)
    }

    /// Records that a stall has just ended.
    pub fn record_stall(&self) {
        *self.last_stall_end.lock().expect(NOT_POISONED) = Some(Instant::now());
    }

    fn heartbeat_at(&self, now_ms: u64, stalled: bool) {
        // Stay consistent with any check just before this heartbeat, which would have found a stall.
        if stalled || self.is_stale(now_ms) {
            // Record the stall first, because the new heartbeat hides it from `ran_at`.
            self.record_stall();
        }
        self.last_heartbeat_ms.store(now_ms, Ordering::SeqCst);
    }

    fn ran_at(&self, now_ms: u64, since: Instant) -> bool {
        let ran = !self.is_stale(now_ms)
            && self.last_stall_end.lock().expect(NOT_POISONED).is_none_or(|stall_end| stall_end <= since);
        ran || is_injected(Mutant::PermitOutlivesPause)
    }

    fn is_stale(&self, now_ms: u64) -> bool {
        let last_ms = self.last_heartbeat_ms.load(Ordering::SeqCst);
        last_ms != 0 && now_ms.saturating_sub(last_ms) > STALL_THRESHOLD.as_millis() as u64
    }
}

fn boottime_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    (time.tv_sec as u64).saturating_mul(1_000) + time.tv_nsec as u64 / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_is_detected_before_and_after_the_next_heartbeat() {
        let (detector, before) = (StallDetector::default(), Instant::now());
        // There has been no heartbeat yet.
        assert!(detector.ran_at(5_000, before));
        detector.heartbeat_at(1_000, false);
        assert!(detector.ran_at(1_225, before));
        // After a stall, whichever task runs first finds the heartbeat overdue.
        assert!(!detector.ran_at(1_226, before));
        detector.heartbeat_at(4_000, true);
        assert!(!detector.ran_at(4_001, before));
        // A permit that was confirmed after the stall is valid.
        assert!(detector.ran_at(4_001, Instant::now()));
    }
}
