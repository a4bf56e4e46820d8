//! Collects the inverse of every row event from the first errant transaction to the end of the binlogs. Whatever is not
//! known to be undone exactly ends the scan.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{
    filter::GtidReader,
    inverse::{Inverse, RowChange, TableMap, table_id},
    statement,
};
use crate::binlog_event::*;
use quorate_model::{
    binlog_export::ExportSelection,
    errant::Effect,
    gtid::GtidSet,
    rewind::{Inexact, TAIL_BYTES_MAX, TAIL_TABLES_MAX, TableRows, Undo},
    server::Flavor,
    text::sanitize_text,
};

const XID: u8 = 16;
/// The events that only describe others, or keep a connection alive.
const COMMENTS: [u8; 4] = [27, 29, 41, 160];
/// The offsets of the server's version, and of the time at which a start of the server began the binlog.
const FORMAT_VERSION: usize = EVENT_HEADER + 2;
const FORMAT_CREATED: usize = FORMAT_VERSION + 50;
/// The size up to which events are sent in one statement.
const STATEMENT_BYTES: usize = 256 << 10;
/// The beginning of Quorate's markers, which change nothing.
const MARKER: &str = "drop view if exists quorate.";

/// What a tail does to one table.
#[derive(Debug, Default)]
pub(super) struct ChangedTable {
    pub(super) rows: TableRows,
    /// The numbers of columns in its events.
    pub(super) widths: BTreeSet<usize>,
    pub(super) updated_columns: BTreeSet<usize>,
}

struct Transaction {
    gtid: GtidSet,
    changes: Vec<((String, String), RowChange, Inverse)>,
}

/// The state of a scan between two events.
pub(super) struct Scan {
    selection: ExportSelection,
    gtids: GtidReader,
    file: String,
    /// The format description of the current binlog, and that of the tail's row events.
    format: Vec<u8>,
    row_format: Option<Vec<u8>>,
    /// The newest binlog that a start of the server has begun, from the tail's first on.
    restart: Option<String>,
    maps: BTreeMap<u64, TableMap>,
    /// The transaction of the tail whose end has not been seen.
    open: Option<Transaction>,
    inverses: Vec<Vec<u8>>,
    bytes: usize,
    /// On MariaDB, the binlog's state before the tail.
    before: GtidSet,
    /// The tail's transactions that the primary has too, and on MariaDB the first of them in each domain.
    refetched: GtidSet,
    first_refetched: GtidSet,
    first: Option<GtidSet>,
    /// The connections that have begun an errant transaction. Only MySQL logs them.
    connections: BTreeSet<u64>,
    pub(super) has_returned_to_a_client: bool,
    pub(super) errant: GtidSet,
    pub(super) after_gap: GtidSet,
    pub(super) start: Option<(String, u32)>,
    pub(super) last_restart: Option<String>,
    pub(super) transactions: u64,
    pub(super) tables: BTreeMap<(String, String), ChangedTable>,
}

impl Scan {
    /// Begins a scan in `file`, which follows the transactions `preceding`.
    pub(super) fn new(selection: ExportSelection, file: String, preceding: GtidSet) -> Self {
        let none = GtidSet::empty(preceding.flavor());
        Self {
            selection,
            gtids: GtidReader::new(preceding.flavor()),
            file,
            format: Vec::new(),
            row_format: None,
            restart: None,
            maps: BTreeMap::new(),
            open: None,
            inverses: Vec::new(),
            bytes: 0,
            before: preceding,
            refetched: none.clone(),
            first_refetched: none.clone(),
            first: None,
            connections: BTreeSet::new(),
            has_returned_to_a_client: false,
            after_gap: none.clone(),
            errant: none,
            start: None,
            last_restart: None,
            transactions: 0,
            tables: BTreeMap::new(),
        }
    }

    fn has_checksums(&self) -> bool {
        self.format.len().checked_sub(CHECKSUM + 1).is_some_and(|algorithm| self.format[algorithm] == 1)
    }

