//! Fences a primary that is partitioned from the quorum together with this node, if the policy sets
//! `demote_isolated_ms`. The other nodes will promote a replica, so writes on this side of the partition
//! would be lost.
//!
//! This is the only server change that no log entry authorizes, because nothing can be committed without a
//! quorum. It is authorized by the last applied policy and by an expired lease, which is measured from the
//! last contact with a quorum. If no replica was promoted, the leader makes the primary writable again after
//! the partition heals.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::Instant;

use crate::{
    act::driver,
    base::context::NodeContext,
    observe::observer::{ObserverHandle, ProbeSnapshot},
};
use quorate_core::{
    analysis::observation::{Observation, ProbeResult},
    replicated::{Changed, State},
    structure::{Cluster, Target},
};
use quorate_model::server::{ClusterId, ServerId};

/// Interval between two checks for a quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the task that detects this node's isolation.
pub fn watch(context: NodeContext, observer: ObserverHandle) {
    let isolation = Isolation { context: context.clone(), observer };
    context.start(isolation.run());
}

struct Isolation {
    context: NodeContext,
    observer: ObserverHandle,
}

impl Isolation {
    async fn run(self) {
        let mut applied = self.context.ports.log.applied();
        let mut last_quorum = Instant::now();
        let mut delays = Delays::default();
        loop {
            let after_ms = self.context.read(|state| delays.shortest_ms(state));
            if after_ms == 0 {
                if applied.changed().await.is_err() {
                    return;
                }
                last_quorum = Instant::now();
                continue;
            }
            let after = Duration::from_millis(after_ms);
            let checked_at = Instant::now();
            let left = (last_quorum + after).saturating_duration_since(checked_at).max(QUORUM_CHECK_INTERVAL);
            let barrier = self.context.within(left, self.context.ports.log.read_barrier()).await;
            match barrier {
                Some(Ok(_)) => last_quorum = checked_at,
                _ if last_quorum.elapsed() >= after => self.fence_primaries(last_quorum.elapsed()).await,
                _ => {}
            }
            self.context.sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    async fn fence_primaries(&self, cut_off_for: Duration) {
        let ids: Vec<ClusterId> = self.context.read(|state| {
            let is_due = |id: &&ClusterId| {
                (1..=cut_off_for.as_millis()).contains(&state.policy_of(id).demote_isolated_ms.into())
            };
            state.clusters.keys().filter(is_due).cloned().collect()
        });
        join_all(ids.into_iter().map(|id| self.fence_primary(id))).await;
    }

    async fn fence_primary(&self, id: ClusterId) {
        let Some(snapshot) = self.observer.snapshot(id.clone()).await else { return };
        let Some(primary) =
            self.context.read(|state| isolated_primary(state, state.clusters.get(&id)?, &snapshot))
        else {
            return;
        };
        let server = primary.address.clone();
        match driver::demote(&self.context, primary).await {
            Ok(end) => {
                tracing::warn!(cluster = %id, %server, %end, "this node and the primary are partitioned from the quorum; fence attempt on the \
                     primary finished")
            }
            Err(why) => {
                tracing::warn!(%server, why, "this node and the primary are partitioned from the quorum, but the primary could \
                 not be fenced")
            }
        }
    }
}

/// The clusters whose own policy sets `demote_isolated_ms`, as of a log index.
#[derive(Default)]
struct Delays {
    followed_index: Option<u64>,
    by_cluster: BTreeMap<ClusterId, u64>,
}

impl Delays {
    /// Returns the shortest `demote_isolated_ms` of any cluster, or 0 if no policy sets it. Only the clusters
    /// that have changed since the last call are read.
    fn shortest_ms(&mut self, state: &State) -> u64 {
        let before = self.followed_index.replace(state.last_change_index());
        let changed = match before.map_or(Changed::All, |index| state.changed_since(index)) {
            Changed::Clusters(ids) => ids,
            Changed::All => state.cluster_policies.keys().chain(self.by_cluster.keys()).cloned().collect(),
        };
        for id in changed {
            match state.cluster_policies.get(&id).map_or(0, |own| own.effective.demote_isolated_ms) {
                0 => self.by_cluster.remove(&id),
                delay_ms => self.by_cluster.insert(id, delay_ms),
            };
        }
        let delays = self.by_cluster.values().copied().chain([state.policy.demote_isolated_ms]);
        delays.filter(|delay_ms| *delay_ms > 0).min().unwrap_or(0)
    }
}

/// Returns the primary if it is writable and reachable while this node reaches at most half of its replicas.
/// The remaining replicas are presumably on the other side of the partition.
fn isolated_primary(state: &State, cluster: &Cluster, snapshot: &ProbeSnapshot) -> Option<Target> {
    let primary = cluster.primary_member()?;
    let responds = |o: &Observation| matches!(o.last_attempt, Some((_, ProbeResult::Answered)));
    let policy = state.policy_of(&cluster.id);
    let fresh_ms = policy.silence_ms.max(policy.replica_probe_interval_ms * 2);
    let is_reached = |server: &ServerId| {
        snapshot.observations.get(server).is_some_and(|o| {
            let age_ms = o.answered_ms.map(|at| snapshot.now_ms.saturating_sub(at));
            responds(o) && age_ms.is_some_and(|age| age < fresh_ms)
        })
    };
    let is_writable = snapshot.observations.get(&primary.server)?.facts.as_ref()?.writable();
    let others: BTreeSet<&ServerId> =
        cluster.members.keys().filter(|server| **server != primary.server).collect();
    let reached = others.iter().filter(|server| is_reached(server)).count();
    let is_cut_off = !others.is_empty() && reached * 2 <= others.len();
    (is_cut_off && is_writable && is_reached(&primary.server)).then(|| primary.target())
}
