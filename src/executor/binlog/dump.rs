//! Reads binlogs over the replication protocol. Unlike a listing, that shows commit timestamps and rows, and needs
//! memory for only one packet however large an event is.

use std::{
    hash::{DefaultHasher, Hasher as _},
    io::Read as _,
    ops::ControlFlow,
};

use super::{LogError, Visit, marker, reader::Reader};
use quorate_core::{
    plan::binlog_match::{Fingerprint, Transaction, TransactionId},
    step::{Coordinates, position::order},
};
use quorate_session::{BinlogDump, EventPiece, binlog_event::*};

/// The longest statement that may be a marker.
const MARKER_BYTES_MAX: usize = 1_024;
/// The number of bytes after which other tasks get to run.
const BYTES_PER_TURN: usize = 256 << 10;

/// Visits the transactions that start from `from` to before `until`.
pub(super) async fn read(
    reader: &mut Reader<'_>,
    (from, until): (&Coordinates, &Coordinates),
    visit: Visit<'_>,
) -> Result<(), LogError> {
    let position = u32::try_from(from.1).map_err(|_| too_large())?;
    let mut link = reader.take_session().await?;
    let session =
        link.as_session().ok_or_else(|| LogError::Permanent("it cannot dump its binlogs".into()))?;
    let mut dump = BinlogDump::start(session, (&from.0, position), reader.time_left()?).await?;
    let (mut decoder, mut bytes) = (Decoder::new(from.clone()), 0);
    while decoder.pending > 0 || order(&decoder.at) < order(until) {
        // A server that shuts down ends the dump as if its binlogs ended there.
        let piece = dump.next().await?.ok_or_else(|| LogError::Transient("the dump ended early".into()))?;
        let (EventPiece::First(data) | EventPiece::Continuation(data)) = &piece;
        bytes += data.len();
        if decoder.push(&piece)?.is_some_and(|ended| visit(ended) == ControlFlow::Break(())) {
            return Ok(());
        }
        if bytes >= BYTES_PER_TURN {
            bytes = 0;
            reader.time_left()?;
            tokio::task::yield_now().await;
        }
    }
    if let Some(last) = decoder.open {
        let _ = visit(last.finish());
    }
    Ok(())
}

fn too_large() -> LogError {
    LogError::Permanent("a transaction starts beyond 4 GiB in its binlog".into())
}

/// A transaction whose end has not been seen.
struct OpenTransaction {
    start: Coordinates,
    writer: u32,
    /// `None` if only its content identifies it.
    id: Option<TransactionId>,
    content: DefaultHasher,
    marker: Option<String>,
}

impl OpenTransaction {
    fn finish(self) -> Transaction {
        let id = self.id.unwrap_or_else(|| TransactionId::Content(self.content.finish()));
        Transaction {
            start: self.start,
            fingerprint: Fingerprint { writer: self.writer, id },
            marker: self.marker,
        }
    }
}

/// Joins events to transactions.
struct Decoder {
    /// The end of the last event.
    at: Coordinates,
    has_checksums: bool,
    /// Whether a position in this file has exceeded 32 bits.
    has_wrapped: bool,
    open: Option<OpenTransaction>,
    /// The bytes of the last event that have not arrived, and how many of those are content.
    pending: usize,
    pending_content: usize,
}

impl Decoder {
    fn new(at: Coordinates) -> Self {
        Self { at, has_checksums: false, has_wrapped: false, open: None, pending: 0, pending_content: 0 }
    }

    /// Takes the next piece of the dump, and returns the transaction that has ended before it.
    fn push(&mut self, piece: &EventPiece) -> Result<Option<Transaction>, LogError> {
        match piece {
            EventPiece::Continuation(bytes) => {
                self.pending = self.pending.saturating_sub(bytes.len());
                self.hash(bytes);
                Ok(None)
            }
            EventPiece::First(bytes) => {
                let started = self
                    .decode(bytes)
                    .ok_or_else(|| LogError::Permanent("a binlog event is damaged".into()))?;
                match started {
                    Some(_) if self.has_wrapped => Err(too_large()),
                    Some(next) => Ok(self.open.replace(next).map(OpenTransaction::finish)),
                    None => Ok(None),
                }
            }
        }
    }

