//! Keeps the log's record of each replica (`replicated::returns`), so that a restart of all nodes erases no evidence.

use std::collections::BTreeMap;

use super::{context::Context, intent::Task, rules::Finding};
use crate::{
    plan::watermarks,
    replicated::{
        Change,
        relays::Relay,
        returns::{Checkpoint, ReplicaRecord, SyncedBinlogs, is_started},
    },
    structure::{Member, starts::has_lazy_redo},
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// The lag up to which a replica keeps up. A backup is older than this by the time that it has been restored.
const KEEPS_UP_WITHIN_S: u64 = 60;
/// The time between two checkpoints of a primary that writes. A backup that is older shows when it is restored.
const CHECKPOINT_INTERVAL_S: u64 = 300;

pub(super) fn propose(cx: &Context<'_>, replicas: BTreeMap<ServerId, ReplicaRecord>) -> Finding {
    let version = replicas.clone();
    let change = Change::RecordReplicas { cluster: cx.cluster.id.clone(), replicas };
    Finding::new(Task::Propose(change)).version(version)
}

/// Returns whether a replica receives and applies all of the primary's transactions, without much delay.
fn keeps_up(cx: &Context<'_>, server: &ServerId) -> bool {
    let channel = cx
        .cluster
        .primary_member()
        .zip(cx.fresh.get(server))
        .and_then(|(primary, facts)| facts.channel_from(&primary.identity, &primary.address, ""));
    channel.is_some_and(|channel| {
        channel.replicates()
            && channel.delay_s == 0
            && channel.lag_s.is_some_and(|lag| lag <= KEEPS_UP_WITHIN_S)
    })
}

/// Returns a replica's record, updated from its fresh facts.
fn observed(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> Option<ReplicaRecord> {
    let (before, started_at_s) = (cx.state.replica_record(&member.server), facts.started_at_s?);
    // A start time jitters, which is no reason for a log entry.
    let this_run =
        |recorded: Option<u64>| recorded.filter(|it| is_same_start(*it, started_at_s)).or(Some(started_at_s));
    let applied_in = match facts.channels.iter().any(is_started) {
        true => this_run(before.applied_in),
        false => before.applied_in.filter(|_| cx.state.is_stopped_by_restart(&member.server, facts)),
    };
    // Without GTIDs, only a node's memory shows that a relay log was discarded.
    let (watermark, none) = (cx.view.watermarks.get(&member.server), GtidSet::empty(cx.cluster.flavor));
    let has_caught_up = facts.gtid_on
        && facts.channels.iter().all(|channel| channel.by_gtid)
        && watermarks::possible_loss(watermark, facts, &none).is_none();
    let access = cx.observation(&member.server).and_then(|seen| seen.access.as_ref());
    // A node that has just started trusts the record only after its access check.
    let is_undecided = access.is_none()
        && before.caught_up_in.is_some_and(|run| is_same_start(run, started_at_s))
        && watermarks::lost_transactions(watermark, facts, &none).is_none();
    let is_due = |now: &Checkpoint| {
        before.checkpoint.is_none_or(|last| {
            last.written != now.written && last.at_s.abs_diff(now.at_s) >= CHECKPOINT_INTERVAL_S
        })
    };
    let checkpoint =
        Checkpoint::of(facts).filter(|now| cx.is_primary(&member.server) && facts.writable() && is_due(now));
    let is_in_doubt = cx.state.table_doubt(&member.server, Some(facts)).is_some();
    let was_lazy = before.lazy_redo_in.is_some_and(|run| is_same_start(run, started_at_s));
    // MariaDB keeps the position of such a channel in a file, which a crash leaves ahead of the tables too.
    let is_ahead_in_file = |(_, flush): (u32, u32)| {
        flush == 0 && cx.cluster.flavor == Flavor::MariaDb && facts.channels.iter().any(|it| !it.by_gtid)
    };
    let is_lazy =
        facts.durability.map_or(was_lazy, |it| facts.log_bin && has_lazy_redo(it) || is_ahead_in_file(it));
    let is_unsynced = facts.durability.map_or(before.is_unsynced, |settings| settings != (1, 1));
    let primary = cx.primary().map(|(_, facts)| facts);
    Some(ReplicaRecord {
        lazy_redo_in: if is_in_doubt {
            before.lazy_redo_in
        } else {
            this_run(before.lazy_redo_in).filter(|_| is_lazy)
        },
        lazy_binlog: before.lazy_binlog.filter(|_| is_in_doubt || was_lazy && is_lazy),
        is_unsynced,
        synced_binlogs: match is_unsynced && cx.state.feature_level >= SyncedBinlogs::LEVEL {
            true => SyncedBinlogs::UnsyncedIn(this_run(before.synced_binlogs.unsynced_run())?),
            false => before.synced_binlogs,
        },
        has_crashed: is_in_doubt && before.has_crashed,
        relay: Some(match cx.is_primary(&member.server) {
            true => Relay::default(),
            false => before.relay.unwrap_or_default().observed(facts, primary),
        }),
        has_marker: access.map_or(before.has_marker, |access| access.has_marker),
        applied_in,
        checkpoint: checkpoint.or(before.checkpoint),
        synced_after_commit: access
            .filter(|_| facts.writable())
            .map_or(before.synced_after_commit, |access| access.syncs_after_commit()),
        caught_up_in: this_run(before.caught_up_in).filter(|_| has_caught_up || is_undecided),
        // Without GTIDs its position shows a restore of the primary (`opening::check_positions`).
        keeps_up: !cx.is_primary(&member.server) && before.keeps_up
            || (has_caught_up || !facts.gtid_on) && keeps_up(cx, &member.server),
    })
}

/// Finds members whose record is outdated.
pub(super) fn changed(cx: &Context<'_>) -> Vec<Finding> {
    let changed = |(member, facts): (&Member, &ServerFacts)| {
        let record =
            observed(cx, member, facts).filter(|it| *it != cx.state.replica_record(&member.server))?;
        Some((member.server.clone(), record))
    };
    let replicas: BTreeMap<_, _> = cx.members().filter_map(changed).collect();
    if replicas.is_empty() { Vec::new() } else { vec![propose(cx, replicas)] }
}

/// Finds replicas that no longer keep up with a primary that takes writes.
pub(super) fn fallen_behind(cx: &Context<'_>) -> Vec<Finding> {
    if cx.primary().is_none_or(|(_, facts)| !facts.writable()) {
        return Vec::new();
    }
    let finding = |server: &ServerId| {
        let record =
            Some(cx.state.replica_record(server)).filter(|it| it.keeps_up && !keeps_up(cx, server))?;
        let replicas = [(server.clone(), ReplicaRecord { keeps_up: false, ..record })].into();
        Some(propose(cx, replicas).about(server).version(()))
    };
    cx.cluster.members.keys().filter_map(finding).collect()
}
