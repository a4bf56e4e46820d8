//! Compares a policy file with the group's policy, and orders the requests that apply it. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::format::Declared;
use quorate_model::policy::Policy;

/// Policy keys with their values.
pub type Keys = Map<String, Value>;

/// The group's policy together with all overrides.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct FullPolicy {
    pub group: Policy,
    /// The overrides of each cluster that has any, by its name.
    pub clusters: BTreeMap<String, Keys>,
}

/// A key that the file changes.
#[derive(Debug, PartialEq)]
pub struct Difference {
    /// `None` for a key of the group.
    pub cluster: Option<String>,
    pub key: String,
    /// `None` if the cluster does not override the key yet.
    pub from: Option<Value>,
    /// `None` if the override is removed.
    pub to: Option<Value>,
}

/// One request, which becomes one log entry.
#[derive(Debug, PartialEq)]
pub enum Step {
    Group(Keys),
    Cluster { name: String, set: Keys, unset: Vec<String> },
}

/// The changes that make the policy equal to a file.
#[derive(Debug, Default)]
pub struct Plan {
    pub differences: Vec<Difference>,
    /// After each step, every cluster has either all of its old values or all of its new ones.
    pub steps: Vec<Step>,
}

impl Plan {
    /// Validates the whole file and plans its changes.
    pub fn new(current: &FullPolicy, declared: Declared) -> Result<Self, String> {
        let mut plan = Self::default();
        let old_keys = current.group.keys();
        let group = to_policy(declared.group)?;
        group.check_change(&current.group)?;
        let new_keys = group.keys();
        plan.add_differences(None, &old_keys, &new_keys);
        let changed = changed_keys(&old_keys, &new_keys).into_iter();
        let group_changes: Keys = changed.map(|key| (key.to_owned(), new_keys[key].clone())).collect();

        let (none, mut after_group) = (Keys::new(), Vec::new());
        let names: BTreeSet<&String> = current.clusters.keys().chain(declared.clusters.keys()).collect();
        for name in names {
            let old = current.clusters.get(name).unwrap_or(&none);
            let new = declared.clusters.get(name).unwrap_or(&none);
            let of_cluster = |why| format!("cluster {name}: {why}");
            let effective = with_overrides(&group, new).map_err(of_cluster)?;
            effective
                .check_change(&with_overrides(&group, old).unwrap_or_else(|_| group.clone()))
                .map_err(of_cluster)?;
            let target = overridable(effective.keys());
            plan.add_differences(Some(name), old, new);
            let start = cluster_values(&current.group, old);
            let is_old_or_new = |group: &Policy, overrides: &Keys| {
                cluster_values(group, overrides)
                    .is_ok_and(|values| values == target || start.as_ref() == Ok(&values))
            };
            // The overrides that the cluster has while the group's policy changes.
            let interim = if is_old_or_new(&group, old) {
                old.clone()
            } else if is_old_or_new(&current.group, new) {
                new.clone()
            } else {
                // Either order would mix old and new values, so the cluster first gets the group's new
                // values as overrides.
                overridable(group_changes.clone()).into_iter().chain(new.clone()).collect()
            };
            plan.steps.extend(cluster_step(name, old, &interim));
            after_group.extend(cluster_step(name, &interim, new));
        }
        if !group_changes.is_empty() {
            plan.steps.push(Step::Group(group_changes));
        }
        plan.steps.append(&mut after_group);
        Ok(plan)
    }

    /// Refuses a plan that a group at this feature level would refuse part of.
    pub(crate) fn check_feature_level(&self, level: u32) -> Result<(), String> {
        for Difference { key, .. } in &self.differences {
            if let Some(needed) = Policy::key(key).and_then(|key| key.level).filter(|needed| *needed > level)
            {
                return Err(format!(
                    "`{key}` needs feature level {needed}, but the group has level {level}; finish the upgrade \
                     first (see `quorate nodes status`)"
                ));
            }
        }
        Ok(())
    }

    fn add_differences(&mut self, cluster: Option<&String>, old: &Keys, new: &Keys) {
        self.differences.extend(changed_keys(old, new).into_iter().map(|key| Difference {
            cluster: cluster.cloned(),
            key: key.to_owned(),
            from: old.get(key).cloned(),
            to: new.get(key).cloned(),
        }));
    }
}

/// Returns the keys that only one side has, or that have different values.
pub(crate) fn changed_keys<'a>(old: &'a Keys, new: &'a Keys) -> BTreeSet<&'a str> {
    old.keys().chain(new.keys()).map(String::as_str).filter(|key| old.get(*key) != new.get(*key)).collect()
}

fn to_policy(keys: Keys) -> Result<Policy, String> {
    Policy::from_keys(keys).map_err(|error| error.to_string())
}

/// Returns the values in force for a cluster, without the group-wide keys. Fails if they are invalid.
pub(crate) fn cluster_values(group: &Policy, overrides: &Keys) -> Result<Keys, String> {
    Ok(overridable(with_overrides(group, overrides)?.keys()))
}

fn with_overrides(group: &Policy, overrides: &Keys) -> Result<Policy, String> {
    group.with_overrides(&overrides.iter().map(|(key, value)| (key.clone(), value.to_string())).collect())
}

fn overridable(mut keys: Keys) -> Keys {
    keys.retain(|key, _| !Policy::is_group_wide(key));
    keys
}

fn cluster_step(name: &str, old: &Keys, new: &Keys) -> Option<Step> {
    let unset = old.keys().filter(|key| !new.contains_key(*key)).cloned().collect();
    (old != new).then(|| Step::Cluster { name: name.to_owned(), set: new.clone(), unset })
}
