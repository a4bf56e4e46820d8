//! A step, which is one action on one server, and its possible results.

pub mod position;
mod report;
mod server_command;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::{
    report::{Blocker, BlockerKind, FenceFindings, Finding, StepReport},
    server_command::ServerCommand,
};
use crate::structure::{Member, Target};
use quorate_model::{
    address::Address,
    errant::HarmlessRun,
    facts::{SemiSync, ServerFacts},
    gtid::GtidSet,
    inventory::ScheduledEvent,
    ownership::OwnershipMarker,
    policy::Policy,
};

/// Options for pointing a replica at a source. They contain no credentials: the executor reads those from its
/// node's configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceOptions {
    pub source: Address,
    pub heartbeat_ms: u64,
    pub connect_retry_s: u64,
    /// MariaDB only: if present, `gtid_slave_pos` must be set first, because a former primary has none or a
    /// stale one. This is the server's position when it was compared. The executor uses its position at the
    /// time of the step.
    pub gtid_slave_pos: Option<String>,
}

impl SourceOptions {
    /// Returns the options that `policy` prescribes for replicating from `source`.
    pub fn for_address(source: &Address, policy: &Policy) -> Self {
        let (heartbeat_ms, connect_retry_s) = (policy.heartbeat_ms, policy.connect_retry_s);
        Self { source: source.clone(), heartbeat_ms, connect_retry_s, gtid_slave_pos: None }
    }

    /// Returns the options for replicating from a member. A binlog server's heartbeat period is rounded up to
    /// whole seconds, because it sends no heartbeats for a shorter one.
    pub fn for_member(source: &Member, policy: &Policy) -> Self {
        let mut options = Self::for_address(&source.address, policy);
        if source.is_binlog_server() {
            options.heartbeat_ms = options.heartbeat_ms.next_multiple_of(1_000);
        }
        options
    }
}

/// A binlog file name and a position in that file.
pub type Coordinates = (String, u64);

