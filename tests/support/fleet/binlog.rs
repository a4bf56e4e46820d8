//! A server's binlog files, and the events that `SHOW BINLOG EVENTS` lists for them.

use quorate_model::{gtid::GtidSet, server::Flavor};

use super::{
    log::{Entry, Payload, Txn},
    spec::ServerSpec,
};

/// The number of a binlog file, and an offset in that file.
pub type Position = (u32, u64);

/// The offset of a file's first event.
pub const FIRST_EVENT: u64 = 4;
/// The offset of a file's first transaction.
pub const HEADER_BYTES: u64 = 158;
/// The size of each event but the last of a transaction.
pub const EVENT_BYTES: u64 = 40;

/// Returns the name of a binlog file.
pub fn file_name(number: u32) -> String {
    format!("binlog.{number:06}")
}

/// Returns the number in the name of a binlog or a relay log.
pub fn file_number(name: &str) -> Option<u32> {
    name.rsplit_once('.')?.1.parse().ok()
}

/// One row of `SHOW BINLOG EVENTS` or `SHOW RELAYLOG EVENTS`.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    pub offset: u64,
    /// The end in the binlog from which the event came.
    pub end: u64,
    pub server_id: u32,
    pub kind: &'static str,
    pub info: String,
}

impl Event {
    /// Returns an event that belongs to no transaction.
    pub(super) fn of_file(offset: u64, kind: &'static str, info: String) -> Self {
        Self { offset, end: offset + EVENT_BYTES, server_id: 0, kind, info }
    }
}

/// Returns the events of a transaction that is at `offset` in the listed file, and from `start` to `end` in its binlog.
pub(super) fn events_of(txn: &Txn, has_gtids: bool, offset: u64, (start, end): (u64, u64)) -> Vec<Event> {
    let statement = match &txn.payload {
        Payload::Rows(rows) => format!("INSERT INTO app.t VALUES {rows:?}"),
        Payload::Marker(statement) => statement.clone(),
        other => format!("{other:?}"),
    };
    let is_ddl = matches!(txn.payload, Payload::Marker(_) | Payload::User | Payload::Proof(_));
    let begin = if is_ddl { "" } else { "BEGIN " };
    let mut events = match (txn.gtid.flavor(), has_gtids) {
        (Flavor::MariaDb, _) => vec![("Gtid", format!("{begin}GTID {}", txn.gtid))],
        (Flavor::MySql, true) => vec![("Gtid", format!("SET @@SESSION.GTID_NEXT= '{}'", txn.gtid))],
        (Flavor::MySql, false) => vec![("Anonymous_Gtid", String::new())],
    };
    events.extend((txn.gtid.flavor() == Flavor::MySql && !is_ddl).then(|| ("Query", "BEGIN".to_owned())));
    events.push(("Query", statement));
    events.extend((!is_ddl).then(|| ("Xid", String::new())));
    let count = events.len() as u64;
    let event = |(index, (kind, info))| Event {
        offset: offset + index * EVENT_BYTES,
        end: if index + 1 == count { end } else { start + (index + 1) * EVENT_BYTES },
        server_id: txn.server_id,
        kind,
        info,
    };
    (0..).zip(events).map(event).collect()
}

#[derive(Debug, Clone)]
struct File {
    /// The index of its first entry in the server's history.
    start: usize,
    /// The GTIDs before it.
    preceding: GtidSet,
    /// Whether it was closed because it was full. Any other has ended with its server's process.
    is_rotated: bool,
}

/// The division of a server's history into files. File numbers and the size of a transaction differ between servers, so
/// a position in one server's binlogs is wrong in any other's.
#[derive(Debug, Clone)]
pub struct Binlogs {
    first_number: u32,
    transaction_bytes: u64,
    transactions_per_file: usize,
    has_gtids: bool,
    files: Vec<File>,
}

impl Binlogs {
    /// Returns the empty binlogs of a server that replicates by position.
    pub(super) fn new(spec: &ServerSpec) -> Option<Self> {
        spec.by_position.map(|settings| Self {
            first_number: 1 + spec.server_id * 5 % 7,
            transaction_bytes: 300 + u64::from(spec.server_id) * 17,
            transactions_per_file: settings.transactions_per_file + spec.server_id as usize,
            has_gtids: spec.has_gtids(),
            files: vec![File { start: 0, preceding: GtidSet::empty(spec.flavor), is_rotated: false }],
        })
    }

