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
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

use super::{HookResult, Host, fleet_thread::FleetThread};
use crate::{
    core::publish::Notification, daemon::publisher::SinkEndpoints, executor::StallDetector,
    model::sinks::Destination,
};

/// Event loop delay above which the process counts as stalled and its observations are not trusted.
const STALL_THRESHOLD: Duration = Duration::from_millis(200);
/// Interval at which the delay is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The [`Host`] of a real process.
pub struct SystemHost {
    began: Instant,
    stall_detector: Arc<StallDetector>,
    sink_endpoints: Arc<SinkEndpoints>,
    holds_upgrade: bool,
    /// The control thread's runtime and the fleet thread. Without them, every task runs where it is spawned.
    threads: Option<(Handle, FleetThread)>,
}

impl SystemHost {
    /// Creates a host whose monotonic clock starts now. It starts feeding `stall_detector` when
    /// [`Host::pauses`] is called.
    pub fn new(stall_detector: Arc<StallDetector>, sink_endpoints: Arc<SinkEndpoints>) -> Self {
        Self { began: Instant::now(), stall_detector, sink_endpoints, holds_upgrade: false, threads: None }
    }

    /// Gives the host a fleet thread. The caller's runtime becomes the control thread.
    #[must_use]
    pub fn with_fleet_thread(self, fleet_thread: FleetThread) -> Self {
        Self { threads: Some((Handle::current(), fleet_thread)), ..self }
    }

    /// Sets whether the node keeps the feature level from rising automatically (`hold_upgrade`).
    #[must_use]
    pub fn holding_upgrade(self, holds_upgrade: bool) -> Self {
        Self { holds_upgrade, ..self }
    }
}

impl Host for SystemHost {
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
        watch_stalls(self.began, self.stall_detector.clone())
    }

    fn pausing_ms(&self) -> u64 {
        let late = self
            .stall_detector
            .since_heartbeat()
            .map_or(Duration::ZERO, |since| since.saturating_sub(CHECK_INTERVAL));
        if late > STALL_THRESHOLD { late.as_millis() as u64 } else { 0 }
    }

    fn ran_since(&self, since: tokio::time::Instant) -> bool {
        self.stall_detector.ran_since(since)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn ask(&self, program: &str, input: Notification) -> BoxFuture<'static, HookResult> {
        self.sink_endpoints.run_hook(program, input)
    }

    fn defines(&self, destination: &Destination) -> bool {
        self.sink_endpoints.defines(destination)
    }

    fn holds_upgrade(&self) -> bool {
        self.holds_upgrade
    }

    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }

    fn spawn_on_fleet_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        match &self.threads {
            Some((_, fleet_thread)) => fleet_thread.spawn(task),
            None => tokio::spawn(task),
        }
    }

    fn spawn_on_control_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        match &self.threads {
            Some((control_thread, _)) => control_thread.spawn(task),
            None => tokio::spawn(task),
        }
    }
}

fn millis(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    (time.tv_sec as u64).saturating_mul(1_000) + time.tv_nsec as u64 / 1_000_000
}

/// Detects stalls: the event loop ran more than 200 ms late, or CLOCK_BOOTTIME drifted from CLOCK_MONOTONIC
/// because the machine was suspended.
fn watch_stalls(began: Instant, stall_detector: Arc<StallDetector>) -> watch::Receiver<u64> {
    let (tx, rx) = watch::channel(0);
    let skew_now = move || millis(ClockId::Boottime).saturating_sub(began.elapsed().as_millis() as u64);
    tokio::spawn(async move {
        let (mut last, mut skew) = (Instant::now(), skew_now());
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let late = last.elapsed().saturating_sub(CHECK_INTERVAL);
            let skew_now = skew_now();
            let slept = skew_now.abs_diff(skew) > STALL_THRESHOLD.as_millis() as u64;
            stall_detector.heartbeat(late > STALL_THRESHOLD || slept);
            if late > STALL_THRESHOLD || slept {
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

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::SystemHost as Machine;
