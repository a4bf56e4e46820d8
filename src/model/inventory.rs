//! A server's binlog files, binlog filters and scheduled events.

use serde::{Deserialize, Serialize};

use super::gtid::GtidSet;

/// The binlog filters and scheduled events of a server. Only a full inventory reads them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FiltersAndEvents {
    /// A description of `binlog_do_db` and `binlog_ignore_db`. Empty if everything is logged.
    pub unlogged: String,
    /// Scheduled events in any status. An account sees only the events of databases on which it has the
    /// `EVENT` privilege.
    pub events: Vec<ScheduledEvent>,
    /// Whether the server is writable and has `event_scheduler=ON`, but no scheduler thread. Before MySQL 8.0.26, the
    /// thread exits if an event is due while `super_read_only` is on, and does not restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_dead_scheduler: bool,
    /// The server's clock when the events were read, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at_s: Option<u64>,
    /// The time of the first inventory in an unbroken series that found the server writable. `None` on a
    /// read-only server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writable_since_s: Option<u64>,
    /// The position after which the binlogs of a restored MariaDB server begin, as long as its first binlog
    /// exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binlogs_begin_after: Option<GtidSet>,
    /// The start time of the run in which this was read. It is kept after a restart, until the next inventory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at_s: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binlogs: Option<Box<Binlogs>>,
}

/// The two ends of a server's binlogs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binlogs {
    /// The server's clock when they were read, in Unix seconds.
    pub read_at_s: u64,
    /// The name of the binlog that the server writes to.
    pub newest: String,
    pub oldest: Option<OldestBinlog>,
}

/// The first of a server's binlogs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestBinlog {
    pub name: String,
    /// The `server_id` of the server that began it.
    pub writer: u32,
    /// The transactions before it.
    pub follows: Option<GtidSet>,
}

impl FiltersAndEvents {
    /// Returns what is known after a probe: its own result if it was an inventory, otherwise the previous one.
    pub fn latest(probed: Option<Self>, previous: Option<&Self>) -> Option<Self> {
        let Some(mut probed) = probed else { return previous.cloned() };
        if probed.writable_since_s.is_some() {
            let earlier = previous.and_then(|previous| previous.writable_since_s);
            probed.writable_since_s = earlier.or(probed.writable_since_s);
        }
        Some(probed)
    }

    /// Returns whether the server has events, or a dead scheduler, which only an event can have killed.
    pub fn may_have_events(&self) -> bool {
        !self.events.is_empty() || self.has_dead_scheduler
    }
}

/// The status of a scheduled event on one server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventStatus {
    /// Enabled, and the scheduler is on.
    #[default]
    Running,
    /// Enabled, but the scheduler is off.
    SchedulerOff,
    /// Disabled by a user, or finished.
    Disabled,
    /// `SLAVESIDE_DISABLED` (`REPLICA_SIDE_DISABLED`) by a statement that ran on this server itself. A fence
    /// does that to running events on MariaDB.
    StoppedHere,
    /// `SLAVESIDE_DISABLED` because the event's last change arrived by replication. Enabled and disabled
    /// events both arrive like this.
    Replicated,
}

/// A scheduled event.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduledEvent {
    pub database: String,
    pub name: String,
    /// The account whose privileges the event runs with: `USER@HOST`.
    pub definer: String,
    /// Its status on the server on which it was read.
    pub status: EventStatus,
    /// `character_set_client` of the session that last altered it.
    pub character_set: String,
    /// `collation_connection` of the session that last altered it, which applies to the literals in its body.
    pub collation: String,
    /// `LAST_ALTERED` in Unix seconds. Replicas keep the primary's value.
    pub altered_at_s: u64,
    /// Whether it is a one-time event whose time has come.
    pub is_due: bool,
    /// The server's clock when the event was read, if it could still change afterwards. `None` means that the
    /// status is final.
    pub read_at_s: Option<u64>,
}

impl ScheduledEvent {
    /// Returns whether `other` has the same database and name.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.database, &self.name) == (&other.database, &other.name)
    }
}

impl std::fmt::Display for ScheduledEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.database, self.name)
    }
}
