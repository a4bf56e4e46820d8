//! Converts failures to gRPC statuses. Each has a canonical code, a one-sentence message, and a
//! `google.rpc.ErrorInfo` in `grpc-status-details-bin` with a stable reason and metadata.

use std::{collections::HashMap, time::Duration};

use tonic::{Code, Status};
pub use tonic_types::pb::ErrorInfo;
use tonic_types::{ErrorDetail, RetryInfo, StatusExt as _};

use super::backend::{Failure, GroupErrorKind, ServerErrorKind};
use quorate_core::refusal::Refusal;
use quorate_model::text::is_printable;
use quorate_proto::v1 as pb;

/// The `ErrorInfo` domain of every reason.
pub const DOMAIN: &str = "quorate";

/// The maximum sizes of a status message and of all its metadata, in bytes. Both travel in headers, of which
/// clients accept about 16 KB. Percent-encoding can triple the message, and base64 makes its copy in the
/// details and the metadata a third larger.
const TEXT_MAX: usize = 2_000;
const METADATA_MAX: usize = 3_000;
/// The maximum size of one metadata value, which can be a list of names.
const METADATA_VALUE_MAX: usize = 1_000;

/// Truncates a text at a character boundary.
fn truncate(text: String, max: usize) -> String {
    match text.len() > max {
        true => format!("{} ...", &text[..text.floor_char_boundary(max)]),
        false => text,
    }
}

/// Truncates metadata values. Later values get whatever room is left.
fn truncate_metadata(metadata: Vec<(&str, String)>) -> HashMap<String, String> {
    let mut room = METADATA_MAX;
    let each = metadata.into_iter().map(|(key, value)| {
        let value = truncate(value, METADATA_VALUE_MAX.min(room));
        room = room.saturating_sub(key.len() + value.len());
        (key.to_owned(), value)
    });
    each.collect()
}

/// Builds a status. `retry_ms` is the delay after which a retry may succeed.
pub fn status(
    code: Code,
    reason: &str,
    text: impl Into<String>,
    metadata: Vec<(&str, String)>,
    retry_ms: Option<u64>,
) -> Status {
    let info = ErrorDetail::from(tonic_types::ErrorInfo::new(reason, DOMAIN, truncate_metadata(metadata)));
    let retry = retry_ms.map(|ms| ErrorDetail::from(RetryInfo::new(Some(Duration::from_millis(ms)))));
    Status::with_error_details_vec(code, truncate(text.into(), TEXT_MAX), [info].into_iter().chain(retry))
}

/// Returns the `ErrorInfo` of a status, if it has one.
pub fn error_info(status: &Status) -> Option<ErrorInfo> {
    let tonic_types::ErrorInfo { reason, domain, metadata } = status.get_details_error_info()?;
    Some(ErrorInfo { reason, domain, metadata })
}

/// Returns the error for an invalid field of a request.
pub(crate) fn bad_field(field: &str, why: impl std::fmt::Display) -> Status {
    let text = format!("`{field}`: {why}");
    status(Code::InvalidArgument, "INVALID_ARGUMENT", text, vec![("field", field.to_owned())], None)
}

/// The maximum length of a reason or comment. Every node stores it with the record that it explains.
const FREE_TEXT_MAX: usize = 1_000;

/// Validates a reason or comment from a user. `if_empty` is the error message for a blank text.
pub(crate) fn check_free_text(field: &str, text: &str, if_empty: &str) -> Result<(), Status> {
    if text.trim().is_empty() {
        return Err(bad_field(field, if_empty));
    }
    match text.chars().nth(FREE_TEXT_MAX).is_some() || !text.chars().all(is_printable) {
        true => Err(bad_field(
            field,
            format!("must have at most {FREE_TEXT_MAX} characters and no control characters"),
        )),
        false => Ok(()),
    }
}

/// Returns the error for a node that knows of no leader.
pub fn no_leader() -> Status {
    let text = "the group has no leader: a majority of the nodes is unreachable, or an election is in \
         progress. Nothing was done. `quorate nodes status` shows which nodes are missing";
    status(Code::Unavailable, "NO_LEADER", text, vec![], Some(500))
}

