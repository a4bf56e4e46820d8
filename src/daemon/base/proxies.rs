//! The `quorate proxy` processes that are connected to this node, and the requests that they have to confirm.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Mutex, MutexGuard, PoisonError},
};

use tokio::sync::{mpsc, oneshot};

use quorate_core::plan::proxies::ProxyFault;
use quorate_model::server::ClusterId;

/// Maximum number of requests queued for one proxy.
const QUEUE_CAPACITY: usize = 64;
/// The most faults that a node keeps track of, and sends to the others every second.
const FAULTS_MAX: usize = 500;

/// A request to hold the clients of a cluster's primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The cluster whose primary is about to become read-only.
    pub cluster: ClusterId,
    /// The id of the switchover, which is also the log index of its start.
    pub recovery: u64,
    /// The time after which a proxy releases its clients if it has learned of no decision.
    pub expires_in_ms: u64,
}

/// The proxies that are connected to this node.
#[derive(Debug, Default)]
pub struct Proxies(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    subscribers: Vec<Subscriber>,
    /// Requests that are not confirmed yet, by ticket.
    unconfirmed: BTreeMap<u64, oneshot::Sender<()>>,
    /// What the proxies of each other node report.
    faults_elsewhere: BTreeMap<u64, Vec<ProxyFault>>,
}

#[derive(Debug)]
struct Subscriber {
    /// Ids, aliases or member addresses.
    clusters: Vec<String>,
    faults: Vec<ProxyFault>,
    requests: mpsc::Sender<(u64, Hold)>,
}

impl Proxies {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a proxy until the receiver is dropped. Each request comes with the ticket that confirms it.
    pub fn subscribe(&self, clusters: Vec<String>, faults: Vec<ProxyFault>) -> mpsc::Receiver<(u64, Hold)> {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let mut registry = self.lock();
        registry.subscribers.retain(|subscriber| !subscriber.requests.is_closed());
        registry.subscribers.push(Subscriber { clusters, faults, requests });
        receiver
    }

    /// Returns what the proxies that are connected to this node report.
    pub(crate) fn local_faults(&self) -> Vec<ProxyFault> {
        let registry = self.lock();
        let connected = registry.subscribers.iter().filter(|subscriber| !subscriber.requests.is_closed());
        connected.flat_map(|subscriber| &subscriber.faults).take(FAULTS_MAX).cloned().collect()
    }

    pub(crate) fn set_faults_elsewhere(&self, node: u64, faults: Vec<ProxyFault>) {
        self.lock().faults_elsewhere.insert(node, faults);
    }

    /// Forgets the reports of the nodes that are not among these.
    pub(crate) fn retain_nodes(&self, is_kept: impl Fn(u64) -> bool) {
        self.lock().faults_elsewhere.retain(|node, _| is_kept(*node));
    }

    /// Returns what the proxies of all nodes report, without repetitions.
    pub(crate) fn faults(&self) -> BTreeSet<ProxyFault> {
        let local = self.local_faults();
        self.lock().faults_elsewhere.values().flatten().cloned().chain(local).collect()
    }

    /// Records that a proxy holds its clients. An unknown ticket is ignored, because its switchover has
    /// stopped waiting.
    pub fn confirm(&self, ticket: u64) {
        if let Some(confirmed) = self.lock().unconfirmed.remove(&ticket) {
            let _ = confirmed.send(());
        }
    }

    /// Returns whether a connected proxy knows a cluster by one of these names.
    pub(crate) fn serves(&self, names: &BTreeSet<String>) -> bool {
        let knows = |one: &Subscriber| {
            !one.requests.is_closed() && one.clusters.iter().any(|name| names.contains(name))
        };
        self.lock().subscribers.iter().any(knows)
    }

    /// Sends the request to each proxy that knows the cluster by one of these names, and returns the
    /// confirmations.
    pub(crate) fn request(
        &self,
        hold: &Hold,
        names: &BTreeSet<String>,
        unique_id: impl Fn() -> String,
    ) -> Vec<oneshot::Receiver<()>> {
        let mut registry = self.lock();
        let Registry { subscribers, unconfirmed, .. } = &mut *registry;
        unconfirmed.retain(|_, confirmed| !confirmed.is_closed());
        let mut confirmations = Vec::new();
        for subscriber in
            subscribers.iter().filter(|one| one.clusters.iter().any(|name| names.contains(name)))
        {
            let ticket = ticket_from(&unique_id());
            if subscriber.requests.try_send((ticket, hold.clone())).is_ok() {
                let (confirmed, confirmation) = oneshot::channel();
                unconfirmed.insert(ticket, confirmed);
                confirmations.push(confirmation);
            }
        }
        confirmations
    }
}

/// Derives a ticket from a random id. Tickets must be unpredictable, because any viewer may send a
/// confirmation and could otherwise confirm another proxy's hold by guessing its ticket.
fn ticket_from(unique_id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    unique_id.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_hold_is_confirmed_only_by_its_own_ticket() {
        let proxies = Proxies::default();
        let mut first = proxies.subscribe(vec!["shop".into()], Vec::new());
        let mut second = proxies.subscribe(vec!["shop".into()], Vec::new());
        let hold = Hold { cluster: ClusterId("c".into()), recovery: 7, expires_in_ms: 1_000 };
        let ids = Cell::new(0);
        let unique_id = || format!("id {}", ids.replace(ids.get() + 1));
        let mut confirmations = proxies.request(&hold, &["shop".to_owned()].into(), unique_id);
        let (own, other) = (first.try_recv().unwrap().0, second.try_recv().unwrap().0);

        for guess in [0, 1, 2, own.wrapping_sub(1), own, own.wrapping_add(1)] {
            proxies.confirm(guess);
        }
        assert!(confirmations[0].try_recv().is_ok());
        assert!(confirmations[1].try_recv().is_err(), "a guessed ticket confirmed the other proxy's hold");

        proxies.confirm(other);
        assert!(confirmations[1].try_recv().is_ok());
    }
}