/// An action on one server. Actions are idempotent: a repeated one finds its work done and succeeds. For the
/// exception see [`ServerCommand::is_idempotent`]. The receiver is a replica's IO thread, and the applier its
/// SQL thread.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Stop the receiver, so that it acknowledges nothing more, and report the GTID sets read *after* the
    /// stop. On MariaDB a stopped applier is started first if relay log is unapplied, because that relay log
    /// is deleted once both threads have been stopped.
    StopReceiver { channel: String },
    /// Start the receiver. Reverses `StopReceiver`.
    StartReceiver { channel: String },
    /// Stop and immediately start the receiver of a canary replica. Refused if the receiver or the applier is
    /// not running or, on MariaDB, if received transactions are unapplied.
    RestartReceiver { channel: String },
    /// Read the server's current facts.
    ReadFacts,
    /// Make the server reject client writes, killing any sessions that block this. The statements depend on
    /// the flavor.
    Fence,
    /// Undo a fence: make the server writable and restore semi-sync and `offline_mode`. Refused if the server
    /// is read-only and lacks part of `must_hold`. A server that an operator has made writable stays so.
    Unfence {
        /// If present, the semi-sync source side is enabled again, waiting for this many acknowledgements.
        semi_sync_acks: Option<u32>,
        /// The server's own transactions that were ever observed. A server that has lost some (in a power
        /// failure without `sync_binlog=1`) would reuse their GTIDs.
        must_hold: GtidSet,
    },
    /// Wait until the relay log is applied and the executed set contains `until`. Starts the applier if it is
    /// stopped.
    Drain { channel: String, until: GtidSet },
    /// Run the applier without its delay, keeping the relay log, and wait briefly for it to reach `until`.
    /// Changes nothing if `until` is already executed. Succeeds whenever the applier is running: the facts
    /// show its progress.
    ApplyRelayLog { channel: String, until: GtidSet },
    /// Undo the changes that `ApplyRelayLog` made to the channel.
    RestoreDelay {
        channel: String,
        /// The channel's original delay.
        seconds: u64,
    },
    /// Mark as executed the errant transactions that the future source has purged, so that the source accepts
    /// this replica, and those that could stop this replica's applier.
    SkipPurged {
        channel: String,
        /// The future source.
        source: Address,
        /// The source's errant transactions that may be purged, and its account statements.
        errant: GtidSet,
        /// On MariaDB, the harmless ones among them.
        runs: Vec<HarmlessRun>,
    },
    /// Stop both threads and remove the channel, after verifying that the relay log is applied. If only the
    /// removal has to wait, the step succeeds and the facts still show the channel.
    Detach {
        channel: String,
        /// The transactions that must be applied before the channel is removed.
        until: GtidSet,
    },
    /// Make the server read-only, point it at a source by GTID and start both threads.
    Point {
        channel: String,
        options: SourceOptions,
        /// Whether to enable the replica side of semi-sync. `None` leaves it unchanged.
        semi_sync_replica: Option<bool>,
        /// Whether the step succeeds only once the receiver is connected, rather than when the statements are
        /// accepted.
        wait: bool,
    },
    /// Enable the source side of semi-sync with the maximum timeout, so that commits wait even without a
    /// connected replica.
    EnableSemiSyncSource {
        /// The number of acknowledgements that a commit waits for.
        acks: u32,
    },
    /// Disable the source side of semi-sync. Refused while commits may be waiting for an acknowledgement.
    DisableSemiSyncSource,
    /// Restore the semi-sync source settings of a read-only candidate whose promotion was rolled back.
    RestoreSemiSyncSource {
        /// The settings before the promotion. Unknown values are left unchanged.
        before: SemiSync,
    },
    /// Switch `read_only` and `super_read_only` off.
    MakeWritable {
        /// The step is refused if the server lacks any of these. It may have lost them in a power failure
        /// since the drain.
        must_hold: GtidSet,
    },
    /// Switch `super_read_only` or `read_only` on, without killing any session.
    MakeReadOnly {
        /// How long to wait for running statements before giving up.
        lock_wait_s: u64,
    },
    /// Verify that writes work by writing a row, keyed by recovery, to Quorate's own schema.
    VerifyWrite {
        /// The recovery or operation that the row names.
        recovery: String,
        /// The primary epoch that the row names.
        epoch: u64,
    },
    /// Create and remove ownership markers in the `quorate` schema of a primary.
    Mark {
        /// The marker to create. `None` if this group stops managing the cluster.
        claim: Option<OwnershipMarker>,
        /// The markers to remove.
        instead_of: Vec<OwnershipMarker>,
    },
    /// Enable the scheduled events that are disabled only because they arrived by replication.
    EnableEvents {
        /// The events as they were on the old primary.
        events: Vec<ScheduledEvent>,
    },
    /// Run a server command.
    Tend(ServerCommand),
    /// List client sessions that hold table locks, or whose statement or transaction is older than
    /// `older_than_ms`.
    ListBlockers { older_than_ms: u64 },
    /// Kill client sessions with open transactions. Never kills Quorate's own sessions or replication
    /// threads.
    KillWriters,
    /// Kill the other nodes' executor sessions on this server and wait until they are gone.
    KillPredecessors,
    /// `Detach`, `MakeWritable` and `VerifyWrite` in this order. They share one round trip if the session has
    /// just read the server as drained.
    Promote {
        channel: String,
        /// The transactions that the server must have applied.
        must_hold: GtidSet,
        /// The recovery and the primary epoch that the test row names. `None` skips the test write.
        test_row: Option<(String, u64)>,
    },
    /// Read the end of the server's own binlogs.
    ReadPosition,
    /// Receive up to `until`, stop the receiver, apply every complete transaction, and read the coordinates. For a
    /// server without channels, `until` is in its own binlogs, and the step finds [`Finding::OtherBinlogEnd`] if they
    /// do not end there.
    DrainByPosition { channel: String, until: Option<Coordinates> },
    /// Point the server at a source by file and offset. May find [`Finding::NoPosition`].
    PointByPosition(Box<position::Follow>),
    /// Fetch the transactions that a crashed MariaDB primary has trimmed from its binlog. May find
    /// [`Finding::NotOnlyTrimmed`].
    RefetchTrimmed { channel: String, options: SourceOptions, trimmed: String },
    /// Fence a MySQL server that is shutting down, and disconnect its replicas. Refused if the server is not shutting
    /// down, a commit is under way, or it has committed more than the GTID set `held`.
    FenceStopping { held: String },
    /// Stop and remove the outside channel.
    RemoveOutside,
    /// Create the outside channel if it is missing, and start it unless an operator had stopped it.
    StartOutside,
    /// Look for a clean shutdown of MySQL from this binlog on, or else in the last closed one. May find
    /// [`Finding::PossibleShutdown`].
    FindShutdown { from: Option<String> },
    /// Find out whether the server's earlier run has left its tables behind its binlog. If it may have, the step finds
    /// [`Finding::PossibleCrash`]. A MariaDB server that `was_replica` can show by its `gtid_slave_pos` that it has fetched
    /// the difference again. The run in question had not ended before the binlog with the number `from_binlog`.
    FindCrash { from_binlog: Option<u32>, was_replica: bool },
    /// Compare a replica with a drained candidate that had another source, by their Pseudo-GTID markers. May find
    /// [`Finding::Lead`]. The step is refused if neither order can be proved.
    FindLead { channel: String, candidate: Target },
    /// Restart a receiver that has nothing unapplied, or only start one that has stopped.
    Reconnect { channel: String, only_start: bool },
    /// Restart a receiver that is waiting for its next attempt to connect.
    RetryNow { channel: String },
    /// Start both threads of a channel whose applier is stopped, without waiting for the connection.
    StartReplication { channel: String },
    /// Change `max_connections`, unless something else has changed it since it was read as `from`.
    SetConnectionLimit { from: u32, to: u32 },
    /// Switch MySQL's `offline_mode` on or off, for the next start too.
    SetOfflineMode { on: bool },
}

