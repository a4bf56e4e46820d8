//! Keeps the record of how the replicas differ from their primary (`replicated::divergence`).

use super::{
    context::Context,
    intent::{Response, Task},
    rules::Finding,
};
use crate::{
    analysis::heartbeats,
    plan::errant,
    replicated::{
        Change,
        divergence::{self, ErrantRecord, Unsent, Update},
    },
    structure::Member,
};
use quorate_model::{
    binlog_export::ExportSelection,
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
};

fn propose(cx: &Context<'_>, update: Update) -> Task {
    Task::Propose(Change::RecordDivergence { cluster: cx.cluster.id.clone(), update })
}

fn is_recorded(cx: &Context<'_>) -> bool {
    cx.state.feature_level >= divergence::LEVEL
}

/// Finds writes of other members on the primary that are not on record.
pub(super) fn shared(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts)) = cx.primary().filter(|_| is_recorded(cx)) else { return Vec::new() };
    let (before, mut shared) = (cx.state.shared_writes(&cx.cluster.id), GtidSet::empty(cx.cluster.flavor));
    for member in cx.cluster.members.values() {
        let mut written =
            before.map_or_else(|| GtidSet::empty(cx.cluster.flavor), |it| it.written_by(&member.identity));
        // A co-primary may write all the time.
        let is_source = primary.source.as_ref() == Some(&member.server) && !written.is_empty();
        if member.server != primary.server && !is_source {
            written.merge(&facts.executed.written_by(&member.identity));
        }
        // If neither server has them any more, their GTIDs will be used again.
        if let Some(own) = cx.fresh.get(&member.server) {
            written = written.subtract(&written.subtract(&own.executed).subtract(&facts.executed));
        }
        shared.merge(&written);
    }
    let shared = Some(shared).filter(|shared| !shared.is_empty());
    Vec::from_iter((shared.as_ref() != before).then(|| Finding::new(propose(cx, Update::Shared(shared)))))
}

/// Finds transactions that a direct replica lacks and the primary has purged, if the record differs.
pub(super) fn unsent(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts)) = cx.primary().filter(|_| is_recorded(cx)) else { return Vec::new() };
    let Some(purged) = &facts.purged else { return Vec::new() };
    let (before, mut gtids) = (cx.state.unsent(cx.cluster), GtidSet::empty(cx.cluster.flavor));
    for replica in cx.cluster.replicas_of(&primary.server).filter(|it| it.is_in_service()) {
        let lacked = match cx.observation(&replica.server).and_then(|seen| seen.facts.as_deref()) {
            Some(last) if last.channels.iter().any(|channel| !channel.by_gtid) => None,
            Some(last) => facts.has_purged_for(&last.executed_or_received()),
            None => before.map(|before| before.intersection(purged)),
        };
        lacked.iter().for_each(|lacked| gtids.merge(lacked));
    }
    let gtids = Some(gtids).filter(|gtids| !gtids.is_empty());
    if gtids.as_ref() == before {
        return Vec::new();
    }
    let unsent = gtids.map(|gtids| Unsent { epoch: cx.cluster.epoch, gtids });
    vec![Finding::new(propose(cx, Update::Unsent(unsent))).version(before)]
}

/// A replica's record as its facts make it, and its errant transactions that have yet to be read.
struct Review {
    record: Option<ErrantRecord>,
    unread: Option<ExportSelection>,
}

/// Returns the transactions of a replica that a working primary lacks, and will not get from a source of its own.
fn lacked_by_primary(cx: &Context<'_>, facts: &ServerFacts) -> Option<GtidSet> {
    let (state, cluster) = (cx.state, cx.cluster);
    let (_, primary) = cx.primary().filter(|(_, primary)| primary.writable())?;
    let is_settled = cluster.active_recovery.is_none()
        && cluster.unresolved_history_loss().is_none()
        && cluster.members.values().all(|member| state.unfinished_promotion(cluster, member).is_none());
    let is_fed = primary.channels.iter().any(|it| it.replicates());
    let mut lacked = errant::unshared(state, cluster, facts, Some(&primary.executed_or_received()));
    if is_fed || state.outside_channel(&cluster.id).is_some() {
        lacked = lacked.subtract(&cluster.written_elsewhere(&lacked));
    }
    for source in primary.channels.iter().filter(|_| is_fed).filter_map(|it| cluster.source_of(it)) {
        lacked = lacked.subtract(&lacked.written_by(&source.identity));
    }
    is_settled.then(|| lacked.intersection(&facts.executed))
}

