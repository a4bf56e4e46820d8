//! Reconnects a replica whose connection is half-open, that sleeps between two attempts to connect or has used them up,
//! or that a restart has left stopped. The replica keeps its source, so this needs no agreement of the other nodes.

use std::collections::BTreeSet;

use super::{
    connection_limit::{needs_acker, was_turned_away},
    context::Context,
    intent::{AfterStep, Response, Task},
    repairs::stays_primary,
    returned_primary::restarted_read_only,
    rules::Finding,
    stopped::ended_while_reconnecting,
};
use crate::{
    analysis::{
        observation::Observation,
        receiver,
        replica_evidence::{fails_to_connect, is_source_unavailable},
    },
    operation::{authorization::Authorization, sequence::canary::RESTART_TIMEOUT_MS},
    plan::{
        applied::{may_reconnect, restart_may_repeat},
        durability::has_replica_side,
        guard::{self, Chosen, Use},
        placement::was_moved,
        replacement,
        succession::commits_hang,
        torn_binlog,
    },
    replicated::{
        Job, JobKind,
        operation::{Operation, OperationStatus},
    },
    step::{Action, ServerCommand, SourceOptions, Step, position::order},
    structure::{Member, desired::waits_without_ackers},
};
use quorate_model::{
    channel_setup::CONNECT_RETRY,
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// A receiver that retries at least this often needs no restart.
const SHORT_RETRY_S: u64 = 2;
/// A receiver that gets nothing for this long, while a commit waits for it, is restarted.
pub(super) const UNANSWERED_MS: u64 = 2_000;
/// How long a stop can take effect after its step has failed. A receiver on a full disk looks up once a minute.
const LATE_STOP_MS: u64 = 120_000;
/// The error for a wrong password. A locked account has another one.
const ACCESS_DENIED: u32 = 1045;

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
        restart(cx, self.member, Action::Reconnect { channel: self.channel.name.clone(), only_start: false })
    }
}

fn restart(cx: &Context<'_>, member: &Member, action: Action) -> Task {
    Task::Run {
        warrant: Authorization::Replica(cx.cluster.id.clone(), member.server.clone()),
        step: Step::new(member.target(), action),
        timeout_ms: RESTART_TIMEOUT_MS,
        then: AfterStep::Refresh,
    }
}

fn silent_replicas<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = Silent<'a>> {
    cx.members().filter_map(move |(member, facts)| {
        let [channel] = &facts.channels[..] else { return None };
        let (seen, source) = cx.observation(&member.server).zip(cx.cluster.source_of(channel))?;
        if !receiver::is_stalled(seen, channel) && !is_idle_while_awaited(cx, seen, source) {
            return None;
        }
        let has_missed_restart = receiver::has_missed_restart(seen, cx.observation(&source.server)?);
        // Waiting commits hold the binlog's lock, so the reading that lists the replicas would hang.
        let is_missing_acker = has_replica_side(facts)
            && cx.is_primary(&source.server)
            && commits_hang(cx.cluster, cx.fresh.get(&source.server)?);
        let is_needed = has_replica_side(facts)
            && cx
                .primary()
                .is_some_and(|primary| primary.0.server == source.server && needs_acker(cx, primary));
        let is_safe = may_reconnect(facts, channel, is_needed)
            && may_attach(cx, (member, facts), source)
            && !is_canary_test_due(cx);
        is_safe.then_some(Silent {
            member,
            channel,
            source,
            is_known_dead: has_missed_restart || is_missing_acker,
        })
    })
}

/// Returns whether the leader may be about to choose a canary among the connected replicas, whose IO thread nothing else
/// may then restart.
fn is_canary_test_due(cx: &Context<'_>) -> bool {
    let verdicts = cx.state.verdicts.get(&cx.cluster.id).into_iter().flat_map(|it| it.values());
    let requests = verdicts.filter(|verdict| {
        verdict.epoch == cx.cluster.epoch && verdict.failure().is_some_and(|(_, _, it)| it.needs_canary)
    });
    requests.count() > cx.state.voters.len() / 2
        && cx.state.canary_refusal(cx.cluster, cx.state.log_time_ms).is_none()
}

