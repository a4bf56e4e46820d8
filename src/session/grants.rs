//! Works out which grant a refused statement needs, as a `GRANT` statement that an operator can paste.

use super::{SessionError, dialect::Part};
use quorate_model::server::Flavor;

/// A statement that the server refused for lack of a privilege, and the grant that would allow it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("missing privilege for `{statement}`: run `{grant}` (server: {message})")]
pub struct MissingGrant {
    /// The beginning of the refused statement.
    pub statement: String,
    /// The `GRANT` statement that allows it on this flavor.
    pub grant: String,
    /// The server's error message.
    pub message: String,
}

/// Returns whether the error reports a missing privilege: on a table (1142), a column (1143), the server
/// (1227) or a routine (1370).
pub fn lacks_privilege(error: &SessionError) -> bool {
    matches!(error.code(), Some(1142 | 1143 | 1227 | 1370)) && error.keeps_session()
}

impl MissingGrant {
    pub(super) fn new(flavor: Flavor, part: Part, statement: &str, error: &SessionError, user: &str) -> Self {
        // Tested on MySQL 9.7 and MariaDB 10.11 with an account without SUPER. MariaDB 10.5 split these
        // privileges out of REPLICATION CLIENT and SUPER (MariaDB manual, GRANT, Global Privileges).
        let (privilege, object) = match (flavor, part) {
            (Flavor::MySql, Part::Channels | Part::BinlogFilters) => ("REPLICATION CLIENT", "*.*"),
            (Flavor::MySql, Part::Replicas) => ("REPLICATION SLAVE", "*.*"),
            (Flavor::MySql, Part::Heartbeats | Part::Status | Part::Keepers) => {
                ("SELECT", "performance_schema.*")
            }
            (Flavor::MariaDb, Part::Channels) => ("SLAVE MONITOR", "*.*"),
            (Flavor::MariaDb, Part::Replicas) => ("REPLICATION MASTER ADMIN", "*.*"),
            (Flavor::MariaDb, Part::Variables | Part::Status | Part::BinlogFilters) => {
                ("BINLOG MONITOR", "*.*")
            }
            _ => ("PROCESS", "*.*"),
        };
        let message = match error {
            SessionError::Server { code, message, .. } => format!("{message} ({code})"),
            other => other.to_string(),
        };
        Self {
            statement: statement.chars().take(60).collect(),
            grant: format!("GRANT {privilege} ON {object} TO '{user}'"),
            message,
        }
    }
}
