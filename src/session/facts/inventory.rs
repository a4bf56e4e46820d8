//! Parses a server's binlog filters, the start of its binlogs and its scheduled events from the results of an
//! inventory.

use super::parse::PartResults;
use crate::{
    ResultSet, Row,
    dialect::{Part, Profile},
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    inventory::{Binlogs, EventStatus, FiltersAndEvents, OldestBinlog, ScheduledEvent},
};

/// The longest file name or list of filtered databases that is kept.
const FILTER_MAX: usize = 255;

/// The query for [`Part::Events`]. An account sees the events of databases in which it has the privilege
/// EVENT. The join yields one row about the server even if there is no event. `EXECUTE_AT` is shown in the
/// event's own time zone. Only an account with the privilege PROCESS sees the scheduler's thread.
pub const EVENTS: &str = "SELECT UNIX_TIMESTAMP() AS now_s, @@read_only AS read_only, \
    @@event_scheduler AS scheduler, EVENT_SCHEMA AS db, EVENT_NAME AS name, DEFINER AS definer, STATUS AS status, \
    ORIGINATOR=@@server_id AS is_own, CHARACTER_SET_CLIENT AS character_set, COLLATION_CONNECTION AS collation_name, \
    UNIX_TIMESTAMP(LAST_ALTERED) AS altered_at_s, \
    EXECUTE_AT IS NOT NULL AND (EXECUTE_AT>CONVERT_TZ(UTC_TIMESTAMP(),'+00:00',TIME_ZONE)) IS NOT TRUE AS is_due, \
    @@event_scheduler='ON' AND NOT EXISTS(SELECT 1 FROM information_schema.PROCESSLIST WHERE USER='event_scheduler') AS lacks_thread \
    FROM (SELECT 1) AS this_server LEFT JOIN information_schema.EVENTS ON TRUE";

/// Returns `None` if the probe was not an inventory.
pub(super) fn read(
    profile: &Profile,
    results: &PartResults<'_>,
    facts: &ServerFacts,
) -> Option<FiltersAndEvents> {
    let (filters, listed) = (results.get(Part::BinlogFilters), results.get(Part::Events));
    filters.or(listed)?;
    let status = filters.and_then(ResultSet::first);
    let filter = |column: &str| {
        let names = status.as_ref()?.sanitized(column, FILTER_MAX);
        (!names.is_empty()).then(|| format!("{column}={names}"))
    };
    let unlogged: Vec<String> =
        [filter("binlog_do_db"), filter("binlog_ignore_db")].into_iter().flatten().collect();
    let server = listed.and_then(ResultSet::first);
    let read_at_s = server.and_then(|row| row.number("now_s"));
    let is_writable = server.and_then(|row| row.switch("read_only")) == Some(false);
    Some(FiltersAndEvents {
        unlogged: unlogged.join(", "),
        events: listed.map(events).unwrap_or_default(),
        has_dead_scheduler: results.get(Part::MayProcess).is_some() && listed.is_some_and(has_dead_scheduler),
        read_at_s,
        writable_since_s: read_at_s.filter(|_| is_writable),
        binlogs_begin_after: binlogs_begin_after(results),
        started_at_s: facts.started_at_s,
        // A restart continues the last file of the InnoDB-based binlog.
        binlogs: binlogs(results, facts).filter(|_| !profile.has_innodb_binlog).map(Box::new),
    })
}

fn binlogs(results: &PartResults<'_>, facts: &ServerFacts) -> Option<Binlogs> {
    let name =
        |row: &Row<'_>, column| Some(row.sanitized(column, FILTER_MAX)).filter(|name| !name.is_empty());
    let oldest = results.get(Part::Purged).and_then(ResultSet::first).and_then(|first| {
        let (name, writer) = name(&first, "log_name").zip(first.number("server_id"))?;
        Some(OldestBinlog { name, writer, follows: facts.purged.clone() })
    });
    Some(Binlogs {
        read_at_s: results.get(Part::Variables)?.first()?.number("now_s")?,
        newest: name(&results.get(Part::BinlogFilters)?.first()?, "file")?,
        oldest,
    })
}

/// Returns whether a result of [`EVENTS`] is from a writable server whose scheduler is on, but has no thread.
pub fn has_dead_scheduler(result: &ResultSet) -> bool {
    result
        .first()
        .is_some_and(|row| row.switch("lacks_thread") == Some(true) && row.switch("read_only") == Some(false))
}

