//! What a server reports about its ability to send or receive a copy of all data, and about a running copy.

use std::collections::{BTreeMap, BTreeSet};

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
    /// Some of those tables whose engine is MEMORY.
    pub memory_tables: Vec<String>,
    /// The variables and status variables that a copy tool checks, such as those with which data files are created.
    pub variables: BTreeMap<String, String>,
    /// The active plugins (MySQL).
    pub plugins: BTreeSet<String>,
    /// The collations (MySQL).
    pub collations: BTreeSet<String>,
    /// Whether the server has encrypted InnoDB tablespaces (MySQL).
    pub is_encrypted: bool,
    /// Whether its scheduler is waiting to run an event.
    pub runs_events: bool,
    /// Whether the server has a keyring (MySQL).
    pub has_keyring: bool,
    /// The settings that a CLONE changes on its recipient (MySQL).
    pub settings: Option<CloneSettings>,
}

/// The settings of a MySQL server before a CLONE, which the reseed restores at its end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CloneSettings {
    /// The persisted values of those among [`CloneSettings::PERSISTED`] that had one.
    pub persisted: BTreeMap<String, String>,
    /// The running value of [`CloneSettings::DONOR_LIST`], if it was read.
    pub donor_list: Option<String>,
    pub is_scheduler_on: bool,
}

impl CloneSettings {
    /// The variable in which a recipient must list its donor.
    pub const DONOR_LIST: &str = "clone_valid_donor_list";

    /// The variables that are persisted for the restart on the copy, each with its value.
    pub const PERSISTED: [(&str, &str); 5] = [
        ("read_only", "ON"),
        ("event_scheduler", "OFF"),
        ("skip_replica_start", "ON"),
        ("rpl_semi_sync_replica_enabled", "OFF"),
        ("rpl_semi_sync_slave_enabled", "OFF"),
    ];

    /// Returns the variables that an operator has persisted with another value, each with that value.
    pub fn overwritten(&self) -> impl Iterator<Item = (&'static str, &str)> {
        Self::PERSISTED.into_iter().filter_map(|(name, ours)| {
            self.persisted.get(name).filter(|theirs| *theirs != ours).map(|theirs| (name, theirs.as_str()))
        })
    }
}

impl CopyAccess {
    /// Returns one of [`Self::variables`], if it was read.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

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
    /// The server has never been cloned, or its last CLONE failed before it dropped any data.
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
