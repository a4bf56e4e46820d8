//! The session lock: a user-level lock that identifies a node's executor session. The server releases it only
//! when the session has really ended. It works without `performance_schema`, for any number of nodes, and for
//! sessions whose client has long disconnected.

use crate::session::{ResultSet, literal};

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

    /// Returns the statement that takes a node's session lock without waiting, or reports the connection that
    /// holds it.
    pub(super) fn acquire_statement(&self, node: u64) -> String {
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
    fn lock_name_has_at_most_64_characters() {
        assert_eq!(SessionLocks::new("demo").name(3), "quorate/exec/demo/3");
        for group in ["x".repeat(200), "ä".repeat(30)] {
            assert!(SessionLocks::new(&group).name(u64::MAX).chars().count() <= 64);
        }
    }
}
