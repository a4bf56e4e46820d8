//! The setup of a simulated server: its software, its configuration file and its machine.

use quorate_model::{
    address::Address,
    server::{Flavor, Identity, Version},
};

/// The privileges of Quorate's account.
pub const GRANTS: &str = "GRANT ALL PRIVILEGES ON *.* TO `quorate`@`%`";

/// One server as its operator set it up.
#[derive(Debug, Clone)]
pub struct ServerSpec {
    pub flavor: Flavor,
    pub version: Version,
    /// `server_id`, unique in the fleet.
    pub server_id: u32,
    /// `server_uuid` (MySQL).
    pub uuid: Option<String>,
    /// `server_uid` (MariaDB, where it has one).
    pub uid: Option<String>,
    /// The address that the server listens on and reports.
    pub address: Address,
    /// The server's datacenter. The fleet does not use it.
    pub datacenter: String,
    /// Semi-sync plug-ins are loaded (MySQL; MariaDB has them built in).
    pub semi_sync_plugins: bool,
    /// `log_bin`.
    pub log_bin: bool,
    /// `log_replica_updates`.
    pub log_replica_updates: bool,
    /// `replica_net_timeout`, milliseconds.
    pub net_timeout_ms: u64,
    /// `max_connections`.
    pub max_connections: u32,
    /// `sync_binlog`. With 0, a power failure loses the latest writes.
    pub sync_binlog: u32,
    /// `innodb_flush_log_at_trx_commit`; shown, not simulated.
    pub flush_log: u32,
    /// `performance_schema` (MySQL): without it no table locks are shown.
    pub performance_schema: bool,
    /// `gtid_strict_mode` (MariaDB).
    pub gtid_strict: bool,
    /// From start to the first greeting, milliseconds.
    pub startup_ms: u64,
    /// Time that the applier needs per transaction.
    pub apply_ms: u64,
    /// How long it takes to send every third transaction to a replica, milliseconds.
    pub large_transaction_ms: u64,
    /// Present if the server's cluster replicates by binlog file and position.
    pub by_position: Option<ByPosition>,
    /// The configuration file.
    pub config: Config,
}

/// The settings of a server whose cluster replicates by binlog file and position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByPosition {
    /// `gtid_mode` (MySQL). MariaDB always has GTIDs.
    pub gtid_mode: bool,
    /// About how many transactions fill a binlog.
    pub transactions_per_file: usize,
}

/// Settings from the configuration file. A restart discards `SET GLOBAL` changes and applies these.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// `read_only`.
    pub read_only: bool,
    /// `super_read_only` (MySQL).
    pub super_read_only: bool,
    /// `skip_replica_start`.
    pub skip_replica_start: bool,
    /// `relay_log_recovery` (MySQL): relay log is thrown away at a start and fetched again.
    pub relay_log_recovery: bool,
    /// Semi-sync source side on, with these values.
    pub semi_sync_source: Option<SemiSyncSource>,
    /// Semi-sync replica side on.
    pub semi_sync_replica: bool,
}

/// The source side of semi-sync as configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SemiSyncSource {
    /// Time after which a commit succeeds without acknowledgements.
    pub timeout_ms: u64,
    /// Whether commits still wait when too few semi-sync replicas are connected.
    pub wait_no_replica: bool,
    /// Acknowledgements a commit needs (MariaDB: 1).
    pub wait_for: u32,
}

impl Default for SemiSyncSource {
    /// Returns the servers' defaults.
    fn default() -> Self {
        Self { timeout_ms: 10_000, wait_no_replica: true, wait_for: 1 }
    }
}

impl ServerSpec {
    /// Returns a typical server of the measured version, at `db<number>:3306`.
    pub fn ordinary(flavor: Flavor, number: u32) -> Self {
        let text = match flavor {
            Flavor::MySql => "9.7.4",
            Flavor::MariaDb => "10.11.19-MariaDB-log",
        };
        let mysql = flavor == Flavor::MySql;
        Self {
            flavor,
            version: text.parse().expect("a version"),
            server_id: number,
            uuid: mysql.then(|| format!("00000000-0000-4000-8000-{number:012}")),
            uid: (!mysql).then(|| format!("uid-{number}")),
            address: Address::new(format!("db{number}"), 3306),
            datacenter: String::new(),
            semi_sync_plugins: true,
            log_bin: true,
            log_replica_updates: true,
            net_timeout_ms: 60_000,
            max_connections: 100,
            sync_binlog: 1,
            flush_log: 1,
            performance_schema: true,
            gtid_strict: true,
            startup_ms: 500,
            apply_ms: 0,
            large_transaction_ms: 0,
            by_position: None,
            config: Config::default(),
        }
    }

    /// Returns the identity that the server reports.
    pub fn identity(&self) -> Identity {
        Identity {
            flavor: self.flavor,
            server_uuid: self.uuid.clone(),
            server_id: self.server_id,
            server_uid: self.uid.clone(),
        }
    }

    /// Returns whether transactions have GTIDs. The model numbers them in any case, for the checkers.
    pub fn has_gtids(&self) -> bool {
        self.flavor == Flavor::MariaDb || self.by_position.is_none_or(|settings| settings.gtid_mode)
    }

    /// Returns whether the server has the semi-sync variables.
    pub fn has_semi_sync(&self) -> bool {
        self.flavor == Flavor::MariaDb || self.semi_sync_plugins
    }
}

/// A database account, which determines the privileges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    /// Quorate's account, used for probing.
    Probe,
    /// Quorate's account, used for steps.
    Executor,
    /// The application, without administrative privileges.
    App,
    /// An operator with all privileges.
    Admin,
    /// A replica's account.
    Replication,
}

impl Account {
    /// Returns the user name shown in the process list.
    pub fn user(self) -> &'static str {
        match self {
            Self::Probe | Self::Executor => "quorate",
            Self::App => "app",
            Self::Admin => "admin",
            Self::Replication => "repl",
        }
    }

    /// Returns whether the account has CONNECTION_ADMIN (MySQL), or READ ONLY ADMIN and CONNECTION ADMIN
    /// (MariaDB). It can then write under `read_only`, stay in `offline_mode`, and use the extra connection
    /// above `max_connections`.
    pub fn is_privileged(self) -> bool {
        matches!(self, Self::Probe | Self::Executor | Self::Admin)
    }
}
