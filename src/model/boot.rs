//! How a server was configured when a node first read it after it started.

use serde::{Deserialize, Serialize};

use super::facts::{ServerFacts, is_same_start};

/// The first reading that a node took of one run of a server. The lower `uptime_s` is, the more likely it is
/// that the settings are those of the server's own configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootObservation {
    /// When the server started, Unix seconds by its own clock.
    pub started_at_s: u64,
    /// The server's uptime at the first reading, seconds.
    pub uptime_s: u64,
    /// Whether `read_only` was on.
    pub read_only: bool,
    /// Whether `super_read_only` was on (MySQL).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub super_read_only: Option<bool>,
    /// Whether the source side of semi-sync was enabled.
    pub semi_sync_source: bool,
    /// Whether the replica side of semi-sync was enabled.
    pub semi_sync_replica: bool,
}

impl BootObservation {
    /// Returns `known` while `facts` come from the same run of the server, and otherwise the observation that
    /// `facts` give. `previous` is the reading before `facts`.
    pub fn update(known: Option<Self>, previous: Option<&ServerFacts>, facts: &ServerFacts) -> Option<Self> {
        let (Some(started_at_s), Some(uptime_s)) = (facts.started_at_s, facts.uptime_s) else { return known };
        let uptime_fell = previous.and_then(|previous| previous.uptime_s).is_some_and(|was| uptime_s < was);
        known.filter(|known| !uptime_fell && is_same_start(known.started_at_s, started_at_s)).or(Some(Self {
            started_at_s,
            uptime_s,
            read_only: facts.read_only,
            super_read_only: facts.super_read_only,
            semi_sync_source: facts.semi_sync.source_enabled == Some(true),
            semi_sync_replica: facts.semi_sync.replica_enabled == Some(true),
        }))
    }
}
