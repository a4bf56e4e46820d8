//! Endpoints about the Quorate nodes: health, leadership and Raft.

use serde_json::{Value, json};

use super::{
    group::{Failed, Group, ask},
    request::Asked,
    response::{Answer, Told},
};
use crate::{model::address::Address, proto::v1 as pb};

/// The default status with which a follower answers a load balancer's leader check.
const NOT_FOUND: u16 = 404;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &Asked) -> Option<Told> {
    let (endpoint, parts) = request.route();
    let result = match (endpoint, &parts[..]) {
        ("lb-check" | "_ping", []) => Answer::plain("OK"),
        ("leader-check", []) => leader_check(group, NOT_FOUND).await,
        ("leader-check", [code]) => match code.parse() {
            Ok(status @ 200..=599) => leader_check(group, status).await,
            _ => Err(Failed::invalid(format!("invalid HTTP status `{code}`"))),
        },
        ("routed-leader-check", []) => routed(group).await,
        ("health" | "status", []) => health(group).await,
        ("raft-state", []) => here(group).await.and_then(|status| Answer::plain(state(&status))),
        ("raft-leader", []) => here(group).await.and_then(|status| Answer::plain(leader(&status))),
        ("raft-health", []) => here(group).await.and_then(|status| match status.leader {
            0 => Err(Failed::new("NO_LEADER", "unhealthy")),
            _ => Answer::plain("healthy"),
        }),
        ("raft-peers", []) => here(group).await.and_then(|status| Answer::plain(peers(&status))),
        ("raft-status", []) => here(group).await.and_then(|status| raft_status(&status)),
        ("raft-yield" | "raft-yield-hint", [hint]) => yield_to(group, hint).await,
        ("reelect", []) => transfer(group, 0, "Set re-elections".into(), Value::Null).await,
        ("grab-election", []) => match here(group).await {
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
async fn here(group: &dyn Group) -> Result<pb::GroupStatus, Failed> {
    ask(group, pb::StatusRequest { stale: true }).await
}

async fn leader_check(group: &dyn Group, follower_status: u16) -> Told {
    match group.leads().await? {
        true => Answer::plain("OK"),
        false => Ok(Answer { status: follower_status, body: json!("Not leader") }),
    }
}

/// Succeeds on any node that knows the leader, because every node forwards requests to the leader.
async fn routed(group: &dyn Group) -> Told {
    match group.leads().await? || here(group).await?.leader != 0 {
        true => Answer::plain("OK"),
        false => Ok(Answer { status: NOT_FOUND, body: json!("Not leader") }),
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

fn one(node: &pb::Node) -> Value {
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

async fn health(group: &dyn Group) -> Told {
    let status = here(group).await?;
    let own = node(&status, status.answered_by);
    let is_reachable = |node: &&pb::Node| node.role() != pb::NodeRole::Unreachable;
    let health = json!({
        "Healthy": status.leader != 0,
        "Hostname": own.map(host).unwrap_or_default(),
        "Token": own.map_or("", |node| &node.incarnation),
        "IsActiveNode": status.leader == status.answered_by,
        "ActiveNode": node(&status, status.leader).map(one).unwrap_or_default(),
        "Error": null,
        "AvailableNodes": status.nodes.iter().filter(is_reachable).map(one).collect::<Vec<_>>(),
        "RaftLeader": leader(&status),
        "IsRaftLeader": status.leader == status.answered_by,
        "RaftLeaderURI": "",
        "RaftAdvertise": own.map_or("", |node| &node.address),
        "RaftHealthyMembers": status.nodes.iter().filter(is_reachable).map(host).collect::<Vec<_>>(),
    });
    match status.leader {
        0 => {
            let text = "Application node is unhealthy: no leader is known";
            Err(Failed { details: health, ..Failed::new("NO_LEADER", text) })
        }
        _ => Answer::done("Application node is healthy", health),
    }
}

fn raft_status(status: &pb::GroupStatus) -> Told {
    let own = node(status, status.answered_by).map_or("", |node| &node.address);
    Answer::plain(json!({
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
async fn yield_to(group: &dyn Group, hint: &str) -> Told {
    let status = here(group).await?;
    let matches = |node: &&pb::Node| {
        let names = [&node.address, &node.client_address, &node.datacenter];
        node.voter && (node.id.to_string() == hint || names.into_iter().any(|name| name.contains(hint)))
    };
    // As in orchestrator, any matching node may lead, so a matching leader keeps its role.
    let mut matching: Vec<&pb::Node> = status.nodes.iter().filter(matches).collect();
    matching.sort_by_key(|node| (node.id != status.leader, node.id));
    let to = matching.first().ok_or_else(|| Failed::unknown(format!("no voting node matches `{hint}`")))?;
    let text = format!("Asynchronously yielded by hint {hint}");
    match to.id == status.leader {
        true => Answer::done(text, hint),
        false => transfer(group, to.id, text, json!(hint)).await,
    }
}

async fn transfer(group: &dyn Group, to: u64, text: String, details: Value) -> Told {
    ask(group, pb::TransferLeaderRequest { to, ..Default::default() }).await?;
    Answer::done(text, details)
}
