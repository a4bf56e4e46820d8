//! Decides from readings of a primary's semi-sync counters which answers may reach their clients.
//!
//! However a commit's wait for an acknowledgement ends, its client gets OK. But the server counts such a *release*
//! before it answers, and acknowledgements are cumulative, so a later acknowledged commit covers it. Nothing here
//! does I/O or reads a clock.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{facts::Duty, spec::Verify};
use quorate_model::address::Address;

/// How long a good reading covers the answers of a listener with `verify=lease`.
pub const LEASE: Duration = Duration::from_millis(100);
/// The time that a server may take to send the answer of a released commit. A client that sends requests ahead could
/// otherwise make that answer look like one to a later request.
const ANSWER_DELAY: Duration = Duration::from_millis(50);
/// The error of a start time that is derived from `Uptime`.
const UPTIME_ERROR: Duration = Duration::from_secs(2);

/// The state of the source side of semi-sync, read at some time between `began` and `finished`.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    pub began: Instant,
    pub finished: Instant,
    pub counters: Counters,
    /// Whether the settings make a commit wait without a time limit. See [`Ledger::needs_settings`].
    pub is_strict: Option<bool>,
    /// A value that changes with every commit. See [`Ledger::needs_position`].
    pub position: Option<u64>,
}

/// The server's status variables. The default describes a server without the plugin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub is_on: bool,
    pub no_times: u64,
    pub no_tx: u64,
    pub yes_tx: u64,
    pub clients: u64,
    pub wait_sessions: u64,
}

/// What a new session learns about the server's process.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    pub seen: Instant,
    pub uptime: Duration,
    pub connection_id: u32,
}

/// Bytes from the server that a client is waiting for.
#[derive(Debug, Clone, Copy)]
pub struct Answer {
    /// No request that these bytes may answer was sent earlier.
    pub first_asked: Instant,
    /// When the client first sent bytes after it had received some.
    pub asked: Instant,
    pub arrived: Instant,
    pub mode: Verify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    Wait,
    /// No reading can prove anything about the answer any more.
    Close,
}

/// A commit may have succeeded without an acknowledgement before `noticed`.
#[derive(Debug, Clone, Copy)]
struct Doubt {
    noticed: Instant,
    yes_tx: u64,
    /// The server has counted a release. Later answers then wait too, because a repeated statement that finds its work
    /// done succeeds without a commit.
    is_release: bool,
}

/// Whether the nodes may have recorded the server as protected, whatever they last told this proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Protection {
    #[default]
    NotSeen,
    Seen,
    /// It was switched off by this time, and the nodes have yet to confirm that they know.
    Ended(Instant),
}

/// Deliberate bugs, each of which a test must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    EarlierReadingCounts,
    ReleaseIgnored,
    FallbackIgnored,
    ResetIgnored,
    CommitsWhileOffIgnored,
    DoubtEndsByItself,
    RestartIgnored,
    RetryPassed,
    EarlierCopyCounts,
    RequestsAheadIgnored,
    ExemptionOutlivesProtection,
    ShutdownEndsProtection,
    EarlierConfirmationCounts,
}

/// What the readings of one server have shown.
#[derive(Debug, Default)]
pub struct Ledger {
    run: Option<Run>,
    last: Option<Reading>,
    doubt: Option<Doubt>,
    /// Requests from before this time cannot be verified.
    void_before: Option<Instant>,
    lease_until: Option<Instant>,
    protection: Protection,
    /// For each acker, the time before which it is known to have all commits.
    copies: BTreeMap<Address, Instant>,
    /// Enough ackers have all that an answer from before this time can have shown.
    copied_before: Option<Instant>,
    #[cfg(test)]
    mutant: Option<Mutant>,
}

