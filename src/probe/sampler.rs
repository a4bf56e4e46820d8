//! Decides when a probe also samples the server's commit queue.
//!
//! Scanning the process list is too expensive for every probe of a busy primary. It is also needless there: a
//! GTID position that moves proves that commits complete.

use quorate_model::gtid::GtidSet;
use quorate_session::{Reading, Scope};

/// The number of probes that sample after the position stopped advancing. The second one covers MariaDB,
/// whose position moves once more when a commit begins to hang.
const SAMPLES: u8 = 2;
/// Probes between two readings of the transactions' sizes. InnoDB only refreshes that list after 100 ms
/// without a reader.
const SIZES_EVERY: u8 = 4;

/// What the previous probes of one server showed.
#[derive(Debug, Default)]
pub struct CommitSampler {
    executed: Option<GtidSet>,
    samples_left: u8,
    /// Consecutive samples that showed a committing session.
    samples_with_commits: u8,
}

impl CommitSampler {
    /// Returns what the next probe reads.
    pub fn scope(&self, inventory: bool) -> Scope {
        let commits = self.samples_left > 0;
        let transaction_sizes = commits && self.samples_with_commits % SIZES_EVERY == 2;
        Scope { inventory, commits, transaction_sizes }
    }

    /// Records a finished probe.
    pub fn record(&mut self, reading: &Reading) {
        let facts = &reading.facts;
        if facts.read_only || !facts.gtid_on || !facts.log_bin {
            return *self = Self::default();
        }
        if self.executed.as_ref() == Some(&facts.executed) {
            self.samples_left = SAMPLES;
        } else {
            self.samples_left = self.samples_left.saturating_sub(1);
            self.executed = Some(facts.executed.clone());
        }
        let is_committing = reading.commits.as_ref().is_some_and(|queue| !queue.sessions.is_empty());
        self.samples_with_commits = if is_committing { self.samples_with_commits.wrapping_add(1) } else { 0 };
    }
}
