//! Rules that notice when the primary has lost transactions (`core::structure::history_losses`). Any of three findings
//! proves that:
//!
//! - Its GTID set has shrunk between two probes.
//! - It has restarted, and its new binlog begins before a position that it had reached. That still shows after
//!   clients have reused the GTIDs.
//! - A replica has transactions that the primary wrote and lacks.

use std::sync::Arc;

use super::{
    context::Context,
    intent::{Response, Task},
    rules::Finding,
};
use crate::mutant::{Mutant, is_injected};
use crate::{
    analysis::observation::{Discontinuity, is_earlier_binlog},
    plan::rejoin::FATAL_SOURCE_ERRORS,
    replicated::{Change, reseed::rewind},
    step::{Coordinates, position::next_binlog_name},
    structure::{Member, history_losses::HistoryLoss},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// How long after its return a replaced primary is still checked once it has rejoined, in milliseconds. Later, an
/// operator may have reset its binlogs.
const REJOINED_CHECK_MS: u64 = 60_000;

/// Returns the primary, unless its history loss is on record already.
fn unsuspected_primary<'a>(cx: &'a Context<'_>) -> Option<(&'a Member, &'a ServerFacts)> {
    let (primary, facts) = cx.primary().filter(|_| !is_injected(Mutant::HistoryLossNotRecorded))?;
    let recorded = cx.cluster.history_losses.get(&primary.server);
    recorded.is_none_or(|loss| loss.is_accepted).then_some((primary, facts))
}

fn discontinuity<'a>(cx: &Context<'a>, primary: &Member) -> Option<&'a Discontinuity> {
    let seen = cx.observation(&primary.server)?.discontinuity.as_deref()?;
    let confirmed = cx.state.confirmed.get(&primary.server).copied();
    (seen.epoch == cx.cluster.epoch && seen.confirmed == confirmed).then_some(seen)
}

fn propose(cx: &Context<'_>, server: &Member, loss: HistoryLoss) -> Task {
    Task::Propose(Change::RecordHistoryLoss {
        cluster: cx.cluster.id.clone(),
        generation: cx.cluster.generation,
        server: server.server.clone(),
        loss: Box::new(loss),
    })
}

/// Returns the task that records a loss. A member counts as a holder unless a reading shows otherwise.
fn record(cx: &Context<'_>, primary: &Member, mut lost: GtidSet, kept: &GtidSet) -> Task {
    // The last transactions before a crash may have reached a replica, but no probe of the primary.
    let cut_off = cx.members().filter(|(member, facts)| is_cut_off(cx, member, facts));
    cut_off.for_each(|(_, facts)| lost.merge(&written_and_lost(primary, kept, facts)));
    let mut loss = HistoryLoss { lost, kept: kept.clone(), holders: Default::default(), is_accepted: false };
    let others = cx.cluster.members.keys().filter(|server| **server != primary.server);
    loss.holders = others.filter(|server| may_hold(cx.fresh.get(*server), &loss)).cloned().collect();
    propose(cx, primary, loss)
}

fn may_hold(facts: Option<&Arc<ServerFacts>>, loss: &HistoryLoss) -> bool {
    facts.is_none_or(|facts| !loss.disputed_on(facts).is_empty())
}

/// Returns the task that records the loss if the primary had only `kept` after the discontinuity.
fn record_if_lost(cx: &Context<'_>, seen: &Discontinuity, before: &GtidSet, kept: &GtidSet) -> Option<Task> {
    let (primary, lost) = (cx.cluster.primary_member()?, kept.lost_since(before));
    // MariaDB shows a GTID before its commit is durable. A crash may then roll the transaction back although the
    // server syncs every commit, and that matters only if a replica has it.
    let may_be_uncommitted = cx.cluster.flavor == Flavor::MariaDb && seen.has_restarted && seen.was_durable;
    let is_on_replica = || {
        let of_replicas = cx.view.watermarks.iter().filter(|(server, _)| **server != primary.server);
        !has_been_reopened(cx, primary, seen)
            && of_replicas
                .into_iter()
                .any(|(_, mark)| !mark.held.subtract(kept).intersection(&lost).is_empty())
    };
    (!lost.is_empty() && (!may_be_uncommitted || is_on_replica())).then(|| record(cx, primary, lost, kept))
}

/// Returns whether a primary that restarted read-only may have taken writes since. It was compared with its replicas
/// before that, and what they have now may be its new transactions.
fn has_been_reopened(cx: &Context<'_>, primary: &Member, seen: &Discontinuity) -> bool {
    let server = &primary.server;
    let has_written = |facts: &Arc<ServerFacts>| facts.writable() || facts.executed != seen.after;
    cx.observation(server).and_then(|observation| observation.boot).is_some_and(|boot| boot.read_only)
        && (cx.view.moving.contains(server) || cx.fresh.get(server).is_some_and(has_written))
}

/// Finds a primary whose GTID set has shrunk.
pub(super) fn shrunk(cx: &Context<'_>) -> Vec<Finding> {
    let seen = unsuspected_primary(cx).and_then(|(primary, _)| discontinuity(cx, primary));
    let task = seen.and_then(|seen| record_if_lost(cx, seen, &seen.before, &seen.after));
    task.map(|task| Finding::new(task).version(cx.cluster.generation)).into_iter().collect()
}

