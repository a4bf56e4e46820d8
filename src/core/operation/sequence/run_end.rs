//! Finds out how a server's run with a lazy redo log has ended, and records that (`replicated::lazy_redo`).

use super::{ActionResult, NextAction, STEP_TIMEOUT_MS, Sequence, SequenceContext};
use crate::{
    replicated::{Change, State},
    step::{Action, Finding, Step},
    structure::Cluster,
};

pub struct RunEnd {
    step: Step,
    /// The start time of the run in question.
    started_at_s: u64,
    phase: Phase,
}

/// The action that was requested last.
enum Phase {
    Start,
    Searched,
    Recorded,
}

/// Returns the sequence that carries out `step`, if that is the search for a crash.
pub fn of(state: &State, step: &Step) -> Option<RunEnd> {
    let started_at_s = state.replica_record(&step.target.server).lazy_redo_in?;
    matches!(step.action, Action::FindCrash { .. }).then(|| RunEnd {
        step: step.clone(),
        started_at_s,
        phase: Phase::Start,
    })
}

impl Sequence for RunEnd {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let Step { target, action, .. } = &self.step;
        Ok(match std::mem::replace(&mut self.phase, Phase::Recorded) {
            Phase::Start => {
                self.phase = Phase::Searched;
                NextAction::run(target, action.clone(), STEP_TIMEOUT_MS)
            }
            Phase::Searched => {
                let Cluster { id, .. } =
                    context.state.cluster_of(&target.server).ok_or("the server is no longer a member")?;
                let record = Change::RecordRunEnd {
                    cluster: id.clone(),
                    server: target.server.clone(),
                    started_at_s: self.started_at_s,
                    has_crashed: matches!(last?.finding, Some(Finding::PossibleCrash(_))),
                };
                NextAction::Commit(record)
            }
            Phase::Recorded => last.map(|_| NextAction::Done(String::new()))?,
        })
    }
}
