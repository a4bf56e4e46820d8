//! `quorate policy apply` and `quorate policy export`: the whole policy as one TOML file.

mod format;
mod plan;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, path::Path};

use serde_json::{Value, json};

use self::plan::{Difference, FullPolicy, Keys, Plan, Step};
use super::{
    ask,
    nodes::nodes,
    settings::{HOOK_KEYS, policy, warn_of_undefined_hooks},
    topology,
};
use crate::{
    Printer,
    connect::Session,
    error::{CliError, EXIT_FAILED},
    show, write_out,
};
use quorate_model::{policy::Policy, suggest::similar_names};
use quorate_proto::v1 as pb;
use quorate_wire::text_file;

/// The policy that a group has now.
struct Current {
    policy: FullPolicy,
    version: u64,
    feature_level: u32,
    clusters: Vec<pb::ClusterSummary>,
}

/// Prints the policy in the format that [`apply`] reads.
pub async fn export(session: &mut Session) -> Result<(), CliError> {
    let current = read_current(session).await?;
    write_out(&format::print(&current.policy).map_err(CliError::local)?)
}

/// Makes the group's policy and all overrides equal to those in `file`.
pub async fn apply(session: &mut Session, out: &Printer, file: &Path, dry_run: bool) -> Result<(), CliError> {
    let source = if file == Path::new("-") { "standard input".into() } else { file.display().to_string() };
    let invalid = |why: String| CliError::new(EXIT_FAILED, "INVALID_ARGUMENT", format!("{source}: {why}"));
    let text = text_file::read_or_stdin(file)
        .map_err(|error| CliError::usage(format!("cannot read {source}: {error}")))?;
    let mut declared = format::parse(&text).map_err(invalid)?;
    let current = read_current(session).await?;
    declared.clusters = resolve_clusters(declared.clusters, &current.clusters)
        .map_err(|why| CliError::new(EXIT_FAILED, "NOT_FOUND", format!("{source}: {why}")))?;
    let plan = Plan::new(&current.policy, declared).map_err(invalid)?;
    plan.check_feature_level(current.feature_level)
        .map_err(|why| CliError::new(EXIT_FAILED, "FEATURE_LEVEL", format!("{source}: {why}")))?;
    validate_on_leader(session, &plan).await?;
    let mut version = current.version;
    if !dry_run {
        for (done, step) in plan.steps.iter().enumerate() {
            send(session, step, version).await.map_err(|error| interrupted(error, done, plan.steps.len()))?;
            version += 1;
        }
    }
    out.print_verbatim(|| to_json(&plan, version, dry_run), || to_text(&plan, version, dry_run))?;
    if !dry_run && plan.differences.iter().any(|difference| HOOK_KEYS.contains(&difference.key.as_str())) {
        warn_of_undefined_hooks(session).await;
    }
    Ok(())
}

async fn read_current(session: &mut Session) -> Result<Current, CliError> {
    let stale = session.stale;
    let document = ask!(session, policy, get_policy, pb::GetPolicyRequest { stale })?;
    let feature_level =
        ask!(session, nodes, status, pb::StatusRequest { stale, skip_state_hashes: true })?.feature_level;
    let request = pb::ListClustersRequest { stale, ..Default::default() };
    let clusters = ask!(session, topology, list_clusters, request)?.clusters;
    let mut overrides = BTreeMap::new();
    for cluster in clusters.iter().filter(|cluster| !cluster.inherits_policy) {
        let request = pb::GetClusterPolicyRequest { cluster: cluster.cluster.clone(), stale };
        let own = ask!(session, policy, get_cluster_policy, request)?;
        let mut keys = decode(&own.policy.unwrap_or_default())?.keys();
        keys.retain(|key, _| own.group_values.iter().any(|setting| setting.key == *key));
        if !keys.is_empty() {
            overrides.insert(name_of(cluster).to_owned(), keys);
        }
    }
    if ask!(session, policy, get_policy, pb::GetPolicyRequest { stale })?.version != document.version {
        let text = "the policy was changed while it was being read; run the command again";
        return Err(CliError::new(EXIT_FAILED, "OUTDATED", text));
    }
    let policy = FullPolicy { group: decode(&document)?, clusters: overrides };
    Ok(Current { policy, version: document.version, feature_level, clusters })
}

fn decode(document: &pb::PolicyDocument) -> Result<Policy, CliError> {
    let entry = |setting: &pb::Setting| Ok((setting.key.clone(), serde_json::from_str(&setting.value)?));
    let keys: Result<Keys, serde_json::Error> = document.settings.iter().map(entry).collect();
    keys.and_then(Policy::from_keys).map_err(|_| {
        CliError::local("this program does not know all of the nodes' policy; use the nodes' release")
    })
}

fn name_of(cluster: &pb::ClusterSummary) -> &str {
    show::cluster_name(&cluster.alias, &cluster.cluster)
}

