//! Bounds what requests cost the database servers.
//!
//! A request that reads servers waits in a line, and each line runs one reading at a time. A reading has one connection
//! to a server at a time, so the number of lines bounds the connections. Equal requests that wait share one reading.

use std::{
    any::Any,
    collections::BTreeMap,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, WeakShared},
};
use tokio::{
    runtime::Handle,
    sync::{OwnedMutexGuard, Semaphore, oneshot},
    time::{Instant, sleep_until},
};

use quorate_api::{WorkerThread, backend::Failure};
use quorate_model::{address::Address, server::ClusterId};

/// The most requests that wait in one line. Equal ones count once.
const WAITING_MAX: usize = 16;
/// The interval between the readings of one line, and how many may follow each other without it.
const INTERVAL: Duration = Duration::from_millis(50);
const BURST: u32 = 20;
/// The most readings that run at a time on a node.
const RUNNING_MAX: usize = 64;

/// The requests that wait for each other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// Plans and dry runs.
    Plans(ClusterId),
    /// Checks, and other readings that can take seconds.
    Checks(ClusterId),
    /// Probes out of turn, which need no connection of their own.
    Probes(ClusterId),
    /// Single queries and searches of binlogs.
    Queries(Address),
    /// The plans of real failovers, or else of real switchovers.
    Changes { cluster: ClusterId, is_failover: bool },
    /// The encoding of the state.
    Backups,
}

type Reading = Arc<dyn Any + Send + Sync>;

struct Queue {
    /// Held by the running reading. It has the time at which the line would be idle if it had kept to its interval.
    turn: Arc<tokio::sync::Mutex<Instant>>,
    places: Semaphore,
    /// The readings that have not begun, by what they read.
    waiting: Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, Option<Reading>>>>>,
}

/// The right to read, until it is dropped.
pub struct Turn {
    _held: OwnedMutexGuard<Instant>,
}

/// The lines of one node.
pub struct Readings {
    queues: Mutex<BTreeMap<Line, Arc<Queue>>>,
    running: Arc<Semaphore>,
    thread: Arc<WorkerThread>,
    node_runtime: Handle,
}

impl Queue {
    /// Waits for the turn. With `WAITING_MAX` others waiting, it fails at once.
    async fn turn(&self) -> Result<Turn, Failure> {
        let _place = self.places.try_acquire().map_err(|_| Failure::Overloaded(WAITING_MAX))?;
        let mut idle_at = self.turn.clone().lock_owned().await;
        if *idle_at > Instant::now() + INTERVAL * BURST {
            sleep_until(*idle_at - INTERVAL * BURST).await;
        }
        *idle_at = (*idle_at).max(Instant::now()) + INTERVAL;
        Ok(Turn { _held: idle_at })
    }
}

impl Readings {
    /// Must be called on the node's runtime.
    pub fn on_current_runtime() -> Self {
        Self {
            queues: Mutex::default(),
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            thread: Arc::new(WorkerThread::new("readings")),
            node_runtime: Handle::current(),
        }
    }

    fn queue(&self, line: Line) -> Arc<Queue> {
        let new = || {
            let turn = Arc::new(tokio::sync::Mutex::new(Instant::now()));
            Arc::new(Queue { turn, places: Semaphore::new(WAITING_MAX), waiting: Mutex::default() })
        };
        lock(&self.queues).entry(line).or_insert_with(new).clone()
    }

    /// Waits for a turn, for work that is never shared.
    pub fn turn(&self, line: Line) -> impl Future<Output = Result<Turn, Failure>> + use<> {
        let queue = self.queue(line);
        async move { queue.turn().await }
    }

