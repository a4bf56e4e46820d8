//! Reads what a former primary has beyond the present one, to know whether a rewind must succeed.

use super::observe::{cell, is_subset};
use crate::sql::{Db, NamedRow};
use anyhow::Result;

/// A crash and a reboot each begin a binlog after the one with the extra transactions.
const LAST_BINLOGS: usize = 3;
/// More events than this may exceed the limits of a rewind.
const BYTES_MAX: u64 = 8_000_000;

/// Returns whether the server's binlog has only a few row events from the first GTID that `of_primary` lacks.
pub(super) async fn is_only_rows(db: &mut Db, of_primary: &str) -> Result<bool> {
    let files = db.column("SHOW BINARY LOGS").await?;
    let mut events = Vec::new();
    for file in &files[files.len().saturating_sub(LAST_BINLOGS)..] {
        events.extend(db.named_rows(&format!("SHOW BINLOG EVENTS IN '{file}'")).await?);
    }
    let is_shared = |event: &NamedRow| gtid(event).map(|gtid| is_subset(&gtid, of_primary));
    let Some(first) = events.iter().position(|event| is_shared(event) == Some(false)) else {
        return Ok(false);
    };
    let (before, extra) = events.split_at(first);
    let offset = |event, column| cell(event, column).parse::<u64>().unwrap_or(0);
    let bytes: u64 = extra.iter().map(|it| offset(it, "End_log_pos").saturating_sub(offset(it, "Pos"))).sum();
    Ok(before.iter().any(|event| is_shared(event).is_some())
        && bytes <= BYTES_MAX
        && extra.iter().all(is_undoable))
}

fn gtid(event: &NamedRow) -> Option<String> {
    let info = (cell(event, "Event_type") == "Gtid").then(|| cell(event, "Info"))?;
    info.split([' ', '\'']).find(|word| word.contains('-')).map(Into::into)
}

fn is_undoable(event: &NamedRow) -> bool {
    match cell(event, "Event_type").trim_end_matches("_v1") {
        "Query" => cell(event, "Info") == "BEGIN",
        "Gtid" | "Xid" | "Table_map" | "Annotate_rows" | "Write_rows" | "Update_rows" | "Delete_rows" => true,
        "Format_desc" | "Previous_gtids" | "Gtid_list" | "Binlog_checkpoint" | "Rotate" | "Stop" => true,
        _ => false,
    }
}