/// Returns the events in a result of [`EVENTS`].
pub fn events(result: &ResultSet) -> Vec<ScheduledEvent> {
    result.rows().filter_map(|row| event(&row)).collect()
}

/// Reads a row with the column names of [`EVENTS`].
fn event(row: &Row<'_>) -> Option<ScheduledEvent> {
    let text = |name: &str| row.get(name).map(str::to_owned);
    let status = match row.get("status")? {
        "ENABLED" if row.get("scheduler") == Some("ON") => EventStatus::Running,
        "ENABLED" => EventStatus::SchedulerOff,
        "DISABLED" => EventStatus::Disabled,
        _ if row.switch("is_own") == Some(true) => EventStatus::StoppedHere,
        _ => EventStatus::Replicated,
    };
    Some(ScheduledEvent {
        database: text("db")?,
        name: text("name")?,
        definer: text("definer")?,
        status,
        character_set: text("character_set").unwrap_or_default(),
        collation: text("collation_name").unwrap_or_default(),
        // An event without a date counts as altered just now.
        altered_at_s: row.number("altered_at_s").unwrap_or(u64::MAX),
        is_due: row.switch("is_due") != Some(false),
        read_at_s: Some(row.number("now_s").unwrap_or(0)),
    })
}

/// Returns the position before the first transaction that a MariaDB server ever logged. In a domain in which
/// it has logged nothing, that is its `gtid_slave_pos`.
fn binlogs_begin_after(results: &PartResults<'_>) -> Option<GtidSet> {
    let first_events = results.get(Part::Purged)?;
    let variables = results.get(Part::Variables)?.first()?;
    let domain = |gtid: &str| gtid.trim().split('-').next().map(str::to_owned);
    let logged: Vec<String> = variables.get("gtid_binlog_state")?.split(',').filter_map(domain).collect();
    let applied = variables.get("gtid_replica_pos")?.split(',');
    let unlogged = applied.filter(|gtid| domain(gtid).is_some_and(|domain| !logged.contains(&domain)));
    let position: Vec<String> = unlogged.map(str::to_owned).chain(before_first_gtid(first_events)).collect();
    results.gtids(&position.join(",")).ok().filter(|position| !position.is_empty())
}

/// Returns the GTID before the first one of a binlog that has no predecessor. The event's text is like `BEGIN
/// GTID 0-2-151 cid=7`.
fn before_first_gtid(events: &ResultSet) -> Option<String> {
    let info = |kind: &str| events.rows().find(|row| row.get("event_type") == Some(kind))?.get("info");
    info("Gtid_list").filter(|list| *list == "[]")?;
    let gtid = info("Gtid")?.rsplit_once("GTID ")?.1.split_whitespace().next()?;
    let (origin, sequence) = gtid.rsplit_once('-')?;
    let before = sequence.parse::<u64>().ok()?.checked_sub(1).filter(|before| *before > 0)?;
    Some(format!("{origin}-{before}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An event that a fence has stopped must still count as running, or a switchover would not move it.
    #[test]
    fn a_missing_thread_counts_on_a_writable_server_and_changes_no_events_status() {
        let columns = ["read_only", "lacks_thread", "scheduler", "db", "name", "definer", "status"];
        for (read_only, lacks_thread, is_dead) in [("0", "1", true), ("1", "1", false), ("0", "0", false)] {
            let row = [read_only, lacks_thread, "ON", "app", "tick", "app@%", "ENABLED"];
            let row = row.map(|value| Some(value.to_owned())).to_vec();
            let result = ResultSet::new(columns.map(str::to_owned).to_vec(), vec![row]);
            assert_eq!(has_dead_scheduler(&result), is_dead, "{read_only} {lacks_thread}");
            assert_eq!(events(&result)[0].status, EventStatus::Running);
        }
    }

    #[test]
    fn only_a_first_binlog_that_starts_late_shows_a_restore() {
        for (list, gtid, expected) in [
            ("[]", "BEGIN GTID 0-2-151 cid=7", Some("0-2-150")),
            ("[]", "GTID 3-2-2", Some("3-2-1")),
            ("[]", "GTID 0-2-1", None),
            ("[0-1-100]", "GTID 0-2-101", None),
        ] {
            let rows =
                [["Gtid_list", list], ["Gtid", gtid]].map(|row| row.map(|v| Some(v.to_owned())).into());
            let events = ResultSet::new(vec!["Event_type".into(), "Info".into()], rows.into());
            assert_eq!(before_first_gtid(&events).as_deref(), expected, "{list} {gtid}");
        }
    }
}
