//! The record of an operation: jobs on servers, grouped in stages, each with a rollback. An operation never
//! changes the primary.
//!
//! ```text
//!   Running ──► ended: done
//!      └──► Undoing ──► ended: undone | unfinished
//! ```
//! A stage starts when all jobs of the previous stage are done, so every intermediate topology is a planned
//! one. A new leader reads the servers again and continues; it recognizes finished jobs from the servers'
//! state.
//!
//! A recovery does not wait for an operation. It interrupts the operation, which is rolled back afterwards.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::recovery::StepRecord;
use crate::{analysis::Code, step::ServerCommand};
use quorate_model::server::{ClusterId, ServerId};

/// The change that a job makes on its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// Points the server at another source.
    Follow {
        channel: String,
        /// The previous source, if any.
        from: Option<ServerId>,
        /// The new source.
        to: ServerId,
    },
    /// Applies the whole relay log and removes the replication channel.
    Leave {
        channel: String,
        /// The previous source.
        from: ServerId,
    },
    /// Runs a command that does not move the server in the topology.
    Tend {
        /// The server command to run.
        #[serde(rename = "chore")]
        command: ServerCommand,
        /// The command that rolls this one back, if there is one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        back: Option<ServerCommand>,
    },
}

/// One change on one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub server: ServerId,
    /// The kind of change, with its parameters.
    #[serde(rename = "deed")]
    pub kind: JobKind,
}

impl Job {
    /// Returns the job that rolls this one back, if there is one.
    pub fn rollback_job(&self) -> Option<Self> {
        let kind = match &self.kind {
            JobKind::Follow { channel, from: Some(from), to } => {
                JobKind::Follow { channel: channel.clone(), from: Some(to.clone()), to: from.clone() }
            }
            JobKind::Follow { channel, from: None, to } => {
                JobKind::Leave { channel: channel.clone(), from: to.clone() }
            }
            JobKind::Leave { channel, from } => {
                JobKind::Follow { channel: channel.clone(), from: None, to: from.clone() }
            }
            JobKind::Tend { command, back } => {
                JobKind::Tend { command: back.clone()?, back: Some(command.clone()) }
            }
        };
        Some(Self { server: self.server.clone(), kind })
    }

    /// Returns the job's command if that discards something permanently. Such a job is not interrupted.
    pub fn irreversible_command(&self) -> Option<&ServerCommand> {
        let JobKind::Tend { command, .. } = &self.kind else { return None };
        command.is_irreversible().then_some(command)
    }

    /// Returns the new source, if the job points the server at one.
    pub fn source(&self) -> Option<&ServerId> {
        match &self.kind {
            JobKind::Follow { to, .. } => Some(to),
            JobKind::Leave { .. } | JobKind::Tend { .. } => None,
        }
    }

    /// Returns whether the server replicates from `source` before or after the job.
    pub fn involves_source(&self, source: &ServerId) -> bool {
        match &self.kind {
            JobKind::Follow { from, to, .. } => to == source || from.as_ref() == Some(source),
            JobKind::Leave { from, .. } => from == source,
            JobKind::Tend { .. } => false,
        }
    }
}

/// The evidence for an automatic repair: the nodes whose own probes showed the same problem on one server
/// (P2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    pub code: Code,
    /// The server that has the problem.
    pub subject: ServerId,
    /// The nodes that saw the problem.
    pub nodes: BTreeSet<u64>,
}

/// The status of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationStatus {
    /// The jobs are running.
    Running,
    /// The operation was aborted and is being rolled back.
    Undoing {
        /// The reason for the abort.
        why: String,
    },
    /// All jobs succeeded.
    Done,
    /// The operation was aborted and fully rolled back.
    Undone {
        /// The reason for the abort.
        why: String,
    },
    /// Some servers could not be rolled back or, if the jobs are independent, could not be changed.
    Unfinished {
        /// The reason why the operation did not complete.
        why: String,
        /// The affected servers, each with a description of its state.
        left: Vec<(ServerId, String)>,
    },
}

impl OperationStatus {
    /// Returns whether the operation has ended, successfully or not.
    pub fn ended(&self) -> bool {
        !matches!(self, Self::Running | Self::Undoing { .. })
    }

    /// Returns the stable name that clients see.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Undoing { .. } => "undoing",
            Self::Done => "done",
            Self::Undone { .. } => "undone",
            Self::Unfinished { .. } => "unfinished",
        }
    }

    /// Returns why the operation did not complete, or an empty string.
    pub fn why(&self) -> &str {
        match self {
            Self::Running | Self::Done => "",
            Self::Undoing { why } | Self::Undone { why } | Self::Unfinished { why, .. } => why,
        }
    }
}

/// The record of an operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The index of the log entry that started the operation.
    pub id: u64,
    pub cluster: ClusterId,
    /// A human-readable description of the request.
    #[serde(rename = "wish")]
    pub description: String,
    /// The jobs. Those of one stage run in parallel.
    pub stages: Vec<Vec<Job>>,
    /// Servers that the changed servers replicate through. Their source must not change during the operation.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub through: BTreeSet<ServerId>,
    /// Servers that the operation drains. Their replicas are moved back when they return to service.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<ServerId>,
    /// Whether the jobs are independent: a failure on one server does not roll back the others.
    #[serde(default)]
    pub each: bool,
    /// The evidence for an automatic repair; empty if an operator requested the operation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agreed: Vec<Agreement>,
    /// See [`StartOperation::across_datacenters`](super::command::StartOperation::across_datacenters).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub across_datacenters: Option<bool>,
    /// The number of finished stages.
    pub stage: usize,
    /// The operation's status.
    #[serde(rename = "course")]
    pub status: OperationStatus,
    /// The requester.
    pub by: String,
    /// The node and term of the leader that last updated the operation.
    pub owner: (u64, u64),
    /// The results of the finished jobs.
    pub steps: Vec<StepRecord>,
    /// The log time of the start.
    pub started_ms: u64,
    /// The wall time of the start, for display.
    pub started_wall_ms: u64,
    /// The log time of the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
}

impl Operation {
    /// Returns the servers that the operation changes. No other operation may change them meanwhile.
    pub fn changed_servers(&self) -> impl Iterator<Item = &ServerId> {
        self.stages.iter().flatten().map(|job| &job.server)
    }

    /// Returns the server whose GTID set the operation rebuilds, if any.
    pub fn rebuilt_server(&self) -> Option<&ServerId> {
        let job = self.stages.first()?.first()?;
        matches!(job.kind, JobKind::Tend { command: ServerCommand::RebuildWithout { .. }, .. })
            .then_some(&job.server)
    }

    /// Returns a server that one of the two operations changes and the other changes or replicates through.
    pub fn conflicting_server(&self, other: &Self) -> Option<&ServerId> {
        let theirs: BTreeSet<&ServerId> = other.changed_servers().chain(&other.through).collect();
        let ours = self.changed_servers().find(|server| theirs.contains(server));
        ours.or_else(|| {
            self.through.iter().find(|server| other.changed_servers().any(|changed| changed == *server))
        })
    }

    /// Returns the stages that may have started, last first. A rollback undoes them in this order.
    pub fn started_stages(&self) -> impl Iterator<Item = &Vec<Job>> {
        self.stages.iter().take(self.stage + 1).rev()
    }
}