fn review(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> Review {
    let (state, cluster, none) = (cx.state, cx.cluster, GtidSet::empty(cx.cluster.flavor));
    let last_of = |server| cx.observation(server)?.facts.as_deref();
    let of_primary = cluster.primary.as_ref().and_then(last_of).map(|primary| &primary.executed);
    let lacked = lacked_by_primary(cx, facts);
    let mut errant = errant::of(state, cluster, (member, facts), of_primary, |_| none.clone());
    lacked.iter().for_each(|lacked| errant.merge(lacked));
    let beside_heartbeats = heartbeats::writers(cx.view.observations);
    let errant = errant::without_heartbeats(cluster, &errant, &beside_heartbeats, of_primary);
    let errant = errant.intersection(&facts.executed);
    if errant.is_empty() || cx.is_primary(&member.server) {
        return Review { record: None, unread: None };
    }
    // After a restore or a reset, the GTIDs on record will stand for other transactions.
    let before = state.errant_record(&cluster.id, &member.server);
    let before =
        before.filter(|it| facts.executed.contains(&it.harmless) && facts.executed.contains(&it.seen));
    let mut record = before.cloned().unwrap_or_else(|| ErrantRecord::new(cluster.flavor));
    let mut shared = record.harmless.clone();
    let masked = errant::masked(state, cluster, member);
    errant::known(state, cluster, of_primary).for_each(|known| shared.merge(&known.subtract(&masked)));
    record.harm.take_if(|harm| !errant.contains(harm.gtids()) || shared.contains(harm.gtids()));
    if let Some(lacked) = lacked.map(|it| it.intersection(&errant))
        && lacked.of_origins_in(&record.seen) != lacked
    {
        record.seen = lacked;
    }
    let wanted = errant.subtract(&record.harmless);
    let unread = (record.harm.is_none() && !wanted.is_empty()).then_some(ExportSelection { wanted, shared });
    Review { record: Some(record), unread }
}

/// Returns the members whose errant transactions can be told: replicas in service with one source, and the primary.
fn reviewed<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = (&'a Member, &'a ServerFacts)> {
    cx.members().filter(move |(member, facts)| {
        // An operator may be promoting a replica that is writable and receives nothing.
        let is_replica =
            matches!(&facts.channels[..], [only] if !facts.writable() || only.receiver != Receiver::Stopped);
        let counts = is_replica && member.is_in_service() && !member.is_binlog_server();
        is_recorded(cx) && facts.gtid_on && (counts || cx.is_primary(&member.server))
    })
}

/// Finds replicas whose record is outdated, or whose errant transactions have not been read.
pub(super) fn errant(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let Review { record, unread } = review(cx, member, facts);
        let before = cx.state.errant_record(&cx.cluster.id, &member.server);
        let is_new = before.is_none() && record == Some(ErrantRecord::new(cx.cluster.flavor));
        let task = match record.as_ref() == before || is_new {
            true => Task::Examine(member.address.clone(), Box::new(unread?)),
            false => propose(cx, Update::Errant(member.server.clone(), record.map(Box::new))),
        };
        Some(Finding::new(task).about(&member.address).version(before))
    };
    reviewed(cx).filter_map(finding).collect()
}

/// Records what a replica's binlogs have shown.
pub(super) fn record_examination(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let (member, facts) = reviewed(cx).find(|(member, _)| member.address.to_string() == subject)?;
    let (Response::Examined(result), Some(mut record)) = (response, review(cx, member, facts).record) else {
        return None;
    };
    match result {
        Ok(examination) => record.add(examination),
        Err(why) => return Some(Task::Fail(format!("{subject}: {why}"))),
    }
    Some(propose(cx, Update::Errant(member.server.clone(), Some(Box::new(record)))))
}
