//! Endpoints that read the audit log and the recovery history.

use serde_json::{Value, json};

use super::{
    group::{ApiError, Group, rpc},
    instance::{key, timestamp},
    lookup,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
};
use quorate_proto::v1 as pb;

/// The number of entries per page.
const PAGE_SIZE: usize = 20;
/// The maximum number of recoveries that a node returns in one response.
pub(crate) const RECOVERIES_MAX: u32 = 1_000;
/// The maximum number of events that a node returns in one response.
const EVENTS_MAX: usize = 10_000;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let unacknowledged_only = request.parameter("unacknowledged") == "true";
    let wanted = move |record: &pb::RecoveryRecord| !unacknowledged_only || record.acknowledged.is_none();
    let result = match (endpoint, &parts[..]) {
        ("audit", []) => audit(group, "", "0").await,
        ("audit", [page]) => audit(group, "", page).await,
        ("audit", ["instance", host, port]) => audit(group, &format!("{host}:{port}"), "0").await,
        ("audit", ["instance", host, port, page]) => audit(group, &format!("{host}:{port}"), page).await,
        ("audit-recovery" | "audit-failure-detection", ["id" | "uid", id]) => {
            recoveries(group, "", "0", |record| record.id.to_string() == *id && wanted(record)).await
        }
        ("audit-recovery" | "audit-failure-detection", []) => recoveries(group, "", "0", wanted).await,
        ("audit-recovery" | "audit-failure-detection", [page]) => recoveries(group, "", page, wanted).await,
        ("audit-recovery" | "audit-failure-detection", ["cluster" | "alias", cluster]) => {
            recoveries(group, cluster, "0", wanted).await
        }
        ("audit-recovery" | "audit-failure-detection", ["cluster" | "alias", cluster, page]) => {
            recoveries(group, cluster, page, wanted).await
        }
        ("audit-recovery-steps", [id]) => steps(group, id).await,
        ("active-cluster-recovery", [cluster]) => recoveries(group, cluster, "0", is_running).await,
        ("recently-active-cluster-recovery", [cluster]) => recoveries(group, cluster, "0", is_recent).await,
        ("recently-active-instance-recovery", [host, port]) => {
            let address = format!("{host}:{port}");
            recoveries(group, &address, "0", |r| is_recent(r) && r.old_primary == address).await
        }
        ("blocked-recoveries", []) => blocked(group, "").await,
        ("blocked-recoveries", ["cluster", cluster]) => blocked(group, cluster).await,
        _ => return None,
    };
    Some(result)
}

fn is_running(record: &pb::RecoveryRecord) -> bool {
    record.state() == pb::RecoveryState::Running
}

/// Returns whether a recovery is recent in orchestrator's sense: running or not yet acknowledged.
fn is_recent(record: &pb::RecoveryRecord) -> bool {
    is_running(record) || record.acknowledged.is_none()
}

fn page_of(text: &str) -> Result<usize, ApiError> {
    text.parse().map_err(|_| ApiError::invalid(format!("invalid page number `{text}`; pages start at 0")))
}

async fn audit(group: &dyn Group, server: &str, page: &str) -> ApiResult {
    let page = page_of(page)?;
    let limit = match server {
        "" => page.saturating_add(1).saturating_mul(PAGE_SIZE).min(EVENTS_MAX),
        _ => EVENTS_MAX,
    };
    let request = pb::ListEventsRequest { limit: limit as u32, newest: true, ..Default::default() };
    let events = rpc(group, request).await?.events;
    let about = events.iter().rev().filter(|event| server.is_empty() || event.server == server);
    let entries = about.skip(page.saturating_mul(PAGE_SIZE)).take(PAGE_SIZE).map(|event| {
        json!({
            "AuditId": event.index,
            "AuditTimestamp": timestamp(event.time_unix_ms),
            "AuditType": event.kind,
            "AuditInstanceKey": key(&event.server),
            "Message": event.text,
        })
    });
    ApiResponse::plain(entries.collect::<Vec<_>>())
}

