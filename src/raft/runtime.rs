//! Task spawning and randomness for a node, including openraft's own tasks. They come from tokio and the
//! system, or from a simulated [`Process`](super::ports::Process) if one is in scope.

use std::future::{Future, pending};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use openraft::AsyncRuntime;
use openraft_rt::OptionalSend;
use openraft_rt::deterministic_rng::DeterministicRng;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::ports::Process;

// This type is deprecated in favour of a separate crate. Using it saves a dependency.
#[allow(deprecated)]
use openraft::impls::TokioRuntime;

tokio::task_local! {
    /// The simulated process of the current task. Spawned tasks inherit it.
    static PROCESS: Arc<dyn Process>;
}

/// Runs `work`, and every task that it spawns, in the given process.
pub async fn within<F: Future>(process: Option<Arc<dyn Process>>, work: F) -> F::Output {
    match process {
        Some(process) => PROCESS.scope(process, work).await,
        None => work.await,
    }
}

/// Wraps `work` so that it runs in the caller's process when it is spawned.
pub fn task(work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    match PROCESS.try_with(Arc::clone) {
        Ok(process) => process.task(PROCESS.scope(process.clone(), work).boxed()),
        Err(_) => work.boxed(),
    }
}

/// Spawns a task in the caller's process.
pub fn spawn<T>(task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    let Ok(process) = PROCESS.try_with(Arc::clone) else { return tokio::spawn(task) };
    let (sender, mut receiver) = oneshot::channel();
    let work = async move {
        // The receiver may have been dropped.
        let _ = sender.send(task.await);
    };
    let work = process.task(PROCESS.scope(process.clone(), work).boxed());
    tokio::spawn(async move {
        work.await;
        match receiver.try_recv() {
            Ok(output) => output,
            // The simulated process was killed.
            Err(_) => pending().await,
        }
    })
}

/// Spawns a task in the given process.
pub(crate) fn spawn_within<T>(process: Option<Arc<dyn Process>>, task: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    match process {
        Some(process) => PROCESS.sync_scope(process, || spawn(task)),
        None => tokio::spawn(task),
    }
}

/// Runs blocking work on tokio's blocking pool. In a simulated process, which has one thread, runs it inline.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match PROCESS.try_with(|_| ()) {
        Ok(()) => Ok(work()),
        Err(_) => tokio::task::spawn_blocking(work).await.map_err(io::Error::other),
    }
}

pub(crate) fn random_u64() -> u64 {
    PROCESS.try_with(|process| process.chance()).unwrap_or_else(|_| rand::random())
}

/// openraft's `AsyncRuntime`, on top of the functions in this module.
pub struct Runtime(TokioRuntime);

impl std::fmt::Debug for Runtime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Runtime")
    }
}

/// Source of seeded generators. It is the only way to get openraft's generator type without depending on the
/// same release of `rand`.
type Seeded = DeterministicRng<TokioRuntime>;

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let generator = Seeded::scope(random_u64(), async { Seeded::thread_rng() });
        generator.now_or_never().expect("the future has no await point")
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
