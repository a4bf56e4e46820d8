//! Converts operations to protobuf messages.

use super::{Addresses, alias_of};
use quorate_core::replicated::{Job, JobKind, Operation, OperationStatus, State, command::StartOperation};
use quorate_proto::v1::{self as pb, operation as parts};

pub fn operation(state: &State, operation: &Operation, now_ms: u64) -> pb::Operation {
    let addresses = Addresses::from_cluster(state.clusters.get(&operation.cluster));
    let left = match &operation.status {
        OperationStatus::Unfinished { left, .. } => left.as_slice(),
        _ => &[],
    };
    pb::Operation {
        id: operation.id,
        cluster: operation.cluster.0.clone(),
        alias: alias_of(state, &operation.cluster),
        wish: operation.description.clone(),
        state: operation.status.name().to_owned(),
        why: operation.status.why().to_owned(),
        jobs: jobs(&operation.stages, operation.stage, &addresses),
        steps: operation
            .steps
            .iter()
            .map(|step| parts::JobEnd {
                server: step.server.clone(),
                outcome: step.outcome.clone(),
                node: step.node,
                took_ms: step.took_ms,
            })
            .collect(),
        left: left
            .iter()
            .map(|(server, why)| parts::Left { server: addresses.name(server), why: why.clone() })
            .collect(),
        requested_by: operation.by.clone(),
        started_unix_ms: operation.started_wall_ms,
        took_ms: operation.ended_ms.unwrap_or(now_ms).saturating_sub(operation.started_ms),
        owner_node: operation.owner.0,
        // Only plans have notes.
        notes: Vec::new(),
        agreed: operation
            .agreed
            .iter()
            .map(|agreed| parts::Agreement {
                code: agreed.code.to_string(),
                server: addresses.name(&agreed.subject),
                nodes: agreed.nodes.iter().copied().collect(),
            })
            .collect(),
    }
}

/// Converts an operation that has been planned but not started.
pub fn planned(state: &State, start: &StartOperation) -> pb::Operation {
    let addresses = Addresses::from_cluster(state.clusters.get(&start.cluster));
    pb::Operation {
        cluster: start.cluster.0.clone(),
        alias: alias_of(state, &start.cluster),
        wish: start.description.clone(),
        state: if start.stages.is_empty() { "done" } else { "planned" }.to_owned(),
        jobs: jobs(&start.stages, 0, &addresses),
        ..Default::default()
    }
}

fn jobs(stages: &[Vec<Job>], done: usize, addresses: &Addresses) -> Vec<parts::Job> {
    let numbered =
        stages.iter().enumerate().flat_map(|(stage, jobs)| jobs.iter().map(move |job| (stage, job)));
    numbered.map(|(stage, job)| convert_job(stage, job, done, addresses)).collect()
}

fn convert_job(stage: usize, job: &Job, done: usize, addresses: &Addresses) -> parts::Job {
    let base = parts::Job {
        stage: stage as u32 + 1,
        server: addresses.name(&job.server),
        done: stage < done,
        ..Default::default()
    };
    match &job.kind {
        JobKind::Follow { from, to, .. } => {
            let to = addresses.name(to);
            let from = from.as_ref().map(|from| addresses.name(from)).unwrap_or_default();
            let undone_by = match from.as_str() {
                "" => "detach it again".to_owned(),
                from => format!("replicate from {from} again"),
            };
            parts::Job { text: format!("replicate from {to}"), undone_by, from, to, ..base }
        }
        JobKind::Leave { from, .. } => {
            let from = addresses.name(from);
            let undone_by = format!("replicate from {from} again");
            parts::Job {
                text: "apply its relay log, then detach it from its source".into(),
                undone_by,
                from,
                ..base
            }
        }
        JobKind::Tend { command, back } => {
            let undone_by = back.as_ref().map(ToString::to_string).unwrap_or_default();
            parts::Job { text: command.to_string(), undone_by, ..base }
        }
    }
}
