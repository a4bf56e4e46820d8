//! Checks a position against MariaDB's GTID states. A parallel applier lets one domain overtake another by any
//! distance, so no number of neighbouring transactions proves that two binlogs have the same order.

use super::{Fingerprint, Found, Mismatch, TransactionId};
use quorate_model::{gtid::GtidSet, server::Flavor};

/// The GTID states of a replica and of its new source.
#[derive(Debug, Clone)]
pub struct GtidStates {
    /// The GTIDs that the replica has applied.
    pub replica: GtidSet,
    /// The source's binlog state before its oldest binlog. A replica that was restored from a backup may not
    /// list these transactions.
    pub oldest: GtidSet,
    /// The source's binlog state where the search began.
    pub at_start: GtidSet,
    /// The source's present binlog state.
    pub now: GtidSet,
    /// What the source has applied, if it still receives from a stream in which domains can overtake each other.
    pub applied_out_of_order: Option<GtidSet>,
}

impl Found {
    /// Checks that the replica has everything before the position, and nothing that comes after it.
    pub fn check_domains(&self, states: &GtidStates) -> Result<(), Mismatch> {
        let mut before = states.at_start.clone();
        for ((domain, writer), sequence) in &self.logged {
            let gtid = GtidSet::parse(Flavor::MariaDb, &format!("{domain}-{writer}-{sequence}"));
            gtid.iter().for_each(|gtid| before.merge(gtid));
        }
        let mut misplaced = beyond(&before.subtract(&states.oldest), &states.replica);
        let applied_later = states.replica.intersection(&states.now).subtract(&before);
        misplaced.merge(&beyond(&applied_later, &self.before_next()));
        let misplaced = self.without_local(misplaced);
        if !misplaced.is_empty() {
            return Err(Mismatch::DomainOrder(misplaced));
        }
        let yet_to_come =
            states.applied_out_of_order.as_ref().map(|applied| beyond(&states.replica, applied));
        match yet_to_come.is_none_or(|set| self.without_local(set).is_empty()) {
            true => Ok(()),
            false => Err(Mismatch::SourceBehind),
        }
    }

    /// Returns the GTID before the one that the source would send first. A source that logs rows leaves out the statements
    /// that have changed none, so the replica may have applied some that are in neither binlog.
    fn before_next(&self) -> GtidSet {
        let text = match self.next {
            Some(Fingerprint { writer, id: TransactionId::Gtid { domain, sequence: next @ 2.. } }) => {
                format!("{domain}-{writer}-{}", next - 1)
            }
            _ => String::new(),
        };
        GtidSet::parse(Flavor::MariaDb, &text).unwrap_or_else(|_| GtidSet::empty(Flavor::MariaDb))
    }

    fn without_local(&self, set: GtidSet) -> GtidSet {
        let GtidSet::MariaDb(set) = set else { return set };
        GtidSet::MariaDb(
            self.local_writers.iter().fold(set, |set, writer| set.subtract(&set.written_by(*writer))),
        )
    }
}

/// Returns the part of `set` that lies beyond the position of `other` in its domain.
fn beyond(set: &GtidSet, other: &GtidSet) -> GtidSet {
    set.subtract(&set.at_or_before(other))
}
