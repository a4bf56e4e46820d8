//! Finds transactions in a server's binlogs, by reading them over the replication protocol.

use std::time::Duration;

use futures::StreamExt as _;
use mysql_async::{
    BinlogStreamRequest, Sid,
    binlog::events::{Event, GtidEvent},
};
use tokio::time::{Instant, timeout_at};

use super::{Session, SessionError, binlog_event::*, literal};
use quorate_model::{
    binlog_export::READER_SERVER_ID_BASE,
    binlog_transaction::BinlogTransaction,
    gtid::GtidSet,
    server::Flavor,
    text::{redact_passwords, sanitize_text},
};

/// The maximum number of transactions that are returned.
const TRANSACTIONS_MAX: usize = 100;
/// How many characters of a statement are kept.
const STATEMENT_MAX: usize = 200;
/// How many of the newest binlogs are searched on MariaDB, which cannot locate a transaction by its GTID.
const FILES_MAX: usize = 5;

impl Session {
    /// Returns the transactions of `wanted` that are in the server's binlogs. `executed` is the server's
    /// whole GTID set, which lets a MySQL server skip all other transactions. A MariaDB set records only where a
    /// range ends, so there the caller should pass the part of `executed` that comes before the wanted range.
    pub async fn read_transactions(
        mut self,
        executed: &GtidSet,
        wanted: &GtidSet,
        timeout: Duration,
    ) -> Result<Vec<BinlogTransaction>, SessionError> {
        let deadline = Instant::now() + timeout;
        let skipped = if executed.contains(wanted) { executed.subtract(wanted) } else { executed.clone() };
        let files = self.binlog_files(timeout).await;
        let (file, files) = match self.flavor() {
            Flavor::MySql => (String::new(), files.unwrap_or_default()),
            Flavor::MariaDb => {
                let files = files?;
                (self.first_file(&files, wanted, &skipped, timeout).await?, files)
            }
        };
        let mut binlog = file.clone();
        // Each reader needs its own id, because a server disconnects a replica when another one connects with
        // the same id.
        let number = READER_SERVER_ID_BASE + self.id().unwrap_or_default() % 60_000;
        let request = BinlogStreamRequest::new(number);
        let request = request.with_non_blocking().with_filename(file.as_bytes()).with_pos(4);
        let request = match self.flavor() {
            Flavor::MySql => request.with_gtid().with_gtid_set(sids(&executed.subtract(wanted))),
            Flavor::MariaDb => request,
        };
        let flavor = self.flavor();
        // The session cannot be used after a binlog dump.
        self.consume(|conn| async move {
            let timed_out = |_| SessionError::Silent { awaited: "binlog", after: timeout };
            let mut stream =
                timeout_at(deadline, conn.get_binlog_stream(request)).await.map_err(timed_out)??;
            let (mut found, mut is_wanted): (Vec<BinlogTransaction>, bool) = (Vec::new(), false);
            while let Some(event) = timeout_at(deadline, stream.next()).await.map_err(timed_out)? {
                let event = event?;
                let (header, data) = (event.header(), event.data());
                if header.event_type_raw() == ROTATE {
                    // The name follows the position, and may itself be followed by a checksum.
                    let name = data.get(8..).unwrap_or_default();
                    let known = files.iter().rev().find(|file| name.starts_with(file.as_bytes()));
                    binlog = known.cloned().unwrap_or_default();
                }
                let gtid = match header.event_type_raw() {
                    TAGGED_GTID => Some(tagged_gtid(&event)?),
                    other => event_gtid(other, header.server_id(), data),
                };
                if let Some(gtid) = gtid {
                    let name = GtidSet::parse(flavor, &gtid).ok();
                    is_wanted = name.is_some_and(|name| wanted.contains(&name) && !skipped.contains(&name));
                    if is_wanted && found.len() == TRANSACTIONS_MAX {
                        break;
                    }
                    let (at_s, server_id) = (header.timestamp(), header.server_id());
                    found.extend(is_wanted.then(|| BinlogTransaction {
                        gtid,
                        binlog: binlog.clone(),
                        at_s,
                        server_id,
                        ..BinlogTransaction::default()
                    }));
                    continue;
                }
                let Some(transaction) = found.last_mut().filter(|_| is_wanted) else { continue };
                match header.event_type_raw() {
                    TABLE_MAP => transaction.tables.extend(table(data)),
                    QUERY => take_query(transaction, data),
                    _ => {}
                }
            }
            Ok(found)
        })
        .await
    }

    /// Returns the names of the binlogs, oldest first.
    pub(super) async fn binlog_files(&mut self, timeout: Duration) -> Result<Vec<String>, SessionError> {
        let sets = self.run("SHOW BINARY LOGS", timeout).await?;
        let rows = sets.first().map(|set| set.rows().collect::<Vec<_>>()).unwrap_or_default();
        Ok(rows.iter().filter_map(|row| row.get("log_name").map(str::to_owned)).collect())
    }

