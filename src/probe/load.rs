//! What all of a node's probers share: the pace of logins, the budget for dialing replaced primaries, and the
//! stretching of replicas' intervals when the probers run late.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{Exhaustion, ProbeHealth};
use quorate_session::Pacer;

/// A probe that starts this long after its time counts as late.
const LATE_AFTER: Duration = Duration::from_millis(100);
/// The period over which late probes are counted.
const WINDOW: Duration = Duration::from_millis(500);
/// Consecutive windows of mostly late probes after which intervals stretch. A single stall fills at most two.
const LATE_WINDOWS: u32 = 3;
/// Consecutive windows of punctual probes after which intervals shrink again.
const PUNCTUAL_WINDOWS: u32 = 10;
/// The largest factor. The analysis ignores a replica's result that is older than three intervals and a second.
const FACTOR_MAX: u32 = 3;

/// The queue in which a login waits. Each has its own rate, so a login never waits for less important ones,
/// and dead servers do not delay living ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoginQueue {
    /// Whether a failover or a fence may be waiting for the result.
    pub(super) is_important: bool,
    /// Whether the previous attempt failed.
    pub(super) is_retry: bool,
}

/// The state that all of a node's probers share.
#[derive(Debug)]
pub struct ProbeLoad {
    /// The pacers, indexed by the two fields of [`LoginQueue`].
    logins: [[Pacer; 2]; 2],
    shedding: Mutex<Shedding>,
    /// The number of servers that are being dialed at the fast interval.
    fast_dialers: AtomicU32,
}

impl Default for ProbeLoad {
    fn default() -> Self {
        Self {
            logins: [
                [Pacer::new(2_000, 200), Pacer::new(1_000, 200)],
                [(); 2].map(|()| Pacer::new(2_000, 400)),
            ],
            shedding: Mutex::default(),
            fast_dialers: AtomicU32::new(0),
        }
    }
}

impl ProbeLoad {
    pub fn health(&self) -> ProbeHealth {
        ProbeHealth { replica_interval_factor: self.shedding().factor, exhausted: Exhaustion::current() }
    }

    /// Reserves a login, and returns when it may begin.
    pub(super) fn reserve_login(&self, queue: LoginQueue, now: Instant) -> Instant {
        self.logins[usize::from(queue.is_important)][usize::from(queue.is_retry)].reserve(now)
    }

    /// Reserves a login that is not a probe's, and returns when it may begin.
    pub fn reserve_background_login(&self, now: Instant) -> Instant {
        self.reserve_login(LoginQueue { is_important: false, is_retry: false }, now)
    }

    /// Records that a probe which was due at `due` starts `now`. Returns the factor for replicas' intervals.
    pub(super) fn record_start(&self, due: Instant, now: Instant) -> u32 {
        self.shedding().record(is_late(due, now), now)
    }

    fn shedding(&self) -> MutexGuard<'_, Shedding> {
        self.shedding.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether work that was due at `due` is late because this node was stopped or busy.
pub(super) fn is_late(due: Instant, now: Instant) -> bool {
    now > due + LATE_AFTER
}

/// One server's share of the budget for fast dials, until it is dropped.
pub(super) struct FastDialer(Arc<ProbeLoad>);

impl FastDialer {
    pub(super) fn new(load: Arc<ProbeLoad>) -> Self {
        load.fast_dialers.fetch_add(1, Ordering::Relaxed);
        Self(load)
    }

    /// Returns the number of servers that share the budget.
    pub(super) fn sharers(&self) -> u32 {
        self.0.fast_dialers.load(Ordering::Relaxed)
    }
}

impl Drop for FastDialer {
    fn drop(&mut self) {
        self.0.fast_dialers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Decides by what factor replicas' intervals are stretched.
#[derive(Debug)]
struct Shedding {
    factor: u32,
    window_began: Option<Instant>,
    probes: u32,
    late_probes: u32,
    late_windows: u32,
    punctual_windows: u32,
}

impl Default for Shedding {
    fn default() -> Self {
        Self {
            factor: 1,
            window_began: None,
            probes: 0,
            late_probes: 0,
            late_windows: 0,
            punctual_windows: 0,
        }
    }
}

impl Shedding {
    fn record(&mut self, is_late: bool, now: Instant) -> u32 {
        if now >= *self.window_began.get_or_insert(now) + WINDOW {
            self.end_window();
            self.window_began = Some(now);
        }
        self.probes += 1;
        self.late_probes += u32::from(is_late);
        self.factor
    }

    fn end_window(&mut self) {
        let (probes, late) = (std::mem::take(&mut self.probes), std::mem::take(&mut self.late_probes));
        self.late_windows = if late * 2 > probes { self.late_windows + 1 } else { 0 };
        self.punctual_windows = if late * 10 <= probes { self.punctual_windows + 1 } else { 0 };
        if self.late_windows == LATE_WINDOWS {
            (self.factor, self.late_windows) = ((self.factor + 1).min(FACTOR_MAX), 0);
        } else if self.punctual_windows == PUNCTUAL_WINDOWS {
            (self.factor, self.punctual_windows) = ((self.factor - 1).max(1), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn intervals_stretch_under_lasting_lateness_but_not_after_a_stall_and_then_recover() {
        let (load, mut now) = (ProbeLoad::default(), Instant::now());
        let mut run = |for_ms: u32, late_ms: u32| {
            for _ in 0..for_ms {
                now += MS;
                load.record_start(now, now + late_ms * MS);
            }
            load.health().replica_interval_factor
        };
        assert_eq!(run(1_000, 5), 1);
        assert_eq!(run(500, 300), 1);
        assert_eq!(run(2_000, 5), 1);
        assert_eq!(run(2_200, 300), 2);
        assert_eq!(run(10_000, 300), FACTOR_MAX);
        assert_eq!(run(6_500, 5), 2);
        assert_eq!(run(5_000, 5), 1);
    }

    #[test]
    fn a_primary_waits_neither_for_replicas_nor_for_dead_servers() {
        let (load, now) = (ProbeLoad::default(), Instant::now());
        let reserve =
            |is_important, is_retry| load.reserve_login(LoginQueue { is_important, is_retry }, now) - now;
        assert_eq!((0..8_200).map(|_| reserve(false, false)).max(), Some(4_000 * MS));
        assert_eq!((0..2_400).map(|_| reserve(true, true)).max(), Some(1_000 * MS));
        assert_eq!(reserve(true, false), Duration::ZERO);
    }
}
