//! A node's simulated process: its clocks and its tasks. A pause suspends the tasks and a kill drops them.

use std::{
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::future::{self, BoxFuture};
use quorate_config::Config;
use quorate_core::publish::Notification;
use quorate_daemon::base::ports::{FIRST_CLOCK_ID, HookResult, Host};
use quorate_model::sinks::Destination;
use quorate_web::metrics::Gauge;
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

use super::{clock::Clock, watched::Watched, world::POISON};

const RUNS: u8 = 0;
const PAUSED: u8 = 1;
const DEAD: u8 = 2;

/// The tasks of one process.
pub struct Tasks {
    clock: Clock,
    state: AtomicU8,
    wakers: Mutex<Vec<Option<Waker>>>,
    /// When the last stall that invalidates permits ended.
    last_stall_end: Mutex<Option<Instant>>,
    /// Senders that are dropped when the process is killed, which notifies outside callers.
    served: Mutex<Vec<oneshot::Sender<()>>>,
    /// How often a task was polled, for profiling.
    pub polls: AtomicU64,
}

impl Tasks {
    /// Creates the empty task set of a running process.
    pub fn new(clock: Clock) -> Self {
        let (state, wakers, polls) = (AtomicU8::new(RUNS), Mutex::default(), AtomicU64::new(0));
        Self { clock, state, wakers, last_stall_end: Mutex::default(), served: Mutex::default(), polls }
    }

    /// Wraps a task so that it belongs to this process. The result must be spawned immediately.
    pub fn task(self: &Arc<Self>, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.clock.mark_task_woken();
        Box::pin(Task { tasks: self.clone(), waker: None, inner: Some(task) })
    }

    /// Stops polling the tasks.
    pub fn pause(&self) {
        self.state.store(PAUSED, Relaxed);
    }

    /// Returns whether the process has run since `since` without a stall that invalidates permits.
    pub fn ran_since(&self, since: Instant) -> bool {
        self.last_stall_end.lock().expect(POISON).is_none_or(|woke| woke <= since)
    }

    /// Resumes polling the tasks. If `woke` is set, permits from before that time become invalid.
    pub fn resume(&self, woke: Option<Instant>) {
        if woke.is_some() {
            *self.last_stall_end.lock().expect(POISON) = woke;
        }
        self.state.store(RUNS, Relaxed);
        self.wake();
    }

    /// Drops every task, whatever it is doing.
    pub fn kill(&self) {
        self.state.store(DEAD, Relaxed);
        self.wake();
        self.served.lock().expect(POISON).clear();
    }

    /// Runs an outside caller's request against this process. Returns `None` if the process is killed first,
    /// as with a lost connection. The process's memory is then not accessed again.
    pub async fn serve<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (alive, gone) = oneshot::channel();
        {
            let mut served = self.served.lock().expect(POISON);
            if self.state.load(Relaxed) == DEAD {
                return None;
            }
            served.retain(|other| !other.is_closed());
            served.push(alive);
        }
        tokio::select! {
            biased;
            _ = gone => None,
            end = work => Some(end),
        }
    }

    fn wake(&self) {
        for waker in self.wakers.lock().expect(POISON).iter().flatten() {
            waker.wake_by_ref();
        }
    }

    /// Registers a task's waker, and returns its slot and a tracking wrapper. The runtime uses one waker per
    /// task.
    fn register(&self, waker: &Waker) -> (usize, Waker) {
        let mut wakers = self.wakers.lock().expect(POISON);
        let at = wakers.iter().position(Option::is_none).unwrap_or(wakers.len());
        if at == wakers.len() {
            wakers.push(None);
        }
        let tracking = self.clock.tracking_waker(waker);
        wakers[at] = Some(tracking.clone());
        (at, tracking)
    }
}

/// One task of a process.
struct Task {
    tasks: Arc<Tasks>,
    waker: Option<(usize, Waker)>,
    inner: Option<BoxFuture<'static, ()>>,
}

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let (_, tracking) = this.waker.get_or_insert_with(|| this.tasks.register(context.waker()));
        match this.tasks.state.load(Relaxed) {
            PAUSED => return Poll::Pending,
            DEAD => {
                this.inner = None;
                return Poll::Ready(());
            }
            _ => {}
        }
        this.tasks.polls.fetch_add(1, Relaxed);
        let Some(inner) = this.inner.as_mut() else { return Poll::Ready(()) };
        let polled = inner.as_mut().poll(&mut Context::from_waker(tracking));
        if polled.is_ready() {
            this.inner = None;
        }
        polled
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.inner = None;
        if let Some((at, _)) = self.waker {
            self.tasks.wakers.lock().expect(POISON)[at] = None;
        }
    }
}

