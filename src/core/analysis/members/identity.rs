//! Problems with a server's identity, or with which group manages it.

use super::{
    MemberRow,
    server::{ServerReachability, ServerView},
};
use crate::{
    analysis::{Class, Code, Repair, Severity},
    structure::Member,
};
use quorate_model::ownership::OwnershipMarker;

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::ChangedReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a different server responds at a replica's address; Quorate neither changes nor promotes it",
        applies: |s| !s.is_primary && matches!(s.presence, ServerReachability::Stranger { .. }),
        says: changed,
    },
    MemberRow {
        code: Code::DuplicateServerIdentity,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "two servers replicate with the same `server_id` or `server_uuid`",
        applies: |s| s.cluster.duplicates.contains_key(&s.member.server) || twin(s).is_some(),
        says: duplicated,
    },
    MemberRow {
        code: Code::AnotherGroupsCluster,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "another Quorate group manages this cluster, so this group no longer recovers it",
        applies: |s| foreign_marker(s).is_some(),
        says: |s| {
            let (title, marker) = (s.title(), foreign_marker(s));
            let owner =
                marker.map(|marker| format!("{} (group {})", marker.says, marker.group)).unwrap_or_default();
            format!(
                "{title} is managed by another Quorate group: {owner}. Run `quorate forget {}` to \
                 leave it to that group, or `quorate take-over {}` to take it back",
                s.cluster.name(),
                s.member.address
            )
        },
    },
    MemberRow {
        code: Code::MemberOfServerGroup,
        class: Class::None,
        severity: Severity::Info,
        repair: Repair::Nothing,
        describes: "a server belongs to Group Replication or Galera, so its replicas are not promoted",
        applies: |s| s.facts.is_some_and(|facts| facts.replication_group.is_some()),
        says: |s| {
            let replication_group = s.facts.and_then(|facts| facts.replication_group.as_ref());
            let group = replication_group.map(|a| format!("{a}, {}", a.state)).unwrap_or_default();
            format!("{} belongs to {group}; that group handles its failure", s.title())
        },
    },
];

fn changed(s: &ServerView<'_>) -> String {
    let seen = match &s.presence {
        ServerReachability::Stranger { seen } => seen.as_str(),
        _ => "another server",
    };
    let address = &s.member.address;
    format!(
        "a different server ({seen}) responds at the address of replica {address}; if that is \
         intended, run `quorate confirm {address}`"
    )
}

/// Returns another member in service that has the same `server_id`.
fn twin<'a>(s: &ServerView<'a>) -> Option<&'a Member> {
    let is_in_service = |member: &Member| member.is_in_service() && !member.is_binlog_server();
    s.cluster.members.values().find(|other| {
        other.identity.server_id == s.member.identity.server_id
            && other.server != s.member.server
            && is_in_service(other)
            && is_in_service(s.member)
    })
}

fn duplicated(s: &ServerView<'_>) -> String {
    let (title, server_id) = (s.title(), s.member.identity.server_id);
    let Some(duplicate) = s.cluster.duplicates.get(&s.member.server) else {
        let other = twin(s).map(|other| other.address.to_string()).unwrap_or_default();
        return format!("{title} has the same server_id ({server_id}) as {other}; give one of them its own");
    };
    let risk = match s.cluster.acknowledging_duplicates() > 0 && !s.cluster.durability.ackers().is_empty() {
        true => ". It may hold the only copy of an acknowledged write, so a failover may be refused",
        false => "",
    };
    format!(
        "{} (server_id {server_id}){risk}. Stop it, or give it an identity of its own",
        duplicate.describe(&title)
    )
}

/// Returns another group's ownership marker on the primary, if this group's marker is missing.
fn foreign_marker<'a>(s: &ServerView<'a>) -> Option<&'a OwnershipMarker> {
    let markers = s.facts.filter(|_| s.is_primary)?.claims.as_ref()?;
    let has_own_marker = markers.iter().any(|marker| marker.cluster == s.cluster.id);
    markers.iter().find(|marker| marker.is_table()).filter(|_| !has_own_marker)
}
