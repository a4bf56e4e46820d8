//! The responses to Quorate's statements. Statements are recognized by their text, not parsed.

use crate::{
    cluster::Cluster,
    control::{Promotion, Report, unix_ms},
    layout::PORT,
    packets::{Output, Row, VERSION},
};

/// The start of every probe.
const PROBE_PREFIX: &str = "SELECT @@server_uuid AS server_uuid, @@server_id";

/// The columns of `SHOW REPLICA STATUS` in MySQL 9.7. They are all sent, because parsing them is part of the
/// cost of a probe.
#[rustfmt::skip]
const REPLICA_STATUS_COLUMNS: [&str; 60] = [
    "Replica_IO_State", "Source_Host", "Source_User", "Source_Port", "Connect_Retry", "Source_Log_File",
    "Read_Source_Log_Pos", "Relay_Log_File", "Relay_Log_Pos", "Relay_Source_Log_File", "Replica_IO_Running",
    "Replica_SQL_Running", "Replicate_Do_DB", "Replicate_Ignore_DB", "Replicate_Do_Table",
    "Replicate_Ignore_Table", "Replicate_Wild_Do_Table", "Replicate_Wild_Ignore_Table", "Last_Errno",
    "Last_Error", "Skip_Counter", "Exec_Source_Log_Pos", "Relay_Log_Space", "Until_Condition",
    "Until_Log_File", "Until_Log_Pos", "Source_SSL_Allowed", "Source_SSL_CA_File", "Source_SSL_CA_Path",
    "Source_SSL_Cert", "Source_SSL_Cipher", "Source_SSL_Key", "Seconds_Behind_Source",
    "Source_SSL_Verify_Server_Cert", "Last_IO_Errno", "Last_IO_Error", "Last_SQL_Errno", "Last_SQL_Error",
    "Replicate_Ignore_Server_Ids", "Source_Server_Id", "Source_UUID", "Source_Info_File", "SQL_Delay",
    "SQL_Remaining_Delay", "Replica_SQL_Running_State", "Source_Retry_Count", "Source_Bind",
    "Last_IO_Error_Timestamp", "Last_SQL_Error_Timestamp", "Source_SSL_Crl", "Source_SSL_Crlpath",
    "Retrieved_Gtid_Set", "Executed_Gtid_Set", "Auto_Position", "Replicate_Rewrite_DB", "Channel_Name",
    "Source_TLS_Version", "Source_public_key_path", "Get_Source_public_key", "Network_Namespace",
];

/// A server's error code and message.
type SqlError = (u16, &'static str);

/// One query on one connection.
pub struct Query<'a> {
    pub cluster: &'a mut Cluster,
    pub member: usize,
    pub connection: usize,
    pub output: &'a mut Output,
    pub report: &'a mut Report,
    /// The connections that the query killed, which the caller must close.
    pub killed: &'a mut Vec<usize>,
}

