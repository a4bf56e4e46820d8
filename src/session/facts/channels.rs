//! Parses the replication channels from `SHOW REPLICA STATUS` and its equivalents.

use super::parse::{PartResults, uuid};
use crate::{ResultSet, Row, SessionError, channel_setups, dialect::Part};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver},
    replication_tls::verifies,
    text::{is_printable, sanitize_text},
};

/// Columns that hold a replication filter (MySQL 8.4 manual, 15.7.7.35; MariaDB manual, SHOW REPLICA STATUS).
const FILTERS: &[&str] = &[
    "replicate_do_db",
    "replicate_ignore_db",
    "replicate_do_table",
    "replicate_ignore_table",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
    "replicate_rewrite_db",
    "replicate_ignore_server_ids",
    "replicate_do_domain_ids",
    "replicate_ignore_domain_ids",
];

/// How the states of a receiver begin while it tries to connect.
const DIALING: [&str; 2] = ["Connecting to", "Reconnecting after"];
/// The longest user name (MariaDB).
const USER_MAX: usize = 128;
/// The longest channel name (MySQL 8.4 manual, 19.2.2.4; MariaDB: 64).
const NAME_MAX: usize = 64;
/// The longest receiver or applier error that is kept. Servers truncate theirs at 1024 bytes.
const ERROR_MAX: usize = 1_024;
/// The longest binlog file name.
const FILE_MAX: usize = 512;
/// How far a heartbeat may appear to lie in the future, because it can be recorded while the query runs.
/// Beyond this, the server's clock was set back and the heartbeat's age is unknown.
const AHEAD_MAX_US: i64 = 1_000_000;

/// Parses all channels, except the internal ones of Group Replication.
pub(super) fn read(results: &PartResults<'_>) -> Result<Vec<Channel>, SessionError> {
    let Some(set) = results.get(Part::Channels) else { return Ok(Vec::new()) };
    let mut channels = Vec::new();
    for row in set.rows() {
        let name = row.get("channel_name").or_else(|| row.get("connection_name")).unwrap_or_default();
        let Some(host) = row.non_empty("source_host").filter(|_| !name.starts_with("group_replication_"))
        else {
            continue;
        };
        let invalid = |what: &str, value: &str| {
            let value = sanitize_text(value, 60);
            SessionError::Protocol(format!(
                "the server reported `{value}` as the {what} of a replication channel"
            ))
        };
        let source = Address::from_reported(host, row.number("source_port").unwrap_or(3306))
            .ok_or_else(|| invalid("source", host))?;
        if name.chars().count() > NAME_MAX || !name.chars().all(is_printable) {
            return Err(invalid("name", name));
        }
        channels.push(channel(results, &row, name, source)?);
    }
    Ok(channels)
}

fn channel(
    results: &PartResults<'_>,
    row: &Row<'_>,
    name: &str,
    source: Address,
) -> Result<Channel, SessionError> {
    let heartbeat = results
        .get(Part::Heartbeats)
        .and_then(|set: &ResultSet| set.rows().find(|row| row.get("channel_name") == Some(name)));
    let received = row.get("retrieved_gtid_set").or_else(|| row.get("gtid_io_pos")).unwrap_or_default();
    let period_s: Option<f64> = match heartbeat {
        Some(row) => row.number("period_s"),
        None => row.number("replica_heartbeat_period"),
    };
    let age_us: Option<i64> =
        heartbeat.and_then(|row| row.number("age_us")).filter(|us| *us >= -AHEAD_MAX_US);
    let tls = row.switch("source_ssl_allowed") == Some(true);
    Ok(Channel {
        name: name.to_owned(),
        source,
        source_uuid: uuid(row, "source_uuid"),
        source_server_id: row.number("source_server_id").filter(|id| *id != 0),
        receiver: receiver(row),
        is_dialing: row
            .get("replica_io_state")
            .is_some_and(|state| DIALING.iter().any(|it| state.starts_with(it))),
        user: row.sanitized("source_user", USER_MAX),
        receiver_error: error(row, "last_io_errno", "last_io_error"),
        applier_running: row.switch("replica_sql_running").unwrap_or(false),
        applier_error: error(row, "last_sql_errno", "last_sql_error")
            .map(super::worker_errors::without_referral),
        received: results.gtids(received)?,
        by_gtid: channel_setups::uses_gtids(row),
        read_position: position(row, "source_log_file", "read_source_log_pos"),
        executed_position: position(row, "relay_source_log_file", "exec_source_log_pos"),
        lag_s: row.number("seconds_behind_source"),
        lag_by: Default::default(),
        delay_s: row.number("sql_delay").unwrap_or(0),
        heartbeat_period_ms: period_s.map(|s| (s * 1000.0).round() as u64),
        heartbeats: match is_mariadb_status(row) {
            true => row.number("replica_received_heartbeats"),
            false => heartbeat.and_then(|row| row.number("heartbeats")),
        },
        has_non_transactional: row.number::<u64>("replica_non_transactional_groups") > Some(0),
        has_until_condition: row.non_empty("until_condition").is_some_and(|until| until != "None"),
        heartbeat_age_ms: age_us.map(|us| u64::try_from(us / 1000).unwrap_or(0)),
        filtered: FILTERS.iter().any(|name| row.non_empty(name).is_some()),
        tls,
        needs_tls: tls && (!is_mariadb_status(row) || verifies(&channel_setups::tls_options(row))),
    })
}

fn is_mariadb_status(row: &Row<'_>) -> bool {
    row.get("replica_received_heartbeats").is_some()
}

/// Parses `Yes`, `No` or `Connecting`. MariaDB's `Preparing` counts as connecting.
fn receiver(row: &Row<'_>) -> Receiver {
    match row.get("replica_io_running").unwrap_or_default().to_ascii_lowercase().as_str() {
        "yes" => Receiver::Running,
        "connecting" | "preparing" => Receiver::Connecting,
        _ => Receiver::Stopped,
    }
}

pub(super) fn error(row: &Row<'_>, number: &str, text: &str) -> Option<(u32, String)> {
    let number: u32 = row.number(number)?;
    (number != 0).then(|| (number, row.redacted(text, ERROR_MAX)))
}

fn position(row: &Row<'_>, file: &str, offset: &str) -> (String, u64) {
    (row.sanitized(file, FILE_MAX), row.number(offset).unwrap_or(0))
}
