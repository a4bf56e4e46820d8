//! Commands on a single server that do not change its role in the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Coordinates, SourceOptions};
use crate::{core::structure::boot_settings::BootSettings, model::gtid::GtidSet};

/// What an operator has done to a server that keeps its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Chore {
    /// Both threads of a channel run, or stand with all applied that was received.
    Replicate {
        /// Channel name.
        channel: String,
        /// Whether they run.
        on: bool,
    },
    /// Refuse clients' writes, or take them.
    ReadOnly {
        /// Whether they are refused.
        on: bool,
    },
    /// Apply what comes so many seconds late.
    Delay {
        /// Channel name.
        channel: String,
        /// How many.
        seconds: u64,
    },
    /// Begin a new binlog.
    FlushLogs,
    /// Delete older binlogs.
    PurgeLogs {
        /// The first that is kept.
        before: String,
        /// The address and the executed set of each delayed replica. Nothing that one of them lacks is deleted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        delayed: Vec<(String, GtidSet)>,
    },
    /// Go on behind the transaction on which the applier stopped.
    Skip {
        /// Channel name.
        channel: String,
    },
    /// Throw away what was received and not applied, and receive it anew.
    ReceiveAnew {
        /// Channel name.
        channel: String,
    },
    /// Semi-sync, the replica's side: acknowledge what is received, or not.
    Acknowledge {
        /// Channel name.
        channel: String,
        /// Whether it does.
        on: bool,
    },
    /// Semi-sync, the source's side: let a commit wait for so many acknowledgements.
    WaitForAcks {
        /// How many; 0: it waits for none.
        acks: u32,
    },
    /// The primary replicates from one of its replicas, and goes on to take writes.
    Pair {
        /// Channel name.
        channel: String,
        /// From whom, and how.
        options: SourceOptions,
    },
    /// Forget the source of a channel.
    Unpair {
        /// Channel name.
        channel: String,
    },
    /// Write a mark into the binlog, by which servers without GTID find the same place on each other.
    Mark {
        /// Its name; no other is called so.
        name: String,
    },
    /// Find a place in the server's own binlogs: their end, or the one that is so many transactions behind a mark.
    FindPlace {
        /// Name of the mark, and how many.
        behind: Option<(String, u64)>,
    },
    /// Say where the applier stands in the source's binlogs and in the server's own at one moment.
    Stand {
        /// Channel name.
        channel: String,
    },
    /// Apply what stands before a place in the source's binlogs, and stop there.
    GoOn {
        /// Channel name.
        channel: String,
        /// The place.
        until: Coordinates,
    },
    /// Replicate by file and position from there on.
    PointAt {
        /// Channel name.
        channel: String,
        /// From whom, and how.
        options: SourceOptions,
        /// Binlog of the source.
        file: String,
        /// Where in it.
        position: u64,
    },
    /// Commit an empty transaction under each of these names (MySQL).
    CommitEmpty {
        /// The names.
        set: GtidSet,
    },
    /// Make the server's set of GTIDs anew without these, and delete its binlogs (MySQL).
    RebuildWithout {
        /// Channel name.
        channel: String,
        /// The names.
        set: GtidSet,
    },
    /// Replicate with the account of the node's file from now on.
    RenewAccount {
        /// Channel name.
        channel: String,
        /// The source that must let it in.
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
}

impl Chore {
    /// Whether it names an end: where nobody knows whether it was done, it is begun again. Skipping once more may lose another
    /// transaction.
    pub fn names_an_end(&self) -> bool {
        !matches!(self, Self::Skip { .. })
    }
}

impl fmt::Display for Chore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replicate { on: true, .. } => f.write_str("start replication"),
            Self::Replicate { on: false, .. } => f.write_str("stop replication"),
            Self::ReadOnly { on: true } => f.write_str("refuse clients' writes"),
            Self::ReadOnly { on: false } => f.write_str("take clients' writes"),
            Self::Delay { seconds, .. } => write!(f, "apply {seconds} s late"),
            Self::WriteProbe => f.write_str("commit a probe write"),
            Self::WaitForAcksBestEffort { acks, timeout_ms } => {
                write!(
                    f,
                    "let a commit wait for {acks} acknowledgements, for at most {timeout_ms} ms (semi-sync)"
                )
            }
            Self::DisableSourceSide => f.write_str("disable the source side of semi-sync"),
            Self::ReleaseCommits { .. } => {
                f.write_str("release the commits that enough replicas already hold")
            }
            Self::Persist { .. } => {
                f.write_str("persist read-only and the semi-sync settings for the next start")
            }
            Self::FlushLogs => f.write_str("begin a new binlog"),
            Self::PurgeLogs { before, .. } => write!(f, "delete the binlogs before {before}"),
            Self::Skip { .. } => f.write_str("skip the transaction that cannot be applied"),
            Self::ReceiveAnew { .. } => f.write_str("receive anew what is not applied"),
            Self::Acknowledge { on: true, .. } => f.write_str("acknowledge what is received (semi-sync)"),
            Self::Acknowledge { on: false, .. } => f.write_str("acknowledge nothing (semi-sync off)"),
            Self::WaitForAcks { acks: 0 } => {
                f.write_str("let no commit wait for acknowledgements (semi-sync off)")
            }
            Self::WaitForAcks { acks } => {
                write!(f, "let a commit wait for {acks} acknowledgements (semi-sync)")
            }
            Self::Pair { options, .. } => {
                write!(f, "replicate from {} as well, and take writes", options.source)
            }
            Self::Mark { name } => write!(f, "write the mark {name}"),
            Self::FindPlace { .. } => f.write_str("find a place in its binlogs"),
            Self::Stand { .. } => f.write_str("say where its applier stands"),
            Self::GoOn { until: (file, position), .. } => {
                write!(f, "apply up to {file}:{position}, and stop")
            }
            Self::PointAt { options, file, position, .. } => {
                write!(f, "replicate from {}, from {file}:{position} on", options.source)
            }
            Self::RebuildWithout { set, .. } => write!(f, "delete its binlogs, and forget {set}"),
            Self::RenewAccount { .. } => f.write_str("replicate with the account of the nodes' files"),
            Self::Unpair { .. } => f.write_str("replicate from nobody"),
            Self::CommitEmpty { set } => write!(f, "commit empty transactions named {set}"),
        }
    }
}
