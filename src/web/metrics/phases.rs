//! Durations of recovery phases, derived from audit events. Only events since the process started are
//! counted, so a restart does not count a recovery twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_api::backend::{Backend, read_state};
use quorate_core::replicated::{AuditEntry, RecoveryKind, State, audit::EventKind, recovery::Ending};
use quorate_wire::metrics::{Histogram, Scrape};

/// Upper bounds of the histogram buckets, in seconds.
const BOUNDS: [f64; 12] = [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0];
/// Maximum number of clusters that have their own histograms. The remaining clusters share one set.
const MAX_CLUSTERS: usize = 500;
/// The `cluster` label of the clusters beyond the limit.
const OTHER_CLUSTERS: &str = "_others";
/// Each phase, with the event that ends it.
const PHASES: [(&str, EventKind); 4] = [
    ("decide", EventKind::Decided),
    ("prepare", EventKind::Intent),
    ("open", EventKind::Published),
    ("finish", EventKind::RecoveryEnded),
];
const KINDS: [RecoveryKind; 3] = [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover];
const ENDINGS: [Ending; 3] = [Ending::Succeeded, Ending::Failed, Ending::Cancelled];

/// Recovery metrics accumulated from audit events.
#[derive(Default)]
pub struct Phases {
    /// For each running recovery, the log time at which its current phase began.
    running: BTreeMap<u64, u64>,
    clusters: BTreeMap<String, ClusterCounts>,
}

/// The series of one cluster. All exist from zero, because `increase()` does not see the first value of a
/// series.
struct ClusterCounts {
    /// In the order of `PHASES`.
    durations: [Histogram; PHASES.len()],
    /// Finished recoveries by kind and outcome.
    ended: BTreeMap<(String, String), u64>,
}

impl Default for ClusterCounts {
    fn default() -> Self {
        let ended = KINDS
            .iter()
            .flat_map(|kind| ENDINGS.map(|ending| ((serialized_name(kind), serialized_name(&ending)), 0)));
        Self { durations: PHASES.map(|_| Histogram::new(BOUNDS)), ended: ended.collect() }
    }
}

impl Phases {
    /// Updates the metrics with one audit event.
    pub fn record_event(&mut self, state: &State, event: &AuditEntry) {
        let Some(id) = event.recovery else { return };
        if event.kind == EventKind::RecoveryStarted {
            self.running.insert(id, event.at_ms);
        }
        let Some(phase) = PHASES.iter().position(|(_, end)| *end == event.kind) else { return };
        let since = match event.kind {
            EventKind::RecoveryEnded => self.running.remove(&id),
            _ => self.running.get_mut(&id).map(|since| std::mem::replace(since, event.at_ms)),
        };
        // The recovery began before this process started.
        let Some(since) = since else { return };
        let Some(cluster) = event.cluster.as_ref().and_then(|id| state.clusters.get(id)) else { return };
        let counts = self.counts_of(cluster.name());
        counts.durations[phase].observe(event.at_ms.saturating_sub(since) as f64 / 1_000.0);
        if event.kind == EventKind::RecoveryEnded
            && let Some(recovery) = state.recoveries.get(&id)
        {
            let ending = recovery.ending.map_or("unknown".to_owned(), |ending| serialized_name(&ending));
            *counts.ended.entry((serialized_name(&recovery.kind), ending)).or_default() += 1;
        }
    }

    /// Creates the series of new clusters, and drops those of clusters that were renamed or forgotten.
    pub(super) fn track_clusters(&mut self, state: &State) {
        let names: BTreeSet<&str> = state.clusters.values().map(|cluster| cluster.name()).collect();
        self.clusters.retain(|name, _| name == OTHER_CLUSTERS || names.contains(name.as_str()));
        for name in names {
            self.counts_of(name);
        }
    }

    fn counts_of(&mut self, cluster: &str) -> &mut ClusterCounts {
        let has_room = self.clusters.contains_key(cluster) || self.clusters.len() < MAX_CLUSTERS;
        self.clusters.entry(if has_room { cluster } else { OTHER_CLUSTERS }.to_owned()).or_default()
    }

    /// Writes all series to `scrape`.
    pub fn write_metrics(&self, scrape: &mut Scrape) {
        for (cluster, counts) in &self.clusters {
            for ((phase, _), took) in PHASES.iter().zip(&counts.durations) {
                let help = "Duration of the phases of recoveries and switchovers, in Raft log time.";
                let labels = [("cluster", cluster.as_str()), ("phase", *phase)];
                scrape.histogram("quorate_recovery_phase_seconds", help, &labels, took);
            }
            for ((kind, ending), count) in &counts.ended {
                let help = "Finished recoveries and switchovers.";
                let labels = [("cluster", cluster.as_str()), ("kind", kind), ("ending", ending)];
                scrape.counter("quorate_recoveries_ended_total", help, &labels, *count);
            }
        }
    }
}

/// Returns the serialized name of an enum variant.
fn serialized_name(value: &impl serde::Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Records every audit event that is applied from now on in `phases`.
pub async fn follow(node: Arc<dyn Backend>, phases: Arc<std::sync::Mutex<Phases>>) {
    let mut applied = node.applied();
    let mut next = applied.borrow_and_update().saturating_add(1);
    while applied.changed().await.is_ok() {
        let newest = *applied.borrow_and_update();
        read_state(node.as_ref(), |state| {
            let start = state.audit.partition_point(|entry| entry.index < next);
            let mut phases = phases.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            for event in state.audit.range(start..) {
                phases.record_event(state, event);
                next = event.index.saturating_add(1);
            }
        });
        next = next.max(newest.saturating_add(1));
    }
}
