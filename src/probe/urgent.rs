//! Callers that wait for an urgent probe, each with its own deadline.

use tokio::time::Instant;

use tokio::sync::oneshot;

use super::{Outcome, ProbeEvent};
use crate::session::Deadline;

/// One caller that waits for an urgent probe.
pub(super) struct UrgentWaiter {
    pub(super) deadline: Deadline,
    /// The attempt that was started for this caller. A refusal from an earlier attempt does not count.
    pub(super) seq: u64,
    /// The latest inconclusive event.
    pub(super) last: Option<ProbeEvent>,
    /// The event to return if there is no other by the deadline.
    pub(super) silent: ProbeEvent,
    pub(super) reply: oneshot::Sender<ProbeEvent>,
}

/// All waiting callers. Their number is limited by the command queue and by their deadlines.
#[derive(Default)]
pub(super) struct UrgentWaiters(Vec<UrgentWaiter>);

impl UrgentWaiters {
    pub(super) fn add(&mut self, urgent: UrgentWaiter) {
        self.0.push(urgent);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.iter().map(|urgent| urgent.deadline.at()).min()
    }

    /// Sends the event to each caller for which it is conclusive.
    pub(super) fn settle(&mut self, event: &ProbeEvent) {
        for mut urgent in std::mem::take(&mut self.0) {
            let counts = event.outcome.server_responded() || event.seq >= urgent.seq;
            if event.outcome.is_conclusive() && counts {
                // The caller may have stopped waiting.
                let _ = urgent.reply.send(event.clone());
                continue;
            }
            // Silence proves nothing if this node could not try a new connection.
            let was_exhausted =
                urgent.last.as_ref().is_some_and(|last| matches!(last.outcome, Outcome::Exhausted(_)));
            if event.seq >= urgent.seq && !was_exhausted {
                urgent.last = Some(event.clone());
            }
            self.0.push(urgent);
        }
    }

    /// Replies to the callers whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) {
        for mut urgent in std::mem::take(&mut self.0) {
            if urgent.deadline.has_expired(now, None) {
                let _ = urgent.reply.send(urgent.last.unwrap_or(urgent.silent));
            } else {
                self.0.push(urgent);
            }
        }
    }
}
