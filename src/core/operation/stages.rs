//! Derives an operation's next jobs from its replicated record alone, so that a new leader can continue it.

use super::sequence::job::target;
use crate::replicated::{Job, JobKind, Operation, OperationStatus, State};
use quorate_model::server::ServerId;

/// The next piece of work for an operation.
#[derive(Debug, Clone, PartialEq)]
pub enum NextWork {
    /// Run these jobs in parallel.
    Do(Vec<Job>),
    /// Roll back by running these stages in order, with the jobs of each stage in parallel.
    TakeBack(Vec<Vec<Job>>),
    /// Record the end of the operation.
    Finish,
    /// Nothing to do: the operation has ended, or a recovery is running.
    Over,
}

/// Returns the operation's next piece of work. There is none while a recovery of the cluster runs.
pub fn next(state: &State, operation: &Operation) -> NextWork {
    let cluster = state.clusters.get(&operation.cluster).filter(|cluster| cluster.active_recovery.is_none());
    if cluster.is_none() {
        return NextWork::Over;
    }
    match &operation.status {
        OperationStatus::Running => match operation.stages.get(operation.stage) {
            Some(jobs) => NextWork::Do(jobs.clone()),
            None => NextWork::Finish,
        },
        OperationStatus::Undoing { .. } => {
            let reverse = |job: &Job| rollback_job(state, operation, job);
            NextWork::TakeBack(
                operation.started_stages().map(|jobs| jobs.iter().filter_map(reverse).collect()).collect(),
            )
        }
        _ => NextWork::Over,
    }
}

/// Returns the servers on which an aborted operation has finished a job that no rollback takes back, each with a message.
pub fn kept_changes(state: &State, operation: &Operation) -> Vec<(ServerId, String)> {
    let kept = |job: &Job| {
        let (command, address) =
            (job.irreversible_command()?, target(state, &job.server)?.address.to_string());
        let is_done = operation.steps.iter().filter(|step| step.server == address).all(|step| step.is_done())
            && operation.steps.iter().any(|step| step.server == address);
        is_done.then(|| (job.server.clone(), format!("\"{command}\" is done, and cannot be undone")))
    };
    operation.started_stages().flatten().filter_map(kept).collect()
}

/// Returns the job that reverses `job`. If the server's former source was replaced or is out of service, the
/// server goes below the primary instead. Returns `None` if the server has itself become the primary or has a
/// pending fence or rejoin task.
fn rollback_job(state: &State, operation: &Operation, job: &Job) -> Option<Job> {
    let cluster = state.clusters.get(&operation.cluster)?;
    let primary = cluster.primary.as_ref()?;
    let mut reverse = job.rollback_job()?;
    let JobKind::Follow { to, .. } = &mut reverse.kind else { return Some(reverse) };
    let in_service = |server: &ServerId| {
        let member = cluster.members.get(server);
        member.is_some_and(|member| member.is_in_service()) && state.rejoin_task_of(server).is_none()
    };
    let mut later_recoveries = state.recoveries.range(operation.id..).map(|(_, recovery)| recovery);
    if !in_service(to) || later_recoveries.any(|recovery| recovery.old_primary.server == *to) {
        *to = primary.clone();
    }
    let can_move = job.server != *primary && job.server != *to && state.rejoin_task_of(&job.server).is_none();
    can_move.then_some(reverse)
}
