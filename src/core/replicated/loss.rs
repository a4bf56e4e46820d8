//! What is learnt about a failover's data loss afterwards, from the old primary itself.

use serde::{Deserialize, Serialize};

use super::{
    Change, Recovery, RecoveryKind, State, StepRecord,
    recovery::{StepResult, Waiver},
};
use crate::{analysis::exposure::Exposure, step::StepEnd, structure::Cluster};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};

/// The name of the step that describes the comparison of the old primary with the new one.
pub(crate) const COMPARE_STEP: &str = "compare";
pub(super) const MAY_HAVE_BEEN_RELEASED: &str =
    "MariaDB confirms a waiting commit that KILL QUERY interrupts, which only the old primary can rule out";

/// What a fence has measured on a semi-sync primary.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FenceReading {
    /// The position of the last transaction that a client can have seen commit. Only MariaDB shows it.
    pub committed: GtidSet,
    /// All its transactions once it was read-only.
    pub written: GtidSet,
}

/// What the old primary has that the current one lacks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    Nothing,
    /// Nothing now, but it may have lost commits in a crash or a restore.
    NothingProven,
    /// Transactions that no client saw commit.
    Unconfirmed(GtidSet),
    MayBeConfirmed(GtidSet),
}

/// Whether a failover has lost a write that a client saw commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossVerdict {
    NoneLost,
    Lost,
    Unknown,
}

impl State {
    /// Returns the recorded evidence about the present primary.
    pub(crate) fn recorded_exposure(&self, cluster: &Cluster) -> Option<&Exposure> {
        self.exposures.get(&cluster.id).filter(|it| it.epoch == cluster.epoch)
    }

    /// Returns whether the log shows that the primary may have confirmed commits without an acknowledgement, beyond `held`.
    pub(crate) fn has_released_beyond(&self, cluster: &Cluster, held: &GtidSet) -> bool {
        self.recorded_exposure(cluster).is_some_and(|it| !held.contains(&it.released))
    }

    /// Returns the command that records what a fence of a recovery's old primary has measured, if anything.
    pub fn record_of_fence(&self, recovery: u64, end: &StepEnd) -> Option<Change> {
        let facts = end.facts()?;
        let committed = match facts.identity.flavor {
            Flavor::MariaDb => end.committed_before_fence()?.clone(),
            Flavor::MySql => {
                let is_needed = self.recoveries.get(&recovery)?.relies_on_semi_sync()
                    && self.fence_reading(recovery).is_none();
                (is_needed && facts.super_read_only == Some(true)).then(|| GtidSet::empty(Flavor::MySql))?
            }
        };
        let is_old_primary = self.recoveries.get(&recovery)?.old_primary.identity.matches(&facts.identity);
        let reading = FenceReading { committed, written: facts.executed.clone() };
        is_old_primary.then(|| Change::RecordFence { recovery, reading })
    }

    fn fence_reading(&self, recovery: u64) -> Option<&FenceReading> {
        self.recovery_notes.get(&recovery)?.fence.as_ref()
    }

    /// Returns whether the old primary has written transactions since a fence read it.
    pub(crate) fn has_written_since_fence(&self, recovery: u64, returned: &ServerFacts) -> bool {
        self.fence_reading(recovery)
            .is_some_and(|it| !it.written.contains(&returned.executed.written_by(&returned.identity)))
    }

    /// Returns whether a fence has shown that `primary` has every transaction that clients saw commit on `returned`.
    pub(crate) fn has_all_committed(
        &self,
        recovery: u64,
        returned: &ServerFacts,
        primary: &ServerFacts,
    ) -> bool {
        self.fence_reading(recovery)
            .is_some_and(|it| it.written == returned.executed && primary.executed.contains(&it.committed))
    }

    /// Returns the transactions of the old primary that the new one is known to lack.
    pub fn lost_by(&self, recovery: &Recovery) -> Option<GtidSet> {
        let mut lost = recovery.decision.as_ref()?.lost.clone();
        let notes = self.recovery_notes.get(&recovery.id);
        notes.iter().flat_map(|notes| &notes.missing).for_each(|missing| lost.merge(missing));
        Some(lost).filter(|lost| !lost.is_empty())
    }
}

impl Recovery {
    /// Returns whether commits had to wait for an acknowledgement, and the failover was bound to keep them.
    pub(crate) fn relies_on_semi_sync(&self) -> bool {
        self.semi_sync.is_some()
            && !self.waived.contains(&Waiver::Loss)
            && self.kind != RecoveryKind::Switchover
    }

    /// Returns whether settings alone suggest that no confirmed write was lost.
    pub(super) fn awaits_comparison(&self) -> bool {
        self.relies_on_semi_sync()
            && self.old_primary.identity.flavor == Flavor::MariaDb
            && self.loss_verdict.is_none()
    }

    /// Returns the step that stands for the comparison while nothing but its result is missing.
    pub fn pending_comparison(&self) -> Option<StepRecord> {
        let special = &self.decision.as_ref().filter(|_| self.awaits_comparison())?.special;
        if special.is_history_rewritten || special.by_position.is_some() {
            return None;
        }
        Some(StepRecord {
            step: COMPARE_STEP.to_owned(),
            server: self.old_primary.address.to_string(),
            node: self.owner.0,
            outcome: "unknown: it has not been compared yet".to_owned(),
            at_ms: self
                .ended_ms
                .filter(|_| self.ending == Some(super::Ending::Succeeded))?
                .saturating_sub(self.started_ms),
            took_ms: 0,
            result: Some(StepResult::Unknown),
        })
    }
}