/// Returns the error of a node that hears the leader, but cannot forward a call to it.
pub(super) fn leader_unreachable(node: u64, leader: u64) -> Status {
    let text = format!(
        "node {leader} is the leader, but node {node} cannot call its node port; use another node, and check the network \
         between the two"
    );
    status(Code::Unavailable, "NOT_LEADER", text, vec![("leader", leader.to_string())], Some(500))
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        let text = failure.to_string();
        match failure {
            Failure::Refused(refusal) => refused(&refusal),
            Failure::NotLeader { leader } => {
                let metadata = leader.map(|id| ("leader", id.to_string())).into_iter().collect();
                status(Code::Unavailable, "NOT_LEADER", text, metadata, Some(200))
            }
            Failure::NoQuorum => status(
                Code::Unavailable,
                "NO_QUORUM",
                "no quorum: a majority of the nodes is unreachable, so nothing was done. Start or \
                 reconnect the missing nodes (see `quorate nodes status`)",
                vec![],
                Some(1_000),
            ),
            Failure::Unknown(why) => status(
                Code::DeadlineExceeded,
                "FATE_UNKNOWN",
                format!(
                    "the change was proposed, but its outcome is unknown ({why}); retry with the \
                     same request_id"
                ),
                vec![],
                Some(1_000),
            ),
            Failure::Server { trouble, address, .. } => {
                let (code, reason) = server_error_code(trouble);
                status(code, reason, text, vec![("server", address.to_string())], None)
            }
            Failure::Group { trouble, .. } => {
                let (code, reason) = group_error_code(trouble);
                status(code, reason, text, vec![], None)
            }
            Failure::Exhausted(_) => status(Code::ResourceExhausted, "OUT_OF_RESOURCES", text, vec![], None),
            Failure::Overloaded(most) => super::limit::overloaded(most, "requests", "for these servers"),
            Failure::NotYet(_) => status(Code::Unimplemented, "NOT_IMPLEMENTED", text, vec![], None),
            Failure::Incomplete(_) => status(Code::Aborted, "NOT_SUCCEEDED", text, vec![], None),
            Failure::Internal(_) => status(Code::Internal, "INTERNAL", text, vec![], None),
        }
    }
}

fn server_error_code(trouble: ServerErrorKind) -> (Code, &'static str) {
    match trouble {
        ServerErrorKind::Unreachable => (Code::FailedPrecondition, "SERVER_UNREACHABLE"),
        ServerErrorKind::LoginFailed => (Code::FailedPrecondition, "LOGIN_FAILED"),
        ServerErrorKind::NotAServer => (Code::FailedPrecondition, "NOT_A_SERVER"),
        ServerErrorKind::DuplicateId => (Code::FailedPrecondition, "DUPLICATE_SERVER_ID"),
        ServerErrorKind::Loop => (Code::FailedPrecondition, "REPLICATION_LOOP"),
    }
}

fn group_error_code(trouble: GroupErrorKind) -> (Code, &'static str) {
    match trouble {
        GroupErrorKind::AlreadyInitialised => (Code::AlreadyExists, "ALREADY_INITIALISED"),
        GroupErrorKind::NotInitialised => (Code::FailedPrecondition, "NOT_INITIALISED"),
        GroupErrorKind::NotAMember => (Code::FailedPrecondition, "NOT_A_MEMBER"),
        GroupErrorKind::Unreachable => (Code::FailedPrecondition, "NODE_UNREACHABLE"),
        GroupErrorKind::OtherNode => (Code::FailedPrecondition, "OTHER_NODE"),
        GroupErrorKind::UnknownNode => (Code::NotFound, "NOT_FOUND"),
        GroupErrorKind::Refused => (Code::FailedPrecondition, "MEMBERSHIP_REFUSED"),
        GroupErrorKind::Busy => (Code::Aborted, "MEMBERSHIP_BUSY"),
    }
}

/// Converts a refusal to a status.
pub fn refused(refusal: &Refusal) -> Status {
    let code = match refusal {
        Refusal::Unknown { .. } => Code::NotFound,
        Refusal::Exists { .. } => Code::AlreadyExists,
        Refusal::Invalid(_) => Code::InvalidArgument,
        Refusal::Outdated { .. } => Code::Aborted,
        _ => Code::FailedPrecondition,
    };
    let retry_ms = match refusal {
        Refusal::ClusterBlocked { left_s, .. }
        | Refusal::Downtime { left_s, .. }
        | Refusal::Maintenance { left_s, .. } => Some(left_s.saturating_mul(1_000)),
        Refusal::BackOff { left_ms, .. } => Some(*left_ms),
        _ => None,
    };
    status(code, refusal.reason(), refusal.to_string(), refusal_metadata(refusal), retry_ms)
}

/// Converts a refusal to a message that can be part of a response.
pub fn as_message(refusal: &Refusal) -> pb::Refusal {
    pb::Refusal {
        reason: refusal.reason().to_owned(),
        text: refusal.to_string(),
        metadata: refusal_metadata(refusal).into_iter().map(|(k, v)| (k.to_owned(), v)).collect(),
    }
}

