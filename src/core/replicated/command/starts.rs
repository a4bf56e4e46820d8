//! The commands that start work on servers. Each carries everything that allows it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{AGREEMENT_LEVEL, MENDING_LEVEL, OPERATIONS_LEVEL};
use crate::{
    core::{
        agreement::DatedVerdict,
        analysis::{Class, Code},
        replicated::{
            operation::{Agreement, Deed, Job},
            recovery::{Kind, Revoked, Waiver},
            state::DESIRED_STATE_LEVEL,
        },
        step::Chore,
    },
    model::server::{ClusterId, ServerId},
};

/// The feature level that brought [`Chore::RebuildWithout`] and [`Chore::RenewAccount`].
const REBUILD_LEVEL: u32 = 6;

/// The start of a recovery or role-changing operation: everything that allows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartRecovery {
    /// What kind.
    pub kind: Kind,
    /// Whose.
    pub cluster: ClusterId,
    /// Class and code of the agreed problem (`None` code for a switchover).
    pub class: Class,
    /// See `class`.
    pub code: Option<Code>,
    /// Primary epoch it was judged at.
    pub epoch: u64,
    /// Structure generation it was planned on.
    pub generation: u64,
    /// The primary that is to be replaced.
    pub subject: ServerId,
    /// The verdicts it relies on.
    pub evidence: Vec<DatedVerdict>,
    /// Whose receivers are stopped.
    pub revoked: Vec<Revoked>,
    /// Semi-sync in force: k and the ackers.
    pub semi_sync: Option<(u32, Vec<ServerId>)>,
    /// Rules waived by an operator.
    pub waived: Vec<Waiver>,
    /// Candidate wished for.
    pub to: Option<ServerId>,
    /// Whether writers may be killed.
    pub kill_writers: bool,
}

/// The call of a witness: everything that allows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CallWitness {
    /// Whose primary is silent.
    pub cluster: ClusterId,
    /// Primary epoch it was judged at.
    pub epoch: u64,
    /// Structure generation it was planned on.
    pub generation: u64,
    /// The silent primary.
    pub subject: ServerId,
    /// The verdicts it relies on.
    pub evidence: Vec<DatedVerdict>,
    /// Whose receiver is restarted.
    pub replica: ServerId,
    /// Who would be promoted: never the witness.
    pub candidate: ServerId,
}

/// The start of an operation: everything that allows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartOperation {
    /// Whose servers.
    pub cluster: ClusterId,
    /// Primary epoch it was planned at.
    pub epoch: u64,
    /// What was asked for, in words.
    pub wish: String,
    /// Its jobs, stage by stage.
    pub stages: Vec<Vec<Job>>,
    /// Servers through which the others replicate: their own source may not change meanwhile.
    pub through: BTreeSet<ServerId>,
    /// Servers that are taken out by it.
    pub drained: BTreeSet<ServerId>,
    /// Each job counts for itself: what one server cannot do takes nothing back on the others.
    #[serde(default)]
    pub each: bool,
    /// Why it began by itself; nothing where somebody asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agreed: Vec<Agreement>,
}

impl StartOperation {
    /// The feature level that brought the newest of its parts.
    pub(super) fn level(&self) -> u32 {
        let level = |job: &Job| match &job.deed {
            Deed::Tend { chore: Chore::WaitForAcksBestEffort { .. }, .. } => DESIRED_STATE_LEVEL,
            _ if !self.agreed.is_empty() => AGREEMENT_LEVEL,
            Deed::Tend { chore: Chore::RebuildWithout { .. } | Chore::RenewAccount { .. }, .. } => {
                REBUILD_LEVEL
            }
            Deed::Tend { chore: Chore::Pair { .. } | Chore::Unpair { .. }, .. } => MENDING_LEVEL,
            _ => OPERATIONS_LEVEL,
        };
        self.stages.iter().flatten().map(level).max().unwrap_or(OPERATIONS_LEVEL)
    }
}