impl Query<'_> {
    /// Runs statements that are joined by `; `, up to the first error.
    pub fn run(&mut self, sql: &str) {
        if sql.starts_with(PROBE_PREFIX) {
            self.count_probe();
        }
        let mut statements = sql.split("; ").peekable();
        while let Some(statement) = statements.next() {
            self.output.more_results = statements.peek().is_some();
            if let Err((code, message)) = self.statement(statement) {
                self.output.error(code, message);
                break;
            }
        }
        self.output.more_results = false;
    }

    fn count_probe(&mut self) {
        let server = &mut self.cluster.servers[self.member];
        match server.read_only {
            true => self.report.replica_probes += 1,
            false => self.report.primary_probes += 1,
        }
        if !std::mem::replace(&mut server.was_probed, true) {
            self.report.probed_servers += 1;
            self.report.probed_primaries += usize::from(!server.read_only);
        }
    }

    fn statement(&mut self, sql: &str) -> Result<(), SqlError> {
        if let Some(selected) = sql.strip_prefix("SELECT ") {
            return self.select(selected);
        } else if let Some(shown) = sql.strip_prefix("SHOW ") {
            self.show(shown);
            return Ok(());
        } else if let Some(rest) = sql.strip_prefix("KILL CONNECTION ") {
            let id = rest.split(' ').next().and_then(|id| id.parse().ok());
            let open = &self.cluster.servers[self.member].connections;
            self.killed.push(id.filter(|id| open.contains(id)).ok_or((1094, "Unknown thread id"))?);
        } else {
            self.change(sql);
        }
        self.output.ok();
        Ok(())
    }

    fn select(&mut self, sql: &str) -> Result<(), SqlError> {
        let (cluster, member, output) = (&*self.cluster, self.member, &mut *self.output);
        let server = &cluster.servers[member];
        if sql.starts_with("@@") {
            let columns = sql.split(", ").filter_map(|column| column.split_once(" AS "));
            let (expressions, names): (Vec<&str>, Vec<&str>) = columns.unzip();
            output.result(&names, [expressions], |row, expressions| {
                expressions.iter().for_each(|expression| variable(cluster, member, expression, row));
            });
        } else if sql.contains("FROM performance_schema.global_status") {
            let status = [
                ("Threads_connected", server.connections.len() as u64),
                ("Uptime", server.started.elapsed().as_secs()),
            ];
            output.result(&["name", "value"], status, |row, (name, value)| row.values(&[&name, &value]));
        } else if sql.contains("MAX(trx_id+0)") {
            output.row(&["oldest", "newest"], &[&0, &0]);
        } else if sql.contains("replication_connection_status") {
            let uptime_ms = server.started.elapsed().as_millis();
            output.result(&["channel_name", "heartbeats", "age_us", "period_s"], server.source, |row, _| {
                row.values(&[&"", &(uptime_ms / 500), &(uptime_ms % 500 * 1000), &"0.500"]);
            });
        } else if sql.contains("COMMAND LIKE 'Binlog Dump%'") {
            output.result(&["id", "user", "host"], cluster.replicas_of(member), |row, replica| {
                row.values(&[&replica.server_id, &"repl", &format_args!("{}:40000", replica.host)]);
            });
        } else if sql.contains("FROM information_schema.TABLES") {
            output.result(&["name", "says"], &cluster.markers, |row, name| row.values(&[name, &""]));
        } else if sql.starts_with("CURRENT_USER()") {
            output.row(&["account", "now_s"], &[&"quorate@%", &(unix_ms() / 1000.0)]);
        } else if sql.starts_with("UNIX_TIMESTAMP(") {
            output.row(&["now_s"], &[&(unix_ms() / 1000.0)]);
        } else if sql.starts_with("0 AS quorate_opening") {
            output.row(&["quorate_opening"], &[&0]);
        } else if sql.starts_with("COUNT(*)") {
            output.row(&["transactions"], &[&0]);
        } else if sql == "1" {
            output.row(&["1"], &[&1]);
        } else if sql.starts_with("WAIT_FOR_EXECUTED_GTID_SET") {
            output.row(&["waited"], &[&0]);
        } else if let Some(guard) = sql.strip_prefix("~0 + IF(") {
            let identity = format!("@@server_id={} AND @@server_uuid='{}'", server.server_id, server.uuid);
            if guard.contains("@@server_id=") && !guard.contains(&identity) {
                return Err((1690, "BIGINT UNSIGNED value is out of range"));
            }
            output.row(&["quorate_identity"], &[&u64::MAX]);
        } else if sql.starts_with("IS_USED_LOCK(") {
            output.result(&["id"], sql.split("IS_USED_LOCK").skip(1), |row, call| {
                match server.locks.get(first_quoted(call)) {
                    Some(holder) => row.value(holder),
                    None => row.null(),
                }
            });
        } else if sql.starts_with("GET_LOCK(") {
            let locks = &mut self.cluster.servers[member].locks;
            let holder = *locks.entry(first_quoted(sql).to_owned()).or_insert(self.connection);
            output.row(&["got", "holder"], &[&u8::from(holder == self.connection), &holder]);
        } else {
            // The remaining queries list clients, their locks and scheduled events. There are none.
            output.no_rows();
        }
        Ok(())
    }

    fn show(&mut self, sql: &str) {
        let (cluster, member, output) = (&*self.cluster, self.member, &mut *self.output);
        let server = &cluster.servers[member];
        if sql.starts_with("REPLICA STATUS") {
            output.result(&REPLICA_STATUS_COLUMNS, server.source, |row, source| {
                replica_status(cluster, member, source, row);
            });
        } else if sql.starts_with("REPLICAS") {
            let columns = ["Server_Id", "Host", "Port", "Source_Id", "Replica_UUID"];
            output.result(&columns, cluster.replicas_of(member), |row, replica| {
                row.values(&[&replica.server_id, &replica.host, &PORT, &server.server_id, &replica.uuid]);
            });
        } else if sql.starts_with("GLOBAL VARIABLES") {
            output.row(&["Variable_name", "Value"], &[&"performance_schema", &"ON"]);
        } else if sql.starts_with("GRANTS") {
            output.row(&["Grants"], &[&"GRANT ALL PRIVILEGES ON *.* TO `quorate`@`%`"]);
        } else {
            output.no_rows();
        }
    }

    /// Applies a statement that changes a server. Statements that affect nothing simulated are ignored.
    fn change(&mut self, sql: &str) {
        if sql.starts_with("SET SESSION") {
            return;
        }
        let (cluster, member) = (&mut *self.cluster, self.member);
        cluster.checkpoint();
        let any_writable = cluster.servers.iter().any(|server| server.is_writable());
        let server = &mut cluster.servers[member];
        match sql.split_once('=').unwrap_or((sql, "")) {
            ("SET GLOBAL super_read_only", "ON") => (server.read_only, server.super_read_only) = (true, true),
            ("SET GLOBAL read_only", "ON") => server.read_only = true,
            ("SET GLOBAL read_only", "OFF") if server.read_only => {
                (server.read_only, server.super_read_only) = (false, false);
                self.report.promotions.push(Promotion {
                    cluster: cluster.number,
                    address: format!("{}:{PORT}", server.host),
                    at_ms: unix_ms(),
                    split_brain: any_writable,
                });
            }
            ("SET GLOBAL offline_mode", value) => server.offline_mode = value == "ON",
            _ if sql.starts_with("STOP REPLICA") || sql.starts_with("START REPLICA") => {
                let starts = sql.starts_with("START");
                self.report.replication_stops += u64::from(!starts);
                let (names_io, names_sql) = (sql.contains("IO_THREAD"), sql.contains("SQL_THREAD"));
                if names_io || !names_sql {
                    server.io_thread = starts;
                }
                if names_sql || !names_io {
                    server.sql_thread = starts;
                }
            }
            _ if sql.starts_with("RESET REPLICA ALL") => server.source = None,
            _ if sql.starts_with("CHANGE REPLICATION SOURCE") => {
                if let Some((_, rest)) = sql.split_once("SOURCE_HOST=") {
                    let source = cluster.servers.iter().position(|server| server.host == first_quoted(rest));
                    cluster.servers[member].source = source;
                }
            }
            _ if sql.starts_with("CREATE TABLE") => {
                cluster.markers.extend(sql.split('`').nth(1).map(str::to_owned));
            }
            _ if sql.starts_with("DROP TABLE") => cluster.markers.retain(|name| !sql.contains(name)),
            _ if sql.starts_with("INSERT") => cluster.write(member),
            _ => {}
        }
    }
}

