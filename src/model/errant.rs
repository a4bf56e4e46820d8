//! What a replica's binlogs show about its errant transactions.

use serde::{Deserialize, Serialize};

use super::gtid::GtidSet;

/// What a transaction changes, least serious first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Nothing that lasts: it is empty, or a statement such as `FLUSH`. Any server can repeat it.
    Nothing,
    /// Accounts or privileges. It fails on a server that has run the same statement, so replicas skip it. They also skip
    /// the emptying of a MEMORY table by a restart.
    Accounts,
    /// Rows or tables, or anything that is not known to be one of the others.
    Data,
}

/// One transaction that has been read from a binlog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExaminedTransaction {
    pub gtid: GtidSet,
    /// On MariaDB, the GTID of the same domain that precedes it in the binlog, if there is one.
    pub after: GtidSet,
    pub effect: Effect,
}

/// The result of reading selected transactions. The reading ends with the first one that changes data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Examination {
    /// The transactions in the order of the binlogs.
    pub transactions: Vec<ExaminedTransaction>,
    /// The selected transactions that are known to be in no binlog.
    pub missing: GtidSet,
}

/// Consecutive harmless transactions of one domain in a MariaDB binlog. A replica whose position is `after` misses
/// nothing else if it continues from `last`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HarmlessRun {
    /// The GTID before the first of them. It is empty if the domain begins with them.
    pub after: GtidSet,
    pub last: GtidSet,
}

impl HarmlessRun {
    /// Moves a position past the run, if it stands directly before it.
    pub fn skip(&self, position: &mut GtidSet) {
        if position.in_domains_of(&self.last) == self.after {
            *position = position.subtract(&self.after);
            position.merge(&self.last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Flavor;

    #[test]
    fn only_a_position_directly_before_a_run_moves_past_it() {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        for (position, after, last, expected) in [
            ("0-1-50", "", "2-2-3", "0-1-50,2-2-3"),
            ("0-1-50,5-1-9", "0-1-50", "0-2-52", "0-2-52,5-1-9"),
            ("0-1-49", "0-1-50", "0-2-52", "0-1-49"),
            // Without `gtid_strict_mode`, a lower number can come later in the binlog.
            ("0-1-51", "0-1-50", "0-2-52", "0-1-51"),
            ("0-1-50", "", "0-2-51", "0-1-50"),
        ] {
            let mut moved = set(position);
            HarmlessRun { after: set(after), last: set(last) }.skip(&mut moved);
            assert_eq!(moved, set(expected), "{position}");
        }
    }
}
