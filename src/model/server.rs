//! The flavor, version and identity of a database server (P11).

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{address::Address, text::sanitize_text};

/// The reason with which a node says that clients must not be sent to a cluster's recorded primary.
pub const PRIMARY_IN_DOUBT: &str = "PRIMARY_IN_DOUBT";

/// The two kinds of server that Quorate supports. They share the client protocol, but their replication
/// differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Flavor {
    /// Oracle MySQL and its close relatives (Percona Server).
    MySql,
    MariaDb,
}

impl fmt::Display for Flavor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Flavor::MySql => "mysql",
            Flavor::MariaDb => "mariadb",
        })
    }
}

/// Quorate's id for a server: `server_uuid` on MySQL, and an id assigned at adoption on MariaDB. It is never
/// an address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServerId(pub String);

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A cluster's id, which stays the same when the primary changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub String);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The identifiers that a server reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub flavor: Flavor,
    /// `@@server_uuid` (MySQL only).
    pub server_uuid: Option<String>,
    /// `@@server_id`, unique within a replication topology.
    pub server_id: u32,
    /// `@@server_uid` (MariaDB 10.11 and later). `None` if the server reports `unknown`: the value is derived
    /// from the network card, which a container may not have.
    pub server_uid: Option<String>,
}

impl Identity {
    /// Returns whether flavor, `server_id` and `server_uuid` are equal. `server_uid` is ignored, because it
    /// depends on the host's network card.
    pub fn matches_ignoring_uid(&self, observed: &Identity) -> bool {
        (self.flavor, self.server_id, &self.server_uuid)
            == (observed.flavor, observed.server_id, &observed.server_uuid)
    }

    /// Returns whether `observed` can be the server that was recorded as `self`. An identifier that either
    /// side lacks is not a mismatch.
    pub fn matches(&self, observed: &Identity) -> bool {
        let agrees = |a: &Option<String>, b: &Option<String>| match (a, b) {
            (Some(a), Some(b)) => a == b,
            _ => true,
        };
        self.flavor == observed.flavor
            && self.server_id == observed.server_id
            && agrees(&self.server_uuid, &observed.server_uuid)
            && agrees(&self.server_uid, &observed.server_uid)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} server_id {}", self.flavor, self.server_id)?;
        if let Some(uuid) = &self.server_uuid {
            write!(f, " uuid {uuid}")?;
        }
        if let Some(uid) = &self.server_uid {
            write!(f, " uid {uid}")?;
        }
        Ok(())
    }
}

/// A replication technology that handles its own failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationGroupKind {
    /// MySQL Group Replication, InnoDB Cluster.
    GroupReplication,
    /// Galera: MariaDB, Percona XtraDB Cluster.
    Galera,
}

impl fmt::Display for ReplicationGroupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::GroupReplication => "Group Replication",
            Self::Galera => "Galera",
        })
    }
}

/// A Group Replication or Galera group, as one of its members reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationGroup {
    pub kind: ReplicationGroupKind,
    /// The group's name or id.
    pub name: String,
    /// This member's state, as the server reports it.
    pub state: String,
    /// The reported addresses of the members, including this one.
    pub members: Vec<Address>,
}

impl fmt::Display for ReplicationGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind, self.name)
    }
}

/// A server version. Only the three numbers are compared; the full text is kept for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// For example `(9, 7, 4)`.
    pub number: (u16, u16, u16),
    /// The version as the server reported it.
    pub text: String,
}

/// The words that every description of an unsupported version contains.
pub const NOT_SUPPORTED: &str = "is not a supported version";

impl Flavor {
    /// Returns the oldest supported version. Earlier MySQL lacks `transaction_read_only`, and earlier MariaDB
    /// lacks the privileges that the manual lists.
    pub fn oldest_supported(self) -> (u16, u16, u16) {
        match self {
            Self::MySql => (5, 7, 20),
            Self::MariaDb => (10, 5, 9),
        }
    }

    /// Returns a sentence that names `version` as unsupported, or `None` if it is supported. Versions newer
    /// than the tested ones are assumed to work.
    pub fn unsupported(self, version: &Version) -> Option<String> {
        let oldest = self.oldest_supported();
        let dotted = |(major, minor, patch): (u16, u16, u16)| format!("{major}.{minor}.{patch}");
        let name = match self {
            Self::MySql => "MySQL",
            Self::MariaDb => "MariaDB",
        };
        (!version.at_least(oldest) && !version.is_binlog_server()).then(|| {
            let (found, oldest) = (dotted(version.number), dotted(oldest));
            format!("{name} {found} {NOT_SUPPORTED} (Quorate needs {oldest} or later)")
        })
    }

