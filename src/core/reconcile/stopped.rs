//! Records which replication threads operators have stopped by hand, so that they stay stopped after the downtime
//! has ended, and notices when they run again (`core::plan::manual`).

use super::{context::Context, intent::Task, rules::Finding};
use crate::{
    analysis::replica_evidence::is_source_unavailable,
    replicated::Change,
    structure::{Member, desired::StoppedThreads},
};
use quorate_model::facts::{Channel, Receiver, ServerFacts};

pub(super) fn record(cx: &Context<'_>) -> Vec<Finding> {
    let is_idle = cx.view.moving.is_empty();
    let Some(before) = cx.desired().filter(|_| is_idle) else { return Vec::new() };
    let mut stopped = before.stopped.clone();
    // A probe from the very millisecond of the last operation may have come before it.
    let is_later = |member: &Member| {
        cx.observation(&member.server).is_some_and(|seen| seen.asked_ms != Some(cx.view.changed_ms))
    };
    for (member, facts) in cx.members().filter(|(member, _)| is_later(member)) {
        match on_purpose(cx, member, facts) {
            threads if threads.applier || threads.receiver => stopped.insert(member.server.clone(), threads),
            _ => stopped.remove(&member.server),
        };
    }
    if stopped == before.stopped {
        return Vec::new();
    }
    let mut after = Box::new(before.clone());
    after.stopped.clone_from(&stopped);
    let (cluster, before) = (cx.cluster.id.clone(), Box::new(before.clone()));
    let change = Change::SetDesired { cluster, before, after, why: String::new() };
    vec![Finding::new(Task::Propose(change)).version(stopped)]
}

/// Returns whether a receiver has used up its attempts to connect, or was stopped between two of them. Only the text of
/// the error differs.
pub(super) fn ended_while_reconnecting(channel: &Channel) -> bool {
    channel.receiver == Receiver::Stopped
        && channel.receiver_error.as_ref().is_some_and(|(number, _)| is_source_unavailable(*number))
}

/// Returns the member's threads that are stopped, and were either recorded so or stopped during a downtime.
fn on_purpose(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> StoppedThreads {
    let server = &member.server;
    if cx.is_primary(server) || !member.is_in_service() {
        return StoppedThreads::default();
    }
    let (now, recorded) = (StoppedThreads::observed(facts), cx.cluster.desired.stopped.get(server));
    let recorded = recorded.copied().unwrap_or_default();
    let is_by_hand = cx.state.downtimes.contains_key(server)
        && cx.state.rejoin_task_of(server).is_none()
        && !cx.state.is_stopped_by_restart(&member.server, facts);
    let is_canary = cx.cluster.canary.as_ref().is_some_and(|c| !c.settled && c.target.server == *server);
    let may_be_ours = || {
        is_canary
            || cx.primary().is_none()
            || cx.state.left_behind_by(&cx.cluster.id, cx.cluster.epoch, server).is_some()
            || cx.state.stopped_by_failed_failover(cx.cluster, (server, facts)).is_some()
    };
    // A thread that had failed or was reconnecting before the operator's stop keeps its error.
    let applier_stays = recorded.applier && facts.channels.iter().any(|channel| !channel.applier_running);
    let receiver_stays =
        recorded.receiver && (now.receiver || facts.channels.iter().any(ended_while_reconnecting));
    StoppedThreads {
        applier: applier_stays || now.applier && (recorded.applier || is_by_hand),
        receiver: receiver_stays || now.receiver && is_by_hand && !may_be_ours(),
    }
}
