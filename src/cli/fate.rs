//! What may have come of a request whose answer did not come.

use tonic::{Code, Status};

use super::error::{CliError, EXIT_FAILED, error_info, is_transport};
use crate::proto::{Effect, Rpc};

/// Whether a request may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It reads: whoever answers will do.
    Reads,
    /// It changes something once, however often it is sent: its request id says that it is the same.
    ChangesOnce,
    /// It changes the group of nodes each time: it goes to one node, and once.
    ChangesAgain,
}

/// A request of the API.
pub trait Asked: Clone {
    /// Whether it may be sent again.
    const FATE: Fate;
}

impl<R: Rpc> Asked for R {
    const FATE: Fate = match R::EFFECT {
        Effect::Read => Fate::Reads,
        Effect::IdempotentWrite => Fate::ChangesOnce,
        Effect::Write => Fate::ChangesAgain,
    };
}

/// Whether the time was up, here or on the node, before the answer came.
pub fn is_late(status: &Status) -> bool {
    let told = error_info(status).map(|info| info.reason);
    match told.as_deref() {
        Some(reason) => reason == "FATE_UNKNOWN",
        None => status.code() == Code::DeadlineExceeded || status.message().contains("Timeout expired"),
    }
}

/// Whether a request that ended so may have been done: too late, or broken off where it may not be sent again.
pub fn is_unknown(status: &Status, fate: Fate) -> bool {
    is_late(status) || fate == Fate::ChangesAgain && is_transport(status)
}

/// What is told of a change that may have been made or not.
pub fn unknown(fate: Fate, node: &str, why: &str, request_id: &str) -> CliError {
    let again = match fate {
        Fate::ChangesAgain => "look at `quorate nodes status` before you ask again".to_owned(),
        _ => format!("ask again with --request-id {request_id}, and it is not done twice"),
    };
    let text = format!("{node}: {why}; it may have been done or not: {again}");
    CliError::new(EXIT_FAILED, "FATE_UNKNOWN", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_is_unknown_and_says_how_to_ask_again() {
        let late = Status::deadline_exceeded("no answer in time");
        let broken = Status::unavailable("connection reset");
        assert!(is_unknown(&late, Fate::ChangesOnce) && is_unknown(&late, Fate::ChangesAgain));
        // Sent again with its id it is the same change; without one it would be another.
        assert!(!is_unknown(&broken, Fate::ChangesOnce) && is_unknown(&broken, Fate::ChangesAgain));
        let told = unknown(Fate::ChangesOnce, "db1:7102", "no answer within 5000 ms", "r7").human();
        assert!(told.starts_with("unknown: db1:7102") && told.contains("--request-id r7"), "{told}");
        let told = unknown(Fate::ChangesAgain, "db1:7102", "it broke", "r7").human();
        assert!(told.contains("nodes status") && !told.contains("r7"), "{told}");
    }
}
