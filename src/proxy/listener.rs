//! The runtime state of one listener: its route, its open connections and its waiting clients.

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
    connection_table::{ConnectionTable, Traffic},
    files::FileBudget,
    health::FailingReplicas,
    route::Route,
    session::{pacing, settings::Sessions},
    spec::{ListenerSpec, Target},
    verify::{Checkpoint, Gate, Gates},
};
use quorate_model::address::Address;

/// The limits and state that all listeners share.
#[derive(Debug)]
pub struct SharedResources {
    /// How long a client waits for a server to become available.
    pub hold: Duration,
    held_max: usize,
    held: AtomicUsize,
    /// The permits for open files.
    pub files: FileBudget,
    /// The replicas that are tried last.
    pub failing: FailingReplicas,
}

impl SharedResources {
    pub fn new(hold: Duration, held_max: usize, files: FileBudget) -> Self {
        Self { hold, held_max, held: AtomicUsize::new(0), files, failing: FailingReplicas::default() }
    }
}

/// A waiting client's slot, which is released on drop.
pub struct WaitPermit<'a>(&'a Listener);

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
        self.0.shared.held.fetch_sub(1, Relaxed);
    }
}

/// Connection counters for the metrics.
#[derive(Debug, Default)]
pub struct Counts {
    /// Connections that were routed to a server.
    pub routed: AtomicU64,
    /// Connections that were refused with an error packet.
    pub refused: AtomicU64,
    /// Connections that the proxy closed because their server was replaced or is dead.
    pub ended: AtomicU64,
    /// Connections that were closed because an answer could not be verified.
    pub unverified: AtomicU64,
}

/// A configured listener and its connections.
#[derive(Debug)]
pub struct Listener {
    /// The listener's configuration.
    pub spec: ListenerSpec,
    pub shared: Arc<SharedResources>,
    /// Open connections.
    pub connections: ConnectionTable,
    pub counts: Counts,
    /// `None` if the listener only forwards bytes.
    pub sessions: Option<Arc<Sessions>>,
    /// `None` with `verify=off`.
    pub gates: Option<Arc<Gates>>,
    route: watch::Sender<Route>,
    waiting: AtomicUsize,
}

impl Listener {
    /// Creates a listener with an empty route.
    pub fn new(
        spec: ListenerSpec,
        shared: Arc<SharedResources>,
        sessions: Option<Arc<Sessions>>,
        gates: Option<Arc<Gates>>,
    ) -> Self {
        let (connections, counts) = (ConnectionTable::default(), Counts::default());
        Self {
            spec,
            shared,
            connections,
            counts,
            sessions,
            gates,
            route: watch::Sender::default(),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Sets the route for new connections, and closes existing connections to servers that it no longer
    /// allows.
    pub(crate) fn set_route(&self, route: Route) {
        let changed = self.route.send_if_modified(|old| {
            let changed = *old != route;
            if let Some(sessions) = self.sessions.as_ref().filter(|_| changed && !old.groups.is_empty()) {
                sessions.findings.clear();
            }
            *old = route;
            changed
        });
        if changed {
            let route = self.route.borrow();
            let dormant = self.connections.retain_servers(|server| route.keeps_connections_to(server));
            if !dormant.is_empty() {
                tokio::spawn(pacing::wake_gradually(dormant, self.route()));
            }
            self.connections.set_draining(route.draining);
            self.connections.set_unfit(|server| route.is_unfit(server));
        }
    }

    /// Subscribes to the current route and its changes.
    pub fn route(&self) -> watch::Receiver<Route> {
        self.route.subscribe()
    }

    /// Returns the next server to try, excluding `failed`. Replicas that recently failed for other clients
    /// are tried last.
    pub fn choose(&self, route: &Route, failed: &[Address]) -> Option<Address> {
        let choose = |avoided: &[Address]| route.choose(avoided, |server| self.connections.count_for(server));
        match self.spec.target {
            Target::Primary => choose(failed),
            Target::Replicas { .. } => {
                choose(&[failed, &self.shared.failing.list()].concat()).or_else(|| choose(failed))
            }
        }
    }

    pub fn gate(&self, server: &Address) -> Option<Arc<Gate>> {
        self.gates.as_ref().map(|gates| gates.of(server))
    }

    /// Returns the checkpoint for a new connection to the server.
    pub fn checkpoint(self: &Arc<Self>, server: &Address) -> Checkpoint {
        Checkpoint::new(self, self.gate(server))
    }

    /// Waits until the server's answers for a new client could be verified.
    pub async fn admit(&self, server: &Address) {
        if let Some(gate) = self.gate(server) {
            gate.admit().await;
        }
    }

    /// Registers a connection to the server. Returns `None` if the route no longer allows it.
    pub fn register(self: &Arc<Self>, server: Address) -> Option<(ConnectionGuard, AbortRegistration)> {
        let (abort, registration) = AbortHandle::new_pair();
        let traffic = Arc::new(Traffic::default());
        let id = self.connections.insert(server.clone(), abort, traffic.clone());
        let guard = ConnectionGuard { listener: self.clone(), id, traffic };
        // The route is checked after registering, so a concurrent `set_route` either closes this connection
        // or is seen here.
        let route = self.route.borrow();
        guard.traffic.drain.set_unfit(route.is_unfit(&server));
        (route.keeps_connections_to(&server) && !route.draining).then_some((guard, registration))
    }

    /// Returns the number of waiting clients.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// Takes a waiting slot. Returns `None` if the limit is reached.
    pub fn hold(&self) -> Option<WaitPermit<'_>> {
        let held = WaitPermit(self);
        self.waiting.fetch_add(1, Relaxed);
        (self.shared.held.fetch_add(1, Relaxed) < self.shared.held_max).then_some(held)
    }
}

/// The registration of an open connection, which is removed on drop.
pub struct ConnectionGuard {
    listener: Arc<Listener>,
    id: u64,
    pub traffic: Arc<Traffic>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.listener.connections.remove(self.id);
    }
}