/// Returns whether a replica receives nothing from a read-only primary that is waiting for ackers. No transaction is then
/// missing, and a heartbeat may not be due for a minute.
fn is_idle_while_awaited(cx: &Context<'_>, replica: &Observation, source: &Member) -> bool {
    let is_idle = replica.receiver_idle.is_some_and(|idle| Some(idle.since_ms) < replica.answered_ms);
    is_idle
        && cx.primary().is_some_and(|(primary, facts)| {
            primary.server == source.server && !facts.writable() && waits_without_ackers(&facts.semi_sync)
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

/// Finds receivers that look connected and get nothing, although commits wait for them. After an outage of the network, TCP
/// waits about as long again before it retransmits. Only a new connection tells that from a link that is still cut.
///
/// A large event on a slow link looks the same. So one receiver goes first, and the others follow only if it fails to connect, or
/// the servers have just been absent.
pub(super) fn awaited(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, _)) = cx.primary() else { return Vec::new() };
    let Some(of_primary) = cx.observation(&primary.server) else { return Vec::new() };
    let Some(waiting_since_ms) = of_primary.ack_wait_since_ms else { return Vec::new() };
    let replicas = || {
        cx.members().filter_map(|(member, facts)| match &facts.channels[..] {
            [channel] if channel.is_from(&primary.identity, &primary.address) => {
                Some((member, facts, channel))
            }
            _ => None,
        })
    };
    let is_network_at_fault = of_primary.responsive_since_ms >= Some(waiting_since_ms)
        || replicas().any(|(.., channel)| fails_to_connect(channel));
    let restartable = replicas().filter(|(member, facts, channel)| {
        has_replica_side(facts)
            && may_reconnect(facts, channel, true)
            && may_attach(cx, (member, facts), primary)
    });
    let finding = |(member, _, channel): (&Member, &ServerFacts, &Channel)| {
        let seen = cx.observation(&member.server)?;
        let since_ms = waiting_since_ms.max(seen.receiver_idle?.since_ms);
        let is_due = seen.answered_ms.min(of_primary.answered_ms) >= Some(since_ms + UNANSWERED_MS);
        let action = Action::Reconnect { channel: channel.name.clone(), only_start: false };
        is_due.then(|| {
            Finding::new(restart(cx, member, action)).about(&member.address).version(waiting_since_ms)
        })
    };
    restartable.take(if is_network_at_fault { usize::MAX } else { 1 }).filter_map(finding).collect()
}

/// Finds receivers that wait for their next attempt although their source is back. The restart only brings that attempt
/// forward, so it needs no more evidence than that nothing else is changing the replica.
pub(super) fn sleeping(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let (error, _) =
            channel.receiver_error.as_ref().filter(|_| channel.receiver == Receiver::Connecting)?;
        let source = cx.cluster.source_of(channel).filter(|_| is_source_unavailable(*error))?;
        let of_source = cx.fresh.get(&source.server)?;
        let is_needed = cx.is_primary(&source.server) && needs_acker(cx, (source, of_source));
        let retry_s =
            cx.state.channel_setup(&member.server).and_then(|it| it.option(CONNECT_RETRY)?.parse().ok());
        let is_quick =
            retry_s.is_some_and(|retry_s: u64| retry_s <= SHORT_RETRY_S) && !was_turned_away(channel);
        // Unlike MariaDB's own retry, a restart fetches a partly received transaction again.
        let may_refetch = cx.cluster.flavor == Flavor::MariaDb
            && channel.by_gtid
            && order(&channel.read_position) > order(&channel.executed_position);
        let is_due = !is_quick
            && channel.applier_running
            && !restart_may_repeat(channel)
            && (is_needed || !may_refetch && !cx.state.is_left_alone(&member.server))
            && is_free_to_attach(cx, (member, facts), source);
        let task = restart(cx, member, Action::RetryNow { channel: channel.name.clone() });
        let version = (cx.reachability_version(), of_source.connections.map(|(_, limit)| limit));
        is_due.then(|| Finding::new(task).about(&member.address).version(version))
    };
    cx.members().filter_map(finding).collect()
}

