//! Routine work on the servers, other than repairs.

use super::{
    context::{Context, job},
    intent::{AfterStep, Response, Task},
    rules::Finding,
};
use crate::{
    operation::authorization::Authorization,
    plan::{applied, channels::Channels, events, write_probe},
    replicated::{Change, Ending},
    step::{Action, ServerCommand, Step},
    structure::{
        Member, MemberState,
        ownership::{self, Ownership},
    },
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    ownership::OwnershipMarker,
};

/// Finds members on which earlier leaders may still have sessions. Before a step changes an IO thread, those
/// sessions must have been confirmed gone, once per term. Doing that now keeps it off the failover path.
///
/// It is done again when the primary returns after a failed recovery, whose fence may still be on its way.
pub(super) fn stale_sessions(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |member: &Member| {
        let authorization = Authorization::Member(cx.cluster.id.clone(), member.server.clone());
        let step = Step::new(member.target(), Action::KillPredecessors);
        let failed = cx.state.failed_promotions(cx.cluster).next_back().map(|(failed, _)| failed.id);
        let is_back = cx.is_primary(&member.server) && cx.primary().is_some();
        Finding::new(Task::Run { warrant: authorization, step, timeout_ms: 1_000, then: AfterStep::Nothing })
            .about(&member.server)
            .version(failed.filter(|_| is_back))
    };
    cx.cluster
        .members
        .values()
        .filter(|member| cx.state.rejoin_task_of(&member.server).is_none())
        .map(finding)
        .collect()
}

/// Finds that the scheduled events have not followed the last change of the primary yet, or that the primary's
/// scheduler has died. The recovery's record gets the outcome of a move.
pub(super) fn events(cx: &Context<'_>) -> Vec<Finding> {
    // The events would write.
    if cx.cluster.is_read_only_by_request() {
        return Vec::new();
    }
    let finding =
        events::to_move(cx.state, cx.cluster, |server| cx.observation(server)).and_then(|planned| {
            let recovery = planned.recovery;
            let task = match &planned.read_first {
                Some(old_primary) => Task::Read(vec![vec![old_primary.address.clone()]]),
                None => enable_events(cx, planned)?,
            };
            Some(Finding::new(task).version(recovery))
        });
    finding.or_else(|| dead_scheduler(cx)).into_iter().collect()
}

/// Finds a primary whose scheduler died while it was read-only. Without events, the step only restarts the scheduler.
fn dead_scheduler(cx: &Context<'_>) -> Option<Finding> {
    let (primary, facts) = cx.primary().filter(|_| cx.may_complete_restarts())?;
    let is_dead = facts.writable() && facts.routine.as_ref()?.has_dead_scheduler;
    is_dead.then(|| {
        Finding::new(cx.run(primary, Action::EnableEvents { events: Vec::new() }, AfterStep::Refresh))
    })
}

/// Continues after a switchover with the events as the old primary has them now.
pub(super) fn events_of_old_primary(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    let mut planned = events::to_move(cx.state, cx.cluster, |server| cx.observation(server))?;
    if let Some(Ok(facts)) =
        planned.read_first.as_ref().and_then(|old_primary| response.facts_at(&old_primary.address))
    {
        planned.use_final_reading(facts);
    }
    enable_events(cx, planned)
}

fn enable_events(
    cx: &Context<'_>,
    events::EventMove { recovery, events, .. }: events::EventMove,
) -> Option<Task> {
    let step = Step::new(cx.cluster.primary_member()?.target(), Action::EnableEvents { events });
    Some(Task::Run {
        warrant: Authorization::Promoted(recovery),
        step,
        timeout_ms: 10_000,
        then: AfterStep::RecordIn(recovery),
    })
}

