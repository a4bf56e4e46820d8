//! The `Policy` service: reads and changes the replicated settings by key.

use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::{
    dispatcher::{Dispatcher, Mutation, or_status},
    forward::service,
    status::{bad_field, status},
};
use quorate_core::{
    publish,
    replicated::{Change, State},
    structure::Cluster,
};
use quorate_model::policy::{Overrides, Policy};
use quorate_proto::v1::{self as pb, policy_client::PolicyClient, policy_server};

/// The maximum number of settings in one call. It exceeds the number of keys.
const SETTINGS_MAX: usize = 100;
/// The size of the policies of all clusters together. A snapshot may have four times as much.
const POLICIES_BYTES_MAX: usize = 64 << 20;

pub struct PolicyService {
    pub dispatcher: Dispatcher,
}

service!(PolicyService: policy_server::Policy, PolicyClient<crate::backend::LeaderChannel> {
    get_policy(GetPolicyRequest) -> PolicyDocument;
    set_policy(SetPolicyRequest) -> PolicyDocument;
    get_cluster_policy(GetClusterPolicyRequest) -> ClusterPolicyDocument;
    set_cluster_policy(SetClusterPolicyRequest) -> ClusterPolicyDocument;
});

async fn get_policy(
    dispatcher: Dispatcher,
    _input: pb::GetPolicyRequest,
) -> Result<pb::PolicyDocument, Status> {
    Ok(dispatcher.read_state(|state| document(state, &state.policy, 0)))
}

async fn set_policy(
    dispatcher: Dispatcher,
    input: pb::SetPolicyRequest,
) -> Result<pb::PolicyDocument, Status> {
    let pb::SetPolicyRequest { version, settings, request_id, validate_only, by } = input;
    if settings.is_empty() || settings.len() > SETTINGS_MAX {
        return Err(bad_field("settings", format!("must list 1 to {SETTINGS_MAX} keys")));
    }
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let mut wanted = None;
    let effect = dispatcher.mutate(mutation, |state| {
        let policy = merged(&state.policy, &settings)?;
        check_change(state, &policy, &state.policy)?;
        wanted = Some(policy.clone());
        let version = if version == 0 { state.policy_version } else { version };
        Ok(Change::SetPolicy { version, policy: Box::new(policy) })
    });
    let effect = effect.await?;
    let document = match wanted.filter(|_| validate_only) {
        Some(policy) => dispatcher.read_state(|state| document(state, &policy, 0)),
        None => dispatcher.read_state(|state| document(state, &state.policy, effect.index)),
    };
    Ok(pb::PolicyDocument { warnings: effect.warnings, ..document })
}

async fn get_cluster_policy(
    dispatcher: Dispatcher,
    input: pb::GetClusterPolicyRequest,
) -> Result<pb::ClusterPolicyDocument, Status> {
    dispatcher.read_state(|state| {
        let cluster = or_status(state.find_cluster(&input.cluster))?;
        cluster_document(state, cluster, &overrides_of(state, cluster), 0)
    })
}

async fn set_cluster_policy(
    dispatcher: Dispatcher,
    input: pb::SetClusterPolicyRequest,
) -> Result<pb::ClusterPolicyDocument, Status> {
    if !(1..=SETTINGS_MAX).contains(&(input.settings.len() + input.unset.len())) {
        return Err(bad_field("settings", format!("must list 1 to {SETTINGS_MAX} keys")));
    }
    let mutation =
        Mutation { request_id: &input.request_id, validate_only: input.validate_only, by: &input.by };
    let mut wanted = None;
    let effect = dispatcher.mutate(mutation, |state| {
        let cluster = or_status(state.find_cluster(&input.cluster))?;
        let (overrides, cluster) = (with_changes(state, cluster, &input)?, cluster.id.clone());
        wanted = Some(overrides.clone());
        let version = if input.version == 0 { state.policy_version } else { input.version };
        Ok(Change::SetClusterPolicy { cluster, version, overrides })
    });
    let effect = effect.await?;
    dispatcher.read_state(|state| {
        let cluster = or_status(state.find_cluster(&input.cluster))?;
        let mut document = match wanted.filter(|_| input.validate_only) {
            Some(overrides) => cluster_document(state, cluster, &overrides, 0)?,
            None => cluster_document(state, cluster, &overrides_of(state, cluster), effect.index)?,
        };
        document.policy.get_or_insert_default().warnings = effect.warnings;
        Ok(document)
    })
}

fn overrides_of(state: &State, cluster: &Cluster) -> Overrides {
    state.cluster_policies.get(&cluster.id).map(|own| own.overrides.clone()).unwrap_or_default()
}

