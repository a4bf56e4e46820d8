//! Builds result sets from replies. The product's own parsers read them.

use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::Flavor,
};
use quorate_session::ResultSet;

use crate::fleet::{
    Reply,
    binlog::{self, Event},
    clone::CloneReport,
    statement::{Client, Profile},
};

/// The form of a statement's result.
pub(super) enum Shape {
    Empty,
    /// One row with these columns and values.
    Constant(&'static [(&'static str, &'static str)]),
    Variables,
    Status,
    Channels,
    Heartbeats,
    Replicas,
    DumpThreads,
    Commits,
    Profile,
    OpenTransaction,
    Lock,
    Ids,
    Clients,
    /// The clients that are not being killed, and whether each is idle.
    Applications,
    /// One row if any of these sessions is still there.
    AnyOf(Vec<u64>),
    Time,
    Persisted,
    CloneStatus,
    CloneProgress,
    Settings,
    BinlogState,
    BinlogsIntact,
    Committed,
    Files,
    RelayPosition,
    Events,
}

type Row = Vec<(&'static str, Option<String>)>;

/// Builds a row. A value in brackets is an `Option`, where `None` stands for NULL.
macro_rules! row {
    (@value [$value:expr]) => { $value.as_ref().map(ToString::to_string) };
    (@value $value:expr) => { Some($value.to_string()) };
    ($($name:literal: $value:tt),* $(,)?) => { vec![$(($name, row!(@value $value))),*] };
}

impl Shape {
    pub(super) fn render(&self, reply: &Reply) -> ResultSet {
        let rows = self.rows(reply);
        let columns = rows.first().into_iter().flatten().map(|(name, _)| (*name).to_owned()).collect();
        ResultSet::new(
            columns,
            rows.into_iter().map(|row| row.into_iter().map(|(_, value)| value).collect()).collect(),
        )
    }

    fn rows(&self, reply: &Reply) -> Vec<Row> {
        match (self, reply) {
            (Self::Empty, _) => Vec::new(),
            (Self::Constant(row), _) => vec![row.iter().map(|(name, value)| (*name, Some((*value).to_owned()))).collect()],
            (_, Reply::Facts(facts)) => self.rows_of_facts(facts),
            (Self::Profile, Reply::Profile(profile)) => optional_variables(profile),
            (Self::OpenTransaction, Reply::OpenTransaction { owned, queueing }) => {
                vec![row!["quorate_owned": [owned], "channel_name": "", "queueing": [queueing]]]
            }
            (Self::Lock, Reply::SessionLockHolder(holder)) => vec![row!["got": (holder.is_none()), "holder": [holder]]],
            (Self::Commits, Reply::Commits(queue)) => {
                queue.sessions.iter().map(|it| row!["id": (it.id), "time_s": (it.statement_s), "held_back": 0]).collect()
            }
            (Self::Ids, Reply::Holders(ids)) => ids.iter().map(|id| row!["id": id]).collect(),
            (Self::Clients, Reply::Clients(clients)) => clients.iter().map(client).collect(),
            (Self::AnyOf(ids), Reply::Clients(clients)) => {
                clients.iter().filter(|client| ids.contains(&client.id)).take(1).map(|_| row!["1": (1u64)]).collect()
            }
            (Self::Applications, Reply::Clients(clients)) => {
                let living = clients.iter().filter(|client| !client.killed);
                living.map(|client| row!["id": (client.id), "is_idle": (client.idle)]).collect()
            }
            (Self::Time, Reply::Time(ms)) => vec![row!["now_s": (*ms as f64 / 1_000.0)]],
            (Self::Persisted, Reply::Persisted(all)) => {
                all.iter().map(|(name, value)| row!["variable_name": name, "value": value]).collect()
            }
            (Self::CloneStatus, Reply::Clone(report)) => report
                .iter()
                .map(|CloneReport { state, began_ms, is_restarted, .. }| {
                    row!["state": state, "began": began_ms, "error": "the donor is gone", "restarted": is_restarted]
                })
                .collect(),
            (Self::CloneProgress, Reply::Clone(report)) => {
                report.iter().map(|report| row!["copied": (report.percent), "total": 100]).collect()
            }
            (Self::Committed, Reply::Committed(set)) => vec![row!["committed": [set]]],
            (Self::BinlogsIntact, Reply::BinlogsIntact(is_intact)) => {
                vec![row!["at_start": "", "at_end": [is_intact.then_some("")], "has_room": 1]]
            }
            (Self::Files, Reply::Positions(ends)) => ends.iter().map(|end| file(*end)).collect(),
            (Self::RelayPosition, Reply::Positions(positions)) => match positions[..] {
                [(number, offset), (file, executed)] => vec![row![
                    "Relay_Log_File": (format!("relay.{number:06}")), "Relay_Log_Pos": offset,
                    "Relay_Source_Log_File": (binlog::file_name(file)), "Exec_Source_Log_Pos": executed,
                ]],
                _ => Vec::new(),
            },
            (Self::Events, Reply::Events(events)) => events.iter().map(event).collect(),
            (Self::Events, Reply::Positions(_)) => Vec::new(),
            _ => unreachable!("{reply:?} does not fit its query"),
        }
    }

    fn rows_of_facts(&self, facts: &ServerFacts) -> Vec<Row> {
        match self {
            Self::Variables => vec![variables(facts)],
            Self::Status => status(facts),
            Self::Channels => facts.channels.iter().map(|shown| channel(facts.identity.flavor, shown)).collect(),
            Self::Heartbeats => facts.channels.iter().map(heartbeats).collect(),
            Self::Replicas => (facts.replicas.iter().flatten())
                .map(|replica| {
                    let (host, port) = replica.address.clone().map(|address| (address.host, address.port)).unzip();
                    row!["server_id": (replica.server_id), "host": [host], "port": [port], "replica_uuid": [replica.server_uuid]]
                })
                .collect(),
            Self::DumpThreads => (facts.dump_clients.iter().flatten())
                .map(|dump| row!["id": (dump.id), "user": (dump.user), "host": (dump.host)])
                .collect(),
            Self::Settings => (facts.durability.iter())
                .flat_map(|(binlog, engine)| [("sync_binlog", binlog), ("innodb_flush_log_at_trx_commit", engine)])
                .map(|(name, value)| row!["Variable_name": name, "Value": value])
                .collect(),
            Self::BinlogState => vec![row!["state": (facts.executed)]],
            _ => unreachable!("facts do not fit this query"),
        }
    }
}

/// Returns a row with the columns of both `SHOW BINARY LOG STATUS` and `SHOW BINARY LOGS`.
fn file((number, size): binlog::Position) -> Row {
    let name = binlog::file_name(number);
    row!["File": name, "Position": size, "Log_name": name, "File_size": size]
}

fn event(Event { offset, end, server_id, kind, info }: &Event) -> Row {
    row!["Pos": offset, "Event_type": kind, "Server_id": server_id, "End_log_pos": end, "Info": info]
}

fn optional_variables(profile: &Profile) -> Vec<Row> {
    let mut names = match (profile.flavor, profile.semi_sync) {
        (Flavor::MariaDb, _) => {
            vec!["rpl_semi_sync_master_enabled", "rpl_semi_sync_slave_enabled", "server_uid"]
        }
        (Flavor::MySql, true) => vec!["rpl_semi_sync_source_enabled", "rpl_semi_sync_replica_enabled"],
        (Flavor::MySql, false) => Vec::new(),
    };
    names.extend(["performance_schema", "skip_replica_start"]);
    names.into_iter().map(|name| row!["Variable_name": name, "Value": "ON"]).collect()
}

fn variables(facts: &ServerFacts) -> Row {
    let (identity, semi) = (&facts.identity, &facts.semi_sync);
    let (host, port) = facts.reports_as.clone().map(|address| (address.host, address.port)).unzip();
    let now_s = facts.started_at_s.zip(facts.uptime_s).map(|(started, up)| started + up);
    row![
        "server_uuid": [identity.server_uuid], "server_id": (identity.server_id), "server_uid": [identity.server_uid],
        "version": (facts.version.text), "hostname": [host], "port": [port], "now_s": [now_s],
        "read_only": (facts.read_only), "super_read_only": [facts.super_read_only], "offline_mode": [facts.offline_mode],
        "gtid_mode": (if facts.gtid_on { "ON" } else { "OFF" }),
        "gtid_executed": (facts.executed), "gtid_binlog_state": (facts.executed),
        "gtid_purged": [facts.purged], "log_bin": (facts.log_bin), "log_replica_updates": (facts.log_replica_updates),
        "binlog_format": [facts.binlog_format], "max_connections": [facts.connections.map(|(_, max)| max)],
        "sync_binlog": [facts.durability.map(|it| it.0)], "innodb_flush_log_at_trx_commit": [facts.durability.map(|it| it.1)],
        "semi_source_enabled": [semi.source_enabled], "semi_source_timeout": [semi.source_timeout_ms],
        "semi_source_wait_no_replica": [semi.source_wait_no_replica], "semi_source_wait_for": [semi.source_wait_for],
        "semi_source_wait_point": [semi.source_after_sync.map(|_| "AFTER_SYNC")],
        "semi_replica_enabled": [semi.replica_enabled],
    ]
}

fn status(facts: &ServerFacts) -> Vec<Row> {
    let semi = &facts.semi_sync;
    let values: Row = row![
        "Uptime": [facts.uptime_s], "Threads_connected": [facts.connections.map(|(used, _)| used)],
        "Rpl_semi_sync_source_status": [semi.source_status], "Rpl_semi_sync_source_clients": [semi.source_clients],
        "Rpl_semi_sync_source_wait_sessions": [semi.source_waiting], "Rpl_semi_sync_replica_status": [semi.replica_status],
    ];
    values.into_iter().map(|(name, value)| row!["name": name, "value": [value]]).collect()
}

fn period_s(channel: &Channel) -> Option<f64> {
    channel.heartbeat_period_ms.map(|ms| ms as f64 / 1_000.0)
}

fn channel(flavor: Flavor, channel: &Channel) -> Row {
    let receiver = match channel.receiver {
        Receiver::Running => "Yes",
        Receiver::Connecting => "Connecting",
        Receiver::Stopped => "No",
    };
    let (io_number, io_error) = channel.receiver_error.clone().unzip();
    let (sql_number, sql_error) = channel.applier_error.clone().unzip();
    let ((read_file, read), (executed_file, executed)) = (&channel.read_position, &channel.executed_position);
    let mut row = row![
        "Source_Host": (channel.source.host), "Source_Port": (channel.source.port), "Source_UUID": [channel.source_uuid],
        "Source_Server_Id": [channel.source_server_id], "Replica_IO_Running": receiver,
        "Replica_SQL_Running": (if channel.applier_running { "Yes" } else { "No" }),
        "Until_Condition": (if channel.has_until_condition { "Source" } else { "None" }),
        "Last_IO_Errno": [io_number], "Last_IO_Error": [io_error],
        "Last_SQL_Errno": (sql_number.unwrap_or(0)), "Last_SQL_Error": [sql_error], "Source_Log_File": read_file,
        "Read_Source_Log_Pos": read, "Relay_Source_Log_File": executed_file, "Exec_Source_Log_Pos": executed,
        "Seconds_Behind_Source": [channel.lag_s], "SQL_Delay": (channel.delay_s), "Source_SSL_Allowed": (channel.tls),
    ];
    row.extend(match flavor {
        Flavor::MySql => row![
            "Channel_Name": (channel.name), "Retrieved_Gtid_Set": (channel.received),
            "Auto_Position": (u8::from(channel.by_gtid)),
        ],
        Flavor::MariaDb => row![
            "Connection_name": (channel.name), "Gtid_IO_Pos": (channel.received),
            "Using_Gtid": (if channel.by_gtid { "Slave_Pos" } else { "No" }),
            "Slave_received_heartbeats": [channel.heartbeats], "Slave_heartbeat_period": [period_s(channel)],
        ],
    });
    row
}

fn heartbeats(channel: &Channel) -> Row {
    let age_us = channel.heartbeat_age_ms.map(|ms| ms * 1_000);
    row!["channel_name": (channel.name), "heartbeats": [channel.heartbeats], "age_us": [age_us], "period_s": [period_s(channel)]]
}

fn client(client: &Client) -> Row {
    let command = match (client.killed, client.idle) {
        (true, _) => "Killed",
        (_, true) => "Sleep",
        _ => "Query",
    };
    let (transaction, age_ms) = client.transaction.unzip();
    row![
        "id": (client.id), "user": (client.user), "host": (client.host), "command": command,
        "in_state_ms": (client.in_state_ms), "for_ms": (client.in_state_ms), "statement": (client.statement),
        "transaction_id": [transaction], "in_transaction_ms": [age_ms], "object": "app.t",
    ]
}
