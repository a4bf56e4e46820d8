//! Pseudo-GTID: finds the same event in the binlogs of two servers that share no GTIDs.
//!
//! The primary writes markers, which reach every replica that logs what it applies. A position is a marker
//! plus the number of that primary's transactions after it. A server's own local writes are not counted.
//! After a write by a third server (a new primary before its first marker), the position is unknown.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::follow::Match;
use crate::{
    core::{
        analysis::checks::marker_obstacle,
        step::{Coordinates, MarkerPosition, StepEnd, StepReport},
    },
    executor::batch::{StepRun, done},
    model::{address::Address, facts::ServerFacts, server::Flavor},
    session::{Link, Purpose, ResultSet, Row, literal},
};

/// The number of most recent binlog files that are searched.
const FILES_MAX: usize = 10;
/// The number of events per query.
const EVENTS_PER_PAGE: usize = 5_000;
/// The start of a marker statement.
const DROP: &str = "drop view if exists ";
/// The recognized markers, as a suffix of the schema and a prefix of the view name: Quorate's, orchestrator's
/// automatic ones, and those of the scheduled event that orchestrator documents.
const MARKER_PATTERNS: [(&str, &str); 3] =
    [("quorate.", "mark_"), ("_pseudo_gtid_.", "_asc:"), (".", "_pseudo_gtid_hint__")];

/// Returns the statement for a marker with a valid name. It changes nothing and is logged verbatim in every binlog format.
pub(in crate::executor) fn marker_statement(name: &str) -> Option<String> {
    let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_valid.then(|| format!("DROP VIEW IF EXISTS quorate.`mark_{name}`"))
}

/// Writes a marker on MariaDB. For MySQL, see `executor::write_probe`.
pub(super) async fn write_marker(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() {
        return Err(run.refuse("Pseudo-GTID markers can only be written on a writable primary"));
    }
    let Some(statement) = marker_statement(name) else {
        return Err(
            run.refuse("the name of a Pseudo-GTID marker may only contain letters, digits and underscores")
        );
    };
    Ok(done(run.change_all(&[statement]).await?))
}

/// The state of a scan through binlog events.
#[derive(Default)]
struct Scan {
    /// The last marker, and the number of its writer's transactions after it.
    last: Option<(String, u64)>,
    /// The `server_id` of that marker's writer.
    writer: u32,
    /// The `server_id` of the server whose binlogs are scanned.
    own: u32,
    /// The end position of the last event, if the server reported it.
    end: Option<u64>,
    /// A hash of what those transactions are.
    contents: DefaultHasher,
}

/// The result of scanning one event.
enum ScanResult {
    Continue,
    Found(u64),
}

impl Scan {
    /// Scans one event. `wanted` is a marker and the number of transactions after it.
    fn visit(&mut self, event: &Event, wanted: Option<&(String, u64)>) -> ScanResult {
        let at_goal = |last: &Option<(String, u64)>| wanted.is_some() && last.as_ref() == wanted;
        if event.starts_transaction {
            // The first transaction after the wanted position begins here.
            if at_goal(&self.last) {
                return ScanResult::Found(event.position);
            }
            match &mut self.last {
                Some((_, offset)) if event.server_id == self.writer => *offset += 1,
                _ if event.server_id == self.own => {}
                last => *last = None,
            }
        }
        if event.server_id == self.writer && !event.content.is_empty() {
            event.content.hash(&mut self.contents);
        }
        if let Some(marker) = &event.marker {
            self.contents = DefaultHasher::new();
            (self.last, self.writer) = (Some((marker.clone(), 0)), event.server_id);
        }
        self.end = event.end;
        ScanResult::Continue
    }
}

/// The fields of a binlog event that the scan needs.
struct Event {
    position: u64,
    /// `None` if `End_log_pos` is 0, as it is for most events inside a transaction on MariaDB 11.4 and later.
    end: Option<u64>,
    server_id: u32,
    /// Whether the event starts a transaction.
    starts_transaction: bool,
    marker: Option<String>,
    /// What is the same for this event on every server: a GTID, a statement or the name of a table.
    content: String,
}

impl Event {
    fn read(row: &Row<'_>, flavor: Flavor) -> Option<Self> {
        let (kind, info) = (row.get("event_type")?.to_ascii_lowercase(), row.get("info").unwrap_or_default());
        let content = match (flavor, kind.as_str()) {
            (Flavor::MariaDb, "gtid") => info.split_whitespace().skip_while(|word| *word != "GTID").nth(1),
            (Flavor::MySql, "gtid" | "query") => info.split(" /* xid=").next(),
            (Flavor::MySql, "table_map") => info.split_once('(').map(|(_, table)| table),
            _ => None,
        };
        Some(Self {
            position: row.number("pos")?,
            end: row.number("end_log_pos").filter(|end| *end != 0),
            server_id: row.number("server_id")?,
            starts_transaction: matches!(kind.as_str(), "gtid" | "anonymous_gtid")
                || kind.starts_with("gtid_tagged"),
            marker: (kind == "query").then(|| marker_name(info)).flatten(),
            content: content.unwrap_or_default().to_owned(),
        })
    }
}

