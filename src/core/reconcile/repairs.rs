//! Repairs of the topology, and the work that a recovery leaves behind.

use std::collections::BTreeSet;

use super::{
    context::Context,
    intent::{Response, Task},
    prepared_xa,
    returned_primary::restarted_read_only,
    rules::Finding,
};
use crate::{
    analysis::{Class, Code},
    plan::{
        arrange::{self, ServerRequest, orphans, pair, server_request},
        manual, opening, placement,
        preview::{self, PreviewRequest},
        rejoin::permanent_refusal,
        repair, replacement, revoked, second_step,
        succession::{self, Hindrance, Readings},
    },
    replicated::{
        Change, Ending, Recovery, RecoveryKind,
        command::{StartOperation, StartRecovery},
        lazy_redo::TableDoubt,
        recovery::{StepResult, Waiver},
    },
    step::Action,
    structure::{
        Durability, Member,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::ServerId,
};

/// How long after the start of a rollback a stopped receiver is attributed to it, and not to an operator.
const ROLLBACK_FOLLOWED_MS: u64 = 1_800_000;
/// The problems of a primary that are repaired by switching ackers on or off.
const ACKER_COUNT_CODES: [Code; 3] =
    [Code::LockedSemiSyncPrimary, Code::PrimaryWithTooFewAckers, Code::PrimaryWithTooManyAckers];

fn has_failed(channel: &Channel) -> bool {
    !channel.applier_running && channel.applier_error.is_some()
}

/// Returns whether a replica has the primary as its source, and cannot be pointed because its applier has failed.
fn has_failed_in_place(cx: &Context<'_>, facts: &ServerFacts) -> bool {
    cx.cluster.primary_member().is_some_and(|primary| {
        matches!(&facts.channels[..], [one] if has_failed(one) && one.is_from(&primary.identity, &primary.address))
    })
}

/// Returns whether a replica is below a failed candidate that an operator may yet prefer to the read-only primary. A rejoin
/// task would quarantine it for that candidate's writes.
fn awaits_choice_of_history(cx: &Context<'_>, replica: &Member) -> bool {
    let read = |server: &ServerId| cx.fresh.get(server).map(AsRef::as_ref);
    cx.state.was_acker_of_failed_promotion(cx.cluster, replica)
        && cx.primary().filter(|(_, facts)| !facts.writable()).is_some_and(|primary| {
            opening::check_candidates_writes(cx.state, cx.cluster, primary, read, cx.view.watermarks).is_err()
        })
}

/// Finds replicas that a change of the primary or a rollback left behind. Each gets a rejoin task.
pub(super) fn left_behind(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |change: Change| {
        let Change::CreateRejoinTask { server, .. } = &change else { return None };
        let facts = cx.fresh.get(server).map(AsRef::as_ref);
        // Only a reading shows whether an operator has stopped a replica in downtime.
        let is_unread = facts.is_none() && cx.state.downtimes.contains_key(server);
        let is_manual = is_unread || manual::of(cx.state, cx.cluster, server, facts).is_some();
        if awaits_choice_of_history(cx, cx.cluster.members.get(server)?) {
            return None;
        }
        // Its task could only wait, and would block the start of its receiver and the operator's repair.
        let is_direct = cx.cluster.members.get(server)?.source == cx.cluster.primary;
        if is_direct && facts.is_none_or(|facts| has_failed_in_place(cx, facts)) {
            return None;
        }
        // Without GTIDs, only the junction of the recovery that left a replica behind leads to the primary.
        let has_junction = cx.state.left_behind_by(&cx.cluster.id, cx.cluster.epoch, server).is_some();
        if !has_junction && facts.is_none_or(|facts| facts.channels.iter().any(|channel| !channel.by_gtid)) {
            return None;
        }
        let server = server.clone();
        (!is_manual).then(|| Finding::new(Task::Propose(change)).about(server).version(cx.cluster.epoch))
    };
    // After a cancelled failover an operator may promote the server by hand, and a rejoin task would fence it.
    let has_primary = cx.primary().is_some_and(|(_, facts)| facts.writable());
    let last = cx.state.recoveries_of(&cx.cluster.id).next_back();
    if !has_primary && last.is_some_and(|recovery| recovery.ending == Some(Ending::Cancelled)) {
        return Vec::new();
    }
    placement::left_behind_in(cx.state, &cx.cluster.id).into_iter().filter_map(finding).collect()
}

/// Returns the last recovery, if it has stopped a replica's receiver and its rollback could not start that again.
fn stopped_in_rollback<'a>(cx: &Context<'a>, member: &Member, facts: &ServerFacts) -> Option<&'a Recovery> {
    let (state, cluster) = (cx.state, cx.cluster);
    let recovery = state.recoveries_of(&cluster.id).next_back().filter(|recovery| {
        (recovery.ending, recovery.epoch) == (Some(Ending::Cancelled), cluster.epoch)
            && recovery
                .undo
                .as_ref()
                .is_some_and(|undo| state.log_time_ms < undo.since_ms + ROLLBACK_FOLLOWED_MS)
    })?;
    let (start, address) = (Action::StartReceiver { channel: String::new() }, member.address.to_string());
    let cannot_be_pointed = has_failed_in_place(cx, facts);
    let mut own_steps = recovery.steps.iter().filter(|step| step.server == address);
    let attempt = own_steps.rfind(|step| cannot_be_pointed || step.step == start.name())?;
    (attempt.result() != StepResult::Done).then_some(recovery)
}

