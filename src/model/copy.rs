//! What a server reports about its ability to send or receive a copy of all data, and about a running copy.

use serde::{Deserialize, Serialize};

use super::grants::Grants;

/// The plugins, privileges and tables of a server that matter for a copy.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CopyAccess {
    /// Whether MySQL's CLONE plugin is active.
    pub has_clone_plugin: bool,
    /// `@@performance_schema`. Without it, the server does not report the result of a CLONE.
    pub has_performance_schema: bool,
    /// The privileges of Quorate's account.
    pub grants: Grants,
    /// Some of the tables outside the system schemas and Quorate's own, each as `schema.table`.
    pub user_tables: Vec<String>,
    /// Some of those tables whose rows CLONE would not copy, each with its engine.
    pub non_innodb_tables: Vec<String>,
}

impl CopyAccess {
    /// Returns whether the lists of tables can be trusted. An account sees only the tables on which it has a
    /// privilege.
    pub fn sees_all_tables(&self) -> bool {
        ["REFERENCES", "SELECT"].iter().any(|privilege| self.grants.has(privilege))
    }
}

/// The progress of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    pub bytes_copied: u64,
    /// The estimated size, or 0 while it is unknown.
    pub bytes_total: u64,
}

/// The state of the last CLONE on a recipient.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum CloneState {
    /// The server has never been cloned.
    #[default]
    NotStarted,
    /// Data is being copied, or the server has not restarted on the copy yet.
    InProgress,
    /// The server has restarted since the copy began, and still reports it as in progress.
    Interrupted,
    /// The server has restarted on the complete copy.
    Completed,
    /// The copy failed with this error message.
    Failed(String),
}

/// A recipient's report on its last CLONE. The report survives restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CloneStatus {
    pub state: CloneState,
    /// The start time as the server prints it, which tells one CLONE from the next.
    pub began: String,
    pub progress: CopyProgress,
    /// Whether a node's CLONE session exists on the server.
    pub has_session: bool,
    /// Whether that session is running a statement.
    pub is_running: bool,
}
