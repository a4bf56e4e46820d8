//! One step on one server, and the ways it can end.

mod chore;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::chore::Chore;
use crate::{
    core::structure::{Member, Target},
    model::{
        address::Address,
        claim::Claim,
        facts::{SemiSync, ServerFacts},
        gtid::GtidSet,
        policy::Policy,
        routine::ScheduledEvent,
    },
};

/// How a replica is pointed at a source. Credentials are by reference: the executor takes them from its node's file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceOptions {
    /// The source's address.
    pub source: Address,
    /// Heartbeat period, milliseconds.
    pub heartbeat_ms: u64,
    /// Connect retry, seconds.
    pub connect_retry_s: u64,
    /// MariaDB: `gtid_slave_pos` must be set first (a former primary has none, or a stale one), to what the server holds by then. This
    /// is what it held when it was judged.
    pub gtid_slave_pos: Option<String>,
}

impl SourceOptions {
    /// As policy has replicas follow.
    pub fn of(source: &Address, policy: &Policy) -> Self {
        let (heartbeat_ms, connect_retry_s) = (policy.heartbeat_ms, policy.connect_retry_s);
        Self { source: source.clone(), heartbeat_ms, connect_retry_s, gtid_slave_pos: None }
    }

    /// The same for a member. A binlog server counts in whole seconds, and would send no heartbeat at all for less.
    pub fn to(source: &Member, policy: &Policy) -> Self {
        let mut options = Self::of(&source.address, policy);
        if source.is_binlog_server() {
            options.heartbeat_ms = options.heartbeat_ms.next_multiple_of(1_000);
        }
        options
    }
}

/// A binlog, and a position in it.
pub type Coordinates = (String, u64);

/// One action on one server. Each is idempotent: run again after it was done, it finds that and says done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Stop the receiver of `channel`, so that it acknowledges nothing more. Starts a stopped MariaDB applier first
    /// where relay log is unapplied (stopping the receiver last but one deletes it). Ends done with the sets read
    /// *after* the stop.
    StopReceiver {
        /// Channel name.
        channel: String,
    },
    /// Start the receiver (undo of `StopReceiver`).
    StartReceiver {
        /// Channel name.
        channel: String,
    },
    /// Stop the receiver and start it at once, as a witness. Refused where it does not run, the applier stands, or (MariaDB)
    /// received transactions are unapplied.
    RestartReceiver {
        /// Channel name.
        channel: String,
    },
    /// Read the server's facts anew.
    ReadFacts,
    /// Make it refuse client writes, however it is blocked; kills sessions that wait (recipe per flavour).
    Fence,
    /// Undo a fence: writable again, semi-sync and `offline_mode` as they were. Refused where it is read-only and lacks a
    /// part of `must_hold`; one that a person opened is left open.
    Unfence {
        /// Semi-sync source must be on again, with this many acknowledgements.
        semi_sync_acks: Option<u32>,
        /// What it wrote itself, as far as anybody saw. One that lost a part of that (a power failure without
        /// `sync_binlog=1`) would give the lost numbers to other transactions.
        must_hold: GtidSet,
    },
    /// Wait until everything received on `channel` is applied and contains `until`; starts the applier if it stands.
    Drain {
        /// Channel name.
        channel: String,
        /// What must be applied.
        until: GtidSet,
    },
    /// Make the applier work without delay, keeping the relay log, and wait a moment for it to reach `until`. Changes nothing if
    /// `until` is executed. Ends done whenever the applier works: the facts tell how far it is.
    ApplyRelayLog {
        /// Channel name.
        channel: String,
        /// The transactions that are waited for.
        until: GtidSet,
    },
    /// Undo what `ApplyRelayLog` changed in the channel.
    RestoreDelay {
        /// Channel name.
        channel: String,
        /// The delay that the channel had.
        seconds: u64,
    },
    /// Count errant transactions that the future source has purged as executed, so that the source accepts this replica.
    SkipPurged {
        /// Channel name.
        channel: String,
        /// The future source.
        source: Address,
        /// The source's errant transactions that may be purged.
        errant: GtidSet,
    },
    /// Forget the source: stop both threads and reset the channel, after the relay log was proven applied up to `until`.
    Detach {
        /// Channel name.
        channel: String,
        /// What must be applied before anything is reset.
        until: GtidSet,
    },
    /// Point the server at a source by GTID and start both threads; read-only first. Done when the receiver is
    /// connected (or, with `wait` false, when the statements were accepted).
    Point {
        /// Channel name.
        channel: String,
        /// Full channel options.
        options: SourceOptions,
        /// Semi-sync replica side on or off; `None` leaves it.
        semi_sync_replica: Option<bool>,
        /// Whether to wait for the receiver to be connected.
        wait: bool,
    },
    /// Switch the semi-sync source on, time-out at its maximum, wait-without-replica on.
    EnableSemiSyncSource {
        /// Acknowledgements a commit waits for.
        acks: u32,
    },
    /// Switch the semi-sync source off. Never on a server that may still hold waiting commits.
    DisableSemiSyncSource,
    /// Set the semi-sync source side of a read-only server as it was `before` it was switched on for a promotion that was given up.
    RestoreSemiSyncSource {
        /// What was read then; what is not known stays as it is.
        before: SemiSync,
    },
    /// Switch `read_only` and `super_read_only` off.
    MakeWritable {
        /// What it must hold, or it is refused: it may have lost it in a power failure since it was drained.
        must_hold: GtidSet,
    },
    /// Switch `super_read_only` / `read_only` on, giving up after `lock_wait_s`; kills nobody.
    MakeReadOnly {
        /// Bound of the wait for running statements, seconds.
        lock_wait_s: u64,
    },
    /// Prove that writes work: a row in Quorate's own schema, keyed by recovery.
    VerifyWrite {
        /// Recovery or operation the row names.
        recovery: String,
        /// Primary epoch the row names.
        epoch: u64,
    },
    /// Put a mark into the schema `quorate` of a primary, and take others off it.
    Mark {
        /// Whose its data is from now on; `None`: nobody's of this group.
        claim: Option<Claim>,
        /// Whose it is no more.
        instead_of: Vec<Claim>,
    },
    /// Enable those of these scheduled events that stand disabled because they came by replication.
    EnableEvents {
        /// What ran on the primary before.
        events: Vec<ScheduledEvent>,
    },
    /// What an operator asked for.
    Tend(Chore),
    /// List client sessions whose statement or transaction is older than `older_than_ms`, and table locks held.
    ListBlockers {
        /// Milliseconds.
        older_than_ms: u64,
    },
    /// Kill client sessions that hold transactions open (never Quorate's own, never replication).
    KillWriters,
    /// Kill executor sessions of other nodes on this server and see them gone.
    KillPredecessors,
}

