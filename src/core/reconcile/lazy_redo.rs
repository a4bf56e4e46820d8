//! Settles the doubt about servers that have restarted after a run with a lazy redo log (`replicated::lazy_redo`).

use super::{
    context::Context,
    intent::{AfterStep, Task},
    rules::Finding,
};
use crate::{
    operation::authorization::Authorization,
    replicated::{extension::AddedChange, lazy_redo::TableDoubt},
    step::{Step, added::AddedAction},
    structure::{Member, MemberState},
};
use quorate_model::facts::ServerFacts;

const TIMEOUT_MS: u64 = 10_000;

/// Finds the members whose restart has not been examined, and a crashed one that is in service as a replica.
pub(super) fn restarted(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let (cluster, server) = (cx.cluster.id.clone(), member.server.clone());
        let started_at_s = cx.state.replica_record(&server).lazy_redo_in?;
        let is_replica = member.state == MemberState::Normal && !cx.is_primary(&server);
        let task = match cx.state.table_doubt(&server, Some(facts))? {
            TableDoubt::Unchecked => Task::Run {
                warrant: match cx.is_primary(&server) {
                    true => Authorization::Primary(cluster, server),
                    false => Authorization::Replica(cluster, server),
                },
                step: Step::new(member.target(), AddedAction::FindCrash { was_replica: is_replica }.into()),
                timeout_ms: TIMEOUT_MS,
                then: AfterStep::Nothing,
            },
            TableDoubt::Crashed if is_replica && cx.state.rejoin_task_of(&server).is_none() => Task::Propose(
                AddedChange::RecordRunEnd { cluster, server, started_at_s, has_crashed: true }.into(),
            ),
            TableDoubt::Crashed => return None,
        };
        Some(Finding::new(task).about(&member.address).version(started_at_s))
    };
    cx.members().filter_map(finding).collect()
}