    /// Returns whether `version` is MySQL before 8.0, which has no `SET PERSIST` and no dynamic privileges.
    pub fn is_before_mysql_8(self, version: &Version) -> bool {
        self == Self::MySql && !version.at_least((8, 0, 0))
    }

    /// Returns whether a server can be fenced while it shuts down. Before MySQL 8.0.29, `super_read_only` does not stop
    /// an `XA PREPARE`, which the shutdown would then confirm without a replica.
    pub fn can_fence_while_stopping(self, version: &Version) -> bool {
        self == Self::MySql && version.at_least((8, 0, 29))
    }
}

impl Version {
    pub fn at_least(&self, number: (u16, u16, u16)) -> bool {
        self.number >= number
    }

    /// Returns whether `STOP` waits until a connection attempt of the receiver has timed out. MariaDB 11.8 does, and
    /// 10.11 does not.
    pub fn waits_for_connection_attempts(&self, flavor: Flavor) -> bool {
        flavor == Flavor::MariaDb && self.at_least((11, 0, 0))
    }

    /// See [`is_binlog_server_version`].
    pub fn is_binlog_server(&self) -> bool {
        is_binlog_server_version(&self.text)
    }
}

/// Returns whether a version string belongs to MaxScale's `binlogrouter`, which stores a MariaDB server's
/// binlogs, serves them by GTID, and holds no data. Its version numbers are those of the oldest server behind
/// it.
pub fn is_binlog_server_version(version: &str) -> bool {
    version.contains("-BinlogRouter")
}

/// The error for a version string that does not begin with three numbers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` does not begin with a server version such as 8.4.2")]
pub struct VersionError(String);

/// The longest version string that is kept. Those of distribution packages reach about 60 characters.
const TEXT_MAX: usize = 120;

impl FromStr for Version {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, VersionError> {
        let fail = || VersionError(sanitize_text(text, 80));
        // MariaDB before 11 may add the prefix `5.5.5-` for compatibility with old replicas.
        let body = text.strip_prefix("5.5.5-").unwrap_or(text);
        let mut parts = body.splitn(3, '.');
        let mut next = || -> Result<u16, VersionError> {
            let part = parts.next().ok_or_else(fail)?;
            let digits: String = part.chars().take_while(char::is_ascii_digit).collect();
            digits.parse().map_err(|_| fail())
        };
        let number = (next()?, next()?, next()?);
        Ok(Self { number, text: sanitize_text(text, TEXT_MAX) })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_both_flavours_are_read() {
        for (text, number) in [
            ("9.7.4-2", (9, 7, 4)),
            ("10.11.19-MariaDB-log", (10, 11, 19)),
            ("5.5.5-10.6.1-MariaDB", (10, 6, 1)),
        ] {
            assert_eq!(text.parse::<Version>().unwrap().number, number, "{text}");
        }
        assert!("MariaDB".parse::<Version>().is_err());
    }

    #[test]
    fn only_old_versions_are_unsupported() {
        for (flavor, version, named) in [
            (Flavor::MySql, "5.6.51-log", Some("MySQL 5.6.51")),
            (Flavor::MySql, "5.7.19", Some("MySQL 5.7.19")),
            (Flavor::MySql, "5.7.20-log", None),
            (Flavor::MySql, "26.1.0", None),
            (Flavor::MariaDb, "5.5.5-10.4.32-MariaDB", Some("MariaDB 10.4.32")),
            (Flavor::MariaDb, "10.5.23-MariaDB", None),
            (Flavor::MariaDb, "10.4.32 21.06.17-maxscale-BinlogRouter", None),
        ] {
            let found = flavor.unsupported(&version.parse().unwrap());
            let found = found.as_deref().and_then(|text| text.split_once(NOT_SUPPORTED));
            assert_eq!(found.map(|(name, _)| name.trim()), named, "{version}");
        }
    }

    #[test]
    fn a_missing_identifier_is_not_a_mismatch() {
        let recorded = Identity {
            flavor: Flavor::MariaDb,
            server_uuid: None,
            server_id: 7,
            server_uid: Some("a".into()),
        };
        assert!(recorded.matches(&Identity { server_uid: None, ..recorded.clone() }));
        assert!(!recorded.matches(&Identity { server_uid: Some("b".into()), ..recorded.clone() }));
        assert!(!recorded.matches(&Identity { server_id: 8, ..recorded.clone() }));
    }
}