/// Returns the servers that restarted as the primary and have no history loss on record: the primary itself, and its
/// predecessors once they are fenced.
fn restarted_servers<'a>(cx: &'a Context<'_>) -> Vec<(&'a Member, &'a ServerFacts, &'a Discontinuity)> {
    let primary = unsuspected_primary(cx)
        .and_then(|(primary, facts)| Some((primary, facts, discontinuity(cx, primary)?)));
    let replaced = cx.cluster.members.values().filter_map(|member| {
        let server = &member.server;
        let seen = cx.observation(server)?.discontinuity.as_deref()?;
        let facts = &**cx.fresh.get(server)?;
        let is_recent = seen.noticed_ms.is_some_and(|at_ms| cx.view.now_ms < at_ms + REJOINED_CHECK_MS);
        let is_suspect = (is_recent || !member.is_in_service())
            && cx.primary().is_some_and(|(primary, _)| primary.server != *server)
            && !facts.writable()
            && seen.epoch < cx.cluster.epoch
            && seen.confirmed == cx.state.confirmed.get(server).copied()
            && !cx.cluster.history_losses.contains_key(server)
            // It has fetched what it had trimmed, after a check that it has written nothing since its start.
            && (facts.channels.is_empty() || !cx.has_restarted_trimming(server));
        is_suspect.then_some((member, facts, seen))
    });
    primary.into_iter().chain(replaced).filter(|(_, _, seen)| seen.has_restarted).collect()
}

/// Finds a primary that has restarted, and reads the name of its current binlog. That one shows nothing after a second
/// restart or a rotation, so each binlog that follows one that a replica was reading is a subject too.
pub(super) fn restarted(cx: &Context<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (member, facts, seen) in restarted_servers(cx) {
        let read = seen.received.keys().filter(|_| !facts.syncs_every_commit());
        let older = read.filter_map(|file| Some(format!("{} {}", member.server.0, next_binlog_name(file)?)));
        findings.extend([member.server.0.clone()].into_iter().chain(older).map(|subject| {
            Finding::new(binlog_status(member, facts)).about(&subject).version((&seen.before, &seen.received))
        }));
    }
    findings
}

/// Returns the task that records the loss of a replaced primary, if it has reused GTIDs that its successor has. It
/// would otherwise look healthy, and a reseed would take those transactions for shared ones and not save them.
fn record_if_reused(cx: &Context<'_>, member: &Member, before: &GtidSet, kept: GtidSet) -> Option<Task> {
    let holders = cx.cluster.members.keys().filter(|server| **server != member.server).cloned().collect();
    let loss = HistoryLoss { lost: kept.lost_since(before), kept, holders, is_accepted: false };
    let is_reused = [&member.server, cx.cluster.primary.as_ref()?]
        .iter()
        .all(|server| may_hold(cx.fresh.get(*server), &loss));
    (is_reused && !loss.lost.is_empty()).then(|| propose(cx, member, loss))
}

/// Returns the task that reads the end of a server's binlogs.
pub(super) fn binlog_status(server: &Member, facts: &ServerFacts) -> Task {
    let sql = match facts.identity.flavor == Flavor::MySql && facts.version.at_least((8, 2, 0)) {
        true => "SHOW BINARY LOG STATUS",
        false => "SHOW MASTER STATUS",
    };
    query(server, sql.to_owned())
}

/// Returns the coordinates in the response to [`binlog_status`].
pub(super) fn binlog_end(response: &Response, server: &Member) -> Option<Coordinates> {
    let Response::Rows(rows) = response else { return None };
    let [Some(file), Some(offset), ..] = &rows.get(&server.address)?.as_ref().ok()?[..] else { return None };
    Some((file.clone(), offset.parse().ok()?))
}

fn query(server: &Member, sql: String) -> Task {
    Task::Query { addresses: vec![server.address.clone()], sql }
}

/// Reads the event that lists the transactions before that binlog, and compares them with the earlier set.
pub(super) fn compare_binlog_start(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let (server, older) =
        subject.split_once(' ').map_or((subject, None), |(server, file)| (server, Some(file)));
    let (primary, facts, seen) =
        restarted_servers(cx).into_iter().find(|(member, ..)| member.server.0 == server)?;
    let Response::Rows(mut rows) = response else { return None };
    match &rows.remove(&primary.address)?.ok()?[..] {
        [Some(file), _, Some(kind), _, _, Some(list)] if kind == "Previous_gtids" || kind == "Gtid_list" => {
            let mut kept = GtidSet::parse(cx.cluster.flavor, list.trim_matches(['[', ']'])).ok()?;
            // MySQL's list omits what the server got from a backup.
            facts.purged.iter().for_each(|purged| kept.merge(purged));
            let (mut own, probed) = (seen.sent_before(file), seen.before.written_by(&primary.identity));
            // The last probe may have come after the start of an older binlog.
            if older.is_none() {
                own.merge(&probed);
            }
            kept.merge(&seen.before.subtract(&probed));
            match cx.is_primary(&primary.server) {
                true => record_if_lost(cx, seen, &own, &kept),
                // A restart never begins the first binlog; a reset does.
                false if file.ends_with(".000001") => None,
                false => record_if_reused(cx, primary, &own, kept),
            }
        }
        [Some(file), _, Some(kind), _, _, _] if kind == "Start_encryption" => read_event(primary, file, 2),
        [Some(file), _, _, _] | [Some(file), _, _, _, _] => match older {
            Some(older) => read_event(primary, older, 1).filter(|_| is_earlier_binlog(older, file)),
            None => read_event(primary, file, 1),
        },
        _ => None,
    }
}

