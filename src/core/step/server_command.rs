//! Commands on a single server that do not change its role in the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Coordinates, SourceOptions};
use crate::structure::boot_settings::BootSettings;
use quorate_model::gtid::GtidSet;

/// A command on one server that does not change its role in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerCommand {
    /// Starts both threads of a channel, or stops them without losing relay log.
    Replicate {
        channel: String,
        /// `true` to start, `false` to stop.
        on: bool,
    },
    /// Makes the server read-only or writable.
    ReadOnly {
        /// `true` for read-only.
        on: bool,
    },
    /// Sets the replication delay.
    Delay { channel: String, seconds: u64 },
    /// Starts a new binlog file.
    FlushLogs,
    /// Deletes old binlog files.
    PurgeLogs {
        /// The first file to keep.
        before: String,
        /// The address and the executed set of each delayed replica. Nothing that one of them lacks is
        /// deleted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        delayed: Vec<(String, GtidSet)>,
    },
    /// Skips the transaction on which the applier stopped.
    Skip { channel: String },
    /// Discards the relay log and fetches it again from the source.
    ReceiveAnew { channel: String },
    /// Enables or disables the replica side of semi-sync.
    Acknowledge { channel: String, on: bool },
    /// Configures the source side of semi-sync.
    WaitForAcks {
        /// The number of acknowledgements that a commit waits for. 0 disables the source side.
        acks: u32,
    },
    /// Makes the primary replicate from one of its replicas (a co-primary) while it stays writable.
    Pair { channel: String, options: SourceOptions },
    /// Removes the primary's channel from its co-primary.
    Unpair { channel: String },
    /// Writes a Pseudo-GTID marker to the binlog, so that the same event can be found on servers without
    /// GTID.
    Mark {
        /// The marker's unique name.
        name: String,
    },
    /// Finds a position in the server's own binlogs, relative to a Pseudo-GTID marker.
    FindPlace {
        /// The marker's name and the number of transactions after it. `None` asks for the end of the binlogs.
        behind: Option<(String, u64)>,
    },
    /// Reads the applier's coordinates in the source's binlogs and in the server's own at the same moment.
    Stand { channel: String },
    /// Applies everything before the given coordinates, then stops.
    GoOn {
        channel: String,
        /// Coordinates in the source's binlogs.
        until: Coordinates,
    },
    /// Points the server at a source by binlog file and position.
    PointAt {
        channel: String,
        options: SourceOptions,
        /// A binlog file of the source.
        file: String,
        position: u64,
    },
    /// Commits an empty transaction for each GTID in `set` (MySQL).
    CommitEmpty { set: GtidSet },
    /// Deletes the server's binlogs and rebuilds its executed GTID set without `set` (MySQL).
    RebuildWithout { channel: String, set: GtidSet },
    /// Switches the channel to the replication account in the node's configuration file.
    RenewAccount {
        channel: String,
        /// The source, which must accept that account.
        options: SourceOptions,
    },
    /// Commits one small write on the primary, so that an idle cluster shows whether commits complete.
    WriteProbe,
    /// Enables the source side of semi-sync with a finite timeout, as the cluster was adopted.
    WaitForAcksBestEffort {
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
        /// How long a commit waits before the primary falls back to asynchronous replication.
        timeout_ms: u64,
    },
    /// Disables the source side of semi-sync on a read-only replica, where it makes the applier wait.
    DisableSourceSide,
    /// Releases commits that wait for an acknowledgement although enough replicas already hold them.
    ReleaseCommits {
        /// The transactions that enough semi-sync replicas have received.
        held: GtidSet,
    },
    /// Persists the settings that a MySQL server starts with.
    Persist {
        /// The semi-sync settings. Read-only is always persisted.
        settings: BootSettings,
    },
    /// Starts only the applier, on a replica whose source may be gone.
    StartApplier { channel: String },
}

impl ServerCommand {
    /// Returns whether the command may be retried after an unknown outcome. `Skip` may not: a second one
    /// could skip another transaction.
    pub fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Skip { .. })
    }

    /// Returns whether the command discards something permanently.
    pub fn is_irreversible(&self) -> bool {
        matches!(
            self,
            Self::Skip { .. }
                | Self::PurgeLogs { .. }
                | Self::ReceiveAnew { .. }
                | Self::CommitEmpty { .. }
                | Self::RebuildWithout { .. }
        )
    }
}

impl fmt::Display for ServerCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replicate { on: true, .. } => f.write_str("start replication"),
            Self::Replicate { on: false, .. } => f.write_str("stop replication"),
            Self::StartApplier { .. } => f.write_str("start the SQL thread"),
            Self::ReadOnly { on: true } => f.write_str("set read-only"),
            Self::ReadOnly { on: false } => f.write_str("make writable"),
            Self::Delay { seconds, .. } => write!(f, "set the replication delay to {seconds} s"),
            Self::WriteProbe => f.write_str("commit a probe write"),
            Self::WaitForAcksBestEffort { acks, timeout_ms } => {
                write!(
                    f,
                    "make commits wait for {acks} semi-sync acknowledgement(s), for at most \
                     {timeout_ms} ms"
                )
            }
            Self::DisableSourceSide => f.write_str("disable the source side of semi-sync"),
            Self::ReleaseCommits { .. } => {
                f.write_str("release the commits that enough replicas already hold")
            }
            Self::Persist { .. } => {
                f.write_str("persist read-only and the semi-sync settings for the next start")
            }
            Self::FlushLogs => f.write_str("start a new binlog file"),
            Self::PurgeLogs { before, .. } => write!(f, "delete the binlogs before {before}"),
            Self::Skip { .. } => f.write_str("skip the transaction that cannot be applied"),
            Self::ReceiveAnew { .. } => f.write_str("discard the relay log and fetch it again"),
            Self::Acknowledge { on: true, .. } => f.write_str("enable the replica side of semi-sync"),
            Self::Acknowledge { on: false, .. } => f.write_str("disable the replica side of semi-sync"),
            Self::WaitForAcks { acks: 0 } => {
                f.write_str("stop commits from waiting for semi-sync acknowledgements")
            }
            Self::WaitForAcks { acks } => {
                write!(f, "make commits wait for {acks} semi-sync acknowledgement(s)")
            }
            Self::Pair { options, .. } => {
                write!(f, "replicate from co-primary {} and stay writable", options.source)
            }
            Self::Mark { name } => write!(f, "write the Pseudo-GTID marker {name}"),
            Self::FindPlace { .. } => f.write_str("search its binlogs for a Pseudo-GTID marker"),
            Self::Stand { .. } => f.write_str("read its binlog coordinates"),
            Self::GoOn { until: (file, position), .. } => {
                write!(f, "apply up to {file}:{position}, then stop")
            }
            Self::PointAt { options, file, position, .. } => {
                write!(f, "replicate from {}, starting at {file}:{position}", options.source)
            }
            Self::RebuildWithout { set, .. } => {
                write!(f, "delete its binlogs and remove {set} from its GTID set")
            }
            Self::RenewAccount { .. } => f.write_str("switch to the configured replication account"),
            Self::Unpair { .. } => f.write_str("stop replicating from the co-primary"),
            Self::CommitEmpty { set } => write!(f, "commit empty transactions for {set}"),
        }
    }
}
