//! Reads a log as text, with `SHOW BINLOG EVENTS` or `SHOW RELAYLOG EVENTS`. A row contains its whole statement, so
//! the pages adapt to the size of the events.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    ops::ControlFlow,
};

use super::{FIRST_EVENT, LogError, LogKind, Visit, marker, reader::Reader};
use quorate_core::{
    plan::binlog_match::{Fingerprint, Transaction, TransactionId},
    step::{
        Coordinates,
        position::{next_binlog_name, order},
    },
};
use quorate_model::server::Flavor;
use quorate_session::{ResultSet, Row, SessionError, literal};

const FIRST_PAGE_EVENTS: usize = 64;
const PAGE_EVENTS_MAX: usize = 4_096;
/// The size that a page should have. It is far below the limit of a response.
const PAGE_BYTES: usize = 2 << 20;
/// The factor by which a page grows at most, and shrinks after a response was too large.
const PAGE_FACTOR: usize = 8;

/// A row of `SHOW BINLOG EVENTS` or `SHOW RELAYLOG EVENTS`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event<'a> {
    pub position: u64,
    /// The end position in the binlog from which the event came.
    pub end: Option<u64>,
    pub server_id: u32,
    pub kind: &'a str,
    pub info: &'a str,
}

impl<'a> Event<'a> {
    fn from_row(row: &Row<'a>) -> Option<Self> {
        Some(Self {
            position: row.number("pos")?,
            end: row.number("end_log_pos"),
            server_id: row.number("server_id")?,
            kind: row.get("event_type")?,
            info: row.get("info").unwrap_or_default(),
        })
    }

    pub(crate) fn starts_transaction(&self) -> bool {
        matches!(self.kind, "Gtid" | "Anonymous_Gtid") || self.kind.starts_with("Gtid_tagged")
    }
}

/// The place in a log file at which the next query for events begins.
#[derive(Debug, PartialEq, Eq)]
struct Cursor {
    from: u64,
    /// The number of events from `from` on that have been visited.
    offset: usize,
    /// Whether the events are those of a compressed transaction, whose positions cannot be read from.
    is_in_payload: bool,
}

impl Cursor {
    fn pass(&mut self, event: &Event<'_>) {
        self.is_in_payload &= !event.starts_transaction();
        match self.is_in_payload {
            true => self.offset += 1,
            false => (self.from, self.offset) = (event.position, 1),
        }
        self.is_in_payload |= event.kind == "Transaction_payload";
    }
}

pub(super) fn statement(
    flavor: Flavor,
    kind: &LogKind,
    (file, from): (&str, u64),
    (offset, count): (usize, usize),
) -> String {
    let range = format!("IN {} FROM {from} LIMIT {offset},{count}", literal(file));
    match (kind, flavor) {
        (LogKind::Relay(name), Flavor::MySql) => {
            format!("SHOW RELAYLOG EVENTS {range} FOR CHANNEL {}", literal(name))
        }
        (LogKind::Relay(name), Flavor::MariaDb) => format!("SHOW RELAYLOG {} EVENTS {range}", literal(name)),
        _ => format!("SHOW BINLOG EVENTS {range}"),
    }
}