/// Returns the first string literal in `sql`, without its quotes.
fn first_quoted(sql: &str) -> &str {
    sql.split('\'').nth(1).unwrap_or_default()
}

/// Writes the value of a system variable.
fn variable(cluster: &Cluster, member: usize, expression: &str, row: &mut Row<'_>) {
    let server = &cluster.servers[member];
    match expression.trim_start_matches("@@").trim_start_matches("global.") {
        "server_uuid" => row.value(&server.uuid),
        "server_id" => row.value(server.server_id),
        "version" => row.value(VERSION),
        "hostname" | "report_host" => row.value(&server.host),
        "port" | "report_port" => row.value(PORT),
        "read_only" => row.value(u8::from(server.read_only)),
        "super_read_only" => row.value(u8::from(server.super_read_only)),
        "offline_mode" => row.value(u8::from(server.offline_mode)),
        "gtid_mode" => row.value("ON"),
        "gtid_executed" => row.value(cluster.gtid_executed(member)),
        "gtid_purged" => row.value(""),
        "log_bin" | "log_replica_updates" | "sync_binlog" | "innodb_flush_log_at_trx_commit" => row.value(1),
        "binlog_format" => row.value("ROW"),
        "max_connections" => row.value(151),
        "UNIX_TIMESTAMP()" => row.value(unix_ms() as u64 / 1000),
        _ => row.null(),
    }
}

