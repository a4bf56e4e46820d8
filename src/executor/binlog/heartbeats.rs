//! Finds out whether a replica writes nothing of its own but heartbeats (`core::analysis::heartbeats`). Its binlog is
//! read while its own GTIDs advance, and once if its source lacks them. The first time includes the latest older files.

use std::{
    ops::ControlFlow,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    FIRST_EVENT, LogError, LogKind,
    listing::{self, Event},
    reader::Reader,
};
use crate::{Executor, ExecutorContext};
use quorate_core::step::{
    Coordinates,
    position::{next_binlog_name, order},
};
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// How much of the older binlogs is examined, so that a restarted node finds an earlier write again.
const LOOKBACK_BYTES: u64 = 2 << 30;
/// The timeout for reading the GTIDs of a replica's source.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the heartbeat table of a replica's cluster, as `DATABASE.TABLE`.
pub type HeartbeatTableLookup = Arc<dyn Fn(&ServerId) -> Option<String> + Send + Sync>;

/// What has been learnt about the transactions that one replica has written itself.
#[derive(Debug, Default)]
pub struct OwnWrites {
    /// Its own GTIDs and the end of its binlogs at the last sample.
    last_sample: Option<(GtidSet, Coordinates)>,
    /// The position from which the binlog has not been examined.
    next: Option<Coordinates>,
    /// Whether there may be own transactions from `next` on.
    is_behind: bool,
    /// Whether its own GTIDs have been compared with those of its source.
    is_compared: bool,
    has_heartbeats: bool,
    /// The GTID of its last transaction that was no heartbeat.
    last_other: Option<GtidSet>,
    /// The result of the last examination that reached the end of the binlogs.
    finding: Option<GtidSet>,
    /// Whether the last attempt has failed, so that `finding` may lack a write.
    has_failed: bool,
}

impl OwnWrites {
    /// Returns the replica's last write beside its heartbeats, which may be empty. Returns `None` without heartbeats.
    pub fn beside_heartbeats(&self) -> Option<&GtidSet> {
        self.finding.as_ref().filter(|_| !self.has_failed)
    }

    /// Examines what is new, and returns whether the replica may be writing.
    async fn sample(&mut self, reader: &mut Reader<'_>, table: &str) -> Result<bool, LogError> {
        let own = reader.facts.executed.written_by(&reader.facts.identity);
        let end = reader.binlog_end().await?.at;
        let Some((own_before, end_before)) = self.last_sample.replace((own.clone(), end.clone())) else {
            return Ok(!own.is_empty());
        };
        if !own.contains(&own_before) || order(&end) < order(&end_before) {
            return Err(LogError::Permanent("its binlogs were reset".into()));
        }
        self.is_behind |= own != own_before;
        if !self.is_behind {
            // The GTIDs are read first, so they say nothing about the last moments before `end`.
            self.next = self.next.take().map(|_| end_before);
            return Ok(false);
        }
        self.examine(reader, table, (&own, &end)).await?;
        (self.next, self.is_behind) = (Some(end), false);
        let last_other = self.last_other.clone().unwrap_or_else(|| GtidSet::empty(own.flavor()));
        self.finding = self.has_heartbeats.then_some(last_other);
        Ok(true)
    }

    /// Notes whether a replica that is not writing now has earlier writes to examine. Those of a former primary have
    /// reached its source, and are not worth reading.
    async fn compare_with_source(&mut self, context: &ExecutorContext, facts: &ServerFacts) {
        let own = facts.executed.written_by(&facts.identity);
        let [channel] = &facts.channels[..] else { return };
        if self.is_compared || self.next.is_some() || own.is_empty() || !channel.replicates() {
            return;
        }
        let until = Instant::now() + SOURCE_TIMEOUT;
        if let Ok(source) = Reader::open(context, &channel.source, until).await {
            self.is_compared = true;
            self.is_behind |= !source.facts.executed.contains(&own);
            source.close().await;
        }
    }

