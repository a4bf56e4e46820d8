//! The thread that does all work in proportion to the number of servers: probing, observing and reconciling.
//! It has its own runtime, so that this work cannot delay Raft or a recovery on the control thread.

use std::{io, thread};

use futures::future::BoxFuture;
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinHandle,
};

/// A single-threaded runtime on a thread of its own. Dropping the value ends the thread and its tasks.
pub struct FleetThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl FleetThread {
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        thread::Builder::new().name("fleet".into()).spawn(move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(Self { runtime: handle, _stop: stop })
    }

    /// Spawns a task on the thread.
    pub fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        self.runtime.spawn(task)
    }
}
