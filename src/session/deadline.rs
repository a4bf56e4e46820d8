//! Timeouts that do not blame a server for this node's own lateness.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, timeout_at};

use super::TransportHandle;

/// A timer that fires later than this shows that the thread was stopped or busy.
const LATE_AFTER: Duration = Duration::from_millis(50);
/// The time that a server gets after such a timer, enough for a login across a wide-area network.
const GRACE_AFTER_LATENESS: Duration = Duration::from_millis(250);
/// The time for reading a response that has already arrived.
const GRACE_FOR_READING: Duration = Duration::from_millis(25);

/// A deadline that is extended once, if this node is the reason why it has passed.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    at: Instant,
    is_extended: bool,
    allows_for_lateness: bool,
}

impl Deadline {
    pub fn new(at: Instant) -> Self {
        Self { at, is_extended: false, allows_for_lateness: true }
    }

    /// Creates a deadline that is extended only to read a response. A statement that changes a server must
    /// not get more time in which to be sent.
    pub(super) fn strict(at: Instant) -> Self {
        Self { allows_for_lateness: false, ..Self::new(at) }
    }

    pub fn at(&self) -> Instant {
        self.at
    }

    /// Returns whether the deadline has finally passed. `socket` is where the response is expected.
    pub fn has_expired(&mut self, now: Instant, socket: Option<&TransportHandle>) -> bool {
        if now < self.at || self.is_extended {
            return now >= self.at;
        }
        let grace = if self.allows_for_lateness && now - self.at > LATE_AFTER {
            GRACE_AFTER_LATENESS
        } else if socket.is_some_and(TransportHandle::has_unread_data) {
            GRACE_FOR_READING
        } else {
            return true;
        };
        (self.at, self.is_extended) = (now + grace, true);
        false
    }

    /// Returns the output of `work`, or `None` if the deadline expires first.
    pub(super) async fn limit<T>(
        &mut self,
        socket: Option<&TransportHandle>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        loop {
            match timeout_at(self.at, &mut work).await {
                Ok(output) => return Some(output),
                Err(_) if self.has_expired(Instant::now(), socket) => return None,
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_a_late_timer_extends_a_deadline_and_only_once() {
        let at = Instant::now() + 1_000 * MS;
        assert!(!Deadline::new(at).has_expired(at - MS, None));
        assert!(Deadline::new(at).has_expired(at + 2 * MS, None));
        assert!(Deadline::strict(at).has_expired(at + 300 * MS, None));
        let mut deadline = Deadline::new(at);
        assert!(!deadline.has_expired(at + 300 * MS, None));
        assert!(!deadline.has_expired(at + 549 * MS, None));
        assert!(deadline.has_expired(at + 2_000 * MS, None));
    }
}