impl Ledger {
    #[cfg(test)]
    fn is_injected(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    #[cfg(not(test))]
    fn is_injected(&self, _: Mutant) -> bool {
        false
    }

    /// Records a new session. Its readings continue the earlier ones only if the server has not restarted.
    pub fn on_session(&mut self, run: Run) {
        let is_same = self.run.replace(run).is_some_and(|old| {
            let expected = old.uptime + run.seen.duration_since(old.seen);
            run.connection_id > old.connection_id && expected.abs_diff(run.uptime) <= UPTIME_ERROR
        });
        self.lease_until = None;
        if !is_same && !self.is_injected(Mutant::RestartIgnored) {
            let started_by = run.seen.checked_sub(run.uptime.saturating_sub(UPTIME_ERROR));
            (self.last, self.void_before) = (None, self.void_before.max(started_by));
        }
    }

    /// Records that the server is no longer the primary.
    pub fn on_demotion(&mut self, now: Instant) {
        *self = Self { void_before: Some(now), ..Self::default() };
    }

    pub fn on_reading(&mut self, reading: Reading) {
        let Reading { began, finished, counters, is_strict, .. } = reading;
        let last = self.last.replace(reading);
        if last.is_none_or(|last| self.may_have_released(&last, &reading)) {
            let is_release =
                counters.no_tx > last.map_or(0, |last| last.counters.no_tx) || self.has_release();
            self.doubt = Some(Doubt { noticed: finished, yes_tx: counters.yes_tx, is_release });
        } else if self.doubt.is_some_and(|doubt| counters.is_on && counters.yes_tx > doubt.yes_tx)
            || self.is_injected(Mutant::DoubtEndsByItself)
        {
            self.doubt = None;
        }
        // MySQL's shutdown switches the status off and leaves the settings alone.
        let is_weak = is_strict == Some(false)
            || !counters.is_on && (is_strict.is_none() || self.is_injected(Mutant::ShutdownEndsProtection));
        self.protection = match self.protection {
            _ if counters.is_on && !is_weak => Protection::Seen,
            Protection::Seen if is_weak => Protection::Ended(finished),
            unchanged => unchanged,
        };
        let has_advanced = last.is_some_and(|last| counters.yes_tx > last.counters.yes_tx);
        let is_flowing =
            counters.is_on && counters.clients > 0 && (counters.wait_sessions == 0 || has_advanced);
        self.lease_until = (is_flowing && self.doubt.is_none()).then(|| began + LEASE);
    }

    /// Returns whether a commit may have succeeded without an acknowledgement between two readings.
    fn may_have_released(&self, before: &Reading, after: &Reading) -> bool {
        let (old, new) = (before.counters, after.counters);
        // While semi-sync is disabled, the server counts nothing.
        let is_at_rest = after.position.is_some() && after.position == before.position;
        new.no_tx != old.no_tx && !self.is_injected(Mutant::ReleaseIgnored)
            || (new.is_on, new.no_times) != (old.is_on, old.no_times)
                && !self.is_injected(Mutant::FallbackIgnored)
            || new.yes_tx < old.yes_tx && !self.is_injected(Mutant::ResetIgnored)
            || !new.is_on && !is_at_rest && !self.is_injected(Mutant::CommitsWhileOffIgnored)
    }

    /// Records that an acker has all that the server had committed at `began`, and that a commit needs `acks` of them.
    pub fn on_copy(&mut self, acker: &Address, began: Instant, acks: usize) {
        self.copies.insert(acker.clone(), began);
        let holders = |at: &&Instant| self.copies.values().filter(|other| other >= at).count() >= acks;
        self.copied_before = self.copied_before.max(self.copies.values().filter(holders).max().copied());
    }

    /// Records that the server has no GTIDs. Only a later commit can then end a doubt, so new requests must pass.
    pub fn on_lack_of_gtids(&mut self) {
        self.doubt = self.doubt.map(|doubt| Doubt { is_release: false, ..doubt });
    }

    pub fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Returns whether a client could read a commit that no replica has.
    pub fn has_release(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.is_release)
    }

    /// Records that the leader, asked at this time, did not have the server on record as protected.
    pub fn on_confirmation(&mut self, asked: Instant) {
        if let Protection::Ended(ended) = self.protection
            && (asked >= ended || self.is_injected(Mutant::EarlierConfirmationCounts))
        {
            self.protection = Protection::NotSeen;
        }
    }

    /// Returns whether only a confirmation by the leader keeps the nodes' exemption from taking effect.
    pub fn needs_confirmation(&self, duty: Duty) -> bool {
        duty.is_exemption() && matches!(self.protection, Protection::Ended(_))
    }

    pub fn is_exempt(&self, duty: Duty) -> bool {
        duty.is_exemption()
            && (self.protection == Protection::NotSeen
                || self.is_injected(Mutant::ExemptionOutlivesProtection))
    }

    /// Returns whether answers pass without a reading.
    pub fn is_open(&self, duty: Duty) -> bool {
        duty == Duty::NotNeeded && self.is_exempt(duty)
    }

    /// Returns whether a reading with these counters must include the settings.
    ///
    /// MySQL blocks queries of variables for up to a second while it disables semi-sync. So none is read for a
    /// switch-off that the nodes have announced. The leader must still confirm the exemption.
    pub fn needs_settings(&self, duty: Duty, counters: &Counters) -> bool {
        let is_seen = self.protection == Protection::Seen;
        let is_announced = duty.is_exemption() && self.last.is_some_and(|last| last.counters.is_on);
        match duty {
            _ if !counters.is_on => is_seen && !is_announced,
            Duty::Required => false,
            Duty::Suspended => !is_seen,
            Duty::Unknown | Duty::NotNeeded => true,
        }
    }

    /// Returns whether a reading with these counters must include the position.
    pub fn needs_position(&self, duty: Duty, counters: &Counters) -> bool {
        !counters.is_on && !duty.is_exemption()
    }

    pub fn last(&self) -> Option<&Reading> {
        self.last.as_ref()
    }

    pub fn is_void(&self, answer: &Answer) -> bool {
        self.void_before.is_some_and(|before| answer.asked < before)
    }

    pub fn judge(&self, duty: Duty, answer: &Answer) -> Verdict {
        if self.is_open(duty) {
            return Verdict::Pass;
        }
        if self.is_void(answer) {
            return Verdict::Close;
        }
        if self
            .copied_before
            .is_some_and(|at| answer.arrived <= at || self.is_injected(Mutant::EarlierCopyCounts))
        {
            return Verdict::Pass;
        }
        let is_read = self.last.is_some_and(|last| {
            last.began >= answer.arrived || self.is_injected(Mutant::EarlierReadingCounts)
        });
        let lease_until =
            if self.is_exempt(duty) { self.last.map(|last| last.began + LEASE) } else { self.lease_until };
        let is_leased =
            answer.mode == Verify::Lease && lease_until.is_some_and(|until| answer.arrived < until);
        let delay =
            if self.is_injected(Mutant::RequestsAheadIgnored) { Duration::ZERO } else { ANSWER_DELAY };
        let is_clear = self.doubt.is_none_or(|doubt| {
            (answer.first_asked > doubt.noticed || answer.asked > doubt.noticed + delay)
                && (!doubt.is_release || self.is_injected(Mutant::RetryPassed))
        });
        match (is_read || is_leased) && (is_clear || self.is_exempt(duty)) {
            true => Verdict::Pass,
            false => Verdict::Wait,
        }
    }
}
