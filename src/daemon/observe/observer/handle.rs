//! The observer's interface: its requests, its events and its snapshots.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::{mpsc, oneshot};

use super::cluster_watch::{ClusterWatch, SharedWatch, WeakWatch};
use crate::{
    base::context::NodeContext,
    observe::observer::{
        problem_cache::{Fingerprint, ProblemCache},
        reach::Reaches,
    },
};
use quorate_core::{
    analysis::{
        Verdict,
        observation::Observation,
        problem::{self, Problem},
        repairable::RepairableProblems,
    },
    plan::{choose::DecisionInputs, readiness, write_probe},
    replicated::State,
    structure::Cluster,
};
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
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
/// How long to wait for the members' current facts. A member that responds later is left out of the plan.
const READ_FACTS_TIMEOUT: Duration = Duration::from_secs(3);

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
            || self.is_recovering && cluster.active_recovery.is_none()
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
    /// The statement that every healthy verdict which no later one has replaced still holds.
    StillHealthy {
        /// The sequence numbers that this process has used.
        sequences: RangeInclusive<u64>,
        /// The time of the statement, in milliseconds of this node's CLOCK_BOOTTIME.
        judged_ms: u64,
    },
    /// A cluster no longer exists.
    Forgotten(ClusterId),
}

/// A cluster's observations and problems.
#[derive(Debug, Default)]
pub struct PublishedSnapshot {
    /// The observations.
    pub seen: ProbeSnapshot,
    /// The primary's problems. Those of the other servers are computed on demand.
    pub problems: Vec<Problem>,
}

/// Direct access to the observations, for readers that must not wait for the observer task. A snapshot is
/// built on demand, on the reader's thread and without the replicated state's lock.
#[derive(Clone, Default)]
pub struct Snapshots(Arc<Published>);

#[derive(Default)]
struct Published {
    clusters: Mutex<BTreeMap<ClusterId, WeakWatch>>,
    /// The start of the observer's last turn. The present time would include a stall that the observer has
    /// not handled yet.
    now_ms: AtomicU64,
    /// The receiver of [`ObserverHandle::subscribe_to_changes`].
    subscriber: Mutex<Option<mpsc::UnboundedSender<ClusterId>>>,
    problem_cache: ProblemCache,
    reaches: Reaches,
}

impl Snapshots {
    /// Returns a cluster's observations and the problems of its primary.
    pub fn get(&self, cluster: &ClusterId) -> Option<Arc<PublishedSnapshot>> {
        self.read(cluster, |watch, now_ms| {
            let problems = problem::primary_problems(&watch.view(now_ms));
            Arc::new(PublishedSnapshot { seen: watch.snapshot(now_ms), problems })
        })
    }

    /// Returns a cluster's observations.
    pub fn probes(&self, cluster: &ClusterId) -> Option<ProbeSnapshot> {
        self.read(cluster, ClusterWatch::snapshot)
    }

    /// Calls `reader` with a cluster's observations, which are not copied. It must be quick, and must not read
    /// the replicated state.
    pub(crate) fn with_observations<T>(
        &self,
        cluster: &ClusterId,
        reader: impl FnOnce(&BTreeMap<ServerId, Observation>) -> T,
    ) -> Option<T> {
        self.read(cluster, |watch, _| reader(&watch.observations))
    }

    /// Returns the problems of a cluster's primary, and the fingerprint of the cluster's observations.
    pub(crate) fn summary(&self, cluster: &ClusterId) -> Option<(Vec<Problem>, Fingerprint)> {
        self.read(cluster, |watch, now_ms| {
            let view = watch.view(now_ms);
            let is_settled = now_ms.saturating_sub(watch.topology_since_ms) >= SETTLED_MS;
            let fingerprint =
                Fingerprint::of(view.observations, view.moving, is_settled, now_ms, view.policy);
            (problem::primary_problems(&view), fingerprint)
        })
    }

    /// Returns the interval of a cluster's probe writes if its primary has committed so recently that none is
    /// due.
    pub(crate) fn write_interval_if_busy(&self, cluster: &ClusterId, now_ms: u64) -> Option<u64> {
        self.read(cluster, |watch, _| {
            let interval_ms = watch.record.policy.write_probe_interval_ms;
            let is_busy = !write_probe::is_idle(watch.primary_observation()?, interval_ms, now_ms);
            (interval_ms > 0 && is_busy).then_some(interval_ms)
        })?
    }

