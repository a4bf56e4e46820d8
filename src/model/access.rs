//! The result of the access check on a server: Quorate's privileges, and the logins and settings that a
//! failover will depend on. The check runs while the cluster is healthy.

use std::collections::BTreeSet;

use super::{
    channel_setup::ChannelSetup,
    grants::Grants,
    gtid::GtidSet,
    replication_tls::{SSL_CA, TlsOptions, VERIFY_NAME},
    server::{Flavor, Version},
};

/// MySQL's error number for a replication password that a channel cannot store.
pub const PASSWORD_TOO_LONG: u16 = 3056;

/// The default name of the account with which `quorate proxy` verifies commits.
pub const PROXY_USER: &str = "quorate_proxy";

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
    /// How this node's own login was protected.
    pub login_tls: LoginTls,
    /// `@@require_secure_transport`.
    pub demands_tls: bool,
    /// The configuration of the server's channels. For a primary, the last ones that this node saw while it was a
    /// replica.
    pub channels: Vec<ChannelSetup>,
    /// Whether the server has enabled scheduled events.
    pub has_events: bool,
    /// Mechanisms outside Quorate that can re-point this server to another source.
    pub movers: Vec<ExternalFailover>,
    /// How far the server's clock is ahead of this node's, in milliseconds. Negative if it is behind.
    pub clock_off_ms: Option<i64>,
    /// The server variables that the checks use, under their newer names (`replica`, `source`).
    pub settings: Vec<(String, String)>,
    /// Those variables in MySQL's `mysqld-auto.cnf` that concern read-only and semi-sync, under their newer names.
    pub persisted: Vec<(String, String)>,
    /// Whether MariaDB reports that `read_only=ON` comes from its configuration. It reports that only until the
    /// variable is changed with `SET GLOBAL`.
    pub is_configured_read_only: bool,
    /// Whether the server reports that its configuration turns the replica side of semi-sync on. It too reports that
    /// only until the variable is changed.
    pub is_configured_to_acknowledge: bool,
    pub privileged: Privileged,
    /// Whether the semi-sync variables say `master` and `slave`.
    pub has_old_semi_sync_names: bool,
    /// Whether this node has found a Pseudo-GTID marker on the replica.
    pub has_marker: bool,
    /// Whether a channel has received nothing since its relay log was discarded.
    pub has_unused_relay_log: bool,
    /// Present if this node has seen the replica write heartbeats of its own: the last other transaction that it wrote,
    /// or the empty set.
    pub writes_beside_heartbeats: Option<GtidSet>,
}

/// How a node's login to a server is protected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginTls {
    /// The node's configuration turns TLS off.
    Off,
    /// The node has no CA, so it logs in only where an operator has sent it.
    Unverified { is_encrypted: bool },
    Verified {
        checks_name: bool,
        /// The root certificate that the server sent with its own. A server takes it from its `ssl_ca`.
        root: Option<Vec<u8>>,
    },
}

/// Who can write although `read_only` is on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Privileged {
    Known {
        /// The user and host of each account. The administrators of the server's own host count only while one of that
        /// name is connected over TCP.
        accounts: BTreeSet<(String, String)>,
        /// The stored routines that seem to write, and that run with such privileges (MariaDB).
        routines: BTreeSet<String>,
    },
    /// Quorate's account may not read the grants of others.
    Hidden {
        /// The users that this node has seen connected over TCP.
        connected: BTreeSet<String>,
    },
}

impl Privileged {
    /// Leaves out the users with which the nodes, the replicas and the proxy log in.
    pub fn remove_own(&mut self, node_user: &str, replication_user: &str) {
        match self {
            Self::Known { accounts, .. } => accounts.retain(|(user, _)| user != node_user),
            Self::Hidden { connected } => {
                connected.retain(|user| ![node_user, replication_user, PROXY_USER].contains(&user.as_str()));
            }
        }
    }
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
    /// Returns the result of a check that has read nothing but the server's greeting.
    pub fn new(flavor: Flavor, version: Version) -> Self {
        Self {
            flavor,
            version,
            account: String::new(),
            grants: None,
            replication: Login::Unknown { why: String::new() },
            offers_tls: false,
            login_tls: LoginTls::Off,
            demands_tls: false,
            channels: Vec::new(),
            has_events: false,
            movers: Vec::new(),
            clock_off_ms: None,
            settings: Vec::new(),
            persisted: Vec::new(),
            is_configured_read_only: false,
            is_configured_to_acknowledge: false,
            privileged: Privileged::Known { accounts: BTreeSet::new(), routines: BTreeSet::new() },
            has_old_semi_sync_names: false,
            has_marker: false,
            has_unused_relay_log: false,
            writes_beside_heartbeats: None,
        }
    }

    /// Returns whether replicas would certainly be unable to replicate from this server if it became the
    /// primary.
    pub fn rejects_replicas(&self) -> bool {
        match &self.replication {
            Login::Works { may_replicate, .. } => *may_replicate == Some(false),
            Login::Refused { worked, code, .. } => *worked || *code == PASSWORD_TOO_LONG,
            Login::Unknown { .. } => false,
        }
    }

    /// Returns the options with which this server can verify `peer` by a CA that it already has. They are empty unless
    /// this node has verified both servers, and both have shown the same root.
    pub fn options_to_verify(&self, peer: &Self) -> TlsOptions {
        let (LoginTls::Verified { checks_name, root: Some(_) }, Some(ca)) =
            (&self.login_tls, self.setting("ssl_ca"))
        else {
            return TlsOptions::new();
        };
        let options = [(SSL_CA, ca)].into_iter().chain(checks_name.then_some((VERIFY_NAME, "1")));
        let options = options.filter(|_| !ca.is_empty() && self.login_tls == peer.login_tls);
        options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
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
        value_of(&self.persisted, name)
    }

    /// Returns [`Self::channels`] as far as they can serve as a model for new ones, which a binlog server's cannot.
    pub fn channel_setups(&self) -> &[ChannelSetup] {
        if self.version.is_binlog_server() { &[] } else { &self.channels }
    }

    /// Returns whether both checks have found the server configured alike, and in the same state of replication.
    pub fn has_same_configuration(&self, other: &Self) -> bool {
        let flags = |it: &Self| {
            (it.is_configured_read_only, it.has_old_semi_sync_names, it.has_marker, it.has_unused_relay_log)
        };
        flags(self) == flags(other)
            && (&self.settings, &self.persisted) == (&other.settings, &other.persisted)
            && self.channel_setups() == other.channel_setups()
            && self.privileged == other.privileged
            && self.writes_beside_heartbeats == other.writes_beside_heartbeats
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
        value_of(&self.settings, name)
    }
}

fn value_of<'a>(variables: &'a [(String, String)], name: &str) -> Option<&'a str> {
    variables.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}
