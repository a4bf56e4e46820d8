//! Disconnects the replicas of a MySQL primary that is shutting down, so that the usual failover can begin.
//!
//! Such a server accepts no login and ends each session after its next statement, but serves its replicas for another
//! 8 s. Stopping their receivers would be unsafe: a shutdown confirms the commits that wait for an acknowledgement as
//! soon as the ackers are gone. So the primary itself disconnects them, after a fence in the same statement.
//!
//! The executor's open session allows one attempt, and this rule picks the moment. Safety does not depend on the rule, or
//! on other nodes: the statement has no effect unless the server is shutting down and the replicas have all its commits.

use super::{
    context::Context,
    intent::{AfterStep, Response, Task},
    rules::Finding,
};
use crate::{
    plan::applied::is_applied,
    step::{Action, SESSIONLESS_TRANSACTIONS},
    structure::Member,
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
};

/// How long a stopping MySQL server keeps its replicas.
const REPLICAS_KEPT_MS: u64 = 8_000;

/// Returns the primary and its last facts, if it has just ended this node's probe session and has not responded since.
fn stopping<'a>(cx: &Context<'a>) -> Option<(&'a Member, &'a ServerFacts)> {
    let primary = cx.cluster.primary_member().filter(|it| cx.history.hung_up.contains(&it.server))?;
    let seen = cx.observation(&primary.server)?;
    let (facts, flavor) = (seen.facts.as_deref()?, primary.identity.flavor);
    let is_supported = flavor.can_fence_while_stopping(&facts.version) && facts.gtid_on;
    (is_supported && cx.view.now_ms < seen.answered_ms? + REPLICAS_KEPT_MS).then_some((primary, facts))
}

fn is_connected(replica: &ServerFacts, primary: &Member) -> bool {
    let channel = replica.channel_from(&primary.identity, &primary.address, "");
    channel.is_some_and(|channel| channel.receiver == Receiver::Running)
}

/// A replica with its facts.
type Replica<'a, 'f> = (&'a Member, &'f ServerFacts);

fn connected_replicas<'a, 'f>(cx: &'f Context<'a>, primary: &Member) -> Vec<Replica<'a, 'f>> {
    cx.members().filter(|(_, facts)| is_connected(facts, primary)).collect()
}

fn read(replicas: &[Replica<'_, '_>]) -> Task {
    Task::Read(vec![replicas.iter().map(|(replica, _)| replica.address.clone()).collect()])
}

/// Finds a primary that may be shutting down. Once its connected replicas have the same transactions, it asks one of them
/// for prepared XA transactions, whose commit no fence would stop. Any further transaction starts the attempt over.
pub(super) fn find(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts)) = stopping(cx) else { return Vec::new() };
    let replicas = connected_replicas(cx, primary);
    let held = held_by_all(primary, &replicas).filter(|(held, _)| held.contains(&facts.executed));
    let task = match &held {
        Some((_, applied_on)) => Task::Query {
            addresses: vec![applied_on.address.clone()],
            sql: SESSIONLESS_TRANSACTIONS.to_owned(),
        },
        None => read(&replicas),
    };
    let version = (facts.started_at_s, held.map(|(held, _)| held));
    let finding = Finding::new(task).about(&primary.server).version(version);
    if replicas.is_empty() { Vec::new() } else { vec![finding] }
}

/// Reads the replicas again if there is no such transaction, and fences the primary if they have received nothing more.
pub(super) fn fence(cx: &Context<'_>, _: &str, responses: &[Response]) -> Option<Task> {
    let (primary, _) = stopping(cx)?;
    let replicas = connected_replicas(cx, primary);
    match responses {
        [Response::Rows(rows)] => rows.values().next()?.as_ref().ok()?.is_empty().then(|| read(&replicas)),
        [_, reading] => {
            let again = replicas.iter().map(|&(replica, _)| {
                let facts = reading.facts_at(&replica.address)?.as_ref().ok()?;
                (replica.identity.matches(&facts.identity) && is_connected(facts, primary))
                    .then_some((replica, facts))
            });
            let (held, _) = held_by_all(primary, &again.collect::<Option<Vec<_>>>()?)?;
            (held_by_all(primary, &replicas)?.0 == held).then(|| {
                cx.run(primary, Action::FenceStopping { held: held.to_string() }, AfterStep::Nothing)
            })
        }
        _ => None,
    }
}

/// Returns the transactions that every replica has, and a replica that has applied them. Returns `None` if a replica is
/// behind another.
fn held_by_all<'a>(primary: &Member, replicas: &[Replica<'a, '_>]) -> Option<(GtidSet, &'a Member)> {
    let sets = || replicas.iter().map(|(_, facts)| facts.executed_or_received());
    let held = sets().reduce(|all, set| all.intersection(&set))?;
    let (applied_on, _) =
        replicas.iter().find(|(_, facts)| facts.channels.iter().all(|channel| is_applied(facts, channel)))?;
    sets().all(|set| held.contains(&set.written_by(&primary.identity))).then_some((held, applied_on))
}