/// The clocks of one process.
pub struct Clocks {
    true_time: Clock,
    began_ms: u64,
    /// Parts per million by which its monotonic clock is fast.
    drift: i64,
    /// Total time for which the machine was suspended. `CLOCK_BOOTTIME` includes it and `CLOCK_MONOTONIC`
    /// does not.
    suspended_ms: AtomicU64,
    /// The last reading of `CLOCK_MONOTONIC`.
    last_read_ms: AtomicU64,
    boot_ms: u64,
    /// Offset of the wall clock from simulated time.
    wall_ms: AtomicI64,
}

impl Clocks {
    /// Creates the clocks of a process that starts now on a machine that has been up for `boot_ms`.
    pub fn new(true_time: Clock, drift: i64, boot_ms: u64, wall_ms: i64) -> Self {
        let (suspended_ms, wall_ms) = (AtomicU64::new(0), AtomicI64::new(wall_ms));
        let began_ms = true_time.now_ms();
        Self { true_time, began_ms, drift, suspended_ms, last_read_ms: AtomicU64::new(0), boot_ms, wall_ms }
    }

    fn elapsed_ms(&self) -> u64 {
        let true_ms = (self.true_time.now_ms() - self.began_ms) as i64;
        (true_ms + true_ms * self.drift / 1_000_000).max(0) as u64
    }

    fn monotonic_ms(&self) -> u64 {
        self.elapsed_ms() - self.suspended_ms.load(Relaxed)
    }

    /// Records that the machine was suspended for `ms`. The monotonic clock never falls below its last reading.
    pub fn suspended(&self, ms: u64) {
        self.suspended_ms.fetch_add(ms.min(self.monotonic_ms() - self.last_read_ms.load(Relaxed)), Relaxed);
    }

    /// Moves the wall clock by `by_ms`.
    pub fn set_wall(&self, by_ms: i64) {
        self.wall_ms.fetch_add(by_ms, Relaxed);
    }
}

/// [`Host`] of a simulated process.
pub struct SimHost {
    pub tasks: Arc<Tasks>,
    pub clocks: Arc<Clocks>,
    /// Total stall time that the process has detected, in milliseconds.
    pub pauses: Arc<Watched<u64>>,
    holds_upgrade: bool,
    id_parts: (u64, u64, u64),
    id_count: AtomicU64,
}

impl SimHost {
    /// Creates a host. `id_parts` is (seed, node, boot), from which unique ids are derived.
    pub fn new(
        tasks: Arc<Tasks>,
        clocks: Arc<Clocks>,
        pauses: Arc<Watched<u64>>,
        id_parts: (u64, u64, u64),
        holds_upgrade: bool,
    ) -> Self {
        Self { tasks, clocks, pauses, holds_upgrade, id_parts, id_count: AtomicU64::new(0) }
    }
}

/// Unix time at which every run starts.
const EPOCH_MS: i64 = 1_790_000_000_000;

impl Host for SimHost {
    fn now_ms(&self) -> u64 {
        let monotonic_ms = self.clocks.monotonic_ms();
        self.clocks.last_read_ms.store(monotonic_ms, Relaxed);
        1_000 + monotonic_ms
    }

    fn boottime_ms(&self) -> u64 {
        self.clocks.boot_ms + self.clocks.elapsed_ms()
    }

    fn wall_ms(&self) -> u64 {
        (EPOCH_MS + self.clocks.elapsed_ms() as i64 + self.clocks.wall_ms.load(Relaxed)).max(0) as u64
    }

    fn unique(&self) -> String {
        let (seed, node, boot) = self.id_parts;
        let count = self.id_count.fetch_add(1, Relaxed);
        format!("{:08x}-{node:04x}-4{boot:03x}-8000-{count:012x}", seed as u32)
    }

    fn clock_id(&self) -> Option<u64> {
        let (_, node, boot) = self.id_parts;
        Some(FIRST_CLOCK_ID | node << 32 | boot)
    }

    fn holds_upgrade(&self) -> bool {
        self.holds_upgrade
    }

    fn pauses(&self) -> watch::Receiver<u64> {
        self.pauses.subscribe()
    }

    fn ran_since(&self, since: Instant) -> bool {
        self.tasks.ran_since(since)
    }

    fn sleep(&self, pause: Duration) -> BoxFuture<'static, ()> {
        Box::pin(self.clocks.true_time.sleep(pause))
    }

    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.tasks.task(task)
    }

    fn report_sources(&self) -> Option<(Config, Gauge)> {
        None
    }

    /// A pause is added to `pauses` before the tasks continue.
    fn pausing_ms(&self) -> u64 {
        0
    }

    fn stalled_ms(&self) -> u64 {
        *self.pauses().borrow()
    }

    /// Not simulated: no hook is defined.
    fn ask(&self, program: &str, _: Notification) -> BoxFuture<'static, HookResult> {
        Box::pin(future::ready(HookResult::Nothing(format!("command `{program}` is not defined"))))
    }

    fn defines(&self, _: &Destination) -> bool {
        true
    }

    fn spawn_on_fleet_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }

    fn spawn_on_control_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
}