    /// Handles an event, or the first piece of a large one.
    pub(super) fn push(&mut self, event: &[u8]) -> Result<(), Inexact> {
        if let Some(gtid) = self.gtids.read(event).map_err(Inexact::Damaged)? {
            return self.begin(gtid, event);
        }
        let kind = event[4];
        let damaged = || Inexact::Damaged(format!("an event of type {kind}"));
        let checksum = if self.has_checksums() { CHECKSUM } else { 0 };
        let content = &event[..event.len() - checksum];
        match kind {
            FORMAT_DESCRIPTION => self.begin_binlog(event).ok_or_else(damaged)?,
            ROTATE => self.rotate(event).ok_or_else(damaged)?,
            _ if self.start.is_none() || COMMENTS.contains(&kind) => {}
            INCIDENT | ANONYMOUS_GTID => return Err(Inexact::Event(kind)),
            _ if is_outside_transactions(kind) => {}
            _ if number(event, 9, 4) != Some(event.len() as u64) => return Err(Inexact::RowTooLarge),
            XID => self.commit(),
            QUERY => {
                let body = content.get(EVENT_HEADER..).ok_or_else(damaged)?;
                let (connection, text) = number(body, 0, 4).zip(query_statement(body)).ok_or_else(damaged)?;
                if text == b"BEGIN"
                    && self.open.as_ref().is_some_and(|open| self.selection.includes(&open.gtid))
                {
                    self.has_returned_to_a_client |= !self.connections.insert(connection);
                }
                self.statement(text)?;
            }
            TABLE_MAP => {
                let (id, map) = table_id(content).zip(TableMap::parse(content)).ok_or_else(damaged)?;
                self.maps.insert(id, map);
            }
            _ => self.rows(content, RowChange::of(kind).ok_or(Inexact::Event(kind))?)?,
        }
        Ok(())
    }

    /// Notes the name of the next binlog. An event that the sender has made up may lack its checksum.
    fn rotate(&mut self, event: &[u8]) -> Option<()> {
        let has_checksum =
            event.split_last_chunk().is_some_and(|(rest, sum)| crc32fast::hash(rest).to_le_bytes() == *sum);
        let name = event.get(EVENT_HEADER + 8..event.len() - if has_checksum { CHECKSUM } else { 0 })?;
        self.file = String::from_utf8(name.to_vec()).ok()?;
        Some(())
    }

    fn begin_binlog(&mut self, format: &[u8]) -> Option<()> {
        self.format = format.to_vec();
        if number(format, FORMAT_CREATED, 4)? != 0 {
            self.restart = Some(self.file.clone());
            // Crash recovery has rolled back a transaction whose end is not in the binlog.
            self.open = None;
        } else if self.start.is_none() {
            self.restart = None;
        }
        Some(())
    }

    fn begin(&mut self, gtid: GtidSet, event: &[u8]) -> Result<(), Inexact> {
        if self.start.is_none() && !self.selection.includes(&gtid) {
            if gtid.flavor() == Flavor::MariaDb {
                self.before.merge(&gtid);
            }
            return Ok(());
        }
        self.check_closed()?;
        let position =
            number(event, 13, 4).and_then(|end| u32::try_from(end.checked_sub(event.len() as u64)?).ok());
        let position = position.ok_or_else(|| Inexact::Damaged(format!("the position of {gtid}")))?;
        self.start.get_or_insert_with(|| (self.file.clone(), position));
        self.first.get_or_insert_with(|| gtid.clone());
        self.open = Some(Transaction { gtid, changes: Vec::new() });
        Ok(())
    }

    /// Fails if a transaction has no end.
    pub(super) fn check_closed(&self) -> Result<(), Inexact> {
        self.open.as_ref().map_or(Ok(()), |open| Err(Inexact::Damaged(format!("{} has no end", open.gtid))))
    }

    fn statement(&mut self, text: &[u8]) -> Result<(), Inexact> {
        let text = String::from_utf8_lossy(text);
        let open = self.open.as_ref().ok_or_else(|| Inexact::Damaged("a statement without a GTID".into()))?;
        let plain: String = text.chars().take(2 * MARKER.len()).filter(|c| *c != '`').collect();
        let is_marker = plain.to_ascii_lowercase().starts_with(MARKER) && !text.contains(',');
        match &*text {
            _ if text == "BEGIN" || text.starts_with("SAVEPOINT ") => {}
            "COMMIT" => self.commit(),
            _ if open.changes.is_empty() && (is_marker || statement::effect(&text) == Effect::Nothing) => {
                self.commit()
            }
            _ => {
                let verb = sanitize_text(text.split_whitespace().next().unwrap_or_default(), 20);
                return Err(Inexact::Statement { gtid: open.gtid.clone(), verb });
            }
        }
        Ok(())
    }

    fn rows(&mut self, event: &[u8], change: RowChange) -> Result<(), Inexact> {
        let damaged = |what: &str| Inexact::Damaged(what.to_owned());
        let map = table_id(event)
            .and_then(|id| self.maps.get(&id))
            .ok_or_else(|| damaged("rows without a table"))?;
        let inverse = map.invert(event, change, self.has_checksums())?;
        let name = (map.schema.clone(), map.table.clone());
        // The description ends with the algorithm of the checksums, and with its own.
        let encoding = |format: &[u8]| {
            Some((
                format.get(FORMAT_VERSION..FORMAT_CREATED)?.to_vec(),
                *format.get(format.len().checked_sub(CHECKSUM + 1)?)?,
            ))
        };
        if encoding(self.row_format.get_or_insert_with(|| self.format.clone())) != encoding(&self.format) {
            return Err(damaged("the version or binlog_checksum has changed"));
        }
        self.bytes += inverse.events.len();
        let table = self.tables.entry(name.clone()).or_default();
        (table.rows.schema, table.rows.table) = name.clone();
        table.widths.insert(inverse.columns);
        if self.bytes > TAIL_BYTES_MAX || self.tables.len() > TAIL_TABLES_MAX {
            return Err(Inexact::TooLarge);
        }
        self.open
            .as_mut()
            .ok_or_else(|| damaged("rows without a GTID"))?
            .changes
            .push((name, change, inverse));
        Ok(())
    }

