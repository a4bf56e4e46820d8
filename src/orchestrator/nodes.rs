//! Words about the nodes themselves: health, leadership, raft.

use serde_json::{Value, json};

use super::{
    asked::Asked,
    done::{Answer, Told},
    group::{Failed, Group, ask},
};
use crate::{model::address::Address, proto::v1 as pb};

/// What a node that does not lead says to a load balancer.
const NOT_FOUND: u16 = 404;

/// Answers those; `None` for other words.
pub async fn answer(group: &dyn Group, asked: &Asked) -> Option<Told> {
    let (word, parts) = asked.route();
    let told = match (word, &parts[..]) {
        ("lb-check" | "_ping", []) => Answer::plain("OK"),
        ("leader-check", []) => leader_check(group, NOT_FOUND).await,
        ("leader-check", [code]) => match code.parse() {
            Ok(status @ 200..=599) => leader_check(group, status).await,
            _ => Err(Failed::invalid(format!("`{code}` is no HTTP status"))),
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
    Some(told)
}

/// The group as the node that is asked sees it.
async fn here(group: &dyn Group) -> Result<pb::GroupStatus, Failed> {
    ask(group, pb::StatusRequest { stale: true }).await
}

async fn leader_check(group: &dyn Group, otherwise: u16) -> Told {
    match group.leads().await? {
        true => Answer::plain("OK"),
        false => Ok(Answer { status: otherwise, body: json!("Not leader") }),
    }
}

/// Every node passes questions on to the leader: one that knows it is as good.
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
    let lives = |node: &&pb::Node| node.role() != pb::NodeRole::Unreachable;
    let health = json!({
        "Healthy": status.leader != 0,
        "Hostname": own.map(host).unwrap_or_default(),
        "Token": own.map_or("", |node| &node.incarnation),
        "IsActiveNode": status.leader == status.answered_by,
        "ActiveNode": node(&status, status.leader).map(one).unwrap_or_default(),
        "Error": null,
        "AvailableNodes": status.nodes.iter().filter(lives).map(one).collect::<Vec<_>>(),
        "RaftLeader": leader(&status),
        "IsRaftLeader": status.leader == status.answered_by,
        "RaftLeaderURI": "",
        "RaftAdvertise": own.map_or("", |node| &node.address),
        "RaftHealthyMembers": status.nodes.iter().filter(lives).map(host).collect::<Vec<_>>(),
    });
    match status.leader {
        0 => {
            let text = "Application node is unhealthy: it knows no leader";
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

/// The leader goes to the one node that has the hint in its number, addresses or datacenter.
async fn yield_to(group: &dyn Group, hint: &str) -> Told {
    let status = here(group).await?;
    let holds = |node: &&pb::Node| {
        let names = [&node.address, &node.client_address, &node.datacenter];
        node.voter && (node.id.to_string() == hint || names.into_iter().any(|name| name.contains(hint)))
    };
    // orchestrator lets anybody of that name lead: whoever does so already stays.
    let mut named: Vec<&pb::Node> = status.nodes.iter().filter(holds).collect();
    named.sort_by_key(|node| (node.id != status.leader, node.id));
    let to = named.first().ok_or_else(|| Failed::unknown(format!("no voter has `{hint}` in its name")))?;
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
