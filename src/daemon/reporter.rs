//! Forwards the observer's events: verdicts to the leader, and responses of servers that may need a fence to
//! the fencer.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::sync::{Semaphore, mpsc};

use crate::{
    core::analysis::Verdict,
    daemon::{
        context::NodeContext,
        fencer::Fencer,
        leader::LeaderHandle,
        observer::ObserverEvent,
        ports::{LeaderTimestamp, VerdictTime},
    },
};

/// Timeout of one report. A lost report is not retried, because the observer soon repeats its verdict.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent reports.
const MAX_CONCURRENT_REPORTS: usize = 32;

/// Starts the reporter.
pub fn report(
    context: NodeContext,
    leader: LeaderHandle,
    fencer: Fencer,
    events: mpsc::Receiver<ObserverEvent>,
) {
    let reporter = Reporter {
        context: context.clone(),
        leader,
        fencer,
        permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REPORTS)),
        leader_clock: LeaderClock::default(),
    };
    context.start(reporter.run(events));
}

struct Reporter {
    context: NodeContext,
    leader: LeaderHandle,
    fencer: Fencer,
    permits: Arc<Semaphore>,
    leader_clock: LeaderClock,
}

/// The latest timestamp from the leader, and when it was received, in milliseconds of this node's
/// CLOCK_BOOTTIME.
#[derive(Debug, Clone, Default)]
struct LeaderClock(Arc<Mutex<Option<(LeaderTimestamp, u64)>>>);

impl LeaderClock {
    fn update(&self, stamp: LeaderTimestamp, now_ms: u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((stamp, now_ms));
    }

    fn verdict_time(&self, judged_ms: u64) -> Option<VerdictTime> {
        let (stamp, received_ms) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        let since_ms = i64::try_from(judged_ms).ok()? - i64::try_from(received_ms).ok()?;
        Some(VerdictTime { stamp, since_ms })
    }
}

impl Reporter {
    async fn run(self, mut events: mpsc::Receiver<ObserverEvent>) {
        while let Some(event) = events.recv().await {
            match event {
                ObserverEvent::Verdict { verdict, judged_ms } => self.verdict(verdict, judged_ms).await,
                ObserverEvent::Answered { server, facts } => self.fencer.on_probe_response(&server, &facts),
            }
        }
    }

    async fn verdict(&self, verdict: Verdict, judged_ms: u64) {
        let leadership = self.context.leadership();
        if leadership.is_leader {
            return self.leader.verdict(verdict, Some(judged_ms)).await;
        }
        let permit = self.permits.clone().try_acquire_owned();
        let (Some(leader_id), Ok(permit)) = (leadership.leader, permit) else { return };
        let (context, leader_clock) = (self.context.clone(), self.leader_clock.clone());
        self.context.start(async move {
            let _permit = permit;
            // Send the verdict again if the leader could not date it, because this node had no timestamp from
            // the current term.
            for _ in 0..2 {
                let judged = leader_clock.verdict_time(judged_ms);
                let report = context.ports.peers.report(leader_id, verdict.clone(), judged);
                let Some(Ok(Some(stamp))) = context.within(REPORT_TIMEOUT, report).await else {
                    tracing::debug!(leader_id, "could not report a verdict to the leader");
                    return;
                };
                leader_clock.update(stamp, context.boottime_ms());
                if judged.is_some_and(|judged| judged.stamp.term == stamp.term) {
                    return;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock() -> LeaderClock {
        let clock = LeaderClock::default();
        clock.update(LeaderTimestamp { term: 3, at_ms: 9_000 }, 50);
        clock
    }

    #[test]
    fn a_delayed_report_keeps_its_original_time() {
        let judged = clock().verdict_time(70).expect("a timestamp is known");
        assert_eq!(judged.at_ms(LeaderTimestamp { term: 3, at_ms: 14_000 }), Some(9_020));
    }

    #[test]
    fn a_timestamp_from_another_term_gives_no_time() {
        let judged = clock().verdict_time(70).expect("a timestamp is known");
        assert_eq!(judged.at_ms(LeaderTimestamp { term: 4, at_ms: 14_000 }), None);
        assert_eq!(LeaderClock::default().verdict_time(70), None);
    }

    #[test]
    fn a_verdict_reached_before_the_timestamp_is_dated_before_it() {
        let judged = clock().verdict_time(30).expect("a timestamp is known");
        assert_eq!(judged.at_ms(LeaderTimestamp { term: 3, at_ms: 9_005 }), Some(8_980));
    }

    #[test]
    fn a_fast_clock_cannot_date_a_verdict_in_the_future() {
        let judged = clock().verdict_time(1_050).expect("a timestamp is known");
        assert_eq!(judged.at_ms(LeaderTimestamp { term: 3, at_ms: 9_990 }), Some(9_990));
    }
}