/// Returns whether the primary keeps its role after a failed recovery. Until that is clear, it gets no ackers.
pub(super) fn stays_primary(cx: &Context<'_>, primary: (&Member, &ServerFacts)) -> bool {
    let (state, cluster) = (cx.state, cx.cluster);
    let read = |server: &ServerId| cx.fresh.get(server).map(AsRef::as_ref);
    primary.1.writable() && !succession::commits_hang(cluster, primary.1)
        || opening::check(state, cluster, primary, read, cx.view.watermarks).is_ok()
}

/// Finds receivers that the last recovery has left stopped, because it failed or its rollback could not start them.
/// Each is started once.
///
/// After a failure of the applier, the start makes MariaDB delete the relay log. The executor first checks that the
/// source's binlogs still reach to its end.
pub(super) fn stopped_by_recovery(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    // Without an acker, the first writes after a restart would hang and use up the primary's connections.
    let is_back = |(_, facts): &(&Member, &ServerFacts)| facts.writable() || restarted_read_only(cx);
    let Some(primary) = cx.primary().filter(is_back) else { return Vec::new() };
    let stopped_by = |(member, facts)| {
        let recovery = stopped_in_rollback(cx, member, facts).or_else(|| {
            state
                .stopped_by_failed_failover(cluster, (&member.server, facts))
                .filter(|_| stays_primary(cx, primary))
        })?;
        let mut later = state.operations_of(&cluster.id).filter(|operation| operation.id > recovery.id);
        let was_changed =
            later.any(|operation| operation.changed_servers().any(|changed| *changed == member.server));
        (!was_changed).then_some((member, recovery))
    };
    let is_due = |(member, facts): &(&Member, &ServerFacts)| {
        // A receiver that was stopped while it reconnected still shows that error.
        facts.channels.iter().any(|channel| channel.receiver == Receiver::Stopped)
            && permanent_refusal(facts).is_none()
            && facts.channels.iter().all(|channel| {
                (channel.applier_running || has_failed(channel)) && !channel.has_until_condition
            })
            && member.is_in_service()
            && manual::recorded(cluster, &member.server).is_none()
            && !state.downtimes.contains_key(&member.server)
    };
    let finding = |(member, recovery): (&Member, &Recovery)| {
        let task = match server_request::plan(state, &cx.topology(), &member.server, &ServerRequest::Start) {
            Ok((plan, start)) => cx
                .repair((plan, format!("{start}: recovery {} left it stopped", recovery.id)), Vec::new())
                .into(),
            Err(refusal) => Task::Fail(refusal.to_string()),
        };
        Finding::new(task).about(&member.address).version(recovery.id)
    };
    cx.members().filter(is_due).filter_map(stopped_by).map(finding).collect()
}