/// Returns the name of the marker that `statement` writes, if any. Only patterns with unique names count, or
/// a position could be found after the wrong marker.
fn marker_name(statement: &str) -> Option<String> {
    let statement = match statement.strip_prefix("use ") {
        Some(rest) => rest.split_once("; ")?.1,
        None => statement,
    };
    let (verb, rest) = statement.split_at_checked(DROP.len())?;
    let view = rest.split_whitespace().next().filter(|_| verb.eq_ignore_ascii_case(DROP))?.replace('`', "");
    let (schema, name) = view.split_at(view.find('.')? + 1);
    let is_marker =
        MARKER_PATTERNS.iter().any(|(suffix, prefix)| schema.ends_with(suffix) && name.starts_with(prefix));
    is_marker.then(|| name.to_owned())
}

/// The binlogs of a step's target, or of another server.
struct Binlogs<'r, 'a> {
    run: &'r mut StepRun<'a>,
    other: Option<Box<dyn Link>>,
}

impl Binlogs<'_, '_> {
    async fn query(&mut self, sql: &str) -> Result<Vec<ResultSet>, StepEnd> {
        let Some(other) = &mut self.other else { return self.run.query(sql).await };
        let result = other.run(sql, self.run.time_left()).await;
        result.map_err(|error| self.run.refuse(format!("the source's binlogs cannot be read: {error}")))
    }

    /// Returns the name and the size of each file.
    async fn files(&mut self) -> Result<Vec<Coordinates>, StepEnd> {
        let sets = self.query("SHOW BINARY LOGS").await?;
        let rows = sets.iter().flat_map(|set| set.rows());
        Ok(rows.filter_map(|row| Some((row.get("log_name")?.to_owned(), row.number("file_size")?))).collect())
    }

    /// Returns the server's id, and whether its parallel appliers may log transactions out of order.
    async fn settings(&mut self) -> Result<(u32, bool), StepEnd> {
        let sql = "SHOW GLOBAL VARIABLES WHERE Variable_name='server_id' OR Variable_name LIKE '%parallel_workers' \
                   OR Variable_name LIKE '%preserve_commit_order'";
        let sets = self.query(sql).await?;
        let value = |suffix: &str| {
            let mut rows = sets.iter().flat_map(|set| set.rows());
            let row = rows.find(|row| row.get("variable_name").is_some_and(|name| name.ends_with(suffix)))?;
            row.get("value").map(str::to_owned)
        };
        let number = |suffix| value(suffix).and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
        Ok((number("server_id"), number("_workers") > 1 && value("_order").as_deref() == Some("OFF")))
    }

    /// Finds the position `wanted`, or the marker position of the end, with the hash of the transactions since the
    /// marker. It scans from the newest file, and starts one file earlier each time until it has seen the marker.
    async fn search(
        &mut self,
        own: u32,
        wanted: Option<&(String, u64)>,
    ) -> Result<Option<(MarkerPosition, u64)>, StepEnd> {
        // The marker may be in an older file than the position, so each scan continues through all newer files.
        let mut newer: Vec<(String, u64)> = Vec::new();
        for (file, _) in self.files().await?.into_iter().rev().take(FILES_MAX) {
            // The first event of a binlog is at position 4, after the file's magic number.
            newer.insert(0, (file, 4));
            let mut scan = Scan { own, ..Scan::default() };
            let found = scan_files(self, &newer, wanted, &mut scan).await?;
            if found.is_some()
                || scan.last.is_some() && wanted.is_none_or(|(marker, _)| ends_after_marker(&scan, marker))
            {
                return Ok(found.map(|found| (found, scan.contents.finish())));
            }
        }
        Ok(None)
    }
}

const OUT_OF_ORDER: &str =
    "parallel appliers without replica_preserve_commit_order log transactions in any order";

