//! The observer's interface: its requests, its events and its published snapshots.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    core::{
        analysis::{Verdict, observation::Observation, problem::Problem, repairable::RepairableProblems},
        plan::choose::DecisionInputs,
        replicated::State,
        structure::Cluster,
    },
    daemon::context::NodeContext,
    model::{
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
};

/// A request to the observer.
pub enum Input {
    /// Runs this node's part of the leader's urgent probe round on a cluster's primary.
    Urgent {
        cluster: ClusterId,
        /// The probe's timeout in milliseconds.
        bound_ms: u64,
        /// Receives this node's verdict after the probe.
        reply: oneshot::Sender<Option<Verdict>>,
    },
    /// Returns a snapshot of a cluster's observations.
    Look { cluster: ClusterId, reply: oneshot::Sender<Option<ProbeSnapshot>> },
    /// Returns a cluster's automatically repairable problems, other than a failed primary.
    Ailing { cluster: ClusterId, reply: oneshot::Sender<Option<RepairableProblems>> },
    /// Probes all servers of a cluster now.
    Reprobe(ClusterId),
    /// Returns the results of the probes that began at or after `since_ms`.
    Answers {
        cluster: ClusterId,
        /// A time on this node's monotonic clock.
        since_ms: u64,
        reply: oneshot::Sender<ProbeResponses>,
    },
    /// Reads a full inventory of these servers now.
    Inventory(Vec<ServerId>),
    /// An urgent probe by this node has ended.
    UrgentEnded {
        cluster: ClusterId,
        /// The server that was the primary when the probe began.
        of: ServerId,
        /// When the probe began, on this node's monotonic clock.
        began_ms: u64,
        /// Whether the server sent nothing before the timeout.
        silent: bool,
    },
}

/// The results of the probes that began after a given time.
#[derive(Default)]
pub struct ProbeResponses {
    /// The facts of the servers that responded.
    pub facts: BTreeMap<ServerId, Arc<ServerFacts>>,
    /// Whether every server has either responded or failed.
    pub is_whole: bool,
}

/// Initial interval between two polls for probe responses. The interval grows by the same amount each time.
const POLL_STEP_MS: u64 = 1;

/// How long after a topology change a server's old readings are tolerated. A reachable server has been probed
/// again by then.
pub const SETTLED_MS: u64 = 3_000;

/// A snapshot of this node's observations of a cluster.
#[derive(Debug, Clone, Default)]
pub struct ProbeSnapshot {
    /// Observations by server.
    pub observations: BTreeMap<ServerId, Observation>,
    /// The time of the snapshot, on this node's monotonic clock.
    pub now_ms: u64,
    /// When the primary last changed or a recovery or operation last ended, on the same clock. Earlier
    /// readings may show an outdated topology.
    pub shape_since_ms: u64,
    /// Whether some readings predate `shape_since_ms` and are still expected to be replaced.
    pub settles: bool,
    /// The primary epoch that the observer has followed the log up to.
    pub epoch: u64,
    /// Whether a recovery was running, as far as the observer has followed the log.
    pub is_recovering: bool,
    /// Members that an operation is moving or running a command on.
    pub moving: BTreeSet<ServerId>,
    /// GTID watermarks and the primary's last known GTID set, for choosing a candidate.
    pub sets: DecisionInputs,
}

impl ProbeSnapshot {
    /// Returns whether a recovery or an operation has ended in the log that the observer had not noticed yet.
    /// `shape_since_ms` is then too early, and facts from before that end would pass for current.
    pub fn is_behind(&self, state: &State, cluster: &Cluster) -> bool {
        let is_in_operation = |server| {
            state
                .active_operations(&cluster.id)
                .any(|operation| operation.changed_servers().any(|changed| changed == server))
        };
        self.epoch != cluster.epoch
            || self.is_recovering && cluster.slot.is_none()
            || !self.moving.iter().all(is_in_operation)
    }
}

/// An event from the observer to the reporter.
#[derive(Debug, Clone)]
pub enum ObserverEvent {
    /// A new verdict, or the periodic repetition of an unchanged one.
    Verdict {
        verdict: Verdict,
        /// When the verdict was reached, in milliseconds of this node's CLOCK_BOOTTIME.
        judged_ms: u64,
    },
    /// A probe response from a server that has a pending fence, or that is writable and not the primary.
    Answered { server: ServerId, facts: Arc<ServerFacts> },
}

/// A cluster's published observations and problems.
#[derive(Debug, Default)]
pub struct PublishedSnapshot {
    /// The observations.
    pub seen: ProbeSnapshot,
    /// The primary's problems. Those of the other servers are computed on demand.
    pub problems: Vec<Problem>,
}

