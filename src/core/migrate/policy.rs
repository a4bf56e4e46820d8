//! The policy as releases up to 0.5.0 store it: in two parts, with the keys in a fixed order on which the hash depends.

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};

use super::ApplyRule;
use crate::replicated::State;
use quorate_model::policy::Policy;

/// The keys of the first part that are always written.
const FIRST_KEYS: &str = "primary_probe_interval_ms replica_probe_interval_ms inventory_interval_ms silence_ms urgent_round_ms \
    hard_confirm_for_ms soft_confirm_for_ms verdict_fresh_for_ms start_within_ms block_for_ms \
    retry_backoff_ms retry_backoff_max_ms breaker_recoveries breaker_window_ms revoke_deadline_ms \
    fence_deadline_ms drain_deadline_ms drain_policy drain_max_ms allow_known_loss verify_by_write \
    allow_other_datacenter heartbeat_ms connect_retry_s rejoin switchover_pause_ms \
    switchover_long_statement_ms member_lost_after_ms witness_pause_ms lag_s audit_keep recoveries_keep \
    semi_sync_acks on_too_few_ackers datacenters";
/// The keys of the first part that are written unless they have their default.
const OPTIONAL_KEYS: &str = "on_writable_replica replication_tls scheduled_events sinks on_dead_source moves_at_once ask_first \
    semi_sync_ackers on_read_only_primary regions allow_other_region second_step demote_isolated_ms \
    binlog_marks_ms lag_by datacenter_query failover_lag_max_s write_probe_interval_ms \
    failover_stalled_commits_ms reopen_restarted_primary pre_hooks never_promote never_recover \
    failover_clusters source_repair_clusters cluster_alias_query cluster_aliases server_alias_query \
    recoveries_at_once recovery_priority breaker_percent breaker_datacenters retire_silent_ackers_ms \
    auto_reseed_after_ms auto_reseeds_at_once failover_by_position";
/// The keys of the second part, which came with feature level 12.
const SECOND_KEYS: &str = "datacenter_pattern region_pattern unprotected_silence_ms end_sessions_after_ms spared_accounts \
    outside_sources";

/// A policy of which only the first part counts.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub struct FirstPart(pub Policy);

/// A policy of which only the second part counts.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct SecondPart(pub Policy);

fn write<S: Serializer>(policy: &Policy, keys: &[&str], serializer: S) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(keys.len()))?;
    keys.iter().try_for_each(|key| policy.write(key, &mut map))?;
    map.end()
}

impl Serialize for FirstPart {
    /// Keys that 0.5.0 lacks come last, and only if they are set, because it refuses unknown keys.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let set = self.0.differences(&Policy::default());
        let later = Policy::KEYS.iter().filter(|key| key.level.is_some()).map(|key| key.name);
        let optional = OPTIONAL_KEYS.split(' ').chain(later).filter(|key| set.contains(key));
        write(&self.0, &FIRST_KEYS.split(' ').chain(optional).collect::<Vec<_>>(), serializer)
    }
}

impl Serialize for SecondPart {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write(&self.0, &SECOND_KEYS.split(' ').collect::<Vec<_>>(), serializer)
    }
}

/// Returns the first part of `first` with the second part of `second`.
pub(super) fn join(first: Policy, second: Policy) -> Policy {
    Policy {
        datacenter_pattern: second.datacenter_pattern,
        region_pattern: second.region_pattern,
        unprotected_silence_ms: second.unprotected_silence_ms,
        end_sessions_after_ms: second.end_sessions_after_ms,
        spared_accounts: second.spared_accounts,
        outside_sources: second.outside_sources,
        ..first
    }
}

/// Returns the policy before the first log entry. With it, a log replays as it did before the second part existed.
pub(crate) fn initial() -> Policy {
    Policy { unprotected_silence_ms: 0, end_sessions_after_ms: 0, ..Policy::default() }
}

impl FirstPart {
    /// Returns the policy that results from replacing the first part of the state's.
    pub(crate) fn over(&self, state: &State) -> Policy {
        join(self.0.clone(), state.policy.clone())
    }
}

/// Notes that a command has set the second part, which format 5 stores from then on.
pub(crate) fn note_second_part(state: &mut State) {
    state.remnants.has_second_part = !ApplyRule::OnePolicy.holds_at(state.feature_level);
}

/// Derives the second part of each cluster's policy, which format 5 does not store.
pub(super) fn derive_second_parts(state: &mut State) {
    for own in state.cluster_policies.values_mut() {
        if let Ok(second) = state.policy.with_overrides(&own.overrides) {
            own.effective = join(own.effective.clone(), second);
        }
    }
}

/// The policy in a command.
#[derive(Serialize, Deserialize)]
struct BothParts {
    released: FirstPart,
    added: SecondPart,
}

pub(crate) fn serialize<S: Serializer>(policy: &Policy, serializer: S) -> Result<S::Ok, S::Error> {
    BothParts { released: FirstPart(policy.clone()), added: SecondPart(policy.clone()) }.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Policy>, D::Error> {
    BothParts::deserialize(deserializer).map(|both| Box::new(join(both.released.0, both.added.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_0_5_0_lacks_names_its_feature_level() {
        for key in Policy::KEYS {
            let mut known =
                [FIRST_KEYS, OPTIONAL_KEYS, SECOND_KEYS].into_iter().flat_map(|keys| keys.split(' '));
            assert_eq!(known.any(|name| name == key.name), key.level.is_none(), "{}", key.name);
        }
    }
}
