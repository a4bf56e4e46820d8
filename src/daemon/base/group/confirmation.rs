//! Confirms this node's leadership for the permits of recoveries (P1). Every commit and every read barrier of
//! the term is a confirmation, and all recoveries share them.

use std::{
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use tokio::time::Instant;

use super::Group;

/// How long a confirmation is used if round trips take no time.
const MIN_VALIDITY: Duration = Duration::from_millis(100);
/// The longest round trip that extends the validity. A slower confirmation was delayed by more than distance.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(250);
/// How many read barriers are tried if this node stalls during each.
const MAX_ATTEMPTS: u32 = 5;
/// Delay after a stall. It lets the stall detector record the end of the stall, which a permit must follow.
const DELAY_AFTER_STALL: Duration = Duration::from_millis(30);

type Barrier = BoxFuture<'static, Result<(), String>>;

#[derive(Debug, Clone, Copy)]
struct Confirmation {
    term: u64,
    began: Instant,
    round_trip: Duration,
}

impl Confirmation {
    /// Returns whether the confirmation is recent. Its own round trip and that of one step may have passed.
    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.began) <= MIN_VALIDITY + 2 * self.round_trip.min(MAX_ROUND_TRIP)
    }
}

#[derive(Default)]
pub(super) struct Confirmations {
    latest: Option<Confirmation>,
    /// The newest read barrier and when it began. It is dropped when no caller waits for it.
    running: Option<(Instant, WeakShared<Barrier>)>,
}

impl Group {
    fn confirmations(&self) -> MutexGuard<'_, Confirmations> {
        self.confirmations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a commit or read barrier, begun at `began`, has just confirmed the leadership of `term`.
    pub(crate) fn note_confirmed(&self, term: u64, began: Instant) {
        let latest = &mut self.confirmations().latest;
        if latest.is_none_or(|latest| (latest.term, latest.began) < (term, began)) {
            *latest = Some(Confirmation { term, began, round_trip: began.elapsed() });
        }
    }

    /// Confirms that this node is the leader of `term`, and returns when the confirmation began. That is not
    /// before `since`, and not before this node's last stall.
    pub(crate) async fn confirm_leadership(&self, term: u64, since: Instant) -> Result<Instant, String> {
        let is_usable = |began: Instant| began >= since && self.ports.host.ran_since(began);
        for _ in 0..MAX_ATTEMPTS {
            let latest = self.confirmations().latest;
            if let Some(latest) =
                latest.filter(|one| one.term == term && one.is_fresh(Instant::now()) && is_usable(one.began))
            {
                return Ok(latest.began);
            }
            let (began, barrier) = self.join_barrier(is_usable);
            let result = barrier.await;
            let leadership = self.ports.log.leadership_now();
            if !leadership.is_leader || leadership.term != term {
                return Err(format!("this node is no longer the leader of term {term}"));
            }
            if self.ports.host.ran_since(began) {
                result?;
                self.note_confirmed(term, began);
                return Ok(began);
            }
            self.ports.host.sleep(DELAY_AFTER_STALL).await;
        }
        Err("this node stalled during every attempt to confirm its leadership".to_owned())
    }

    /// Returns the running read barrier if it began late enough, and otherwise a new one.
    fn join_barrier(&self, is_usable: impl Fn(Instant) -> bool) -> (Instant, Shared<Barrier>) {
        let running = self.confirmations().running.clone();
        let running = running.filter(|(began, _)| began.elapsed() <= MIN_VALIDITY && is_usable(*began));
        if let Some(joined) = running.and_then(|(began, barrier)| Some((began, barrier.upgrade()?))) {
            return joined;
        }
        let (began, log) = (Instant::now(), self.ports.log.clone());
        let barrier = async move { log.read_barrier().await.map(drop).map_err(|error| error.to_string()) };
        let barrier = barrier.boxed().shared();
        self.confirmations().running = barrier.downgrade().map(|weak| (began, weak));
        (began, barrier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_grows_with_the_round_trip_up_to_a_limit() {
        let (began, ms) = (Instant::now(), Duration::from_millis);
        for (round_trip, validity) in [(0, 100), (40, 180), (150, 400), (5_000, 600)] {
            let confirmation = Confirmation { term: 1, began, round_trip: ms(round_trip) };
            assert!(confirmation.is_fresh(began + ms(validity)), "{round_trip}");
            assert!(!confirmation.is_fresh(began + ms(validity + 1)), "{round_trip}");
        }
    }
}