/// Finds a primary that still has a channel from its time as a replica: it was promoted by hand, or a backup's lock
/// or a missing grant kept its promotion from removing it. After a restart it would replicate from there again.
pub(super) fn leftover_channel(cx: &Context<'_>) -> Vec<Finding> {
    let cluster = cx.cluster;
    // A co-primary pair needs a channel on the primary, and an operation may be setting one up.
    let is_promoted =
        |(primary, _): &(&Member, _)| cluster.epoch > 1 && !cx.view.moving.contains(&primary.server);
    let Some((primary, facts)) = cx.primary().filter(is_promoted) else { return Vec::new() };
    if facts.channels.is_empty() {
        return Vec::new();
    }
    let promotion =
        cx.state.recoveries_of(&cluster.id).rev().find(|recovery| {
            recovery.ending == Some(Ending::Succeeded) && recovery.epoch + 1 == cluster.epoch
        });
    let is_paired = cluster.desired.partner_of(&primary.server).is_some();
    // The candidate may have replicated from another replica last. A co-primary's channel is no leftover.
    let is_left_by_promotion = |channel: &Channel| {
        promotion.and_then(|p| Some((&p.old_primary, p.decision.as_ref()?))).is_some_and(|(old, decision)| {
            let siblings = decision.siblings.iter().map(|sibling| &sibling.target).filter(|_| !is_paired);
            channel.name.eq_ignore_ascii_case(&decision.channel)
                && channel.receiver == Receiver::Stopped
                && siblings.chain([old]).any(|source| channel.is_from(&source.identity, &source.address))
        })
    };
    // A `server_id` alone proves nothing, because a source in another topology may have the same one.
    let has_source_out_of_service = |channel: &Channel| {
        cluster.source_of(channel).is_some_and(|source| {
            (channel.source == source.address || channel.source_uuid.is_some())
                && matches!(source.state, MemberState::Replaced | MemberState::Quarantined { .. })
        })
    };
    let declared = promotion.filter(|promotion| promotion.is_declared()).and_then(|it| it.decision.as_ref());
    let is_left_by_operator = |channel: &Channel| {
        declared.is_some()
            && !is_paired
            && channel.receiver == Receiver::Stopped
            && cluster.source_of(channel).is_some_and(|source| channel.source == source.address)
    };
    let is_leftover = |channel: &&Channel| {
        applied::is_closed(channel)
            || is_left_by_promotion(channel)
            || is_left_by_operator(channel)
            || has_source_out_of_service(channel)
    };
    let finding = |leftover: &Channel| {
        let unapplied = facts.executed.lost_since(&leftover.received);
        if !unapplied.is_empty() && declared.is_some_and(|decision| decision.lost.contains(&unapplied)) {
            let remove = job(&primary.server, ServerCommand::Unpair { channel: leftover.name.clone() });
            let why = format!(
                "remove the old channel of {}, whose relay log an operator has given up",
                primary.address
            );
            return Finding::new(cx.repair_with(vec![remove], why, Vec::new())).version(cluster.epoch);
        }
        // The step refuses to delete relay log that is not applied.
        let detach = Action::Detach { channel: leftover.name.clone(), until: GtidSet::empty(cluster.flavor) };
        let task = Task::Run {
            warrant: promotion.map_or_else(
                || Authorization::Primary(cluster.id.clone(), primary.server.clone()),
                |promotion| Authorization::Promoted(promotion.id),
            ),
            step: Step::new(primary.target(), detach),
            // Telling an applier to give up an incomplete transaction takes 4 s.
            timeout_ms: 4_600,
            then: AfterStep::Nothing,
        };
        Finding::new(task).version(cluster.epoch)
    };
    facts.channels.iter().find(is_leftover).map(finding).into_iter().collect()
}

/// Returns the primary, its facts, this group's ownership marker, and the owner according to the markers on
/// the primary.
fn ownership<'a>(cx: &'a Context<'_>) -> Option<(&'a Member, &'a ServerFacts, OwnershipMarker, Ownership)> {
    let (primary, facts) = cx.primary()?;
    let own = cx.state.ownership_marker(&cx.cluster.id)?;
    let owner = ownership::from_markers(&own.group, &cx.cluster.id, facts.claims.as_ref()?);
    Some((primary, facts, own, owner))
}

/// Finds a primary that lacks this group's ownership marker and can commit it now.
pub(super) fn unmarked(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts, own, Ownership::Unmarked)) = ownership(cx) else { return Vec::new() };
    // A commit that no replica can acknowledge would hang with its locks, and a replication group manages its
    // own members.
    let semi = &facts.semi_sync;
    let would_hang =
        semi.source_status == Some(true) && semi.source_clients < semi.source_wait_for.or(Some(1));
    if !facts.writable() || would_hang || facts.replication_group.is_some() {
        return Vec::new();
    }
    // The executor refuses until it knows that the replicas can apply the statements.
    let inspected = |member: &Member| cx.observation(&member.server)?.access.clone();
    let obstacle =
        Channels { state: cx.state, cluster: cx.cluster, inspected: &inspected }.write_obstacle(primary);
    let mark = Action::Mark { claim: Some(own), instead_of: Vec::new() };
    vec![Finding::new(cx.run(primary, mark, AfterStep::Refresh)).version(obstacle)]
}