/// Returns why the target's binlogs do not have the same transactions as its source's.
async fn obstacle(run: &mut StepRun<'_>, facts: &ServerFacts) -> Result<Option<&'static str>, StepEnd> {
    let status = run.query(run.profile()?.binlog_status()).await?;
    let mut rows = status.iter().flat_map(|set| set.rows());
    let is_filtered =
        rows.any(|row| row.non_empty("binlog_do_db").or(row.non_empty("binlog_ignore_db")).is_some());
    let reorders = Binlogs { run, other: None }.settings().await?.1;
    let of_replica = is_filtered.then_some("it has binlog filters").or(reorders.then_some(OUT_OF_ORDER));
    Ok(marker_obstacle(facts).or(of_replica.filter(|_| !facts.channels.is_empty())))
}

/// Finds the position `wanted` in the target's binlogs, or the marker position of their end.
pub(super) async fn find(run: &mut StepRun<'_>, wanted: Option<&(String, u64)>) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if let Some(why) = obstacle(run, &facts).await? {
        return Err(run.refuse(format!("Pseudo-GTID markers cannot be used, because {why}")));
    }
    let found = Binlogs { run, other: None }.search(facts.identity.server_id, wanted).await?;
    let (facts, place) = (Some(Box::new(facts)), found.map(|(place, _)| place));
    Ok(StepEnd::Done(StepReport { facts, place, ..StepReport::default() }))
}

/// Finds the end of the target's binlogs in those of `source`.
pub(super) async fn match_on(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    source: &Address,
) -> Result<Match, StepEnd> {
    let unmatched = |why: &str| Ok(Err(format!("it is not at the position of {source}, and {why}")));
    if let Some(why) = obstacle(run, facts).await? {
        return unmatched(why);
    }
    let Some((own, contents)) = Binlogs { run, other: None }.search(facts.identity.server_id, None).await?
    else {
        return unmatched(
            "its binlogs have no Pseudo-GTID marker of the last primary (policy binlog_marks_ms)",
        );
    };
    let session = run.options.connect(source, Purpose::Probe).await;
    let other = Some(session.map_err(|error| run.refuse(format!("{source} cannot be read: {error}")))?);
    let mut binlogs = Binlogs { run, other };
    let (server_id, reorders) = binlogs.settings().await?;
    let found = binlogs.search(server_id, Some(&(own.mark, own.behind))).await?;
    if let Some(session) = binlogs.other {
        session.close().await;
    }
    match found {
        _ if reorders => unmatched(OUT_OF_ORDER),
        Some((at, same)) if same == contents => Ok(Ok((at.file, at.position))),
        Some(_) => {
            unmatched("the two have logged different transactions since their last Pseudo-GTID marker")
        }
        None => unmatched("its last transactions are not in the recent binlogs of that server"),
    }
}

