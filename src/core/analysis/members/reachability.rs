//! Problems with reaching a server. Those of the primary are in `analysis::rows`.

use super::{
    MemberRow,
    server::{ServerReachability, ServerView, format_duration},
};
use crate::analysis::{Class, Code, Repair, Severity};

pub(super) const ROWS: &[MemberRow] = &[
    // Without this row, a node that has just started or become leader would report that all is well.
    MemberRow {
        code: Code::UnseenServer,
        class: Class::None,
        severity: Severity::Info,
        repair: Repair::Nothing,
        describes: "this node has no recent probe result for a server",
        applies: |s| matches!(s.presence, ServerReachability::Unknown { .. }) && !is_replaced(s),
        says: |s| match &s.presence {
            ServerReachability::Unknown { why } => format!("the state of {} is unknown: {why}", s.title()),
            _ => s.title(),
        },
    },
    MemberRow {
        code: Code::DeadIntermediateSource,
        class: Class::Intermediate,
        severity: Severity::Critical,
        repair: Repair::MoveReplicas,
        describes: "an intermediate source does not respond, so its replicas fall behind",
        applies: |s| is_unreachable_source(s) && !s.followers.is_empty() && s.receiving() == 0,
        says: |s| {
            let behind = match s.replicas {
                1 => "its replica receives".to_owned(),
                more => format!("its {more} replicas receive"),
            };
            format!("{}; {behind} nothing", unreachable_message(s))
        },
    },
    MemberRow {
        code: Code::DeadIntermediateSourceAndReplicas,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "neither an intermediate source nor any of its replicas responds",
        applies: |s| is_unreachable_source(s) && s.followers.is_empty(),
        says: |s| {
            format!("{}; no replica of it responds either (it has {})", unreachable_message(s), s.replicas)
        },
    },
    MemberRow {
        code: Code::UnreachableIntermediateSource,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "this node cannot reach an intermediate source, but its replicas can",
        applies: |s| is_unreachable_source(s) && s.receiving() > 0,
        says: |s| {
            format!(
                "{}; {} of its {} replicas still receive from it",
                unreachable_message(s),
                s.receiving(),
                s.replicas
            )
        },
    },
    MemberRow {
        code: Code::UnfollowedSource,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "an intermediate source responds, but none of its replicas replicates from it",
        applies: |s| {
            let answers = !s.is_primary && !s.recovery_runs && s.presence == ServerReachability::Answers;
            // `resting` counts the replicas in downtime.
            answers && !s.followers.is_empty() && s.resting < s.replicas && s.replicating() == 0
        },
        says: |s| {
            let (all, answer) = (s.replicas, s.followers.len());
            format!("{} responds, but no replica replicates from it ({answer} of {all} reachable)", s.title())
        },
    },
    MemberRow {
        code: Code::DeadCoPrimary,
        class: Class::Intermediate,
        severity: Severity::Critical,
        repair: Repair::MoveReplicas,
        describes: "the co-primary does not respond, and no server receives from it",
        applies: |s| is_unreachable(s) && s.is_co_primary() && s.receiving() == 0,
        says: |s| format!("co-primary {} {}; no server receives from it", s.member.address, failure(s)),
    },
    MemberRow {
        code: Code::UnreachableCoPrimary,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "this node cannot reach the co-primary, but other servers can",
        applies: |s| is_unreachable(s) && s.is_co_primary() && s.receiving() > 0,
        says: |s| {
            format!("co-primary {} {}; other servers still receive from it", s.member.address, failure(s))
        },
    },
    MemberRow {
        code: Code::UnreachableReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica does not respond: it is down, frozen or cut off from this node",
        applies: |s| is_unreachable(s) && s.replicas == 0,
        says: unreachable_message,
    },
    MemberRow {
        code: Code::SaturatedReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica has too many connections, so its state is unknown",
        applies: |s| !s.is_primary && !is_replaced(s) && s.presence == ServerReachability::Full,
        says: |s| format!("{} is alive but rejects logins with \"too many connections\"", s.title()),
    },
    MemberRow {
        code: Code::ReplicaLoginFailed,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "this node cannot log in to a replica, or lacks a grant on it",
        applies: |s| {
            !s.is_primary && !is_replaced(s) && matches!(s.presence, ServerReachability::LoginFailed { .. })
        },
        says: |s| match &s.presence {
            ServerReachability::LoginFailed { why } => {
                format!("{} is alive, but this node cannot log in or lacks a grant: {why}", s.title())
            }
            _ => s.title(),
        },
    },
];

/// Returns whether the server is a former primary. It is reported as `ReplacedPrimary` instead of by these
/// rows.
fn is_replaced(s: &ServerView<'_>) -> bool {
    s.member.is_replaced()
}

fn is_unreachable(s: &ServerView<'_>) -> bool {
    !s.is_primary && !is_replaced(s) && matches!(s.presence, ServerReachability::Away { .. })
}

fn is_unreachable_source(s: &ServerView<'_>) -> bool {
    is_unreachable(s) && s.replicas > 0 && !s.is_co_primary()
}

/// Returns the message for an unreachable server.
pub(super) fn unreachable_message(s: &ServerView<'_>) -> String {
    format!("{} {}", s.title(), failure(s))
}

/// Describes how a server is unreachable, as a phrase that follows its name.
fn failure(s: &ServerView<'_>) -> String {
    match &s.presence {
        ServerReachability::Away { how, for_ms: Some(ms) } => {
            format!("does not respond ({how}, last response {} ago)", format_duration(*ms))
        }
        ServerReachability::Away { how, for_ms: None } => format!("has never responded ({how})"),
        _ => "does not respond".to_owned(),
    }
}
