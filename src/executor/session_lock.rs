//! The session lock: a user-level lock that identifies a node's executor session. The server releases it only
//! when the session has really ended. It works without `performance_schema`, for any number of nodes, and for
//! sessions whose client has long disconnected.
//!
//! On MySQL 5.7 an idle session can outlive `KILL` until its `wait_timeout`, and keep its locks. This happens
//! when another client connects at that moment, as a node does at once after losing its session. Such a
//! *stuck* session has no connection and runs nothing more: had it just read a batch, the batch would end
//! after its first statement, the identity guard. So on 5.7 a stuck holder counts as gone, and each node has
//! spare locks to take in its place.

use std::ops::Range;

use quorate_session::{Link, ResultSet, literal};

/// The numbers of a node's spare locks.
const SPARES: Range<u8> = 1..4;
/// The `wait_timeout` of executor sessions on MySQL 5.7, which ends stuck ones. It spans several pings.
const WAIT_TIMEOUT_S: u64 = 30;
const STUCK_SESSIONS: &str =
    "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND='Killed' AND INFO IS NULL";

/// The session lock names of one group. A lock name has at most 64 characters (MySQL 8.4 manual, 14.14).
#[derive(Debug, Clone)]
pub(super) struct SessionLocks {
    prefix: String,
}

const GROUP_MAX: usize = 32;

impl SessionLocks {
    pub(super) fn new(group: &str) -> Self {
        let short: String = group.chars().take(GROUP_MAX).collect();
        let prefix = match short.len() == group.len() && group.is_ascii() {
            true => format!("quorate/exec/{group}/"),
            false => format!("quorate/exec/{:08x}/", crc32fast::hash(group.as_bytes())),
        };
        Self { prefix }
    }

    /// Returns the name of a node's session lock.
    pub(super) fn name(&self, node: u64) -> String {
        format!("{}{node}", self.prefix)
    }

    /// Returns the quoted names of a node's session lock and of its spares.
    fn with_spares(&self, node: u64) -> Vec<String> {
        let name = self.name(node);
        let spares = SPARES.map(|spare| literal(&format!("{name}+{spare}")));
        std::iter::once(literal(&name)).chain(spares).collect()
    }

    /// Returns the query for the connections that hold the session locks of `nodes`, in the column `id`.
    pub(super) fn holders_query(&self, nodes: impl Iterator<Item = u64>, is_mysql_5_7: bool) -> String {
        let locks =
            |node| if is_mysql_5_7 { self.with_spares(node) } else { vec![literal(&self.name(node))] };
        let selects: Vec<String> =
            nodes.flat_map(locks).map(|lock| format!("SELECT IS_USED_LOCK({lock}) AS id")).collect();
        let holders = selects.join(" UNION ALL ");
        match is_mysql_5_7 {
            true => {
                format!("SELECT id FROM ({holders}) AS locks WHERE id>0 AND id NOT IN ({STUCK_SESSIONS})")
            }
            false => holders,
        }
    }

    /// Returns the condition that a connection holds a node's session lock.
    pub(super) fn held_by_condition(&self, node: u64, connection: u64) -> String {
        let holders: Vec<String> =
            self.with_spares(node).iter().map(|lock| format!("IS_USED_LOCK({lock})")).collect();
        format!("{connection} IN ({})", holders.join(","))
    }

    /// Returns the statement with which `session` takes a node's session lock without waiting, or reports the
    /// connection that holds it.
    pub(super) fn acquire_statement(&self, node: u64, session: &dyn Link) -> String {
        if session.flavor().is_before_mysql_8(session.version()) {
            let attempts: Vec<String> =
                self.with_spares(node).iter().map(|lock| format!("GET_LOCK({lock},0)")).collect();
            return format!(
                "SELECT IF(holder=0, {}, 0) AS got, holder \
                 FROM (SELECT IFNULL(MAX(id),0) AS holder FROM ({}) AS holders) AS earlier; \
                 SET SESSION wait_timeout={WAIT_TIMEOUT_S}",
                attempts.join(" OR "),
                self.holders_query(std::iter::once(node), true)
            );
        }
        let lock = literal(&self.name(node));
        format!("SELECT GET_LOCK({lock},0) AS got, IFNULL(IS_USED_LOCK({lock}),0) AS holder")
    }
}

/// Returns the connection id of the lock's holder, or `None` if the lock was acquired. The id is 0 if the
/// holder ended at that moment.
pub(super) fn holder(sets: &[ResultSet]) -> Option<u64> {
    let row = sets.first().and_then(ResultSet::first)?;
    match row.switch("got") {
        Some(true) => None,
        _ => row.number("holder"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_locks_and_stuck_sessions_concern_only_mysql_5_7() {
        let query = |is_mysql_5_7| SessionLocks::new("demo").holders_query(std::iter::once(2), is_mysql_5_7);
        assert_eq!(query(false), "SELECT IS_USED_LOCK('quorate/exec/demo/2') AS id");
        for part in ["'quorate/exec/demo/2'", "'quorate/exec/demo/2+3'", STUCK_SESSIONS] {
            assert!(query(true).contains(part), "{part}");
        }
    }

    #[test]
    fn lock_name_has_at_most_64_characters() {
        assert_eq!(SessionLocks::new("demo").name(3), "quorate/exec/demo/3");
        for group in ["x".repeat(200), "ä".repeat(30)] {
            assert!(SessionLocks::new(&group).name(u64::MAX).chars().count() <= 64);
        }
    }
}
