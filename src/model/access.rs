//! The result of the access check on a server: Quorate's privileges, and the logins and settings that a
//! failover will depend on. The check runs while the cluster is healthy.

use super::{
    address::Address,
    channel_setup::ChannelSetup,
    grants::Grants,
    replication_tls::TlsOptions,
    server::{Flavor, Version},
};

/// The name prefix of MySQL's persisted variables in [`Access::settings`].
pub const PERSISTED: &str = "persisted_value_of_";
/// The name in [`Access::settings`] of the `read_only` value that comes from MariaDB's configuration files.
pub const CONFIGURED_READ_ONLY: &str = "configured_read_only";
/// The name in [`Access::settings`] that is present if the semi-sync variables say `master` and `slave`.
pub const OLD_SEMI_SYNC_NAMES: &str = "old_semi_sync_names";
/// The name in [`Access::settings`] that is present if this node has found a Pseudo-GTID marker on the replica.
pub const MARKER_FOUND: &str = "pseudo_gtid_marker_found";
/// The name in [`Access::settings`] that is present if this node has seen a replica write heartbeats of its own. The value
/// is the GTID of the last other transaction that the replica wrote, or empty.
pub const OWN_WRITES_BESIDE_HEARTBEATS: &str = "own_writes_beside_heartbeats";
/// The name in [`Access::settings`] of the JSON behind [`Access::channel_setups`].
pub const CHANNEL_SETUPS: &str = "channel_setups";
/// The name in [`Access::settings`] that is present if a channel has received nothing since its relay log was discarded.
pub const UNUSED_RELAY_LOG: &str = "unused_relay_log";

/// MySQL's error number for a replication password that a channel cannot store.
pub const PASSWORD_TOO_LONG: u16 = 3056;

/// The name of the credentials that consist of the top-level `[servers]` and `[replication]`.
pub const DEFAULT_SET: &str = "default";

/// The findings of one node's access check on one server. They contain no secrets.
#[derive(Debug, Clone, PartialEq)]
pub struct Access {
    pub flavor: Flavor,
    pub version: Version,
    /// The server account that this node is logged in as, quoted: `'quorate'@'%'`.
    pub account: String,
    /// The privileges of that account, or `None` if they could not be read.
    pub grants: Option<Grants>,
    /// The result of a test login with the replication account.
    pub replication: Login,
    /// Whether the server offers TLS.
    pub offers_tls: bool,
    /// `@@require_secure_transport`.
    pub demands_tls: bool,
    /// The server's replication connections. For a primary, the last ones that this node saw while it was a
    /// replica.
    pub channels: Vec<ChannelConnection>,
    /// Whether the server has enabled scheduled events.
    pub has_events: bool,
    /// Mechanisms outside Quorate that can re-point this server to another source.
    pub movers: Vec<ExternalFailover>,
    /// How far the server's clock is ahead of this node's, in milliseconds. Negative if it is behind.
    pub clock_off_ms: Option<i64>,
    /// The server variables that the checks use, under their newer names (`replica`, `source`).
    pub settings: Vec<(String, String)>,
}

/// The connection settings of a replication channel, without the password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelConnection {
    pub source: Address,
    /// The account that the channel uses on the source.
    pub user: String,
    /// The TLS options, or `None` if the channel is not encrypted.
    pub tls: Option<TlsOptions>,
}

/// A mechanism outside Quorate that re-points replicas automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalFailover {
    /// A human-readable description of the mechanism.
    pub what: String,
    /// The fix that disables the mechanism: an SQL statement or an instruction.
    pub mend: String,
}

/// The result of a test login with the replication account.
#[derive(Debug, Clone, PartialEq)]
pub enum Login {
    /// The login succeeded.
    Works {
        /// The server account that the login matched, quoted.
        account: String,
        /// Whether the account has the replication privilege, or `None` if its grants could not be read.
        may_replicate: Option<bool>,
        /// Whether the login used TLS.
        over_tls: bool,
    },
    /// The server refused the login.
    Refused {
        user: String,
        /// The server's error number.
        code: u16,
        /// The server's error message.
        why: String,
        /// Whether the login succeeded from this node earlier. If not, the account may be restricted to the
        /// replicas' hosts.
        worked: bool,
    },
    /// The login was not attempted, or its result was inconclusive.
    Unknown { why: String },
}

impl Login {
    /// Returns whether a replica with these credentials can log in and replicate.
    pub fn allows_replication(&self) -> bool {
        matches!(self, Self::Works { may_replicate, .. } if *may_replicate != Some(false))
    }
}

impl Access {
    /// Returns whether replicas would certainly be unable to replicate from this server if it became the
    /// primary.
    pub fn rejects_replicas(&self) -> bool {
        match &self.replication {
            Login::Works { may_replicate, .. } => *may_replicate == Some(false),
            Login::Refused { worked, code, .. } => *worked || *code == PASSWORD_TOO_LONG,
            Login::Unknown { .. } => false,
        }
    }

    /// Returns whether the server is MySQL before 8.0.
    pub fn is_before_mysql_8(&self) -> bool {
        self.flavor.is_before_mysql_8(&self.version)
    }

    /// Returns whether the server has `SET PERSIST_ONLY` and Quorate's account may use it.
    pub fn may_persist(&self) -> bool {
        self.flavor == Flavor::MySql
            && !self.is_before_mysql_8()
            && self.grants.as_ref().is_some_and(Grants::may_persist)
    }

    /// Returns the value of a variable in MySQL's `mysqld-auto.cnf`.
    pub fn persisted(&self, name: &str) -> Option<&str> {
        self.setting(&format!("{PERSISTED}{name}"))
    }

    /// Returns whether MariaDB reports that `read_only=ON` comes from its configuration. MariaDB reports that
    /// only until the variable is changed with `SET GLOBAL`.
    pub fn is_configured_read_only(&self) -> bool {
        matches!(self.setting(CONFIGURED_READ_ONLY), Some("ON" | "NO_LOCK" | "NO_LOCK_NO_ADMIN"))
    }

    /// Returns the configuration of the server's channels. For a server without any, returns the last ones that this
    /// node has seen.
    pub fn channel_setups(&self) -> Vec<ChannelSetup> {
        self.setting(CHANNEL_SETUPS).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// Returns whether MariaDB runs with `init_rpl_role=SLAVE`. After a crash, it then removes the transactions from its
    /// binlog whose commit was not durable in InnoDB.
    pub fn trims_binlog(&self) -> bool {
        matches!(self.setting("rpl_status"), Some("IDLE_SLAVE" | "ACTIVE_SLAVE"))
    }

    /// Returns whether MariaDB syncs InnoDB's commit record before it confirms, so that no confirmed commit is trimmed.
    pub fn syncs_after_commit(&self) -> bool {
        self.setting("innodb_flush_log_at_trx_commit") == Some("3")
    }

    /// Returns the value of a server variable, if it was read.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}
