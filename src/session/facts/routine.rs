//! Reads a server's binlog filters and scheduled events from the answers of an inventory.

use super::parse::Answers;
use crate::{
    model::routine::{Routine, ScheduledEvent},
    session::{ResultSet, Row, dialect::Part},
};

/// Longest list of filtered databases that is kept.
const FILTER_MAX: usize = 255;

/// The query for [`Part::Events`]. An account sees the events of databases in which it has the privilege EVENT.
pub(crate) const EVENTS: &str = "SELECT EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer \
    FROM information_schema.EVENTS WHERE STATUS='ENABLED' AND @@event_scheduler='ON'";

/// Returns `None` for a probe that is no inventory.
pub(super) fn read(answers: &Answers<'_>) -> Option<Routine> {
    let (filters, events) = (answers.of(Part::BinlogFilters), answers.of(Part::Events));
    filters.or(events)?;
    let status = filters.and_then(ResultSet::first);
    let filter = |column: &str| {
        let names = status.as_ref()?.words(column, FILTER_MAX);
        (!names.is_empty()).then(|| format!("{column}={names}"))
    };
    let unlogged: Vec<String> =
        [filter("binlog_do_db"), filter("binlog_ignore_db")].into_iter().flatten().collect();
    let event = |row: Row<'_>| {
        let text = |name: &str| row.get(name).map(str::to_owned);
        Some(ScheduledEvent { database: text("db")?, name: text("name")?, definer: text("definer")? })
    };
    let events = events.map(|set| set.rows().filter_map(event).collect()).unwrap_or_default();
    Some(Routine { unlogged: unlogged.join(", "), events })
}
