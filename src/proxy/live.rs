//! The connections that a listener has open, by server, so that those to one can be ended.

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
};

use futures::{future::AbortHandle, task::AtomicWaker};

use crate::model::address::Address;

/// Bytes that went through.
#[derive(Debug, Default)]
pub struct Traffic {
    /// From clients.
    pub up: AtomicU64,
    /// To clients.
    pub down: AtomicU64,
    /// Whether the connection is to be closed for a switchover.
    pub drain: Drain,
}

/// The request to close a connection as soon as its running statement has been answered.
#[derive(Debug, Default)]
pub struct Drain {
    requested: AtomicBool,
    /// The connection stays open, but no request is on its way to the server.
    quiet: AtomicBool,
    waker: AtomicWaker,
}

impl Drain {
    /// Returns whether draining is requested, and wakes the task when that changes.
    pub fn is_requested(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.requested.load(SeqCst)
    }

    /// Reports that the fence need not wait for this connection.
    pub fn set_quiet(&self) {
        self.quiet.store(true, SeqCst);
    }

    fn request(&self, requested: bool) {
        if self.requested.swap(requested, SeqCst) != requested {
            self.quiet.store(false, SeqCst);
            self.waker.wake();
        }
    }
}

impl Traffic {
    /// Both, as they stand.
    pub fn read(&self) -> (u64, u64) {
        (self.up.load(Relaxed), self.down.load(Relaxed))
    }
}

/// Those that are open.
#[derive(Debug, Default)]
pub struct Live(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    next: u64,
    open: HashMap<u64, Connection>,
    servers: HashMap<Address, usize>,
    /// Of those that are closed.
    passed: (u64, u64),
}

#[derive(Debug)]
struct Connection {
    server: Address,
    end: AbortHandle,
    traffic: Arc<Traffic>,
}

impl Live {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes one up; its number.
    pub fn enter(&self, server: Address, end: AbortHandle, traffic: Arc<Traffic>) -> u64 {
        let mut inner = self.lock();
        inner.next += 1;
        let number = inner.next;
        *inner.servers.entry(server.clone()).or_default() += 1;
        inner.open.insert(number, Connection { server, end, traffic });
        number
    }

    /// It is closed.
    pub fn leave(&self, number: u64) {
        let mut inner = self.lock();
        let Some(Connection { server, traffic, .. }) = inner.open.remove(&number) else { return };
        let (up, down) = traffic.read();
        inner.passed.0 += up;
        inner.passed.1 += down;
        let left = inner.servers.get_mut(&server).map(|count| {
            *count -= 1;
            *count
        });
        if left == Some(0) {
            inner.servers.remove(&server);
        }
    }

    /// Ends those whose server is none of them any more.
    pub fn keep(&self, stays: impl Fn(&Address) -> bool) {
        let inner = self.lock();
        inner.open.values().filter(|one| !stays(&one.server)).for_each(|one| one.end.abort());
    }

    /// Starts or stops draining all connections.
    pub fn set_draining(&self, draining: bool) {
        self.lock().open.values().for_each(|one| one.traffic.drain.request(draining));
    }

    /// Returns whether every draining connection is closed or quiet.
    pub fn is_drained(&self) -> bool {
        self.lock().open.values().all(|one| one.traffic.drain.quiet.load(SeqCst))
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.lock().open.is_empty()
    }

    /// How many there are of each server.
    pub fn servers(&self) -> HashMap<Address, usize> {
        self.lock().servers.clone()
    }

    /// How many this server has.
    pub fn of(&self, server: &Address) -> usize {
        self.lock().servers.get(server).copied().unwrap_or_default()
    }

    /// Bytes from clients and to them, so far.
    pub fn passed(&self) -> (u64, u64) {
        let inner = self.lock();
        let open = inner.open.values().map(|one| one.traffic.read());
        open.fold(inner.passed, |(up, down), (more_up, more_down)| (up + more_up, down + more_down))
    }
}