/// Visits the events of one file from a position on. A statement that is too large for a response is shown without
/// its text.
pub(crate) async fn read_file(
    reader: &mut Reader<'_>,
    kind: &LogKind,
    (file, from): (&str, u64),
    visit: &mut (dyn FnMut(&Event<'_>) -> ControlFlow<()> + Send),
) -> Result<ControlFlow<()>, LogError> {
    let (mut cursor, mut count) = (Cursor { from, offset: 0, is_in_payload: false }, FIRST_PAGE_EVENTS);
    loop {
        let sql = statement(reader.flavor(), kind, (file, cursor.from), (cursor.offset, count));
        let sets = match reader.try_query(&sql).await? {
            Err(SessionError::Protocol(_)) if count > 1 => {
                count = count.div_ceil(PAGE_FACTOR);
                continue;
            }
            Err(SessionError::Protocol(_)) if cursor.offset > 0 => {
                cursor.offset += 1;
                let large = Event { position: cursor.from, end: None, server_id: 0, kind: "Query", info: "" };
                match visit(&large) {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(()) => return Ok(ControlFlow::Break(())),
                }
            }
            result => result?,
        };
        let (mut events, mut bytes) = (0, 1);
        for row in sets.iter().flat_map(ResultSet::rows) {
            let event = Event::from_row(&row)
                .ok_or_else(|| LogError::Permanent("an event has no position".into()))?;
            if visit(&event).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            cursor.pass(&event);
            (events, bytes) = (events + 1, bytes + event.info.len());
        }
        // A statement that is killed may return a short page, so only an empty one ends the file.
        if events == 0 {
            return Ok(ControlFlow::Continue(()));
        }
        count = (events * PAGE_BYTES / bytes).clamp(1, PAGE_EVENTS_MAX.min(count * PAGE_FACTOR));
    }
}

/// Visits the transactions that start from `from` to before `until`.
pub(crate) async fn read(
    reader: &mut Reader<'_>,
    kind: &LogKind,
    (from, until): (&Coordinates, &Coordinates),
    visit: Visit<'_>,
) -> Result<(), LogError> {
    let (flavor, mut at, mut open) = (reader.flavor(), from.clone(), None::<Outline>);
    while order(&at) < order(until) {
        let flow = read_file(reader, kind, (&at.0, at.1), &mut |event| {
            if !event.starts_transaction() {
                open.iter_mut().for_each(|open| open.add(event));
                return ControlFlow::Continue(());
            }
            open.take().map_or(ControlFlow::Continue(()), |ended| visit(ended.finish()))?;
            let start = (at.0.clone(), event.position);
            if order(&start) >= order(until) {
                return ControlFlow::Break(());
            }
            open = Some(Outline::new(flavor, start, event));
            ControlFlow::Continue(())
        })
        .await?;
        if flow.is_break() {
            return Ok(());
        }
        let Some(next) = next_binlog_name(&at.0) else { break };
        at = (next, FIRST_EVENT);
    }
    if let Some(last) = open {
        let _ = visit(last.finish());
    }
    Ok(())
}

/// What the text shows of one transaction: its GTID, or else its statements and tables.
struct Outline {
    start: Coordinates,
    writer: u32,
    gtid: Option<TransactionId>,
    content: DefaultHasher,
    marker: Option<String>,
}

impl Outline {
    fn new(flavor: Flavor, start: Coordinates, first: &Event<'_>) -> Self {
        let gtid = match flavor {
            Flavor::MariaDb => mariadb_gtid(first.info),
            Flavor::MySql => (first.kind != "Anonymous_Gtid").then(|| {
                let mut hasher = DefaultHasher::new();
                first.info.hash(&mut hasher);
                TransactionId::Content(hasher.finish())
            }),
        };
        Self { start, writer: first.server_id, gtid, content: DefaultHasher::new(), marker: None }
    }

    fn add(&mut self, event: &Event<'_>) {
        match event.kind {
            "Query" | "Query_compressed" => {
                let after_use = event.info.strip_prefix("use ").and_then(|rest| rest.split_once("; "));
                let statement = after_use.map_or(event.info, |(_, statement)| statement);
                // Each server appends its own transaction id to a DDL statement.
                let statement =
                    statement.rsplit_once(" /* xid=").map_or(statement, |(statement, _)| statement);
                if !["BEGIN", "COMMIT"].contains(&statement) {
                    statement.hash(&mut self.content);
                }
                self.marker = self.marker.take().or_else(|| marker::name(statement));
            }
            "Table_map" => event.info.split_once('(').map(|(_, table)| table).hash(&mut self.content),
            _ => {}
        }
    }

    fn finish(self) -> Transaction {
        let id = self.gtid.unwrap_or_else(|| TransactionId::Content(self.content.finish()));
        Transaction {
            start: self.start,
            fingerprint: Fingerprint { writer: self.writer, id },
            marker: self.marker,
        }
    }
}

/// Reads the GTID from a text such as `BEGIN GTID 0-1-5 cid=7`.
fn mariadb_gtid(info: &str) -> Option<TransactionId> {
    let (_, gtid) = info.rsplit_once("GTID ")?;
    let (domain, rest) = gtid.split_whitespace().next()?.split_once('-')?;
    Some(TransactionId::Gtid {
        domain: domain.parse().ok()?,
        sequence: rest.split_once('-')?.1.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event<'a>(position: u64, kind: &'a str, info: &'a str) -> Event<'a> {
        Event { position, end: None, server_id: 1, kind, info }
    }

    #[test]
    fn a_page_never_starts_inside_a_compressed_transaction() {
        let mut cursor = Cursor { from: 4, offset: 0, is_in_payload: false };
        for (position, kind, expected) in [
            (157, "Anonymous_Gtid", (157, 1)),
            (236, "Transaction_payload", (236, 1)),
            (411, "Query", (236, 2)),
            (411, "Xid", (236, 3)),
            (411, "Anonymous_Gtid", (411, 1)),
            (490, "Query", (490, 1)),
        ] {
            cursor.pass(&event(position, kind, ""));
            assert_eq!((cursor.from, cursor.offset), expected, "{kind} at {position}");
        }
    }

    fn outline(flavor: Flavor, events: &[(&str, &str)]) -> Transaction {
        let mut outline = Outline::new(flavor, Coordinates::default(), &event(4, events[0].0, events[0].1));
        events[1..].iter().for_each(|(kind, info)| outline.add(&event(4, kind, info)));
        outline.finish()
    }

    #[test]
    fn an_outline_leaves_out_what_differs_between_servers() {
        let of = |kind, info| outline(Flavor::MySql, &[("Anonymous_Gtid", ""), (kind, info)]);
        assert_eq!(of("Query", "DROP TABLE t /* xid=7 */"), of("Query", "DROP TABLE t /* xid=9 */"));
        assert_eq!(of("Table_map", "table_id: 7 (app.t)"), of("Table_map", "table_id: 9 (app.t)"));
        assert_ne!(of("Table_map", "table_id: 7 (app.t)"), of("Table_map", "table_id: 7 (app.u)"));
        assert_ne!(of("Query", "DELETE FROM t"), of("Query", "DELETE FROM u"));
        assert_eq!(of("Query", "use `app`; DROP VIEW IF EXISTS quorate.`mark_1`").marker.unwrap(), "mark_1");
        let id = outline(Flavor::MariaDb, &[("Gtid", "BEGIN GTID 2-1-5 cid=7")]).fingerprint.id;
        assert_eq!(id, TransactionId::Gtid { domain: 2, sequence: 5 });
    }

    #[test]
    fn a_tagged_gtid_begins_a_transaction() {
        assert!(event(4, "Gtid_tagged_log_event", "").starts_transaction());
        assert!(!event(4, "Gtid_list", "").starts_transaction());
    }
}