    /// Returns the newest binlog that starts before all transactions that are in `wanted` but not in `skipped`.
    async fn first_file(
        &mut self,
        files: &[String],
        wanted: &GtidSet,
        skipped: &GtidSet,
        timeout: Duration,
    ) -> Result<String, SessionError> {
        // Without this, the server treats the reader as an old replica and omits the GTIDs.
        self.run("SET @mariadb_slave_capability=4", timeout).await?;
        let mut last = String::new();
        for file in files.iter().rev().take(FILES_MAX).cloned() {
            let sets =
                self.run(&format!("SELECT BINLOG_GTID_POS({},4) AS place", literal(&file)), timeout).await?;
            let position = sets.first().and_then(|set| Some(set.first()?.get("place")?.to_owned()));
            last = file;
            let before = GtidSet::parse(Flavor::MariaDb, &position.unwrap_or_default());
            if before.is_ok_and(|before| precedes_wanted(&before, wanted, skipped)) {
                break;
            }
        }
        Ok(last)
    }
}

/// Returns whether a MariaDB binlog position lies before every transaction that is in `wanted` but not in `skipped`.
fn precedes_wanted(position: &GtidSet, wanted: &GtidSet, skipped: &GtidSet) -> bool {
    skipped.contains(&position.intersection(wanted))
}

/// Records the connection and statement of a query event.
fn take_query(transaction: &mut BinlogTransaction, data: &[u8]) {
    let (Some(thread), Some(statement)) = (number(data, 0, 4), query_statement(data)) else { return };
    transaction.connection = u32::try_from(thread).ok();
    let statement = String::from_utf8_lossy(statement).into_owned();
    if !matches!(statement.as_str(), "BEGIN" | "COMMIT") && transaction.statement.is_empty() {
        transaction.statement = sanitize_text(&redact_passwords(&statement), STATEMENT_MAX);
    }
}

/// Returns the GTID of the transaction that starts with this event, if it is a GTID event.
pub(super) fn event_gtid(event: u8, server_id: u32, data: &[u8]) -> Option<String> {
    match event {
        GTID => {
            let uuid = uuid::Uuid::from_slice(data.get(1..17)?).ok()?;
            Some(format!("{uuid}:{}", number(data, 17, 8)?))
        }
        MARIADB_GTID => Some(format!("{}-{server_id}-{}", number(data, 8, 4)?, number(data, 0, 8)?)),
        _ => None,
    }
}

/// Returns the `uuid:tag:number` of a tagged transaction (MySQL 8.3 and later).
pub(super) fn tagged_gtid(event: &Event) -> Result<String, SessionError> {
    let unreadable = |error| SessionError::Protocol(format!("a tagged GTID event cannot be read: {error}"));
    let gtid: GtidEvent = event.read_event().map_err(unreadable)?;
    let tag = gtid.tag().map(|tag| format!("{tag}:")).unwrap_or_default();
    Ok(format!("{}:{tag}{}", uuid::Uuid::from_bytes(gtid.sid()), gtid.gno()))
}

/// Returns `database.table` from a table map event. After the table id and flags, each name has a length
/// prefix and a trailing zero.
fn table(data: &[u8]) -> Option<String> {
    let text = |at: usize| {
        let length = usize::from(*data.get(at)?);
        Some((String::from_utf8_lossy(data.get(at + 1..at + 1 + length)?).into_owned(), at + length + 2))
    };
    let (database, next) = text(8)?;
    let (table, _) = text(next)?;
    Some(sanitize_text(&format!("{database}.{table}"), STATEMENT_MAX))
}

/// Returns a set in the form that the replication protocol uses.
fn sids(set: &GtidSet) -> Vec<Sid<'static>> {
    set.to_string().split(',').filter_map(|of_source| of_source.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_starts_before_the_first_wanted_transaction() {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        let (wanted, skipped) = (set("0-101-649"), set("0-101-639"));
        assert!(!precedes_wanted(&set("0-101-640"), &wanted, &skipped), "640 is in an earlier binlog");
        assert!(precedes_wanted(&set("0-101-639"), &wanted, &skipped));
        assert!(precedes_wanted(&set("0-102-700"), &wanted, &skipped));
    }

    #[test]
    fn events_are_read_as_servers_write_them() {
        let mut gtid = vec![0];
        gtid.extend([0x3e; 16]);
        gtid.extend(7_u64.to_le_bytes());
        assert_eq!(event_gtid(GTID, 1, &gtid).as_deref(), Some("3e3e3e3e-3e3e-3e3e-3e3e-3e3e3e3e3e3e:7"));
        let mut maria = 9_u64.to_le_bytes().to_vec();
        maria.extend([2, 0, 0, 0, 0]);
        assert_eq!(event_gtid(MARIADB_GTID, 104, &maria).as_deref(), Some("2-104-9"));
        let mut map = vec![0; 8];
        map.extend(b"\x03app\0\x02t1\0\x01");
        assert_eq!(table(&map).as_deref(), Some("app.t1"));
        assert_eq!(table(&map[..12]), None, "a truncated event has no table");
        let mut query = vec![43, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 2, 0, 1, 1];
        query.extend(b"app\0FLUSH TABLES");
        let mut written = BinlogTransaction::default();
        take_query(&mut written, &query);
        assert_eq!((written.connection, written.statement.as_str()), (Some(43), "FLUSH TABLES"));
    }
}
