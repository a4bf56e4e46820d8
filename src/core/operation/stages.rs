//! The life of an operation: which jobs come next, by its record alone, so that whoever leads next goes on with it.

use crate::{
    core::{
        replicated::{Course, Deed, Job, Operation, State},
        structure::MemberState,
    },
    model::server::ServerId,
};

/// What an operation needs next.
#[derive(Debug, Clone, PartialEq)]
pub enum Next {
    /// These jobs, side by side.
    Do(Vec<Job>),
    /// These stages, one after the other, the jobs of each side by side: they take back what may have been begun.
    TakeBack(Vec<Vec<Job>>),
    /// Its end, on record.
    Finish,
    /// Nothing.
    Over,
}

/// What that is. While a recovery of the cluster runs: nothing.
pub fn next(state: &State, operation: &Operation) -> Next {
    let cluster = state.clusters.get(&operation.cluster).filter(|cluster| cluster.slot.is_none());
    if cluster.is_none() {
        return Next::Over;
    }
    match &operation.course {
        Course::Running => match operation.stages.get(operation.stage) {
            Some(jobs) => Next::Do(jobs.clone()),
            None => Next::Finish,
        },
        Course::Undoing { .. } => {
            let back = |job: &Job| homeward(state, operation, job);
            Next::TakeBack(operation.begun().map(|jobs| jobs.iter().filter_map(back).collect()).collect())
        }
        _ => Next::Over,
    }
}

/// The job that takes another one back. Where a server's former source was replaced, or is aside, it goes below the primary;
/// nothing where it became the primary itself.
fn homeward(state: &State, operation: &Operation, job: &Job) -> Option<Job> {
    let cluster = state.clusters.get(&operation.cluster)?;
    let primary = cluster.primary.as_ref()?;
    let mut back = job.undone_by()?;
    let Deed::Follow { to, .. } = &mut back.deed else { return Some(back) };
    let serves = |server: &ServerId| {
        let member = cluster.members.get(server);
        member.is_some_and(|member| member.state == MemberState::Normal) && state.order_of(server).is_none()
    };
    let mut since = state.recoveries.range(operation.id..).map(|(_, recovery)| recovery);
    if !serves(to) || since.any(|recovery| recovery.old_primary.server == *to) {
        *to = primary.clone();
    }
    let is_free = job.server != *primary && job.server != *to && state.order_of(&job.server).is_none();
    is_free.then_some(back)
}
