//! The statements of the harness that differ between the two flavors. Each method returns SQL text and
//! executes nothing.

use super::{NamedRow, REPL};
use crate::flavor::Flavor;
use std::time::Duration;

/// How a replica tells its source where to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Positioning {
    Gtid,
    /// From the source's first binlog on.
    FileAndPosition,
}

impl Flavor {
    /// Points a channel of a replica at its source, by GTID.
    pub fn change_source(self, host: &str, port: u16, heartbeat: Duration, channel: &str) -> String {
        self.change_source_by(Positioning::Gtid, host, port, heartbeat, channel)
    }

    /// Points a channel of a replica at its source.
    pub fn change_source_by(
        self,
        positioning: Positioning,
        host: &str,
        port: u16,
        heartbeat: Duration,
        channel: &str,
    ) -> String {
        let (user, password, seconds) = (REPL.user, REPL.password, heartbeat.as_secs_f64());
        let (auto_position, use_gtid) =
            if positioning == Positioning::Gtid { (1, "slave_pos") } else { (0, "no") };
        match self {
            Flavor::Mysql => format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST='{host}', SOURCE_PORT={port}, SOURCE_USER='{user}', \
                 SOURCE_PASSWORD='{password}', SOURCE_AUTO_POSITION={auto_position}, GET_SOURCE_PUBLIC_KEY=1, SOURCE_CONNECT_RETRY=1, \
                 SOURCE_RETRY_COUNT=86400, SOURCE_HEARTBEAT_PERIOD={seconds} FOR CHANNEL '{channel}'"
            ),
            Flavor::Mariadb => format!(
                "CHANGE MASTER '{channel}' TO MASTER_HOST='{host}', MASTER_PORT={port}, MASTER_USER='{user}', \
                 MASTER_PASSWORD='{password}', MASTER_USE_GTID={use_gtid}, MASTER_CONNECT_RETRY=1, \
                 MASTER_HEARTBEAT_PERIOD={seconds}"
            ),
        }
    }

    /// Starts both threads of a channel.
    pub fn start_replica(self, channel: &str) -> String {
        match self {
            Flavor::Mysql => format!("START REPLICA FOR CHANNEL '{channel}'"),
            Flavor::Mariadb => format!("START SLAVE '{channel}'"),
        }
    }

    /// Sets options of a stopped channel.
    pub fn change_channel(self, channel: &str, options: &str) -> String {
        match self {
            Flavor::Mysql => format!("CHANGE REPLICATION SOURCE TO {options} FOR CHANNEL '{channel}'"),
            Flavor::Mariadb => format!("CHANGE MASTER '{channel}' TO {options}"),
        }
    }

    /// Stops both threads of a channel.
    pub fn stop_channel(self, channel: &str) -> String {
        self.start_replica(channel).replacen("START", "STOP", 1)
    }

    /// Stops and starts the IO thread of a channel.
    pub fn restart_receiver(self, channel: &str) -> [String; 2] {
        ["STOP", "START"].map(|verb| match self {
            Flavor::Mysql => format!("{verb} REPLICA IO_THREAD FOR CHANNEL '{channel}'"),
            Flavor::Mariadb => format!("{verb} SLAVE '{channel}' IO_THREAD"),
        })
    }

    /// Removes a stopped channel.
    pub fn remove_channel(self, channel: &str) -> String {
        match self {
            Flavor::Mysql => format!("RESET REPLICA ALL FOR CHANNEL '{channel}'"),
            Flavor::Mariadb => format!("RESET SLAVE '{channel}' ALL"),
        }
    }

    /// Shows the end of the binlog.
    pub fn binlog_status(self) -> &'static str {
        match self {
            Flavor::Mysql => "SHOW BINARY LOG STATUS",
            Flavor::Mariadb => "SHOW MASTER STATUS",
        }
    }

    /// Stops both threads of the only channel.
    pub fn stop_replica(self) -> &'static str {
        match self {
            Flavor::Mysql => "STOP REPLICA",
            Flavor::Mariadb => "STOP SLAVE",
        }
    }

    /// Stops the receiver only, as an operator might.
    pub fn stop_receiver(self) -> &'static str {
        match self {
            Flavor::Mysql => "STOP REPLICA IO_THREAD",
            Flavor::Mariadb => "STOP SLAVE IO_THREAD",
        }
    }

    /// Shows the replica status, with one row per channel.
    pub fn replica_status(self) -> &'static str {
        match self {
            Flavor::Mysql => "SHOW REPLICA STATUS",
            Flavor::Mariadb => "SHOW ALL SLAVES STATUS",
        }
    }

    /// Makes the server read-only (`super_read_only` on MySQL).
    pub fn set_read_only(self) -> &'static str {
        match self {
            Flavor::Mysql => "SET GLOBAL super_read_only=ON",
            Flavor::Mariadb => "SET GLOBAL read_only=ON",
        }
    }

    /// Queries `super_read_only`, which only MySQL has.
    pub fn super_read_only_query(self) -> Option<&'static str> {
        (self == Flavor::Mysql).then_some("SELECT @@super_read_only")
    }

    /// Queries whether ordinary accounts cannot write.
    pub fn read_only_query(self) -> &'static str {
        match self {
            Flavor::Mysql => "SELECT @@read_only OR @@super_read_only OR @@offline_mode",
            Flavor::Mariadb => "SELECT @@read_only",
        }
    }

    /// Queries whether the source side of semi-sync is on. The result is NULL unless ordinary accounts can write.
    pub fn protection_query(self) -> String {
        let side = if self == Flavor::Mysql { "source" } else { "master" };
        format!("SELECT IF(({}), NULL, @@rpl_semi_sync_{side}_enabled)", self.read_only_query())
    }

    /// Deletes all binary logs and GTIDs.
    pub fn reset_binary_logs(self) -> &'static str {
        match self {
            Flavor::Mysql => "RESET BINARY LOGS AND GTIDS",
            Flavor::Mariadb => "RESET MASTER",
        }
    }

    /// Queries the settings that are compared before and after scenarios in which nothing may change.
    pub fn settings(self) -> &'static str {
        match self {
            Flavor::Mysql => {
                "SELECT @@read_only, @@super_read_only, @@offline_mode, @@rpl_semi_sync_source_enabled, \
                 @@rpl_semi_sync_replica_enabled, @@rpl_semi_sync_source_timeout, @@rpl_semi_sync_source_wait_for_replica_count"
            }
            Flavor::Mariadb => {
                "SELECT @@read_only, @@rpl_semi_sync_master_enabled, @@rpl_semi_sync_slave_enabled, @@rpl_semi_sync_master_timeout"
            }
        }
    }

    /// Queries the executed GTID set or position.
    pub fn executed(self) -> &'static str {
        match self {
            Flavor::Mysql => "SELECT REPLACE(@@global.gtid_executed, '\\n', '')",
            Flavor::Mariadb => "SELECT @@global.gtid_binlog_pos",
        }
    }

    /// Returns the assignments that make commits wait for `count` replicas, with a practically infinite timeout.
    pub fn semi_sync_source_variables(self, count: u32) -> Vec<String> {
        match self {
            Flavor::Mysql => vec![
                "rpl_semi_sync_source_timeout=4294967295".into(),
                format!("rpl_semi_sync_source_wait_for_replica_count={count}"),
                "rpl_semi_sync_source_enabled=ON".into(),
            ],
            Flavor::Mariadb => vec![
                "rpl_semi_sync_master_timeout=4294967295".into(),
                "rpl_semi_sync_master_enabled=ON".into(),
            ],
        }
    }

    /// Enables the replica side of semi-sync, from the next connection on.
    pub fn enable_semi_sync_replica(self) -> &'static str {
        match self {
            Flavor::Mysql => "SET GLOBAL rpl_semi_sync_replica_enabled=ON",
            Flavor::Mariadb => "SET GLOBAL rpl_semi_sync_slave_enabled=ON",
        }
    }

    /// Disables the replica side of semi-sync, from the next connection on.
    pub fn disable_semi_sync_replica(self) -> &'static str {
        match self {
            Flavor::Mysql => "SET GLOBAL rpl_semi_sync_replica_enabled=OFF",
            Flavor::Mariadb => "SET GLOBAL rpl_semi_sync_slave_enabled=OFF",
        }
    }

    /// Queries the number of connected semi-sync replicas.
    pub fn semi_sync_clients(self) -> &'static str {
        match self {
            Flavor::Mysql => "SHOW STATUS LIKE 'Rpl_semi_sync_source_clients'",
            Flavor::Mariadb => "SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'",
        }
    }
}

