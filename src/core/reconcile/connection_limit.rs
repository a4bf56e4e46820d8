//! Makes room for an acker on a primary that has run out of connections, and restores the limit afterwards.
//!
//! A commit that waits for an acknowledgement keeps its connection after its client has given up. A pool that reconnects
//! therefore fills the primary, which then turns away the very replica that would end the wait. Killing those sessions
//! is no remedy, because it frees nothing on MySQL and confirms their commits on MariaDB.
//!
//! Raising `max_connections` assumes that the server can afford that many more waiting threads. The steps are
//! bounded, and the executor checks the limit of open files. The application takes whatever room there is, so a step
//! is made only for a replica that is known to reach the primary.

use super::{
    context::Context,
    intent::{AfterStep, Task},
    rules::Finding,
};
use crate::{
    analysis::replica_evidence::TOO_MANY_CONNECTIONS,
    replicated::{Change, returns::RaisedLimit},
    step::Action,
    structure::{Member, desired::waits_without_ackers},
};
use quorate_model::facts::{Channel, Receiver, ServerFacts, is_same_start};

/// How many steps may be made for a replica that is connected. It may need a new connection to start acknowledging, but
/// may also be cut off. The other steps are kept for a replica that has been turned away.
const STEPS_IN_ADVANCE: usize = 2;
/// A server with fewer free connections counts as full.
const MARGIN: u32 = 16;
/// Under ordinary load, some commit is waiting at almost any moment. One that waits this long is stuck.
const STUCK_AFTER_MS: u64 = 1_000;

/// Returns the connections that each step adds to the original limit. A larger server has larger pools, and a replica
/// wins the race for a connection only once their workers are all waiting.
fn steps(original: u32) -> [u32; 5] {
    [1, 2, 4, 6, 8].map(|quarters| quarters * (original / 4).clamp(64, 25_000))
}

/// Returns whether a server's commits are stuck without an acknowledgement, or would be.
pub(super) fn needs_acker(cx: &Context<'_>, (member, facts): (&Member, &ServerFacts)) -> bool {
    let wait = cx.observation(&member.server).and_then(|seen| seen.ack_wait_since_ms.zip(seen.answered_ms));
    waits_without_ackers(&facts.semi_sync)
        || wait.is_some_and(|(since_ms, at_ms)| at_ms >= since_ms + STUCK_AFTER_MS)
}

pub(super) fn was_turned_away(channel: &Channel) -> bool {
    channel.receiver_error.as_ref().is_some_and(|(code, _)| *code == TOO_MANY_CONNECTIONS)
}

/// Returns how many steps were made, or `None` if a restart or an operator has set the limit since the record.
fn steps_made(raised: RaisedLimit, facts: &ServerFacts) -> Option<usize> {
    let added = facts.connections?.1.checked_sub(raised.original)?;
    let is_same_run = facts.started_at_s.is_some_and(|start| is_same_start(start, raised.started_at_s));
    [0].into_iter().chain(steps(raised.original)).position(|step| step == added).filter(|_| is_same_run)
}

fn record(cx: &Context<'_>, member: &Member, raised: Option<RaisedLimit>) -> Task {
    let (cluster, server) = (cx.cluster.id.clone(), member.server.clone());
    Task::Propose(Change::RecordRaisedLimit { cluster, server, raised })
}

fn set(cx: &Context<'_>, member: &Member, from: u32, to: u32) -> Task {
    cx.run(member, Action::SetConnectionLimit { from, to }, AfterStep::Refresh)
}

/// Finds a full primary whose commits wait for a replica that reaches it.
pub(super) fn raise(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(primary, facts): (&Member, &ServerFacts)| {
        let (used, limit) = facts.connections.filter(|(used, limit)| used.saturating_add(MARGIN) > *limit)?;
        let channels =
            || cx.members().filter_map(|(_, it)| it.channel_from(&primary.identity, &primary.address, ""));
        let raised = cx.state.raised_limit(&primary.server);
        let made = raised.and_then(|raised| steps_made(raised, facts));
        let is_needed = used >= limit && channels().any(was_turned_away)
            || made < Some(STEPS_IN_ADVANCE)
                && channels().any(|channel| channel.receiver == Receiver::Running);
        if !is_needed || !needs_acker(cx, (primary, facts)) {
            return None;
        }
        let task = match raised.zip(made) {
            None => {
                record(cx, primary, Some(RaisedLimit { started_at_s: facts.started_at_s?, original: limit }))
            }
            Some((raised, made)) => match steps(raised.original).get(made) {
                Some(step) => set(cx, primary, limit, raised.original.saturating_add(*step)),
                None => Task::Fail(format!(
                    "{} is still full with max_connections={limit}. Stop the application, and raise the limit further",
                    primary.address
                )),
            },
        };
        Some(Finding::new(task).about(&primary.address).version(made))
    };
    cx.primary().and_then(finding).into_iter().collect()
}

/// Finds servers that no longer need their raised limit. A limit below the number of sessions would lock Quorate out.
pub(super) fn restore(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let (raised, (used, limit)) = cx.state.raised_limit(&member.server).zip(facts.connections)?;
        let is_over = used < raised.original && !needs_acker(cx, (member, facts));
        let task = match steps_made(raised, facts) {
            None => record(cx, member, None),
            Some(_) if !is_over => return None,
            Some(0) => record(cx, member, None),
            Some(_) => set(cx, member, limit, raised.original),
        };
        Some(Finding::new(task).about(&member.address).version(limit))
    };
    cx.members().filter_map(finding).collect()
}
