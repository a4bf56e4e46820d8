//! Endpoints that discover and forget servers, and that set aliases, downtimes, promotion rules and the
//! global recovery switch.

use serde_json::{Value, json};

use super::{
    clusters::server_json,
    group::{ApiError, Group, rpc},
    history::RECOVERIES_MAX,
    instance::{self, key, now_ms, timestamp},
    lookup,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
    wait,
};
use quorate_proto::v1::{self as pb, acknowledge_request::Scope};

/// orchestrator's default duration of a downtime or maintenance.
const DEFAULT_DURATION: &str = "10m";
/// How long a promotion rule lasts. Scripts written for orchestrator renew their rules periodically.
const PROMOTION_RULE_TTL_MS: u64 = 3_600_000;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let result = match (endpoint, &parts[..]) {
        ("discover" | "async-discover", [host, port]) => discover(group, host, port).await,
        ("refresh", [host, port]) => refresh(group, host, port).await,
        ("forget", [host, port]) => forget(group, host, port).await,
        ("forget-cluster", [hint]) => forget_cluster(group, hint).await,
        ("set-cluster-alias", [cluster]) => set_alias(group, cluster, request.parameter("alias")).await,
        ("begin-downtime", [host, port, owner, reason]) => {
            begin_downtime(group, (host, port), (owner, reason), DEFAULT_DURATION).await
        }
        ("begin-downtime", [host, port, owner, reason, duration]) => {
            begin_downtime(group, (host, port), (owner, reason), duration).await
        }
        ("end-downtime", [host, port]) => end_downtime(group, host, port).await,
        ("register-candidate", [host, port, rule]) => register(group, (host, port), rule).await,
        ("bulk-promotion-rules", []) => rules(group).await,
        ("ack-recovery", ["cluster", hint] | ["cluster", "alias", hint]) => {
            match lookup::cluster(group, hint).await {
                Ok(cluster) => {
                    let name = lookup::name(&cluster);
                    acknowledge(group, Scope::Cluster(cluster.cluster), request, json!(name)).await
                }
                Err(unknown) => Err(unknown),
            }
        }
        ("ack-recovery", ["instance", host, port]) => acknowledge_server(group, (host, port), request).await,
        ("ack-recovery", [id] | ["uid", id]) => match id.parse() {
            Ok(number) => acknowledge(group, Scope::Recovery(number), request, json!(id)).await,
            Err(_) => Err(ApiError::invalid(format!("invalid recovery id `{id}`"))),
        },
        ("ack-all-recoveries", []) => {
            acknowledge(group, Scope::All(true), request, json!(request.parameter("comment"))).await
        }
        ("disable-global-recoveries", []) => set_global_recoveries(group, false).await,
        ("enable-global-recoveries", []) => set_global_recoveries(group, true).await,
        ("check-global-recoveries", []) => check_global_recoveries(group).await,
        _ => return None,
    };
    Some(result)
}

async fn discover(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let port: u16 = port.parse().map_err(|_| ApiError::invalid(format!("invalid port `{port}`")))?;
    let address = quorate_model::address::Address::new(host, port).to_string();
    let found = rpc(group, pb::DiscoverRequest { address: address.clone(), ..Default::default() }).await?;
    // The server may be registered under another address that it reports. In that case, return the cluster's
    // primary.
    let server = match lookup::server_at(group, &address).await {
        Err(_) => {
            let cluster = lookup::cluster(group, &found.cluster).await?;
            lookup::server_at(group, &lookup::name(&cluster)).await?
        }
        found => found?,
    };
    ApiResponse::done(format!("Instance discovered: {}", server.address()), server_json(&server))
}

async fn forget(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    let address = server.address();
    rpc(group, pb::ForgetServerRequest { server: address.to_owned(), ..Default::default() }).await?;
    ApiResponse::done(format!("Instance forgotten: {address}"), key(address))
}

async fn forget_cluster(group: &dyn Group, hint: &str) -> ApiResult {
    let cluster = lookup::cluster(group, hint).await?;
    let name = lookup::name(&cluster);
    rpc(group, pb::ForgetClusterRequest { cluster: cluster.cluster, ..Default::default() }).await?;
    ApiResponse::done(format!("Cluster forgotten: {name}"), Value::Null)
}

async fn set_alias(group: &dyn Group, cluster: &str, alias: &str) -> ApiResult {
    let cluster = lookup::cluster(group, cluster).await?;
    let (name, alias) = (lookup::name(&cluster), alias.to_owned());
    let text = format!("Cluster {name} now has alias '{alias}'");
    rpc(group, pb::SetAliasRequest { cluster: cluster.cluster, alias, ..Default::default() }).await?;
    ApiResponse::done(text, Value::Null)
}

async fn begin_downtime(
    group: &dyn Group,
    host_port: (&str, &str),
    (by, why): (&str, &str),
    duration: &str,
) -> ApiResult {
    let for_ms = duration_ms(duration)?;
    let server = lookup::server(group, host_port.0, host_port.1).await?;
    let address = server.address();
    let (by, why) = (by.to_owned(), why.to_owned());
    let request =
        pb::SetDowntimeRequest { server: address.to_owned(), for_ms, why, by, ..Default::default() };
    rpc(group, request).await?;
    ApiResponse::done(format!("Downtime begun: {address}"), key(address))
}

