//! What a successful step reports.

use serde::{Deserialize, Serialize};

use super::{CoordinatePair, MarkerPosition};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// The data that a successful step returns.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StepReport {
    /// The facts read at the end of the step on the same session, if the action reads them.
    pub facts: Option<Box<ServerFacts>>,
    /// Sessions found by `ListBlockers`.
    pub blockers: Vec<Blocker>,
    /// The number of sessions that were killed.
    pub killed: u32,
    /// A human-readable note for the history. Never contains a secret.
    pub note: String,
    /// Why writes would block if the server were made writable now. Set only by actions that check for locks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_off: Option<String>,
    /// The result of `FindPlace`, if the position was found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<MarkerPosition>,
    /// The coordinates read by [`super::ServerCommand::Stand`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stand: Option<CoordinatePair>,
    /// The transaction that a MySQL applier has received only in part, if it has nothing else left to apply. Set
    /// by `StopReceiver` and `Drain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete_transaction: Option<Box<GtidSet>>,
    /// What a MariaDB server had committed when a `Fence` began to kill the commits that waited for an acknowledgement.
    /// No client has seen a later transaction succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed_before_fence: Option<Box<GtidSet>>,
    #[serde(default)]
    pub fence: FenceFindings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finding: Option<Finding>,
}

/// What a step that makes a server read-only has met.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FenceFindings {
    /// Statements or commits blocked `read_only`, so the fence disconnected the clients.
    pub was_blocked: bool,
    /// The server has prepared XA transactions, which can be committed despite the fence.
    pub has_prepared_xa: bool,
}

/// A negative result of a step that has itself succeeded. No retry changes it. Each has a human-readable reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// `PointByPosition` cannot find the replica's position, and has left its source unchanged.
    NoPosition(String),
    /// The binlogs of a server without channels do not end where `DrainByPosition` expected.
    OtherBinlogEnd(String),
    /// `RefetchTrimmed` has given up, because the server may have lost transactions in another way.
    NotOnlyTrimmed(String),
    /// `FindShutdown` cannot rule out a clean shutdown.
    PossibleShutdown(String),
    /// `FindCrash` cannot rule out that the server's tables are behind its binlog.
    PossibleCrash(String),
    /// The replica of `FindLead` has received more than the candidate.
    Lead(String),
}

impl Finding {
    /// Returns the reason.
    pub fn why(&self) -> &str {
        let (Self::NoPosition(why)
        | Self::OtherBinlogEnd(why)
        | Self::NotOnlyTrimmed(why)
        | Self::PossibleShutdown(why)
        | Self::PossibleCrash(why)
        | Self::Lead(why)) = self;
        why
    }
}

impl StepReport {
    /// Returns a report that has nothing but the finding, if any, with its reason as the note.
    pub fn of_search(finding: Option<Finding>) -> Self {
        let note = finding.as_ref().map_or("", Finding::why).to_owned();
        Self { note, finding, ..Self::default() }
    }
}

/// A client session that would block a switchover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Blocker {
    /// Connection id.
    pub id: u64,
    pub user: String,
    /// The client's host.
    pub host: String,
    /// How long the statement or transaction has been running.
    pub for_ms: u64,
    /// The statement, cut to 200 characters. It may contain literal values, so only operators may see it.
    pub statement: String,
    pub kind: BlockerKind,
}

/// How a [`Blocker`] stands in the way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockerKind {
    Statement,
    Transaction,
    TableLock,
    /// Prepared XA transactions, which have no session and can be committed despite any fence.
    PreparedXa,
    /// Scheduled events that Quorate's account is not allowed to see. They have no session, and are only a warning.
    UnseenEvents,
}

impl BlockerKind {
    /// Returns the name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Statement => "statement",
            Self::Transaction => "transaction",
            Self::TableLock => "table lock",
            Self::PreparedXa => "prepared XA",
            Self::UnseenEvents => "unseen events",
        }
    }
}
