//! Says which servers the text trees label with `P-GTID`.

use quorate_proto::v1 as pb;

/// Returns whether a server replicates by binlog file and position. The primary's own channel does not count.
pub fn is_by_position(member: &pb::Member) -> bool {
    member.role() != pb::Role::Primary
        && member.live.as_ref().is_some_and(|live| !live.receiver.is_empty() && !live.by_gtid)
}

/// Returns whether a cluster's policy writes markers, or relies on another program's. [`can_match`] shows if those arrive.
pub fn are_markers_written(policy: pb::ClusterPolicyDocument) -> bool {
    let settings = policy.policy.unwrap_or_default().settings;
    settings.iter().any(|setting| match setting.key.as_str() {
        "binlog_marks_ms" => setting.value != "0",
        "failover_by_position" => setting.value == "true",
        _ => false,
    })
}

/// Returns whether readiness has found nothing that keeps markers from matching a server.
pub fn can_match(cluster: &pb::Cluster, member: &pb::Member) -> bool {
    cluster.readiness.as_ref().is_none_or(|readiness| !readiness.unmatchable.contains(&member.address))
}
