//! The SQL statements and variable names of each server flavor and version.

use super::rows::{ResultSet, switch};
use quorate_model::{
    ownership,
    server::{Flavor, ReplicationGroupKind, Version},
};

/// Which generation of semi-sync variable names a server uses. MySQL 8.0.26 introduced the new names. A
/// server has those of the installed plug-in, never both (MySQL 8.4 manual, 19.4.10.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SemiSyncNames {
    /// `source`, `replica`.
    New,
    /// `master`, `slave` (MariaDB has no others).
    Old,
}

impl SemiSyncNames {
    /// `rpl_semi_sync_source` or `rpl_semi_sync_master`.
    pub fn source(self) -> &'static str {
        match self {
            Self::New => "rpl_semi_sync_source",
            Self::Old => "rpl_semi_sync_master",
        }
    }

    /// `rpl_semi_sync_replica` or `rpl_semi_sync_slave`.
    pub fn replica(self) -> &'static str {
        match self {
            Self::New => "rpl_semi_sync_replica",
            Self::Old => "rpl_semi_sync_slave",
        }
    }

    /// Returns the variable that makes a source wait even if no replica is connected.
    pub fn wait_no_replica(self) -> &'static str {
        match self {
            Self::New => "rpl_semi_sync_source_wait_no_replica",
            Self::Old => "rpl_semi_sync_master_wait_no_slave",
        }
    }

    /// Returns the variable for the number of acknowledgements. MariaDB has none, and always waits for one.
    pub fn wait_for(self) -> &'static str {
        match self {
            Self::New => "rpl_semi_sync_source_wait_for_replica_count",
            Self::Old => "rpl_semi_sync_master_wait_for_slave_count",
        }
    }
}

/// The capabilities of one server, which determine the statements that a probe sends.
#[derive(Debug, Clone, PartialEq)]
pub struct Profile {
    pub flavor: Flavor,
    pub version: Version,
    /// The names of the semi-sync source side, if it is loaded and can be enabled.
    pub semi_source: Option<SemiSyncNames>,
    /// The names of the semi-sync replica side, if it is loaded.
    pub semi_replica: Option<SemiSyncNames>,
    /// Whether InnoDB stores the binlog (`binlog_storage_engine`, from MariaDB 12.3 on).
    pub has_innodb_binlog: bool,
    /// Whether `@@server_uid` exists (MariaDB).
    server_uid: bool,
    /// Whether `performance_schema` is on. Otherwise its tables of sessions and locks are empty.
    pub performance_schema: bool,
    /// Whether Group Replication or Galera is enabled.
    pub(crate) replication_group: Option<ReplicationGroupKind>,
    /// The parts that are skipped because they failed earlier, usually for lack of a privilege (see
    /// [`super::grants`]).
    pub(crate) skipped: Vec<Part>,
}

/// One statement of a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// System variables.
    Variables,
    /// Status counters.
    Status,
    /// Replication channels.
    Channels,
    /// Heartbeats (MySQL; MariaDB shows them among the channels).
    Heartbeats,
    /// Replicas that are registered with this server.
    Replicas,
    /// A test for the `PROCESS` privilege. `innodb_trx` fails without it, whereas the process list silently
    /// shows fewer rows.
    MayProcess,
    /// Dump threads.
    DumpThreads,
    /// Binlog filters.
    BinlogFilters,
    /// The start of the oldest binlog, which on MariaDB has its GTID position.
    Purged,
    /// Scheduled events.
    Events,
    /// Ownership markers in the schema `quorate`.
    Claims,
    /// Group Replication or Galera.
    ReplicationGroup,
    /// The executor sessions of Quorate nodes, identified by their connection attributes (MySQL).
    Keepers,
    /// Sessions that are committing.
    Commits,
    /// The sizes of open transactions.
    Transactions,
    /// The bytes written to the binlogs.
    BinlogBytes,
}

/// The SQL condition that `read_only` is off. The variable is a number, but an enumeration from MariaDB 12.0 on.
pub const READ_ONLY_IS_OFF: &str = "CAST(@@global.read_only AS CHAR) IN ('0','OFF')";