/// Returns the cluster's overrides with the request's keys set and removed.
fn with_changes(
    state: &State,
    cluster: &Cluster,
    input: &pb::SetClusterPolicyRequest,
) -> Result<Overrides, Status> {
    let group = state.policy.clone();
    let known = group.keys();
    if let Some(key) = input.unset.iter().find(|key| !known.contains_key(*key)) {
        return Err(unknown_key(key, known.keys()));
    }
    let mut overrides = overrides_of(state, cluster);
    overrides.retain(|key, _| !input.unset.contains(key));
    for setting in &input.settings {
        overrides.insert(setting.key.clone(), checked_value(&known, setting)?.to_string());
    }
    check_change(state, &group.with_overrides(&overrides).map_err(invalid)?, state.policy_of(&cluster.id))?;
    Ok(overrides)
}

fn cluster_document(
    state: &State,
    cluster: &Cluster,
    overrides: &Overrides,
    log_index: u64,
) -> Result<pb::ClusterPolicyDocument, Status> {
    let group = state.policy.clone();
    let effective = group.with_overrides(overrides).map_err(invalid)?;
    let mut group_values = document(state, &group, 0).settings;
    group_values.retain(|setting| overrides.contains_key(&setting.key));
    let policy = Some(document(state, &effective, log_index));
    Ok(pb::ClusterPolicyDocument { cluster: cluster.name().to_owned(), policy, group_values })
}

/// Parses the value of one setting and checks its type. An error names the key.
fn checked_value(known: &Map<String, Value>, setting: &pb::Setting) -> Result<Value, Status> {
    let key = setting.key.as_str();
    if !known.contains_key(key) {
        return Err(unknown_key(key, known.keys()));
    }
    let value = quorate_model::policy::parse_value(key, &setting.value)
        .map_err(|why| bad_field(key, quorate_model::text::sanitize_text(&why, 300)))?;
    // The key is parsed alone, on top of the defaults, so that a type error can only come from this key.
    Policy::from_keys(Map::from_iter([(key.to_owned(), value.clone())]))
        .map_err(|error| bad_field(key, format!("{error}{}", unit_of(key))))?;
    Ok(value)
}

/// Returns the error for an invalid combination of values. `why` names the key.
fn invalid(why: String) -> Status {
    status(Code::InvalidArgument, "INVALID_ARGUMENT", why, vec![("field", "settings".into())], None)
}

/// Returns the policy with the given keys replaced. An error names the key.
fn merged(policy: &Policy, settings: &[pb::Setting]) -> Result<Policy, Status> {
    let mut all = policy.keys();
    for setting in settings {
        let value = checked_value(&all, setting)?;
        all.insert(setting.key.clone(), value);
    }
    let policy = Policy::from_keys(all).map_err(|error| bad_field("settings", error))?;
    publish::check(&policy.sinks).map_err(invalid)?;
    Ok(policy)
}

/// Validates a policy of the group or of a cluster that is to replace `before`.
fn check_change(state: &State, policy: &Policy, before: &Policy) -> Result<(), Status> {
    let new_filters = policy.check_change(before).map_err(invalid)?;
    // A node of that release would refuse the entry that the others apply.
    if let Some(filter) = new_filters.iter().find(|it| state.feature_level < 14 && !it.suits_release_0_5()) {
        return Err(invalid(format!(
            "`{}` is too large for release 0.5.0; finish the upgrade first",
            filter.text()
        )));
    }
    // Each cluster with overrides has a copy of the whole policy.
    let size = |policy: &Policy| serde_json::to_vec(policy).map_or(0, |bytes| bytes.len());
    let (bytes, copies) = (size(policy), state.cluster_policies.len() + 2);
    if bytes * copies > POLICIES_BYTES_MAX {
        return Err(invalid(format!(
            "the policy has {} KiB, and with a copy for each cluster that overrides a key it would exceed {} MiB",
            bytes >> 10,
            POLICIES_BYTES_MAX >> 20
        )));
    }
    Ok(())
}

fn unit_of(key: &str) -> &'static str {
    match key.rsplit('_').next() {
        Some("ms") => "; it takes milliseconds as a whole number",
        Some("s") => "; it takes seconds as a whole number",
        _ => "",
    }
}

fn unknown_key<'a>(key: &str, keys: impl Iterator<Item = &'a String>) -> Status {
    let near = quorate_model::suggest::similar_names(key, keys.cloned());
    let hint = if near.is_empty() { String::new() } else { format!("; did you mean {}?", near.join(", ")) };
    bad_field(key, format!("unknown policy key{hint}"))
}

fn document(state: &State, policy: &Policy, log_index: u64) -> pb::PolicyDocument {
    let defaults = Policy::default().keys();
    let settings = policy
        .keys()
        .into_iter()
        .map(|(key, value)| pb::Setting {
            default_value: defaults.get(&key).map(Value::to_string).unwrap_or_default(),
            value: value.to_string(),
            key,
        })
        .collect();
    pb::PolicyDocument { version: state.policy_version, settings, log_index, warnings: Vec::new() }
}
