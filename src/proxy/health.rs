//! Probes the replicas that failed to greet a client or that do not answer a node.
//!
//! A replica that fails is tried last until it greets a probe. Its connections are closed only if both a node and the proxy
//! cannot reach it, so a node that is cut off cannot close healthy connections.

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
    board::Board,
    dial::{self, Greeted},
    handshake,
    listener::Terms,
};
use crate::model::address::Address;

/// How often probes are started and stopped.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The silence after which a replica counts as unreachable.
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

    /// Returns their addresses.
    pub fn list(&self) -> Vec<Address> {
        self.lock().iter().cloned().collect()
    }
}

/// Keeps one probe running for each replica that is in doubt.
pub async fn supervise(board: Arc<Board>, terms: Arc<Terms>) {
    let mut probes: BTreeMap<Address, JoinHandle<()>> = BTreeMap::new();
    loop {
        sleep(REVIEW_INTERVAL).await;
        let answers_nodes = board.replicas();
        let mut in_doubt = {
            let mut failing = terms.failing.lock();
            failing.retain(|server| answers_nodes.contains_key(server));
            failing.clone()
        };
        in_doubt.extend(answers_nodes.into_iter().filter(|(_, answers)| !answers).map(|(server, _)| server));
        for (server, probe) in probes.extract_if(.., |server, _| !in_doubt.contains(server)) {
            probe.abort();
            board.set_unreachable(&server, false);
        }
        for server in in_doubt {
            let start = || tokio::spawn(probe(server.clone(), board.clone(), terms.clone()));
            probes.entry(server.clone()).or_insert_with(start);
        }
    }
}

async fn probe(server: Address, board: Arc<Board>, terms: Arc<Terms>) {
    loop {
        let mut attempt = pin!(dial::greeted(&terms.names, &server, ""));
        let result = match timeout(UNREACHABLE_AFTER, &mut attempt).await {
            Ok(result) => result,
            Err(_) => {
                terms.failing.insert(&server);
                board.set_unreachable(&server, true);
                // A frozen server would count every abandoned attempt against `max_connect_errors` when it thaws.
                attempt.await
            }
        };
        board.set_unreachable(&server, result.as_ref().is_err_and(|error| is_unreachable(error.kind())));
        if let Ok(Greeted { stream, refusal: None }) = result {
            handshake::finish(stream).await;
            terms.failing.lock().remove(&server);
            sleep(RECHECK_INTERVAL).await;
        } else {
            terms.failing.insert(&server);
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns whether the error is about the server, and not about this host's files or name service.
fn is_unreachable(error: ErrorKind) -> bool {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error, ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}