    fn commit(&mut self) {
        let Some(Transaction { gtid, changes }) = self.open.take() else { return };
        for (name, change, inverse) in changes {
            let table = self.tables.entry(name).or_default();
            *match change {
                RowChange::Insert => &mut table.rows.inserted,
                RowChange::Update => &mut table.rows.updated,
                RowChange::Delete => &mut table.rows.deleted,
            } += inverse.rows;
            table.updated_columns.extend(inverse.changed);
            self.inverses.push(inverse.events);
        }
        self.transactions += 1;
        self.maps.clear();
        if self.selection.includes(&gtid) {
            if self.follows_a_gap(&gtid) {
                self.after_gap.merge(&gtid);
            }
            self.errant.merge(&gtid);
            self.last_restart.clone_from(&self.restart);
        } else {
            self.first_refetched
                .merge(&gtid.in_domains_of(&gtid).subtract(&gtid.in_domains_of(&self.refetched)));
            self.refetched.merge(&gtid);
        }
    }

    /// Returns whether MariaDB has given out sequence numbers before this one that have no events, as on a full disk.
    fn follows_a_gap(&self, gtid: &GtidSet) -> bool {
        let mut logged = self.all().in_domains_of(gtid);
        logged.merge(&self.before.in_domains_of(gtid));
        let last =
            sequences(&if logged.is_empty() { self.selection.shared.in_domains_of(gtid) } else { logged });
        sequences(&gtid.in_domains_of(gtid))
            .iter()
            .any(|(domain, sequence)| *sequence > last.get(domain).unwrap_or(&0) + 1)
    }

    /// Returns all transactions of the tail.
    pub(super) fn all(&self) -> GtidSet {
        let mut all = self.errant.clone();
        all.merge(&self.refetched);
        all
    }

    /// Returns the transactions that a server with `executed` has once the tail is undone.
    pub(super) fn kept(&self, executed: &GtidSet) -> Result<GtidSet, Inexact> {
        let shared = &self.selection.shared;
        if executed.flavor() == Flavor::MySql {
            return Ok(executed.subtract(&self.selection.wanted).subtract(&self.refetched));
        }
        // Only the binlog shows where a domain stood before the tail. It may lack what the server once applied without
        // logging, so the tail must follow without a gap.
        let before = self.before.intersection(shared).in_domains_of(&self.refetched);
        let last = sequences(&before);
        if sequences(&self.first_refetched)
            .iter()
            .any(|(domain, first)| *first != last.get(domain).unwrap_or(&0) + 1)
        {
            return Err(Inexact::NoPosition);
        }
        // A replicated transaction that was skipped, or that changed nothing, is not logged. If it came after an errant one,
        // that may be the reason.
        let (logged, refetched) = (sequences(&self.before), sequences(&self.refetched));
        let precedes_tail = |(domain, sequence): (&String, &u64)| {
            refetched.contains_key(domain)
                || logged.get(domain) >= Some(sequence)
                || self.first.as_ref().is_none_or(|first| sequences(first).get(domain) > Some(sequence))
        };
        if !sequences(shared).iter().all(precedes_tail) {
            return Err(Inexact::NoPosition);
        }
        let mut kept = shared.subtract(&shared.in_domains_of(&self.refetched));
        kept.merge(&before);
        Ok(kept)
    }

    /// Returns the statements that undo the tail, newest change first.
    pub(super) fn undo(&self) -> Undo {
        let statement = |events: &Vec<u8>| format!("BINLOG '{}'", BASE64_STANDARD.encode(events));
        let mut batches: Vec<Vec<u8>> = Vec::new();
        for events in self.inverses.iter().rev() {
            match batches.last_mut().filter(|batch| batch.len() + events.len() <= STATEMENT_BYTES) {
                Some(batch) => batch.extend(events),
                None => batches.push(events.clone()),
            }
        }
        Undo {
            format: self.row_format.as_ref().map(statement),
            statements: batches.iter().map(statement).collect(),
        }
    }
}

/// Returns the last sequence number of each domain of a MariaDB set.
fn sequences(set: &GtidSet) -> BTreeMap<String, u64> {
    let entry =
        |gtid: &str| Some((gtid.split('-').next()?.to_owned(), gtid.rsplit('-').next()?.parse().ok()?));
    set.position().to_string().split(',').filter_map(entry).collect()
}
