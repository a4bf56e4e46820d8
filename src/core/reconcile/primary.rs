//! Rules about which server is the primary, and whether it accepts writes.

use super::{
    context::{Context, job},
    intent::Task,
    rules::Finding,
};
use crate::{
    agreement::majority,
    analysis::{PrimaryEvidence, Verdict},
    plan::{
        durability,
        external_change::{self, ExternalChange},
    },
    replicated::{Change, EventKind},
    step::ServerCommand,
    structure::{
        Member,
        starts::{PrimaryRun, WriteMode},
    },
};
use quorate_model::{
    facts::{RESTART_DETECTABLE_UPTIME_S, ServerFacts, is_same_start},
    server::ServerId,
};

/// The time in which the leader kills the stale sessions of a primary that has returned, and probes it again.
const LATE_FENCE_MS: u64 = 2_000;
/// The semi-sync timeout by which `deploy/database-host/quorate-drain` announces its fence. Both flavours have that
/// variable, each probe reads it together with `read_only`, and a restart resets it.
pub(super) const STOPPING_TIMEOUT_MS: u64 = 4_294_967_000;

/// Finds the primary of a cluster that was adopted without one: the only writable member that has no source.
pub(super) fn adopt(cx: &Context<'_>) -> Vec<Finding> {
    let cluster = cx.cluster;
    if cluster.primary.is_some() || cx.fresh.len() != cluster.members.len() {
        return Vec::new();
    }
    let roots = cx.fresh.iter().filter(|(_, facts)| facts.channels.is_empty() && facts.writable());
    let [primary] = roots.map(|(server, _)| server).collect::<Vec<&ServerId>>()[..] else {
        return Vec::new();
    };
    let change = durability::observed(primary, cluster.members.values(), &cx.fresh).map(|durability| {
        Change::SetPrimary {
            cluster: cluster.id.clone(),
            generation: cluster.generation,
            primary: primary.clone(),
            durability,
        }
    });
    change.map(|change| Finding::new(Task::Propose(change))).into_iter().collect()
}

/// Finds that operators made another member the primary by hand.
pub(super) fn follow(cx: &Context<'_>) -> Vec<Finding> {
    let ExternalChange::Moved { primary, why } = external_change::detect(cx.cluster, &cx.fresh) else {
        return Vec::new();
    };
    let (cluster, generation, version) = (cx.cluster.id.clone(), cx.cluster.generation, why.clone());
    vec![
        Finding::new(Task::Propose(Change::FollowPrimary { cluster, generation, primary, why }))
            .version(version),
    ]
}

/// Finds that operators replaced an unreachable primary by hand. A majority of the nodes must have lost it (P2),
/// because it is fenced when it returns.
pub(super) fn follow_replacement(cx: &Context<'_>) -> Vec<Finding> {
    let (state, cluster) = (cx.state, cx.cluster);
    let is_unreachable = cluster.primary.as_ref().is_some_and(|old| cx.history.unreachable.contains(old));
    if !is_unreachable || state.is_observed(cluster) {
        return Vec::new();
    }
    let has_lost_it = |verdict: &&Verdict| {
        let evidence = verdict.failure().map(|(_, _, evidence)| &evidence.primary);
        verdict.epoch == cluster.epoch
            && state.voters.contains_key(&verdict.node)
            && matches!(evidence, Some(PrimaryEvidence::Gone { .. } | PrimaryEvidence::Silent { .. }))
    };
    let verdicts = state.verdicts.get(&cluster.id).into_iter().flat_map(|by_node| by_node.values());
    let is_agreed = verdicts.filter(has_lost_it).count() >= majority(state.voters.len());
    let finding = |new: &Member| {
        let why = format!(
            "changed outside Quorate: {} is writable and all reachable replicas replicate from it; the old primary \
             is unreachable and will be fenced when it returns",
            new.address
        );
        let (id, epoch, primary) = (cluster.id.clone(), cluster.epoch, new.server.clone());
        Finding::new(Task::Propose(Change::ReplacePrimary { cluster: id, epoch, primary, why }))
            .version(&new.server)
    };
    // Only an operator may accept a loss, with `quorate set-primary`.
    let of_old_primary = cluster.primary.as_ref().and_then(|old| cx.view.watermarks.get(old));
    let lacks_nothing = |new: &&Member| {
        let facts = &cx.fresh[&new.server];
        facts.gtid_on && of_old_primary.is_some_and(|mark| facts.executed.lost_since(&mark.held).is_empty())
    };
    let new = external_change::replacement(cluster, &cx.fresh).filter(|_| is_agreed);
    new.filter(lacks_nothing).map(finding).into_iter().collect()
}

/// Finds that the members disagree with the record, and with each other, about the primary.
pub(super) fn unclear(cx: &Context<'_>) -> Vec<Finding> {
    let ExternalChange::Unclear { why } = external_change::detect(cx.cluster, &cx.fresh) else {
        return Vec::new();
    };
    let note = Change::Note {
        kind: EventKind::Alert,
        cluster: Some(cx.cluster.id.clone()),
        server: None,
        text: why.clone(),
    };
    vec![Finding::new(Task::Propose(note)).version((why, cx.cluster.generation))]
}

