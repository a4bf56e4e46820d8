//! Collects a node's inputs for `core::plan::readiness`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{context::NodeContext, observer::ProbeSnapshot, watermarks};
use crate::{
    core::plan::{readiness::Probes, watermarks::Watermarks},
    model::server::ClusterId,
};

/// The age at which the other voters' watermarks are fetched again.
const REFRESH_MS: u64 = 500;

/// Converts a snapshot of the observer.
pub(super) fn probes(snapshot: ProbeSnapshot) -> Probes {
    let mut probes = Probes::default();
    (probes.observations, probes.now_ms) = (snapshot.observations, snapshot.now_ms);
    (probes.known, probes.is_settling) = (snapshot.sets, snapshot.settles);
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
    pub(super) fn latest(&self, context: &NodeContext, cluster: &ClusterId) -> Option<Vec<Watermarks>> {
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
