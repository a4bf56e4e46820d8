//! Keeps the record of the ackers: the semi-sync replicas that may have acknowledged a commit. A failover
//! relies on it to lose no acknowledged write (promise P6).
//!
//! The record may contain too many replicas, but never too few. A replica is added on any evidence that it
//! may acknowledge, whatever is unknown about the others. It is removed only when enough of the others have
//! everything that it may have acknowledged. `retirement` does the same for replicas that cannot be reached.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    context::Context,
    intent::{Response, Task},
    rules::Finding,
    semi_sync, stand_ins,
};
use crate::{
    analysis::{binlog_clients, observation::ProbeResult, replica_evidence::fails_to_connect},
    plan::{acker_placement, durability},
    replicated::Change,
    structure::{Durability, Member, desired::SemiSyncGoal, rejoin_tasks::RejoinTaskStage},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    policy::Ackers,
    server::ServerId,
};

/// Returns the members whose last facts, however old, show that they may acknowledge the primary's commits. The
/// old facts of a retired replica do not count.
fn possible_ackers(cx: &Context<'_>) -> BTreeSet<ServerId> {
    let Some(primary) = cx.cluster.primary_member() else { return BTreeSet::new() };
    let may_acknowledge = |member: &&Member| {
        let Some(facts) = cx.observation(&member.server).and_then(|observation| observation.facts.as_ref())
        else {
            return false;
        };
        // Old facts may be from before the server was moved away, so they count only together with the
        // recorded source.
        let has_channel = cx.fresh.contains_key(&member.server)
            && facts.channel_from(&primary.identity, &primary.address, "").is_some();
        let is_direct = has_channel || member.source.as_ref() == Some(&primary.server);
        let is_retired =
            cx.cluster.retired.contains_key(&member.server) && !cx.fresh.contains_key(&member.server);
        member.server != primary.server && is_direct && !is_retired && durability::has_replica_side(facts)
    };
    cx.cluster.members.values().filter(may_acknowledge).map(|member| member.server.clone()).collect()
}

/// Returns the durability that the observations show, without removing any recorded acker.
fn observed(cx: &Context<'_>) -> Durability {
    let (recorded, goal) = (&cx.cluster.durability, cx.cluster.desired.semi_sync);
    let mut ackers = possible_ackers(cx);
    let was_protected = matches!(recorded, Durability::SemiSync { .. });
    let Some((primary, facts)) = cx.primary() else { return recorded.clone().with_ackers(ackers) };
    let semi = &facts.semi_sync;
    let weakness = durability::weakness(semi);
    if weakness.is_some() && was_protected && !facts.writable() && matches!(goal, SemiSyncGoal::On { .. }) {
        // A primary that restarted read-only acknowledges nothing, so its earlier commits stay protected.
        return recorded.clone().with_ackers(ackers);
    }
    if semi.source_enabled != Some(true) {
        return match goal {
            SemiSyncGoal::Off => Durability::Async,
            // Keep the reason that a recovery recorded, which is more specific.
            _ if goal.acks().is_some() && matches!(recorded, Durability::Unprotected { .. }) => {
                recorded.clone()
            }
            _ if goal.acks().is_some() => {
                Durability::Unprotected { why: "semi-sync is off on the primary".into() }
            }
            _ => durability::without_source_side(ackers.len()),
        };
    }
    let mut acks = semi.source_wait_for.unwrap_or(1);
    if let Durability::SemiSync { acks: before, .. } = recorded {
        // Earlier commits may be on fewer replicas. `retire_if_safe` raises the count when they no longer are.
        acks = acks.min(*before);
    }
    ackers.extend(recorded.ackers().iter().filter(|server| !Durability::is_unknown_acker(server)).cloned());
    let known = ackers.len() + connected_retired(cx, primary, |server| ackers.contains(server));
    let unknown = (semi.source_clients.unwrap_or(0) as usize).saturating_sub(known);
    let unknown = unknown.min(unidentified(cx, (primary, facts), ackers.iter()));
    let binlog_server = cx.cluster.replicas_of(&primary.server).find(|member| member.is_binlog_server());
    let why = weakness
        .or_else(|| {
            (!was_protected && ackers.len() < acks as usize).then(|| durability::too_few(acks, ackers.len()))
        })
        .or_else(|| binlog_server.filter(|_| unknown > 0).map(durability::binlog_server_may_acknowledge));
    match why {
        Some(why) => Durability::Unprotected { why },
        None => Durability::SemiSync { acks, ackers: recorded.ackers().to_vec() }
            .with_ackers(ackers)
            .with_ackers((1..=unknown).map(Durability::unknown_acker)),
    }
}