impl Action {
    /// Short name, as records and pause points use it.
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
            Self::Point { .. } => "point",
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
        }
    }

    /// Whether it can change the server (P1): everything but reading.
    pub fn changes(&self) -> bool {
        !matches!(self, Self::ReadFacts | Self::ListBlockers { .. })
    }
}

/// One action on one server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// On whom.
    pub target: Target,
    /// What.
    pub action: Action,
    /// Its readings leave out counters, marks and what holds writes off: on MariaDB those are two thirds of a reading's time, and a
    /// move reads eight times.
    #[serde(skip)]
    pub brief: bool,
}

impl Step {
    /// With whole readings.
    pub fn new(target: Target, action: Action) -> Self {
        Self { target, action, brief: false }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.action.name(), self.target.address)
    }
}

/// The kind of a [`Blocker`] that stands for prepared XA transactions, which can be committed through any fence. The note of a
/// step that makes a server read-only contains these words if it found any.
pub const PREPARED_XA: &str = "prepared XA";

/// The kind of a [`Blocker`] that stands for scheduled events which Quorate may not see. It is only a warning.
pub const UNSEEN_EVENTS: &str = "unseen events";

/// A client session that stands in the way of a switchover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Blocker {
    /// Connection id.
    pub id: u64,
    /// Account.
    pub user: String,
    /// Where it comes from.
    pub host: String,
    /// How long its statement or transaction has run, milliseconds.
    pub for_ms: u64,
    /// What it does, cut to 200 characters; literals are not removed by the server, so it is shown to operators only.
    pub statement: String,
    /// `statement`, `transaction`, `table lock`, [`PREPARED_XA`] or [`UNSEEN_EVENTS`].
    pub kind: String,
}

/// A place in a server's binlogs, and how it is found on others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The nearest mark before it.
    pub mark: String,
    /// How many transactions of who wrote that lie between.
    pub behind: u64,
    /// The binlog.
    pub file: String,
    /// Where in it.
    pub position: u64,
}

/// One moment of a replica, in the binlogs of two servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stand {
    /// Up to where it has applied its source's binlogs.
    pub applied: Coordinates,
    /// Where its own end.
    pub written: Coordinates,
}

/// What a finished step has to tell.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StepReport {
    /// Facts read at its end, on the same session, where the action reads them.
    pub facts: Option<Box<ServerFacts>>,
    /// Sessions found by `ListBlockers`.
    pub blockers: Vec<Blocker>,
    /// Sessions that were killed.
    pub killed: u32,
    /// One sentence for the record; never a secret.
    pub note: String,
    /// Why writes would wait if it were opened now, where the action asks for that (see `executor::opening`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_off: Option<String>,
    /// The place that was looked for, where it is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Where the server stood, where that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stand: Option<Stand>,
}

/// How a step ended. A time-out is unknown: the statement may still land.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepEnd {
    /// Seen done, on the same session.
    Done(StepReport),
    /// The server, or a check before the first statement, said no; nothing was changed by this step.
    Refused {
        /// Why, with the server's own words.
        why: String,
    },
    /// Nobody knows: time-out, lost connection. It may still land.
    Unknown {
        /// What was last seen.
        why: String,
    },
}

impl StepEnd {
    /// Done, and only done.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done(_))
    }

    /// The facts a done step read.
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
                write!(f, "done, and not to be opened yet: {why}")
            }
            Self::Done(report) if report.note.is_empty() => f.write_str("done"),
            Self::Done(report) => write!(f, "done: {}", report.note),
            Self::Refused { why } => write!(f, "refused: {why}"),
            Self::Unknown { why } => write!(f, "unknown: {why}"),
        }
    }
}
