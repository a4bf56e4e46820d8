//! Turns probe results into problems. Each node evaluates two tables, with one row per problem code, on its
//! own observations. `rows` covers the primary and is the only source of verdicts; `members` covers every
//! server.

pub mod applier;
pub mod binlog_clients;
pub mod checks;
mod code;
pub mod commit_stall;
pub mod conditions;
pub(crate) mod cut_off;
pub mod derive;
pub mod exposure;
pub mod heartbeats;
pub mod lag;
pub mod members;
mod messages;
pub mod node;
pub mod observation;
pub mod orchestrator;
pub mod position_scope;
pub mod problem;
pub mod receiver;
pub mod repairable;
pub mod replica_evidence;
pub mod rows;
pub mod sources;
pub mod unrepaired;
pub(crate) mod unsent;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::code::Code;
use quorate_model::server::{ClusterId, ServerId};

/// The kind of repair that a problem needs, most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// A new primary is needed.
    Primary,
    /// The replicas of an intermediate source must be moved.
    Intermediate,
    /// A role, read-only or semi-sync setting of a running server is wrong.
    Settings,
    /// The problem is only reported.
    None,
}

impl Class {
    /// Returns the stable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Intermediate => "intermediate",
            Self::Settings => "settings",
            Self::None => "none",
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Writes are refused or lost.
    Critical,
    /// Something is degraded, or a failover would not work.
    Warning,
    /// No action is needed.
    Info,
}

/// The automatic action for a problem code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Repair {
    /// Fail over to a new primary.
    ReplacePrimary,
    /// A rejoin task fences the server and points it at the primary.
    #[serde(rename = "standing_order")]
    RejoinTask,
    /// Move the server's replicas to another source.
    MoveReplicas,
    /// Match the number of semi-sync replicas to what commits wait for, if policy allows.
    AdjustAckers,
    /// Make the primary writable again, if policy allows.
    OpenPrimary,
    /// The reconciler restores the desired state.
    RestoreDesiredState,
    /// The problem is only reported.
    Nothing,
}

/// What a replica's IO thread shows about its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaEvidence {
    /// The source responds to this node, or the replica has received from it since it stopped responding.
    Connected,
    /// The replica lost its source: the IO thread has a connection error, or has received nothing for more
    /// than two heartbeat periods.
    Lost,
    /// There is no evidence: the IO thread was stopped, uses another source, or broke long before.
    Stopped,
    /// The replica reports a connection, but neither traffic nor a heartbeat confirms it.
    Unproven,
    /// This node cannot reach the replica, or its probe result is stale.
    Unreachable,
}

/// What a node's own probes show about the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrimaryEvidence {
    /// The primary refuses connections or is shutting down.
    Gone {
        /// A description of the failure.
        how: String,
    },
    /// The primary does not respond at all.
    Silent {
        /// Milliseconds since its last response.
        for_ms: u64,
    },
    /// The primary responds, but its commits do not complete.
    CannotCommit {
        /// Milliseconds since the commits stalled.
        for_ms: u64,
    },
}

/// The evidence for a node's verdict. It is stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub primary: PrimaryEvidence,
    pub replicas: Vec<(ServerId, ReplicaEvidence)>,
    /// Whether the evidence is hard: the primary refuses connections or is shutting down, at least one
    /// replica is reachable, and all reachable replicas have lost it.
    pub hard: bool,
    /// Whether this node's urgent probe round ended without a response from the primary. Soft evidence counts
    /// only then.
    pub urgent_round_done: bool,
    /// Whether only a canary check (restarting one replica's IO thread) can show if the primary is alive: it
    /// does not respond, and every replica that reports a connection has a heartbeat period too long to
    /// confirm that.
    #[serde(rename = "needs_witness", default)]
    pub needs_canary: bool,
    /// A human-readable summary.
    pub text: String,
}

/// One node's assessment of a cluster's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub node: u64,
    /// The incarnation of the node's data directory.
    pub incarnation: String,
    /// The node's verdict counter. It is seeded from the log after a restart, so it never decreases within an
    /// incarnation.
    pub sequence: u64,
    pub cluster: ClusterId,
    /// The primary epoch.
    pub epoch: u64,
    /// The primary.
    pub subject: ServerId,
    pub finding: Finding,
}

/// The content of a verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// The node sees no failure of the primary.
    Healthy,
    /// The node lacks the probe results to decide. The verdict does not count as a vote.
    Blind { why: String },
    /// The node sees a problem with the primary.
    Failure { class: Class, code: Code, evidence: Evidence },
}

impl Verdict {
    /// Returns the failure that the verdict reports, if any.
    pub fn failure(&self) -> Option<(Class, Code, &Evidence)> {
        match &self.finding {
            Finding::Failure { class, code, evidence } => Some((*class, *code, evidence)),
            _ => None,
        }
    }

    /// Returns the stable short name: the problem code, `healthy` or `blind`.
    pub fn label(&self) -> String {
        match &self.finding {
            Finding::Healthy => "healthy".into(),
            Finding::Blind { .. } => "blind".into(),
            Finding::Failure { code, .. } => code.to_string(),
        }
    }
}
