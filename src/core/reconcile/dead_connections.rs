//! Reconnects a replica whose connection is half-open, or that has used up its attempts to connect. The replica keeps
//! its source, so this needs no agreement of the other nodes.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    context::Context,
    intent::{AfterStep, Response, Task},
    primary::restarted_read_only,
    repairs::stays_primary,
    rules::Finding,
    stopped::ended_while_reconnecting,
};
use crate::{
    analysis::receiver,
    operation::{authorization::Authorization, sequence::canary::RESTART_TIMEOUT_MS},
    plan::{
        applied::has_nothing_to_lose,
        durability::has_replica_side,
        guard::{self, Chosen, Use},
        placement::was_moved,
        succession::commits_hang,
    },
    step::{Step, added::AddedAction},
    structure::Member,
};
use quorate_model::facts::{Channel, ServerFacts};

/// A replica that receives nothing, and whose IO thread may safely be restarted.
struct Silent<'a> {
    member: &'a Member,
    channel: &'a Channel,
    source: &'a Member,
    /// Whether the probes suffice to show that the connection is dead.
    is_known_dead: bool,
}

impl Silent<'_> {
    /// Returns whether a reading of the source shows that it does not serve this replica.
    fn is_unlisted(&self, source: &ServerFacts) -> bool {
        let id = self.member.identity.server_id;
        self.source.identity.matches(&source.identity)
            && source.replicas.as_ref().is_some_and(|listed| listed.iter().all(|it| it.server_id != id))
    }

    fn reconnect(&self, cx: &Context<'_>) -> Task {
        let action = AddedAction::Reconnect { channel: self.channel.name.clone(), only_start: false };
        Task::Run {
            warrant: Authorization::Replica(cx.cluster.id.clone(), self.member.server.clone()),
            step: Step::new(self.member.target(), action.into()),
            timeout_ms: RESTART_TIMEOUT_MS,
            then: AfterStep::Refresh,
        }
    }
}

fn silent_replicas<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = Silent<'a>> {
    cx.members().filter_map(move |(member, facts)| {
        let [channel] = &facts.channels[..] else { return None };
        let seen = cx.observation(&member.server).filter(|seen| receiver::is_stalled(seen, channel))?;
        let source = cx.cluster.source_of(channel)?;
        let has_missed_restart = receiver::has_missed_restart(seen, cx.observation(&source.server)?);
        // Waiting commits hold the binlog's lock, so the reading that lists the replicas would hang.
        let is_missing_acker = has_replica_side(facts)
            && cx.is_primary(&source.server)
            && commits_hang(cx.cluster, cx.fresh.get(&source.server)?);
        let is_safe = has_nothing_to_lose(channel) && may_attach(cx, (member, facts), source);
        is_safe.then_some(Silent {
            member,
            channel,
            source,
            is_known_dead: has_missed_restart || is_missing_acker,
        })
    })
}

/// Finds the sources of silent replicas, whose lists of replicas are then probed.
pub(super) fn suspect(cx: &Context<'_>) -> Vec<Finding> {
    let in_doubt = silent_replicas(cx).filter(|silent| !silent.is_known_dead);
    let sources: BTreeSet<_> = in_doubt.map(|silent| &silent.source.server).collect();
    sources
        .into_iter()
        .map(|source| Finding::new(Task::Refresh(vec![source.clone()])).about(source))
        .collect()
}

/// Finds the replicas whose connection is dead. A probed list may be older than the connection, so it is read again.
pub(super) fn find(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |silent: Silent<'_>| {
        let task = if silent.is_known_dead {
            silent.reconnect(cx)
        } else if silent.is_unlisted(cx.fresh.get(&silent.source.server)?) {
            Task::Read(vec![vec![silent.source.address.clone()]])
        } else {
            return None;
        };
        Some(Finding::new(task).about(&silent.member.address))
    };
    silent_replicas(cx).filter_map(finding).collect()
}

/// Reconnects a replica that is still silent, if the new reading of its source does not list it either.
pub(super) fn confirm(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let silent = silent_replicas(cx).find(|silent| silent.member.address.to_string() == subject)?;
    let source = response.facts_at(&silent.source.address)?.as_ref().ok()?;
    silent.is_unlisted(source).then(|| silent.reconnect(cx))
}

/// Finds receivers that have stopped trying to reach a source which is back.
pub(super) fn out_of_retries(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let channel = facts.channels.first().filter(|it| facts.channels.len() == 1 && has_given_up(it))?;
        let (server, source) = (&member.server, cluster.source_of(channel)?);
        let is_left_behind = !cx.is_primary(&source.server)
            && state
                .left_behind_by(&cluster.id, cluster.epoch, server)
                .is_some_and(|id| !was_moved(state, server, id));
        // A restart of the replica can empty its set of received GTIDs.
        let from_source = facts.executed.written_by(&source.identity);
        let is_due = !is_left_behind
            && cx.fresh.get(&source.server)?.executed.contains(&from_source)
            && may_attach(cx, (member, facts), source)
            && has_no_rival(cx, cx.primary()?);
        let start = AddedAction::Reconnect { channel: channel.name.clone(), only_start: true };
        let finding = Finding::new(cx.run(member, start.into(), AfterStep::Refresh));
        is_due.then(|| finding.about(&member.address).version(cx.reachability_version()))
    };
    cx.members().filter_map(finding).collect()
}

/// Returns whether the receiver has ended while it reconnected, and the applier shows no sign of an operator.
fn has_given_up(channel: &Channel) -> bool {
    ended_while_reconnecting(channel) && channel.applier_running && !channel.has_until_condition
}

/// Returns whether the primary may get back receivers that a failover, or an operator who promotes by hand, may have
/// stopped. A writable server that still has a source was not promoted.
fn has_no_rival(cx: &Context<'_>, primary: (&Member, &ServerFacts)) -> bool {
    let looks_promoted = |(member, facts): (&Member, &ServerFacts)| {
        !cx.is_primary(&member.server) && facts.writable() && facts.channels.is_empty()
    };
    stays_primary(cx, primary)
        || primary.1.writable()
            && cx.state.failed_promotions(cx.cluster).next().is_none()
            && !cx.members().any(looks_promoted)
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
        && cx.cluster.witness.as_ref().is_none_or(|canary| canary.settled || canary.target.server != *server)
        && cx.state.rejoin_task_of(server).is_none()
}
