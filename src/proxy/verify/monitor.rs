//! The proxy's own session on a primary, and the queries with which it reads the semi-sync counters.

use std::{
    future::poll_fn,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{
    account::{Account, NO_ACCOUNT},
    copies::Written,
    gate::Gate,
    ledger::{Counters, Reading, Run},
};
use crate::{
    protocol::{
        response::Format,
        snapshot::{Request, Row},
    },
    session::{link::Link, queries::exchange},
};
use quorate_model::{address::Address, facts::SEMI_SYNC_FOREVER_MS, gtid::GtidSet, server::Flavor};

/// The delay before a login is repeated. It doubles, and starts short, because a client may take the free connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(200);
const DENIED_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After a reading has taken this long, a second session competes with it. The first is kept, because the server may
/// be slow and full.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The session's own status has the global counters too, and the server need not add up those of all threads for it.
const SHOW_COUNTERS: &str = "SHOW STATUS LIKE 'Rpl_semi_sync_%'";
const SHOW_ACKER: &str = "SHOW STATUS WHERE Variable_name IN ('Rpl_semi_sync_replica_status','Rpl_semi_sync_slave_status') AND Value='ON'";
const COUNTERS: [&str; 6] = ["status", "no_times", "no_tx", "yes_tx", "clients", "wait_sessions"];
/// The prefix of the source side's variables under each of its names, and the word for a replica.
const NAMES: [(&str, &str); 2] = [("Rpl_semi_sync_source_", "replica"), ("Rpl_semi_sync_master_", "slave")];

/// Why the counters of a server cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    text: String,
    /// An operator must act. Otherwise the server is down, slow or full.
    pub is_about_account: bool,
}

impl Failure {
    pub fn no_account() -> Self {
        Self { text: NO_ACCOUNT.to_owned(), is_about_account: true }
    }

    pub fn no_reading() -> Self {
        Self {
            text: "the server has not answered the proxy's own session yet".to_owned(),
            is_about_account: false,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self { text: error.to_string(), is_about_account: error.kind() == io::ErrorKind::PermissionDenied }
    }
}

/// Reads the counters of the gate's server whenever they are due. Never returns.
pub async fn run(gate: Arc<Gate>) {
    let Some(account) = &gate.verifier.account else { return };
    let open = || open(&gate, account);
    let (mut monitor, mut has_read) = (open().await, false);
    loop {
        tokio::select! {
            biased;
            () = gate.reading_due() => {}
            // Between readings, a server sends nothing but the error with which it closes the connection.
            _ = poll_fn(|context| monitor.link.poll_receive(context)) => {}
        }
        let replacement = async {
            sleep(SLOW_AFTER).await;
            Box::pin(open()).await
        };
        let read = async {
            let reading = monitor.read(|counters| gate.needs(counters)).await?;
            gate.verifier.readings.fetch_add(1, Relaxed);
            gate.on_reading(reading);
            if gate.has_doubted_answers() {
                monitor.ask_replicas(&gate).await?;
            }
            io::Result::Ok(())
        };
        let outcome = tokio::select! {
            biased;
            outcome = read => Ok(outcome),
            replacement = replacement => Err(replacement),
        };
        match outcome {
            Ok(Ok(())) => has_read = true,
            Ok(Err(error)) => {
                gate.on_failure(error.into());
                drop(monitor);
                if !std::mem::take(&mut has_read) {
                    sleep(RETRY_INTERVAL_MAX).await;
                }
                monitor = open().await;
            }
            Err(replacement) => monitor = replacement,
        }
    }
}

/// Tries until it has a session.
async fn open(gate: &Gate, account: &Account) -> Monitor {
    let mut backoff = RETRY_INTERVAL;
    loop {
        let failure = match Monitor::open(account, &gate.address, gate.proxy_header()).await {
            Ok((monitor, run)) => {
                gate.on_session(run);
                return monitor;
            }
            Err(error) => Failure::from(error),
        };
        let pause = if failure.is_about_account { DENIED_RETRY_INTERVAL } else { backoff };
        gate.on_failure(failure);
        sleep(pause).await;
        backoff = (backoff * 2).min(RETRY_INTERVAL_MAX);
    }
}

pub struct Monitor {
    link: Link,
    format: Format,
    is_mariadb: bool,
    query: Request,
    /// The server may have `performance_schema.session_status`, which takes half the time of `SHOW STATUS`.
    may_select: bool,
    is_selecting: bool,
    /// The names that the last reading has found.
    names: Option<Names>,
}

impl Drop for Monitor {
    fn drop(&mut self) {
        std::mem::replace(&mut self.link, Link::new(tokio::io::empty())).quit(false);
    }
}

impl Monitor {
    pub async fn open(account: &Account, server: &Address, proxy_header: &str) -> io::Result<(Self, Run)> {
        let (link, greeting, format) = account.log_in(server, proxy_header).await?;
        let (is_mariadb, query) = (greeting.dialect.is_mariadb, Request::query(SHOW_COUNTERS));
        let mut monitor = Self {
            link,
            format,
            is_mariadb,
            query,
            may_select: !is_mariadb,
            is_selecting: false,
            names: None,
        };
        let setup = async {
            monitor.rows("SET autocommit=1, sql_select_limit=1000").await?;
            monitor.rows("SHOW STATUS LIKE 'Uptime'").await
        };
        let rows = timeout(SETUP_TIMEOUT, setup).await??;
        let uptime = rows.first().and_then(|row| row.get(1)?.as_ref()?.parse().ok());
        let uptime =
            Duration::from_secs(uptime.ok_or_else(|| io::Error::other("the server shows no uptime"))?);
        Ok((monitor, Run { seen: Instant::now(), uptime, connection_id: greeting.connection_id }))
    }