/// The query that finds a server's optional variables. `SHOW` does not fail on variables that the server
/// lacks.
pub(crate) const PROFILE_QUERY: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('rpl_semi_sync_source_enabled',\
    'rpl_semi_sync_master_enabled','rpl_semi_sync_replica_enabled','rpl_semi_sync_slave_enabled','server_uid',\
    'performance_schema','group_replication_group_name','wsrep_on','binlog_storage_engine')";

/// The variables that a probe selects, per flavor, as `@@name AS name`.
const MYSQL_VARIABLES: &[&str] = &[
    "server_uuid",
    "server_id",
    "version",
    "hostname",
    "port",
    "report_host",
    "report_port",
    "read_only",
    "super_read_only",
    "offline_mode",
    "gtid_mode",
    "gtid_executed",
    "gtid_purged",
    "log_bin",
    "binlog_format",
    "max_connections",
    "sync_binlog",
    "innodb_flush_log_at_trx_commit",
];
const MARIADB_VARIABLES: &[&str] = &[
    "server_id",
    "version",
    "hostname",
    "port",
    "report_host",
    "report_port",
    "read_only",
    "gtid_binlog_state",
    "gtid_slave_pos",
    "log_bin",
    "binlog_format",
    "max_connections",
    "sync_binlog",
    "innodb_flush_log_at_trx_commit",
];

impl Profile {
    /// Builds the profile from the result of [`PROFILE_QUERY`].
    pub(crate) fn new(flavor: Flavor, version: Version, result: &ResultSet) -> Self {
        let has = |name: &str| result.rows().any(|row| row.get("variable_name") == Some(name));
        let names = |new: &str, old: &str| match (has(new), has(old)) {
            (true, _) => Some(SemiSyncNames::New),
            (_, true) => Some(SemiSyncNames::Old),
            _ => None,
        };
        let text =
            |name: &str| result.rows().find(|row| row.get("variable_name") == Some(name))?.non_empty("value");
        let value = |name: &str| text(name).and_then(switch);
        let has_innodb_binlog = text("binlog_storage_engine").is_some();
        Self {
            flavor,
            version,
            semi_source: names("rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled")
                .filter(|_| !has_innodb_binlog),
            semi_replica: names("rpl_semi_sync_replica_enabled", "rpl_semi_sync_slave_enabled"),
            has_innodb_binlog,
            server_uid: has("server_uid"),
            performance_schema: value("performance_schema") == Some(true),
            replication_group: match value("wsrep_on") {
                Some(true) => Some(ReplicationGroupKind::Galera),
                _ => has("group_replication_group_name").then_some(ReplicationGroupKind::GroupReplication),
            },
            skipped: Vec::new(),
        }
    }

    /// Returns whether the server is MySQL before 8.0.
    pub fn is_before_mysql_8(&self) -> bool {
        self.flavor.is_before_mysql_8(&self.version)
    }

    /// Returns whether the server has `read_only=NO_LOCK_NO_ADMIN`, which stops privileged accounts too.
    pub fn can_lock_out_admins(&self) -> bool {
        self.flavor == Flavor::MariaDb && self.version.at_least((12, 0, 1))
    }

    /// Returns whether the server shows this account which transaction a receiver has written only in part. That
    /// column is in the table of the heartbeats.
    pub fn shows_queueing_transaction(&self) -> bool {
        self.flavor == Flavor::MySql && !self.is_before_mysql_8() && !self.skipped.contains(&Part::Heartbeats)
    }

    /// Returns the statement that loads the source side of semi-sync, or else the replica side.
    pub fn install_semi_sync(&self, source_side: bool) -> String {
        let available =
            if self.version.at_least((8, 0, 26)) { SemiSyncNames::New } else { SemiSyncNames::Old };
        let names = self.semi_source.or(self.semi_replica).unwrap_or(available);
        let plugin = if source_side { names.source() } else { names.replica() };
        format!("INSTALL PLUGIN {plugin} SONAME '{}.so'", plugin.replace("rpl_semi_sync", "semisync"))
    }

