//! Carries out the decision about a primary that is back and read-only (`plan::opening::returned`).

use super::{
    context::{Context, job},
    intent::{Response, Task},
    repairs::{may_switch_over, promote},
    rules::Finding,
};
use crate::{
    analysis::Code,
    plan::{
        opening::{
            self, Obstacle,
            returned::{Opening, Returned},
        },
        repair,
    },
    replicated::{Change, RecoveryKind, recovery::Waiver, returns::ReturnedPrimary},
    step::ServerCommand,
    structure::{Member, starts::WriteMode},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// Returns whether a restart or a failed recovery has left the primary read-only, and the policy ends that.
pub(super) fn restarted_read_only(cx: &Context<'_>) -> bool {
    cx.policy.reopen_restarted_primary
        && cx.desired().is_some_and(|desired| desired.read_only_in_epoch != Some(cx.cluster.epoch))
        && cx.cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly)
}

/// Returns the primary if it is read-only, and that is a problem.
fn read_only_primary<'a>(cx: &'a Context<'_>) -> Option<(&'a Member, &'a ServerFacts)> {
    cx.primary().filter(|(_, facts)| {
        !facts.writable() && cx.servers_with_problem(Code::ReadOnlyPrimary).next().is_some()
    })
}

/// Returns the decision about the primary, or `None` if it has not returned read-only.
fn decision(cx: &Context<'_>) -> Option<Result<Opening, Obstacle>> {
    let primary = read_only_primary(cx).filter(|_| restarted_read_only(cx))?;
    let returned = Returned {
        state: cx.state,
        cluster: cx.cluster,
        primary,
        facts: cx.members().map(|(member, facts)| (&member.server, facts)).collect(),
        watermarks: cx.view.watermarks,
        seen: cx.observation(&primary.0.server),
        down_earlier: &cx.history.down_before_primary,
    };
    Some(returned.decide())
}

fn refusal(primary: &Member, obstacle: &Obstacle) -> Task {
    Task::Fail(format!("{} stays read-only: {obstacle}", primary.address))
}

/// Returns whether the other rules usually remove an obstacle within seconds.
fn is_being_removed(obstacle: &Obstacle) -> bool {
    matches!(
        obstacle,
        Obstacle::SemiSyncOff | Obstacle::TooFewAckers { .. } | Obstacle::NoSuccessor | Obstacle::Tables(_)
    )
}

/// Finds a read-only primary that may be made writable. The other nodes are asked first.
pub(super) fn read_only(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts)) = read_only_primary(cx) else { return Vec::new() };
    let task = match (repair::plan(cx.state, &cx.topology(), Code::ReadOnlyPrimary), decision(cx)) {
        (Some(_), _) | (None, Some(Ok(Opening::Reopen))) => cx.ask_nodes(),
        // A history loss has a problem of its own.
        (None, Some(Err(obstacle))) if obstacle != Obstacle::HistoryLoss && !is_being_removed(&obstacle) => {
            refusal(primary, &obstacle)
        }
        (None, _) => return Vec::new(),
    };
    let is_refused = matches!(task, Task::Fail(_));
    // Each replica that reconnects or is rejected may change the result of `opening::check_positions`.
    let replicas = cx.members().filter(|_| opening::needs_positions(cx.cluster, facts));
    let positions: Vec<_> = (replicas.flat_map(|(_, facts)| &facts.channels))
        .map(|channel| (&channel.read_position.0, channel.receiver == Receiver::Stopped))
        .collect();
    vec![Finding::new(task).version((cx.reachability_version(), is_refused, positions))]
}

/// Makes the primary writable if a majority of the nodes sees it read-only.
pub(super) fn reopen(cx: &Context<'_>, _subject: &str, responses: &[Response]) -> Option<Task> {
    let agreed = cx.agreed(Code::ReadOnlyPrimary, responses.first()?);
    let (primary, facts) = cx.primary().filter(|_| !agreed.is_empty())?;
    if opening::needs_positions(cx.cluster, facts) {
        let Some(listing) = responses.get(1) else {
            return Some(Task::ListBinlogs(primary.address.clone()));
        };
        let read = |server: &ServerId| cx.fresh.get(server).map(AsRef::as_ref);
        if let Err(obstacle) = opening::check_positions(cx.cluster, (primary, listing.binlogs()?), read) {
            return Some(refusal(primary, &obstacle));
        }
    }
    let (jobs, description) =
        repair::plan(cx.state, &cx.topology(), Code::ReadOnlyPrimary).unwrap_or_else(|| {
            let cause = match cx.state.failed_promotions(cx.cluster).next() {
                Some(_) => "is read-only after a failed recovery",
                None => "restarted read-only",
            };
            let access = cx.observation(&primary.server).and_then(|seen| seen.access.as_ref());
            let finding = match access.is_some_and(|it| it.trims_binlog() && !it.syncs_after_commit()) {
                true => "has all that the replicas have, but its start may have trimmed confirmed commits",
                false if cx.members().count() < cx.cluster.members.len() => {
                    "has all that the reachable replicas have"
                }
                false => "has lost nothing",
            };
            let description = format!("{} {cause} and {finding}: make it writable again", primary.address);
            (vec![job(&primary.server, ServerCommand::ReadOnly { on: false })], description)
        });
    Some(cx.repair_with(jobs, description, agreed))
}

/// Finds a primary that is still waiting for its replicas, so that an alert says why.
pub(super) fn awaits_replicas(cx: &Context<'_>) -> Vec<Finding> {
    match (cx.primary(), decision(cx)) {
        (Some((primary, _)), Some(Err(obstacle))) if is_being_removed(&obstacle) => {
            vec![Finding::new(refusal(primary, &obstacle)).version(cx.cluster.epoch)]
        }
        _ => Vec::new(),
    }
}

/// Finds a primary that a replica must replace. What the primary holds is recorded first, so that the failover can rely
/// on it under any leader.
pub(super) fn replace(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    let (Some((_, facts)), Some(Ok(Opening::Replace { has_all_confirmed }))) = (cx.primary(), decision(cx))
    else {
        return Vec::new();
    };
    if !may_switch_over(cx) {
        return Vec::new();
    }
    let is_unrecorded = has_all_confirmed && state.confirmed_within(cluster) != Some(&facts.executed);
    let finding = match cluster.primary_run().filter(|_| is_unrecorded) {
        Some(run) => {
            let returned = ReturnedPrimary {
                epoch: run.epoch,
                started_at_s: run.started_at_s,
                executed: facts.executed.clone(),
            };
            let record = Change::RecordReturnedPrimary { cluster: cluster.id.clone(), returned };
            Some(Finding::new(Task::Propose(record)))
        }
        None => promote(cx, None, RecoveryKind::Forced, vec![Waiver::Block, Waiver::Verdict]),
    };
    finding.map(|finding| finding.version((is_unrecorded, cx.reachability_version()))).into_iter().collect()
}
