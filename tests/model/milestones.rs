//! The parts of a recovery that an exploration has reached. A scenario fails if it misses one that it exists for,
//! because its invariants would then hold vacuously.

use quorate_core::replicated::{Change, Ending, State};

use crate::world::{FenceCheck, World};

/// A committed log entry that shows that a part of the product has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Milestone {
    Published,
    Succeeded,
    RolledBack,
    /// A promotion was taken back to before its point of no return.
    TakenBack,
    /// Another candidate was published after the first was passed over.
    NextCandidatePublished,
    /// A candidate was published after it had caught up from a donor.
    CaughtUpFromDonor,
    /// The candidate was chosen again after its catch-up had failed.
    DonorAbandoned,
    /// A recovery succeeded without repointing a replica that an operator has stopped.
    LeftAlone,
    /// A switchover was aborted after its old primary had taken a write behind the fence.
    FenceCheckFailed,
    /// A write behind the fence was recorded as lost after the promotion.
    LateWritesRecorded,
}

impl World {
    /// Notes the milestones of a change that has taken effect. `state` is the state after the change.
    pub fn note_milestones(&mut self, state: &State, change: &Change) {
        let recovery = state.recoveries.values().next_back();
        let decision = recovery.and_then(|recovery| recovery.decision.as_ref());
        let special = decision.map(|decision| &decision.special);
        let mut note = |milestone, is_reached: bool| self.reached.extend(is_reached.then_some(milestone));
        match change {
            Change::Publish { .. } => {
                note(Milestone::Published, true);
                note(Milestone::CaughtUpFromDonor, decision.is_some_and(|d| d.catch_up().is_some()));
                note(Milestone::NextCandidatePublished, recovery.is_some_and(|r| !r.passed_over.is_empty()));
            }
            Change::FinishRecovery { ending: Ending::Succeeded, .. } => {
                note(Milestone::Succeeded, true);
                note(Milestone::LeftAlone, special.is_some_and(|special| !special.left_alone.is_empty()));
            }
            Change::FinishRecovery { ending: Ending::Cancelled, .. } => note(Milestone::RolledBack, true),
            Change::TakeBack { .. } => note(Milestone::TakenBack, true),
            Change::NextCandidate { .. } => {
                let mut catch_ups = special.iter().flat_map(|special| &special.catch_ups);
                note(Milestone::DonorAbandoned, catch_ups.any(|catch_up| catch_up.abandoned.is_some()));
            }
            Change::BeginUndo { .. } => {
                note(Milestone::FenceCheckFailed, self.history.fence_check == FenceCheck::MustFail);
            }
            Change::RecordLateWrites { .. } => note(Milestone::LateWritesRecorded, true),
            _ => {}
        }
    }
}