    /// Returns `None` if the event is damaged, and otherwise the transaction that it starts, if any.
    fn decode(&mut self, event: &[u8]) -> Option<Option<OpenTransaction>> {
        let (kind, length, end) = (*event.get(4)?, number(event, 9, 4)? as usize, number(event, 13, 4)?);
        (self.pending, self.pending_content) = (length.checked_sub(event.len())?, 0);
        if kind == FORMAT_DESCRIPTION {
            self.has_checksums = *event.get(length.checked_sub(CHECKSUM + 1)?)? == 1;
        }
        if kind == ROTATE {
            // The first rotation comes before the format description, so only its bytes show if it has a checksum.
            let (rest, checksum) = event.split_last_chunk::<CHECKSUM>()?;
            let event = if crc32fast::hash(rest).to_le_bytes() == *checksum { rest } else { event };
            let name = String::from_utf8_lossy(event.get(EVENT_HEADER + 8..)?).into_owned();
            (self.at, self.has_wrapped) = ((name, number(event, EVENT_HEADER, 8)?), false);
            return Some(None);
        }
        let start = if end == 0 { self.at.1 } else { end.saturating_sub(length as u64) };
        // MariaDB 11.4 leaves out the end positions inside a transaction. The header of a file is also sent
        // without them, if the dump starts later in that file.
        if end != 0 || !matches!(kind, FORMAT_DESCRIPTION | START_ENCRYPTION) {
            self.has_wrapped |= start + (1 << 31) < self.at.1;
            self.at.1 = start + length as u64;
        }
        let body_length = length.checked_sub(EVENT_HEADER + if self.has_checksums { CHECKSUM } else { 0 })?;
        let body = event.get(EVENT_HEADER..event.len().min(EVENT_HEADER + body_length))?;
        let id = match kind {
            MARIADB_GTID => Some(TransactionId::Gtid {
                domain: number(body, 8, 4)? as u32,
                sequence: number(body, 0, 8)?,
            }),
            GTID | ANONYMOUS_GTID => original_commit_time(body).map(TransactionId::CommitTime),
            TAGGED_GTID => None,
            _ => {
                self.add_content(kind, body, body_length)?;
                return Some(None);
            }
        };
        let (start, writer) = ((self.at.0.clone(), start), number(event, 5, 4)? as u32);
        Some(Some(OpenTransaction { start, writer, id, content: DefaultHasher::new(), marker: None }))
    }

    fn add_content(&mut self, kind: u8, body: &[u8], body_length: usize) -> Option<()> {
        let Some(open) = &mut self.open else { return Some(()) };
        let content = match kind {
            QUERY | COMPRESSED_QUERY => query_statement(body)?,
            _ if open.id.is_some() => return Some(()),
            TABLE_MAP => table_name(body)?,
            _ => rows(kind, body).unwrap_or_default(),
        };
        if matches!(kind, QUERY | COMPRESSED_QUERY) && content.len() <= MARKER_BYTES_MAX {
            let statement = if kind == QUERY { content.to_vec() } else { decompress(content)? };
            open.marker = open.marker.take().or_else(|| marker::name(&String::from_utf8_lossy(&statement)));
        }
        if open.id.is_none() && !matches!(content, b"" | b"BEGIN" | b"COMMIT") {
            self.pending_content = content.len() + (body_length - body.len());
            self.hash(content);
        }
        Some(())
    }

    fn hash(&mut self, bytes: &[u8]) {
        let content = &bytes[..bytes.len().min(self.pending_content)];
        self.pending_content -= content.len();
        self.open.iter_mut().for_each(|open| open.content.write(content));
    }
}

/// Returns the time at which a transaction first committed, if its GTID event has it (MySQL 8.0 and later). It
/// follows the server's own commit time if the highest bit of that is set, and otherwise equals it.
fn original_commit_time(body: &[u8]) -> Option<u64> {
    const AT: usize = 42;
    const BYTES: usize = 7;
    let own = number(body, AT, BYTES)?;
    let original = if own >> 55 == 1 { number(body, AT + BYTES, BYTES)? } else { own };
    (original != 0).then_some(original)
}

/// Returns the names of the schema and the table in a table map event, each with its length.
fn table_name(body: &[u8]) -> Option<&[u8]> {
    let table_at = 8 + usize::from(*body.get(8)?) + 2;
    body.get(8..table_at + 1 + usize::from(*body.get(table_at)?))
}