/// Finds fenced servers that have a rejoin task. Each is compared with the primary, then rejoined or
/// quarantined.
pub(super) fn rejoin(cx: &Context<'_>) -> Vec<Finding> {
    let Some(primary) = cx.cluster.primary_member() else { return Vec::new() };
    // A reseed that ends before its copy has detached a healthy replica, and must undo that whatever the policy says.
    let undoes_reseed = |task: &RejoinTask| {
        let mut reseeds = cx.state.reseeds.values().filter(|reseed| reseed.server == task.target.server);
        (task.cause, task.recovery) == (RejoinCause::LeftBehind, 0)
            && reseeds.any(|reseed| (reseed.id..=reseed.revision).contains(&task.id))
    };
    let is_due = |rejoin_task: &&RejoinTask| {
        matches!(rejoin_task.stage, RejoinTaskStage::Fenced | RejoinTaskStage::Rejoining)
            && (cx.policy.rejoin || rejoin_task.cause == RejoinCause::Writable || undoes_reseed(rejoin_task))
            && rejoin_task.target.server != primary.server
            && !may_be_resumed(cx, &rejoin_task.target.server)
            && is_examined(cx, &rejoin_task.target.server)
    };
    let finding = |rejoin_task: &RejoinTask| {
        let task = Task::Rejoin { task: rejoin_task.clone(), primary: primary.target() };
        Finding::new(task)
            .about(&rejoin_task.target.address)
            .version((rejoin_task.id, cx.reachability_version()))
    };
    cx.state.rejoin_tasks_of(&cx.cluster.id).filter(is_due).map(finding).collect()
}

/// Returns whether the other rules have finished with a server that has returned.
fn is_examined(cx: &Context<'_>, server: &ServerId) -> bool {
    let facts = cx.fresh.get(server).map(AsRef::as_ref);
    cx.state.table_doubt(server, facts) != Some(TableDoubt::Unchecked)
        && facts.is_none_or(|facts| replacement::doubt(cx.state, server, facts).is_none())
        && prepared_xa::due_check(cx, server).is_none()
}

/// Returns whether a failed candidate must be kept from rejoining. That is final, so it waits for a probe of the server.
fn may_be_resumed(cx: &Context<'_>, server: &ServerId) -> bool {
    let is_unfinished = |member: &Member| cx.state.unfinished_promotion(cx.cluster, member).is_some();
    cx.cluster.members.get(server).is_some_and(is_unfinished)
        && (cx.primary().is_none()
            || cx.fresh.get(server).is_none_or(|facts| !facts.read_only)
            || resumption(cx, server).is_some())
}

/// Finds dead intermediate sources whose replicas no operation is moving yet.
pub(super) fn dead_source(cx: &Context<'_>) -> Vec<Finding> {
    let is_below_primary = |source: &ServerId| !cx.is_primary(source);
    if !cx.cluster.members.values().any(|member| member.source.as_ref().is_some_and(is_below_primary)) {
        return Vec::new();
    }
    let dead: Vec<&ServerId> = cx
        .servers_with_problem(Code::DeadIntermediateSource)
        .filter(|server| !is_being_drained(cx, server))
        .collect();
    if dead.is_empty() {
        return Vec::new();
    }
    vec![Finding::new(cx.ask_nodes()).version((dead, cx.reachability_version()))]
}

fn is_being_drained(cx: &Context<'_>, server: &ServerId) -> bool {
    cx.state.active_operations(&cx.cluster.id).any(|operation| operation.drained.contains(server))
}

