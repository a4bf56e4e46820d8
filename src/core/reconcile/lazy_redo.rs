//! Settles the doubt about servers that have restarted after a run with a lazy redo log (`replicated::lazy_redo`).

use super::{
    context::Context,
    intent::{AfterStep, Response, Task},
    replica_records,
    rules::Finding,
};
use crate::{
    operation::authorization::Authorization,
    replicated::{Change, lazy_redo::TableDoubt, returns::ReplicaRecord},
    step::{Action, Step, position::binlog_number},
    structure::Member,
};
use quorate_model::facts::ServerFacts;

const TIMEOUT_MS: u64 = 10_000;

/// Finds the members whose restart has not been examined, and a crashed one that is in service as a replica.
pub(super) fn restarted(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let (cluster, server) = (cx.cluster.id.clone(), member.server.clone());
        let record = cx.state.replica_record(&server);
        let started_at_s = record.lazy_redo_in.filter(|_| cx.state.reseed_holding(&server).is_none())?;
        let is_replica = member.is_in_service() && !cx.is_primary(&server);
        let task = match cx.state.table_doubt(&server, Some(facts))? {
            TableDoubt::Unchecked => Task::Run {
                warrant: match cx.is_primary(&server) {
                    true => Authorization::Primary(cluster, server),
                    false => Authorization::Replica(cluster, server),
                },
                step: Step::new(
                    member.target(),
                    Action::FindCrash { from_binlog: record.lazy_binlog, was_replica: is_replica },
                ),
                timeout_ms: TIMEOUT_MS,
                then: AfterStep::Nothing,
            },
            TableDoubt::Crashed if is_replica && cx.state.rejoin_task_of(&server).is_none() => {
                Task::Propose(Change::RecordRunEnd { cluster, server, started_at_s, has_crashed: true })
            }
            TableDoubt::Crashed => return None,
        };
        Some(Finding::new(task).about(&member.address).version(started_at_s))
    };
    cx.members().filter_map(finding).collect()
}

/// Returns whether a member is in a run with a lazy redo log, of which no binlog is on record.
fn lacks_binlog(cx: &Context<'_>, (member, facts): &(&Member, &ServerFacts)) -> bool {
    let record = cx.state.replica_record(&member.server);
    facts.log_bin
        && record.lazy_redo_in.is_some()
        && record.lazy_binlog.is_none()
        && cx.state.table_doubt(&member.server, Some(facts)).is_none()
}

/// Finds the members for which a search would not know where to begin.
pub(super) fn unknown_binlog(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, _): (&Member, _)| {
        let list = Task::ListBinlogs(member.address.clone());
        Finding::new(list)
            .about(&member.address)
            .version(cx.state.replica_record(&member.server).lazy_redo_in)
    };
    cx.members().filter(|it| lacks_binlog(cx, it)).map(finding).collect()
}

/// Records the newest binlog in the listing.
pub(super) fn record_binlog(cx: &Context<'_>, subject: &str, listing: Response) -> Option<Task> {
    let (member, _) = cx.members().find(|it| it.0.address.to_string() == subject && lacks_binlog(cx, it))?;
    let lazy_binlog = Some(binlog_number(&listing.binlogs()?.last()?.0)?);
    let record = ReplicaRecord { lazy_binlog, ..cx.state.replica_record(&member.server) };
    Some(replica_records::propose(cx, [(member.server.clone(), record)].into()).task)
}
