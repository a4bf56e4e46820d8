//! What a server leaves out of its binlog, and what it does by itself.

use serde::{Deserialize, Serialize};

/// Read by an inventory only.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routine {
    /// `binlog_do_db` and `binlog_ignore_db`, in words; empty where everything is logged.
    pub unlogged: String,
    /// Scheduled events that run here. An account sees those of databases in which it has the privilege EVENT.
    pub events: Vec<ScheduledEvent>,
}

impl Routine {
    /// Returns what is known after a probe: its own result if it was an inventory, otherwise the previous one.
    pub fn latest(probed: Option<Self>, previous: Option<&Self>) -> Option<Self> {
        probed.or_else(|| previous.cloned())
    }
}

/// A scheduled event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduledEvent {
    /// Its database.
    pub database: String,
    /// Its name there.
    pub name: String,
    /// With whose rights it runs: `USER@HOST`.
    pub definer: String,
}

impl std::fmt::Display for ScheduledEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.database, self.name)
    }
}