impl Action {
    /// Returns the short name used in step records and by the tests' pause points.
    pub fn name(&self) -> &'static str {
        match self {
            Self::StopReceiver { .. } => "stop_receiver",
            Self::StartReceiver { .. } => "start_receiver",
            Self::RestartReceiver { .. } => "restart_receiver",
            Self::ReadFacts => "read_facts",
            Self::Fence => "fence",
            Self::Unfence { .. } => "unfence",
            Self::Drain { .. } => "drain",
            Self::ApplyRelayLog { .. } => "apply_relay_log",
            Self::RestoreDelay { .. } => "restore_delay",
            Self::SkipPurged { .. } => "skip_purged",
            Self::Detach { .. } => "detach",
            Self::Point { .. } | Self::PointByPosition(_) => "point",
            Self::ReadPosition => "read_position",
            Self::DrainByPosition { .. } => "drain_by_position",
            Self::EnableSemiSyncSource { .. } => "enable_semi_sync_source",
            Self::DisableSemiSyncSource => "disable_semi_sync_source",
            Self::RestoreSemiSyncSource { .. } => "restore_semi_sync_source",
            Self::MakeWritable { .. } => "make_writable",
            Self::MakeReadOnly { .. } => "make_read_only",
            Self::VerifyWrite { .. } => "verify_write",
            Self::Mark { .. } => "mark",
            Self::EnableEvents { .. } => "enable_events",
            Self::Tend(_) => "tend",
            Self::ListBlockers { .. } => "list_blockers",
            Self::KillWriters => "kill_writers",
            Self::KillPredecessors => "kill_predecessors",
            Self::Promote { .. } => "promote",
            Self::RefetchTrimmed { .. } => "refetch_trimmed",
            Self::FenceStopping { .. } => "fence_stopping",
            Self::RemoveOutside => "remove_outside",
            Self::StartOutside => "start_outside",
            Self::FindShutdown { .. } => "find_shutdown",
            Self::FindCrash { .. } => "find_crash",
            Self::FindLead { .. } => "find_lead",
            Self::Reconnect { .. } | Self::RetryNow { .. } => "restart_receiver",
            Self::StartReplication { .. } => "start_replication",
            Self::SetConnectionLimit { .. } => "set_connection_limit",
            Self::SetOfflineMode { .. } => "set_offline_mode",
        }
    }

    /// Returns why the action has not reached its goal. Some actions succeed although they must be repeated.
    pub fn obstacle(&self, end: &StepEnd) -> Option<String> {
        let StepEnd::Done(report) = end else { return end.failure().map(str::to_owned) };
        let facts = report.facts.as_deref()?;
        match self {
            Self::Drain { .. } => report.held_off.clone(),
            Self::ApplyRelayLog { until, .. } => {
                let missing = until.subtract(&facts.executed);
                (!missing.is_empty()).then(|| format!("it is still applying {missing}"))
            }
            Self::Detach { channel, .. } => facts.channel(channel).map(|_| report.note.clone()),
            _ => None,
        }
    }

    /// Returns whether the action can change the server (P1).
    pub fn changes(&self) -> bool {
        !matches!(self, Self::ReadFacts | Self::ReadPosition | Self::ListBlockers { .. })
    }
}