    /// Returns the statements of one probe, in order.
    pub(crate) fn statements(&self, inventory: bool) -> Vec<(Part, String)> {
        let mut all = vec![
            (Part::Variables, self.variables()),
            (Part::Status, self.status()),
            (Part::Channels, self.channels().to_owned()),
        ];
        if self.flavor == Flavor::MySql {
            all.push((Part::Heartbeats, self.heartbeats()));
        }
        if inventory {
            all.push((Part::Replicas, self.replicas().to_owned()));
            all.push((Part::BinlogFilters, self.binlog_status().to_owned()));
            all.push((Part::Events, super::facts::inventory::EVENTS.to_owned()));
            all.push((Part::MayProcess, MAY_PROCESS.to_owned()));
            all.push((Part::DumpThreads, DUMP_THREADS.to_owned()));
            if self.flavor == Flavor::MySql && self.performance_schema {
                all.push((Part::Keepers, EXECUTOR_HOSTS.to_owned()));
            }
            // The files of the InnoDB-based binlog do not begin with a list of GTIDs.
            if !self.has_innodb_binlog {
                let sql = if self.flavor == Flavor::MariaDb { FIRST_EVENTS } else { FIRST_EVENT };
                all.push((Part::Purged, sql.to_owned()));
            }
            all.extend(
                self.replication_group
                    .map(|kind| (Part::ReplicationGroup, self.replication_group_query(kind))),
            );
        }
        // On MariaDB, the ownership markers identify a server whose `server_uid` changed with its network
        // card.
        if inventory || self.flavor == Flavor::MariaDb {
            all.push((Part::Claims, ownership_markers_query(inventory)));
        }
        all.retain(|(part, _)| !self.skipped.contains(part));
        all
    }

    /// Returns the statements of an inventory that list the binlog clients.
    pub(crate) fn client_statements(&self) -> Vec<(Part, String)> {
        let mut all = self.statements(true);
        all.retain(|(part, _)| matches!(part, Part::Replicas | Part::DumpThreads));
        all
    }

    /// Returns the probe statements that follow an executor step. `brief` keeps only the variables, channels
    /// and heartbeats.
    pub(crate) fn statements_after_step(&self, brief: bool) -> Vec<(Part, String)> {
        let mut all = self.statements(false);
        all.retain(|(part, _)| !brief || matches!(part, Part::Variables | Part::Channels | Part::Heartbeats));
        all
    }

    fn variables(&self) -> String {
        let mut names: Vec<&str> = match self.flavor {
            Flavor::MySql => MYSQL_VARIABLES.to_vec(),
            Flavor::MariaDb => MARIADB_VARIABLES.to_vec(),
        };
        if self.server_uid && self.flavor == Flavor::MariaDb {
            names.push("server_uid");
        }
        // Without a scope, these would be the session's values.
        let has_session_value =
            |name| name == "binlog_format" || name == "gtid_executed" && self.is_before_mysql_8();
        let scope = |name| if has_session_value(name) { "global." } else { "" };
        let mut columns: Vec<String> =
            names.into_iter().map(|name| format!("@@{}{name} AS {name}", scope(name))).collect();
        // MySQL 8.0.26 renamed this variable. 9.x still accepts the old name, but later versions may not.
        let new = self.flavor == Flavor::MySql && self.version.at_least((8, 0, 26));
        let updates = if new { "log_replica_updates" } else { "log_slave_updates" };
        columns.push(format!("@@{updates} AS log_replica_updates"));
        if let Some(names) = self.semi_source {
            columns.push(format!("@@{}_enabled AS semi_source_enabled", names.source()));
            columns.push(format!("@@{}_timeout AS semi_source_timeout", names.source()));
            columns.push(format!("@@{} AS semi_source_wait_no_replica", names.wait_no_replica()));
            columns.push(format!("@@{}_wait_point AS semi_source_wait_point", names.source()));
            if self.flavor == Flavor::MySql {
                columns.push(format!("@@{} AS semi_source_wait_for", names.wait_for()));
            }
        }
        if let Some(names) = self.semi_replica {
            columns.push(format!("@@{}_enabled AS semi_replica_enabled", names.replica()));
        }
        format!("SELECT {}, UNIX_TIMESTAMP() AS now_s", columns.join(", "))
    }

