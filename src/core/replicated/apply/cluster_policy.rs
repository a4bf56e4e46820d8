//! Per-cluster overrides of the policy.

use std::collections::BTreeMap;

use super::{Applied, Context};
use crate::{
    refusal::Refusal,
    replicated::{EventKind, State},
};
use quorate_model::{
    policy::{ClusterPolicy, Overrides, Policy},
    server::ClusterId,
};

impl State {
    /// Replaces all overrides of one cluster. They share the version counter of the group's policy.
    pub(super) fn set_cluster_policy(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        version: u64,
        overrides: &Overrides,
    ) -> Result<Applied, Refusal> {
        if version != self.policy_version {
            return Err(Refusal::Outdated {
                what: "policy version".into(),
                then: version,
                now: self.policy_version,
            });
        }
        let own = ClusterPolicy::new(&self.policy, overrides.clone()).map_err(Refusal::Invalid)?;
        let changes = self.policy_of(id).changes(&own.effective).join(", ");
        self.cluster_mut(id)?.generation += 1;
        match overrides.is_empty() {
            true => self.cluster_policies.remove(id),
            false => self.cluster_policies.insert(id.clone(), own),
        };
        self.policy_version += 1;
        let changes = if changes.is_empty() { "no value changes" } else { &changes };
        let text = format!("policy version {}, for this cluster only: {changes}", self.policy_version);
        self.audit(context, EventKind::Policy, Some(id), None, None, text);
        Ok(Applied::default())
    }

    /// Applies each cluster's overrides to a new group policy. Fails if a combination is invalid.
    pub(super) fn cluster_policies_over(
        &self,
        group: &Policy,
    ) -> Result<BTreeMap<ClusterId, ClusterPolicy>, Refusal> {
        let combine = |(id, own): (&ClusterId, &ClusterPolicy)| {
            let combined = ClusterPolicy::new(group, own.overrides.clone()).map_err(|why| {
                let name = self.clusters.get(id).map_or(id.0.as_str(), |cluster| cluster.name());
                Refusal::Invalid(format!("with the overrides of cluster {name}, {why}"))
            })?;
            Ok((id.clone(), combined))
        };
        self.cluster_policies.iter().map(combine).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Change, Command, Outcome},
        samples,
    };
    use quorate_model::server::Flavor;

    fn apply(state: &mut State, change: Change) -> Result<(), String> {
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        match state.apply_entry(1, &command) {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }

    fn set_own(state: &mut State, overrides: &[(&str, &str)]) -> Result<(), String> {
        let overrides = overrides.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let version = state.policy_version;
        apply(state, Change::SetClusterPolicy { cluster: ClusterId("c".into()), version, overrides })
    }

    fn set_group(state: &mut State, policy: Policy) -> Result<(), String> {
        let version = state.policy_version;
        apply(state, Change::SetPolicy { version, policy: Box::new(policy) })
    }

    #[test]
    fn overrides_apply_to_one_cluster_and_follow_the_group_in_other_keys() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let (id, other) = (cluster.id.clone(), ClusterId("other".into()));
        let mut state = State { clusters: [(id.clone(), cluster)].into(), ..samples::state() };
        set_own(&mut state, &[("silence_ms", "600")]).unwrap();
        set_group(&mut state, Policy { lag_s: 30, silence_ms: 5_000, ..Policy::default() }).unwrap();
        assert_eq!((state.policy_of(&id).silence_ms, state.policy_of(&id).lag_s), (600, 30));
        assert_eq!(state.policy_of(&other).silence_ms, 5_000);

        let slow = Policy { primary_probe_interval_ms: 1_000, silence_ms: 5_000, ..Policy::default() };
        assert!(set_group(&mut state, slow).unwrap_err().contains("overrides of cluster c"));
        assert!(set_own(&mut state, &[("audit_keep", "500")]).unwrap_err().contains("whole group"));
        assert!(set_own(&mut state, &[("nonsense", "1")]).unwrap_err().contains("nonsense"));
        assert_eq!(state.policy_of(&id).silence_ms, 600, "a refusal changes nothing");

        set_own(&mut state, &[]).unwrap();
        assert!(state.cluster_policies.is_empty());
    }
}
