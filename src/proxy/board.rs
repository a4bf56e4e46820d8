//! What all nodes have said, and who is to know of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{
    facts::{Known, Reading, Told},
    listener::Listener,
    route::Route,
    wish::To,
};
use crate::model::address::Address;

/// How well a node tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Seen {
    /// It knows what is to be known.
    Well,
    /// Some replicas do not answer the node.
    Partly,
    /// It answers, but hears no primary, or less of the log than others.
    Dimly,
    /// It does not answer.
    Lost,
}

/// Clusters by the names that listeners have for them.
#[derive(Debug, Default)]
pub struct Board(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    clusters: BTreeMap<String, Known>,
    listeners: Vec<Arc<Listener>>,
    nodes: BTreeMap<String, Seen>,
}

impl Board {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This listener is led from now on, and as long as it has connections.
    pub fn admit(&self, listener: &Arc<Listener>) {
        let mut inner = self.lock();
        inner.listeners.retain(|one| Arc::strong_count(one) > 1 || !one.live.is_empty());
        inner.listeners.push(listener.clone());
        let known = inner.clusters.entry(listener.wish.cluster.clone()).or_default();
        listener.lead(Route::of(known, &listener.wish.to));
    }

    /// All listeners, and those that were closed and have connections.
    pub fn listeners(&self) -> Vec<Arc<Listener>> {
        self.lock().listeners.clone()
    }

    /// The epoch of each cluster.
    pub fn epochs(&self) -> Vec<(String, u64)> {
        self.lock().clusters.iter().map(|(name, known)| (name.clone(), known.epoch)).collect()
    }

    /// These nodes are watched from now on, and none was heard yet.
    pub fn watch(&self, nodes: impl Iterator<Item = String>) {
        self.lock().nodes = nodes.map(|node| (node, Seen::Lost)).collect();
    }

    /// How a node is seen now; whether it was lost by that, or found.
    pub fn see(&self, node: &str, seen: Seen) -> bool {
        let before = self.lock().nodes.insert(node.to_owned(), seen).unwrap_or(Seen::Lost);
        (before == Seen::Lost) != (seen == Seen::Lost)
    }

    /// Prefers the other nodes to one that is slow to respond.
    pub fn demote(&self, node: &str) {
        if let Some(seen) = self.lock().nodes.get_mut(node) {
            *seen = Seen::Dimly.max(*seen);
        }
    }

    /// All nodes.
    pub fn nodes(&self) -> Vec<(String, Seen)> {
        self.lock().nodes.iter().map(|(node, seen)| (node.clone(), *seen)).collect()
    }

    /// Whether nobody tells better than this one: the first of the best.
    pub fn is_best(&self, node: &str) -> bool {
        let inner = self.lock();
        inner.nodes.iter().min_by_key(|(_, seen)| **seen).is_some_and(|(best, _)| best == node)
    }

    /// Names of the clusters that somebody is led to; those with replicas only, if so wished.
    pub fn names(&self, replicas: bool) -> Vec<String> {
        let inner = self.lock();
        let some = inner.listeners.iter().filter(|one| !replicas || one.wish.to != To::Primary);
        let mut names: Vec<String> = some.map(|one| one.wish.cluster.clone()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the names, and the ids if they are known, of the clusters that have a listener for the primary.
    pub fn primary_names_and_ids(&self) -> Vec<String> {
        let inner = self.lock();
        let names =
            inner.listeners.iter().filter(|one| one.wish.to == To::Primary).map(|one| &one.wish.cluster);
        let ids = names.clone().filter_map(|name| inner.clusters.get(name)).map(|known| &known.cluster);
        let all: BTreeSet<&String> = names.chain(ids).filter(|name| !name.is_empty()).collect();
        all.into_iter().cloned().collect()
    }

    /// Returns whether no request is on its way to the primary of the cluster with this id.
    pub fn is_drained(&self, cluster: &str) -> bool {
        let inner = self.lock();
        let is_of_cluster =
            |name: &String| inner.clusters.get(name).is_some_and(|known| known.cluster == cluster);
        let of_primary = inner.listeners.iter().filter(|one| one.wish.to == To::Primary);
        of_primary.filter(|one| is_of_cluster(&one.wish.cluster)).all(|one| one.live.is_drained())
    }

    /// Returns the replicas that readers may be routed to, and whether each answers the nodes.
    pub fn replicas(&self) -> BTreeMap<Address, bool> {
        let names = self.names(true);
        let inner = self.lock();
        let replicas =
            names.iter().filter_map(|name| inner.clusters.get(name)).flat_map(|known| &known.replicas);
        replicas.filter(|one| one.in_service).map(|one| (one.address.clone(), one.answers)).collect()
    }

    /// Records whether the proxy's own probe can reach a replica.
    pub fn set_unreachable(&self, server: &Address, unreachable: bool) {
        if unreachable {
            let has_it = |_: &str, known: &Known| known.replicas.iter().any(|one| one.address == *server);
            self.change(has_it, |known| {
                if known.unreachable.insert(server.clone()) {
                    tracing::warn!(%server, "the proxy cannot reach this replica");
                }
            });
        } else {
            self.change(
                |_, known| known.unreachable.contains(server),
                |known| {
                    known.unreachable.remove(server);
                },
            );
        }
    }

    /// Replaces the replicas in a reading that did not answer its node by what other nodes reported.
    pub fn fill_gaps(&self, name: &str, reading: &mut Reading) {
        if let Some(known) = self.lock().clusters.get(name) {
            known.fill_gaps(reading);
        }
    }

    /// Names that may mean the cluster of that id.
    pub fn names_of(&self, cluster: &str) -> Vec<String> {
        let inner = self.lock();
        let some =
            inner.clusters.iter().filter(|(_, known)| known.cluster.is_empty() || known.cluster == cluster);
        some.map(|(name, _)| name.clone()).collect()
    }

    /// Newest log index known of the cluster of that name, and its id.
    pub fn newest(&self, name: &str) -> (u64, String) {
        let inner = self.lock();
        inner.clusters.get(name).map(|known| (known.index, known.cluster.clone())).unwrap_or_default()
    }

    /// A node has read this of the cluster of that name; whether it was taken (`Known::read`).
    pub fn read(&self, name: &str, reading: &Reading, surely: Option<u64>) -> bool {
        let mut taken = false;
        self.change(|known_as, _| known_as == name, |known| taken = known.read(reading.clone(), surely));
        taken
    }

    /// A node tells this of the cluster of that id.
    pub fn hear(&self, cluster: &str, index: u64, told: &Told) {
        self.change(|_, known| known.cluster == cluster, |known| known.hear(index, told.clone()));
    }

    fn change(&self, which: impl Fn(&str, &Known) -> bool, mut how: impl FnMut(&mut Known)) {
        let mut inner = self.lock();
        let Inner { clusters, listeners, .. } = &mut *inner;
        for (name, known) in clusters.iter_mut().filter(|(name, known)| which(name, known)) {
            let before = (known.epoch, known.primary.clone());
            how(known);
            if before != (known.epoch, known.primary.clone()) {
                let primary = known.primary.as_ref().map_or_else(|| "nobody".to_owned(), ToString::to_string);
                tracing::info!(cluster = name, epoch = known.epoch, %primary, "the primary");
            }
            for listener in listeners.iter().filter(|one| one.wish.cluster == *name) {
                listener.lead(Route::of(known, &listener.wish.to));
            }
        }
    }
}
