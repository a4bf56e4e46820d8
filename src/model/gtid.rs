//! GTID sets of MySQL and MariaDB. Sets of different flavors are never combined.

pub mod history;
pub mod mariadb;
pub mod mysql;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::{mariadb::MariaDbGtids, mysql::MySqlGtids};
use super::server::Flavor;

/// A set of transactions, in the GTID format of one flavor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GtidSet {
    /// `uuid[:tag]:interval...`
    MySql(MySqlGtids),
    /// The last sequence number per (domain, server_id).
    MariaDb(MariaDbGtids),
}

/// The reason why a text is not a valid GTID set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a {flavor} GTID set: {why}")]
pub struct GtidError {
    /// The flavor whose format was expected.
    pub flavor: Flavor,
    /// The offending part, cut to a readable length.
    pub text: String,
    pub why: String,
}

impl GtidSet {
    pub fn empty(flavor: Flavor) -> Self {
        match flavor {
            Flavor::MySql => Self::MySql(MySqlGtids::default()),
            Flavor::MariaDb => Self::MariaDb(MariaDbGtids::default()),
        }
    }

    /// Parses a GTID set in the format that servers of `flavor` print.
    pub fn parse(flavor: Flavor, text: &str) -> Result<Self, GtidError> {
        Ok(match flavor {
            Flavor::MySql => Self::MySql(text.parse()?),
            Flavor::MariaDb => Self::MariaDb(text.parse()?),
        })
    }

    pub fn flavor(&self) -> Flavor {
        match self {
            Self::MySql(_) => Flavor::MySql,
            Self::MariaDb(_) => Flavor::MariaDb,
        }
    }

    pub fn is_empty(&self) -> bool {
        match self {
            Self::MySql(set) => set.is_empty(),
            Self::MariaDb(set) => set.is_empty(),
        }
    }

    /// Returns whether every transaction of `other` is in `self`. Sets of different flavors have no
    /// transactions in common.
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::MySql(a), Self::MySql(b)) => a.contains(b),
            (Self::MariaDb(a), Self::MariaDb(b)) => a.contains(b),
            _ => other.is_empty(),
        }
    }

    /// Returns the transactions that are in `self` but not in `other`.
    pub fn subtract(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::MySql(a), Self::MySql(b)) => Self::MySql(a.subtract(b)),
            (Self::MariaDb(a), Self::MariaDb(b)) => Self::MariaDb(a.subtract(b)),
            _ => self.clone(),
        }
    }

    /// Adds every transaction of `other`. A set of the other flavor is ignored.
    pub fn merge(&mut self, other: &Self) {
        match (self, other) {
            (Self::MySql(a), Self::MySql(b)) => a.merge(b),
            (Self::MariaDb(a), Self::MariaDb(b)) => a.merge(b),
            _ => {}
        }
    }

    /// Returns how many transactions of `other` are missing from `self`. For MariaDB this is an upper bound,
    /// because sequence numbers may have gaps.
    pub fn count_missing(&self, other: &Self) -> u64 {
        match (self, other) {
            (Self::MySql(a), Self::MySql(b)) => b.subtract(a).count(),
            (Self::MariaDb(a), Self::MariaDb(b)) => a.count_missing(b),
            _ => u64::from(!other.is_empty()),
        }
    }

    /// Returns the transactions that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::MySql(a), Self::MySql(b)) => Self::MySql(a.subtract(&a.subtract(b))),
            (Self::MariaDb(a), Self::MariaDb(b)) => Self::MariaDb(a.intersection(b)),
            _ => Self::empty(self.flavor()),
        }
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MySql(set) => set.fmt(f),
            Self::MariaDb(set) => set.fmt(f),
        }
    }
}

impl GtidSet {
    /// Returns the transactions that originated on the given server, by `server_uuid` (MySQL) or `server_id`
    /// (MariaDB).
    pub fn written_by(&self, identity: &super::server::Identity) -> Self {
        match self {
            Self::MySql(set) => match &identity.server_uuid {
                Some(uuid) => Self::MySql(set.written_by(uuid)),
                None => Self::empty(Flavor::MySql),
            },
            Self::MariaDb(set) => Self::MariaDb(set.written_by(identity.server_id)),
        }
    }

    /// Returns the transactions whose origin has also written some of `other`.
    pub fn of_origins_in(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::MySql(set), Self::MySql(other)) => Self::MySql(set.of_sources_in(other)),
            (Self::MariaDb(set), Self::MariaDb(other)) => Self::MariaDb(set.restricted_to_pairs_of(other)),
            _ => Self::empty(self.flavor()),
        }
    }

    /// Returns the transactions that originated on this server and that `source` has, but that are missing
    /// from `self`, the server's own set.
    ///
    /// Replication never restores them: a receiver discards events that carry its own `server_id`, yet
    /// advances its position past them (measured on MySQL 9.7 and MariaDB 10.11). On MariaDB, a set without
    /// any entry for this server in a domain may come from a restore, so the missing entry counts only if its
    /// sequence number is beyond the server's position in that domain.
    pub fn missing_own_writes(&self, identity: &super::server::Identity, source: &Self) -> Self {
        let missing = source.written_by(identity).subtract(self);
        match (missing, self) {
            (Self::MariaDb(missing), Self::MariaDb(all)) => {
                let mut lost = missing.restricted_to_pairs_of(all);
                lost.merge(&missing.ahead_of(all));
                Self::MariaDb(lost)
            }
            (missing, _) => missing,
        }
    }

    /// Returns the transactions of `earlier` that this set lacks. A MariaDB set that was restored from a backup
    /// has no entries for earlier writers, so a missing entry counts only if it is beyond the set's position.
    pub fn lost_since(&self, earlier: &Self) -> Self {
        let missing = earlier.subtract(self);
        let mut lost = missing.subtract(&missing.at_or_before(self));
        if let (Self::MariaDb(missing), Self::MariaDb(all)) = (&missing, self) {
            lost.merge(&Self::MariaDb(missing.restricted_to_pairs_of(all)));
        }
        lost
    }

    /// Returns the entries of this set that are at or before `position`. This applies to MariaDB, where
    /// sequence numbers increase within a domain. For MySQL the result is empty, because its sets already
    /// list every transaction.
    pub fn at_or_before(&self, position: &Self) -> Self {
        match (self, position) {
            (Self::MariaDb(set), Self::MariaDb(position)) => Self::MariaDb(set.at_or_before(position)),
            _ => Self::empty(self.flavor()),
        }
    }

    /// Returns the entries whose MariaDB domain also occurs in `other`. For MySQL the result is empty.
    pub fn in_domains_of(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::MariaDb(set), Self::MariaDb(other)) => Self::MariaDb(set.in_domains_of(other)),
            _ => Self::empty(self.flavor()),
        }
    }

    /// Returns the replication position: the newest entry of each domain on MariaDB, and the whole set on
    /// MySQL.
    pub fn position(&self) -> Self {
        match self {
            Self::MySql(set) => Self::MySql(set.clone()),
            Self::MariaDb(set) => Self::MariaDb(set.position()),
        }
    }
}

#[cfg(test)]
mod tests;
