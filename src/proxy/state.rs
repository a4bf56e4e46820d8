//! The proxy's shared state: what the nodes have reported about each cluster, and the listeners whose routes
//! depend on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

use super::{
    facts::{ClusterSnapshot, ClusterView, PrimaryEvent},
    listener::Listener,
    route::Route,
    spec::{ListenerSpec, Target, Verify},
    verify::{Gates, Verifier},
};
use quorate_model::address::Address;
use quorate_proto::v1 as pb;

/// The most faults that the nodes are told, who limit the size of the request.
const FAULTS_MAX: usize = 50;

/// The quality of a node's reports, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeHealth {
    /// The node reaches the primary and all replicas.
    Healthy,
    /// The node cannot reach some replicas.
    MissingReplicas,
    /// The node responds, but is slow, cannot reach the primary, or is behind the other nodes in the Raft
    /// log.
    Degraded,
    /// The node does not respond.
    Unreachable,
}

/// The state shared by watchers and listeners. Clusters are keyed by the name used in the listener's
/// configuration.
#[derive(Debug)]
pub struct ProxyState {
    pub verifier: Arc<Verifier>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    clusters: BTreeMap<String, ClusterView>,
    listeners: Vec<Arc<Listener>>,
    /// The gates of the clusters that have, or have had, a verifying listener.
    gates: BTreeMap<String, Arc<Gates>>,
    /// The clusters that have one in the current configuration.
    verified: BTreeSet<String>,
    nodes: BTreeMap<String, NodeHealth>,
    /// When the certificate expires that the proxy presents to the nodes.
    client_expiry: Option<SystemTime>,
}

