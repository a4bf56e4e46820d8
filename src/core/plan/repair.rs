//! Plans automatic repairs of a running primary: too few or too many ackers, or an unexpected `read_only`.
//! Plans nothing if the decision is better left to an operator.

use super::{
    ackers::Occasion,
    arrange::{ClusterTopology, acks::enough},
    opening,
    watermarks::Watermarks,
};
use crate::{
    analysis::{Code, repairable},
    replicated::{Job, JobKind, Operation, State},
    step::ServerCommand,
    structure::Member,
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// Returns the jobs that repair the problem, which run in parallel, and a description of the repair.
pub fn plan(state: &State, topology: &ClusterTopology<'_>, code: Code) -> Option<(Vec<Job>, String)> {
    let (primary, facts) = topology.cluster.primary_member().zip(topology.primary())?;
    let name = &primary.address;
    let (jobs, description) = match code {
        Code::LockedSemiSyncPrimary | Code::PrimaryWithTooFewAckers => {
            let description =
                format!("commits on {name} lack acknowledgements: enable semi-sync on more replicas");
            (more_ackers(state, topology, facts, code == Code::LockedSemiSyncPrimary), description)
        }
        Code::PrimaryWithTooManyAckers => {
            let description = format!(
                "{name} has more semi-sync replicas than its commits wait for: disable semi-sync on \
                 the surplus"
            );
            (fewer_ackers(state, topology, facts), description)
        }
        Code::ReadOnlyPrimary => {
            let description =
                format!("{name} is read-only although no operator requested that: make it writable");
            (make_writable(state, topology, primary, facts), description)
        }
        _ => return None,
    };
    (!jobs.is_empty()).then_some((jobs, description))
}

/// Returns the jobs that switch on as many replicas as are missing. The primary keeps counting a frozen
/// acker, so the replicas' own facts are counted as well. An acker that is cut off from the primary looks connected on
/// both sides, and only `commits_hang` shows that one is missing.
fn more_ackers(
    state: &State,
    topology: &ClusterTopology<'_>,
    facts: &ServerFacts,
    commits_hang: bool,
) -> Vec<Job> {
    let semi = &facts.semi_sync;
    let (Some(acks), Some(clients)) = (semi.source_wait_for, semi.source_clients) else { return Vec::new() };
    let view = enough::view(state, topology);
    let missing = (acks as usize).saturating_sub(view.ackers().count().min(clients as usize));
    let missing = missing.max(usize::from(commits_hang && semi.source_waiting > Some(0)));
    view.choose(Occasion::CommitsWait { missing }).enable.iter().map(|replica| replica.job(true)).collect()
}

/// Returns the jobs that switch the least preferred ackers off.
fn fewer_ackers(state: &State, topology: &ClusterTopology<'_>, facts: &ServerFacts) -> Vec<Job> {
    // An operation that has just switched an acker on may be about to take another away.
    let Some(acks) = facts.semi_sync.source_wait_for.filter(|_| topology.in_work.is_empty()) else {
        return Vec::new();
    };
    let choice = enough::view(state, topology).choose(Occasion::Surplus { acks: acks as usize });
    choice.disable.iter().map(|replica| replica.job(false)).collect()
}

/// Returns the job that makes the primary writable. Nothing shows why it is read-only, so every member must
/// be read.
fn make_writable(
    state: &State,
    topology: &ClusterTopology<'_>,
    primary: &Member,
    facts: &ServerFacts,
) -> Vec<Job> {
    let others = || topology.cluster.members.keys().filter(|server| **server != primary.server);
    let read = |server: &ServerId| topology.entry(server).ok()?.facts;
    let is_allowed = repairable::makes_primary_writable(state.policy_of(&topology.cluster.id))
        && state.rejoin_task_of(&primary.server).is_none()
        && !was_made_read_only_by_operator(state, primary)
        && others().all(|server| read(server).is_some())
        && opening::check(state, topology.cluster, (primary, facts), read, &Watermarks::new()).is_ok()
        && opening::returned::check_ackers(topology.cluster, (primary, facts), read).is_ok();
    let command = ServerCommand::ReadOnly { on: false };
    let job = Job { server: primary.server.clone(), kind: JobKind::Tend { command, back: None } };
    if is_allowed { vec![job] } else { Vec::new() }
}

/// Returns whether the last `quorate read-only` command for the primary was `on`.
fn was_made_read_only_by_operator(state: &State, primary: &Member) -> bool {
    let switched = |operation: &Operation| {
        operation.stages.iter().flatten().find_map(|job| match &job.kind {
            JobKind::Tend { command: ServerCommand::ReadOnly { on }, .. } if job.server == primary.server => {
                Some(*on)
            }
            _ => None,
        })
    };
    state.operations.values().rev().find_map(switched) == Some(true)
}