    /// Returns the result of `read`, or of another reading of the same `what` that has not begun yet. `pause` is awaited
    /// before it begins. Once begun, it runs to its end, because a server goes on with a query whose client has left.
    pub async fn share<T: Clone + Send + Sync + 'static>(
        &self,
        (line, what): (Line, String),
        pause: impl Future<Output = ()> + Send + 'static,
        read: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Failure> {
        let queue = self.queue(line);
        let shared = {
            let mut waiting = lock(&queue.waiting);
            waiting.retain(|_, reading| reading.upgrade().is_some());
            waiting.get(&what).and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let shared = self.start(queue.clone(), what.clone(), pause, read).shared();
                waiting.extend(shared.downgrade().map(|weak| (what, weak)));
                shared
            })
        };
        let result = shared.await.and_then(|reading| reading.downcast_ref::<Result<T, Failure>>().cloned());
        result.unwrap_or_else(|| Err(Failure::Internal("a reading of the servers has failed".into())))
    }

    fn start<T: Send + Sync + 'static>(
        &self,
        queue: Arc<Queue>,
        what: String,
        pause: impl Future<Output = ()> + Send + 'static,
        read: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, Option<Reading>> {
        let (mut result, received) = oneshot::channel::<Reading>();
        let (running, thread, runtime) =
            (self.running.clone(), self.thread.clone(), self.node_runtime.clone());
        let mut read = Box::pin(read);
        // The work takes another thread's time. What it opens may outlive it, and must belong to the node's runtime.
        let read = poll_fn(move |context| {
            let _runtime = runtime.enter();
            read.as_mut().poll(context)
        });
        self.node_runtime.spawn(async move {
            let admitted = async {
                let turn = queue.turn().await?;
                pause.await;
                Ok((turn, running.acquire().await))
            };
            let admitted: Result<_, Failure> = tokio::select! {
                biased;
                () = result.closed() => return,
                admitted = admitted => admitted,
            };
            lock(&queue.waiting).remove(&what);
            let reading = match admitted {
                Ok(_held) => Ok(thread.run(read).await),
                Err(overloaded) => Err(overloaded),
            };
            let _callers_may_have_left = result.send(Arc::new(reading));
        });
        received.map(Result::ok).boxed()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use futures::future::{join_all, ready};

    use super::*;

    fn line() -> Line {
        Line::Plans(ClusterId("c".into()))
    }

    #[tokio::test]
    async fn equal_requests_share_a_reading_that_begins_after_them_and_too_many_others_are_refused() {
        let (readings, begun) = (Readings::on_current_runtime(), Arc::new(AtomicU32::new(0)));
        let ask = |what: usize| {
            let begun = begun.clone();
            readings.share((line(), what.to_string()), ready(()), async move { begun.fetch_add(1, SeqCst) })
        };
        let turn = readings.turn(line()).await.unwrap();
        let mut crowd = Box::pin(join_all((0..300).map(|n| ask(n % WAITING_MAX))));
        assert!((&mut crowd).now_or_never().is_none());
        while readings.queue(line()).places.available_permits() > 0 {
            assert!((&mut crowd).now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        assert_eq!((ask(WAITING_MAX).await, begun.load(SeqCst)), (Err(Failure::Overloaded(WAITING_MAX)), 0));
        drop(turn);
        assert!(crowd.await.iter().all(Result::is_ok));
        assert!(begun.load(SeqCst) < 2 * WAITING_MAX as u32);
        let before = begun.load(SeqCst);
        assert_eq!(ask(0).await, Ok(before));
    }

    #[tokio::test]
    async fn a_caller_that_leaves_does_not_free_the_line_before_its_reading_ends() {
        let (readings, (began, has_begun), (end, ended)) =
            (Readings::on_current_runtime(), oneshot::channel(), oneshot::channel::<()>());
        let read = async move { (began.send(()), ended.await).0 };
        tokio::select! {
            _ = readings.share((line(), String::new()), ready(()), read) => unreachable!("the reading waits"),
            _ = has_begun => {}
        }
        tokio::task::yield_now().await;
        assert!(readings.queue(line()).turn.try_lock().is_err());
        drop(end);
        assert!(readings.turn(line()).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_burst_the_turns_keep_to_the_interval() {
        let (readings, began) = (Readings::on_current_runtime(), Instant::now());
        for _ in 0..=BURST + 10 {
            readings.turn(line()).await.unwrap();
        }
        assert_eq!(began.elapsed(), INTERVAL * 10);
    }
}
