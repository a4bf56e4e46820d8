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
        context::Tools,
        fencer::Fencer,
        leader::LeaderHandle,
        observer::Sighting,
        ports::{Judged, Stamp},
    },
};

/// Timeout of one report. A lost report is not retried, because the observer soon repeats its verdict.
const REPORT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent reports.
const REPORTS: usize = 32;

/// Starts the reporter.
pub fn report(context: Tools, leader: LeaderHandle, fencer: Fencer, events: mpsc::Receiver<Sighting>) {
    let reporter = Reporter {
        tools: context.clone(),
        leader,
        fencer,
        under_way: Arc::new(Semaphore::new(REPORTS)),
        heard: Heard::default(),
    };
    context.start(reporter.run(events));
}

struct Reporter {
    tools: Tools,
    leader: LeaderHandle,
    fencer: Fencer,
    under_way: Arc<Semaphore>,
    heard: Heard,
}

/// The latest timestamp from the leader, and when it was received, in milliseconds of this node's
/// CLOCK_BOOTTIME.
#[derive(Debug, Clone, Default)]
struct Heard(Arc<Mutex<Option<(Stamp, u64)>>>);

impl Heard {
    fn take(&self, stamp: Stamp, now_ms: u64) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((stamp, now_ms));
    }

    fn date(&self, judged_ms: u64) -> Option<Judged> {
        let (stamp, heard_ms) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        let since_ms = i64::try_from(judged_ms).ok()? - i64::try_from(heard_ms).ok()?;
        Some(Judged { stamp, since_ms })
    }
}

impl Reporter {
    async fn run(self, mut events: mpsc::Receiver<Sighting>) {
        while let Some(event) = events.recv().await {
            match event {
                Sighting::Verdict { verdict, judged_ms } => self.verdict(verdict, judged_ms).await,
                Sighting::Answered { server, facts } => self.fencer.answered(&server, &facts),
            }
        }
    }

    async fn verdict(&self, verdict: Verdict, judged_ms: u64) {
        let leadership = self.tools.leads();
        if leadership.is_leader {
            return self.leader.verdict(verdict, Some(judged_ms)).await;
        }
        let permit = self.under_way.clone().try_acquire_owned();
        let (Some(leader_id), Ok(permit)) = (leadership.leader, permit) else { return };
        let (context, leader_clock) = (self.tools.clone(), self.heard.clone());
        self.tools.start(async move {
            let _permit = permit;
            // Send the verdict again if the leader could not date it, because this node had no timestamp from
            // the current term.
            for _ in 0..2 {
                let judged = leader_clock.date(judged_ms);
                let report = context.ports.peers.report(leader_id, verdict.clone(), judged);
                let Some(Ok(Some(stamp))) = context.within(REPORT, report).await else {
                    tracing::debug!(leader_id, "could not report a verdict to the leader");
                    return;
                };
                leader_clock.take(stamp, context.boottime_ms());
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

    fn clock() -> Heard {
        let clock = Heard::default();
        clock.take(Stamp { term: 3, at_ms: 9_000 }, 50);
        clock
    }

    #[test]
    fn a_delayed_report_keeps_its_original_time() {
        let judged = clock().date(70).expect("a timestamp is known");
        assert_eq!(judged.at_ms(Stamp { term: 3, at_ms: 14_000 }), Some(9_020));
    }

    #[test]
    fn a_timestamp_from_another_term_gives_no_time() {
        let judged = clock().date(70).expect("a timestamp is known");
        assert_eq!(judged.at_ms(Stamp { term: 4, at_ms: 14_000 }), None);
        assert_eq!(Heard::default().date(70), None);
    }

    #[test]
    fn a_verdict_reached_before_the_timestamp_is_dated_before_it() {
        let judged = clock().date(30).expect("a timestamp is known");
        assert_eq!(judged.at_ms(Stamp { term: 3, at_ms: 9_005 }), Some(8_980));
    }

    #[test]
    fn a_fast_clock_cannot_date_a_verdict_in_the_future() {
        let judged = clock().date(1_050).expect("a timestamp is known");
        assert_eq!(judged.at_ms(Stamp { term: 3, at_ms: 9_990 }), Some(9_990));
    }
}
