//! Per-cluster overrides of the group's policy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Policy;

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
        Ok(Self { effective: group.with_overrides(&overrides)?, overrides })
    }
}

impl Policy {
    /// Returns the validated policy of a cluster with these overrides. An error names the key.
    pub fn with_overrides(&self, overrides: &Overrides) -> Result<Self, String> {
        let mut effective = self.clone();
        for (key, text) in overrides {
            if Self::is_group_wide(key) {
                return Err(format!(
                    "policy key `{key}` applies to the whole group and cannot be set for one cluster"
                ));
            }
            serde_json::from_str(text)
                .and_then(|value| effective.set(key, value))
                .map_err(|error| format!("policy key `{key}`: {error}"))?;
        }
        effective.check().map(|()| effective)
    }
}