    /// Reads the transactions that start before `end`, and keeps its progress if the time runs out.
    async fn examine(
        &mut self,
        reader: &mut Reader<'_>,
        table: &str,
        (own, end): (&GtidSet, &Coordinates),
    ) -> Result<(), LogError> {
        let server_id = reader.facts.identity.server_id;
        let mut from = match self.next.clone() {
            Some(next) => next,
            None => (first_to_examine(&reader.binlogs().await?).unwrap_or(&end.0).clone(), FIRST_EVENT),
        };
        while order(&from) < order(end) {
            let mut own_transaction = None;
            let _ = listing::read_file(reader, &LogKind::ListedBinlog, (&from.0, from.1), &mut |event| {
                if event.starts_transaction() {
                    let start = (from.0.clone(), event.position);
                    if order(&start) >= order(end) {
                        return ControlFlow::Break(());
                    }
                    self.next = Some(start);
                    own_transaction = (event.server_id == server_id)
                        .then(|| gtid(own.flavor(), event.info).unwrap_or_else(|| own.clone()));
                }
                match own_transaction.as_ref().zip(is_heartbeat(event, table)) {
                    Some((_, true)) => self.has_heartbeats = true,
                    Some((gtid, false)) => self.last_other = Some(gtid.clone()),
                    None => {}
                }
                ControlFlow::Continue(())
            })
            .await?;
            let Some(next) = next_binlog_name(&from.0) else { break };
            from = (next, FIRST_EVENT);
        }
        Ok(())
    }
}

/// Returns the oldest of the binlogs, given with their sizes, from which at most [`LOOKBACK_BYTES`] follow.
fn first_to_examine(binlogs: &[(String, Option<u64>)]) -> Option<&String> {
    let mut total = 0;
    let recent = binlogs.iter().rev().take_while(|(_, size)| {
        total += size.unwrap_or(LOOKBACK_BYTES);
        total <= LOOKBACK_BYTES
    });
    recent.last().map(|(name, _)| name)
}

/// Reads the GTID from a text such as `BEGIN GTID 0-1-5 cid=7` or `SET @@SESSION.GTID_NEXT= 'UUID:5'`.
fn gtid(flavor: Flavor, info: &str) -> Option<GtidSet> {
    let text = match flavor {
        Flavor::MariaDb => info.rsplit_once("GTID ")?.1.split_whitespace().next()?,
        Flavor::MySql => info.split('\'').nth(1)?,
    };
    GtidSet::parse(flavor, text).ok()
}

/// Returns whether an event changes only the heartbeat table, or `None` if it names no change.
fn is_heartbeat(event: &Event<'_>, table: &str) -> Option<bool> {
    match event.kind {
        "Table_map" => {
            Some(event.info.split_once('(').is_some_and(|(_, name)| name.strip_suffix(')') == Some(table)))
        }
        "Query" if ["BEGIN", "COMMIT"].contains(&event.info) => None,
        "Query" | "Query_compressed" | "Execute_load_query" => {
            Some(changed_table(event.info).is_some_and(|changed| changed == table))
        }
        _ => None,
    }
}

/// Returns the one table of a plain `INSERT`, `REPLACE` or `UPDATE`, with its schema.
fn changed_table(info: &str) -> Option<String> {
    let used = info.strip_prefix("use ").and_then(|rest| rest.split_once("; "));
    let (schema, statement) = used.unwrap_or(("", info));
    let words = statement.split(|c: char| c.is_whitespace() || c == '(').filter(|word| !word.is_empty());
    let words: Vec<&str> = words.take(4).collect();
    let is = |word: &str, keyword: &str| word.eq_ignore_ascii_case(keyword);
    let name = match words[..] {
        [verb, name, set, ..] if is(verb, "UPDATE") && is(set, "SET") => name,
        [verb, into, name, ..] if (is(verb, "INSERT") || is(verb, "REPLACE")) && is(into, "INTO") => name,
        [verb, ignore, into, name] if is(verb, "INSERT") && is(ignore, "IGNORE") && is(into, "INTO") => name,
        _ => return None,
    };
    Some(if name.contains('.') { name.to_owned() } else { format!("{schema}.{name}") }.replace('`', ""))
}

