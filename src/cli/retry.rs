//! Decides whether a request may be retried when no response arrived.

use tonic::{Code, Status};

use super::error::{CliError, EXIT_FAILED, error_info, is_transport};
use quorate_proto::{Effect, Rpc};

/// Whether a request is safe to send again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetrySafety {
    /// A read, which any node may serve.
    Read,
    /// A write whose request id ensures that it is applied only once.
    IdempotentWrite,
    /// A write without a request id, such as a change of the Raft membership. It must be sent only once.
    NonIdempotentWrite,
}

/// A request message of the API.
pub trait ApiRequest: Clone {
    const FATE: RetrySafety;

    /// Returns its encoded length.
    fn size(&self) -> usize;
}

impl<R: Rpc> ApiRequest for R {
    const FATE: RetrySafety = match R::EFFECT {
        Effect::Read => RetrySafety::Read,
        Effect::IdempotentWrite => RetrySafety::IdempotentWrite,
        Effect::Write => RetrySafety::NonIdempotentWrite,
    };

    fn size(&self) -> usize {
        self.encoded_len()
    }
}

/// Returns whether the request timed out, in the client or on the node.
pub(crate) fn is_timeout(status: &Status) -> bool {
    let reported = error_info(status).map(|info| info.reason);
    match reported.as_deref() {
        Some(reason) => reason == "FATE_UNKNOWN",
        None => status.code() == Code::DeadlineExceeded || status.message().contains("Timeout expired"),
    }
}

/// Returns whether a write's outcome must be reported as unknown: it timed out, or the connection broke and
/// it cannot be resent.
pub(crate) fn is_outcome_unknown(status: &Status, safety: RetrySafety) -> bool {
    is_timeout(status) || safety == RetrySafety::NonIdempotentWrite && is_transport(status)
}

/// Returns the error for a write that may or may not have been applied.
pub(crate) fn unknown_outcome_error(
    safety: RetrySafety,
    node: &str,
    cause: &str,
    request_id: &str,
) -> CliError {
    let advice = match safety {
        RetrySafety::NonIdempotentWrite => "Check `quorate nodes status` before you retry".to_owned(),
        _ => format!("Retry with --request-id {request_id}, which prevents it from being applied twice"),
    };
    let text = format!("{node}: {cause}; the change may or may not have been applied. {advice}");
    CliError::new(EXIT_FAILED, "FATE_UNKNOWN", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_an_unknown_outcome_and_says_how_to_retry() {
        let late = Status::deadline_exceeded("no answer in time");
        let broken = Status::unavailable("connection reset");
        assert!(
            is_outcome_unknown(&late, RetrySafety::IdempotentWrite)
                && is_outcome_unknown(&late, RetrySafety::NonIdempotentWrite)
        );
        // A write with a request id can be resent after a broken connection; any other write cannot.
        assert!(
            !is_outcome_unknown(&broken, RetrySafety::IdempotentWrite)
                && is_outcome_unknown(&broken, RetrySafety::NonIdempotentWrite)
        );
        let message =
            unknown_outcome_error(RetrySafety::IdempotentWrite, "db1:7102", "no answer within 5000 ms", "r7")
                .human();
        assert!(message.starts_with("unknown: db1:7102") && message.contains("--request-id r7"), "{message}");
        let message =
            unknown_outcome_error(RetrySafety::NonIdempotentWrite, "db1:7102", "it broke", "r7").human();
        assert!(message.contains("nodes status") && !message.contains("r7"), "{message}");
    }
}