/// Gives new sources to the replicas of the sources that a majority of the nodes sees dead.
pub(super) fn move_replicas(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    let mut agreed = cx.agreed(Code::DeadIntermediateSource, &response);
    agreed.retain(|agreed| !is_being_drained(cx, &agreed.subject));
    let dead: BTreeSet<ServerId> = agreed.iter().map(|agreed| agreed.subject.clone()).collect();
    if dead.is_empty() {
        return None;
    }
    let topology = cx.topology();
    let found = orphans::plan(&topology, &dead, |address| cx.state.datacenter_of(address));
    let plan = match arrange::plan(&topology, &found.edges) {
        Ok(plan) if plan.stages.is_empty() => {
            return (!found.left.is_empty()).then(|| Task::Fail(found.left.join("; ")));
        }
        Ok(plan) => plan,
        Err(refusal) => return Some(Task::Fail(refusal.to_string())),
    };
    let names: Vec<String> = dead.iter().map(|server| topology.name(server)).collect();
    let replicas = if found.edges.len() == 1 { "its replica" } else { "the replicas" };
    let description = format!("{} is dead: give {replicas} another source", names.join(", "));
    Some(StartOperation { drained: dead, ..cx.repair((plan, description), agreed) }.into())
}

/// Finds a primary that has too few or too many ackers, where other replicas can be switched on or off.
pub(super) fn acker_count(cx: &Context<'_>) -> Vec<Finding> {
    let has_semi_sync = cx.cluster.durability != Durability::Async;
    let is_repairable = |code: &Code| {
        cx.servers_with_problem(*code).next().is_some()
            && repair::plan(cx.state, &cx.topology(), *code).is_some()
    };
    // The first two codes alternate as commits come and go, and have the same repair.
    let code = ACKER_COUNT_CODES.into_iter().filter(|_| has_semi_sync).find(is_repairable);
    let finding = |code| {
        Finding::new(cx.ask_nodes())
            .version((code == Code::PrimaryWithTooManyAckers, cx.reachability_version()))
    };
    code.map(finding).into_iter().collect()
}

/// Switches ackers on or off if a majority of the nodes sees the same problem.
pub(super) fn adjust_ackers(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    ACKER_COUNT_CODES.into_iter().find_map(|code| {
        let agreed = Some(cx.agreed(code, &response)).filter(|agreed| !agreed.is_empty())?;
        let (jobs, description) = repair::plan(cx.state, &cx.topology(), code)?;
        let mut plan = arrange::Plan::default();
        if code == Code::PrimaryWithTooManyAckers {
            // No other operation may take the remaining ackers away at the same time.
            let kept = cx
                .cluster
                .durability
                .ackers()
                .iter()
                .filter(|server| jobs.iter().all(|job| job.server != **server));
            plan.through = kept.cloned().collect();
        }
        plan.stages.push(jobs);
        Some(cx.repair((plan, description), agreed).into())
    })
}

/// Finds a primary that does not replicate from its co-primary, as after a switchover within the pair.
pub(super) fn pair(cx: &Context<'_>) -> Vec<Finding> {
    let (Some(desired), Some((primary, facts))) = (cx.desired(), cx.primary()) else { return Vec::new() };
    let partner = desired.partner_of(&primary.server).and_then(|server| cx.cluster.members.get(server));
    let Some(partner) = partner.filter(|_| facts.channels.is_empty() && facts.writable()) else {
        return Vec::new();
    };
    let channel = cx
        .fresh
        .get(&partner.server)
        .and_then(|facts| facts.channel_from(&primary.identity, &primary.address, ""));
    let is_ready = channel.is_some_and(|channel| channel.replicates())
        && partner.is_in_service()
        && cx.state.rejoin_task_of(&partner.server).is_none()
        && !cx.state.downtimes.contains_key(&partner.server);
    if !is_ready {
        return Vec::new();
    }
    let task = match pair::plan(cx.state, &cx.topology(), &partner.server, true) {
        Ok(planned) => cx.repair(planned, Vec::new()).into(),
        Err(refusal) => Task::Fail(refusal.to_string()),
    };
    vec![Finding::new(task).version((cx.reachability_version(), cx.cluster.generation))]
}

/// Finds replicas that no longer receive transactions from their binlog server. They keep their source, so no
/// majority is needed.
pub(super) fn starved(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(server, source): &(ServerId, ServerId)| {
        let topology = manual::recorded(cx.cluster, server).is_none().then(|| cx.topology())?;
        let (plan, restart) =
            server_request::plan(cx.state, &topology, server, &ServerRequest::Restart).ok()?;
        let description = format!("{restart}: binlog server {} sends it nothing", topology.name(source));
        Some(Finding::new(cx.repair((plan, description), Vec::new()).into()).about(topology.name(server)))
    };
    cx.history.starved.iter().filter_map(finding).collect()
}

