//! The tasks that the reconciler hands to its runner (`daemon::reconciler`), and the outcomes that the runner
//! reports back.

use std::collections::BTreeMap;

use crate::{
    analysis::repairable::RepairableProblems,
    operation::authorization::Authorization,
    refusal::{EPOCH, GENERATION, Refusal},
    replicated::{Change, command::StartRecovery},
    step::{Coordinates, Step},
    structure::{Target, rejoin_tasks::RejoinTask},
};
use quorate_model::{
    address::Address,
    binlog_export::ExportSelection,
    errant::Examination,
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};

/// Identifies one subject of one rule. At most one intent for a key runs at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// `None` for a rule about the whole group.
    pub cluster: Option<ClusterId>,
    /// The name of the rule.
    pub rule: &'static str,
    /// What the rule found, usually a server; empty if a cluster has only one such finding.
    pub subject: String,
}

impl Key {
    /// Returns whether the key belongs to the probe write.
    pub fn is_write_probe(&self) -> bool {
        self.rule == super::rules::WRITE_PROBE.pacing.name
    }
}

/// A task that the runner should start now.
#[derive(Debug, Clone, PartialEq)]
pub struct Intent {
    /// The key under which the outcome is reported.
    pub key: Key,
    pub task: Task,
}

/// The work of an intent.
#[derive(Debug, Clone, PartialEq)]
pub enum Task {
    /// Propose a change to the log.
    Propose(Change),
    /// Start a switchover.
    Switchover(Box<StartRecovery>),
    /// Run one step on a server.
    Run {
        /// The authorization that must stay valid while the step runs.
        warrant: Authorization,
        /// The server and the action.
        step: Step,
        /// The timeout of the step.
        timeout_ms: u64,
        /// What to do once the step has ended.
        then: AfterStep,
    },
    /// Compare a fenced server with the primary, then rejoin or quarantine it.
    Rejoin {
        /// The server's rejoin task.
        task: RejoinTask,
        primary: Target,
    },
    /// Probe all servers of the cluster now, and read a full inventory of the listed ones.
    Refresh(Vec<ServerId>),
    /// Read servers over new connections: the batches one after another, the servers of a batch in parallel.
    Read(Vec<Vec<Address>>),
    /// Run an operator's query on servers.
    Query { addresses: Vec<Address>, sql: String },
    /// Read the name and the size of each binlog of a server.
    ListBinlogs(Address),
    /// Read from a server's binlogs what the selected transactions change.
    Examine(Address, Box<ExportSelection>),
    /// Ask the other nodes which problems they see in these clusters.
    AskProblems(Vec<ClusterId>),
    /// Ask the other voters which feature level they understand.
    AskReleases,
    /// The rule applies but cannot act, for this reason. It counts as a failed attempt.
    Fail(String),
}

/// What the runner does after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterStep {
    Nothing,
    /// Probe the cluster and read the server's inventory, so that the result is seen soon.
    Refresh,
    /// Add the step's outcome to the record of this recovery.
    RecordIn(u64),
}

/// The result of a task that only reads. The rule that asked for it continues with it.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// The result of [`Task::Read`].
    Facts {
        /// The facts of each server, or why it could not be read.
        read: BTreeMap<Address, Result<ServerFacts, String>>,
        /// A random name, for a new member that has no UUID.
        unique: String,
    },
    /// The first row that each server returned to [`Task::Query`], or its error.
    Rows(BTreeMap<Address, Result<Vec<Option<String>>, String>>),
    /// The result of [`Task::ListBinlogs`]: the end of each binlog, oldest first.
    Binlogs(Result<Vec<Coordinates>, String>),
    /// The result of [`Task::Examine`].
    Examined(Result<Examination, String>),
    /// The problems that each other node reported. A node that did not answer is missing.
    Problems(BTreeMap<u64, RepairableProblems>),
    /// The feature level of each other voter that answered.
    Releases(BTreeMap<u64, quorate_model::upgrade::Release>),
}

impl Response {
    pub(super) fn binlogs(&self) -> Option<&[Coordinates]> {
        if let Self::Binlogs(Ok(ends)) = self { Some(ends) } else { None }
    }

    /// Returns what was read at an address.
    pub(super) fn facts_at(&self, address: &Address) -> Option<&Result<ServerFacts, String>> {
        match self {
            Self::Facts { read, .. } => read.get(address),
            _ => None,
        }
    }
}

/// The outcome of an intent.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The task was carried out.
    Done,
    /// The task read something.
    Answered(Response),
    /// A temporary obstacle, such as another operation, prevented the task. The rule retries soon and nothing
    /// is reported.
    Postponed,
    /// The log or a server refused the task, or it did not work.
    Failed(String),
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        match &refusal {
            Refusal::RecoveryLockHeld { .. } | Refusal::Held { .. } => Self::Postponed,
            Refusal::Outdated { what, .. } if what == GENERATION || what == EPOCH => Self::Postponed,
            _ => Self::Failed(refusal.to_string()),
        }
    }
}
