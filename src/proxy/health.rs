//! Probes the replicas that failed to greet a client or that do not answer a node.
//!
//! A replica that fails is tried last until it greets a probe. Its connections are closed only if both a node
//! and the proxy cannot reach it, so a node that is cut off cannot close healthy connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    dial::{self, ServerConnection},
    handshake,
    listener::SharedResources,
    state::ProxyState,
};
use quorate_model::address::Address;
use quorate_wire::resolver::Resolver;

/// How often probes are started and stopped.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// How long a replica may take to send its greeting before it counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a replica that greets the proxy but does not answer the nodes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The replicas whose last connection attempt failed.
#[derive(Debug, Default)]
pub struct FailingReplicas(Mutex<BTreeSet<Address>>);

impl FailingReplicas {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<Address>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a failed attempt.
    pub fn insert(&self, server: &Address) {
        self.lock().insert(server.clone());
    }

    /// Returns the addresses of the failing replicas.
    pub fn list(&self) -> Vec<Address> {
        self.lock().iter().cloned().collect()
    }
}

/// Keeps one probe running for each replica that has failed an attempt or does not answer the nodes.
pub async fn supervise(state: Arc<ProxyState>, shared: Arc<SharedResources>) {
    let mut probes: BTreeMap<Address, JoinHandle<()>> = BTreeMap::new();
    loop {
        sleep(REVIEW_INTERVAL).await;
        let answers_nodes = state.replicas();
        let mut suspects = {
            let mut failing = shared.failing.lock();
            failing.retain(|server| answers_nodes.contains_key(server));
            failing.clone()
        };
        suspects.extend(answers_nodes.into_iter().filter(|(_, answers)| !answers).map(|(server, _)| server));
        for (server, probe) in probes.extract_if(.., |server, _| !suspects.contains(server)) {
            probe.abort();
            state.set_unreachable(&server, false);
        }
        for server in suspects {
            let start = || tokio::spawn(probe(server.clone(), state.clone(), shared.clone()));
            probes.entry(server.clone()).or_insert_with(start);
        }
    }
}

async fn probe(server: Address, state: Arc<ProxyState>, shared: Arc<SharedResources>) {
    loop {
        let mut attempt = pin!(dial::connect(Resolver::system(), &server, ""));
        let result = match timeout(UNREACHABLE_AFTER, &mut attempt).await {
            Ok(result) => result,
            Err(_) => {
                shared.failing.insert(&server);
                state.set_unreachable(&server, true);
                // A frozen server would count every abandoned attempt against `max_connect_errors` when it
                // thaws.
                attempt.await
            }
        };
        state.set_unreachable(&server, result.as_ref().is_err_and(|error| is_unreachable(error.kind())));
        if let Ok(ServerConnection { stream, refusal: None }) = result {
            handshake::finish(stream).await;
            shared.failing.lock().remove(&server);
            sleep(RECHECK_INTERVAL).await;
        } else {
            shared.failing.insert(&server);
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns whether the error is about the server, and not about this host's files or name service.
fn is_unreachable(error: ErrorKind) -> bool {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error, ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}