    /// Returns the cache of the problems that readers have derived from the snapshots.
    pub(crate) fn problem_cache(&self) -> &ProblemCache {
        &self.0.problem_cache
    }

    /// Returns what each node can reach.
    pub(crate) fn reaches(&self) -> &Reaches {
        &self.0.reaches
    }

    /// Returns the members of a cluster that this node has tried to read and cannot.
    pub(crate) fn unread_servers(&self, cluster: &ClusterId) -> Vec<ServerId> {
        self.read(cluster, |watch, now_ms| readiness::unread_servers(&watch.view(now_ms))).unwrap_or_default()
    }

    /// Returns the members of a cluster that have closed their connection in order, and have not responded since.
    pub(crate) fn hung_up(&self, cluster: &ClusterId) -> Vec<ServerId> {
        let servers = self.read(cluster, |watch, _| {
            watch.servers.iter().filter(|(_, it)| it.watch.has_hung_up).map(|(id, _)| id.clone()).collect()
        });
        servers.unwrap_or_default()
    }

    fn read<T>(&self, cluster: &ClusterId, reader: impl FnOnce(&ClusterWatch, u64) -> T) -> Option<T> {
        let shared = lock(&self.0.clusters).get(cluster)?.upgrade()?;
        let watch = shared.lock();
        Some(reader(&watch, self.0.now_ms.load(Ordering::Relaxed)))
    }

    pub(super) fn set_time(&self, now_ms: u64) {
        self.0.now_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(super) fn insert(&self, cluster: ClusterId, watch: &SharedWatch) {
        lock(&self.0.clusters).insert(cluster, watch.downgrade());
    }

    pub(super) fn forget(&self, cluster: &ClusterId) {
        lock(&self.0.clusters).remove(cluster);
    }

    /// Tells the subscriber that more than the positions of a cluster's servers has changed.
    pub(super) fn announce_change(&self, cluster: &ClusterId) {
        lock(&self.0.subscriber).take_if(|subscriber| subscriber.send(cluster.clone()).is_err());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Returns a cluster's observations as of the observer's last turn, without waiting for the fleet thread.
    pub fn latest(&self, cluster: &ClusterId) -> Option<ProbeSnapshot> {
        self.views.probes(cluster)
    }

    /// Returns direct access to the observations of all clusters.
    pub fn views(&self) -> Snapshots {
        self.views.clone()
    }

    /// Returns a channel that names a cluster whenever a probe shows more than new positions: other settings,
    /// another replication state, a restart or a failure. A new call replaces the previous subscriber.
    pub fn subscribe_to_changes(&self) -> mpsc::UnboundedReceiver<ClusterId> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *lock(&self.views.0.subscriber) = Some(sender);
        receiver
    }

    /// Probes all servers of a cluster and returns the facts of those that respond within `timeout`. It uses
    /// the probes' connections, because logging in to each server would take longer than most operations.
    pub async fn probe_cluster(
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

    /// Returns the current facts of a cluster's servers, for a plan.
    pub async fn facts_now(
        &self,
        context: &NodeContext,
        cluster: &ClusterId,
    ) -> BTreeMap<ServerId, ServerFacts> {
        let readings = self.probe_cluster(context, cluster, READ_FACTS_TIMEOUT).await;
        readings.into_iter().map(|(server, facts)| (server, Arc::unwrap_or_clone(facts))).collect()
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
    use quorate_core::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn a_view_is_behind_until_the_observer_has_noticed_the_end_of_a_change() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let current = ProbeSnapshot { epoch: cluster.epoch, ..ProbeSnapshot::default() };
        let is_behind = |snapshot: ProbeSnapshot| snapshot.is_behind(&samples::state(), &cluster);
        assert!(is_behind(ProbeSnapshot { epoch: cluster.epoch - 1, ..current.clone() }));
        assert!(is_behind(ProbeSnapshot { is_recovering: true, ..current.clone() }));
        assert!(is_behind(ProbeSnapshot { moving: [samples::id(2)].into(), ..current.clone() }));
        assert!(!is_behind(current));
    }
}