/// Finds receivers that the primary or a return waits for, and whose attempt to connect hangs because it began while the
/// host was down. Such an attempt reports no error until the network timeout.
pub(super) fn hanging(cx: &Context<'_>) -> Vec<Finding> {
    let Some(primary) = cx.primary() else { return Vec::new() };
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let is_due = channel.receiver == Receiver::Connecting
            && (needs_acker(cx, primary) || cx.state.is_returning(&member.server))
            && channel.receiver_error.is_none()
            && !restart_may_repeat(channel)
            && channel.applier_running
            && channel.is_from(&primary.0.identity, &primary.0.address)
            && is_free_to_attach(cx, (member, facts), primary.0);
        let task = restart(cx, member, Action::RetryNow { channel: channel.name.clone() });
        is_due.then(|| Finding::new(task).about(&member.address))
    };
    cx.members().filter_map(finding).collect()
}

/// Finds receivers that have stopped trying to reach a source which is back.
pub(super) fn out_of_retries(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let channel = facts
            .channels
            .first()
            .filter(|it| facts.channels.len() == 1 && has_given_up(it) && !restart_may_repeat(it))?;
        start(cx, (member, facts), Action::Reconnect { channel: channel.name.clone(), only_start: true })
    };
    cx.members().filter_map(finding).collect()
}

/// Finds receivers that have stopped where a crash cut off the primary's binlog.
pub(super) fn torn(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let is_due = torn_binlog::may_pass(cx.state, cx.cluster, channel, cx.primary()?.1)
            && channel.applier_running
            && !channel.has_until_condition;
        is_due.then_some(())?;
        let action = Action::Reconnect { channel: channel.name.clone(), only_start: true };
        Some(start(cx, (member, facts), action)?.version(&channel.read_position))
    };
    cx.members().filter_map(finding).collect()
}

/// Finds receivers that Quorate meant to restart, and has only stopped. If the stop hangs, as on a full disk, the step ends
/// without the start, and the stop takes effect later.
pub(super) fn half_restarted(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let is_due = channel.receiver == Receiver::Stopped
            && channel.applier_running
            && !channel.has_until_condition
            && !restart_may_repeat(channel)
            && !cx.cluster.desired.stopped.contains_key(&member.server)
            && has_failed_to_restart(cx, member);
        is_due.then_some(())?;
        start(cx, (member, facts), Action::Reconnect { channel: channel.name.clone(), only_start: true })
    };
    cx.members().filter_map(finding).collect()
}

/// Returns whether a rule, or an operation that switches the replica side of semi-sync, has just failed on a member.
fn has_failed_to_restart(cx: &Context<'_>, member: &Member) -> bool {
    let has_failed = |operation: &Operation| {
        let switches = |job: &Job| {
            job.server == member.server
                && matches!(job.kind, JobKind::Tend { command: ServerCommand::Acknowledge { .. }, .. })
        };
        operation.ended_ms.is_some_and(|at_ms| cx.state.log_time_ms < at_ms + LATE_STOP_MS)
            && matches!(&operation.status, OperationStatus::Unfinished { left, .. } if left.iter().any(|it| it.0 == member.server))
            && operation.stages.iter().flatten().any(switches)
    };
    let by_rule = cx.history.failed_restarts.get(&member.address.to_string());
    by_rule.is_some_and(|at_ms| cx.view.now_ms < at_ms + LATE_STOP_MS)
        || cx.state.operations.values().any(has_failed)
}

