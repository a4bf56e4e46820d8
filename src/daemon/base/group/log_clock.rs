//! What one node knows about the log time (P10). Does no I/O: the callers pass in the node's CLOCK_BOOTTIME.
//!
//! A leader's clock runs from the start of its term. It starts at the time of the last entry, plus the time that has passed
//! since. Every node measures that, and the nodes compare. If all of them have restarted, a majority's presumption counts, so one
//! wrong wall clock changes nothing.

use std::collections::BTreeMap;

/// A node's estimate of the log time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The log time of the last command that the node has applied.
    pub entry_ms: u64,
    /// That time plus the time that has certainly passed since.
    pub now_ms: u64,
    /// Set while the node has not heard a leader's clock since it started: the log time by what it saved before that.
    pub presumed_ms: Option<u64>,
}

/// A reading, and the boot time at which it held.
#[derive(Debug, Clone, Copy)]
struct Dated(Reading, u64);

impl Dated {
    fn at(self, boot_ms: u64) -> Reading {
        let later = |ms: u64| ms.saturating_add(boot_ms.saturating_sub(self.1));
        Reading { now_ms: later(self.0.now_ms), presumed_ms: self.0.presumed_ms.map(later), ..self.0 }
    }
}

#[derive(Debug, Default)]
pub(super) struct LogClock {
    /// `None` until the node has seen the log.
    own: Option<Dated>,
    peers: BTreeMap<u64, Dated>,
    /// The last term that this node has led, and its clock.
    led: Option<(u64, Dated)>,
}

impl LogClock {
    pub fn reading(&self, boot_ms: u64) -> Reading {
        self.own.map(|own| own.at(boot_ms)).unwrap_or_default()
    }

    /// Records the log time that this node presumes after its start.
    pub(crate) fn presume(&mut self, presumed_ms: u64, boot_ms: u64) {
        self.own = Some(Dated(Reading { presumed_ms: Some(presumed_ms), ..self.reading(boot_ms) }, boot_ms));
    }

    /// Records the time of the last applied command. The estimate restarts from each, because a deadline in it is relative to
    /// the clock of its leader, which may have lost time.
    pub(crate) fn record_entry(&mut self, entry_ms: u64, boot_ms: u64) {
        let own = self.reading(boot_ms);
        if self.own.is_none() || entry_ms > own.entry_ms {
            self.own = Some(Dated(Reading { entry_ms, now_ms: entry_ms, ..own }, boot_ms));
        }
    }

    /// Records another node's reading, and adopts what that node knows better.
    pub(crate) fn record_peer(&mut self, node: u64, reading: Reading, boot_ms: u64) {
        self.peers.insert(node, Dated(reading, boot_ms));
        let own = self.reading(boot_ms);
        if reading.entry_ms == own.entry_ms && reading.presumed_ms.is_none() {
            self.own = Some(Dated(Reading { now_ms: own.now_ms.max(reading.now_ms), ..reading }, boot_ms));
        }
    }

    /// Returns whether this node has heard enough to start a term's clock.
    pub(crate) fn is_informed(&self, voters: &[u64]) -> bool {
        let is_certain = self.own.is_none_or(|own| own.0.presumed_ms.is_none() || own.0.entry_ms == 0);
        is_certain || self.of_voters(voters).count() >= voters.len() / 2
    }

    /// Starts the clock of a term, unless it is running. Every entry of the earlier terms must have been recorded.
    pub fn start(&mut self, term: u64, voters: &[u64], boot_ms: u64) {
        if self.now_ms(term, boot_ms).is_some() {
            return;
        }
        let own = self.reading(boot_ms);
        let readings: Vec<Reading> =
            self.of_voters(voters).map(|peer| peer.at(boot_ms)).chain([own]).collect();
        let current = || readings.iter().filter(|reading| reading.entry_ms == own.entry_ms);
        let mut now_ms = current().map(|reading| reading.now_ms).max().unwrap_or(own.now_ms);
        if current().all(|reading| reading.presumed_ms.is_some()) {
            let mut presumed: Vec<u64> = readings.iter().filter_map(|reading| reading.presumed_ms).collect();
            presumed.sort_unstable();
            now_ms = presumed.iter().rev().nth(voters.len() / 2).map_or(now_ms, |ms| now_ms.max(*ms));
        }
        let started = Dated(Reading { now_ms, presumed_ms: None, ..own }, boot_ms);
        (self.own, self.led) = (Some(started), Some((term, started)));
    }

    /// Returns the log time by the clock of `term`, if that has started.
    pub fn now_ms(&self, term: u64, boot_ms: u64) -> Option<u64> {
        self.led.filter(|(led, _)| *led == term).map(|(_, clock)| clock.at(boot_ms).now_ms)
    }

    fn of_voters(&self, voters: &[u64]) -> impl Iterator<Item = Dated> {
        voters.iter().filter_map(|node| self.peers.get(node).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [u64; 3] = [1, 2, 3];

    fn restarted(presumed_ms: u64) -> LogClock {
        let mut clock = LogClock::default();
        clock.presume(presumed_ms, 0);
        clock.record_entry(1_000, 0);
        clock
    }

    fn start(mut clock: LogClock, boot_ms: u64) -> u64 {
        clock.start(7, &VOTERS, boot_ms);
        clock.now_ms(7, boot_ms).unwrap()
    }

    #[test]
    fn a_follower_counts_the_time_since_the_last_entry() {
        let mut clock = LogClock::default();
        clock.record_entry(1_000, 50);
        clock.record_entry(1_000, 9_000);
        assert!(clock.is_informed(&VOTERS));
        assert_eq!(start(clock, 17_050), 18_000);
    }

    #[test]
    fn an_entry_of_a_leader_that_has_lost_time_restarts_the_count() {
        let mut clock = LogClock::default();
        clock.record_entry(1_000, 0);
        clock.record_peer(2, clock.reading(60_000), 60_000);
        clock.record_entry(1_005, 60_000);
        assert_eq!(start(clock, 61_000), 2_005);
    }

    #[test]
    fn a_restarted_node_takes_the_time_from_one_that_kept_running() {
        let mut clock = restarted(999_000);
        assert!(!clock.is_informed(&VOTERS));
        clock.record_peer(3, restarted(999_000).reading(0), 0);
        clock.record_peer(2, Reading { entry_ms: 1_000, now_ms: 18_000, presumed_ms: None }, 0);
        assert_eq!(start(clock, 500), 18_500);
    }

    #[test]
    fn after_a_restart_of_all_nodes_no_single_clock_decides() {
        for (own_ms, others_ms, expected_ms) in [
            (60_000, &[61_000, 9_000_000][..], 61_000),
            (9_000_000, &[60_000], 60_000),
            (0, &[60_000, 61_000], 60_000),
            (9_000_000, &[], 1_000),
            (0, &[0], 1_000),
        ] {
            let mut clock = restarted(own_ms);
            for (node, presumed_ms) in (2..).zip(others_ms) {
                clock.record_peer(node, restarted(*presumed_ms).reading(0), 0);
            }
            assert_eq!(start(clock, 0), expected_ms, "{own_ms} {others_ms:?}");
        }
    }
}
