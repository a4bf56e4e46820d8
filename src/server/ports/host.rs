//! The clocks of this process, and the notice that it has slept.
//!
//! Monotonic milliseconds order what one process does. CLOCK_BOOTTIME carries log time on (P10): it goes on while the
//! machine is suspended. Wall time is for display.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::{Host, Said};
use crate::{core::publish::Next, executor::Pulse, model::sinks::Destination, server::publisher::Outlets};

/// How late the process' own loop may be before what it observes cannot be trusted.
const LATE: Duration = Duration::from_millis(200);
/// How often that is checked.
const BEAT: Duration = Duration::from_millis(25);

/// This process on this machine.
pub struct Machine {
    began: Instant,
    pulse: Arc<Pulse>,
    outlets: Arc<Outlets>,
}

impl Machine {
    /// Its monotonic milliseconds count from now. It beats `pulse` once somebody watches its pauses.
    pub fn new(pulse: Arc<Pulse>, outlets: Arc<Outlets>) -> Self {
        Self { began: Instant::now(), pulse, outlets }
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

/// A pause is a loop that ran late by more than 200 ms, or BOOTTIME and MONOTONIC apart.
fn watch_pauses(began: Instant, pulse: Arc<Pulse>) -> watch::Receiver<u64> {
    let (tx, rx) = watch::channel(0);
    let skew_now = move || millis(ClockId::Boottime).saturating_sub(began.elapsed().as_millis() as u64);
    tokio::spawn(async move {
        let (mut last, mut skew) = (Instant::now(), skew_now());
        loop {
            tokio::time::sleep(BEAT).await;
            let late = last.elapsed().saturating_sub(BEAT);
            let skew_now = skew_now();
            let slept = skew_now.abs_diff(skew) > LATE.as_millis() as u64;
            pulse.beat(late > LATE || slept);
            if late > LATE || slept {
                let late_ms = late.as_millis() as u64;
                tracing::warn!(late_ms, slept, "this node paused: its own silence is nobody else's");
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
