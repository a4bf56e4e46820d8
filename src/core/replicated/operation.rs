//! The record of an operation: jobs on servers, in stages, each with what takes it back. It changes no role.
//!
//! ```text
//!   Running ──► ended: done
//!      └──► Undoing ──► ended: undone | unfinished
//! ```
//! A stage begins when all jobs of the one before are done, so that every state on the way is one that was planned. Whoever leads
//! next reads the servers again and goes on: a job that is done is found done.
//!
//! A recovery or switchover of the cluster takes what it needs at once: the operation is undone behind it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::recovery::StepRecord;
use crate::{
    core::{analysis::Code, step::Chore},
    model::server::{ClusterId, ServerId},
};

/// What is done to a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deed {
    /// Replicate from another source.
    Follow {
        /// By which channel.
        channel: String,
        /// Whom it followed before; `None`: nobody.
        from: Option<ServerId>,
        /// Whom it is to follow.
        to: ServerId,
    },
    /// Apply all that was received, and forget the source.
    Leave {
        /// Of which channel.
        channel: String,
        /// Whom it followed.
        from: ServerId,
    },
    /// Something where it stands.
    Tend {
        /// What.
        chore: Chore,
        /// What takes it back; `None`: nothing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        back: Option<Chore>,
    },
}

/// One deed on one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// On whom.
    pub server: ServerId,
    /// What.
    pub deed: Deed,
}

impl Job {
    /// What takes it back, if anything does.
    pub fn undone_by(&self) -> Option<Self> {
        let deed = match &self.deed {
            Deed::Follow { channel, from: Some(from), to } => {
                Deed::Follow { channel: channel.clone(), from: Some(to.clone()), to: from.clone() }
            }
            Deed::Follow { channel, from: None, to } => {
                Deed::Leave { channel: channel.clone(), from: to.clone() }
            }
            Deed::Leave { channel, from } => {
                Deed::Follow { channel: channel.clone(), from: None, to: from.clone() }
            }
            Deed::Tend { chore, back } => Deed::Tend { chore: back.clone()?, back: Some(chore.clone()) },
        };
        Some(Self { server: self.server.clone(), deed })
    }

    /// Whom the server is to follow after it.
    pub fn source(&self) -> Option<&ServerId> {
        match &self.deed {
            Deed::Follow { to, .. } => Some(to),
            Deed::Leave { .. } | Deed::Tend { .. } => None,
        }
    }

    /// Whether the server follows `source` before or after it.
    pub fn touches(&self, source: &ServerId) -> bool {
        match &self.deed {
            Deed::Follow { from, to, .. } => to == source || from.as_ref() == Some(source),
            Deed::Leave { from, .. } => from == source,
            Deed::Tend { .. } => false,
        }
    }
}

/// What a repair rests on: nodes that each saw the same problem of one server, by their own probes (P2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// The problem.
    pub code: Code,
    /// Whose.
    pub subject: ServerId,
    /// Who saw it.
    pub nodes: BTreeSet<u64>,
}

/// How far it has got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Course {
    /// Its jobs are being done.
    Running,
    /// Given up, and being taken back.
    Undoing {
        /// Why, in a sentence.
        why: String,
    },
    /// All is as wished.
    Done,
    /// All is as it was.
    Undone {
        /// Why it was given up.
        why: String,
    },
    /// It was given up, and not all of it could be taken back.
    Unfinished {
        /// Why it was given up.
        why: String,
        /// Servers that are not as they were, with how they are.
        left: Vec<(ServerId, String)>,
    },
}

impl Course {
    /// Over, whichever way.
    pub fn ended(&self) -> bool {
        !matches!(self, Self::Running | Self::Undoing { .. })
    }

    /// Its stable name.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Undoing { .. } => "undoing",
            Self::Done => "done",
            Self::Undone { .. } => "undone",
            Self::Unfinished { .. } => "unfinished",
        }
    }

    /// Why it was given up; empty where it was not.
    pub fn why(&self) -> &str {
        match self {
            Self::Running | Self::Done => "",
            Self::Undoing { why } | Self::Undone { why } | Self::Unfinished { why, .. } => why,
        }
    }
}

/// An operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// Log index of its start.
    pub id: u64,
    /// Whose servers.
    pub cluster: ClusterId,
    /// What was asked for, in words.
    pub wish: String,
    /// Its jobs; those of a stage are done side by side.
    pub stages: Vec<Vec<Job>>,
    /// Servers whose source may not change meanwhile: the others replicate through them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub through: BTreeSet<ServerId>,
    /// Servers that are taken out by it: their replicas come back when they do.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<ServerId>,
    /// Each job counts for itself: what one server cannot do takes nothing back on the others.
    #[serde(default)]
    pub each: bool,
    /// Why it began by itself; nothing where somebody asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agreed: Vec<Agreement>,
    /// How many stages are done.
    pub stage: usize,
    /// How far it has got.
    pub course: Course,
    /// Who asked.
    pub by: String,
    /// Node and term that last told of it.
    pub owner: (u64, u64),
    /// Its jobs as they ended; for the reader.
    pub steps: Vec<StepRecord>,
    /// Log time of its start.
    pub started_ms: u64,
    /// Wall time of its start, for display.
    pub started_wall_ms: u64,
    /// Log time of its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
}

impl Operation {
    /// The servers that it changes: no other operation does meanwhile.
    pub fn holds(&self) -> impl Iterator<Item = &ServerId> {
        self.stages.iter().flatten().map(|job| &job.server)
    }

    /// The server whose set of GTIDs it makes anew.
    pub fn rebuilds(&self) -> Option<&ServerId> {
        let job = self.stages.first()?.first()?;
        matches!(job.deed, Deed::Tend { chore: Chore::RebuildWithout { .. }, .. }).then_some(&job.server)
    }

    /// Whether one of the two changes what the other changes or replicates through.
    pub fn collides(&self, other: &Self) -> Option<&ServerId> {
        let theirs: BTreeSet<&ServerId> = other.holds().chain(&other.through).collect();
        let ours = self.holds().find(|server| theirs.contains(server));
        ours.or_else(|| self.through.iter().find(|server| other.holds().any(|held| held == *server)))
    }

    /// The jobs that may have been begun, the last first: what is taken back when it is given up.
    pub fn begun(&self) -> impl Iterator<Item = &Vec<Job>> {
        self.stages.iter().take(self.stage + 1).rev()
    }
}