/// Replaces each alias or id in the file by the name under which [`read_current`] lists that cluster.
fn resolve_clusters(
    declared: BTreeMap<String, Keys>,
    known: &[pb::ClusterSummary],
) -> Result<BTreeMap<String, Keys>, String> {
    let mut resolved = BTreeMap::new();
    for (name, keys) in declared {
        let Some(cluster) = known.iter().find(|cluster| name == name_of(cluster) || name == cluster.cluster)
        else {
            let similar = similar_names(&name, known.iter().map(|cluster| name_of(cluster).to_owned()));
            return Err(match similar.is_empty() {
                true => format!("no cluster has the alias or id `{name}`; discover it first"),
                false => format!("no cluster is named `{name}`; did you mean {}?", similar.join(", ")),
            });
        };
        if resolved.insert(name_of(cluster).to_owned(), keys).is_some() {
            return Err(format!("cluster {} is listed by both its alias and its id", name_of(cluster)));
        }
    }
    Ok(resolved)
}

/// Has the leader validate the changed group-wide keys. Only the nodes know the kinds of event that `sinks`
/// may name. These keys do not depend on any override, so the result also holds at their turn in the plan.
async fn validate_on_leader(session: &mut Session, plan: &Plan) -> Result<(), CliError> {
    for step in &plan.steps {
        let Step::Group(keys) = step else { continue };
        let mut settings = to_settings(keys);
        settings.retain(|setting| Policy::is_group_wide(&setting.key));
        if !settings.is_empty() {
            let by = session.by.clone();
            let request = pb::SetPolicyRequest { settings, validate_only: true, by, ..Default::default() };
            ask!(session, policy, set_policy, request)?;
        }
    }
    Ok(())
}

/// Makes one change, provided that the policy still has `version`.
async fn send(session: &mut Session, step: &Step, version: u64) -> Result<(), CliError> {
    let (request_id, by, validate_only) = (uuid::Uuid::new_v4().to_string(), session.by.clone(), false);
    match step {
        Step::Group(keys) => {
            let settings = to_settings(keys);
            let request = pb::SetPolicyRequest { version, settings, request_id, validate_only, by };
            ask!(session, policy, set_policy, request).map(drop)
        }
        Step::Cluster { name, set, unset } => {
            let (cluster, settings, unset) = (name.clone(), to_settings(set), unset.clone());
            let request = pb::SetClusterPolicyRequest {
                cluster,
                version,
                settings,
                unset,
                request_id,
                validate_only,
                by,
            };
            ask!(session, policy, set_cluster_policy, request).map(drop)
        }
    }
}

fn to_settings(keys: &Keys) -> Vec<pb::Setting> {
    let setting = |(key, value): (&String, &Value)| pb::Setting {
        key: key.clone(),
        value: value.to_string(),
        default_value: String::new(),
    };
    keys.iter().map(setting).collect()
}

/// Adds to the error of a step how much of the file has been applied.
fn interrupted(mut error: CliError, done: usize, total: usize) -> CliError {
    if error.reason == "FATE_UNKNOWN" {
        // The usual text advises a request id, which this command does not need.
        error.text = "a change may or may not have been applied; run the command again".to_owned();
    } else if done > 0 {
        error.text += &format!("; {done} of {total} steps were applied, so run the command again");
    }
    error
}

fn to_json(plan: &Plan, version: u64, dry_run: bool) -> Value {
    let change = |Difference { cluster, key, from, to }: &Difference| {
        let action = match (from, to) {
            (None, _) => "add",
            (_, None) => "remove",
            _ => "change",
        };
        json!({"cluster": cluster, "key": key, "action": action, "from": from, "to": to})
    };
    json!({
        "changed": !plan.differences.is_empty(),
        "changes": plan.differences.iter().map(change).collect::<Vec<_>>(),
        "dry_run": dry_run,
        "version": version,
    })
}

fn to_text(plan: &Plan, version: u64, dry_run: bool) -> String {
    let mut text = String::new();
    let mut section = None;
    for Difference { cluster, key, from, to } in &plan.differences {
        if section.replace(cluster) != Some(cluster) {
            text += &cluster.as_ref().map_or("group\n".to_owned(), |name| format!("cluster {name}\n"));
        }
        describe(&mut text, key, from.as_ref(), to.as_ref());
    }
    let count = plan.differences.len();
    let keys = if count == 1 { "key" } else { "keys" };
    text + &match (count, dry_run) {
        (0, _) => format!("no changes; policy version {version} matches the file\n"),
        (_, true) => format!("dry run, nothing was changed; {count} {keys} would change\n"),
        (_, false) => format!("changed {count} {keys}; the policy now has version {version}\n"),
    }
}

/// Appends a line for a changed value, or one for each changed entry if the value is a table.
fn describe(text: &mut String, path: &str, from: Option<&Value>, to: Option<&Value>) {
    if let (Some(Value::Object(from)), Some(Value::Object(to))) = (from, to) {
        for key in plan::changed_keys(from, to) {
            describe(text, &format!("{path}.{}", Value::from(key)), from.get(key), to.get(key));
        }
        return;
    }
    let shown = |value: Option<&Value>| value.map_or("(not set)".to_owned(), Value::to_string);
    text.push_str(&format!("  {path}: {} -> {}\n", shown(from), shown(to)));
}