impl ProxyState {
    pub fn new(verifier: Verifier) -> Self {
        Self { verifier: Arc::new(verifier), inner: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the gates for a new verifying listener.
    pub(crate) fn gates_for(&self, spec: &ListenerSpec) -> Arc<Gates> {
        let create = || Arc::new(Gates::new(self.verifier.clone()));
        let gates = self.lock().gates.entry(spec.cluster.clone()).or_insert_with(create).clone();
        if spec.proxy_protocol {
            gates.use_proxy_protocol(true);
        }
        gates
    }

    pub(crate) fn gates(&self) -> BTreeMap<String, Arc<Gates>> {
        self.lock().gates.clone()
    }

    /// Records which of the configured listeners verify commits.
    pub(crate) fn set_verified<'a>(&self, specs: impl Iterator<Item = &'a ListenerSpec>) {
        let verifying: Vec<_> = specs.filter(|spec| spec.verify != Verify::Off).collect();
        self.lock().verified = verifying.iter().map(|spec| spec.cluster.clone()).collect();
        for (name, gates) in self.gates() {
            gates
                .use_proxy_protocol(verifying.iter().any(|spec| spec.cluster == name && spec.proxy_protocol));
        }
    }

    pub(crate) fn is_verified(&self, name: &str) -> bool {
        self.lock().verified.contains(name)
    }

    /// Returns what the nodes must know about the servers on which this proxy could not verify commits.
    pub(crate) fn faults(&self) -> Vec<pb::ProxyFault> {
        let (inner, mut faults) = (self.lock(), Vec::new());
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        for (name, gates) in inner.gates.iter().filter(|(name, _)| inner.verified.contains(*name)) {
            let id = inner.clusters.get(name).map(|view| &view.cluster).filter(|id| !id.is_empty());
            faults.extend(gates.faults().into_iter().map(|(server, why)| pb::ProxyFault {
                proxy: host.clone(),
                cluster: id.unwrap_or(name).clone(),
                server: server.map(|server| server.to_string()).unwrap_or_default(),
                why,
            }));
        }
        faults.truncate(FAULTS_MAX);
        faults
    }

    pub(crate) fn set_client_expiry(&self, expiry: Option<SystemTime>) {
        self.lock().client_expiry = expiry;
    }

    pub fn client_expiry(&self) -> Option<SystemTime> {
        self.lock().client_expiry
    }

    /// Registers a listener. It receives route updates for as long as it is configured or has connections.
    pub fn register(&self, listener: &Arc<Listener>) {
        let mut inner = self.lock();
        inner.listeners.retain(|other| Arc::strong_count(other) > 1 || !other.connections.is_empty());
        inner.listeners.push(listener.clone());
        let cluster = inner.clusters.entry(listener.spec.cluster.clone()).or_default();
        listener.gates.iter().for_each(|gates| gates.follow(cluster));
        listener.set_route(Route::compute(cluster, &listener.spec.target));
    }

    /// Returns all listeners, including closed ones that still have connections.
    pub fn listeners(&self) -> Vec<Arc<Listener>> {
        self.lock().listeners.clone()
    }

    /// Returns the primary epoch of each cluster.
    pub(crate) fn epochs(&self) -> Vec<(String, u64)> {
        self.lock().clusters.iter().map(|(name, view)| (name.clone(), view.epoch)).collect()
    }

    /// Replaces the set of watched nodes. Each counts as unreachable until it responds.
    pub fn set_nodes(&self, nodes: impl Iterator<Item = String>) {
        self.lock().nodes = nodes.map(|node| (node, NodeHealth::Unreachable)).collect();
    }

    /// Records a node's health. Returns whether the node changed between reachable and unreachable.
    pub(crate) fn set_node_health(&self, node: &str, health: NodeHealth) -> bool {
        let before = self.lock().nodes.insert(node.to_owned(), health).unwrap_or(NodeHealth::Unreachable);
        (before == NodeHealth::Unreachable) != (health == NodeHealth::Unreachable)
    }

    /// Marks a node that is slow to respond as degraded, so that the other nodes are preferred.
    pub(crate) fn mark_slow(&self, node: &str) {
        if let Some(health) = self.lock().nodes.get_mut(node) {
            *health = NodeHealth::Degraded.max(*health);
        }
    }

    /// Returns the name and health of each node.
    pub fn nodes(&self) -> Vec<(String, NodeHealth)> {
        self.lock().nodes.iter().map(|(node, health)| (node.clone(), *health)).collect()
    }

    /// Returns whether this is the healthiest node. Ties are broken by name.
    pub fn is_best(&self, node: &str) -> bool {
        let inner = self.lock();
        inner.nodes.iter().min_by_key(|(_, health)| **health).is_some_and(|(best, _)| best == node)
    }

    /// Returns the names of the clusters that have a listener, or only of those that have a listener for
    /// replicas.
    pub(crate) fn cluster_names(&self, replicas_only: bool) -> Vec<String> {
        let inner = self.lock();
        let listeners = inner
            .listeners
            .iter()
            .filter(|listener| !replicas_only || listener.spec.target != Target::Primary);
        let mut names: Vec<String> = listeners.map(|listener| listener.spec.cluster.clone()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the names, and the ids if they are known, of the clusters that have a listener for the primary.
    pub(crate) fn primary_names_and_ids(&self) -> Vec<String> {
        let inner = self.lock();
        let names = inner
            .listeners
            .iter()
            .filter(|listener| listener.spec.target == Target::Primary)
            .map(|listener| &listener.spec.cluster);
        let ids = names.clone().filter_map(|name| inner.clusters.get(name)).map(|view| &view.cluster);
        let all: BTreeSet<&String> = names.chain(ids).filter(|name| !name.is_empty()).collect();
        all.into_iter().cloned().collect()
    }

    /// Returns whether no request is in flight to the primary of the cluster with this id. With `sessions_only`,
    /// listeners that only forward bytes are ignored.
    pub fn is_drained(&self, cluster: &str, sessions_only: bool) -> bool {
        let inner = self.lock();
        let is_of_cluster =
            |name: &String| inner.clusters.get(name).is_some_and(|view| view.cluster == cluster);
        let primary_listeners =
            inner.listeners.iter().filter(|listener| listener.spec.target == Target::Primary);
        primary_listeners
            .filter(|listener| is_of_cluster(&listener.spec.cluster))
            .filter(|listener| !sessions_only || listener.sessions.is_some())
            .all(|listener| listener.connections.is_drained())
    }

    /// Returns the replicas that readers may be routed to, each with whether it responds to the nodes'
    /// probes.
    pub fn replicas(&self) -> BTreeMap<Address, bool> {
        let names = self.cluster_names(true);
        let inner = self.lock();
        let replicas =
            names.iter().filter_map(|name| inner.clusters.get(name)).flat_map(|view| &view.replicas);
        replicas
            .filter(|replica| replica.in_service)
            .map(|replica| (replica.address.clone(), replica.is_reachable))
            .collect()
    }

    /// Records whether the proxy's own probe can reach a replica.
    pub(crate) fn set_unreachable(&self, server: &Address, unreachable: bool) {
        if unreachable {
            let has_replica =
                |_: &str, view: &ClusterView| view.replicas.iter().any(|replica| replica.address == *server);
            self.update_clusters(has_replica, |view| {
                if view.unreachable.insert(server.clone()) {
                    tracing::warn!(%server, "the proxy cannot reach this replica");
                }
            });
        } else {
            self.update_clusters(
                |_, view| view.unreachable.contains(server),
                |view| {
                    view.unreachable.remove(server);
                },
            );
        }
    }

    /// Fills in the snapshot's entries for replicas that its node could not reach, using their last known
    /// state, which other nodes may have reported.
    pub(crate) fn fill_gaps(&self, name: &str, snapshot: &mut ClusterSnapshot) {
        if let Some(view) = self.lock().clusters.get(name) {
            view.fill_gaps(snapshot);
        }
    }

    /// Returns the configured names that refer to the cluster with this id, or that are not resolved yet.
    pub fn names_of(&self, cluster: &str) -> Vec<String> {
        let inner = self.lock();
        let matching =
            inner.clusters.iter().filter(|(_, view)| view.cluster.is_empty() || view.cluster == cluster);
        matching.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the highest known log index and the id of the named cluster.
    pub(crate) fn index_and_id(&self, name: &str) -> (u64, String) {
        let inner = self.lock();
        inner.clusters.get(name).map(|view| (view.index, view.cluster.clone())).unwrap_or_default()
    }

    /// Applies a node's snapshot of the named cluster. Returns whether it was accepted; see
    /// [`ClusterView::apply_snapshot`].
    pub(crate) fn apply_snapshot(
        &self,
        name: &str,
        snapshot: &ClusterSnapshot,
        linearizable_after: Option<u64>,
    ) -> bool {
        let mut accepted = false;
        self.update_clusters(
            |configured_name, _| configured_name == name,
            |view| accepted = view.apply_snapshot(snapshot.clone(), linearizable_after),
        );
        accepted
    }

    /// Applies an event to the cluster with this id.
    pub fn apply_event(&self, cluster: &str, index: u64, event: &PrimaryEvent) {
        self.update_clusters(
            |_, view| view.cluster == cluster,
            |view| view.apply_event(index, event.clone()),
        );
    }

    /// Applies `update` to each cluster that `selects` accepts, given its configured name and its view, and
    /// recomputes the routes of its listeners.
    fn update_clusters(
        &self,
        selects: impl Fn(&str, &ClusterView) -> bool,
        mut update: impl FnMut(&mut ClusterView),
    ) {
        let mut inner = self.lock();
        let Inner { clusters, listeners, gates, .. } = &mut *inner;
        for (name, view) in clusters.iter_mut().filter(|(name, view)| selects(name, view)) {
            let before = (view.epoch, view.primary.clone());
            update(view);
            if before != (view.epoch, view.primary.clone()) {
                let primary = view.primary.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
                tracing::info!(cluster = name, epoch = view.epoch, %primary, "primary changed");
            }
            if let Some(gates) = gates.get(name) {
                gates.follow(view);
            }
            for listener in listeners.iter().filter(|listener| listener.spec.cluster == *name) {
                listener.set_route(Route::compute(view, &listener.spec.target));
            }
        }
    }
}