async fn end_downtime(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    let address = server.address();
    if server.member().downtime.is_some() {
        rpc(group, pb::SetDowntimeRequest { server: address.to_owned(), ..Default::default() }).await?;
        return ApiResponse::done(format!("Downtime ended: {address}"), key(address));
    }
    match instance::downtime(&server.cluster, server.member()) {
        Some(_) => Err(ApiError::invalid(format!(
            "{address} counts as lost-in-recovery until it rejoins its cluster or is forgotten"
        ))),
        None => ApiResponse::done(format!("{address} had no downtime"), key(address)),
    }
}

/// Waits for the next probe of the server.
async fn refresh(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    let address = server.address();
    wait::until_probed(group, &server.cluster.cluster, &[address]).await?;
    match instance::is_fresh(lookup::server_at(group, address).await?.member()) {
        true => ApiResponse::done(format!("Instance refreshed: {address}"), key(address)),
        false => Err(ApiError::new("SERVER_UNREACHABLE", format!("{address} is unreachable"))),
    }
}

async fn register(group: &dyn Group, host_port: (&str, &str), rule: &str) -> ApiResult {
    let server = lookup::server(group, host_port.0, host_port.1).await?;
    let address = server.address();
    let (server, rule) = (address.to_owned(), rule.to_owned());
    rpc(
        group,
        pb::SetPromotionRuleRequest { server, rule, for_ms: PROMOTION_RULE_TTL_MS, ..Default::default() },
    )
    .await?;
    ApiResponse::done("Registered candidate", key(address))
}

async fn rules(group: &dyn Group) -> ApiResult {
    let settings = rpc(group, pb::GetSettingsRequest::default()).await?;
    let entries = settings.rules.iter().map(|rule| {
        let Value::Object(mut entry) = key(&rule.address) else { return Value::Null };
        let expiry = rule.left_ms.map_or(String::new(), |left_ms| timestamp(now_ms() + left_ms));
        entry.insert("PromotionRule".into(), json!(rule.rule));
        entry.insert("LastSuggestedString".into(), json!(""));
        entry.insert("PromotionRuleExpiry".into(), json!(expiry));
        Value::Object(entry)
    });
    ApiResponse::plain(entries.collect::<Vec<_>>())
}

async fn acknowledge(group: &dyn Group, scope: Scope, api_request: &ApiRequest, details: Value) -> ApiResult {
    let comment = api_request.parameter("comment").to_owned();
    let request = pb::AcknowledgeRequest { scope: Some(scope), comment, ..Default::default() };
    let done = rpc(group, request).await?;
    ApiResponse::done(format!("Acknowledged {} recoveries", done.acknowledged.len()), details)
}

/// Acknowledges the recoveries in which this server was the failed primary, and no others of its cluster.
async fn acknowledge_server(
    group: &dyn Group,
    (host, port): (&str, &str),
    api_request: &ApiRequest,
) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    let cluster = server.cluster.cluster.clone();
    let request = pb::ListRecoveriesRequest { cluster, limit: RECOVERIES_MAX, ..Default::default() };
    let mut unacknowledged = rpc(group, request).await?.recoveries;
    unacknowledged.retain(|record| record.old_primary == server.address() && record.acknowledged.is_none());
    let mut count = 0;
    for record in unacknowledged {
        let (scope, comment) =
            (Some(Scope::Recovery(record.id)), api_request.parameter("comment").to_owned());
        count += rpc(group, pb::AcknowledgeRequest { scope, comment, ..Default::default() })
            .await?
            .acknowledged
            .len();
    }
    ApiResponse::done(format!("Acknowledged {count} recoveries"), key(server.address()))
}

async fn set_global_recoveries(group: &dyn Group, enabled: bool) -> ApiResult {
    let state = if enabled { "enabled" } else { "disabled" };
    let why = format!("{}-global-recoveries", state.trim_end_matches('d'));
    rpc(group, pb::SetRecoveriesRequest { enabled, why, ..Default::default() }).await?;
    ApiResponse::done(format!("Globally {state} recoveries"), state)
}

async fn check_global_recoveries(group: &dyn Group) -> ApiResult {
    let settings = rpc(group, pb::GetSettingsRequest::default()).await?;
    let enabled = settings.recoveries.is_none_or(|switch| switch.enabled);
    let state = if enabled { "enabled" } else { "disabled" };
    ApiResponse::done(format!("Global recoveries {state}"), state)
}

/// Returns the duration of a downtime or maintenance; an empty text means the default.
pub(crate) fn duration_ms(text: &str) -> Result<u64, ApiError> {
    milliseconds(if text.is_empty() { DEFAULT_DURATION } else { text }).ok_or_else(|| {
        ApiError::invalid(format!("invalid duration `{text}`; use a form such as 59s, 59m, 23h, 6d or 4w"))
    })
}

/// Parses a duration such as `59s`, `59m`, `23h`, `6d` or `4w`. Zero is invalid.
fn milliseconds(text: &str) -> Option<u64> {
    u64::try_from(quorate_model::duration::parse(text).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_orchestrator_durations() {
        for (text, ms) in [
            ("59s", Some(59_000)),
            ("2h", Some(7_200_000)),
            ("4w", Some(2_419_200_000)),
            ("0s", None),
            ("10", None),
            ("", None),
            ("m", None),
            ("5ä", None),
            ("99999999999999999999h", None),
        ] {
            assert_eq!(milliseconds(text), ms, "{text}");
        }
    }
}
