//! Per-cluster overrides of the group's policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{EnvironmentPolicy, Policy};

/// Keys that describe the group of nodes or the whole fleet. A cluster cannot override them.
pub const GROUP_WIDE_KEYS: &[&str] = &[
    "audit_keep",
    "breaker_datacenters",
    "auto_reseeds_at_once",
    "breaker_percent",
    "breaker_recoveries",
    "breaker_window_ms",
    "datacenter_pattern",
    "datacenter_query",
    "datacenters",
    "recoveries_at_once",
    "recoveries_keep",
    "region_pattern",
    "regions",
    "replication_tls",
    "sinks",
    "start_within_ms",
    "verdict_fresh_for_ms",
];

/// Policy keys with their values as JSON text.
pub type Overrides = BTreeMap<String, String>;

/// The policy of a cluster that overrides some keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPolicy {
    /// The keys that the cluster sets itself.
    pub overrides: Overrides,
    /// The group's policy with the overrides applied. It is computed again whenever either changes.
    pub effective: Policy,
}

impl ClusterPolicy {
    /// Applies `overrides` to the group's policy and validates the result. An error names the key.
    pub fn new(group: &Policy, overrides: Overrides) -> Result<Self, String> {
        let mut keys = group.keys();
        for (key, text) in &overrides {
            if GROUP_WIDE_KEYS.contains(&key.as_str()) {
                return Err(format!(
                    "policy key `{key}` applies to the whole group and cannot be set for one cluster"
                ));
            }
            if EnvironmentPolicy::has_key(key) {
                continue;
            }
            let value: Value =
                serde_json::from_str(text).map_err(|error| format!("policy key `{key}`: {error}"))?;
            keys.insert(key.clone(), value);
        }
        let effective: Policy = serde_json::from_value(keys.into()).map_err(|error| error.to_string())?;
        effective.check()?;
        Ok(Self { overrides, effective })
    }
}
