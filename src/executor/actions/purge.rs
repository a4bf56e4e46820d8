//! Deletes old binlogs.

use crate::batch::{StepRun, done};
use quorate_core::step::StepEnd;
use quorate_model::gtid::GtidSet;
use quorate_session::literal;

/// Deletes the binlogs before the file `before`, unless they contain a transaction that a delayed replica has
/// not executed. `delayed` lists the address and the executed set of each.
pub(super) async fn purge(
    run: &mut StepRun<'_>,
    before: &str,
    delayed: &[(String, GtidSet)],
) -> Result<StepEnd, StepEnd> {
    if !delayed.is_empty() {
        let deleted = written_before(run, before).await?;
        for (replica, executed) in delayed {
            let needed = deleted.subtract(executed).subtract(&deleted.at_or_before(executed));
            if !needed.is_empty() {
                return Err(run.refuse(format!(
                    "the delayed replica {replica} has not executed {needed}, which would be \
                     deleted. Name an older binlog with --before"
                )));
            }
        }
    }
    Ok(done(run.change_all(&[format!("PURGE BINARY LOGS TO {}", literal(before))]).await?))
}

/// Returns the transactions that precede a binlog. Its second event lists them, or its third if binlogs are
/// encrypted.
async fn written_before(run: &mut StepRun<'_>, file: &str) -> Result<GtidSet, StepEnd> {
    let sets = run.query(&format!("SHOW BINLOG EVENTS IN {} LIMIT 3", literal(file))).await?;
    let mut events = sets.iter().flat_map(|set| set.rows());
    let list = events.find(|row| matches!(row.get("event_type"), Some("Previous_gtids" | "Gtid_list")));
    let set =
        list.and_then(|row| GtidSet::parse(run.flavor(), row.get("info")?.trim_matches(['[', ']'])).ok());
    set.ok_or_else(|| run.refuse(format!("{file} does not list the transactions that precede it")))
}
