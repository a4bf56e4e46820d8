//! Collects a node's inputs for `core::plan::readiness`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{ProbeSnapshot, Snapshots};
use crate::base::{context::NodeContext, watermarks};
use quorate_core::plan::{readiness::Probes, watermarks::Watermarks};
use quorate_model::server::{ClusterId, ServerId};

/// The age at which the other voters' watermarks are fetched again.
const REFRESH_MS: u64 = 500;

/// Converts a snapshot of the observer.
pub(crate) fn probes(snapshot: ProbeSnapshot) -> Probes {
    let mut probes = Probes::default();
    (probes.observations, probes.now_ms) = (snapshot.observations, snapshot.now_ms);
    (probes.known, probes.is_settling) = (snapshot.sets, snapshot.settles);
    probes
}

/// Returns this node's inputs for a cluster.
pub(crate) fn current_probes(node: &NodeContext, views: &Snapshots, id: &ClusterId) -> Probes {
    probes_from(node, views, id, views.probes(id).unwrap_or_default())
}

/// Adds what this node knows about the group to a snapshot of the observer.
pub(crate) fn probes_from(
    node: &NodeContext,
    views: &Snapshots,
    id: &ClusterId,
    snapshot: ProbeSnapshot,
) -> Probes {
    let (is_behind, doubts_an_acker) = node.read(|state| {
        let Some(cluster) = state.clusters.get(id) else { return (false, false) };
        let is_in_doubt = |acker: &ServerId| {
            snapshot.sets.marks.get(acker).is_some_and(|watermark| watermark.caught_up.is_empty())
        };
        (snapshot.is_behind(state, cluster), cluster.durability.ackers().iter().any(is_in_doubt))
    });
    let nodes = node.ports.log.membership().nodes.into_iter();
    let mut probes = probes(snapshot);
    probes.is_settling |= is_behind;
    probes.node_datacenters = nodes.filter_map(|(id, info)| Some((id, info.datacenter?))).collect();
    probes.only_observes = node.ports.servers.only_observed();
    // A failover trusts an acker that any voter has seen caught up. The voters' GTID sets are left out, because
    // they may be newer than this node's facts.
    let peers = views.problem_cache().peer_watermarks(id, doubts_an_acker);
    let of_peers = peers.and_then(|peers| peers.latest(node, id));
    for (server, other) in of_peers.into_iter().flatten().flatten() {
        if let Some(watermark) = probes.known.marks.get_mut(&server) {
            watermark.caught_up.extend(other.caught_up);
        }
    }
    probes
}

/// The other voters' GTID watermarks for one cluster, for callers that cannot wait for them.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerWatermarks(Arc<Mutex<Fetched>>);

#[derive(Debug, Default)]
struct Fetched {
    requested_ms: Option<u64>,
    watermarks: Option<Vec<Watermarks>>,
}

impl PeerWatermarks {
    /// Returns the watermarks that were fetched last, and fetches them again in the background if they are old.
    /// Returns `None` until the first fetch has ended.
    pub(crate) fn latest(&self, context: &NodeContext, cluster: &ClusterId) -> Option<Vec<Watermarks>> {
        let (mut fetched, now_ms) = (self.lock(), context.now_ms());
        if fetched.requested_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= REFRESH_MS) {
            fetched.requested_ms = Some(now_ms);
            let (this, fetch) = (self.clone(), watermarks::fetch_from_peers(context, cluster));
            context.start(async move {
                let watermarks = fetch.await;
                this.lock().watermarks = Some(watermarks);
            });
        }
        fetched.watermarks.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Fetched> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
