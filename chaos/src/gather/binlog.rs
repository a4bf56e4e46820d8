//! Parses a server's binlog files to find which rows of the clients' table originated there, and when.
//!
//! The files are read directly, so that dead servers are covered too. Only the necessary parts of the format
//! are parsed ("Binary Log Event Structure" in both manuals): event headers, the commit time in MySQL's GTID
//! event, compressed transactions, table maps, inserted rows of two BIGINT columns, and the clients' `INSERT`.
//! A file truncated by a kill is read up to its
//! last whole event.

use crate::check::evidence::Commit;
use std::collections::BTreeMap;

const MAGIC: [u8; 4] = [0xfe, b'b', b'i', b'n'];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const HEADER: usize = 19;
const CHECKSUM: usize = 4;

const QUERY: u8 = 2;
const FORMAT_DESCRIPTION: u8 = 15;
const TABLE_MAP: u8 = 19;
const WRITE_ROWS_V1: u8 = 23;
const WRITE_ROWS_V2: u8 = 30;
const MYSQL_GTID: u8 = 33;
const ANONYMOUS_GTID: u8 = 34;
const TRANSACTION_PAYLOAD: u8 = 40;
/// MariaDB's last status variable of a statement that reads the clock, with its microseconds.
const HRNOW: u8 = 128;

/// Offset of the immediate commit time in MySQL's GTID event, after the flags, UUID, number and logical clock
/// fields.
const COMMIT_TIME: usize = 1 + 16 + 8 + 1 + 8 + 8;

/// Returns the rows that originated on the server with `server_id`, labelled with its `number`.
pub fn commits(file: &[u8], server_id: u32, number: usize) -> Vec<Commit> {
    let mut parser =
        BinlogParser { number, server_id, tables: BTreeMap::new(), commit_ms: None, found: Vec::new() };
    parser.parse_events(file.strip_prefix(&MAGIC).unwrap_or_default());
    parser.found
}

struct BinlogParser {
    number: usize,
    server_id: u32,
    /// By table id: whether it is the clients' table.
    tables: BTreeMap<u64, bool>,
    /// Commit time of the current transaction.
    commit_ms: Option<f64>,
    found: Vec<Commit>,
}

impl BinlogParser {
    /// Parses the events of a file, or of a compressed transaction.
    fn parse_events(&mut self, mut rest: &[u8]) {
        let mut checksum = 0;
        // The event header has the type at offset 4, the originating server id at 5 and the event size at 9.
        while let Some(size) = number_at(rest, 9, 4).map(|size| size as usize).filter(|size| *size >= HEADER)
        {
            let Some(event) = rest.get(..size) else { break };
            rest = &rest[size..];
            let (kind, origin_server_id) = (event[4], number_at(event, 5, 4));
            if kind == FORMAT_DESCRIPTION {
                // The event's last five bytes are the checksum algorithm and its own checksum.
                checksum = if event[size - 1 - CHECKSUM] == 1 { CHECKSUM } else { 0 };
                continue;
            }
            let body = &event[HEADER..(size - checksum).max(HEADER)];
            // A malformed event is ignored.
            if origin_server_id == Some(u64::from(self.server_id)) {
                let _ = self.parse_event(kind, number_at(event, 0, 4).unwrap_or(0), body);
            }
        }
    }

