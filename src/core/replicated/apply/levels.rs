//! Raises the feature level.

use super::{Applied, Context};
use crate::{
    migrate,
    refusal::Refusal,
    replicated::{Change, EventKind, State},
};
use quorate_model::{policy::Policy, server::ClusterId};

impl State {
    /// Returns the change that raises this group's feature level to `level`.
    pub fn raise_level_to(&self, level: u32) -> Change {
        let leaves_oldest = self.feature_level == migrate::OLDEST_LEVEL && level > self.feature_level;
        let defaults = if leaves_oldest { migrate::inherited_zeros(self) } else { Vec::new() };
        Change::RaiseLevel { level, defaults, asynchronous: Vec::new() }
    }

    /// Refuses a command of a later level than the group's, whose effect the stored format could not keep. The logs of
    /// earlier releases were not checked.
    pub(super) fn check_level(&self, change: &Change) -> Result<(), Refusal> {
        let (needs, has) = (change.level(), self.feature_level);
        if needs > has.max(migrate::OLDEST_LEVEL) {
            Err(Refusal::FeatureLevel { needs, has })
        } else {
            Ok(())
        }
    }

    /// Raises the feature level, and gives each key of `defaults` its default if it is still 0. The clusters in
    /// `asynchronous` keep their failovers.
    pub(super) fn raise_level(
        &mut self,
        context: &mut Context<'_>,
        level: u32,
        defaults: &[String],
        asynchronous: &[ClusterId],
    ) -> Result<Applied, Refusal> {
        let before = self.feature_level;
        if level <= before {
            return Ok(Applied::default());
        }
        let (mut keys, default) = (self.policy.keys(), Policy::default().keys());
        for (key, value) in keys.iter_mut().filter(|(key, value)| defaults.contains(key) && **value == 0) {
            *value = default[key].clone();
        }
        let policy = Policy::from_keys(keys).map_err(|error| Refusal::Invalid(error.to_string()))?;
        if policy != self.policy {
            let changes = self.policy.changes(&policy).join(", ");
            // The version stays, because it counts the operators' edits.
            self.cluster_policies = self.cluster_policies_over(&policy)?;
            self.policy = policy;
            let text = format!("the upgrade has set the safe defaults: {changes}");
            self.audit(context, EventKind::Policy, None, None, None, text);
        }
        self.feature_level = level;
        for id in asynchronous {
            let mut overrides =
                self.cluster_policies.get(id).map(|own| own.overrides.clone()).unwrap_or_default();
            overrides.insert("failover_without_semi_sync".into(), true.to_string());
            // This fails only for a cluster that has been forgotten since.
            let _ = self.set_cluster_policy(context, id, self.policy_version, &overrides);
        }
        migrate::convert_at_raise(self, before, context.index, context.command.wall_ms);
        Ok(Applied::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Command, Outcome, state::FEATURE_LEVEL},
        samples,
    };
    use quorate_model::server::Flavor;

    const DAY_MS: u64 = 86_400_000;

    fn apply(state: &mut State, wall_ms: u64, change: Change) {
        let command =
            Command { at_ms: 1, wall_ms, node: 1, term: 1, by: "t".into(), request_id: None, change };
        assert!(matches!(state.apply_entry(1, &command), Outcome::Done { .. }));
    }

    fn raise(state: &mut State, wall_ms: u64, level: u32) {
        apply(state, wall_ms, state.raise_level_to(level));
    }

    fn set(state: &mut State, key: &str, value: u64) {
        let mut policy = Box::new(state.policy.clone());
        policy.set(key, value.into()).unwrap();
        apply(state, DAY_MS, Change::SetPolicy { version: state.policy_version, policy });
    }

    fn values(policy: &Policy) -> [u64; 3] {
        [policy.failover_stalled_commits_ms, policy.unprotected_silence_ms, policy.end_sessions_after_ms]
    }

    /// Returns a group of the first release, with one cluster, that 0.5.0 has upgraded a day later.
    fn upgraded() -> State {
        let (mut state, cluster) = (State::default(), samples::cluster(Flavor::MySql, 2));
        state.clusters.insert(cluster.id.clone(), cluster);
        apply(
            &mut state,
            0,
            Change::Note { kind: EventKind::Group, cluster: None, server: None, text: "t".into() },
        );
        raise(&mut state, DAY_MS, migrate::OLDEST_LEVEL);
        assert_eq!(values(&state.policy), [0; 3]);
        state
    }

    #[test]
    fn a_new_group_has_the_defaults_without_an_event() {
        let mut state = State::default();
        raise(&mut state, DAY_MS, FEATURE_LEVEL);
        assert_eq!((state.policy, state.audit.len()), (Policy::default(), 0));
    }

    #[test]
    fn an_upgraded_group_gets_the_defaults_with_an_event() {
        let mut state = upgraded();
        set(&mut state, "lag_s", 0);
        raise(&mut state, DAY_MS, FEATURE_LEVEL);
        assert_eq!(state.policy, Policy { lag_s: 0, ..Policy::default() });
        let event = state.audit.back().unwrap();
        assert_eq!(event.kind, EventKind::Policy);
        assert!(event.text.contains("unprotected_silence_ms 0 -> 5000"), "{}", event.text);
    }

    #[test]
    fn what_an_operator_has_set_stays() {
        let (mut state, cluster) = (upgraded(), samples::cluster(Flavor::MySql, 2).id);
        set(&mut state, "failover_stalled_commits_ms", 60_000);
        set(&mut state, "unprotected_silence_ms", 4_000);
        set(&mut state, "unprotected_silence_ms", 0);
        let overrides = [("failover_stalled_commits_ms".to_owned(), "0".to_owned())].into();
        let version = state.policy_version;
        apply(&mut state, DAY_MS, Change::SetClusterPolicy { cluster: cluster.clone(), version, overrides });
        raise(&mut state, DAY_MS, FEATURE_LEVEL);
        assert_eq!(values(&state.policy), [60_000, 0, 3_000]);
        assert_eq!(values(state.policy_of(&cluster)), [0, 0, 3_000]);
    }

    #[test]
    fn a_value_that_is_set_while_the_raise_is_proposed_stays() {
        let mut state = upgraded();
        let raise = state.raise_level_to(FEATURE_LEVEL);
        set(&mut state, "end_sessions_after_ms", 9_000);
        apply(&mut state, DAY_MS, raise);
        assert_eq!(values(&state.policy), [15_000, 5_000, 9_000]);
    }
}