/// The latest published snapshot of each cluster, for readers that must not wait for the observer task.
#[derive(Clone, Default)]
pub struct Snapshots(Arc<Published>);

#[derive(Default)]
struct Published {
    has_readers: AtomicBool,
    clusters: Mutex<BTreeMap<ClusterId, Arc<PublishedSnapshot>>>,
}

impl Snapshots {
    /// Returns a cluster's latest snapshot.
    pub fn get(&self, cluster: &ClusterId) -> Option<Arc<PublishedSnapshot>> {
        self.lock().get(cluster).cloned()
    }

    /// Returns whether anything reads the snapshots.
    pub(super) fn has_readers(&self) -> bool {
        self.0.has_readers.load(Ordering::Relaxed)
    }

    pub(super) fn publish(&self, cluster: ClusterId, snapshot: PublishedSnapshot) {
        self.lock().insert(cluster, Arc::new(snapshot));
    }

    pub(super) fn forget(&self, cluster: &ClusterId) {
        self.lock().remove(cluster);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClusterId, Arc<PublishedSnapshot>>> {
        self.0.clusters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The observer's mailbox.
#[derive(Clone)]
pub struct ObserverHandle {
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) views: Snapshots,
}

impl ObserverHandle {
    /// Runs this node's part of an urgent probe round and returns its verdict.
    pub async fn urgent(&self, cluster: ClusterId, timeout_ms: u64) -> Option<Verdict> {
        let (reply, response) = oneshot::channel();
        self.inputs.send(Input::Urgent { cluster, bound_ms: timeout_ms, reply }).await.ok()?;
        response.await.ok().flatten()
    }

    /// Returns a current snapshot of a cluster's observations.
    pub async fn snapshot(&self, cluster: ClusterId) -> Option<ProbeSnapshot> {
        let (reply, response) = oneshot::channel();
        self.inputs.send(Input::Look { cluster, reply }).await.ok()?;
        response.await.ok().flatten()
    }

    /// Returns a cluster's automatically repairable problems, other than a failed primary. Returns `None` if
    /// this node does not watch the cluster.
    pub async fn repairable_problems(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        let (reply, response) = oneshot::channel();
        self.inputs.send(Input::Ailing { cluster, reply }).await.ok()?;
        response.await.ok().flatten()
    }

    /// Returns the published snapshots. The observer publishes none before the first call.
    pub fn views(&self) -> Snapshots {
        self.views.0.has_readers.store(true, Ordering::Relaxed);
        self.views.clone()
    }

    /// Probes all servers of a cluster and returns the facts of those that respond within `timeout`. It uses
    /// the probes' connections, because logging in to each server would take longer than most operations.
    pub async fn probe_all(
        &self,
        context: &NodeContext,
        cluster: &ClusterId,
        timeout: Duration,
    ) -> BTreeMap<ServerId, Arc<ServerFacts>> {
        let (since_ms, mut interval_ms) = (context.now_ms(), 0);
        self.reprobe(cluster.clone()).await;
        loop {
            interval_ms += POLL_STEP_MS;
            context.sleep(Duration::from_millis(interval_ms)).await;
            let (reply, response) = oneshot::channel();
            let _ = self.inputs.send(Input::Answers { cluster: cluster.clone(), since_ms, reply }).await;
            let responses = response.await.unwrap_or_default();
            if responses.is_whole || Duration::from_millis(context.now_ms() - since_ms) >= timeout {
                return responses.facts;
            }
        }
    }

    /// Probes all servers of a cluster now.
    pub async fn reprobe(&self, cluster: ClusterId) {
        let _ = self.inputs.send(Input::Reprobe(cluster)).await;
    }

    /// Requests a full inventory of these servers.
    pub async fn inventory(&self, servers: Vec<ServerId>) {
        let _ = self.inputs.send(Input::Inventory(servers)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{core::samples, model::server::Flavor};

    #[test]
    fn a_view_is_behind_until_the_observer_has_noticed_the_end_of_a_change() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let current = ProbeSnapshot { epoch: cluster.epoch, ..ProbeSnapshot::default() };
        let is_behind = |snapshot: ProbeSnapshot| snapshot.is_behind(&State::default(), &cluster);
        assert!(is_behind(ProbeSnapshot { epoch: cluster.epoch - 1, ..current.clone() }));
        assert!(is_behind(ProbeSnapshot { is_recovering: true, ..current.clone() }));
        assert!(is_behind(ProbeSnapshot { moving: [samples::id(2)].into(), ..current.clone() }));
        assert!(!is_behind(current));
    }
}
