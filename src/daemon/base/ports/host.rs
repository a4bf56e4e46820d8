//! The real process's clocks, threads and stall detection.
//!
//! Monotonic time orders events within the process. CLOCK_BOOTTIME advances log time (P10), because it keeps
//! running while the machine is suspended.
//!
//! Each thread measures its own lateness. A stall of the control thread invalidates permits. A stall of the
//! fleet thread only tells the observer which time must not count as silence of a server.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

use super::{FIRST_CLOCK_ID, HookResult, Host, fleet_thread::FleetThread};
use crate::base::ports::sinks::SinkEndpoints;
use quorate_config::Config;
use quorate_core::publish::Notification;
use quorate_executor::StallDetector;
use quorate_model::sinks::Destination;
use quorate_web::metrics::Gauge;

/// Delay of the control thread above which the process counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(200);
/// Delay of the fleet thread above which it counts as stalled. A probe passes through the thread's queue
/// several times, so shorter delays must add up to well under a probe's timeout.
const FLEET_STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// Interval at which the delay is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The [`Host`] of a real process.
pub struct SystemHost {
    began: Instant,
    clock_id: u64,
    /// The lateness of the control thread and of the fleet thread. Measuring starts at the first use.
    lateness: OnceLock<(Arc<Lateness>, Arc<Lateness>)>,
    stall_detector: Arc<StallDetector>,
    sink_endpoints: Arc<SinkEndpoints>,
    holds_upgrade: bool,
    report_sources: Option<(tokio::sync::watch::Receiver<Config>, Gauge)>,
    /// The control thread's runtime and the fleet thread. Without them, every task runs where it is spawned.
    threads: Option<(Handle, FleetThread)>,
}

impl SystemHost {
    /// Creates a host whose monotonic clock starts now. It starts feeding `stall_detector` when stalls are
    /// first asked for.
    pub fn new(stall_detector: Arc<StallDetector>, sink_endpoints: Arc<SinkEndpoints>) -> Self {
        Self {
            began: Instant::now(),
            clock_id: uuid::Uuid::new_v4().as_u64_pair().0 | FIRST_CLOCK_ID,
            lateness: OnceLock::new(),
            stall_detector,
            sink_endpoints,
            holds_upgrade: false,
            report_sources: None,
            threads: None,
        }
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

    pub(crate) fn reporting(self, sources: (tokio::sync::watch::Receiver<Config>, Gauge)) -> Self {
        Self { report_sources: Some(sources), ..self }
    }

    fn lateness(&self) -> &(Arc<Lateness>, Arc<Lateness>) {
        self.lateness.get_or_init(|| {
            let (control, fleet) = (Lateness::new(STALL_THRESHOLD), Lateness::new(FLEET_STALL_THRESHOLD));
            let detector = self.stall_detector.clone();
            self.spawn_on_control_thread(Box::pin(watch_control_thread(
                self.began,
                control.clone(),
                detector,
            )));
            self.spawn_on_fleet_thread(Box::pin(watch_fleet_thread(fleet.clone())));
            (control, fleet)
        })
    }
}

impl Host for SystemHost {
    fn report_sources(&self) -> Option<(Config, Gauge)> {
        self.report_sources.as_ref().map(|(config, gauge)| (config.borrow().clone(), gauge.clone()))
    }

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

    fn clock_id(&self) -> Option<u64> {
        Some(self.clock_id)
    }

    fn pauses(&self) -> watch::Receiver<u64> {
        self.lateness().1.total_ms.subscribe()
    }

    fn pausing_ms(&self) -> u64 {
        self.lateness().1.read().1
    }

    fn stalled_ms(&self) -> u64 {
        let (total_ms, pending_ms) = self.lateness().0.read();
        total_ms + pending_ms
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

/// The stalls of one thread, measured by a timer on that thread.
struct Lateness {
    threshold: Duration,
    /// When the timer last fired.
    checked: Mutex<Instant>,
    /// The sum of all delays above the threshold.
    total_ms: watch::Sender<u64>,
}

impl Lateness {
    fn new(threshold: Duration) -> Arc<Self> {
        Arc::new(Self { threshold, checked: Mutex::new(Instant::now()), total_ms: watch::channel(0).0 })
    }

    /// Returns the total so far, and the length of a stall that the timer has not recorded yet.
    fn read(&self) -> (u64, u64) {
        let checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        (*self.total_ms.borrow(), self.stall_ms(checked.elapsed()))
    }

    /// Waits for one interval, and returns the length of the stall in it, or 0.
    async fn measure(&self) -> u64 {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *checked, Instant::now());
        let stall_ms = self.stall_ms(checked.duration_since(before));
        if stall_ms > 0 {
            self.total_ms.send_modify(|total| *total += stall_ms);
        }
        stall_ms
    }

    fn stall_ms(&self, since_check: Duration) -> u64 {
        let late = since_check.saturating_sub(CHECK_INTERVAL);
        if late > self.threshold { late.as_millis() as u64 } else { 0 }
    }
}

/// Feeds the stall detector until the host is dropped. A stall is a late timer, or a drift of CLOCK_BOOTTIME
/// from CLOCK_MONOTONIC because the machine was suspended.
async fn watch_control_thread(began: Instant, lateness: Arc<Lateness>, stall_detector: Arc<StallDetector>) {
    let skew_now = move || millis(ClockId::Boottime).saturating_sub(began.elapsed().as_millis() as u64);
    let mut skew = skew_now();
    while Arc::strong_count(&lateness) > 1 {
        let late_ms = lateness.measure().await;
        let skew_before = std::mem::replace(&mut skew, skew_now());
        let slept = skew.abs_diff(skew_before) > STALL_THRESHOLD.as_millis() as u64;
        stall_detector.heartbeat(late_ms > 0 || slept);
        if late_ms > 0 || slept {
            tracing::warn!(
                late_ms,
                slept,
                "this node paused: probe timeouts during the stall are not counted against servers"
            );
        }
    }
}

/// Measures the fleet thread's lateness until the host is dropped.
async fn watch_fleet_thread(lateness: Arc<Lateness>) {
    while Arc::strong_count(&lateness) > 1 {
        let late_ms = lateness.measure().await;
        if late_ms > 0 {
            tracing::debug!(late_ms, "the fleet thread was late");
        }
    }
}