/// Returns whether the primary has restarted since `run` (one run of its mysqld process) was recorded.
fn has_restarted(run: PrimaryRun, facts: &ServerFacts) -> bool {
    facts.started_at_s.is_some_and(|started_at_s| !is_same_start(run.started_at_s, started_at_s))
}

/// Returns whether a fence of a failed recovery may just have reached the primary. It can arrive after the first probes
/// of a primary that was cut off or frozen, until `housekeeping::stale_sessions` has killed its session.
fn is_fenced_late(cx: &Context<'_>) -> bool {
    cx.history.primary_returned_ms.is_some_and(|at_ms| cx.view.now_ms < at_ms + LATE_FENCE_MS)
        && !cx.cluster.is_read_only_by_request()
        && cx.cluster.primary.as_ref().is_some_and(|primary| !cx.state.downtimes.contains_key(primary))
        && cx.state.failed_promotions(cx.cluster).next().is_some()
}

/// Returns whether the stop script has made the primary read-only, rather than an operator.
fn is_being_stopped(cx: &Context<'_>, facts: &ServerFacts) -> bool {
    facts.semi_sync.source_timeout_ms == Some(STOPPING_TIMEOUT_MS) && !cx.cluster.is_read_only_by_request()
}

/// Returns whether the primary restarted writable although an operator had made it read-only through Quorate.
fn lost_its_read_only(cx: &Context<'_>, facts: &ServerFacts) -> bool {
    cx.cluster.is_read_only_by_request()
        && facts.writable()
        && cx.cluster.primary_run().is_some_and(|run| has_restarted(run, facts))
}

/// Returns the last facts of a writable primary that became unreachable before its first run was recorded.
/// Without that record, it would stay read-only after its restart, as if an operator had set that.
fn facts_of_unrecorded_run<'a>(cx: &Context<'a>) -> Option<&'a ServerFacts> {
    let cluster = cx.cluster;
    let facts = cx.observation(cluster.primary.as_ref()?)?.facts.as_deref()?;
    let is_unrecorded = cluster.primary_run().is_none() && !cluster.is_read_only_by_request();
    (is_unrecorded && facts.writable()).then_some(facts)
}

/// Finds that the primary restarted or that its `read_only` changed. The record lets this leader and the next
/// one distinguish a restart from an operator's decision.
pub(super) fn record_run(cx: &Context<'_>) -> Vec<Finding> {
    let facts = cx.primary().map(|(_, facts)| facts).or_else(|| facts_of_unrecorded_run(cx));
    let Some(facts) = facts else {
        return Vec::new();
    };
    let Some(started_at_s) = facts.started_at_s.filter(|_| !lost_its_read_only(cx, facts)) else {
        return Vec::new();
    };
    let before = cx.cluster.primary_run();
    let restarted = before.is_some_and(|run| has_restarted(run, facts));
    // Two starts in quick succession have the same start time, so the outage between them has to tell.
    let restarted_quickly =
        cx.history.was_primary_down && facts.uptime_s.is_some_and(|up| up < RESTART_DETECTABLE_UPTIME_S);
    let mode = match before.map(|run| run.mode) {
        _ if facts.writable() => WriteMode::Writable,
        Some(WriteMode::Writable) if restarted || restarted_quickly || is_fenced_late(cx) => {
            WriteMode::LeftReadOnly
        }
        // The record stays, so that nothing reopens the primary before its shutdown, and the restart does.
        Some(WriteMode::Writable) if is_being_stopped(cx, facts) => return Vec::new(),
        Some(WriteMode::LeftReadOnly) => WriteMode::LeftReadOnly,
        Some(WriteMode::Writable | WriteMode::SetReadOnly) | None => WriteMode::SetReadOnly,
    };
    if !restarted && before.is_some_and(|run| run.mode == mode) {
        return Vec::new();
    }
    let run = PrimaryRun { epoch: cx.cluster.epoch, started_at_s, mode };
    let change = Change::RecordPrimaryRun { cluster: cx.cluster.id.clone(), run };
    vec![Finding::new(Task::Propose(change)).version((mode, before))]
}

/// Finds a primary that a restart made writable after `quorate read-only on`.
pub(super) fn keep_read_only(cx: &Context<'_>) -> Vec<Finding> {
    let found = cx.desired().and(cx.primary()).filter(|(_, facts)| lost_its_read_only(cx, facts));
    let finding = |(primary, _): (&Member, _)| {
        let description = format!("make {} read-only again, as an operator requested", primary.address);
        let jobs = vec![job(&primary.server, ServerCommand::ReadOnly { on: true })];
        Finding::new(cx.repair_with(jobs, description, Vec::new())).version(cx.reachability_version())
    };
    found.map(finding).into_iter().collect()
}
