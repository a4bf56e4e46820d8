//! Asks `quorate proxy` processes to hold their clients before a switchover makes the primary read-only.
//!
//! The hold only spares clients the read-only error. The fence remains the guarantee, so a switchover
//! continues without a proxy or node that stays silent, and a failover does not ask at all.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    pin::pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{join, join_all},
};
use tokio::sync::{mpsc, oneshot};

use crate::{
    core::replicated::{Recovery, RecoveryKind, recovery::Phase},
    daemon::context::NodeContext,
    model::server::ClusterId,
};

/// The longest time that a switchover waits for proxies.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// How much longer than `switchover_pause_ms` a hold lasts. It covers the wait for proxies and an undo.
const HOLD_MARGIN_MS: u64 = 2_000;
/// Maximum number of requests queued for one proxy.
const QUEUE_CAPACITY: usize = 64;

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
}

#[derive(Debug)]
struct Subscriber {
    /// Ids, aliases or member addresses.
    clusters: Vec<String>,
    requests: mpsc::Sender<(u64, Hold)>,
}

impl Proxies {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a proxy until the receiver is dropped. Each request comes with the ticket that confirms it.
    pub fn subscribe(&self, clusters: Vec<String>) -> mpsc::Receiver<(u64, Hold)> {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let mut registry = self.lock();
        registry.subscribers.retain(|subscriber| !subscriber.requests.is_closed());
        registry.subscribers.push(Subscriber { clusters, requests });
        receiver
    }

    /// Records that a proxy holds its clients. An unknown ticket is ignored, because its switchover has
    /// stopped waiting.
    pub fn confirm(&self, ticket: u64) {
        if let Some(confirmed) = self.lock().unconfirmed.remove(&ticket) {
            let _ = confirmed.send(());
        }
    }

    /// Sends the request to each proxy that knows the cluster by one of these names, and returns the
    /// confirmations.
    fn request(
        &self,
        hold: &Hold,
        names: &BTreeSet<String>,
        unique_id: impl Fn() -> String,
    ) -> Vec<oneshot::Receiver<()>> {
        let mut registry = self.lock();
        let Registry { subscribers, unconfirmed } = &mut *registry;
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

/// Asks the proxies of all nodes to hold their clients, if the recovery is a switchover that is about to fence.
pub(super) async fn hold_before_fence(context: &NodeContext, recovery: &Recovery, write_pause_ms: u64) {
    if recovery.kind != RecoveryKind::Switchover || recovery.phase >= Phase::Intent || recovery.undo.is_some()
    {
        return;
    }
    let expires_in_ms = write_pause_ms.saturating_add(HOLD_MARGIN_MS);
    let hold = Hold { cluster: recovery.cluster.clone(), recovery: recovery.id, expires_in_ms };
    let others = context.ports.log.membership().nodes.into_keys().filter(|node| *node != context.node_id());
    let others = others.map(|node| {
        context.ports.peers.hold_clients(node, hold.cluster.clone(), hold.recovery, expires_in_ms)
    });
    let mut all = pin!(join(hold_local_proxies(context, &hold), join_all(others)));
    let responses = match all.as_mut().now_or_never() {
        Some(responses) => Some(responses),
        None => context.within(CONFIRM_TIMEOUT, all).await,
    };
    // A node that is down, or that runs the previous release, has no proxies to wait for.
    if !responses.is_some_and(|(local_confirmed, others)| local_confirmed && !others.contains(&Ok(false))) {
        tracing::warn!(
            recovery = recovery.id,
            "a proxy or node did not confirm the hold in time: the switchover continues, and clients \
             may see error 1290 (read-only)"
        );
    }
}

/// Asks the proxies that are connected to this node, and returns whether all of them confirmed in time.
pub async fn hold_local_proxies(context: &NodeContext, hold: &Hold) -> bool {
    let names: BTreeSet<String> = context.read(|state| {
        let Some(cluster) = state.clusters.get(&hold.cluster) else { return BTreeSet::new() };
        let addresses = cluster.members.values().map(|member| member.address.to_string());
        addresses.chain(cluster.alias.clone()).chain([cluster.id.0.clone()]).collect()
    });
    let confirmations = context.proxies.request(hold, &names, || context.ports.host.unique());
    confirmations.is_empty() || context.within(CONFIRM_TIMEOUT, join_all(confirmations)).await.is_some()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_hold_is_confirmed_only_by_its_own_ticket() {
        let proxies = Proxies::default();
        let mut first = proxies.subscribe(vec!["shop".into()]);
        let mut second = proxies.subscribe(vec!["shop".into()]);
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
