//! Endpoints whose response depends on the policy.

use serde_json::{Map, Value, json};

use super::{
    group::{ApiError, Group, rpc},
    lookup,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
};
use quorate_proto::v1 as pb;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    Some(match (endpoint, &parts[..]) {
        ("automated-recovery-filters", []) => filters(group).await,
        ("submit-masters-to-kv-stores", []) => stores(group, None).await,
        ("submit-masters-to-kv-stores", [hint]) => stores(group, Some(hint)).await,
        _ => return None,
    })
}

/// Returns the policy of the cluster with this id as a JSON object, or the group's policy if the id is empty.
pub async fn read(group: &dyn Group, cluster: &str) -> Result<Value, ApiError> {
    let settings = match cluster {
        "" => rpc(group, pb::GetPolicyRequest::default()).await?.settings,
        id => {
            rpc(group, pb::GetClusterPolicyRequest { cluster: id.to_owned(), stale: false })
                .await?
                .policy
                .unwrap_or_default()
                .settings
        }
    };
    let parsed = settings
        .into_iter()
        .map(|setting| (setting.key, serde_json::from_str(&setting.value).unwrap_or_default()));
    Ok(parsed.collect::<Map<_, _>>().into())
}

fn destinations(policy: &Value) -> impl Iterator<Item = &Value> {
    policy["sinks"].as_object().into_iter().flatten().map(|(_, sink)| &sink["to"])
}

/// Returns whether a failover runs any program on the nodes.
pub(crate) fn has_hooks(policy: &Value) -> bool {
    !policy["ask_first"].is_null()
        || policy["pre_hooks"].as_array().is_some_and(|hooks| !hooks.is_empty())
        || destinations(policy).any(|to| to.get("command").or(to.get("hooks")).is_some())
}

async fn filters(group: &dyn Group) -> ApiResult {
    let policy = read(group, "").await?;
    let filters = json!({
        "RecoverMasterClusterFilters": policy["failover_clusters"],
        "RecoverIntermediateMasterClusterFilters": policy["source_repair_clusters"],
        "RecoveryIgnoreHostnameFilters": policy["never_recover"],
    });
    ApiResponse::done("Automated recovery configuration details", filters)
}

/// Checks only that a key-value store is configured, because the leader keeps the stores up to date.
async fn stores(group: &dyn Group, hint: Option<&str>) -> ApiResult {
    if let Some(hint) = hint {
        lookup::cluster(group, hint).await?;
    }
    match destinations(&read(group, "").await?).any(|to| to.get("store").is_some()) {
        true => ApiResponse::done("The leader keeps the stores in policy `sinks` current", json!([])),
        false => Err(ApiError::invalid(
            "nothing was submitted: policy `sinks` names no store (docs/reference/sinks.md)",
        )),
    }
}