/// Returns whether enough ackers hold what the primary committed before semi-sync took effect. Clients saw those
/// commits succeed too, so a failover must not report them as unconfirmed.
fn covers_earlier_writes(cx: &Context<'_>, durability: &Durability) -> bool {
    let (Durability::SemiSync { acks, ackers }, Some(written)) = (durability, &cx.history.unprotected_writes)
    else {
        return true;
    };
    let holds_them = |server: &&ServerId| {
        cx.fresh.get(*server).is_some_and(|facts| facts.executed_or_received().contains(written))
    };
    ackers.iter().filter(holds_them).count() >= *acks as usize
}

fn observed_with_duplicates(cx: &Context<'_>) -> Durability {
    observed(cx).with_ackers((1..=cx.cluster.acknowledging_duplicates()).map(Durability::unknown_acker))
}

/// Records semi-sync in a cluster without GTIDs, once enough ackers hold what the primary committed before.
pub(super) fn record_if_covered(cx: &Context<'_>, _subject: &str, responses: &[Response]) -> Option<Task> {
    let durability = observed_with_duplicates(cx);
    let Durability::SemiSync { acks, ackers } = &durability else { return None };
    stand_ins::then(cx, responses, stand_ins::read(cx, &[], ackers), |evidence| {
        let change = Change::SetDurability { cluster: cx.cluster.id.clone(), durability: durability.clone() };
        (evidence.holders(cx, ackers) >= *acks as usize).then_some(Task::Propose(change))
    })
}

/// Finds that the recorded durability lacks an acker or has the wrong mode.
pub(super) fn record(cx: &Context<'_>) -> Vec<Finding> {
    let durability = observed_with_duplicates(cx);
    if durability == cx.cluster.durability {
        return Vec::new();
    }
    let is_protected = |durability: &Durability| matches!(durability, Durability::SemiSync { .. });
    let lacks_gtids = cx.primary().is_some_and(|(_, facts)| !facts.gtid_on);
    if lacks_gtids && is_protected(&durability) && !is_protected(&cx.cluster.durability) {
        let task = stand_ins::read(cx, &[], durability.ackers());
        return vec![
            Finding::new(task).about("binlog before semi-sync").version((durability, cx.cluster.epoch)),
        ];
    }
    if !covers_earlier_writes(cx, &durability) {
        return vec![Finding::new(Task::Refresh(Vec::new())).about("writes from before semi-sync")];
    }
    // While an operation changes semi-sync, the state machine accepts only part of this change. The number of
    // operations is therefore part of the version, so that the rule retries as soon as one ends.
    let version = (durability.clone(), cx.state.active_operations(&cx.cluster.id).count());
    let change = Change::SetDurability { cluster: cx.cluster.id.clone(), durability };
    vec![Finding::new(Task::Propose(change)).version(version)]
}

/// Returns whether a recorded acker may be one of the semi-sync clients that the primary counts. A frozen one
/// stays connected.
fn may_be_connected(cx: &Context<'_>, primary: &Member, server: &ServerId) -> bool {
    match (cx.fresh.get(server), cx.observation(server)) {
        (Some(facts), _) => durability::acknowledges(facts, primary) && !is_displaced(facts, primary),
        (None, Some(observation)) => !matches!(observation.last_attempt, Some((_, ProbeResult::Refused))),
        (None, None) => cx.cluster.members.contains_key(server),
    }
}

/// Returns whether a replica waits to reconnect although it does not fail to reach the primary. Another server may then be
/// connected under its identity. After a network failure, in contrast, the primary keeps counting the replica's own dead
/// connection, and the first attempt to replace that hangs without an error.
fn is_displaced(facts: &ServerFacts, primary: &Member) -> bool {
    facts
        .channel_from(&primary.identity, &primary.address, "")
        .is_some_and(|channel| channel.receiver == Receiver::Connecting && !fails_to_connect(channel))
}