async fn recoveries(
    group: &dyn Group,
    cluster: &str,
    page: &str,
    wanted: impl Fn(&pb::RecoveryRecord) -> bool,
) -> ApiResult {
    let page = page_of(page)?;
    let cluster = match cluster {
        "" => String::new(),
        hint => lookup::cluster(group, hint).await?.cluster,
    };
    let request = pb::ListRecoveriesRequest { cluster, limit: RECOVERIES_MAX, ..Default::default() };
    let records = rpc(group, request).await?.recoveries;
    let selected =
        records.iter().filter(|record| wanted(record)).skip(page.saturating_mul(PAGE_SIZE)).take(PAGE_SIZE);
    ApiResponse::plain(selected.map(recovery).collect::<Vec<_>>())
}

/// Returns a recovery or switchover as orchestrator's recovery object.
pub fn recovery(record: &pb::RecoveryRecord) -> Value {
    let succeeded = record.state() == pb::RecoveryState::Succeeded;
    let successor = succeeded.then_some(&record.new_primary).map(|address| key(address));
    let lost: Vec<Value> = record.left_behind.iter().map(|left| key(&left.address)).collect();
    let ack = record.acknowledged.as_ref();
    let code =
        if record.code.is_empty() { "NoProblem".into() } else { record.code.replace("Primary", "Master") };
    let hint = match record.kind() {
        pb::Kind::Forced => "force-master-failover",
        pb::Kind::Switchover => "graceful-master-takeover",
        _ => "",
    };
    json!({
        "Id": record.id,
        "UID": record.id.to_string(),
        "AnalysisEntry": {
            "AnalyzedInstanceKey": key(&record.old_primary),
            "Analysis": code,
            "ClusterDetails": {
                "ClusterName": record.old_primary,
                "ClusterAlias": if record.alias.is_empty() { &record.old_primary } else { &record.alias },
            },
            "CommandHint": hint,
            "IsMaster": true,
        },
        "SuccessorKey": successor,
        "SuccessorAlias": if succeeded { record.new_primary.as_str() } else { "" },
        "IsActive": is_running(record),
        "IsSuccessful": succeeded,
        "LostReplicas": lost,
        "ParticipatingInstanceKeys": [],
        "AllErrors": if succeeded || is_running(record) { vec![] } else { vec![record.reason.as_str()] },
        "RecoveryStartTimestamp": timestamp(record.started_unix_ms),
        "RecoveryEndTimestamp": timestamp(record.ended_unix_ms),
        "ProcessingNodeHostname": format!("node {}", record.owner_node),
        "ProcessingNodeToken": "",
        "Acknowledged": ack.is_some(),
        "AcknowledgedAt": "",
        "AcknowledgedBy": ack.map_or("", |ack| &ack.by),
        "AcknowledgedComment": ack.map_or("", |ack| &ack.comment),
        "LastDetectionId": record.id,
        "RelatedRecoveryId": record.supersedes,
        "Type": "MasterRecovery",
        "RecoveryType": "MasterRecoveryGTID",
    })
}

async fn steps(group: &dyn Group, id: &str) -> ApiResult {
    let request = pb::ListRecoveriesRequest { limit: RECOVERIES_MAX, ..Default::default() };
    let known = rpc(group, request).await?.recoveries;
    let record = known.iter().find(|record| record.id.to_string() == id);
    let record = record.ok_or_else(|| ApiError::unknown(format!("there is no recovery {id}")))?;
    let each = record.steps.iter().enumerate().map(|(n, step)| {
        json!({
            "Id": n + 1,
            "RecoveryUID": id,
            "AuditAt": timestamp(record.started_unix_ms + step.at_ms),
            "Message": format!("{} on {}: {}", step.step, step.server, step.outcome),
        })
    });
    ApiResponse::plain(each.collect::<Vec<_>>())
}

async fn blocked(group: &dyn Group, cluster: &str) -> ApiResult {
    let clusters = match cluster {
        "" => lookup::all(group).await?,
        hint => vec![lookup::cluster(group, hint).await?],
    };
    let entries = clusters.iter().flat_map(|cluster| {
        cluster.blocks.iter().map(|block| {
            json!({
                "FailedInstanceKey": key(&lookup::name(cluster)),
                "ClusterName": lookup::name(cluster),
                "Analysis": "",
                "LastBlockedTimestamp": "",
                "BlockingRecoveryId": block.recovery,
            })
        })
    });
    ApiResponse::plain(entries.collect::<Vec<_>>())
}