    fn status(&self) -> String {
        let table = match self.flavor {
            Flavor::MySql => "performance_schema.global_status",
            Flavor::MariaDb => "information_schema.GLOBAL_STATUS",
        };
        let mut names = vec!["Uptime".to_owned(), "Threads_connected".to_owned()];
        if self.flavor == Flavor::MariaDb {
            names.push("Slave_connections".to_owned());
        }
        if let Some(semi) = self.semi_source {
            for suffix in ["status", "clients", "wait_sessions", "no_tx"] {
                names.push(format!("{}_{suffix}", semi.source()));
            }
        }
        if let Some(semi) = self.semi_replica {
            names.push(format!("{}_status", semi.replica()));
        }
        format!(
            "SELECT VARIABLE_NAME AS name, VARIABLE_VALUE AS value, UNIX_TIMESTAMP() AS now_s FROM {table} WHERE VARIABLE_NAME IN ('{}')",
            names.join("','")
        )
    }

    pub fn channels(&self) -> &'static str {
        match self.flavor {
            // Renamed in 8.0.22 (MySQL 8.0 manual, 15.7.7.35). The old name was removed in 8.4.
            Flavor::MySql if self.version.at_least((8, 0, 22)) => "SHOW REPLICA STATUS",
            Flavor::MySql => "SHOW SLAVE STATUS",
            Flavor::MariaDb => "SHOW ALL SLAVES STATUS",
        }
    }

    pub fn binlog_status(&self) -> &'static str {
        match self.flavor {
            // Renamed in 8.2.0. The old name was removed in 8.4 (MySQL 8.4 manual, 15.7.7.1).
            Flavor::MySql if self.version.at_least((8, 2, 0)) => "SHOW BINARY LOG STATUS",
            _ => "SHOW MASTER STATUS",
        }
    }

    fn replicas(&self) -> &'static str {
        match self.flavor {
            Flavor::MySql if self.version.at_least((8, 0, 22)) => "SHOW REPLICAS",
            _ => "SHOW SLAVE HOSTS",
        }
    }

    /// Returns the query for heartbeats. The server computes their age, because its clock may differ from
    /// this node's. MySQL 5.7 records the time in whole seconds, which would make a recent heartbeat look
    /// overdue, so only the count is used there.
    fn heartbeats(&self) -> String {
        let age = match self.is_before_mysql_8() {
            true => "NULL",
            false => "TIMESTAMPDIFF(MICROSECOND, s.LAST_HEARTBEAT_TIMESTAMP, NOW(6))",
        };
        format!(
            "SELECT s.CHANNEL_NAME AS channel_name, s.COUNT_RECEIVED_HEARTBEATS AS heartbeats, \
             {age} AS age_us, c.HEARTBEAT_INTERVAL AS period_s \
             FROM performance_schema.replication_connection_status s \
             JOIN performance_schema.replication_connection_configuration c ON c.CHANNEL_NAME = s.CHANNEL_NAME"
        )
    }

    /// Returns the query for the replication group: one row per member for Group Replication, one row per
    /// status variable for Galera.
    fn replication_group_query(&self, kind: ReplicationGroupKind) -> String {
        let role = if self.is_before_mysql_8() { "''" } else { "MEMBER_ROLE" };
        match kind {
            ReplicationGroupKind::GroupReplication => format!(
                "SELECT MEMBER_HOST AS host, MEMBER_PORT AS port, MEMBER_STATE AS state, {role} AS role, \
                 MEMBER_ID=@@server_uuid AS own, @@group_replication_group_name AS name \
                 FROM performance_schema.replication_group_members"
            ),
            ReplicationGroupKind::Galera => {
                "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_state_uuid','wsrep_local_state_comment',\
                 'wsrep_incoming_addresses','wsrep_cluster_status')"
                    .to_owned()
            }
        }
    }
}

/// Returns the query for ownership markers. It returns no rows, and no error, if the schema is missing or
/// hidden from the account. Table comments are more expensive to read than names, so only an inventory reads
/// them.
fn ownership_markers_query(inventory: bool) -> String {
    let comment = if inventory { "TABLE_COMMENT" } else { "''" };
    format!(
        "SELECT TABLE_NAME AS name, {comment} AS says FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' \
         AND TABLE_NAME LIKE '{}%'",
        ownership::PREFIX.replace('_', "\\_")
    )
}

