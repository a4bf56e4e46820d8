//! Reads which sessions are committing. The states were measured on MySQL 5.7 and 9.7, and MariaDB 10.11.
//!
//! Sessions behind `FLUSH TABLES WITH READ LOCK`, `BACKUP STAGE` or `LOCK INSTANCE` wait for a metadata lock
//! before their commit begins. So does a fence behind a stalled commit, so such a wait never hides a committing session.

use super::parse::PartResults;
use crate::{
    Row,
    dialect::{Part, Profile},
};
use quorate_model::{
    commits::{CommitQueue, CommittingSession, TransactionSize},
    server::Flavor,
};

const WAITS_FOR_SPACE: &str = "Waiting for someone to free space";

/// The states of a writer behind a lock on the whole server.
const WAITS_FOR_LOCK: [&str; 3] =
    ["Waiting for global read lock", "Waiting for commit lock", "Waiting for backup lock"];

/// The condition for a committing session on MySQL 5.7, which has no state for it. An autocommit statement
/// commits in `query end`, and `COMMIT` never leaves `starting`.
const COMMITS_ON_5_7: &str =
    " OR STATE='query end' AND INFO NOT LIKE 'SELECT%' OR STATE='starting' AND INFO LIKE 'COMMIT%'";

/// InnoDB reports the start of a transaction in the machine's time zone, whatever the session's is.
const TRANSACTIONS: &str = "SELECT trx_mysql_thread_id AS id, trx_rows_modified AS changed, \
    TIMESTAMPDIFF(SECOND, trx_started, CONVERT_TZ(UTC_TIMESTAMP(),'+00:00','SYSTEM')) AS age_s \
    FROM information_schema.INNODB_TRX WHERE trx_rows_modified>0";

const BINLOG_BYTES: &str = "SELECT SUM_NUMBER_OF_BYTES_WRITE AS bytes FROM performance_schema.file_summary_by_event_name \
    WHERE EVENT_NAME='wait/io/file/sql/binlog' AND SUM_NUMBER_OF_BYTES_WRITE>0";

/// Returns the statements that sample the commit queue, with the transactions' sizes if `with_sizes`.
pub(super) fn statements(profile: &Profile, with_sizes: bool) -> Vec<(Part, String)> {
    // MySQL copies the other table to disk, which fails when that is full and a hundred sessions wait.
    let needs_no_disk =
        profile.flavor == Flavor::MySql && profile.performance_schema && profile.version.at_least((8, 0, 22));
    let table =
        if needs_no_disk { "performance_schema.processlist" } else { "information_schema.PROCESSLIST" };
    // `Waiting for binlog lock` is the state behind Percona Server's LOCK BINLOG FOR BACKUP.
    let sessions = format!(
        "SELECT ID AS id, TIME AS time_s, STATE AS state, \
         STATE LIKE 'Waiting for semi-sync ACK%' OR STATE='Waiting for binlog lock' AS held_back \
         FROM {table} \
         WHERE COMMAND<>'Daemon' AND (STATE LIKE 'Waiting for semi-sync ACK%' OR STATE IN ('Waiting for binlog lock',\
         'waiting for handler commit','Commit','Writing to binlog','{WAITS_FOR_SPACE}','{}'){})",
        WAITS_FOR_LOCK.join("','"),
        if profile.is_before_mysql_8() { COMMITS_ON_5_7 } else { "" }
    );
    let mut all = vec![(Part::Commits, sessions)];
    all.extend(with_sizes.then(|| (Part::Transactions, TRANSACTIONS.to_owned())));
    let counts_bytes = with_sizes && profile.flavor == Flavor::MySql;
    all.extend(counts_bytes.then(|| (Part::BinlogBytes, BINLOG_BYTES.to_owned())));
    all.retain(|(part, _)| !profile.skipped.contains(part));
    all
}

/// Returns the sample, or `None` if the reading did not include one.
pub(super) fn read(results: &PartResults<'_>) -> Option<CommitQueue> {
    let listed = results.get(Part::Commits)?;
    let is_held_back = |row: &Row<'_>| row.switch("held_back") == Some(true);
    let size_of = |id: u64| {
        let row = results.get(Part::Transactions)?.rows().find(|row| row.number("id") == Some(id))?;
        Some(TransactionSize { rows: row.number("changed")?, age_s: row.number("age_s").unwrap_or(0) })
    };
    let session = |row: Row<'_>| {
        let id = row.number("id")?;
        Some(CommittingSession {
            id,
            statement_s: row.number("time_s").unwrap_or(0),
            waits_for_space: row.get("state") == Some(WAITS_FOR_SPACE),
            transaction: size_of(id),
        })
    };
    let is_locked_out = |row: &Row<'_>| row.get("state").is_some_and(|state| WAITS_FOR_LOCK.contains(&state));
    let sessions: Vec<_> =
        listed.rows().filter(|row| !is_held_back(row) && !is_locked_out(row)).filter_map(session).collect();
    Some(CommitQueue {
        is_held_back: listed
            .rows()
            .any(|row| is_held_back(&row) || sessions.is_empty() && is_locked_out(&row)),
        sessions,
        has_sizes: results.get(Part::Transactions).is_some(),
        binlog_bytes: results.get(Part::BinlogBytes).and_then(|set| set.first()?.number("bytes")),
    })
}
