//! Proves from the server's own statement counters that stored programs have left no state in a session.
//!
//! The counters `Com_*` include the statements that procedures, functions and triggers run, also if they fail. Each
//! kind of statement must be known to leave nothing behind, or be accounted for by the client's text.

use std::{collections::HashMap, ops::AddAssign, time::Duration};

use super::{Reason, snapshot::Row};

/// Reads the session's counters. `SHOW` needs no privilege, and works without `performance_schema`.
pub const QUERY: &str = "SHOW SESSION STATUS WHERE Value <> '0' AND (LEFT(Variable_name, 4) = 'Com_' \
                         OR Variable_name IN ('Questions', 'Uptime_since_flush_status'))";

/// The first words of the statements whose state is read in another way, or that have none.
const HARMLESS: &str = "admin alter analyze begin call check checksum commit create delete do drop empty explain get \
                        grant help insert kill load optimize release rename repair replace resignal revoke rollback \
                        savepoint select show signal stmt truncate unlock update xa";

/// The numbers of statements that the proxy has seen succeed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub(super) requests: u64,
    pub(super) sets: u64,
    pub(super) created_tables: u64,
    pub(super) savepoints: u64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.sets += other.sets;
        self.created_tables += other.created_tables;
        self.savepoints += other.savepoints;
    }
}

/// The result of [`QUERY`].
#[derive(Debug, Default)]
pub struct Counters(HashMap<String, u64>);

impl Counters {
    pub fn parse(rows: &[Row]) -> Self {
        let pair = |row: &Row| Some((row.first()?.clone()?, row.get(1)?.as_ref()?.parse().ok()?));
        Self(rows.iter().filter_map(pair).collect())
    }

    fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub(super) fn sets(&self) -> u64 {
        self.get("Com_set_option")
    }

    /// Returns whether `FLUSH STATUS` has run within this time. On MySQL it resets the counters of all sessions.
    pub(super) fn was_flushed_within(&self, time: Duration) -> bool {
        self.get("Uptime_since_flush_status") + 1 < time.as_secs()
    }

    /// Returns the state that statements other than the `seen` ones may have left.
    pub(super) fn check(&self, seen: Counts, autocommit: bool) -> Result<(), Reason> {
        let has_hidden_table = self.get("Com_create_temporary_table") > 0
            || self.get("Com_create_table") + self.get("Com_create_sequence") != seen.created_tables;
        let is_harmless = |kind: &str| {
            // Stored programs cannot lock tables, and the role and the schema are read.
            matches!(
                kind,
                "set_option"
                    | "set_role"
                    | "set_password"
                    | "change_db"
                    | "lock_tables"
                    | "execute_immediate"
            ) || HARMLESS.split(' ').any(|word| kind.split('_').next() == Some(word))
        };
        let findings = [
            (self.get("Questions") <= seen.requests, Reason::StoredPrograms),
            (has_hidden_table, Reason::TemporaryTables),
            (self.get("Com_prepare_sql") > 0, Reason::PreparedStatements),
            // A savepoint does not always show as an open transaction.
            (!autocommit && self.get("Com_savepoint") != seen.savepoints, Reason::Transaction),
            (self.sets() != seen.sets, Reason::UnknownState),
            (
                !self.0.keys().filter_map(|name| name.strip_prefix("Com_")).all(is_harmless),
                Reason::UnknownState,
            ),
        ];
        findings.into_iter().find(|(is_found, _)| *is_found).map_or(Ok(()), |(_, reason)| Err(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_statement_must_be_harmless_or_seen() {
        let check = |name: &str, count| {
            let all = [("Questions", 9), ("Com_set_option", 2), (name, count)];
            let seen = Counts { requests: 5, sets: 2, ..Counts::default() };
            Counters(all.map(|(name, count)| (name.to_owned(), count)).into()).check(seen, true)
        };
        assert_eq!(check("Com_insert_select", 70), Ok(()));
        assert_eq!(check("Com_set_option", 3), Err(Reason::UnknownState));
        assert_eq!(check("Com_create_table", 1), Err(Reason::TemporaryTables));
        assert_eq!(check("Com_future_feature", 1), Err(Reason::UnknownState));
        assert_eq!(check("Questions", 2), Err(Reason::StoredPrograms));
    }
}