/// The fields of the replica status that the harness uses, for both flavors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The channel's name; empty for the default one.
    pub channel: String,
    /// The source's `HOST:PORT`.
    pub source: String,
    /// State of the IO thread: `Yes`, `No` or `Connecting`.
    pub receiver: String,
    /// State of the SQL thread: `Yes` or `No`.
    pub applier: String,
    /// Whether the channel is configured for TLS.
    pub tls: bool,
    /// Last error of either thread.
    pub error: String,
}

impl ReplicaStatus {
    /// Reads one row.
    pub fn read(row: &NamedRow) -> ReplicaStatus {
        let field = |names: [&str; 2]| {
            names.iter().find_map(|n| row.get(*n)).and_then(Clone::clone).unwrap_or_default()
        };
        let errors = [field(["Last_IO_Error", ""]), field(["Last_SQL_Error", ""])];
        ReplicaStatus {
            channel: field(["Channel_Name", "Connection_name"]),
            source: format!(
                "{}:{}",
                field(["Source_Host", "Master_Host"]),
                field(["Source_Port", "Master_Port"])
            ),
            receiver: field(["Replica_IO_Running", "Slave_IO_Running"]),
            tls: field(["Source_SSL_Allowed", "Master_SSL_Allowed"]) == "Yes",
            applier: field(["Replica_SQL_Running", "Slave_SQL_Running"]),
            error: errors.into_iter().find(|e| !e.is_empty()).unwrap_or_default(),
        }
    }

    /// Returns whether both threads run.
    pub fn is_running(&self) -> bool {
        self.receiver == "Yes" && self.applier == "Yes"
    }
}