/// Finds that a failover promoted the most complete server, and that a preferred one has caught up since.
pub(super) fn second_step(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    let start = second_step::preceding_failover(state, cluster, cx.view.own_name)
        .filter(|_| !cx.view.is_settling && may_switch_over(cx))
        .and_then(|failover| {
            let mut candidates: BTreeSet<&ServerId> =
                failover.revoked.iter().map(|revoked| &revoked.target.server).collect();
            // A candidate that has just failed would only cost another write pause.
            candidates.retain(|server| failover.passed_over.iter().all(|passed| passed.server != **server));
            let (old, facts) = (&failover.old_primary.address, cx.answering());
            // Usually no replica is preferred, which is cheaper to find out.
            second_step::preferred_replica(state, cluster, old, &candidates, facts)?;
            second_step::keep_harmless(state, cluster, &mut candidates, facts);
            let preferred = second_step::preferred_replica(state, cluster, old, &candidates, facts)?;
            promote(cx, Some(preferred.server.clone()), RecoveryKind::Switchover, Vec::new())
        });
    start.into_iter().collect()
}

/// Returns the plan that resumes the promotion of `server`, if that has failed and the server must not simply rejoin.
fn resumption(cx: &Context<'_>, server: &ServerId) -> Option<Result<PreviewRequest, Hindrance>> {
    let (state, cluster) = (cx.state, cx.cluster);
    let member =
        cluster.members.get(server).filter(|member| state.unfinished_promotion(cluster, member).is_some())?;
    let facts = cx.members().map(|(member, facts)| (member.server.clone(), facts.clone())).collect();
    Readings { state, cluster, facts, watermarks: cx.view.watermarks }.plan(member)
}

/// Finds that the candidate of a failed recovery is back, and has writes that the primary lacks.
pub(super) fn resume_promotion(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    // The primary's downtime forbids only failovers, and operators often set one before a switchover.
    let was_requested = |(failed, _): (&Recovery, _)| failed.kind != RecoveryKind::Failover;
    let is_allowed = state.failed_promotions(cluster).next().is_some_and(was_requested)
        || state.suspension_refusal(cluster).is_none();
    if !is_allowed || !cx.view.is_settled() || state.active_operations(&cluster.id).next().is_some() {
        return Vec::new();
    }
    let fenced = cx.members().filter(|(member, _)| state.is_fence_settled(member));
    let plans = fenced.filter_map(|(member, _)| Some((member, resumption(cx, &member.server)?)));
    let finding = |(member, plan): (&Member, Result<PreviewRequest, Hindrance>)| match plan {
        Ok(PreviewRequest { kind, to, waived, .. }) => promote(cx, Some(to?), kind, waived),
        Err(why) => Some(
            Finding::new(Task::Fail(format!("{} stays read-only: {why}", member.address)))
                .version(cx.reachability_version()),
        ),
    };
    plans.min_by_key(|(_, plan)| plan.is_err()).and_then(finding).into_iter().collect()
}

pub(super) fn may_switch_over(cx: &Context<'_>) -> bool {
    cx.state.suspension_refusal(cx.cluster).is_none()
        && cx.state.active_operations(&cx.cluster.id).next().is_none()
}

pub(super) fn promote(
    cx: &Context<'_>,
    candidate: Option<ServerId>,
    kind: RecoveryKind,
    waived: Vec<Waiver>,
) -> Option<Finding> {
    let cluster = cx.cluster;
    let start = StartRecovery {
        kind,
        cluster: cluster.id.clone(),
        class: Class::Primary,
        code: None,
        epoch: cluster.epoch,
        generation: cluster.generation,
        subject: cluster.primary.clone()?,
        evidence: Vec::new(),
        revoked: revoked::select(cluster, |_| false),
        semi_sync: preview::semi_sync(cluster),
        waived,
        to: candidate,
        shown: None,
        kill_writers: false,
    };
    Some(Finding::new(Task::Switchover(Box::new(start))).version(cluster.epoch))
}