    fn parse_event(&mut self, kind: u8, seconds: u64, body: &[u8]) -> Option<()> {
        match kind {
            QUERY => {
                let (status, text) = body.get(13..)?.split_at_checked(number_at(body, 11, 2)? as usize)?;
                let (_, values) =
                    str::from_utf8(text).ok()?.split_once("INSERT INTO app.writes (id, at_ms) VALUES (")?;
                let micros = status
                    .last_chunk::<4>()
                    .filter(|last| last[0] == HRNOW)
                    .and_then(|last| number_at(last, 1, 3));
                let at_ms =
                    self.commit_ms.or(micros.map(|micros| (seconds * 1_000 + micros / 1_000) as f64))?;
                self.found.push(Commit {
                    server: self.number,
                    id: values.split_once(',')?.0.parse().ok()?,
                    at_ms,
                });
            }
            MYSQL_GTID | ANONYMOUS_GTID => {
                // The top bit signals that the original commit time follows, as in a binlog that a replica wrote.
                let immediate = number_at(body, COMMIT_TIME, 7)?;
                let time =
                    if immediate >> 55 == 0 { immediate } else { number_at(body, COMMIT_TIME + 7, 7)? };
                self.commit_ms = Some(time as f64 / 1000.0);
            }
            TRANSACTION_PAYLOAD => {
                // A few fields about the compression come first.
                let frame = body.windows(ZSTD_MAGIC.len()).position(|bytes| bytes == ZSTD_MAGIC)?;
                self.parse_events(&zstd::decode_all(&body[frame..]).ok()?);
            }
            TABLE_MAP => {
                let name = |at: usize| {
                    let length = usize::from(*body.get(at)?);
                    Some((body.get(at + 1..at + 1 + length)?, at + 2 + length))
                };
                let (database, at) = name(8)?;
                let (table, _) = name(at)?;
                self.tables.insert(number_at(body, 0, 6)?, (database, table) == (b"app", b"writes"));
            }
            WRITE_ROWS_V1 | WRITE_ROWS_V2 if self.tables.get(&number_at(body, 0, 6)?) == Some(&true) => {
                let extra = if kind == WRITE_ROWS_V2 { number_at(body, 8, 2)? as usize } else { 0 };
                // Number of columns (2, in one byte), which of them are present (one byte), then the rows.
                self.rows(body.get(8 + extra + 2..)?);
            }
            _ => {}
        }
        Some(())
    }

    /// Parses rows, each a one-byte NULL bitmap followed by `id` and `at_ms`.
    fn rows(&mut self, rows: &[u8]) {
        for row in rows.as_chunks::<{ 1 + 8 + 8 }>().0 {
            let (Some(id), Some(written)) = (number_at(row, 1, 8), number_at(row, 9, 8)) else { continue };
            let at_ms = self.commit_ms.unwrap_or(written as f64);
            self.found.push(Commit { server: self.number, id: id as i64, at_ms });
        }
    }
}

/// Reads a little-endian number.
fn number_at(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    let bytes = bytes.get(at..at + length)?;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real binlogs with the first three rows of a run.
    const MYSQL: &[u8] = include_bytes!("binlog/mysql-9.7.bin");
    const MARIADB: &[u8] = include_bytes!("binlog/mariadb-10.11.bin");

    #[test]
    fn rows_of_both_flavours_are_read() {
        let rows = |file: &[u8]| -> Vec<(i64, f64)> {
            commits(file, 101, 1).iter().map(|commit| (commit.id, commit.at_ms)).collect()
        };
        // The time is the commit time on MySQL, and the row's `at_ms` on MariaDB.
        let mysql = [(7, 1795345798436.772), (1, 1795345798448.214), (8, 1795345798448.233)];
        let mariadb = [(6, 1795345802765.0), (4, 1795345802765.0), (7, 1795345802767.0)];
        assert_eq!((rows(MYSQL), rows(MARIADB)), (mysql.to_vec(), mariadb.to_vec()));
    }

    #[test]
    fn what_another_server_wrote_or_another_table_holds_does_not_count() {
        for file in [MYSQL, MARIADB] {
            assert_eq!(commits(file, 102, 2), []);
            let mut renamed = file.to_vec();
            for at in 0..renamed.len() {
                // Match the length-prefixed name in a table map, but not the text of a statement.
                if renamed[at..].starts_with(b"\x06writes\0") {
                    renamed[at + 1] = b'W';
                }
            }
            assert_eq!(commits(&renamed, 101, 1), []);
        }
    }

    #[test]
    fn a_file_may_end_anywhere() {
        for file in [MYSQL, MARIADB] {
            let whole = commits(file, 101, 1);
            for length in 0..file.len() {
                let part = commits(&file[..length], 101, 1);
                assert_eq!(part, whole[..part.len()]);
            }
        }
    }
}
