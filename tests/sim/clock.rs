//! Simulated time and the tasks that wait for it.
//!
//! In tier A (a model of Raft) the simulation advances the clock itself. Tasks sleep only on this clock (the
//! runtime has no timers), so the simulation can jump straight to the next event. Wakers are wrapped so that
//! it also knows when all tasks are idle. In tier B, the real Raft uses tokio's timers, so everything does:
//! tokio's paused clock advances automatically when all tasks are idle.

use std::{
    collections::BTreeMap,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use tokio::time::Instant;

use super::{real::Tier, world::POISON};

/// Set if tier B started another thread, whose timing the seed does not determine.
pub static EXTRA_THREAD_STARTED: AtomicBool = AtomicBool::new(false);

/// The clock of a run.
#[derive(Clone)]
pub struct Clock(Arc<Inner>);

struct Inner {
    began: Instant,
    tier: Tier,
    /// Tier A's time, milliseconds.
    now_ms: AtomicU64,
    waiting: Mutex<Waiting>,
    /// Set when a task may be runnable.
    task_woken: AtomicBool,
}

/// Sleeping tasks, ordered by wake-up time and then by when they began to sleep.
#[derive(Default)]
struct Waiting {
    /// Number of sleeps so far, which orders those with the same wake-up time.
    sleep_count: u64,
    wakers: BTreeMap<(u64, u64), Waker>,
}

impl Clock {
    /// Creates a clock at time zero.
    pub fn new(tier: Tier) -> Self {
        let (now_ms, waiting, task_woken) = (AtomicU64::new(0), Mutex::default(), AtomicBool::new(true));
        Self(Arc::new(Inner { began: Instant::now(), tier, now_ms, waiting, task_woken }))
    }

    /// Builds the tokio runtime for a tier.
    pub fn runtime(tier: Tier) -> tokio::runtime::Runtime {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        match tier {
            // The simulation's main loop runs only when no task is runnable.
            Tier::A => runtime.event_interval(u32::MAX),
            Tier::B => runtime.enable_time().on_thread_start(|| EXTRA_THREAD_STARTED.store(true, Relaxed)),
        };
        runtime.start_paused(true).build().expect("a runtime with a clock only")
    }

    /// Returns whether the simulation advances the clock itself.
    pub fn is_manual(&self) -> bool {
        self.0.tier == Tier::A
    }

    /// Returns the milliseconds since the run began.
    pub fn now_ms(&self) -> u64 {
        match self.is_manual() {
            true => self.0.now_ms.load(Relaxed),
            false => self.0.began.elapsed().as_millis() as u64,
        }
    }

    /// Converts simulated milliseconds to an `Instant`.
    pub fn instant(&self, at_ms: u64) -> Instant {
        self.0.began + Duration::from_millis(at_ms)
    }

    /// Returns the earliest wake-up time of the sleeping tasks.
    pub fn next_ms(&self) -> Option<u64> {
        self.0.waiting.lock().expect(POISON).wakers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Advances the clock to `at_ms` and wakes the tasks that are due.
    pub fn advance_to(&self, at_ms: u64) {
        let past = self.0.now_ms.swap(at_ms, Relaxed);
        // The first poll advances tokio's clock. Further polls would only yield.
        let advance = pin!(tokio::time::advance(Duration::from_millis(at_ms - past)));
        let _ = advance.poll(&mut Context::from_waker(Waker::noop()));
        while let Some(waker) = self.0.take_due(at_ms) {
            waker.wake();
        }
    }

    /// Records that a task was woken or spawned.
    pub fn mark_task_woken(&self) {
        self.0.task_woken.store(true, Relaxed);
    }

    /// Returns whether a task was woken since the last call.
    pub fn take_task_woken(&self) -> bool {
        self.0.task_woken.swap(false, Relaxed)
    }

    /// Wraps `waker` so that waking it is also recorded on this clock.
    pub fn tracking_waker(&self, waker: &Waker) -> Waker {
        Waker::from(Arc::new(TrackingWaker { clock: self.clone(), waker: waker.clone() }))
    }

    pub fn sleep(&self, pause: Duration) -> Sleep {
        self.sleep_until(Instant::now() + pause)
    }

    pub fn sleep_until(&self, until: Instant) -> Sleep {
        match self.is_manual() {
            true => {
                let at_ms = (until - self.0.began).as_micros().div_ceil(1_000) as u64;
                Sleep::Manual { clock: self.clone(), at_ms, sequence: None }
            }
            false => Sleep::ByTokio(Box::pin(tokio::time::sleep_until(until))),
        }
    }

    /// Returns the result of `work`, or `None` if it is not ready by `until`.
    pub async fn timeout_at<T>(&self, until: Instant, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            end = work => Some(end),
            () = self.sleep_until(until) => None,
        }
    }
}

impl Inner {
    fn take_due(&self, now_ms: u64) -> Option<Waker> {
        let mut waiting = self.waiting.lock().expect(POISON);
        let first = waiting.wakers.first_entry().filter(|first| first.key().0 <= now_ms)?;
        Some(first.remove())
    }
}

/// A waker that also records on the clock that a task was woken.
struct TrackingWaker {
    clock: Clock,
    waker: Waker,
}

impl Wake for TrackingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.clock.mark_task_woken();
        self.waker.wake_by_ref();
    }
}

/// A future that completes at a simulated time.
pub enum Sleep {
    /// A sleep on the manually advanced clock.
    Manual {
        clock: Clock,
        /// Wake-up time.
        at_ms: u64,
        /// Position among the sleepers, assigned at the first poll.
        sequence: Option<u64>,
    },
    /// A sleep on tokio's timer.
    ByTokio(Pin<Box<tokio::time::Sleep>>),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let (clock, at_ms, sequence) = match self.get_mut() {
            Self::Manual { clock, at_ms, sequence } => (clock, *at_ms, sequence),
            Self::ByTokio(sleep) => return sleep.as_mut().poll(context),
        };
        if clock.now_ms() >= at_ms {
            return Poll::Ready(());
        }
        let mut waiting = clock.0.waiting.lock().expect(POISON);
        let order = *sequence.get_or_insert_with(|| {
            waiting.sleep_count += 1;
            waiting.sleep_count
        });
        waiting.wakers.insert((at_ms, order), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Self::Manual { clock, at_ms, sequence: Some(order) } = self {
            clock.0.waiting.lock().expect(POISON).wakers.remove(&(*at_ms, *order));
        }
    }
}
