//! The forwarding threads. Each has its own runtime and a connection stays on one thread, which avoids
//! cross-thread wakeups.

use std::{
    future::{Future, pending},
    io,
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use tokio::runtime::{Builder, Handle};

/// The pool of forwarding threads.
pub struct Workers(Vec<Worker>);

struct Worker {
    handle: Handle,
    busy: Arc<AtomicUsize>,
}

impl Workers {
    /// Starts `count` threads, or one per CPU.
    pub fn start(count: Option<NonZeroUsize>) -> io::Result<Self> {
        let count = count.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get);
        (0..count).map(Worker::start).collect::<io::Result<_>>().map(Self)
    }

    /// Runs a connection on the thread that has the fewest connections.
    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let Some(worker) = self.0.iter().min_by_key(|worker| worker.busy.load(Relaxed)) else { return };
        let busy = worker.busy.clone();
        busy.fetch_add(1, Relaxed);
        worker.handle.spawn(async move {
            connection.await;
            busy.fetch_sub(1, Relaxed);
        });
    }
}

impl Worker {
    fn start(number: usize) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        thread::Builder::new()
            .name(format!("forward-{number}"))
            .spawn(move || runtime.block_on(pending::<()>()))?;
        Ok(Self { handle, busy: Arc::default() })
    }
}