/// Writes the row of `SHOW REPLICA STATUS`.
fn replica_status(cluster: &Cluster, member: usize, source: usize, row: &mut Row<'_>) {
    let (server, source) = (&cluster.servers[member], &cluster.servers[source]);
    let (receiving, gtids) = (cluster.is_receiving(member), cluster.gtid_executed(member));
    let reconnecting = server.io_thread && !receiving;
    let position = 700 + 300 * cluster.transaction_count(member);
    let yes_or_no = |on: bool| if on { "Yes" } else { "No" };
    for column in REPLICA_STATUS_COLUMNS {
        match column {
            "Replica_IO_State" if receiving => row.value("Waiting for source to send event"),
            "Source_Host" => row.value(&source.host),
            "Source_User" => row.value("repl"),
            "Source_Port" => row.value(PORT),
            "Source_Log_File" | "Relay_Source_Log_File" => row.value("binlog.000001"),
            "Relay_Log_File" => row.value("relay.000002"),
            "Read_Source_Log_Pos" | "Exec_Source_Log_Pos" | "Relay_Log_Pos" | "Relay_Log_Space" => {
                row.value(position)
            }
            "Replica_IO_Running" if reconnecting => row.value("Connecting"),
            "Replica_IO_Running" => row.value(yes_or_no(server.io_thread)),
            "Replica_SQL_Running" => row.value(yes_or_no(server.sql_thread)),
            "Last_IO_Errno" if reconnecting => row.value(2003),
            "Last_IO_Error" if reconnecting => row.value(format_args!(
                "Error reconnecting to source 'repl@{0}:{PORT}'. This was attempt 1/86400, with a delay of 1 \
                 seconds between attempts. Message: Can't connect to MySQL server on '{0}:{PORT}' (111)",
                source.host
            )),
            "Last_Errno" | "Last_IO_Errno" | "Last_SQL_Errno" | "Skip_Counter" | "Until_Log_Pos"
            | "SQL_Delay" => row.value(0),
            "Seconds_Behind_Source" if receiving => row.value(0),
            "Seconds_Behind_Source" | "SQL_Remaining_Delay" => row.null(),
            "Source_Server_Id" => row.value(source.server_id),
            "Source_UUID" => row.value(&source.uuid),
            "Source_Info_File" => row.value("mysql.slave_master_info"),
            "Replica_SQL_Running_State" => {
                row.value("Replica has read all relay log; waiting for more updates")
            }
            "Retrieved_Gtid_Set" | "Executed_Gtid_Set" => row.value(&gtids),
            "Auto_Position" | "Get_Source_public_key" | "Connect_Retry" => row.value(1),
            _ => row.value(""),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(cluster: &mut Cluster, member: usize, sql: &str) -> Report {
        let (mut output, mut report, mut killed) = Default::default();
        Query {
            cluster,
            member,
            connection: 9,
            output: &mut output,
            report: &mut report,
            killed: &mut killed,
        }
        .run(sql);
        report
    }

    #[test]
    fn a_promotion_beside_a_writable_server_is_reported_as_split_brain() {
        let mut cluster = Cluster::running();
        assert!(cluster.is_healthy());
        assert!(run(&mut cluster, 1, "SET GLOBAL read_only=OFF").promotions[0].split_brain);
        assert!(!cluster.is_healthy());
    }

    #[test]
    fn a_cluster_is_healthy_again_only_when_all_replicas_follow_the_new_primary() {
        let mut cluster = Cluster::running();
        cluster.servers[0].listener = None;
        let report = run(&mut cluster, 1, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only=OFF");
        assert!(!report.promotions[0].split_brain);
        let change = format!("CHANGE REPLICATION SOURCE TO SOURCE_HOST='{}'", cluster.servers[1].host);
        for member in 2..5 {
            assert!(!cluster.is_healthy());
            run(&mut cluster, member, &change);
        }
        assert!(cluster.is_healthy());
    }

    #[test]
    fn the_identity_guard_of_another_server_stops_the_batch() {
        let mut cluster = Cluster::running();
        let guard =
            format!("SELECT ~0 + IF(@@server_id=2 AND @@server_uuid='{}',0,1)", cluster.servers[1].uuid);
        let sql = format!("{guard}; SET GLOBAL read_only=OFF");
        assert!(run(&mut cluster, 2, &sql).promotions.is_empty());
        assert_eq!(run(&mut cluster, 1, &sql).promotions.len(), 1);
    }
}