    async fn rows(&mut self, sql: &str) -> io::Result<Vec<Row>> {
        let reply = exchange(&mut self.link, self.format, &[Request::query(sql)]).await?.remove(0);
        match (reply.summary.error, reply.summary.error_code) {
            // The password has expired.
            (Some(error), Some(1820)) => Err(io::Error::new(io::ErrorKind::PermissionDenied, error)),
            (Some(error), _) => Err(io::Error::other(error)),
            (None, _) => Ok(reply.rows),
        }
    }

    async fn value(&mut self, sql: &str) -> io::Result<Option<String>> {
        let row = self.rows(sql).await?.pop().ok_or_else(|| io::Error::other("a query returned no row"))?;
        Ok(row.into_iter().next().flatten())
    }

    /// Takes a reading. `needs` says whether it must include the settings, and the position.
    async fn read(&mut self, needs: impl Fn(&Counters) -> (bool, bool)) -> io::Result<Reading> {
        let began = Instant::now();
        let found = self.counters().await?;
        self.names = found.map(|(names, _)| names);
        let counters = found.map(|(_, counters)| counters).unwrap_or_default();
        let (needs_settings, needs_position) = needs(&counters);
        let is_strict = match found.filter(|_| needs_settings) {
            Some(((prefix, replica), _)) => {
                let sql = format!(
                    "SELECT @@{prefix}enabled AND @@{prefix}wait_no_{replica} AND @@{prefix}timeout>={SEMI_SYNC_FOREVER_MS}"
                );
                Some(self.value(&sql).await?.as_deref() != Some("0"))
            }
            None => found.is_none().then_some(false),
        };
        let position = if needs_position { self.position().await? } else { None };
        Ok(Reading { began, finished: Instant::now(), counters, is_strict, position })
    }

    /// Returns the counters and their names, or `None` if the plugin is not loaded.
    async fn counters(&mut self) -> io::Result<Option<(Names, Counters)>> {
        loop {
            let reply =
                exchange(&mut self.link, self.format, std::slice::from_ref(&self.query)).await?.remove(0);
            let found = parse(&reply.rows);
            match (reply.summary.error, found) {
                (Some(_), _) | (_, None) if self.is_selecting => {
                    (self.query, self.may_select, self.is_selecting) =
                        (Request::query(SHOW_COUNTERS), false, false);
                    continue;
                }
                (Some(error), _) => return Err(io::Error::other(error)),
                (None, Some(((prefix, _), _))) if self.may_select && !self.is_selecting => {
                    let names = COUNTERS.map(|name| format!("'{prefix}{name}'")).join(",");
                    let sql = format!(
                        "SELECT * FROM performance_schema.session_status WHERE VARIABLE_NAME IN ({names})"
                    );
                    (self.query, self.is_selecting) = (Request::query(sql), true);
                }
                (None, _) => {}
            }
            return Ok(found);
        }
    }