/// Converts an error to a message that can be part of a response.
pub(crate) fn status_as_message(status: &Status) -> pb::Refusal {
    let info = error_info(status).unwrap_or_default();
    pb::Refusal { reason: info.reason, text: status.message().to_owned(), metadata: info.metadata }
}

/// Returns the metadata of a refusal.
fn refusal_metadata(refusal: &Refusal) -> Vec<(&'static str, String)> {
    match refusal {
        Refusal::NoMajority { have, need, voters, missing } => {
            let missing: Vec<String> = missing.iter().map(|(node, why)| format!("{node}: {why}")).collect();
            vec![
                ("have", have.to_string()),
                ("need", need.to_string()),
                ("voters", voters.to_string()),
                ("missing", missing.join("; ")),
            ]
        }
        Refusal::StillAnswers { node, what } => vec![("node", node.to_string()), ("seen", what.clone())],
        Refusal::RecoveryLockHeld { what, id } => {
            vec![("held_by", what.clone()), ("recovery", id.to_string())]
        }
        Refusal::ClusterBlocked { recovery, left_s } => {
            vec![("recovery", recovery.to_string()), ("left_s", left_s.to_string())]
        }
        Refusal::BackOff { attempts, left_ms } => {
            vec![("attempts", attempts.to_string()), ("left_ms", left_ms.to_string())]
        }
        Refusal::Breaker { count, limit, window_s } => vec![
            ("count", count.to_string()),
            ("limit", limit.to_string()),
            ("window_s", window_s.to_string()),
        ],
        Refusal::RecoveriesDisabled { scope, by, why } => {
            vec![("scope", scope.clone()), ("by", by.clone()), ("why", why.clone())]
        }
        Refusal::Downtime { server, by, why, left_s } => vec![
            ("server", server.0.clone()),
            ("by", by.clone()),
            ("why", why.clone()),
            ("left_s", left_s.to_string()),
        ],
        Refusal::Maintenance { by, why, left_s } => {
            vec![("by", by.clone()), ("why", why.clone()), ("left_s", left_s.to_string())]
        }
        Refusal::Outdated { what, then, now } => {
            vec![("what", what.clone()), ("then", then.to_string()), ("now", now.to_string())]
        }
        Refusal::Unknown { what, name, near } => {
            vec![("what", what.clone()), ("name", name.clone()), ("near", near.join(","))]
        }
        Refusal::Exists { what, name, cluster } => {
            let cluster = cluster.as_ref().map(|c| c.0.clone()).unwrap_or_default();
            vec![("what", what.clone()), ("name", name.clone()), ("cluster", cluster)]
        }
        Refusal::WrongPhase { recovery, is, needs } => {
            vec![("recovery", recovery.to_string()), ("is", is.clone()), ("needs", needs.clone())]
        }
        Refusal::NoSafeCandidate { considered } => {
            vec![("considered", considered.len().to_string())]
        }
        Refusal::TooFewAckers { candidate, acks, left } => {
            vec![("candidate", candidate.clone()), ("acks", acks.to_string()), ("left", left.to_string())]
        }
        Refusal::PossibleDataLoss { why }
        | Refusal::NoCanary { why }
        | Refusal::DrainLeavesTooFewAckers { why } => vec![("why", why.clone())],
        Refusal::LongStatement { .. }
        | Refusal::PreparedXa { .. }
        | Refusal::CannotFollow { .. }
        | Refusal::OnlyObserves
        | Refusal::Invalid(_) => vec![],
        Refusal::Held { server, by } => vec![("server", server.clone()), ("by", by.clone())],
        Refusal::Vetoed { by, why } => vec![("by", by.clone()), ("why", why.clone())],
        Refusal::FeatureLevel { needs, has } => {
            vec![("needs", needs.to_string()), ("has", has.to_string())]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients decode these bytes, so they must not change.
    #[test]
    fn error_details_keep_their_encoding() {
        let status = status(Code::Unavailable, "R", "t", vec![("k", "v".into())], Some(1_500));
        let expected = [
            &b"\x08\x0e\x12\x01t"[..],
            b"\x1a\x40\x0a\x28type.googleapis.com/google.rpc.ErrorInfo",
            b"\x12\x14\x0a\x01R\x12\x07quorate\x1a\x06\x0a\x01k\x12\x01v",
            b"\x1a\x36\x0a\x28type.googleapis.com/google.rpc.RetryInfo",
            b"\x12\x0a\x0a\x08\x08\x01\x10\x80\xca\xb5\xee\x01",
        ];
        assert_eq!(status.details(), expected.concat());
    }
}
