//! One listener as its connections know it: where they go, who is open, who waits.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::{AbortHandle, AbortRegistration};
use tokio::sync::watch;

use super::{
    dial::Names,
    files::FileBudget,
    health::FailingReplicas,
    live::{Live, Traffic},
    route::Route,
    wish::{To, Wish},
};
use crate::model::address::Address;

/// What holds for all listeners.
#[derive(Debug)]
pub struct Terms {
    /// How long a connection waits for a server that takes it.
    pub hold: Duration,
    held_max: usize,
    held: AtomicUsize,
    /// Addresses behind servers' names.
    pub names: Names,
    /// The permits for open files.
    pub files: FileBudget,
    /// The replicas that are tried last.
    pub failing: FailingReplicas,
}

impl Terms {
    /// As the command line has them.
    pub fn new(hold: Duration, held_max: usize, files: FileBudget) -> Self {
        let (names, failing) = Default::default();
        Self { hold, held_max, held: AtomicUsize::new(0), names, files, failing }
    }
}

/// One that waits.
pub struct Held<'a>(&'a Listener);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
        self.0.terms.held.fetch_sub(1, Relaxed);
    }
}

/// What became of connections.
#[derive(Debug, Default)]
pub struct Counts {
    /// Led to a server.
    pub led: AtomicU64,
    /// Told that there is none.
    pub refused: AtomicU64,
    /// Ended because their server was replaced.
    pub ended: AtomicU64,
}

/// One listener.
#[derive(Debug)]
pub struct Listener {
    /// What it is to do.
    pub wish: Wish,
    /// What holds for all.
    pub terms: Arc<Terms>,
    /// Open connections.
    pub live: Live,
    /// What became of all.
    pub counts: Counts,
    route: watch::Sender<Route>,
    waiting: AtomicUsize,
}

impl Listener {
    /// One that knows no way yet.
    pub fn new(wish: Wish, terms: Arc<Terms>) -> Self {
        let (live, counts) = (Live::default(), Counts::default());
        Self { wish, terms, live, counts, route: watch::Sender::default(), waiting: AtomicUsize::new(0) }
    }

    /// Leads new connections so from now on, and ends old ones that must not stay where they are.
    pub fn lead(&self, route: Route) {
        let changed = self.route.send_if_modified(|old| {
            let changed = *old != route;
            *old = route;
            changed
        });
        if changed {
            let route = self.route.borrow();
            self.live.keep(|server| route.lets_stay(server));
            self.live.set_draining(route.draining);
        }
    }

    /// The way, and its changes.
    pub fn route(&self) -> watch::Receiver<Route> {
        self.route.subscribe()
    }

    /// The next server for a new connection.
    pub fn choose(&self, route: &Route, failed: &[Address]) -> Option<Address> {
        let choose = |avoided: &[Address]| route.choose(avoided, |server| self.live.of(server));
        match self.wish.to {
            To::Primary => choose(failed),
            To::Replicas { .. } => {
                choose(&[failed, &self.terms.failing.list()].concat()).or_else(|| choose(failed))
            }
        }
    }

    /// Takes up a connection to that server, if it is still one to be led to.
    pub fn enter(self: &Arc<Self>, server: Address) -> Option<(Entered, AbortRegistration)> {
        let (end, registration) = AbortHandle::new_pair();
        let traffic = Arc::new(Traffic::default());
        let number = self.live.enter(server.clone(), end, traffic.clone());
        let entered = Entered { listener: self.clone(), number, traffic };
        // Looked at after it is known to `lead`: one of both sees the other.
        let route = self.route.borrow();
        (route.lets_stay(&server) && !route.draining).then_some((entered, registration))
    }

    /// How many wait.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// A place among those that wait, if there is one.
    pub fn hold(&self) -> Option<Held<'_>> {
        let held = Held(self);
        self.waiting.fetch_add(1, Relaxed);
        (self.terms.held.fetch_add(1, Relaxed) < self.terms.held_max).then_some(held)
    }
}

/// An open connection, until it is dropped.
pub struct Entered {
    listener: Arc<Listener>,
    number: u64,
    /// What went through it.
    pub traffic: Arc<Traffic>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.listener.live.leave(self.number);
    }
}
