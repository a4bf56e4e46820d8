//! What Quorate may do on a server, and what it will use there in a failover, as it was tried while nothing was wrong.

use super::{
    address::Address,
    grants::Grants,
    replication_tls::TlsOptions,
    server::{Flavor, Version},
};

/// The prefix of the names under which MySQL's persisted variables stand in [`Access::settings`].
pub const PERSISTED: &str = "persisted_value_of_";
/// The name under which the value that MariaDB's configuration gives `read_only` stands there.
pub const CONFIGURED_READ_ONLY: &str = "configured_read_only";

/// What one node found out about one server. Nothing in it is secret.
#[derive(Debug, Clone, PartialEq)]
pub struct Access {
    /// Dialect.
    pub flavor: Flavor,
    /// Version.
    pub version: Version,
    /// The account of this node as the server knows it, quoted: `'quorate'@'%'`.
    pub account: String,
    /// What that account may do; `None` where the server did not say.
    pub grants: Option<Grants>,
    /// What came of a login as replicas do it.
    pub replication: Login,
    /// Whether the server offers TLS.
    pub offers_tls: bool,
    /// `@@require_secure_transport`.
    pub demands_tls: bool,
    /// How it replicates; a primary: how it last did, as far as this node saw.
    pub channels: Vec<Follows>,
    /// Scheduled events run here.
    pub has_events: bool,
    /// What moves this server to another source without Quorate, in words, each with what ends it.
    pub movers: Vec<Mover>,
    /// How far its clock is ahead of this node's, milliseconds; negative: behind.
    pub clock_off_ms: Option<i64>,
    /// Settings that a check looks at, under the newer names (`replica`, `source`).
    pub settings: Vec<(String, String)>,
}

/// A channel's connection, without its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Follows {
    /// Where it receives from.
    pub source: Address,
    /// As whom it logs in there.
    pub user: String,
    /// What encrypts it; `None`: nothing does.
    pub tls: Option<TlsOptions>,
}

/// Something that moves replicas by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mover {
    /// What it is.
    pub what: String,
    /// What ends it: a statement, or a sentence.
    pub mend: String,
}

/// A login with the account that replicas are given.
#[derive(Debug, Clone, PartialEq)]
pub enum Login {
    /// It is let in.
    Works {
        /// The account as the server knows it, quoted.
        account: String,
        /// Whether it may replicate; `None` where the server did not say.
        may_replicate: Option<bool>,
        /// Whether that was over TLS.
        over_tls: bool,
    },
    /// The server does not let it in.
    Refused {
        /// Account name.
        user: String,
        /// Server's error number.
        code: u16,
        /// The server's words.
        why: String,
        /// It was let in from here before. Else it may be one for the replicas' hosts alone.
        worked: bool,
    },
    /// Not tried, or it came to nothing that says anything.
    Unknown {
        /// Why not.
        why: String,
    },
}

impl Login {
    /// Whether a replica that is given these credentials will be let in and served.
    pub fn serves(&self) -> bool {
        matches!(self, Self::Works { may_replicate, .. } if *may_replicate != Some(false))
    }
}

impl Access {
    /// Whether replicas could certainly not follow this server if it became the primary.
    pub fn turns_replicas_away(&self) -> bool {
        match &self.replication {
            Login::Works { may_replicate, .. } => *may_replicate == Some(false),
            Login::Refused { worked, .. } => *worked,
            Login::Unknown { .. } => false,
        }
    }

    /// Returns the value of a variable in MySQL's `mysqld-auto.cnf`.
    pub fn persisted(&self, name: &str) -> Option<&str> {
        self.setting(&format!("{PERSISTED}{name}"))
    }

    /// Returns whether MariaDB reports that `read_only=ON` comes from its configuration. It can tell only until the variable is set.
    pub fn is_configured_read_only(&self) -> bool {
        self.setting(CONFIGURED_READ_ONLY) == Some("ON")
    }

    /// A setting, where it was read.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}
