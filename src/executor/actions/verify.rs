//! The test write that verifies a new primary.

use crate::batch::{BatchError, GUARD_ERROR, StepRun, done};
use quorate_core::step::StepEnd;
use quorate_session::{READ_ONLY_IS_OFF, literal};

/// Unknown database; no such table.
const NO_TABLE: [u16; 2] = [1049, 1146];

/// Creates the schema and the table for the test write.
pub(super) const CREATE: [&str; 2] = [
    "CREATE DATABASE IF NOT EXISTS quorate",
    "CREATE TABLE IF NOT EXISTS quorate.verified_write (recovery VARCHAR(128) CHARACTER SET ascii NOT NULL PRIMARY KEY, \
     primary_epoch BIGINT UNSIGNED NOT NULL, node BIGINT UNSIGNED NOT NULL, at TIMESTAMP(6) NOT NULL)",
];

/// The account may not write to that table.
const NOT_ALLOWED: u16 = 1142;
/// Lock wait timeout exceeded.
const LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Writes a row keyed by `recovery`. Administrative accounts can write despite `read_only`, so the read-only
/// settings are checked too. Only both together prove that clients can write. A read-only server gets no row: it has
/// probably restarted, and the row could reuse a GTID that it has lost.
///
/// If the row cannot be written for a reason that does not affect clients, such as a missing grant, the
/// settings alone decide and the note says so. That is better than leaving the cluster without a primary.
pub(super) async fn write(run: &mut StepRun<'_>, recovery: &str, epoch: u64) -> Result<StepEnd, StepEnd> {
    if let Some(obstacle) = run.options.write_obstacle(&run.target().address) {
        return verify_by_settings(run, &obstacle.to_string()).await;
    }
    let guard = writable_guard();
    let insert = [guard, insert_statement(run, recovery, epoch)];
    let code = |failure: &BatchError| match failure {
        BatchError::Statement(_, error) => error.code(),
        BatchError::StepEnded(_) => None,
    };
    let written = match run.change(&insert).await {
        Err(failure) if code(&failure) == Some(NOT_ALLOWED) => {
            return verify_by_settings(run, "GRANT ALL ON quorate.* is missing").await;
        }
        Err(failure) if code(&failure).is_some_and(|code| NO_TABLE.contains(&code)) => {
            match run.change(&CREATE.map(str::to_owned)).await {
                // Clients can write rows: a lock such as FLUSH TABLES WITH READ LOCK would have blocked the
                // first INSERT.
                Err(failure) if code(&failure) == Some(LOCK_WAIT_TIMEOUT) => {
                    return verify_by_settings(
                        run,
                        "the table does not exist, and a backup's lock blocks creating it",
                    )
                    .await;
                }
                Err(failure) => Err(failure),
                Ok(_) => {
                    run.note("created the schema `quorate`");
                    run.change(&insert).await
                }
            }
        }
        other => other,
    };
    match written {
        Ok(facts) if facts.writable() => Ok(done(facts)),
        Ok(_) => Err(run.unknown(
            "the test row was written, but clients cannot write because the server is read-only".to_owned(),
        )),
        Err(failure) if code(&failure) == Some(GUARD_ERROR) => {
            Err(run.refuse("the server is read-only, so no test row was written"))
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Returns the statement that writes the test row.
pub(super) fn insert_statement(run: &StepRun<'_>, recovery: &str, epoch: u64) -> String {
    let node = run.options.node;
    format!(
        "INSERT INTO quorate.verified_write (recovery, primary_epoch, node, at) VALUES ({}, {epoch}, {node}, NOW(6)) \
         ON DUPLICATE KEY UPDATE primary_epoch={epoch}, node={node}, at=NOW(6)",
        literal(recovery)
    )
}

async fn verify_by_settings(run: &mut StepRun<'_>, why: &str) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() {
        return Err(run.refuse(format!("clients cannot write, and the test write failed: {why}")));
    }
    run.note(format!(
        "the server reports that it is writable, but no test row could be written to verify that \
         ({why})"
    ));
    Ok(done(facts))
}

/// Returns a statement that fails on a read-only server.
pub(super) fn writable_guard() -> String {
    format!("SELECT ~0 + IF({READ_ONLY_IS_OFF},0,1) AS quorate_read_only")
}