/// One action on one server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub target: Target,
    pub action: Action,
    /// Whether readings omit status counters, markers and the check for blocking locks. On MariaDB those take
    /// two thirds of a reading's time, and a move reads eight times.
    #[serde(skip)]
    pub brief: bool,
    /// Whether `offline_mode` stays on, and an applier that is stopped without an error stays stopped, although
    /// MariaDB then deletes the relay log at the next start.
    #[serde(skip)]
    pub keeps_manual_state: bool,
    /// Whether the step belongs to a failover, so that a source to which the server is connected may be silent.
    #[serde(skip)]
    pub is_failover: bool,
}

impl Step {
    /// Creates a step with full readings.
    pub fn new(target: Target, action: Action) -> Self {
        Self { target, action, brief: false, keeps_manual_state: false, is_failover: false }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.action.name(), self.target.address)
    }
}

/// The query for MySQL's transactions without a session: prepared XA transactions, and briefly InnoDB's own.
pub const SESSIONLESS_TRANSACTIONS: &str =
    "SELECT trx_id AS id FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id=0";

/// Binlog coordinates, with the Pseudo-GTID marker and offset that identify the same event on other servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkerPosition {
    /// The nearest Pseudo-GTID marker before the coordinates.
    pub mark: String,
    /// The number of transactions after the marker, counting those from the server that wrote it.
    pub behind: u64,
    /// The binlog file.
    pub file: String,
    pub position: u64,
}

/// A replica's coordinates in its source's binlogs and in its own, read at the same moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatePair {
    /// How far the replica has applied its source's binlogs.
    pub applied: Coordinates,
    /// The end of the replica's own binlogs.
    pub written: Coordinates,
}

/// The result of a step. A timeout counts as unknown, because the statement may still take effect.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepEnd {
    /// Success was confirmed on the same session.
    Done(StepReport),
    /// The server or a precondition check rejected the step, and nothing was changed.
    Refused {
        /// The reason, including the server's error message.
        why: String,
    },
    /// The step timed out or lost its connection. It may have taken effect, or still may.
    Unknown {
        /// The last thing that was observed.
        why: String,
    },
}

impl StepEnd {
    /// Returns whether the step is confirmed to have succeeded.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done(_))
    }

    /// Returns [`StepReport::committed_before_fence`] of a successful step.
    pub(crate) fn committed_before_fence(&self) -> Option<&GtidSet> {
        match self {
            Self::Done(report) => report.committed_before_fence.as_deref(),
            _ => None,
        }
    }

    /// Returns the transaction that the step found to be received only in part.
    pub(crate) fn incomplete_transaction(&self) -> Option<&GtidSet> {
        match self {
            Self::Done(report) => report.incomplete_transaction.as_deref(),
            _ => None,
        }
    }

    /// Returns why the step failed, or `None` if it succeeded.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Done(_) => None,
            Self::Refused { why } | Self::Unknown { why } => Some(why),
        }
    }

    /// Returns the facts that a successful step read.
    pub fn facts(&self) -> Option<&ServerFacts> {
        match self {
            Self::Done(report) => report.facts.as_deref(),
            _ => None,
        }
    }
}

impl fmt::Display for StepEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(StepReport { held_off: Some(why), .. }) => {
                write!(f, "done, but it cannot be made writable yet: {why}")
            }
            Self::Done(report) if report.note.is_empty() => f.write_str("done"),
            Self::Done(report) => write!(f, "done: {}", report.note),
            Self::Refused { why } => write!(f, "refused: {why}"),
            Self::Unknown { why } => write!(f, "unknown: {why}"),
        }
    }
}