/// Returns how many of the primary's connections may acknowledge, and are not identified as those of these ackers.
fn unidentified<'a>(
    cx: &Context<'_>,
    (primary, facts): (&Member, &ServerFacts),
    ackers: impl Iterator<Item = &'a ServerId>,
) -> usize {
    let owns_its_connections = |member: &&Member| {
        let observations = cx.observation(&primary.server).zip(cx.observation(&member.server));
        may_be_connected(cx, primary, &member.server)
            || observations
                .is_some_and(|(source, it)| binlog_clients::are_its_own(source, (&member.identity, it)))
    };
    let members = ackers.filter_map(|server| cx.cluster.members.get(server));
    let owners: Vec<_> = members.filter(owns_its_connections).map(|member| &member.identity).collect();
    binlog_clients::other_ackers(facts, &owners).unwrap_or(usize::MAX)
}

/// Returns how many retired replicas may still be among the primary's semi-sync clients, apart from those that are
/// `counted` already.
fn connected_retired(cx: &Context<'_>, primary: &Member, counted: impl Fn(&ServerId) -> bool) -> usize {
    let retired = cx.cluster.silent_retired().map(|member| &member.server);
    retired.filter(|server| !counted(server) && may_be_connected(cx, primary, server)).count()
        + cx.cluster.forgotten_retired().count()
}

/// Returns how many of the primary's semi-sync clients cannot be one of these ackers, or a retired replica.
fn unexplained_clients(
    cx: &Context<'_>,
    (primary, facts): (&Member, &ServerFacts),
    ackers: &[ServerId],
) -> usize {
    let connected = ackers.iter().filter(|server| may_be_connected(cx, primary, server)).count()
        + connected_retired(cx, primary, |server| ackers.contains(server));
    let uncounted = (facts.semi_sync.source_clients.unwrap_or(0) as usize).saturating_sub(connected);
    uncounted.min(unidentified(cx, (primary, facts), ackers.iter()))
}

/// Finds an unknown semi-sync replica that [`record`] misses, because a recorded acker is stopped or down and
/// the totals match. The rule must wait before it acts: the primary still counts a replica for a moment after
/// the replica has disconnected.
pub(super) fn record_hidden(cx: &Context<'_>) -> Vec<Finding> {
    let (recorded, Some(primary)) = (&cx.cluster.durability, cx.primary()) else { return Vec::new() };
    let unknown = unexplained_clients(cx, primary, recorded.ackers());
    let durability = recorded.clone().with_ackers((1..=unknown).map(Durability::unknown_acker));
    if durability == *recorded {
        return Vec::new();
    }
    let change = Change::SetDurability { cluster: cx.cluster.id.clone(), durability };
    vec![Finding::new(Task::Propose(change)).version((unknown, cx.cluster.epoch))]
}

/// Returns how many of the recorded ackers are seen connected to the primary with their replica side on.
fn connected_ackers(cx: &Context<'_>, primary: &Member) -> usize {
    let is_connected = |facts: &&Arc<ServerFacts>| {
        let channel = facts.channel_from(&primary.identity, &primary.address, "");
        channel.is_some_and(|channel| channel.receiver == Receiver::Running)
            && durability::has_replica_side(facts)
    };
    let ackers = cx.cluster.durability.ackers().iter();
    ackers.filter_map(|server| cx.fresh.get(server)).filter(is_connected).count()
}

/// Returns how many of the primary's semi-sync clients are not ackers that are seen connected.
pub(super) fn unconfirmed_clients(cx: &Context<'_>, (primary, facts): (&Member, &ServerFacts)) -> usize {
    (facts.semi_sync.source_clients.unwrap_or(0) as usize).saturating_sub(connected_ackers(cx, primary))
}

/// Finds that the primary counts more semi-sync clients than are seen connected. An inventory lists them, so
/// that an unknown one can be adopted.
pub(super) fn uncounted_clients(cx: &Context<'_>) -> Vec<Finding> {
    let (ackers, Some((primary, facts))) = (cx.cluster.durability.ackers(), cx.primary()) else {
        return Vec::new();
    };
    let connected = connected_ackers(cx, primary);
    let clients = facts.semi_sync.source_clients.unwrap_or(0) as usize;
    let is_due = !ackers.is_empty() && clients > connected || ackers.iter().any(Durability::is_unknown_acker);
    let finding = || Finding::new(Task::Refresh(vec![primary.server.clone()])).version((clients, connected));
    is_due.then(finding).into_iter().collect()
}

