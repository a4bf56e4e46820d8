//! Keeps each member's baseline, and quarantines a member whose data was replaced (`plan::replacement`).

use std::collections::BTreeMap;

use super::{context::Context, intent::Task, rules::Finding};
use crate::{
    plan::replacement,
    replicated::{Change, baselines::Baseline},
    structure::{
        Member,
        rejoin_tasks::{RejoinCause, RejoinTaskStage},
    },
};
use quorate_model::facts::{Channel, ServerFacts, is_same_start};

/// Returns whether a member can get a source or be started without a command. Any other waits for one anyway.
fn is_watched(member: &Member) -> bool {
    member.is_in_service() || member.is_replaced()
}

fn awaits_new_source(cx: &Context<'_>, member: &Member) -> bool {
    cx.state.rejoin_task_of(&member.server).is_some_and(|task| task.cause != RejoinCause::Writable)
}

/// Returns whether a member already works in its role, so that Quorate has no position to choose for it.
fn is_at_work(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> bool {
    match cx.is_primary(&member.server) {
        true => facts.writable() || cx.cluster.is_read_only_by_request(),
        false => !awaits_new_source(cx, member) && facts.channels.iter().any(Channel::replicates),
    }
}

/// Returns the member's next baseline, if one is due. The inner value is `None` if its binlogs cannot be read.
fn next_baseline(cx: &Context<'_>, member: &Member) -> Option<Option<Baseline>> {
    let (server, recorded) = (&member.server, cx.state.baselines.get(&member.server));
    let Some(facts) = cx.fresh.get(server) else {
        // A replica's last transactions reveal a snapshot that is younger than its binlog.
        let last = cx.observation(server)?.facts.as_deref()?;
        let (recorded, now) = (recorded?, replacement::baseline(last)?);
        let is_due = cx.history.unreachable.contains(server)
            && !cx.is_primary(server)
            && is_same_start(recorded.started_at_s, now.started_at_s)
            && recorded.at_s <= now.at_s
            && recorded.durable != now.durable
            && replacement::difference(recorded, last).is_none();
        return is_due.then_some(Some(now));
    };
    let binlogs = replacement::inventory(facts)?.binlogs.as_deref();
    let is_due = match recorded {
        None => binlogs.is_some(),
        Some(recorded) if replacement::difference(recorded, facts).is_some() => {
            is_at_work(cx, member, facts) || replacement::evidence(cx.state, server, facts).is_none()
        }
        Some(recorded) => {
            let before = &recorded.binlogs;
            !is_same_start(recorded.started_at_s, facts.started_at_s?)
                || binlogs.is_some_and(|now| now.read_at_s > before.read_at_s && now.newest != before.newest)
                || recorded.durable.is_some() && !facts.syncs_every_commit()
        }
    };
    is_due.then(|| replacement::baseline(facts))
}

/// Finds members that have restarted, begun another binlog or gone down.
pub(super) fn record(cx: &Context<'_>) -> Vec<Finding> {
    let watched = cx.cluster.members.values().filter(|member| is_watched(member));
    let baselines: BTreeMap<_, _> =
        watched.filter_map(|member| Some((member.server.clone(), next_baseline(cx, member)?))).collect();
    if baselines.is_empty() {
        return Vec::new();
    }
    let version: Vec<_> = baselines.keys().map(|server| (server, cx.state.baselines.get(server))).collect();
    let change = Change::RecordBaselines { cluster: cx.cluster.id.clone(), baselines: baselines.clone() };
    let is_allowed = change.level() <= cx.state.feature_level;
    is_allowed.then(|| Finding::new(Task::Propose(change)).version(version)).into_iter().collect()
}

/// Finds members whose data was replaced, and that would otherwise be rejoined or left to be started.
pub(super) fn quarantine(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let (server, generation) = (member.server.clone(), cx.cluster.generation);
        let evidence = replacement::evidence(cx.state, &server, facts)?;
        let is_due = is_watched(member)
            && !cx.is_primary(&server)
            && cx.state.rejoin_task_of(&server).is_none_or(|task| task.stage != RejoinTaskStage::Waiting)
            && (awaits_new_source(cx, member) || facts.channels.iter().all(|it| !it.applier_running));
        let change =
            Change::QuarantineReplaced { cluster: cx.cluster.id.clone(), generation, server, evidence };
        is_due.then(|| Finding::new(Task::Propose(change)).about(&member.address).version(generation))
    };
    cx.members().filter_map(finding).collect()
}