/// Finds receivers whose stored password the source denies, as after a rotation. The step first tries the configured account.
pub(super) fn denied(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let [channel] = &facts.channels[..] else { return None };
        let is_denied = channel.receiver != Receiver::Running
            && channel.receiver_error.as_ref().is_some_and(|(code, _)| *code == ACCESS_DENIED)
            && channel.applier_running
            && !restart_may_repeat(channel)
            && !cx.cluster.desired.stopped.contains_key(&member.server);
        let options = SourceOptions::for_address(
            &cx.cluster.source_of(channel).filter(|_| is_denied)?.address,
            cx.policy,
        );
        start(
            cx,
            (member, facts),
            Action::Tend(ServerCommand::RenewAccount { channel: channel.name.clone(), options }),
        )
    };
    cx.members().filter_map(finding).collect()
}

/// Finds replicas whose replication has not started with the server. A restart is not a request to stop it.
pub(super) fn stopped_by_restart(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let channel =
            facts.channels.first().filter(|_| cx.state.starts_after_restart(&member.server, facts))?;
        // An operator who has suspended repairs may be at work on this server, unless they are returning it.
        (cx.may_repair() || cx.state.is_returning(&member.server) || needs_acker(cx, cx.primary()?))
            .then_some(())?;
        start(cx, (member, facts), Action::StartReplication { channel: channel.name.clone() })
    };
    cx.members().filter_map(finding).collect()
}

/// Returns the finding that starts the only channel of a replica, if it may receive from its source again.
fn start(cx: &Context<'_>, (member, facts): (&Member, &ServerFacts), action: Action) -> Option<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    let (server, source) = (&member.server, cluster.source_of(facts.channels.first()?)?);
    let is_left_behind = !cx.is_primary(&source.server)
        && state
            .left_behind_by(&cluster.id, cluster.epoch, server)
            .is_some_and(|id| !was_moved(state, server, id));
    // A restart of the replica can empty its set of received GTIDs.
    let is_due = !is_left_behind
        && replacement::doubt(state, server, facts).is_none()
        && has_sent(cx.fresh.get(&source.server)?, &facts.executed.written_by(&source.identity))
        && may_attach(cx, (member, facts), source)
        && has_no_rival(cx, cx.primary()?);
    let finding = Finding::new(cx.run(member, action, AfterStep::Refresh));
    is_due.then(|| finding.about(&member.address).version(cx.reachability_version()))
}

/// Returns whether a source still has the transactions that a replica got from it. MySQL lists its own only once they
/// are acknowledged, which may be what it needs this replica for.
fn has_sent(source: &ServerFacts, got: &GtidSet) -> bool {
    let is_unlisted = source.identity.flavor == Flavor::MySql && source.semi_sync.source_waiting > Some(0);
    match is_unlisted {
        true => source.executed.contains(&got.subtract(&got.written_by(&source.identity))),
        false => source.executed.contains(got),
    }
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

/// Returns whether the replica may receive from `source` now. A restarted primary stays read-only until its replicas have
/// reconnected.
fn may_attach(cx: &Context<'_>, (member, facts): (&Member, &ServerFacts), source: &Member) -> bool {
    let has_what_it_sent =
        |source: &ServerFacts| facts.channels.iter().all(|it| !it.by_gtid || has_sent(source, &it.received));
    let is_in_use = |primary: &ServerFacts| {
        primary.writable() || restarted_read_only(cx) || cx.cluster.is_read_only_by_request()
    };
    cx.primary().is_some_and(|(_, facts)| is_in_use(facts))
        && cx.fresh.get(&source.server).is_some_and(|source| has_what_it_sent(source))
        && !cx.state.is_left_alone(&member.server)
        && is_free_to_attach(cx, (member, facts), source)
}

/// Returns whether the guard lets a replica receive from `source`, and no other work is changing its channel.
fn is_free_to_attach(cx: &Context<'_>, (member, facts): (&Member, &ServerFacts), source: &Member) -> bool {
    let (server, attach) = (&member.server, Use::Attach { source: &source.server });
    !cx.is_primary(server)
        && source.is_in_service()
        && guard::may(cx.state, cx.cluster, (member, Some(facts)), attach, Chosen::Automatically).is_ok()
        && !cx.view.moving.contains(server)
        && cx.cluster.canary.as_ref().is_none_or(|canary| canary.settled || canary.target.server != *server)
        && cx.state.rejoin_task_of(server).is_none()
}
