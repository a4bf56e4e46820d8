//! Dates verdicts on the clock of the node that receives them (P2). Does no I/O.

use std::collections::BTreeMap;

use crate::base::ports::{LeaderTimestamp, VerdictTime};

/// A timestamp is not used after this long, which bounds the effect of clocks that run at different rates.
const MAX_STAMP_AGE_MS: u64 = 15_000;

/// The latest timestamp from each other node, and when it was received, in milliseconds of this node's
/// CLOCK_BOOTTIME.
#[derive(Debug, Default)]
pub(super) struct PeerClocks(BTreeMap<u64, (LeaderTimestamp, u64)>);

impl PeerClocks {
    pub fn update(&mut self, node: u64, stamp: LeaderTimestamp, now_ms: u64) {
        self.0.insert(node, (stamp, now_ms));
    }

    /// Returns the timestamp with which verdicts for `node` are dated now, if there is one.
    pub fn get(&self, node: u64, now_ms: u64) -> Option<PeerClock> {
        let (stamp, received_ms) = *self.0.get(&node)?;
        (now_ms.saturating_sub(received_ms) <= MAX_STAMP_AGE_MS).then_some(PeerClock { stamp, received_ms })
    }
}

/// A timestamp of another node, and when this node received it.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerClock {
    pub stamp: LeaderTimestamp,
    received_ms: u64,
}

impl PeerClock {
    pub fn verdict_time(self, judged_ms: u64) -> VerdictTime {
        VerdictTime { stamp: self.stamp, since_ms: judged_ms.cast_signed() - self.received_ms.cast_signed() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks() -> PeerClocks {
        let mut clocks = PeerClocks::default();
        clocks.update(1, LeaderTimestamp { term: 3, at_ms: 9_000 }, 50);
        clocks
    }

    /// Returns the time that node 1 gives to a verdict which it receives at `at_ms` in `term`.
    fn dated(judged_ms: u64, term: u64, at_ms: u64) -> Option<u64> {
        clocks().get(1, 50)?.verdict_time(judged_ms).at_ms(LeaderTimestamp { term, at_ms })
    }

    #[test]
    fn a_delayed_report_keeps_its_original_time() {
        assert_eq!(dated(70, 3, 14_000), Some(9_020));
    }

    #[test]
    fn a_timestamp_from_another_term_gives_no_time() {
        assert_eq!(dated(70, 4, 14_000), None);
    }

    #[test]
    fn an_old_timestamp_and_that_of_another_node_are_not_used() {
        assert!(clocks().get(1, 51 + MAX_STAMP_AGE_MS).is_none() && clocks().get(2, 50).is_none());
    }

    #[test]
    fn a_verdict_reached_before_the_timestamp_is_dated_before_it() {
        assert_eq!(dated(30, 3, 9_005), Some(8_980));
    }

    #[test]
    fn a_fast_clock_cannot_date_a_verdict_in_the_future() {
        assert_eq!(dated(1_050, 3, 9_990), Some(9_990));
    }
}
