//! Callers that wait for an urgent probe, each with its own deadline.

use tokio::time::Instant;

use tokio::sync::oneshot;

use super::{Outcome, ProbeEvent};
use quorate_session::Deadline;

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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Silence;
    use quorate_model::address::Address;
    use quorate_session::Resource;

    #[test]
    fn an_urgent_probe_without_a_new_connection_does_not_end_as_silence() {
        let now = Instant::now();
        let event = |seq: u64, outcome: Outcome| ProbeEvent {
            server: None,
            address: Address::new("db1", 3306),
            seq,
            began: now,
            ended: now,
            fresh: true,
            outcome,
        };
        let silent = |seq: u64| event(seq, Outcome::Silent(Silence { greeted: true, why: String::new() }));
        let (reply, mut result) = oneshot::channel();
        let (mut waiters, until) = (UrgentWaiters::default(), now + Duration::from_millis(300));
        waiters.add(UrgentWaiter {
            deadline: Deadline::new(until),
            seq: 1,
            last: None,
            silent: silent(1),
            reply,
        });
        waiters.settle(&event(1, Outcome::Exhausted(Resource::Files)));
        waiters.settle(&silent(2));
        assert!(result.try_recv().is_err(), "the persistent connection may still respond");
        waiters.expire(until);
        assert_eq!(result.try_recv().unwrap().outcome, Outcome::Exhausted(Resource::Files));
    }
}
