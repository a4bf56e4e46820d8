//! Measures which transactions of a MariaDB primary can have been confirmed to a client.
//!
//! A commit that waits for its acknowledgement is in the binlog, but not in the storage engine. Whatever ends the wait, such as
//! `KILL QUERY`, commits it there and moves `Binlog_snapshot_position` past it. So do the kills of a fence, which therefore
//! notes that position first. Without the measurement a fence still succeeds, and the data loss is unknown.

use super::sessions;
use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::{gtid::GtidSet, server::Flavor};

const FORGET: &str = "SELECT NULL INTO @quorate_file";
const NOTE: &str = "SELECT MAX(IF(VARIABLE_NAME='BINLOG_SNAPSHOT_FILE',VARIABLE_VALUE,NULL)), \
    MAX(IF(VARIABLE_NAME='BINLOG_SNAPSHOT_POSITION',VARIABLE_VALUE,NULL)) INTO @quorate_file, @quorate_offset \
    FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME LIKE 'BINLOG_SNAPSHOT%'";

/// Kills the clients, of which the last may be the one that waits, and returns their number. The position is noted in the
/// round trip that kills the last, when no other client is left to receive a success.
pub(super) async fn note_and_kill(run: &mut StepRun<'_>, clients: &[u64]) -> Result<u32, StepEnd> {
    let (others, last) = clients.split_at(clients.len().saturating_sub(1));
    let killed = sessions::kill(run, others).await?.count;
    let kill = last.iter().map(|id| sessions::kill_connection(*id));
    let batch: Vec<String> = [FORGET, NOTE].map(String::from).into_iter().chain(kill).collect();
    match run.change(&batch).await {
        Ok(_) => Ok(killed + u32::from(!last.is_empty())),
        Err(BatchError::Statement(..)) => Ok(killed + sessions::kill(run, last).await?.count),
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Returns the GTID position that [`note_and_kill`] has found. The server reads its binlog for that, so this comes last.
pub(super) async fn read(run: &mut StepRun<'_>) -> Option<GtidSet> {
    let limit_s = (run.time_left() / 2).as_secs_f64().max(0.001);
    let sql = format!(
        "SET STATEMENT max_statement_time={limit_s:.3} FOR SELECT BINLOG_GTID_POS(@quorate_file, @quorate_offset) AS committed"
    );
    let results = run.query(&sql).await.ok()?;
    let committed = GtidSet::parse(Flavor::MariaDb, results.first()?.first()?.get("committed")?).ok()?;
    run.note(format!("it had committed up to {committed}"));
    Some(committed)
}
