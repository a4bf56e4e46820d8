//! Converts a node's `Cluster` response into the snapshot that routing is based on.

use super::facts::{ClusterSnapshot, Duty, Replica};
use quorate_model::server::PRIMARY_IN_DOUBT;
use quorate_proto::v1 as pb;

/// The epoch of a record that is in doubt. It differs from every real one, so the last known primary is dropped.
const NO_EPOCH: u64 = 0;

pub fn from_cluster(cluster: &pb::Cluster) -> ClusterSnapshot {
    let (primary, others): (Vec<_>, Vec<_>) =
        cluster.members.iter().partition(|member| member.address == cluster.primary);
    let is_in_doubt = cluster.primary_doubt.is_some() || is_doubted_by_0_5(cluster);
    ClusterSnapshot {
        index: cluster.log_index,
        cluster: cluster.cluster.clone(),
        epoch: if is_in_doubt { NO_EPOCH } else { cluster.primary_epoch },
        primary: cluster.primary.parse().ok().filter(|_| !is_in_doubt),
        duty: cluster.durability.as_ref().map_or(Duty::Unknown, duty),
        idle: cluster.recovery.is_none(),
        reaches_primary: primary.into_iter().any(answers),
        replicas: others.iter().filter_map(|member| replica(member, &others)).collect(),
    }
}

fn duty(durability: &pb::Durability) -> Duty {
    match (durability.verification.as_str(), durability.mode.as_str()) {
        ("suspended", _) => Duty::Suspended,
        // Nodes of 0.5.0 send only the mode.
        ("not_needed", _) | ("", "async" | "unprotected") => Duty::NotNeeded,
        _ => Duty::Required,
    }
}

/// For 0.5.0, whose nodes neither set nor forward `primary_doubt`.
fn is_doubted_by_0_5(cluster: &pb::Cluster) -> bool {
    cluster.paused.iter().any(|refusal| refusal.reason == PRIMARY_IN_DOUBT)
}

/// Returns whether the member responded to the node's recent probes.
fn answers(member: &pb::Member) -> bool {
    member.live.as_ref().is_some_and(|live| live.fresh)
}

fn lag_s(member: &pb::Member) -> Option<u64> {
    member.live.as_ref()?.lag_s
}

fn replicates(member: &pb::Member) -> bool {
    matches!(member.role(), pb::Role::Replica | pb::Role::Intermediate)
        && matches!(member.status.as_str(), "ok" | "lag")
        // A server in `offline_mode` admits neither readers nor replicas.
        && member.live.as_ref().is_none_or(|live| live.offline_mode != Some(true))
}

/// Evaluates a member together with its intermediate sources, because a replica of a stopped source reports
/// no lag.
fn replica(member: &pb::Member, non_primaries: &[&pb::Member]) -> Option<Replica> {
    let mut chain = vec![member];
    while let Some(source) = non_primaries.iter().find(|other| other.address == chain[chain.len() - 1].source)
    {
        if chain.len() > non_primaries.len() {
            break;
        }
        chain.push(source);
    }
    let is_loop = chain.len() > non_primaries.len();
    let connections = member.live.as_ref().and_then(|live| live.connections.zip(live.max_connections));
    Some(Replica {
        address: member.address.parse().ok()?,
        datacenter: member.datacenter.clone(),
        in_service: member.state() == pb::MemberState::Normal,
        is_reachable: answers(member),
        at_max_connections: connections.is_some_and(|(open, max)| open >= max),
        replicates: !is_loop && member.downtime.is_none() && chain.iter().all(|other| replicates(other)),
        lag_within_limit: chain.iter().all(|other| other.status == "ok"),
        lag_s: lag_s(member).and(chain.iter().filter_map(|other| lag_s(other)).max()),
    })
}
