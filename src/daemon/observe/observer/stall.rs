//! Handles this node's own stalls: the process was not scheduled, the fleet thread was too busy to read
//! responses, or the machine was suspended.
//!
//! A stall makes observations old, but not wrong. Their timestamps are shifted by its length, so that it never
//! counts as silence of a server, and it is added to the age of a failure verdict. Observations are discarded
//! only after a long stall of the whole process. The burst of probes that follows makes only the fleet thread
//! late, so it cannot cause the next discard.
//!
//! Safety needs no session to be closed. The executor checks its permit before each statement, and a statement
//! that was already sent runs whether or not its connection stays open.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::{
    Observer,
    cluster_watch::{ClusterWatch, UrgentRound, VerdictKey},
    early_probe::EarlyProbe,
};
use quorate_core::analysis::Finding;

/// Stalls shorter than this are ignored.
const MIN_STALL_MS: u64 = 100;
/// The longest stall of the whole process after which observations are kept.
const SHORT_STALL_MS: u64 = 1_000;
/// The longest stall after which connections are trusted to be alive.
const LONG_STALL_MS: u64 = 5_000;
/// How long a stall is remembered. No probe runs that long.
const HISTORY_MS: u64 = 15_000;
/// After discarding its observations, a node that last reported healthy waits this long before it reports
/// having no probe results.
const QUIET_MS: u64 = 2_000;

/// The recent stalls of the fleet thread: when each ended and how long it was, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct StallHistory(VecDeque<(u64, u64)>);

impl StallHistory {
    fn add(&mut self, end_ms: u64, length_ms: u64) {
        self.0.retain(|(ended_ms, _)| end_ms.saturating_sub(*ended_ms) <= HISTORY_MS);
        self.0.push_back((end_ms, length_ms));
    }

    /// Returns for how long the thread has stalled since `since_ms`.
    pub fn since(&self, since_ms: u64) -> u64 {
        let later = self.0.iter().rev().take_while(|(end_ms, _)| *end_ms > since_ms);
        later.map(|(end_ms, length_ms)| (end_ms - since_ms).min(*length_ms)).sum()
    }
}

impl Observer {
    /// Reads the clocks for a turn, and handles any stall before it. The whole turn uses this time, so that a
    /// stall in the middle of a turn cannot pass for silence.
    pub(super) fn begin_turn(&mut self) {
        let total_ms = loop {
            self.now_ms = self.context.now_ms();
            (self.instant, self.boottime_ms) = (Instant::now(), self.context.boottime_ms());
            let recorded_ms = *self.total_stall_ms.borrow();
            let total_ms = recorded_ms + self.context.ports.host.pausing_ms();
            if self.context.now_ms() - self.now_ms < MIN_STALL_MS / 2 {
                break total_ms;
            }
        };
        let before_ms =
            std::mem::replace(&mut self.suspended_ms, self.boottime_ms.saturating_sub(self.now_ms));
        let is_suspension = self.suspended_ms.abs_diff(before_ms) > MIN_STALL_MS;
        let stall_ms = total_ms.saturating_sub(self.handled_stall_ms);
        if is_suspension || stall_ms >= MIN_STALL_MS {
            self.handled_stall_ms = total_ms;
            self.stalls.add(self.now_ms, stall_ms);
            self.on_stall(if is_suspension { u64::MAX } else { stall_ms });
        }
    }

    fn on_stall(&mut self, stall_ms: u64) {
        let control_ms = self.context.ports.host.stalled_ms();
        let process_ms = control_ms.saturating_sub(std::mem::replace(&mut self.control_stall_ms, control_ms));
        let is_long = stall_ms > LONG_STALL_MS;
        if !is_long && stall_ms.min(process_ms) <= SHORT_STALL_MS {
            return self
                .watches
                .values()
                .for_each(|watch| watch.lock().shift_timestamps(stall_ms, self.now_ms));
        }
        if is_long {
            self.context.ports.servers.drop_all();
        }
        self.discarded_ms = Some(self.now_ms);
        for shared in self.watches.values().cloned().collect::<Vec<_>>() {
            self.update(&shared, |this, watch| {
                watch.discard(this.now_ms, is_long);
                this.evaluate(watch);
            });
        }
    }

    /// Returns whether a finding is not reported, because it only says that the first probes since the start
    /// or since a long stall have not ended yet.
    pub(super) fn withholds(&mut self, watch: &mut ClusterWatch, finding: &Finding) -> bool {
        let is_blind = matches!(finding, Finding::Blind { .. });
        let Some((last, _)) = watch.last_report else { return is_blind && watch.awaits_first_probe() };
        let withholds = is_blind
            && last == VerdictKey::new(watch.record.cluster.epoch, &Finding::Healthy)
            && self.discarded_ms.is_some_and(|at_ms| self.now_ms.saturating_sub(at_ms) < QUIET_MS);
        if withholds {
            watch.is_withheld = true;
            self.withheld.insert(watch.serial);
        } else {
            self.stop_withholding(watch);
        }
        withholds
    }

    pub(super) fn stop_withholding(&mut self, watch: &mut ClusterWatch) {
        watch.is_withheld = false;
        self.withheld.remove(&watch.serial);
    }
}

impl ClusterWatch {
    /// Shifts the timestamps forward by the length of a stall.
    fn shift_timestamps(&mut self, by_ms: u64, now_ms: u64) {
        for (watched, observation) in self.servers.values_mut().zip(self.observations.values_mut()) {
            watched.watch.shift_timestamps(observation, by_ms, now_ms);
        }
        self.round.early = EarlyProbe::NotStarted;
        let began_ms = self.round.running.as_mut().map(|(began_ms, _)| began_ms);
        for at_ms in began_ms.into_iter().chain(&mut self.round.silent_ms) {
            *at_ms = at_ms.saturating_add(by_ms).min(now_ms);
        }
    }

    /// Discards the observations and probes all servers again. With `abort_probes`, running probes are
    /// aborted, which closes their connections.
    fn discard(&mut self, now_ms: u64, abort_probes: bool) {
        for (watched, observation) in self.servers.values_mut().zip(self.observations.values_mut()) {
            watched.watch.discard(observation, now_ms);
            watched.valid_from_ms = now_ms;
            if abort_probes {
                watched.probe.discard();
            }
            watched.probe.reprobe();
        }
        self.round = UrgentRound::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_of_a_stall_after_the_given_time_counts() {
        let mut stalls = StallHistory::default();
        stalls.add(1_300, 300);
        stalls.add(2_200, 200);
        assert_eq!([0, 1_200, 1_500, 2_150, 2_200].map(|ms| stalls.since(ms)), [500, 300, 200, 50, 0]);
    }
}
