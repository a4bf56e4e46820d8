//! Recognizes the sessions that only read. They do not delay `read_only`, and hold no row lock that would block the
//! applier of a former primary. (Measured on MySQL 9.7 and MariaDB 10.11.)
//!
//! InnoDB shows what a transaction has changed and locked. That does not cover a running statement, which may write to
//! another engine or may not have reached its first row. A writer that is taken for a reader only makes the switchover
//! time out and roll back.

use std::collections::BTreeSet;

use super::Client;
use crate::batch::StepRun;
use quorate_model::server::Flavor;
use quorate_session::Row;

/// The sessions with a metadata lock for which `read_only` waits. The query's own session always holds some metadata
/// lock, so an empty result means that the server does not record them.
const WRITING_SESSIONS: &str = "SELECT t.PROCESSLIST_ID AS id FROM performance_schema.metadata_locks m \
    JOIN performance_schema.threads t ON t.THREAD_ID=m.OWNER_THREAD_ID WHERE t.PROCESSLIST_ID=CONNECTION_ID() \
    OR m.OBJECT_TYPE IN ('GLOBAL','COMMIT') AND m.LOCK_TYPE='INTENTION_EXCLUSIVE'";

const QUERY_KEYWORDS: [&str; 4] = ["SELECT", "WITH", "SHOW", "CHECKSUM"];

/// What the list of sessions shows about one session's writes.
pub(super) struct Usage {
    /// Whether its transaction may have changed or locked anything in InnoDB.
    may_hold_rows: bool,
    /// Whether InnoDB reports its statement as a read without locks, or else the statement's first keyword is a query's.
    /// This counts only on a server that shows no metadata locks.
    runs_query: bool,
}

impl Usage {
    pub(super) fn from_row(row: &Row<'_>) -> Self {
        Self {
            may_hold_rows: row.get("transaction_id").is_some()
                && row.number::<u64>("changes_and_locks") != Some(0),
            runs_query: row.switch("non_locking") == Some(true) || row.get("statement").is_some_and(is_query),
        }
    }
}

/// Removes the sessions that only read from `clients`.
pub(super) async fn remove(run: &mut StepRun<'_>, clients: &mut Vec<Client>) {
    let is_in_doubt = |client: &Client| !client.usage.may_hold_rows && !client.is_idle();
    let writing = match run.flavor() == Flavor::MySql && clients.iter().any(is_in_doubt) {
        true => writing_sessions(run).await,
        false => None,
    };
    clients.retain(|client| match &writing {
        _ if !is_in_doubt(client) => client.usage.may_hold_rows,
        Some(writing) => writing.contains(&client.id),
        None => !client.usage.runs_query,
    });
}

/// Returns the result of [`WRITING_SESSIONS`], or `None` if the server does not show its metadata locks.
async fn writing_sessions(run: &mut StepRun<'_>) -> Option<BTreeSet<u64>> {
    let sets = run.query(WRITING_SESSIONS).await.ok()?;
    let ids: BTreeSet<u64> = sets.first()?.rows().filter_map(|row| row.number("id")).collect();
    (!ids.is_empty()).then_some(ids)
}

/// Returns whether the first keyword after any comments and parentheses is a query's, and there is no `FOR UPDATE`.
fn is_query(mut statement: &str) -> bool {
    loop {
        statement = statement.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
        let starts_with_any = |starts: [&str; 2]| starts.iter().any(|start| statement.starts_with(start));
        let comment_end = match () {
            // The server executes these comments.
            () if starts_with_any(["/*!", "/*M!"]) => return false,
            () if statement.starts_with("/*") => "*/",
            () if starts_with_any(["--", "#"]) => "\n",
            () => break,
        };
        statement = statement.split_once(comment_end).map_or("", |(_, rest)| rest);
    }
    let keyword = statement.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    // InnoDB releases the lock on a row that was found by its key, but the statement still delays `read_only`.
    let words: Vec<String> = statement.split_whitespace().map(str::to_ascii_uppercase).collect();
    let is_for_update = words.windows(2).any(|pair| pair == ["FOR", "UPDATE"]);
    QUERY_KEYWORDS.iter().any(|it| keyword.eq_ignore_ascii_case(it)) && !is_for_update
}
