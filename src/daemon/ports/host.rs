//! The real process's clocks and its stall detector.
//!
//! Monotonic time orders events within the process. CLOCK_BOOTTIME advances log time (P10), because it keeps
//! running while the machine is suspended. Wall time is only for display.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::{Host, Said};
use crate::{core::publish::Next, daemon::publisher::Outlets, executor::Pulse, model::sinks::Destination};

/// Event loop delay above which the process counts as stalled and its observations are not trusted.
const LATE: Duration = Duration::from_millis(200);
/// Interval at which the delay is checked.
const BEAT: Duration = Duration::from_millis(25);

/// The [`Host`] of a real process.
pub struct Machine {
    began: Instant,
    pulse: Arc<Pulse>,
    outlets: Arc<Outlets>,
}

impl Machine {
    /// Creates a host whose monotonic clock starts now. It starts feeding `stall_detector` when
    /// [`Host::pauses`] is called.
    pub fn new(stall_detector: Arc<Pulse>, sink_endpoints: Arc<Outlets>) -> Self {
        Self { began: Instant::now(), pulse: stall_detector, outlets: sink_endpoints }
    }
}

impl Host for Machine {
    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64 + 1_000
    }

    fn boottime_ms(&self) -> u64 {
        millis(ClockId::Boottime)
    }

    fn wall_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map(|d| d.as_millis() as u64).unwrap_or(0)
    }

    fn unique(&self) -> String {
        uuid::Uuid::new_v4().to_string()
    }

    fn pauses(&self) -> watch::Receiver<u64> {
        watch_pauses(self.began, self.pulse.clone())
    }

    fn pausing_ms(&self) -> u64 {
        let late = self.pulse.since_beat().map_or(Duration::ZERO, |since| since.saturating_sub(BEAT));
        if late > LATE { late.as_millis() as u64 } else { 0 }
    }

    fn ran_since(&self, since: tokio::time::Instant) -> bool {
        self.pulse.ran_since(since)
    }

    fn sleep(&self, pause: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(pause))
    }

    fn ask(&self, program: &str, question: Next) -> BoxFuture<'static, Said> {
        self.outlets.ask(program, question)
    }

    fn defines(&self, destination: &Destination) -> bool {
        self.outlets.defines(destination)
    }

    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }
}

fn millis(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    (time.tv_sec as u64).saturating_mul(1_000) + time.tv_nsec as u64 / 1_000_000
}

/// Detects stalls: the event loop ran more than 200 ms late, or CLOCK_BOOTTIME drifted from CLOCK_MONOTONIC
/// because the machine was suspended.
fn watch_pauses(began: Instant, stall_detector: Arc<Pulse>) -> watch::Receiver<u64> {
    let (tx, rx) = watch::channel(0);
    let skew_now = move || millis(ClockId::Boottime).saturating_sub(began.elapsed().as_millis() as u64);
    tokio::spawn(async move {
        let (mut last, mut skew) = (Instant::now(), skew_now());
        loop {
            tokio::time::sleep(BEAT).await;
            let late = last.elapsed().saturating_sub(BEAT);
            let skew_now = skew_now();
            let slept = skew_now.abs_diff(skew) > LATE.as_millis() as u64;
            stall_detector.beat(late > LATE || slept);
            if late > LATE || slept {
                let late_ms = late.as_millis() as u64;
                tracing::warn!(
                    late_ms,
                    slept,
                    "this node paused: probe timeouts during the stall are not counted against servers"
                );
                tx.send_modify(|total| *total += late_ms);
            }
            (last, skew) = (Instant::now(), skew_now);
            if tx.is_closed() {
                return;
            }
        }
    });
    rx
}
