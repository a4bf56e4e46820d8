//! Reconnects a replica that has missed the restart of its source. The replica would do that itself after
//! `replica_net_timeout`, and keeps its source, so no majority is needed.

use std::sync::Arc;

use super::{
    context::Context,
    intent::{AfterStep, Task},
    primary::restarted_read_only,
    rules::Finding,
};
use crate::{
    analysis::receiver,
    operation::{authorization::Authorization, sequence::canary::RESTART_TIMEOUT_MS},
    plan::{
        applied::has_nothing_to_lose,
        guard::{self, Chosen, Use},
    },
    step::{Step, added::AddedAction},
    structure::Member,
};
use quorate_model::facts::ServerFacts;

/// Finds such replicas.
pub(super) fn find(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let source = cx.cluster.source_of(channel)?;
        let is_dead = receiver::has_dead_connection(
            cx.observation(&member.server)?,
            channel,
            cx.observation(&source.server)?,
        );
        (is_dead && has_nothing_to_lose(channel) && may_attach(cx, (member, facts), source)).then(|| {
            let task = Task::Run {
                warrant: Authorization::Replica(cx.cluster.id.clone(), member.server.clone()),
                step: Step::new(
                    member.target(),
                    AddedAction::Reconnect { channel: channel.name.clone(), only_start: false }.into(),
                ),
                timeout_ms: RESTART_TIMEOUT_MS,
                then: AfterStep::Refresh,
            };
            Finding::new(task).about(&member.address)
        })
    };
    cx.members().filter_map(finding).collect()
}

/// Returns whether the replica may receive from `source` now. A restarted primary without GTIDs stays read-only until its
/// replicas have reconnected.
fn may_attach(cx: &Context<'_>, (member, facts): (&Member, &ServerFacts), source: &Member) -> bool {
    let (server, attach) = (&member.server, Use::Attach { source: &source.server });
    let has_what_it_sent = |source: &Arc<ServerFacts>| {
        facts.channels.iter().all(|channel| !channel.by_gtid || source.executed.contains(&channel.received))
    };
    cx.primary().is_some_and(|(primary, facts)| {
        primary.server != *server && (facts.writable() || restarted_read_only(cx))
    }) && cx.fresh.get(&source.server).is_some_and(has_what_it_sent)
        && guard::in_service(source).is_ok()
        && guard::may(cx.state, cx.cluster, (member, Some(facts)), attach, Chosen::Automatically).is_ok()
        && !cx.state.downtimes.contains_key(server)
        && !cx.view.moving.contains(server)
        && cx.state.rejoin_task_of(server).is_none()
}