    /// Returns a primary's transactions, or `None` if it has no GTIDs.
    async fn gtids(&mut self) -> io::Result<Option<String>> {
        let sql = match self.is_mariadb {
            true => "SELECT @@global.gtid_binlog_pos",
            false => "SELECT IF(@@gtid_mode='ON',@@global.gtid_executed,NULL)",
        };
        self.value(sql).await
    }

    async fn position(&mut self) -> io::Result<Option<u64>> {
        Ok(self.gtids().await?.map(|text| {
            let mut hasher = DefaultHasher::new();
            text.hash(&mut hasher);
            hasher.finish()
        }))
    }

    fn parse_gtids(&self, text: &str) -> io::Result<GtidSet> {
        GtidSet::parse(if self.is_mariadb { Flavor::MariaDb } else { Flavor::MySql }, text)
            .map_err(io::Error::other)
    }

    /// Reads what the primary has committed, so that the gate can look for it on the replicas.
    async fn ask_replicas(&mut self, gate: &Arc<Gate>) -> io::Result<()> {
        let (began, Some((prefix, replica))) = (Instant::now(), self.names) else { return Ok(()) };
        let Some(text) = self.gtids().await? else {
            gate.on_lack_of_gtids();
            return Ok(());
        };
        let acks = match self.is_mariadb {
            true => Some(1),
            false => {
                let count = self.value(&format!("SELECT @@{prefix}wait_for_{replica}_count")).await?;
                count.and_then(|count| count.parse().ok())
            }
        };
        if let Some(acks) = acks {
            gate.ask_replicas(Written { began, gtids: self.parse_gtids(&text)?, acks });
        }
        Ok(())
    }

    /// Returns the transactions that a replica has applied, if it acknowledges commits. The nodes record such a replica
    /// before they enable it.
    pub async fn applied_as_acker(&mut self) -> io::Result<Option<GtidSet>> {
        let sql = match self.is_mariadb {
            true => "SELECT @@global.gtid_slave_pos, @@global.gtid_binlog_state",
            false => "SELECT @@global.gtid_executed",
        };
        let mut applied = self.parse_gtids("")?;
        for text in self.rows(sql).await?.into_iter().flatten().flatten() {
            applied.merge(&self.parse_gtids(&text)?);
        }
        Ok((!self.rows(SHOW_ACKER).await?.is_empty()).then_some(applied))
    }
}

type Names = (&'static str, &'static str);

/// Parses rows of names and values. Returns `None` unless every counter is among them.
fn parse(rows: &[Row]) -> Option<(Names, Counters)> {
    NAMES.into_iter().find_map(|names @ (prefix, _)| {
        let [status, numbers @ ..] = COUNTERS.map(|counter| {
            rows.iter().find_map(|row| {
                let [Some(name), Some(value)] = &row[..] else { return None };
                let (start, rest) = name.split_at_checked(prefix.len())?;
                (start.eq_ignore_ascii_case(prefix) && rest.eq_ignore_ascii_case(counter)).then_some(value)
            })
        });
        let [no_times, no_tx, yes_tx, clients, wait_sessions] = numbers.map(|text| text?.parse::<u64>().ok());
        let counters = Counters {
            is_on: status? == "ON",
            no_times: no_times?,
            no_tx: no_tx?,
            yes_tx: yes_tx?,
            clients: clients?,
            wait_sessions: wait_sessions?,
        };
        Some((names, counters))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_under_either_name_and_only_if_complete() {
        for prefix in ["Rpl_semi_sync_source_", "RPL_SEMI_SYNC_MASTER_"] {
            let pairs = COUNTERS.into_iter().zip(["ON", "1", "2", "3", "4", "5"]);
            let rows: Vec<Row> = pairs
                .map(|(name, value)| vec![Some(format!("{prefix}{name}")), Some(value.to_owned())])
                .collect();
            let expected =
                Counters { is_on: true, no_times: 1, no_tx: 2, yes_tx: 3, clients: 4, wait_sessions: 5 };
            assert_eq!(parse(&rows).map(|(_, counters)| counters), Some(expected));
            assert!(parse(&rows[..3]).is_none());
        }
    }
}
