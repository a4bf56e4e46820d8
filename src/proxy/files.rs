//! Keeps the proxy within its limit of open files. A client is served only once both of its sockets are sure
//! to be available.

use std::{fs, sync::Arc};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Files kept free for the HTTP port, name lookups, probes and reloads. A hundredth of the limit is added.
const RESERVE: usize = 16;

/// A permit for two file descriptors: the client's socket and the server's.
pub type FilePermit = OwnedSemaphorePermit;

/// The number of clients that can be served at once.
#[derive(Debug, Clone)]
pub struct FileBudget(Arc<Semaphore>);

impl FileBudget {
    /// Computes the budget from the unused file descriptors, minus a reserve for this many listeners and
    /// nodes.
    pub fn new(listeners: usize, nodes: usize) -> Self {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let open = fs::read_dir("/proc/self/fd").map_or(RESERVE, Iterator::count);
        // A listener also holds the client that waits for a permit, and a reload connects to each node a
        // second time. The verification of commits has a session on the primary, and tries a login on other servers.
        let reserved = open + RESERVE + limit / 100 + 4 * listeners + 2 * nodes;
        let clients = (limit.saturating_sub(reserved) / 2).max(1);
        tracing::info!(limit, clients, "maximum number of clients, derived from the limit of open files");
        Self(Arc::new(Semaphore::new(clients)))
    }

    /// Waits for a permit. Permits are granted in the order of the calls.
    pub async fn acquire(&self) -> FilePermit {
        self.0.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns a permit if one is free and no client waits for it.
    pub fn try_acquire(&self) -> Option<FilePermit> {
        self.0.clone().try_acquire_owned().ok()
    }
}

/// Raises the limit of open files to the hard limit.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(
            "cannot raise the limit of open files above {}: {error}",
            limit.current.unwrap_or(u64::MAX)
        );
    }
}