/// Returns whether the target's binlogs reach the coordinates, and have no transaction after them.
pub(super) async fn ends_at(run: &mut StepRun<'_>, (file, position): &Coordinates) -> Result<bool, StepEnd> {
    let flavor = run.flavor();
    let mut binlogs = Binlogs { run, other: None };
    let files: Vec<_> = binlogs.files().await?.into_iter().skip_while(|(name, _)| name != file).collect();
    if files.first().is_none_or(|(_, size)| size < position) {
        return Ok(false);
    }
    for (name, _) in &files {
        let from = if name == file { *position } else { 4 };
        let sets = binlogs
            .query(&format!("SHOW BINLOG EVENTS IN {} FROM {from} LIMIT {EVENTS_PER_PAGE}", literal(name)))
            .await?;
        let mut rows = sets.iter().flat_map(|set| set.rows());
        if rows.any(|row| Event::read(&row, flavor).is_none_or(|event| event.starts_transaction)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether `marker` is the last one in the binlogs. The wanted position is then beyond their end.
fn ends_after_marker(scan: &Scan, marker: &str) -> bool {
    scan.last.as_ref().is_some_and(|(last, _)| last == marker)
}

/// The start of one `SHOW BINLOG EVENTS` query.
#[derive(Debug, PartialEq)]
struct Page {
    from: u64,
    /// Whether the first event is the last one of the previous page.
    repeats_first: bool,
}

impl Page {
    /// Returns the page that continues after `last`. If the end of that event is not known, the page starts
    /// with the event again.
    fn after(last: &Event) -> Self {
        Self { from: last.end.unwrap_or(last.position), repeats_first: last.end.is_none() }
    }
}

/// Scans `files` in order, up to the wanted position or to their end.
async fn scan_files(
    binlogs: &mut Binlogs<'_, '_>,
    files: &[(String, u64)],
    wanted: Option<&(String, u64)>,
    scan: &mut Scan,
) -> Result<Option<MarkerPosition>, StepEnd> {
    let position_at = |scan: &Scan, file: &str, position: u64| {
        let (marker, offset) = scan.last.clone()?;
        Some(MarkerPosition { mark: marker, behind: offset, file: file.to_owned(), position })
    };
    let mut last_file = "";
    for (file, from) in files {
        let mut page = Page { from: *from, repeats_first: false };
        last_file = file;
        loop {
            let sql =
                format!("SHOW BINLOG EVENTS IN {} FROM {} LIMIT {EVENTS_PER_PAGE}", literal(file), page.from);
            let (sets, flavor) = (binlogs.query(&sql).await?, binlogs.run.flavor());
            let events: Vec<Event> =
                sets.iter().flat_map(|set| set.rows()).filter_map(|row| Event::read(&row, flavor)).collect();
            for event in events.iter().skip(usize::from(page.repeats_first)) {
                if let ScanResult::Found(position) = scan.visit(event, wanted) {
                    return Ok(position_at(scan, file, position));
                }
            }
            match events.last() {
                Some(last) if events.len() == EVENTS_PER_PAGE => page = Page::after(last),
                _ => break,
            }
        }
    }
    let at_end = wanted.is_none() || scan.last.as_ref() == wanted;
    Ok(scan.end.and_then(|end| position_at(scan, last_file, end)).filter(|_| at_end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(position: u64, server_id: u32, starts_transaction: bool, marker: Option<&str>) -> Event {
        Event {
            position,
            end: Some(position + 10),
            server_id,
            starts_transaction,
            marker: marker.map(str::to_owned),
            content: String::new(),
        }
    }

    /// Returns a marker from server 1, then two of its transactions with one from server 2 in between.
    fn log() -> Vec<Event> {
        vec![
            event(100, 1, true, None),
            event(110, 1, false, Some("mark_7")),
            event(120, 1, true, None),
            event(130, 2, true, None),
            event(140, 1, true, None),
        ]
    }

    fn scan_on(own: u32) -> Scan {
        Scan { own, ..Scan::default() }
    }

    #[test]
    fn position_is_unknown_after_a_third_servers_write() {
        let mut scan = scan_on(3);
        log().iter().for_each(|event| assert!(matches!(scan.visit(event, None), ScanResult::Continue)));
        assert_eq!(scan.last, None);
    }

    #[test]
    fn local_writes_are_not_counted() {
        let mut scan = scan_on(2);
        log().iter().for_each(|event| assert!(matches!(scan.visit(event, None), ScanResult::Continue)));
        assert_eq!((scan.last.clone(), scan.end), (Some(("mark_7".into(), 2)), Some(150)));
        let at = |offset| {
            let (mut scan, wanted) = (scan_on(2), ("mark_7".to_owned(), offset));
            log().iter().find_map(|event| match scan.visit(event, Some(&wanted)) {
                ScanResult::Found(position) => Some(position),
                ScanResult::Continue => None,
            })
        };
        assert_eq!(
            (at(0), at(1), at(2)),
            (Some(120), Some(130), None),
            "the last position is the end of the binlog"
        );
    }

    fn read(kind: &str, position: &str, end: &str) -> Event {
        let columns = ["Event_type", "Pos", "End_log_pos", "Server_id", "Info"].map(str::to_owned);
        let row = [kind, position, end, "1", ""].map(|value| Some(value.to_owned()));
        let answer = crate::session::ResultSet::new(columns.into(), vec![row.into()]);
        Event::read(&answer.first().unwrap(), Flavor::MariaDb).unwrap()
    }

    #[test]
    fn paging_advances_past_an_event_without_an_end_position() {
        assert_eq!(Page::after(&read("Write_rows_v1", "900", "0")), Page { from: 900, repeats_first: true });
        assert_eq!(Page::after(&read("Xid", "900", "931")), Page { from: 931, repeats_first: false });
    }

    #[test]
    fn a_tagged_gtid_begins_a_transaction() {
        assert!(read("Gtid_tagged_log_event", "900", "980").starts_transaction);
        assert!(!read("Gtid_list", "256", "285").starts_transaction);
    }

    #[test]
    fn own_and_orchestrator_markers_are_recognized() {
        assert_eq!(
            marker_name("use `quorate`; DROP VIEW IF EXISTS `quorate`.`mark_17`"),
            Some("mark_17".into())
        );
        let theirs = "drop view if exists `meta`.`_pseudo_gtid_hint__asc:5:6`";
        assert_eq!(marker_name(theirs), Some("_pseudo_gtid_hint__asc:5:6".into()));
        let automatic = "drop view if exists `_pseudo_gtid_`.`_asc:5a64a70e:00000001:c7b8`";
        assert_eq!(
            marker_name(automatic),
            Some("_asc:5a64a70e:00000001:c7b8".into()),
            "the name excludes the schema"
        );
    }

    #[test]
    fn statements_that_may_repeat_are_not_markers() {
        for statement in [
            "BEGIN",
            "use `shop`; UPDATE mail SET `mark_read`=1",
            "DROP VIEW IF EXISTS `shop`.`mark_sheet`",
            "drop view if exists `meta`.`_pseudo_gtid_view`",
            "INSERT INTO notes VALUES ('DROP VIEW IF EXISTS quorate.`mark_1`')",
        ] {
            assert_eq!(marker_name(statement), None, "{statement}");
        }
    }
}