fn read_event(server: &Member, file: &str, index: u32) -> Option<Task> {
    let is_plain = file.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_plain.then(|| query(server, format!("SHOW BINLOG EVENTS IN '{file}' LIMIT {index},1")))
}

/// Returns whether a replica in service is not receiving, so that nothing in its set is still on its way.
fn is_cut_off(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> bool {
    !cx.is_primary(&member.server)
        && member.is_in_service()
        && facts.channels.len() <= 1
        && facts.channels.iter().all(|channel| channel.receiver != Receiver::Running)
}

fn written_and_lost(primary: &Member, executed: &GtidSet, replica: &ServerFacts) -> GtidSet {
    executed.lost_since(&replica.executed_or_received().written_by(&primary.identity))
}

/// Returns the transactions that a replica has and that the primary wrote and has lost. A MySQL primary sends a
/// transaction before it lists it, so a difference counts only if no commit can be under way.
fn ahead_of_primary(cx: &Context<'_>, primary: &ServerFacts, replica: &ServerFacts) -> Option<GtidSet> {
    let member = cx.cluster.primary_member()?;
    let errors = || replica.channels.iter().filter_map(|channel| channel.receiver_error.as_ref());
    let is_idle = cx.observation(&member.server).is_some_and(|seen| seen.pending_commits.is_empty())
        && primary.semi_sync.source_waiting.unwrap_or(0) == 0;
    let is_proven = is_idle || errors().any(|(code, _)| FATAL_SOURCE_ERRORS.contains(code));
    Some(written_and_lost(member, &primary.executed, replica)).filter(|lost| is_proven && !lost.is_empty())
}

/// Finds replicas that seem to be ahead of the primary. They are read again, and the primary after them.
pub(super) fn replica_ahead(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, primary_facts)) = unsuspected_primary(cx) else { return Vec::new() };
    let is_ahead = |(member, facts): &(&Member, &ServerFacts)| {
        is_cut_off(cx, member, facts) && ahead_of_primary(cx, primary_facts, facts).is_some()
    };
    let ahead: Vec<_> = cx.members().filter(is_ahead).map(|(member, _)| member.address.clone()).collect();
    match ahead.is_empty() {
        true => Vec::new(),
        false => vec![Finding::new(Task::Read(vec![ahead, vec![primary.address.clone()]]))],
    }
}

pub(super) fn record_if_ahead(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    let read = |member: &Member| {
        let facts = response.facts_at(&member.address)?.as_ref().ok();
        facts.filter(|facts| member.identity.matches(&facts.identity))
    };
    let (primary, _) = unsuspected_primary(cx)?;
    let primary_facts = read(primary)?;
    let lost = cx.cluster.members.values().find_map(|member| {
        ahead_of_primary(cx, primary_facts, read(member).filter(|facts| is_cut_off(cx, member, facts))?)
    })?;
    Some(record(cx, primary, lost, &primary_facts.executed))
}

/// Finds holders that could not be read when the history loss was recorded, and that turn out to have none of the
/// lost transactions. Also finds members that have since fetched them from a holder.
pub(super) fn changed_holders(cx: &Context<'_>) -> Vec<Finding> {
    let changed = |(server, recorded): (&ServerId, &HistoryLoss)| {
        let may_change = match recorded.is_accepted {
            true => cx.state.feature_level >= rewind::LEVEL,
            false => cx.is_primary(server),
        };
        // One that is out of service leaves when it rejoins.
        let stays = |holder: &ServerId| {
            may_hold(cx.fresh.get(holder), recorded)
                || recorded.is_accepted
                    && cx.cluster.members.get(holder).is_some_and(|it| !it.is_in_service())
        };
        let has_fetched = |(member, facts): &(&Member, &ServerFacts)| {
            !recorded.is_accepted
                && member.server != *server
                && member.source.as_ref().is_some_and(|source| recorded.holders.contains(source))
                && !recorded.disputed_on(facts).is_empty()
        };
        let added = cx.members().filter(has_fetched).map(|(member, _)| &member.server);
        let holders = recorded.holders.iter().filter(|it| stays(it)).chain(added).cloned().collect();
        let loss = HistoryLoss { holders, ..recorded.clone() };
        let member = cx.cluster.members.get(server).filter(|_| may_change && loss != *recorded)?;
        Some(Finding::new(propose(cx, member, loss)))
    };
    cx.cluster.history_losses.iter().find_map(changed).into_iter().collect()
}
