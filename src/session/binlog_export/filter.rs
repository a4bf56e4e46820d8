//! Picks the events of the selected transactions from a binlog dump, and joins them to a binlog file.

use bytes::{Bytes, BytesMut};
use mysql_common::binlog::{EventStreamReader, consts::BinlogVersion};

use crate::{
    binlog_dump::EventPiece,
    binlog_event::*,
    binlog_reader::{event_gtid, tagged_gtid},
};
use quorate_model::{
    binlog_export::{ExportSelection, ExportSummary},
    gtid::GtidSet,
    server::Flavor,
};

/// The first bytes of every binlog file.
const MAGIC: &[u8] = b"\xfebin";

/// Reads the GTIDs of a binlog dump.
pub(super) struct GtidReader {
    flavor: Flavor,
    /// The decoder of tagged GTID events.
    decoder: EventStreamReader,
}

impl GtidReader {
    pub(super) fn new(flavor: Flavor) -> Self {
        Self { flavor, decoder: EventStreamReader::new(BinlogVersion::Version4) }
    }

    /// Returns the GTID of the transaction that begins with this event. It must be given every event.
    pub(super) fn read(&mut self, event: &[u8]) -> Result<Option<GtidSet>, String> {
        let (header, body) = event.split_at_checked(EVENT_HEADER).ok_or("a binlog event is truncated")?;
        let gtid = match header[4] {
            kind @ (GTID | MARIADB_GTID) => {
                let server_id = number(header, 5, 4).unwrap_or_default() as u32;
                event_gtid(kind, server_id, body).ok_or("a GTID event is truncated")?
            }
            TAGGED_GTID => tagged_gtid(&self.decode(event)?).map_err(|error| error.to_string())?,
            FORMAT_DESCRIPTION => return self.decode(event).map(|_| None),
            _ => return Ok(None),
        };
        GtidSet::parse(self.flavor, &gtid).map(Some).map_err(|error| error.to_string())
    }

    fn decode(&mut self, event: &[u8]) -> Result<mysql_common::binlog::events::Event, String> {
        // The decoder panics on an event that is shorter than its header says, or than a checksum.
        if number(event, 9, 4) != Some(event.len() as u64) || event.len() < EVENT_HEADER + 5 {
            return Err("a binlog event has a wrong length".to_owned());
        }
        let decoded =
            self.decoder.read(event).map_err(|error| format!("a binlog event is damaged: {error}"))?;
        decoded.ok_or_else(|| "a binlog event is empty".to_owned())
    }
}

/// The state of an export between two events.
pub(super) struct EventFilter {
    selection: ExportSelection,
    /// The selected transactions that precede the first binlog that is read.
    purged: GtidSet,
    /// The selected transactions that have not been purged or found yet.
    outstanding: GtidSet,
    /// The format description of the binlog that is being read, until it is copied. Each binlog's events need
    /// their own, because checksums and the server's version can differ between binlogs.
    pending_format: Option<Bytes>,
    gtids: GtidReader,
    /// Whether the current event belongs to a selected transaction.
    is_copying: bool,
    output: BytesMut,
    transactions: u64,
    bytes: u64,
}

impl EventFilter {
    /// Creates a filter for a dump that starts after the transactions in `preceding`.
    pub(super) fn new(selection: ExportSelection, preceding: &GtidSet) -> Self {
        Self {
            purged: selection.within(preceding),
            outstanding: selection.wanted.subtract(preceding),
            gtids: GtidReader::new(selection.wanted.flavor()),
            selection,
            pending_format: None,
            is_copying: false,
            output: BytesMut::new(),
            transactions: 0,
            bytes: 0,
        }
    }

    /// Handles the next piece of the dump, and returns whether further pieces are needed.
    pub(super) fn push(&mut self, piece: &EventPiece) -> Result<bool, String> {
        let bytes = match piece {
            EventPiece::Continuation(bytes) => bytes,
            EventPiece::First(event) => {
                self.begin_event(event)?;
                event
            }
        };
        if self.is_copying {
            self.write(bytes);
        }
        Ok(self.is_copying || !self.outstanding.is_empty())
    }

    fn begin_event(&mut self, event: &Bytes) -> Result<(), String> {
        match self.gtids.read(event)? {
            Some(gtid) => self.begin_transaction(&gtid),
            None if is_outside_transactions(event[4]) => self.is_copying = false,
            None => {}
        }
        if event[4] == FORMAT_DESCRIPTION {
            self.pending_format = Some(Bytes::copy_from_slice(event));
        }
        Ok(())
    }

    fn begin_transaction(&mut self, gtid: &GtidSet) {
        self.is_copying = self.selection.includes(gtid);
        if !self.is_copying {
            return;
        }
        if self.transactions == 0 {
            self.write(MAGIC);
        }
        if let Some(format) = self.pending_format.take() {
            self.write(&format);
        }
        self.transactions += 1;
        self.outstanding = self.outstanding.subtract(gtid);
    }

    fn write(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
        self.bytes += bytes.len() as u64;
    }

