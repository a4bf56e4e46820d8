//! Spreads background work over time: a rate limit for logins, and a tick on which timers fire together.

use std::{
    sync::{LazyLock, Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// Returns the first tick at or after `at`. Timers that fire on the same tick share one wakeup of the thread.
pub fn next_tick(at: Instant, tick: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    next_tick_since(*ORIGIN, at, tick)
}

/// Like [`next_tick`], for ticks that are counted from `origin`.
pub fn next_tick_since(origin: Instant, at: Instant, tick: Duration) -> Instant {
    let (since_ns, tick_ns) =
        (at.saturating_duration_since(origin).as_nanos() as u64, tick.as_nanos() as u64);
    at + Duration::from_nanos(since_ns.next_multiple_of(tick_ns) - since_ns)
}

/// A rate limit that allows a burst, and then hands out evenly spaced times.
#[derive(Debug)]
pub struct Pacer {
    spacing: Duration,
    burst: u32,
    /// When all reservations so far would be done, if none were part of a burst.
    booked_until: Mutex<Option<Instant>>,
}

impl Pacer {
    pub fn new(per_second: u32, burst: u32) -> Self {
        Self { spacing: Duration::from_secs(1) / per_second, burst, booked_until: Mutex::new(None) }
    }

    /// Reserves a turn, and returns when it begins.
    pub fn reserve(&self, now: Instant) -> Instant {
        let mut booked_until = self.booked_until.lock().unwrap_or_else(PoisonError::into_inner);
        let end = booked_until.map_or(now, |until| until.max(now)) + self.spacing;
        *booked_until = Some(end);
        now + (end - now).saturating_sub(self.spacing * self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_burst_passes_at_once_and_the_rest_is_spaced() {
        let (pacer, now) = (Pacer::new(100, 3), Instant::now());
        let waits = |now| [(); 5].map(|()| (pacer.reserve(now) - now).as_millis());
        assert_eq!(waits(now), [0, 0, 0, 10, 20]);
        assert_eq!(waits(now + 60_000 * MS), [0, 0, 0, 10, 20]);
    }

    #[test]
    fn timers_within_one_tick_fire_together() {
        let tick = next_tick(next_tick(Instant::now(), MS) + 1_000 * MS, 10 * MS);
        assert_eq!([0, 1, 9].map(|early| next_tick(tick - early * MS, 10 * MS)), [tick; 3]);
        assert_eq!(next_tick(tick + MS, 10 * MS), tick + 10 * MS);
    }
}
