//! Takes ackers that cannot be reached out of the record, so that they do not block a failover.
//!
//! Retiring a *stopped* replica keeps the guarantee (P6). It rests on three assumptions, each with its evidence:
//!
//! - The replica's process has ended: its host has closed the leader's connection in order and refuses new ones, and the
//!   primary no longer counts it. A firewall that rejects packets would cause all of that but the first.
//! - It will not acknowledge after its next start: see `structure::starts`.
//! - Other ackers have all that it acknowledged: see `plan::retirement`.
//!
//! A *silent* replica may be alive, so only the opt-in policy `retire_silent_ackers_ms` retires it.

use super::{
    ackers_record,
    context::Context,
    intent::{Response, Task},
    rules::Finding,
    stand_ins,
};
use crate::{
    analysis::{
        Code,
        observation::{Observation, ProbeResult},
        repairable::is_unreachable,
    },
    plan::retirement,
    replicated::Change,
    structure::{Durability, Member, retirement::RetirementCause},
};
use quorate_model::server::ServerId;

/// Returns the recorded ackers whose last probe meets `condition`, if the primary and enough other ackers respond.
fn unreachable_ackers<'a>(
    cx: &Context<'a>,
    condition: impl Fn(&Observation, &ProbeResult) -> bool,
) -> Vec<&'a Member> {
    let Durability::SemiSync { acks, ackers } = &cx.cluster.durability else { return Vec::new() };
    let responding = ackers.iter().filter(|server| cx.fresh.contains_key(*server)).count();
    if cx.primary().is_none() || responding < *acks as usize {
        return Vec::new();
    }
    let applies = |member: &&Member| {
        let observation = cx.observation(&member.server);
        observation
            .is_some_and(|seen| seen.last_attempt.as_ref().is_some_and(|(_, end)| condition(seen, end)))
            && cx.state.retirement_refusal(cx.cluster, member).is_none()
            && !cx.state.is_acker_of_unfinished_promotion(cx.cluster, &member.server)
    };
    ackers.iter().filter_map(|server| cx.cluster.members.get(server)).filter(applies).collect()
}

/// Returns the task that reads the primary, and after it the ackers that respond.
fn read_primary_and_ackers(cx: &Context<'_>) -> Task {
    stand_ins::read(cx, &[], cx.cluster.durability.ackers())
}

/// Returns the task that retires the member, if the readings allow that.
fn retire(cx: &Context<'_>, member: &Member, cause: RetirementCause, responses: &[Response]) -> Option<Task> {
    stand_ins::then(cx, responses, read_primary_and_ackers(cx), |evidence| {
        let read = |other: &Member| evidence.facts_of(other);
        retirement::plan(cx.state, cx.cluster, (member, cause), evidence.progress(), read)
            .ok()
            .map(Task::Propose)
    })
}

/// Finds ackers whose process has ended, and that will not acknowledge after their next start.
pub(super) fn stopped(cx: &Context<'_>) -> Vec<Finding> {
    let refusing = unreachable_ackers(cx, |_, result| *result == ProbeResult::Refused);
    let is_disconnected =
        || cx.primary().is_some_and(|primary| ackers_record::unconfirmed_clients(cx, primary) == 0);
    let has_stopped = |member: &&Member| {
        cx.history.hung_up.contains(&member.server)
            && cx.cluster.starts_without_acknowledging(&member.server)
            && is_disconnected()
    };
    let finding = |member: &Member| {
        Finding::new(read_primary_and_ackers(cx)).about(&member.server).version(cx.reachability_version())
    };
    refusing.into_iter().filter(has_stopped).map(finding).collect()
}

/// Retires a stopped acker if the other ackers have caught up.
pub(super) fn retire_stopped(cx: &Context<'_>, subject: &str, responses: &[Response]) -> Option<Task> {
    retire(cx, cx.cluster.members.get(&ServerId(subject.to_owned()))?, RetirementCause::Stopped, responses)
}

/// Finds ackers that have been unreachable for as long as the policy allows.
pub(super) fn silent(cx: &Context<'_>) -> Vec<Finding> {
    let limit_ms = cx.policy.retire_silent_ackers_ms;
    let is_overdue = |observation: &Observation, result: &ProbeResult| {
        let since_ms = observation.answered_ms.or(observation.watched_since_ms);
        limit_ms > 0
            && is_unreachable(result)
            && since_ms.is_some_and(|since_ms| cx.view.now_ms.saturating_sub(since_ms) >= limit_ms)
    };
    let finding = |member: &Member| {
        Finding::new(cx.ask_nodes()).about(&member.server).version(cx.reachability_version())
    };
    unreachable_ackers(cx, is_overdue).into_iter().map(finding).collect()
}

/// Reads the servers once a majority of the nodes cannot reach a silent acker, and then retires it if the other
/// ackers have caught up.
pub(super) fn retire_silent(cx: &Context<'_>, subject: &str, responses: &[Response]) -> Option<Task> {
    let member = cx.cluster.members.get(&ServerId(subject.to_owned()))?;
    let (problems, readings) = responses.split_first()?;
    if !readings.is_empty() {
        return retire(cx, member, RetirementCause::Silent, readings);
    }
    let agreed = cx.agreed(Code::UnreachableReplica, problems);
    agreed.iter().any(|agreed| agreed.subject == member.server).then(|| read_primary_and_ackers(cx))
}

/// How long a primary can count the connection of a host that is off. Linux gives up on it after a quarter of an hour.
pub(super) const DEAD_CONNECTION_MS: u64 = 20 * 60_000;

/// Finds forgotten replicas that the primary still counts. One that outlasts [`DEAD_CONNECTION_MS`] is alive and
/// acknowledges, so it must count as an unknown acker.
pub(super) fn forgotten(cx: &Context<'_>) -> Vec<Finding> {
    cx.cluster.forgotten_retired().map(|server| end(cx, server)).collect()
}

/// Finds retired replicas that respond again, which the other rules then treat like any replica, and forgotten ones
/// that the primary no longer counts.
pub(super) fn returned(cx: &Context<'_>) -> Vec<Finding> {
    let is_uncounted = |_: &&ServerId| {
        cx.primary().is_some_and(|primary| ackers_record::unconfirmed_clients(cx, primary) == 0)
    };
    let responding = cx.cluster.retired.keys().filter(|server| cx.fresh.contains_key(*server));
    responding
        .chain(cx.cluster.forgotten_retired().filter(is_uncounted))
        .map(|server| end(cx, server))
        .collect()
}

fn end(cx: &Context<'_>, server: &ServerId) -> Finding {
    let change = Change::EndRetirement { cluster: cx.cluster.id.clone(), server: server.clone() };
    Finding::new(Task::Propose(change)).about(server)
}