/// Returns the rows of a row event. They follow the table id, flags, extra data, the number of columns, and one
/// bitmap of the columns for each row image.
fn rows(kind: u8, body: &[u8]) -> Option<&[u8]> {
    let columns_at = match kind {
        23..=25 => 8,
        30..=32 => 8 + number(body, 8, 2)? as usize,
        _ => return None,
    };
    let (columns, bitmaps_at) = match *body.get(columns_at)? {
        0xfc => (number(body, columns_at + 1, 2)? as usize, columns_at + 3),
        columns => (usize::from(columns), columns_at + 1),
    };
    let images = if matches!(kind, 24 | 31) { 2 } else { 1 };
    body.get(bitmaps_at + images * columns.div_ceil(8)..)
}

/// Returns the start of a statement that MariaDB has compressed. Its first byte has the size of a length field.
fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let stream = compressed.get(1 + usize::from(compressed.first()? & 7)..)?;
    let mut statement = Vec::new();
    flate2::read::ZlibDecoder::new(stream).take(MARKER_BYTES_MAX as u64).read_to_end(&mut statement).ok()?;
    Some(statement)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = ((EVENT_HEADER + body.len()) as u32).to_le_bytes();
        [&[0, 0, 0, 0, kind, 7, 0, 0, 0][..], &length, &[0; 6], body].concat()
    }

    /// Returns the transaction of `events`, each of which arrives in pieces of `piece_bytes`.
    fn decode(events: &[Vec<u8>], piece_bytes: usize) -> Transaction {
        let mut decoder = Decoder::new(("binlog.000001".into(), 4));
        for (index, piece) in events.iter().flat_map(|event| event.chunks(piece_bytes).enumerate()) {
            let wrap = if index == 0 { EventPiece::First } else { EventPiece::Continuation };
            decoder.push(&wrap(piece.to_vec().into())).unwrap();
        }
        decoder.open.unwrap().finish()
    }

    #[test]
    fn a_replica_logs_the_original_commit_time_after_its_own() {
        let time = |microseconds: u64| microseconds.to_le_bytes()[..7].to_vec();
        let id = |times: &[Vec<u8>]| {
            decode(&[event(ANONYMOUS_GTID, &[vec![0; 42], times.concat()].concat())], 100).fingerprint.id
        };
        assert_eq!(id(&[time(900)]), TransactionId::CommitTime(900));
        assert_eq!(id(&[time(950 | 1 << 55), time(900)]), TransactionId::CommitTime(900));
        assert!(matches!(id(&[time(950 | 1 << 55), time(0)]), TransactionId::Content(_)));
    }

    #[test]
    fn without_a_commit_time_the_rows_identify_a_transaction() {
        let id = |table_id: u8, value: u8, piece_bytes| {
            let rows = [&[table_id, 0, 0, 0, 0, 0, 1, 0, 2, 0, 1, 0xff][..], &[value; 200]].concat();
            decode(&[event(ANONYMOUS_GTID, &[0; 42]), event(30, &rows)], piece_bytes).fingerprint
        };
        assert_eq!(id(1, 5, 1_000), id(2, 5, 64));
        assert_ne!(id(1, 5, 64), id(1, 6, 64));
    }

    #[test]
    fn damaged_events_cause_no_panic() {
        let rng = &mut StdRng::seed_from_u64(54);
        let kinds =
            [QUERY, ROTATE, FORMAT_DESCRIPTION, TABLE_MAP, 24, 30, GTID, MARIADB_GTID, COMPRESSED_QUERY];
        let (mut decoder, mut refused) = (Decoder::new(Coordinates::default()), 0);
        for _ in 0..50_000 {
            let highest = if rng.random() { 3 } else { u8::MAX };
            let body: Vec<u8> = (0..rng.random_range(0..70)).map(|_| rng.random_range(0..=highest)).collect();
            let mut bytes = event(kinds[rng.random_range(0..kinds.len())], &body);
            let changed = rng.random_range(0..bytes.len());
            bytes[changed] = rng.random();
            bytes.truncate(rng.random_range(0..400));
            refused += usize::from(decoder.push(&EventPiece::First(bytes.into())).is_err());
        }
        assert!((1_000..49_000).contains(&refused), "{refused}");
    }
}