/// Finds that another group's ownership marker has replaced this group's. The inventory may be a minute old,
/// so the primary is read again.
pub(super) fn foreign_marker(cx: &Context<'_>) -> Vec<Finding> {
    match ownership(cx) {
        Some((primary, _, _, Ownership::Anothers(_))) if cx.cluster.recoveries.enabled => {
            vec![Finding::new(Task::Read(vec![vec![primary.address.clone()]]))]
        }
        _ => Vec::new(),
    }
}

/// Disables recoveries if the other group's marker is still there: two groups that both fail over would make
/// two primaries.
pub(super) fn yield_cluster(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    let (primary, _, own, Ownership::Anothers(other)) = ownership(cx)? else { return None };
    let facts = response
        .facts_at(&primary.address)?
        .as_ref()
        .ok()
        .filter(|facts| primary.identity.matches(&facts.identity));
    let mut markers = facts.into_iter().flat_map(|facts| facts.claims.iter().flatten());
    let Some(other) = markers.find(|marker| marker.has_same_owner(&other)) else {
        return Some(Task::Refresh(vec![primary.server.clone()]));
    };
    let why = format!(
        "another group of nodes now manages {} ({}; group {}) and performs its failovers. Run \
         `quorate forget {}` to remove the cluster from this group ({}), or `quorate take-over {}` to \
         manage it here again",
        primary.address,
        other.says,
        other.group,
        cx.cluster.name(),
        own.group,
        primary.address
    );
    Some(Task::Propose(Change::SetRecoveries { cluster: Some(cx.cluster.id.clone()), enabled: false, why }))
}

/// Finds a primary that belongs to Group Replication or Galera. That group elects its own primary, so
/// recoveries are disabled.
pub(super) fn replication_group(cx: &Context<'_>) -> Vec<Finding> {
    let found = cx.primary().filter(|_| cx.cluster.recoveries.enabled).and_then(|(primary, facts)| {
        let why = ownership::replication_group_reason(facts.replication_group.as_ref()?, primary);
        Some(Change::SetRecoveries { cluster: Some(cx.cluster.id.clone()), enabled: false, why })
    });
    found.map(|change| Finding::new(Task::Propose(change))).into_iter().collect()
}

/// Finds a primary that needs Pseudo-GTID markers, because policy enables them and a replica replicates by
/// file and position.
pub(super) fn pseudo_gtid(cx: &Context<'_>) -> Vec<Finding> {
    // After a history loss, the marker would reuse a GTID.
    let is_on = cx.policy.binlog_marks_ms > 0 && cx.cluster.unresolved_history_loss().is_none();
    let Some((primary, _)) = cx.primary().filter(|_| is_on) else {
        return Vec::new();
    };
    let facts = cx.view.observations.values().filter_map(|observation| observation.facts.as_ref());
    if facts.flat_map(|facts| &facts.channels).all(|channel| channel.by_gtid) {
        return Vec::new();
    }
    // The name is unique: only one leader has this term, and its clock does not go back.
    let group = cx.state.group_id.as_deref().unwrap_or_default();
    let name = format!("{group}_{:x}_{:x}", cx.view.term, cx.view.now_ms);
    vec![
        Finding::new(cx.run(primary, Action::Tend(ServerCommand::Mark { name }), AfterStep::Nothing))
            .every(cx.policy.binlog_marks_ms),
    ]
}

/// Finds an idle primary, on which only a write of Quorate's own can show that commits have stalled.
pub(super) fn write_probe(cx: &Context<'_>) -> Vec<Finding> {
    let interval_ms = cx.policy.write_probe_interval_ms;
    // After a history loss, the write would reuse a GTID.
    let is_on = interval_ms > 0 && cx.cluster.unresolved_history_loss().is_none();
    let primary = cx.primary().filter(|_| is_on && write_probe::is_wanted(&cx.analysis()));
    let finding = |(primary, _)| {
        let task = cx.run(primary, Action::Tend(ServerCommand::WriteProbe), AfterStep::Nothing);
        Finding::new(task).version(cx.cluster.epoch).every(interval_ms)
    };
    primary.map(finding).into_iter().collect()
}
