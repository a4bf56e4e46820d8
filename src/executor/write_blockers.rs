//! Checks, without writing, whether writes would block if a read-only server were made writable now. This
//! reveals a lock held by a backup, a long ALTER or an operator before a promotion depends on the server.
//!
//! After a promotion, Quorate verifies the new primary with a test write to `quorate.verified_write`. A
//! `SELECT ... LIMIT 0 FOR UPDATE` on that table takes the same table and global locks as the write, but
//! locks no row. An error about `read_only` comes only after those locks were granted. In its last stage a
//! MariaDB backup blocks only commits, so on MariaDB the check also prepares an empty XA transaction, which
//! waits for the same lock, and rolls it back.
//!
//! The check is appended to the query for the facts, so it needs no extra round trip. If it fails, the facts
//! that were already read are kept. (Measured on MySQL 9.7 and MariaDB 10.11. Neither writes anything to the
//! binlog.)

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_model::server::Flavor;
use quorate_session::{BatchResult, ResultSet};

/// How long MySQL waits for a lock before it aborts the read. MariaDB does not need to wait at all.
const LOCK_WAIT_MS: u64 = 20;
/// The column of the check's first result set. Its value says whether clients' transactions would be
/// read-only.
const FIRST_COLUMN: &str = "quorate_opening";
/// Lock wait timeout exceeded; maximum execution time exceeded (MySQL, MariaDB).
const LOCK_ERRORS: [u16; 3] = [1205, 3024, 1969];

/// The reason that is reported for any of `LOCK_ERRORS`.
const LOCKED: &str =
    "writes would wait for a lock (a backup, FLUSH TABLES WITH READ LOCK, LOCK TABLES or a running ALTER)";

/// A counter that makes each XA id unique, because a transaction whose session was killed keeps its id.
static XA_COUNTER: AtomicU32 = AtomicU32::new(0);

/// Returns the SQL of the check, to be appended to the query for the facts.
pub(super) fn query(flavor: Flavor) -> String {
    let read = "1 FROM quorate.verified_write LIMIT 0 FOR UPDATE";
    match flavor {
        // On MySQL, `make_writable` also switches `transaction_read_only` off, so it is no obstacle.
        Flavor::MySql => {
            format!("SELECT 0 AS {FIRST_COLUMN}; SELECT /*+ MAX_EXECUTION_TIME({LOCK_WAIT_MS}) */ {read}")
        }
        Flavor::MariaDb => {
            let xid =
                format!("'quorate/{}/{}'", std::process::id(), XA_COUNTER.fetch_add(1, Ordering::Relaxed));
            format!(
                "SELECT @@GLOBAL.tx_read_only AS {FIRST_COLUMN}; XA START {xid}; XA END {xid}; \
                 SET STATEMENT lock_wait_timeout=0 FOR XA PREPARE {xid}; XA ROLLBACK {xid}; \
                 SET STATEMENT lock_wait_timeout=0 FOR SELECT {read}"
            )
        }
    }
}

/// Removes the check's results from `response`, and returns why writes would block or fail. Other errors,
/// such as a missing table or grant, do not affect clients and are ignored.
pub(super) fn take_result(response: &mut BatchResult) -> Option<String> {
    let first_column = |set: &ResultSet| set.first().and_then(|row| row.switch(FIRST_COLUMN));
    let at = response.sets.iter().rposition(|set| first_column(set).is_some())?;
    let transactions_read_only = first_column(&response.sets[at]) == Some(true);
    response.sets.truncate(at);
    let error = response.error.take();
    let locked = error.filter(|error| error.code().is_some_and(|code| LOCK_ERRORS.contains(&code)));
    if let Some(error) = locked {
        tracing::debug!(%error, "a lock would block writes on the server");
        return Some(LOCKED.to_owned());
    }
    transactions_read_only.then(|| {
        "the global tx_read_only is on, which makes clients' transactions read-only. Run SET GLOBAL \
         tx_read_only=OFF"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_session::SessionError;

    fn set(column: &str, value: &str) -> ResultSet {
        ResultSet::new(vec![column.to_owned()], vec![vec![Some(value.to_owned())]])
    }

    /// Returns the response to a batch with `sets` result sets of facts, followed by the check's first result
    /// set if `with_check`, and by the given error code.
    fn answer(sets: usize, with_check: bool, error: Option<u16>) -> BatchResult {
        let mut sets: Vec<ResultSet> = (0..sets).map(|_| set("facts", "1")).collect();
        sets.extend(with_check.then(|| set(FIRST_COLUMN, "0")));
        let error =
            error.map(|code| SessionError::Server { code, state: String::new(), message: "words".into() });
        BatchResult { sets, error }
    }

    #[test]
    fn only_lock_errors_count_as_blocking_writes() {
        // 1290: the server is read-only. 1146: the table does not exist. 1142: a grant is missing.
        for (error, is_blocked) in
            [(None, false), (Some(1290), false), (Some(1146), false), (Some(1142), false)]
                .into_iter()
                .chain(LOCK_ERRORS.map(|code| (Some(code), true)))
        {
            let mut answer = answer(2, true, error);
            assert_eq!(take_result(&mut answer).is_some(), is_blocked, "{error:?}");
            assert_eq!((answer.sets.len(), answer.error), (2, None), "{error:?}");
        }
    }

    #[test]
    fn global_tx_read_only_is_reported() {
        let mut answer = BatchResult { sets: vec![set("facts", "1"), set(FIRST_COLUMN, "1")], error: None };
        assert!(take_result(&mut answer).is_some_and(|why| why.contains("SET GLOBAL tx_read_only=OFF")));
    }

    /// The error belongs to an earlier statement of the batch.
    #[test]
    fn error_before_the_check_is_kept() {
        let mut answer = answer(1, false, Some(1205));
        assert_eq!(take_result(&mut answer), None);
        assert!(answer.sets.len() == 1 && answer.error.is_some());
    }
}
