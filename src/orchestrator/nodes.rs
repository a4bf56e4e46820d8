//! Endpoints about the Quorate nodes: health, leadership and Raft.

use serde_json::{Value, json};

use super::{
    group::{ApiError, Group, rpc},
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
};
use quorate_model::address::Address;
use quorate_proto::v1 as pb;

/// The default status with which a follower answers a load balancer's leader check.
const NOT_FOUND: u16 = 404;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let result = match (endpoint, &parts[..]) {
        ("lb-check" | "_ping", []) => ApiResponse::plain("OK"),
        ("leader-check", []) => leader_check(group, NOT_FOUND).await,
        ("leader-check", [code]) => match code.parse() {
            Ok(status @ 200..=599) => leader_check(group, status).await,
            _ => Err(ApiError::invalid(format!("invalid HTTP status `{code}`"))),
        },
        ("routed-leader-check", []) => routed(group).await,
        ("health" | "status", []) => health(group).await,
        ("raft-state", []) => local_status(group).await.and_then(|status| ApiResponse::plain(state(&status))),
        ("raft-leader", []) => {
            local_status(group).await.and_then(|status| ApiResponse::plain(leader(&status)))
        }
        ("raft-health", []) => local_status(group).await.and_then(|status| match status.leader {
            0 => Err(ApiError::new("NO_LEADER", "unhealthy")),
            _ => ApiResponse::plain("healthy"),
        }),
        ("raft-peers", []) => local_status(group).await.and_then(|status| ApiResponse::plain(peers(&status))),
        ("raft-status", []) => local_status(group).await.and_then(|status| raft_status(&status)),
        ("raft-yield" | "raft-yield-hint", [hint]) => yield_to(group, hint).await,
        ("reelect", []) => transfer(group, 0, "Set re-elections".into(), Value::Null).await,
        ("grab-election", []) => match local_status(group).await {
            Ok(status) => {
                transfer(group, status.answered_by, "Node elected as leader".into(), Value::Null).await
            }
            Err(failed) => Err(failed),
        },
        _ => return None,
    };
    Some(result)
}

/// Returns the group's status as the queried node sees it, without asking the leader.
async fn local_status(group: &dyn Group) -> Result<pb::GroupStatus, ApiError> {
    rpc(group, pb::StatusRequest { stale: true, skip_state_hashes: true }).await
}

async fn leader_check(group: &dyn Group, follower_status: u16) -> ApiResult {
    match group.leads().await? {
        true => ApiResponse::plain("OK"),
        false => Ok(ApiResponse::new(follower_status, "Not leader")),
    }
}

/// Succeeds on any node that knows the leader, because every node forwards requests to the leader.
async fn routed(group: &dyn Group) -> ApiResult {
    match group.leads().await? || local_status(group).await?.leader != 0 {
        true => ApiResponse::plain("OK"),
        false => Ok(ApiResponse::new(NOT_FOUND, "Not leader")),
    }
}

fn node(status: &pb::GroupStatus, id: u64) -> Option<&pb::Node> {
    status.nodes.iter().find(|node| node.id == id)
}

fn host(node: &pb::Node) -> String {
    node.client_address.parse().map_or_else(|_| node.address.clone(), |address: Address| address.host)
}

fn leader(status: &pb::GroupStatus) -> String {
    node(status, status.leader).map(|node| node.address.clone()).unwrap_or_default()
}

fn peers(status: &pb::GroupStatus) -> Vec<String> {
    status.nodes.iter().map(|node| node.address.clone()).collect()
}

fn state(status: &pb::GroupStatus) -> &'static str {
    match status.leader {
        0 => "Candidate",
        leader if leader == status.answered_by => "Leader",
        _ => "Follower",
    }
}

fn node_json(node: &pb::Node) -> Value {
    json!({
        "Hostname": host(node),
        "Token": node.incarnation,
        "AppVersion": node.version,
        "FirstSeenActive": "",
        "LastSeenActive": "",
        "LastReported": "0001-01-01T00:00:00Z",
        "ExtraInfo": format!("node {}", node.id),
        "Command": "",
        "DBBackend": "",
    })
}

async fn health(group: &dyn Group) -> ApiResult {
    let status = local_status(group).await?;
    let own = node(&status, status.answered_by);
    let is_reachable = |node: &&pb::Node| node.role() != pb::NodeRole::Unreachable;
    let health = json!({
        "Healthy": status.leader != 0,
        "Hostname": own.map(host).unwrap_or_default(),
        "Token": own.map_or("", |node| &node.incarnation),
        "IsActiveNode": status.leader == status.answered_by,
        "ActiveNode": node(&status, status.leader).map(node_json).unwrap_or_default(),
        "Error": null,
        "AvailableNodes": status.nodes.iter().filter(is_reachable).map(node_json).collect::<Vec<_>>(),
        "RaftLeader": leader(&status),
        "IsRaftLeader": status.leader == status.answered_by,
        "RaftLeaderURI": "",
        "RaftAdvertise": own.map_or("", |node| &node.address),
        "RaftHealthyMembers": status.nodes.iter().filter(is_reachable).map(host).collect::<Vec<_>>(),
    });
    match status.leader {
        0 => {
            let text = "Application node is unhealthy: no leader is known";
            Err(ApiError { details: health, ..ApiError::new("NO_LEADER", text) })
        }
        _ => ApiResponse::done("Application node is healthy", health),
    }
}

fn raft_status(status: &pb::GroupStatus) -> ApiResult {
    let own = node(status, status.answered_by).map_or("", |node| &node.address);
    ApiResponse::plain(json!({
        "RaftBind": own,
        "RaftAdvertise": own,
        "State": state(status),
        "Healthy": status.leader != 0,
        "IsPartOfQuorum": status.leader != 0,
        "Leader": leader(status),
        "LeaderURI": "",
        "Peers": peers(status),
    }))
}

/// Transfers leadership to a voter whose id equals `hint`, or whose addresses or datacenter contain it.
async fn yield_to(group: &dyn Group, hint: &str) -> ApiResult {
    let status = local_status(group).await?;
    let matches = |node: &&pb::Node| {
        let names = [&node.address, &node.client_address, &node.datacenter];
        node.voter && (node.id.to_string() == hint || names.into_iter().any(|name| name.contains(hint)))
    };
    // As in orchestrator, any matching node may lead, so a matching leader keeps its role.
    let mut matching: Vec<&pb::Node> = status.nodes.iter().filter(matches).collect();
    matching.sort_by_key(|node| (node.id != status.leader, node.id));
    let to = matching.first().ok_or_else(|| ApiError::unknown(format!("no voting node matches `{hint}`")))?;
    let text = format!("Asynchronously yielded by hint {hint}");
    match to.id == status.leader {
        true => ApiResponse::done(text, hint),
        false => transfer(group, to.id, text, json!(hint)).await,
    }
}

async fn transfer(group: &dyn Group, to: u64, text: String, details: Value) -> ApiResult {
    rpc(group, pb::TransferLeaderRequest { to, ..Default::default() }).await?;
    ApiResponse::done(text, details)
}
