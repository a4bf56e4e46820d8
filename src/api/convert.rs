//! Converts core values to protobuf messages.

pub mod arrange;
pub mod cluster;
pub mod conditions;
pub mod drill;
pub mod explain;
pub mod health;
mod live;
pub mod plan;
pub mod reach;
pub mod recovery;
pub mod reseed;

use std::collections::BTreeMap;

use quorate_core::{analysis::Severity, refusal::Refusal, replicated::State, structure::Cluster};
use quorate_model::server::ServerId;

/// Returns the stable name of a severity.
pub(crate) fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Info => "info",
    }
}

/// Updates the countdown of a refusal, which was computed at the time of the last log entry, to `now_ms`.
pub(crate) fn counted_down(mut refusal: Refusal, state: &State, now_ms: u64) -> Refusal {
    let elapsed_ms = now_ms.saturating_sub(state.log_time_ms);
    match &mut refusal {
        Refusal::ClusterBlocked { left_s, .. }
        | Refusal::Downtime { left_s, .. }
        | Refusal::Maintenance { left_s, .. } => *left_s = left_s.saturating_sub(elapsed_ms / 1_000),
        Refusal::BackOff { left_ms, .. } => *left_ms = left_ms.saturating_sub(elapsed_ms),
        _ => {}
    }
    refusal
}

/// Maps server ids to addresses for display.
pub struct Addresses(BTreeMap<ServerId, String>);

impl Addresses {
    /// Collects the addresses of a cluster's members.
    pub fn from_cluster(cluster: Option<&Cluster>) -> Self {
        let members = cluster.into_iter().flat_map(|c| c.members.values());
        Self(members.map(|m| (m.server.clone(), m.address.to_string())).collect())
    }

    /// Returns the server's address, or its id if it is no longer a member.
    pub fn name(&self, server: &ServerId) -> String {
        self.0.get(server).cloned().unwrap_or_else(|| server.0.clone())
    }
}

/// Returns the alias of a cluster, or an empty string if the cluster has none or no longer exists.
pub(crate) fn alias_of(state: &State, cluster: &quorate_model::server::ClusterId) -> String {
    state.clusters.get(cluster).and_then(|c| c.alias.clone()).unwrap_or_default()
}
