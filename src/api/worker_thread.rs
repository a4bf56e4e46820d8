//! A thread for work that grows with the fleet and that must delay neither Raft nor the probes.

use std::{
    future::{Future, pending},
    io,
    sync::{Mutex, PoisonError},
};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinSet,
};

/// A single-threaded runtime that starts on first use. Dropping the value ends the thread and its tasks.
pub struct WorkerThread {
    name: &'static str,
    /// The runtime, and the sender whose drop stops it.
    running: Mutex<Option<(Handle, oneshot::Sender<()>)>>,
}

/// Lowers the calling thread's priority, so that requests leave a busy CPU to Raft, the probes and recoveries.
pub(crate) fn give_way() {
    const NICENESS: i32 = 5;
    // Only Linux has a niceness for each thread.
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::nice(NICENESS)
    {
        tracing::debug!(%error, "cannot lower a thread's priority");
    }
}

impl WorkerThread {
    pub fn new(name: &'static str) -> Self {
        Self { name, running: Mutex::default() }
    }

    /// Runs `work` on the thread, or on the caller's thread if the system cannot start another. Dropping the
    /// returned future cancels the work.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        match self.runtime() {
            Ok(runtime) => run_on(&runtime, work).await,
            Err(error) => {
                tracing::debug!(thread = self.name, %error, "cannot start a worker thread");
                work.await
            }
        }
    }

    fn runtime(&self) -> io::Result<Handle> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((runtime, _)) = &*running {
            return Ok(runtime.clone());
        }
        let (started, start) = std::sync::mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        // The thread builds its own runtime, because an asynchronous caller must not drop one.
        std::thread::Builder::new().name(self.name.to_owned()).spawn(move || {
            give_way();
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                    runtime.shutdown_background();
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let runtime = start.recv().map_err(io::Error::other)??;
        *running = Some((runtime.clone(), stop));
        Ok(runtime)
    }
}

/// Runs `work` on another runtime. Dropping the returned future cancels the work.
pub(super) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    match task.join_next().await {
        Some(Ok(done)) => done,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The node is shutting down, and the caller's thread with it.
        _ => pending().await,
    }
}
