//! Schedules the probes of one server. The current time is always passed in as an argument.

use std::time::Duration;

use tokio::time::Instant;

use super::{Mode, ProbeSettings};
use quorate_session::{REDIAL_INTERVAL, REDIAL_INTERVAL_FAST};

/// The first delay before retrying a connection that was accepted and then reset. A dying server closes its
/// connections before its listening socket, so a reset is inconclusive. The delay doubles up to
/// `RESET_BACKOFF_MAX`. Retries stop after `RESET_RETRIES`, unless an urgent probe is waiting.
const RESET_BACKOFF: Duration = Duration::from_millis(2);
const RESET_BACKOFF_MAX: Duration = Duration::from_millis(50);
const RESET_RETRIES: u32 = 10;
/// The delay between attempts on a suspected server, initially and after [`SUSPECTED_FOR`].
const SUSPECTED_INTERVAL: Duration = Duration::from_millis(50);
const SUSPECTED_INTERVAL_LATER: Duration = Duration::from_secs(1);
/// How long a suspected server is probed at the fast interval.
const SUSPECTED_FOR: Duration = Duration::from_secs(600);
/// The number of servers that can be probed at the fast interval. More of them share as many attempts.
const SUSPECTED_SERVERS_MAX: u32 = 20;
/// The limits of [`ProbeSchedule::tick`].
pub(super) const TICK_MIN: Duration = Duration::from_millis(10);
const TICK_MAX: Duration = Duration::from_millis(50);

/// The schedule of one prober.
pub struct ProbeSchedule {
    settings: ProbeSettings,
    suspected_since: Option<Instant>,
    due: Instant,
    inventory_due: Instant,
    /// When to retry after a connection reset. `resets` counts the consecutive resets.
    retry: Option<Instant>,
    resets: u32,
    /// A number that differs between servers. One-time offsets are derived from it, which spread a node's
    /// probers over their intervals.
    spread: u64,
    offsets_probe: bool,
    offsets_inventory: bool,
    /// The factor by which the interval is stretched, and the factor that the last probe was scheduled with.
    stretch: u32,
    scheduled_stretch: u32,
    /// The factor by which the fast interval is slowed, because other servers share it.
    dial_slowdown: u32,
}

impl ProbeSchedule {
    /// Creates a schedule whose first probe is due at once. `spread` is any number that differs between
    /// servers.
    pub fn new(settings: ProbeSettings, spread: u64, now: Instant) -> Self {
        Self {
            settings,
            suspected_since: (settings.mode == Mode::Suspected).then_some(now),
            due: now,
            inventory_due: now,
            retry: None,
            resets: 0,
            spread,
            offsets_probe: true,
            offsets_inventory: false,
            stretch: 1,
            scheduled_stretch: 1,
            dial_slowdown: 1,
        }
    }

    /// Brings the second inventory forward by a part of its interval, so that the inventories of servers that
    /// were first probed together do not stay together.
    pub(super) fn spreading_inventories(self) -> Self {
        Self { offsets_inventory: true, ..self }
    }

    /// Sets the factor by which the interval is stretched. A return to the normal interval takes effect at once.
    pub(super) fn stretch(&mut self, factor: u32, now: Instant) {
        self.stretch = factor;
        if factor == 1 && std::mem::replace(&mut self.scheduled_stretch, 1) > 1 {
            self.due = self.due.min(now + self.settings.interval);
        }
    }

    /// Sets how many servers share the budget for attempts at the fast interval.
    pub(super) fn share_dials(&mut self, sharers: u32) {
        self.dial_slowdown = sharers.div_ceil(SUSPECTED_SERVERS_MAX).max(1);
    }

    pub(super) fn is_suspected(&self) -> bool {
        self.suspected_since.is_some()
    }

    /// Returns whether failed attempts are repeated at the fast interval.
    pub(super) fn dials_fast(&self, now: Instant) -> bool {
        self.suspected_since.is_some_and(|since| now.duration_since(since) < SUSPECTED_FOR)
    }

    /// Applies new settings. Shorter intervals take effect at once.
    pub fn set(&mut self, settings: ProbeSettings, now: Instant) {
        self.suspected_since = match settings.mode {
            Mode::Steady => None,
            Mode::Suspected => Some(self.suspected_since.unwrap_or(now)),
        };
        self.settings = settings;
        self.due = self.due.min(now + self.retry_delay(now));
        self.inventory_due = self.inventory_due.min(now + self.settings.inventory_interval);
    }

    /// Returns when the next probe or retry is due.
    pub fn next(&self) -> Instant {
        self.retry.map_or(self.due, |retry| retry.min(self.due))
    }

