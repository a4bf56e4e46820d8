//! The table of a listener's open connections, used to close all connections to one server.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::Context,
    time::Duration,
};

use futures::{future::AbortHandle, task::AtomicWaker};

use quorate_model::address::Address;
use tokio::time::Instant;

/// How long a replica may fail to qualify before its connections are closed. A change of its source takes less.
const UNFIT_GRACE: Duration = Duration::from_secs(2);

/// The byte counters and the drain state of one connection.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Bytes from the client.
    pub up: AtomicU64,
    /// Bytes to the client.
    pub down: AtomicU64,
    /// Whether the connection is to be closed for a switchover.
    pub drain: Drain,
}

/// The request to close a connection as soon as its running statement has been answered.
#[derive(Debug, Default)]
pub struct Drain {
    requested: AtomicBool,
    /// The connection stays open, but no request is in flight to the server.
    quiet: AtomicBool,
    /// The session is idle between transactions, so a switchover neither wakes it nor waits for it.
    dormant: AtomicBool,
    /// The server was replaced during a hold, so it is probably still running.
    switched_over: AtomicBool,
    /// Since when the replica no longer qualifies for its listener.
    unfit_since: Mutex<Option<Instant>>,
    waker: AtomicWaker,
}

impl Drain {
    /// Returns whether draining is requested, and wakes the task when that changes.
    pub fn is_requested(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.requested.load(SeqCst)
    }

    /// Reports that no request is in flight, so the switchover need not wait for this connection before it
    /// makes the primary read-only.
    pub(crate) fn set_quiet(&self) {
        self.quiet.store(true, SeqCst);
    }

    /// A dormant session must clear this before it next asks [`Self::is_requested`]. The session then sees the
    /// request, or the switchover sees the session.
    pub(crate) fn set_dormant(&self, dormant: bool) {
        self.dormant.store(dormant, SeqCst);
    }

    pub(crate) fn has_switched_over(&self) -> bool {
        self.switched_over.load(SeqCst)
    }

    /// Returns whether the replica must get no further statement. The next statement wakes the task, so no timer does.
    pub(crate) fn is_unfit(&self) -> bool {
        self.unfit_since
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|since| since.elapsed() >= UNFIT_GRACE)
    }

    pub(crate) fn set_unfit(&self, is_unfit: bool) {
        let mut since = self.unfit_since.lock().unwrap_or_else(PoisonError::into_inner);
        *since = is_unfit.then(|| since.unwrap_or_else(Instant::now));
    }

    fn is_quiet(&self) -> bool {
        self.dormant.load(SeqCst) || self.quiet.load(SeqCst)
    }

    fn request(&self, requested: bool) {
        if self.requested.swap(requested, SeqCst) != requested {
            self.quiet.store(false, SeqCst);
            if !self.dormant.load(SeqCst) {
                self.waker.wake();
            }
        }
    }
}

impl Traffic {
    /// Returns the bytes from and to the client.
    pub fn read(&self) -> (u64, u64) {
        (self.up.load(Relaxed), self.down.load(Relaxed))
    }
}

/// The open connections of one listener.
#[derive(Debug, Default)]
pub struct ConnectionTable(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    last_id: u64,
    open: HashMap<u64, Connection>,
    servers: HashMap<Address, usize>,
    /// Bytes from and to the clients of closed connections.
    closed_bytes: (u64, u64),
}

#[derive(Debug)]
struct Connection {
    server: Address,
    abort: AbortHandle,
    traffic: Arc<Traffic>,
}

impl ConnectionTable {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection and returns its id.
    pub fn insert(&self, server: Address, abort: AbortHandle, traffic: Arc<Traffic>) -> u64 {
        let mut inner = self.lock();
        inner.last_id += 1;
        let id = inner.last_id;
        *inner.servers.entry(server.clone()).or_default() += 1;
        inner.open.insert(id, Connection { server, abort, traffic });
        id
    }

    /// Removes a closed connection and adds its bytes to the totals.
    pub fn remove(&self, id: u64) {
        let mut inner = self.lock();
        let Some(Connection { server, traffic, .. }) = inner.open.remove(&id) else { return };
        let (up, down) = traffic.read();
        inner.closed_bytes.0 += up;
        inner.closed_bytes.1 += down;
        let remaining = inner.servers.get_mut(&server).map(|count| {
            *count -= 1;
            *count
        });
        if remaining == Some(0) {
            inner.servers.remove(&server);
        }
    }

    /// Closes the connections to all servers for which `keep` returns false. Returns the handles of the sessions
    /// that were dormant in a switchover, which the caller must abort later.
    pub(crate) fn retain_servers(&self, keep: impl Fn(&Address) -> bool) -> Vec<AbortHandle> {
        let mut dormant = Vec::new();
        for Connection { server, abort, traffic } in self.lock().open.values() {
            let drain = &traffic.drain;
            if drain.has_switched_over() || keep(server) {
                continue;
            }
            drain.switched_over.store(drain.requested.load(SeqCst), SeqCst);
            match drain.has_switched_over() && drain.dormant.load(SeqCst) {
                true => dormant.push(abort.clone()),
                false => abort.abort(),
            }
        }
        dormant
    }

    /// Starts or stops draining all connections.
    pub(crate) fn set_draining(&self, draining: bool) {
        self.lock().open.values().for_each(|connection| connection.traffic.drain.request(draining));
    }

    /// Tells each connection whether its replica still qualifies.
    pub(crate) fn set_unfit(&self, is_unfit: impl Fn(&Address) -> bool) {
        self.lock().open.values().for_each(|it| it.traffic.drain.set_unfit(is_unfit(&it.server)));
    }

    /// Returns whether every draining connection is closed or quiet.
    pub fn is_drained(&self) -> bool {
        self.lock().open.values().all(|connection| connection.traffic.drain.is_quiet())
    }

    pub fn is_empty(&self) -> bool {
        self.lock().open.is_empty()
    }

    /// Returns the number of connections to each server.
    pub fn servers(&self) -> HashMap<Address, usize> {
        self.lock().servers.clone()
    }

    /// Returns the number of connections to this server.
    pub(crate) fn count_for(&self, server: &Address) -> usize {
        self.lock().servers.get(server).copied().unwrap_or_default()
    }

    /// Returns the total bytes from and to clients, including closed connections.
    pub(crate) fn total_bytes(&self) -> (u64, u64) {
        let inner = self.lock();
        let open = inner.open.values().map(|connection| connection.traffic.read());
        open.fold(inner.closed_bytes, |(up, down), (more_up, more_down)| (up + more_up, down + more_down))
    }
}