/// The query for the hosts that have executor sessions. Only managed servers have such sessions, so they
/// reveal a group that creates no ownership markers (the first release).
const EXECUTOR_HOSTS: &str = "SELECT DISTINCT t.PROCESSLIST_HOST AS host FROM performance_schema.session_connect_attrs a \
    JOIN performance_schema.threads t ON t.PROCESSLIST_ID = a.PROCESSLIST_ID \
    WHERE a.ATTR_NAME='quorate_purpose' AND a.ATTR_VALUE='executor'";

/// The query for the first events of the oldest binlog. `Gtid_list` is the second event, or the third if
/// binlogs are encrypted. The first `Gtid` follows the checkpoint.
const FIRST_EVENTS: &str = "SHOW BINLOG EVENTS LIMIT 4";
const FIRST_EVENT: &str = "SHOW BINLOG EVENTS LIMIT 1";

/// The query for the dump threads. All queries read the process list from `information_schema`, because the
/// table in `performance_schema` can be empty and shows a killed session as if it were still running.
const DUMP_THREADS: &str = "SELECT ID AS id, USER AS user, HOST AS host, UNIX_TIMESTAMP()-TIME AS began_at_s \
    FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";

const MAY_PROCESS: &str = "SELECT COUNT(*) AS transactions FROM information_schema.INNODB_TRX";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the profile of a MySQL server that has these variables, all set to `ON`.
    fn mysql(version: &str, variables: &[&str]) -> Profile {
        let rows = variables.iter().map(|name| vec![Some((*name).to_owned()), Some("ON".to_owned())]);
        let result = ResultSet::new(vec!["Variable_name".into(), "Value".into()], rows.collect());
        Profile::new(Flavor::MySql, version.parse().unwrap(), &result)
    }

    #[test]
    fn an_inventory_uses_only_what_the_version_has() {
        let inventory = |version| {
            let profile = mysql(version, &["performance_schema", "group_replication_group_name"]);
            profile.statements(true).into_iter().map(|(_, sql)| sql).collect::<Vec<_>>().join("; ")
        };
        let (old, new) = (inventory("5.7.20-log"), inventory("8.4.2"));
        for newer in [
            "SHOW REPLICA STATUS",
            "SHOW REPLICAS",
            "SHOW BINARY LOG STATUS",
            "@@log_replica_updates",
            "MEMBER_ROLE",
            "LAST_HEARTBEAT_TIMESTAMP",
        ] {
            assert!(!old.contains(newer) && new.contains(newer), "{newer}");
        }
        assert!(old.contains("@@global.gtid_executed AS gtid_executed"), "{old}");
    }

    #[test]
    fn the_innodb_based_binlog_is_neither_listed_nor_a_semi_sync_source() {
        for (engine, is_innodb) in [(None, false), (Some(""), false), (Some("innodb"), true)] {
            let rows = [("rpl_semi_sync_master_enabled", Some("OFF")), ("binlog_storage_engine", engine)]
                .map(|(name, value)| vec![Some(name.to_owned()), value.map(str::to_owned)]);
            let result = ResultSet::new(vec!["Variable_name".into(), "Value".into()], rows.into());
            let profile = Profile::new(Flavor::MariaDb, "12.3.2-MariaDB".parse().unwrap(), &result);
            let lists_events = profile.statements(true).iter().any(|(part, _)| *part == Part::Purged);
            assert_eq!((lists_events, profile.semi_source.is_some()), (!is_innodb, !is_innodb), "{engine:?}");
        }
    }

    #[test]
    fn the_suggested_plugin_exists_and_matches_the_loaded_one() {
        for (version, loaded, side) in [
            ("5.7.20", &[][..], "master"),
            ("8.0.33", &["rpl_semi_sync_slave_enabled"], "master"),
            ("8.0.33", &[], "source"),
        ] {
            let expected = format!("INSTALL PLUGIN rpl_semi_sync_{side} SONAME 'semisync_{side}.so'");
            assert_eq!(mysql(version, loaded).install_semi_sync(true), expected);
        }
    }
}