    /// Returns the step on whose multiples probes start. Those that share a wakeup of the thread find warm caches.
    pub(super) fn tick(&self) -> Duration {
        let is_relaxed = !self.is_suspected() && self.settings.interval >= TICK_MAX * 5;
        if is_relaxed { TICK_MAX } else { TICK_MIN }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    /// Returns whether the next probe should be a full inventory.
    pub fn is_inventory_due(&self, now: Instant) -> bool {
        now >= self.inventory_due
    }

    /// Makes a probe due at once.
    pub fn hurry(&mut self, now: Instant) {
        self.due = now;
    }

    /// Makes an inventory due at once.
    pub fn hurry_inventory(&mut self, now: Instant) {
        self.inventory_due = now;
        self.due = now;
    }

    /// Makes the next regular probe an inventory.
    pub fn make_inventory_due(&mut self, now: Instant) {
        self.inventory_due = now;
    }

    /// Records that a probe has started. A late probe does not shift the schedule. Otherwise all probes that
    /// became due together during a stall of this node would stay synchronized for ever.
    pub fn began(&mut self, now: Instant) {
        let interval = self.settings.interval;
        let micros = interval.as_micros().max(1);
        let late = match self.suspected_since {
            None => now.saturating_duration_since(self.due).as_micros() % micros,
            Some(_) => 0,
        };
        let offset =
            if std::mem::take(&mut self.offsets_probe) { u128::from(self.spread) % micros } else { 0 };
        // When the factor changes, servers skip different numbers of intervals, which keeps the load even.
        let intervals = match std::mem::replace(&mut self.scheduled_stretch, self.stretch) == self.stretch {
            true => self.stretch,
            false => 1 + (self.spread >> 32) as u32 % self.stretch,
        };
        let moved = |by: u128| Duration::from_micros(u64::try_from(by).unwrap_or(u64::MAX));
        self.due = now + interval * intervals + moved(offset) - moved(late);
    }

    /// Records that an inventory was read.
    pub fn inventoried(&mut self, now: Instant) {
        let interval = self.settings.inventory_interval;
        let early_percent =
            if std::mem::take(&mut self.offsets_inventory) { (self.spread >> 16) % 80 } else { 0 };
        self.inventory_due = now + (interval - interval / 100 * early_percent as u32);
    }

    /// Records that an attempt failed and there is no connection, and schedules the next attempt.
    pub fn failed(&mut self, now: Instant) {
        self.due = self.due.min(now + self.retry_delay(now)).max(now + SUSPECTED_INTERVAL);
    }

    /// Records that a connection was accepted and then reset. `urgent` says that an urgent probe is waiting.
    pub fn reset(&mut self, urgent: bool, now: Instant) {
        if self.resets < RESET_RETRIES || urgent {
            self.retry = Some(now + (RESET_BACKOFF * 2u32.pow(self.resets.min(10))).min(RESET_BACKOFF_MAX));
            self.resets += 1;
        }
    }

    /// Records that an attempt ended without a reset.
    pub fn not_reset(&mut self) {
        self.resets = 0;
    }

    /// Returns whether a retry is due, and clears it if so.
    pub fn take_retry(&mut self, now: Instant) -> bool {
        let due = self.retry.is_some_and(|at| now >= at);
        if due {
            self.retry = None;
        }
        due
    }

    /// Returns the interval between parallel connection attempts. It is short for a suspected server, so that
    /// the end of a partition is noticed at once.
    pub fn redial_interval(&self, now: Instant) -> Duration {
        match self.dials_fast(now) {
            true => (REDIAL_INTERVAL_FAST * self.dial_slowdown).min(REDIAL_INTERVAL),
            false => REDIAL_INTERVAL,
        }
    }

    /// Returns the delay from the end of a failed attempt to the next one.
    fn retry_delay(&self, now: Instant) -> Duration {
        match self.suspected_since {
            None => self.settings.interval,
            Some(_) if self.dials_fast(now) => {
                (SUSPECTED_INTERVAL * self.dial_slowdown).min(SUSPECTED_INTERVAL_LATER)
            }
            Some(_) => SUSPECTED_INTERVAL_LATER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(mode: Mode) -> ProbeSettings {
        ProbeSettings { interval: Duration::from_millis(250), mode, ..ProbeSettings::default() }
    }

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_the_second_probe_is_offset() {
        let t = Instant::now();
        let mut pace = ProbeSchedule::new(settings(Mode::Steady), 1_000_100_000, t);
        assert!(pace.is_due(t) && pace.is_inventory_due(t));
        pace.began(t);
        assert_eq!(pace.next(), t + 350 * MS);
        pace.began(t + 350 * MS);
        assert_eq!(pace.next(), t + 600 * MS);
    }

    #[test]
    fn a_shorter_interval_takes_effect_at_once() {
        let t = Instant::now();
        let mut pace = ProbeSchedule::new(settings(Mode::Steady), 0, t);
        pace.began(t);
        pace.inventoried(t);
        let often =
            ProbeSettings { interval: 100 * MS, inventory_interval: 1_000 * MS, ..settings(Mode::Steady) };
        pace.set(often, t);
        assert_eq!(pace.next(), t + 100 * MS);
        assert!(!pace.is_inventory_due(t + 999 * MS) && pace.is_inventory_due(t + 1_000 * MS));
    }

    #[test]
    fn a_late_probe_does_not_shift_the_schedule() {
        let t = Instant::now();
        let mut pace = ProbeSchedule::new(settings(Mode::Steady), 0, t);
        pace.began(t);
        for (late, next) in [(251, 500), (790, 1_000), (1_700, 1_750)] {
            pace.began(t + late * MS);
            assert_eq!(pace.next(), t + next * MS, "{late}");
        }
        // An early, unscheduled probe restarts the schedule.
        pace.began(t + 1_710 * MS);
        assert_eq!(pace.next(), t + 1_960 * MS);
    }

    #[test]
    fn a_suspected_server_is_tried_often_for_ten_minutes_and_then_each_second() {
        let t = Instant::now();
        let mut pace = ProbeSchedule::new(settings(Mode::Steady), 0, t);
        pace.set(ProbeSettings { interval: Duration::from_secs(5), ..settings(Mode::Suspected) }, t);
        pace.began(t);
        pace.failed(t + 1000 * MS);
        assert_eq!(pace.next(), t + 1050 * MS);
        let late = t + SUSPECTED_FOR;
        pace.began(late);
        pace.failed(late + 1000 * MS);
        assert_eq!(pace.next(), late + 2000 * MS);
        pace.set(settings(Mode::Steady), late + 1100 * MS);
        assert_eq!(pace.next(), late + 1350 * MS);
    }

    #[test]
    fn many_replaced_servers_share_their_attempts_and_a_few_do_not() {
        let t = Instant::now();
        for (sharers, delay, redial) in [(1, 50, 40), (20, 50, 40), (100, 250, 200), (2_000, 1_000, 250)] {
            let slow = ProbeSettings { interval: 5_000 * MS, ..settings(Mode::Suspected) };
            let mut pace = ProbeSchedule::new(slow, 0, t);
            pace.share_dials(sharers);
            pace.began(t);
            pace.failed(t);
            assert_eq!((pace.next(), pace.redial_interval(t)), (t + delay * MS, redial * MS), "{sharers}");
        }
    }

    #[test]
    fn stretched_probes_stay_evenly_spread_and_return_at_once() {
        let t = Instant::now();
        for (server, first) in [(0, 250), (1, 500), (2, 750)] {
            // The low part cancels the offset of the second probe.
            let spread = (server << 32) + 250_000 - (server << 32) % 250_000;
            let mut pace = ProbeSchedule::new(settings(Mode::Steady), spread, t);
            pace.stretch(3, t);
            pace.began(t);
            assert_eq!(pace.next(), t + first * MS);
            pace.began(t + first * MS);
            assert_eq!(pace.next(), t + (first + 750) * MS);
            pace.stretch(1, t + first * MS);
            assert_eq!(pace.next(), t + (first + 250) * MS);
        }
    }

    #[test]
    fn resets_are_retried_with_backoff_up_to_a_limit() {
        let t = Instant::now();
        let mut pace = ProbeSchedule::new(
            ProbeSettings { interval: Duration::from_secs(60), ..settings(Mode::Steady) },
            0,
            t,
        );
        pace.began(t);
        let mut pauses = Vec::new();
        for _ in 0..RESET_RETRIES {
            pace.reset(false, t);
            pauses.push((pace.next() - t).as_millis());
            assert!(pace.take_retry(t + RESET_BACKOFF_MAX) && !pace.take_retry(t + RESET_BACKOFF_MAX));
        }
        assert_eq!(pauses, [2, 4, 8, 16, 32, 50, 50, 50, 50, 50]);
        pace.reset(false, t);
        assert!(!pace.take_retry(t + RESET_BACKOFF_MAX));
        pace.reset(true, t);
        assert!(pace.take_retry(t + RESET_BACKOFF_MAX));
        pace.not_reset();
        pace.reset(false, t);
        assert!(pace.take_retry(t + RESET_BACKOFF));
    }
}
