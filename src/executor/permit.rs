//! The permit that a step needs (P1): short-lived proof that a committed decision allows it.

use std::time::Duration;

use tokio::time::Instant;

use quorate_core::mutant::{Mutant, is_injected};

/// A reference to the committed decision that allows a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permit {
    /// The label of the recovery, operation or task that the step belongs to.
    pub recovery: String,
    /// Log index of the entry that allows the step.
    pub log_index: u64,
    /// The term of that entry.
    pub term: u64,
    /// When leadership, or the log's content, was last confirmed.
    ///
    /// The permit is invalid if the process has stalled since then, because other nodes may have made
    /// decisions meanwhile. It also does not cover a session opened later: a new leader may have verified
    /// that this node has no session on the server, and none may appear after that.
    pub confirmed: Instant,
    /// The time on this node's monotonic clock after which no statement is sent.
    pub expires: Instant,
}

impl Permit {
    /// Creates a permit that expires `within` from now.
    pub fn new(
        recovery: impl Into<String>,
        log_index: u64,
        term: u64,
        confirmed: Instant,
        within: Duration,
    ) -> Self {
        Self { recovery: recovery.into(), log_index, term, confirmed, expires: Instant::now() + within }
    }

    /// Returns whether the permit has not expired at `now`.
    pub fn is_unexpired(&self, now: Instant) -> bool {
        now < self.expires || is_injected(Mutant::PermitNotChecked)
    }
}
