//! What the readings of a semi-sync primary show about commits that clients may have seen without an acknowledgement.
//!
//! Semi-sync fails open: however a commit's wait ends, its client sees success. A `KILL` on MariaDB ends it, and so
//! does a shutdown on either flavour. The server counts such *released* commits, but nobody can read the count after a
//! shutdown.

use serde::{Deserialize, Serialize};

use quorate_model::gtid::GtidSet;

/// The state of semi-sync at the last reading. Of two readings at the same position, the greater one counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastReading {
    /// The primary was writable, and its commits could end without an acknowledgement.
    Weakened,
    #[default]
    Sound,
    /// Commits were waiting for an acknowledgement.
    Waiting,
    /// They were waiting, and the primary has since ended without a shutdown.
    Crashed,
}

/// The evidence of one node, of several, or of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    pub epoch: u64,
    pub last: LastReading,
    /// The primary's own transactions at that reading.
    pub written: GtidSet,
    /// Those of them that it had when it may last have released a commit.
    pub released: GtidSet,
}

impl Exposure {
    /// Adds other evidence. The reading with more transactions is the later one.
    pub fn merge(&mut self, other: Self) {
        if other.epoch > self.epoch {
            *self = other;
        } else if other.epoch == self.epoch {
            self.released.merge(&other.released);
            match (self.written.contains(&other.written), other.written.contains(&self.written)) {
                (true, false) => {}
                (false, true) => (self.last, self.written) = (other.last, other.written),
                _ => self.last = self.last.max(other.last),
            }
        }
    }
}

/// Follows one node's readings of a primary.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tracker {
    pub(crate) epoch: u64,
    pub(crate) last: LastReading,
    pub(crate) released: Option<GtidSet>,
    /// Whether the last reading has shown a release. MySQL lists such a commit only after it has counted it.
    pub(crate) has_just_released: bool,
}