    /// Returns the position before an entry, or the end of the binlogs for the index after the last entry.
    pub fn start_of(&self, index: usize) -> Position {
        let at = self.files.partition_point(|file| file.start <= index) - 1;
        (self.first_number + at as u32, self.offset(index - self.files[at].start))
    }

    /// Returns the position after an entry.
    pub fn end_of(&self, index: usize) -> Position {
        let (number, offset) = self.start_of(index);
        (number, offset + self.transaction_bytes)
    }

    fn offset(&self, transactions: usize) -> u64 {
        HEADER_BYTES + transactions as u64 * self.transaction_bytes
    }

    /// Returns a file, and the index after its last entry. The history has `length` entries.
    fn file(&self, number: u32, length: usize) -> Option<(&File, usize)> {
        let at = number.checked_sub(self.first_number)? as usize;
        Some((self.files.get(at)?, self.files.get(at + 1).map_or(length, |next| next.start)))
    }

    /// Returns the index of the entry that starts at a position. File 0 stands for the oldest.
    pub(super) fn index_of(&self, (number, offset): Position, length: usize) -> Option<usize> {
        let (file, end) = self.file(if number == 0 { self.first_number } else { number }, length)?;
        let bytes = if offset == FIRST_EVENT { 0 } else { offset.checked_sub(HEADER_BYTES)? };
        let index = file.start + (bytes / self.transaction_bytes) as usize;
        (bytes.is_multiple_of(self.transaction_bytes) && index <= end).then_some(index)
    }

    /// Returns the number of entries in closed files, which are on disk.
    pub(super) fn closed_entries(&self) -> usize {
        self.files.last().map_or(0, |file| file.start)
    }

    /// Returns the GTIDs before a file, as its header lists them.
    pub fn listed_before(&self, number: u32) -> Option<String> {
        let file = self.files.get(number.checked_sub(self.first_number)? as usize)?;
        Some(if self.has_gtids { file.preceding.to_string() } else { String::new() })
    }

    pub(super) fn begin_file(&mut self, length: usize, preceding: &GtidSet) {
        self.files.push(File { start: length, preceding: preceding.clone(), is_rotated: false });
    }

    pub(super) fn rotate_if_full(&mut self, length: usize, preceding: &GtidSet) {
        if length - self.closed_entries() >= self.transactions_per_file {
            self.files.last_mut().into_iter().for_each(|file| file.is_rotated = true);
            self.begin_file(length, preceding);
        }
    }

    /// Returns the end of each file.
    pub fn sizes(&self, length: usize) -> Vec<Position> {
        let size = |number| {
            let (file, end) = self.file(number, length)?;
            Some((number, self.offset(end - file.start) + u64::from(file.is_rotated) * EVENT_BYTES))
        };
        (self.first_number..).map_while(size).collect()
    }

    /// Returns the events of a file from about `from` on, and the file's size. File 0 stands for the oldest.
    pub(super) fn events<'a>(
        &'a self,
        (number, from): Position,
        entries: &'a [Entry],
    ) -> Option<(impl Iterator<Item = Event> + 'a, u64)> {
        let number = if number == 0 { self.first_number } else { number };
        let (file, end) = self.file(number, entries.len())?;
        let list = match file.preceding.flavor() {
            Flavor::MariaDb => ("Gtid_list", format!("[{}]", file.preceding)),
            Flavor::MySql if self.has_gtids => ("Previous_gtids", file.preceding.to_string()),
            Flavor::MySql => ("Previous_gtids", String::new()),
        };
        let header = [
            Event::of_file(FIRST_EVENT, "Format_desc", String::new()),
            Event::of_file(FIRST_EVENT + EVENT_BYTES, list.0, list.1),
        ];
        let skipped = (from.saturating_sub(HEADER_BYTES) / self.transaction_bytes) as usize;
        let transactions = (file.start + skipped..end).flat_map(move |index| {
            let (start, end) = (self.start_of(index).1, self.end_of(index).1);
            events_of(&entries[index].txn, self.has_gtids, start, (start, end))
        });
        let last = self.offset(end - file.start);
        let rotation = file.is_rotated.then(|| Event::of_file(last, "Rotate", file_name(number + 1)));
        let size = rotation.as_ref().map_or(last, |event| event.end);
        Some((header.into_iter().chain(transactions).chain(rotation), size))
    }
}
