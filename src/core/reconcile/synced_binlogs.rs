//! Records from which binlog on a MariaDB server has synced every commit, which `plan::torn_binlog` needs.

use super::{
    context::Context,
    intent::{Response, Task},
    replica_records,
    rules::Finding,
};
use crate::{
    replicated::returns::{ReplicaRecord, SyncedBinlogs},
    step::position::binlog_number,
    structure::Member,
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    server::Flavor,
};

fn lacks_record(cx: &Context<'_>, (member, facts): &(&Member, &ServerFacts)) -> bool {
    cx.cluster.flavor == Flavor::MariaDb
        && cx.state.feature_level >= SyncedBinlogs::LEVEL
        && facts.log_bin
        && facts.syncs_every_commit()
        && cx.state.replica_record(&member.server).synced_binlogs.first().is_none()
}

/// Finds the members that sync every commit, and whose first such binlog is not on record.
pub(super) fn unknown(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, _): (&Member, _)| {
        Finding::new(Task::ListBinlogs(member.address.clone())).about(&member.address)
    };
    cx.members().filter(|it| lacks_record(cx, it)).map(finding).collect()
}

/// Records the newest binlog in the listing, or the next one if unsynced commits may be in it.
pub(super) fn record(cx: &Context<'_>, subject: &str, listing: Response) -> Option<Task> {
    let (member, facts) =
        cx.members().find(|it| it.0.address.to_string() == subject && lacks_record(cx, it))?;
    let before = cx.state.replica_record(&member.server);
    let newest = binlog_number(&listing.binlogs()?.last()?.0)?;
    let synced_binlogs = match before.synced_binlogs.unsynced_run() {
        None => SyncedBinlogs::AllFrom(newest),
        // A restart begins a new file.
        Some(run) => {
            SyncedBinlogs::From(newest.saturating_add(is_same_start(run, facts.started_at_s?).into()))
        }
    };
    let record = ReplicaRecord { synced_binlogs, ..before };
    Some(replica_records::propose(cx, [(member.server.clone(), record)].into()).task)
}