    /// Returns the size of the file so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns how many bytes of the file have not been taken.
    pub(super) fn buffered(&self) -> usize {
        self.output.len()
    }

    /// Removes and returns up to `max` of the file's next bytes.
    pub(super) fn take(&mut self, max: usize) -> Vec<u8> {
        self.output.split_to(max.min(self.output.len())).to_vec()
    }

    pub(super) fn summary(&self) -> ExportSummary {
        let mut missing = self.purged.clone();
        missing.merge(&self.outstanding);
        ExportSummary { transactions: self.transactions, bytes: self.bytes, missing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: u8 = 23;
    const UUID: &str = "3e3e3e3e-3e3e-3e3e-3e3e-3e3e3e3e3e3e";

    fn event(kind: u8, server_id: u32, body: &[u8]) -> Vec<u8> {
        let length = ((EVENT_HEADER + body.len()) as u32).to_le_bytes();
        [&[0, 0, 0, 0, kind][..], &server_id.to_le_bytes(), &length, &[0; 6], body].concat()
    }

    fn format(version: &str) -> Vec<u8> {
        let mut body = [&[4, 0][..], version.as_bytes()].concat();
        body.resize(2 + 50 + 4, 0);
        body.extend([19; 1 + 40]);
        body.extend([0; 5]);
        event(FORMAT_DESCRIPTION, 1, &body)
    }

    /// Returns a MariaDB transaction with one row event.
    fn mariadb(domain: u32, server_id: u32, sequence: u64) -> [Vec<u8>; 2] {
        let gtid = [&sequence.to_le_bytes()[..], &domain.to_le_bytes(), &[0]].concat();
        [event(MARIADB_GTID, server_id, &gtid), event(ROWS, server_id, &gtid)]
    }

    fn mysql(sequence: u64) -> [Vec<u8>; 2] {
        let gtid = [&[0][..], &[0x3e; 16], &sequence.to_le_bytes()].concat();
        [event(GTID, 1, &gtid), event(ROWS, 1, &gtid)]
    }

    /// Returns the file, its summary, and how many events were not needed.
    fn export(flavor: Flavor, sets: [&str; 3], events: &[Vec<u8>]) -> (Vec<u8>, ExportSummary, usize) {
        let [wanted, shared, preceding] = sets.map(|text| GtidSet::parse(flavor, text).unwrap());
        let mut filter = EventFilter::new(ExportSelection { wanted, shared }, &preceding);
        let mut events = events.iter();
        let _ = events.all(|event| filter.push(&EventPiece::First(event.clone().into())).unwrap());
        (filter.take(usize::MAX), filter.summary(), events.len())
    }

    #[test]
    fn each_binlog_contributes_its_format_and_its_selected_transactions() {
        let (old, unused, new) = (format("10.5.1"), format("10.6.1"), format("10.11.1"));
        let events = [
            &[old.clone()][..],
            &mariadb(0, 1, 7),
            &mariadb(0, 1, 8),
            &[event(BINLOG_CHECKPOINT, 1, b"x"), event(ROTATE, 1, b"y"), unused],
            &mariadb(0, 2, 9),
            std::slice::from_ref(&new),
            &mariadb(5, 1, 1),
            &mariadb(0, 2, 10),
        ];
        let sets = ["0-1-8,5-1-1", "0-1-7,0-2-10", "0-1-6"];
        let (file, summary, unread) = export(Flavor::MariaDb, sets, &events.concat());
        assert_eq!(
            file,
            [MAGIC, &old, &mariadb(0, 1, 8).concat(), &new, &mariadb(5, 1, 1).concat()].concat()
        );
        assert_eq!((summary.transactions, summary.bytes, unread), (2, file.len() as u64, 1));
        assert!(summary.missing.is_empty());
    }

    #[test]
    fn the_purged_start_of_a_mariadb_range_is_reported() {
        let events = [&[format("10.11.1")][..], &mariadb(0, 1, 10)].concat();
        let (_, summary, _) = export(Flavor::MariaDb, ["0-1-10", "0-1-7", "0-1-9"], &events);
        assert_eq!((summary.transactions, summary.missing.to_string()), (1, "0-1-9".to_owned()));
    }

    #[test]
    fn purged_and_unlogged_mysql_transactions_are_reported() {
        let sets = ["3-6", "1-2", "1-3"].map(|range| format!("{UUID}:{range}"));
        let events = [&[format("8.4.2")][..], &mysql(4), &mysql(6)].concat();
        let (_, summary, _) = export(Flavor::MySql, sets.each_ref().map(String::as_str), &events);
        assert_eq!((summary.transactions, summary.missing.to_string()), (2, format!("{UUID}:3:5")));
    }

    #[test]
    fn an_export_without_transactions_has_no_bytes() {
        let events = [&[format("10.11.1")][..], &mariadb(0, 2, 10)].concat();
        let (file, summary, _) = export(Flavor::MariaDb, ["0-1-9", "0-1-7", "0-1-9"], &events);
        assert_eq!((file.len(), summary.missing.to_string()), (0, "0-1-9".to_owned()));
    }
}
