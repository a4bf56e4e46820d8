//! The context that all tasks of a node share.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::task::JoinHandle;

use futures::future::join_all;

use super::{group::Group, ports::Ports, proxies::Proxies};
use quorate_api::backend::RequestState;
use quorate_core::{
    operation::failure_streaks::FailureStreaks,
    replicated::{State, state::FEATURE_LEVEL},
};
use quorate_model::server::ClusterId;
use quorate_model::upgrade::Release;
use quorate_raft::Leadership;

/// How long a voter may take to report its release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's ports and its interface to the Raft group, with shortcuts for the most common calls.
#[derive(Clone)]
pub struct NodeContext {
    pub ports: Ports,
    /// Proposes changes to the group.
    pub group: Arc<Group>,
    /// The proxies that are connected to this node.
    pub proxies: Arc<Proxies>,
    /// The work that keeps failing on this node.
    pub(crate) failure_streaks: Arc<Mutex<FailureStreaks>>,
    pub(crate) requests: Arc<RequestState>,
    pub(crate) store_failures: Arc<Mutex<StoreFailures>>,
}

/// The errors that keep this node from writing primaries to its stores, by sink and cluster.
pub(crate) type StoreFailures = BTreeMap<String, BTreeMap<ClusterId, String>>;

/// Aborts a task when it is dropped.
pub(crate) struct AbortOnDrop(pub tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl NodeContext {
    /// Returns the id of a server's cluster, for a log line.
    pub(crate) fn cluster_of(&self, server: &quorate_model::server::ServerId) -> Option<String> {
        self.read(|state| Some(state.cluster_of(server)?.id.0.clone()))
    }

    pub fn new(ports: Ports) -> Self {
        Self {
            group: Arc::new(Group::new(ports.clone())),
            proxies: Arc::default(),
            failure_streaks: Arc::default(),
            requests: Arc::default(),
            store_failures: Arc::default(),
            ports,
        }
    }

    /// Returns this node's id.
    pub fn node_id(&self) -> u64 {
        self.ports.log.node_id()
    }

    /// Calls `reader` with the applied state and returns its result.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.ports.log.read(reader)
    }

    /// Waits until `condition` holds for the applied state.
    pub(crate) async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let mut applied = self.ports.log.applied();
        while !self.read(&condition) && applied.changed().await.is_ok() {}
    }

    pub fn own_release(&self) -> Release {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Release { version, level: FEATURE_LEVEL, holds: self.ports.host.holds_upgrade() }
    }

    /// Returns the release of a node, or `None` if it does not respond within `timeout`.
    pub async fn release_of(&self, node: u64, timeout: Duration) -> Option<Release> {
        match node == self.node_id() {
            true => Some(self.own_release()),
            false => self.within(timeout, self.ports.peers.release(node)).await?.ok(),
        }
    }

    /// Returns the release of each voter that responds.
    pub async fn releases_of_voters(&self) -> BTreeMap<u64, Release> {
        let ask = async |node| Some((node, self.release_of(node, RELEASE_TIMEOUT).await?));
        join_all(self.ports.log.membership().voters.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the current leadership, as far as this node knows.
    pub fn leadership(&self) -> Leadership {
        self.ports.log.leadership_now()
    }

    /// Returns whether the machine was suspended since [`NodeContext::suspended_ms`] returned `before_ms`.
    pub fn was_suspended_since(&self, before_ms: u64) -> bool {
        // Allow some slack, because the two clocks are not read at the same instant.
        self.suspended_ms().abs_diff(before_ms) > 100
    }

    /// Returns the milliseconds for which the machine has been suspended, plus a constant. This is the
    /// difference between CLOCK_BOOTTIME and the monotonic clock, which stops during a suspension.
    pub fn suspended_ms(&self) -> u64 {
        self.boottime_ms().saturating_sub(self.now_ms())
    }

    /// Returns CLOCK_BOOTTIME in milliseconds. Ages computed from it include the time for which the machine
    /// was suspended.
    pub fn boottime_ms(&self) -> u64 {
        self.ports.host.boottime_ms()
    }

    /// Returns this process's monotonic time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.ports.host.now_ms()
    }

    /// Returns a future that completes after `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.ports.host.sleep(duration)
    }

    /// Returns the output of `work`, or `None` if it does not complete within `limit` from this call.
    pub fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        self.ports.within(limit, work)
    }

    /// Wraps `work` so that the caller can spawn it, into a `JoinSet` for example.
    pub fn task(&self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        self.ports.task(work)
    }

    /// Spawns a task of this node on the caller's thread.
    pub fn start(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.ports.start(work)
    }

    /// Spawns a task of this node on the fleet thread; see [`Ports::start_on_fleet_thread`].
    pub fn start_on_fleet_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.ports.start_on_fleet_thread(work)
    }

    /// Spawns a task of this node on the control thread; see [`Ports::start_on_control_thread`].
    pub fn start_on_control_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.ports.start_on_control_thread(work)
    }
}
