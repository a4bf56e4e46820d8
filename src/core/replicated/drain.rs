//! The record of a drain, or of a return to service. One request may cover several clusters, which are handled one
//! after the other. Its switchovers and operations have records of their own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{State, recovery::Waiver};
use crate::{migrate::ApplyRule, refusal::Refusal, structure::Suspension};
use quorate_model::server::{ClusterId, ServerId};

/// The maximum number of running drains. As many ended ones are kept for their clients.
pub(crate) const DRAINS_MAX: usize = 256;

/// After this long without progress a drain stops, because a later switchover would be unexpected.
pub(crate) const IDLE_LIMIT_MS: u64 = 600_000;

/// What is to happen to the servers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainGoal {
    /// Takes them out of service, with a downtime of `for_ms`. The waivers are for the switchover.
    Drain {
        for_ms: u64,
        why: String,
        waived: Vec<Waiver>,
    },
    Return,
}

/// The command that starts a drain or a return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartDrain {
    pub goal: DrainGoal,
    /// The selected servers of each cluster.
    pub targets: Vec<(ClusterId, Vec<ServerId>)>,
    /// The clusters among the targets that the requester may not change.
    pub denied: BTreeSet<ClusterId>,
    /// The new primaries that an operator has confirmed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub successors: BTreeMap<ClusterId, ServerId>,
}

/// A drain or a return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    /// The index of the log entry that started it.
    pub id: u64,
    pub by: String,
    /// The Raft term in which it was started.
    pub term: u64,
    pub goal: DrainGoal,
    pub parts: Vec<DrainPart>,
    /// The first part that has not ended, or the number of parts.
    pub current: usize,
    /// The log time of the last update.
    pub updated_ms: u64,
    /// The wall time of the last update. Unlike the log time, it also advances while the group is down.
    pub updated_wall_ms: u64,
    /// Whether it was ever held up for longer than [`IDLE_LIMIT_MS`].
    pub is_stale: bool,
    /// Whether a failure has been returned to a client. Its next request starts a new drain.
    pub is_failure_reported: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub successors: BTreeMap<ClusterId, ServerId>,
    /// The operator who has cancelled it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_wall_ms: Option<u64>,
}

/// The work on one cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DrainPart {
    pub cluster: ClusterId,
    pub servers: Vec<ServerId>,
    pub stage: DrainStage,
    /// The description of the moves, once they have been planned.
    pub moves: Option<String>,
    /// Warnings for the operator.
    pub notes: Vec<String>,
    /// The log time at which the downtimes and rules that this part has set expire. It tells them from an operator's.
    pub until_ms: Option<u64>,
    /// The expiries of an operator's downtimes and rules that this part has left in place. A return keeps them too.
    pub kept_until_ms: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainStage {
    Waiting,
    Running {
        /// The primary epoch at the beginning. A later primary is not switched over.
        epoch: u64,
        /// The downtime that each server had before, which a rollback restores.
        earlier_downtimes: Vec<(ServerId, Option<Suspension>)>,
        /// The servers that had no promotion rule before.
        new_rules: Vec<ServerId>,
    },
    Done,
    Failed(DrainFailure),
}

/// What the planning of the moves has to tell the operator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MovePlan {
    pub description: String,
    pub notes: Vec<String>,
}

/// Why the work on a cluster has failed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum DrainFailure {
    #[error("the caller may not change the cluster")]
    Denied,
    #[error("{0}")]
    Refused(Refusal),
    /// A switchover or an operation did not succeed, or the drain was held up for too long.
    #[error("{0}")]
    Incomplete(String),
}

/// A change of a drain. `part` must be the current part.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainUpdate {
    /// Starts the work on a cluster. A drain puts its servers in downtime and bars them from promotion.
    Begin {
        part: usize,
    },
    Planned {
        part: usize,
        plan: MovePlan,
    },
    /// Ends the work on a cluster. A return ends the downtimes, and so does a drain that has failed.
    End {
        part: usize,
        failure: Option<DrainFailure>,
        notes: Vec<String>,
    },
    FailureReported,
    /// Makes the drain fail before its next action.
    Cancel,
}

impl Drain {
    pub fn is_running(&self) -> bool {
        self.current < self.parts.len()
    }

    /// Returns whether the drain has been held up for too long, at this log time and wall time.
    pub(crate) fn is_stale_at(&self, now_ms: u64, wall_ms: u64) -> bool {
        let idle_ms =
            now_ms.saturating_sub(self.updated_ms).max(wall_ms.saturating_sub(self.updated_wall_ms));
        self.is_stale || idle_ms > IDLE_LIMIT_MS
    }

    pub fn has_failure(&self) -> bool {
        self.parts.iter().any(|part| matches!(part.stage, DrainStage::Failed(_)))
    }

    /// Returns whether the server has this downtime only because the drain is working on it.
    pub(crate) fn explains(&self, server: &ServerId, downtime: &Suspension, now_ms: u64) -> bool {
        let Some(DrainPart { stage: DrainStage::Running { earlier_downtimes, .. }, until_ms, .. }) =
            self.parts.get(self.current)
        else {
            return false;
        };
        *until_ms == Some(downtime.until_ms)
            && earlier_downtimes.iter().any(|(drained, earlier)| {
                drained == server && earlier.as_ref().is_none_or(|earlier| earlier.until_ms <= now_ms)
            })
    }

    /// Returns whether the drain is working on the cluster.
    pub fn holds(&self, cluster: &ClusterId) -> bool {
        let current = self.parts.get(self.current);
        current
            .is_some_and(|part| part.cluster == *cluster && matches!(part.stage, DrainStage::Running { .. }))
    }
}

impl State {
    /// Returns the recorded work of drains and returns on a server.
    pub(super) fn drains_of(&self, server: &ServerId) -> impl Iterator<Item = &DrainPart> {
        self.drains.values().flat_map(|drain| &drain.parts).filter(move |part| part.servers.contains(server))
    }

    /// Returns whether the downtime or rule that expires at `until_ms` is an operator's, which a return leaves in place. A
    /// drain has found it, or it lasts longer than every drain.
    pub(super) fn outlasts_return(&self, server: &ServerId, until_ms: u64) -> bool {
        let by_drains = self.drains_of(server).filter_map(|part| part.until_ms).max();
        self.drains_of(server).any(|drain| drain.kept_until_ms.contains(&until_ms))
            || ApplyRule::ReturnKeepsLaterDowntime.holds_at(self.feature_level)
                && by_drains.is_some_and(|last| until_ms > last)
    }

    /// Returns whether a return is working on the server, and will end any downtime that it has.
    pub(crate) fn is_returning(&self, server: &ServerId) -> bool {
        let returns =
            self.drains.values().filter(|it| it.goal == DrainGoal::Return && it.cancelled_by.is_none());
        returns.filter_map(|it| it.parts.get(it.current)).any(|part| part.servers.contains(server))
            && self.downtimes.get(server).is_none_or(|it| !self.outlasts_return(server, it.until_ms))
    }

    /// Returns whether a downtime keeps Quorate from reconnecting a replica. A return ends the downtime only once the
    /// replica has caught up, so that cannot wait for it.
    pub(crate) fn is_left_alone(&self, server: &ServerId) -> bool {
        self.downtimes.contains_key(server) && !self.is_returning(server)
    }
}