/// The recorded ackers, divided by whether they still acknowledge.
struct Retirement {
    /// The recorded number of acknowledgements that a commit waits for.
    acks: u32,
    leaving: Vec<ServerId>,
    staying: Vec<ServerId>,
}

/// Returns the ackers that could leave the record and those that stay, or `None` if the record need not or
/// cannot change now.
fn retirement(cx: &Context<'_>) -> Option<Retirement> {
    let Durability::SemiSync { acks, ackers } = &cx.cluster.durability else { return None };
    let (primary, facts) = cx.primary()?;
    let possible = possible_ackers(cx);
    let is_restored = |member: &Member| {
        cx.cluster.desired.ackers.get(&member.server) == Some(&true)
            && cx.policy.semi_sync_ackers != Ackers::Exact
            && member.source.as_ref() == Some(&primary.server)
            // A failover does not read a replica with several sources, and would wait for it.
            && member.channels <= 1
            && acker_placement::is_allowed(cx.state, cx.cluster, primary, member)
            && !semi_sync::is_held_back(cx, &member.server)
            && !semi_sync::is_useless(cx, &member.server, *acks as usize)
    };
    let stays = |server: &ServerId| {
        // Placeholders and forgotten servers are not members.
        let Some(member) = cx.cluster.members.get(server) else {
            return Durability::is_unknown_acker(server) && cx.cluster.acknowledging_duplicates() > 0;
        };
        let is_rejoining =
            cx.state.rejoin_task_of(server).is_some_and(|task| task.stage == RejoinTaskStage::Rejoining);
        let is_changing = cx
            .state
            .active_operations(&cx.cluster.id)
            .any(|operation| operation.changed_servers().any(|held| held == server));
        // A server that cannot be read may still acknowledge, so `retirement` decides on it.
        possible.contains(server)
            || !cx.fresh.contains_key(server)
            || is_rejoining
            || is_changing
            || is_restored(member)
            || cx.state.is_acker_of_unfinished_promotion(cx.cluster, server)
    };
    let (staying, leaving): (Vec<ServerId>, Vec<ServerId>) = ackers.iter().cloned().partition(stays);
    let all_clients_explained = unexplained_clients(cx, (primary, facts), &staying) == 0;
    let is_raised = facts.semi_sync.source_wait_for > Some(*acks);
    let is_due =
        (!leaving.is_empty() || is_raised) && all_clients_explained && staying.len() >= *acks as usize;
    is_due.then_some(Retirement { acks: *acks, leaving, staying })
}

/// Finds recorded ackers that no longer acknowledge, or that commits wait for more ackers than recorded. The
/// leaving ackers are read first, then the primary, then the ackers that stay.
pub(super) fn retire(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |Retirement { leaving, staying, .. }| {
        Finding::new(stand_ins::read(cx, &leaving, &staying)).version((&leaving, &staying, cx.cluster.epoch))
    };
    retirement(cx).map(finding).into_iter().collect()
}

/// Updates the record if enough of the remaining ackers have everything that the primary had executed after
/// the change.
pub(super) fn retire_if_safe(cx: &Context<'_>, _subject: &str, responses: &[Response]) -> Option<Task> {
    let Retirement { acks, leaving, staying } = retirement(cx)?;
    stand_ins::then(cx, responses, stand_ins::read(cx, &leaving, &staying), |evidence| {
        let (primary, primary_facts) = (evidence.primary, evidence.facts_of(evidence.primary)?);
        let mut former = leaving.iter().filter_map(|server| cx.cluster.members.get(server));
        let holders = evidence.holders(cx, &staying);
        let is_safe = former.all(|member| evidence.has_stopped_acknowledging(member))
            && unexplained_clients(cx, (primary, primary_facts), &staying) == 0
            && holders >= acks as usize;
        let raised =
            primary_facts.semi_sync.source_wait_for.filter(|now| *now > acks && holders >= *now as usize);
        let durability = Durability::SemiSync { acks: raised.unwrap_or(acks), ackers: staying };
        let has_changed = durability != cx.cluster.durability;
        (is_safe && has_changed)
            .then(|| Task::Propose(Change::SetDurability { cluster: cx.cluster.id.clone(), durability }))
    })
}
