//! The records of drills. A drill switches a cluster over to a temporary primary and back, and verifies the
//! replicas after each switchover.
//!
//! A drill holds no lock and changes no server itself. Its switchovers and its move of replicas are ordinary
//! recoveries and operations, so a failover never waits for a drill.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::structure::Durability;
use quorate_model::server::{ClusterId, ServerId};

/// The number of finished drills that are kept for each cluster.
pub const DRILLS_KEPT: usize = 12;

/// The drills of all clusters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Drills {
    pub running: BTreeMap<ClusterId, RunningDrill>,
    pub finished: BTreeMap<ClusterId, DrillHistory>,
}

impl Drills {
    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.finished.is_empty()
    }

    /// Returns a cluster's drills, newest first, including the running one.
    pub fn of_cluster(&self, cluster: &ClusterId) -> impl Iterator<Item = &Drill> {
        let running = self.running.get(cluster).map(|running| &running.record);
        let finished = self.finished.get(cluster).into_iter().flat_map(|history| history.drills.iter().rev());
        running.into_iter().chain(finished)
    }

    /// Removes the drills of a forgotten cluster.
    pub(crate) fn forget(&mut self, cluster: &ClusterId) {
        self.running.remove(cluster);
        self.finished.remove(cluster);
    }
}

/// The finished drills of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillHistory {
    /// The last [`DRILLS_KEPT`] drills, oldest first.
    pub drills: VecDeque<Drill>,
    /// The wall time at which the last good drill ended. It outlives that drill's record.
    pub last_passed_wall_ms: Option<u64>,
}

/// The record of one drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drill {
    /// The index of the log entry that started the drill.
    pub id: u64,
    /// The requester.
    pub by: String,
    /// The address of the primary at the start.
    pub primary: String,
    /// The address of the temporary primary.
    pub temporary_primary: String,
    /// The log time of the start.
    pub started_ms: u64,
    /// The wall time of the start in Unix milliseconds.
    pub started_wall_ms: u64,
    /// The phases that have ended, in order.
    pub phases: Vec<PhaseResult>,
    /// `None` while the drill is running.
    pub end: Option<DrillEnd>,
}

impl Drill {
    /// Returns the requester under whose name the drill's switchovers and operation are recorded. A new leader
    /// recognizes them by this name.
    pub fn requester(&self) -> String {
        format!("drill {} ({})", self.id, self.by)
    }

    pub fn has_failed(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end.verdict.failure.is_some())
    }
}

/// A drill in progress, with the state of the cluster that it must restore.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunningDrill {
    pub record: Drill,
    pub start: DrillStart,
    /// The primary at the start.
    pub primary: ServerId,
    /// The source of each member that had one at the start.
    pub sources: BTreeMap<ServerId, ServerId>,
    /// The durability at the start.
    pub durability: Durability,
    /// The wall time at which the current leader took the drill up.
    pub resumed_wall_ms: u64,
}

/// The parameters of a drill, and what its checks have found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DrillStart {
    /// The primary epoch in which the cluster was checked.
    pub epoch: u64,
    pub temporary_primary: ServerId,
    /// How long a phase waits for the replicas, or retries a refused switchover or move.
    pub wait_ms: u64,
    /// The duration of the checks.
    pub check_ms: u64,
    /// The replication delay of each delayed replica, in seconds.
    pub delays: BTreeMap<ServerId, u64>,
}

/// A phase of a drill. The variants are in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillPhase {
    Check,
    SwitchOver,
    /// The verification of the replicas under the temporary primary.
    Verify,
    SwitchBack,
    /// The move of the temporary primary's own replicas back below it. It is skipped if there are none.
    Restore,
    /// The verification that the cluster is as it was at the start.
    VerifyAgain,
}

impl DrillPhase {
    /// Returns the stable name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::SwitchOver => "switch_over",
            Self::Verify => "verify",
            Self::SwitchBack => "switch_back",
            Self::Restore => "restore",
            Self::VerifyAgain => "verify_again",
        }
    }
}

/// The result of one phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    pub phase: DrillPhase,
    pub took_ms: u64,
    /// The id of the phase's switchover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<u64>,
    /// How long no server accepted writes during the phase's switchover, if that was measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_pause_ms: Option<u64>,
    /// The reason why the phase failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl PhaseResult {
    /// Returns the result of a phase that has no switchover.
    pub fn new(phase: DrillPhase, took_ms: u64, failure: Option<String>) -> Self {
        Self { phase, took_ms, recovery: None, write_pause_ms: None, failure }
    }
}

/// The leader's judgement of a drill that has ended.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillVerdict {
    /// The reason why the drill failed; `None` if it passed.
    pub failure: Option<String>,
    /// The commands that restore the original topology; empty if it is in place.
    pub restore_commands: Vec<String>,
}

/// The end of a drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DrillEnd {
    pub verdict: DrillVerdict,
    /// The address of the primary at the end.
    pub primary: String,
    /// The log time of the end.
    pub at_ms: u64,
}

/// A change of a cluster's drills.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillChange {
    Start(DrillStart),
    /// Records the wall time before a leader works on the drill. Log time does not show how long the group has
    /// been down.
    Resume {
        drill: u64,
    },
    /// Records a phase, unless that phase or a later one is already recorded.
    EndPhase {
        drill: u64,
        result: PhaseResult,
    },
    Finish {
        drill: u64,
        verdict: DrillVerdict,
    },
}