impl Executor {
    /// Lets the executor examine the own writes of the servers for which `table_of` names a heartbeat table.
    pub fn with_heartbeat_tables(self, table_of: HeartbeatTableLookup) -> Self {
        let options =
            ExecutorContext { heartbeat_tables: Some(table_of), ..ExecutorContext::clone(&self.options()) };
        Self { options: Mutex::new(Arc::new(options)), ..self }
    }

    pub fn heartbeat_table(&self, server: &ServerId) -> Option<String> {
        self.options().heartbeat_tables.as_ref().and_then(|table_of| table_of(server))
    }

    /// Brings `known` up to date, and returns whether the replica should be examined again soon.
    pub async fn examine_own_writes(
        &self,
        address: &Address,
        table: &str,
        known: &mut OwnWrites,
        within: Duration,
    ) -> bool {
        let context = self.options();
        let Ok(mut reader) = Reader::open(&context, address, Instant::now() + within).await else {
            known.has_failed = true;
            return known.finding.is_some();
        };
        known.compare_with_source(&context, &reader.facts).await;
        let result = known.sample(&mut reader, table).await;
        reader.close().await;
        known.has_failed = result.is_err();
        result.unwrap_or_else(|error| {
            tracing::debug!(%address, %error, "the replica's own writes were not examined");
            let is_permanent = matches!(error, LogError::Permanent(_));
            if is_permanent {
                *known = OwnWrites::default();
            }
            !is_permanent
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_change_of_the_table_is_a_heartbeat() {
        for (kind, info, expected) in [
            ("Table_map", "table_id: 7 (percona.heartbeat)", Some(true)),
            ("Table_map", "table_id: 7 (percona.heartbeats)", Some(false)),
            ("Query", "REPLACE INTO `percona`.`heartbeat` (ts, server_id) VALUES ('', 4)", Some(true)),
            ("Query", "use `percona`; update heartbeat\nset ts='' WHERE server_id=4", Some(true)),
            ("Query", "INSERT IGNORE INTO percona.heartbeat(ts) VALUES ('')", Some(true)),
            ("Query", "use `app`; REPLACE INTO heartbeat VALUES (1)", Some(false)),
            ("Query", "UPDATE percona.heartbeat , app.t SET n=1", Some(false)),
            ("Query", "INSERT INTO app.t SELECT * FROM percona.heartbeat", Some(false)),
            ("Query", "DROP TABLE percona.heartbeat", Some(false)),
            ("Query", "", Some(false)),
            ("Query", "BEGIN", None),
            ("Xid", "COMMIT /* xid=7 */", None),
        ] {
            let event = Event { position: 4, end: None, server_id: 4, kind, info };
            assert_eq!(is_heartbeat(&event, "percona.heartbeat"), expected, "{info}");
        }
    }

    #[test]
    fn older_binlogs_are_examined_up_to_a_limit() {
        let binlogs = [("b.1", 1 << 30), ("b.2", 1 << 30), ("b.3", 500), ("b.4", 157)];
        let binlogs = binlogs.map(|(name, size)| (name.to_owned(), Some(size)));
        assert_eq!(first_to_examine(&binlogs).unwrap(), "b.2");
    }

    #[test]
    fn the_gtids_of_both_flavours_are_read() {
        let uuid = "00000000-0000-0000-0000-000000000004:9";
        let read = |flavor, info: &str| gtid(flavor, info).map(|set| set.to_string());
        assert_eq!(read(Flavor::MariaDb, "BEGIN GTID 4-4-9 cid=7").unwrap(), "4-4-9");
        assert_eq!(read(Flavor::MySql, &format!("SET @@SESSION.GTID_NEXT= '{uuid}'")).unwrap(), uuid);
        assert_eq!(read(Flavor::MySql, "SET @@SESSION.GTID_NEXT= 'ANONYMOUS'"), None);
    }
}
