//! Whether the recorded primary may become writable again: after a restart, a fence that is rolled back, or a
//! recovery that has failed. It may if it holds every write that it or a failed candidate has taken, and no other
//! server may take any.
//!
//! If the failed candidate holds more, its promotion is resumed instead (`succession`), unless no client can have seen
//! those writes commit.

pub(crate) mod returned;

use super::{guard, rejoin::could_be_trimmed, watermarks::Watermarks};
use crate::{
    replicated::{Decision, Recovery, State, lazy_redo::TableDoubt},
    step::{
        Coordinates,
        position::{order, received},
    },
    structure::{Cluster, Member, MemberState, starts::WriteMode},
};
use quorate_model::{
    address::Address,
    facts::{Receiver, ServerFacts, is_same_start},
    gtid::GtidSet,
    server::{Flavor, ServerId},
    text::count,
};

/// The advice for a primary and a failed candidate that each have writes which the other lacks.
pub(super) const CHOOSE_A_HISTORY: &str =
    "`quorate explain ReadOnlyPrimary` shows how to choose between them";

/// A reason for which a server must not be made writable.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("an operator has made it read-only")]
    Requested,
    #[error("it has lost transactions, and would reuse their GTIDs (see the problem HistoryRewritten)")]
    HistoryLoss,
    #[error(
        "recovery {recovery} failed after it may have made {candidate} writable, which may hold later writes"
    )]
    UnsettledCandidate { recovery: u64, candidate: Address },
    #[error("it lacks {errant}, which {candidate} has from a failed recovery. {}", CHOOSE_A_HISTORY)]
    DivergedCandidate { candidate: Address, errant: String },
    #[error("{0} is unreachable, and may have acknowledged a write of a failed recovery's candidate")]
    UnreadAcker(Address),
    #[error("it {0}. Promote a replica, or accept that with `quorate read-only off`")]
    Tables(TableDoubt),
    #[error("{0} is writable")]
    OtherWriter(Address),
    #[error(
        "it lost transactions in its restart ({0}). Promote a replica: quorate failover CLUSTER --waive verdict"
    )]
    LostOwnWrites(GtidSet),
    #[error("{holder} has {missing}, which the candidate of a failed recovery wrote")]
    LacksCandidatesWrites { holder: Address, missing: GtidSet },
    #[error(
        "it has no GTIDs and does not sync its commits, so its restart may have shortened its binlog, and {0} has not \
         reconnected to show otherwise"
    )]
    UnconfirmedPosition(Address),
    #[error(
        "a restart has shortened its binlog, of which {0} has received more. Unless it has taken writes since, promote \
         that replica: quorate failover CLUSTER --to {0} --waive verdict --waive loss"
    )]
    ShortenedBinlog(Address),
    #[error(
        "it may have lost data in its restart, and {0}, which may hold a write that it lost, is unreachable"
    )]
    UnreadReplica(String),
    #[error("it may have lost transactions in its restart, and no replica has caught up with it yet")]
    NoSuccessor,
    #[error("semi-sync is not in effect on it, so its commits would not be protected")]
    SemiSyncOff,
    #[error(
        "its commits would hang, because they wait for {} and {connected} can acknowledge. Start a replica and its \
         replication, or run `quorate semi-sync off CLUSTER`",
        count(*acks, "semi-sync replica")
    )]
    TooFewAckers { acks: usize, connected: usize },
}

/// Returns the failed promotions that still count. One does not if the primary has gone on taking writes, and the
/// candidate is quarantined. Keeping the primary read-only after a later restart would then save nothing.
fn open_failures<'a>(
    state: &'a State,
    cluster: &'a Cluster,
) -> impl Iterator<Item = (&'a Recovery, &'a Decision)> {
    state.failed_promotions(cluster).filter(|(failed, decision)| {
        let candidate = cluster.members.get(&decision.candidate.server);
        let is_quarantined = candidate.is_some_and(|member| member.is_quarantined());
        !(is_quarantined && state.has_reopened_since(failed))
    })
}

/// Returns whether the primary has overtaken a failed candidate: the ackers were taken back before they had any of
/// the candidate's writes, which were therefore never confirmed, and have received later ones of the primary since.
pub(super) fn is_overtaken<'a>(
    state: &State,
    cluster: &Cluster,
    candidate: &Member,
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
) -> bool {
    let failures: Vec<_> =
        state.failed_promotions(cluster).filter(|(_, it)| it.candidate.server == candidate.server).collect();
    let (Some(primary), Some(own)) = (cluster.primary_member(), read(&candidate.server)) else {
        return false;
    };
    let is_taken_back = |must_hold: &GtidSet, facts: &ServerFacts| {
        facts.channels.iter().all(|channel| channel.is_from(&primary.identity, &primary.address))
            && must_hold.contains(&facts.executed_or_received().written_by(&candidate.identity))
    };
    let has_confirmed_nothing = |(failed, decision): &(&Recovery, &Decision)| {
        state.has_confirmed_nothing(failed)
            && (decision.ackers.iter()).all(|acker| {
                read(&acker.target.server).is_some_and(|facts| is_taken_back(&decision.must_hold, facts))
            })
    };
    let mut ackers = failures.iter().flat_map(|(_, it)| &it.ackers).filter_map(|it| read(&it.target.server));
    // The task loses that mark if a node finds the candidate writable without semi-sync.
    state.rejoin_task_of(&candidate.server).is_some_and(|task| task.semi_sync)
        && state.is_fence_settled(candidate)
        && failures.iter().all(has_confirmed_nothing)
        && ackers
            .any(|facts| !own.executed.contains(&facts.executed_or_received().written_by(&primary.identity)))
}

/// Checks what the log shows. `is_compared` says whether the caller compares a failed candidate with the primary.
fn check_record(
    state: &State,
    cluster: &Cluster,
    is_compared: impl Fn(&Member) -> bool,
) -> Result<(), Obstacle> {
    if cluster.is_read_only_by_request() {
        return Err(Obstacle::Requested);
    }
    let loss = cluster.primary.as_ref().and_then(|primary| cluster.history_losses.get(primary));
    if loss.is_some_and(|loss| !loss.is_accepted) {
        return Err(Obstacle::HistoryLoss);
    }
    // An operator can forget a candidate that cannot be compared.
    let is_settled = |decision: &Decision| {
        let Some(member) = cluster.members.get(&decision.candidate.server) else { return true };
        let by_gtid = decision.special.by_position.is_none();
        match &member.state {
            // By position, a server without a channel rejoins only if its binlogs end where it was promoted.
            MemberState::Normal => true,
            MemberState::Changed { .. } => state.rejoin_task_of(&member.server).is_none(),
            MemberState::Quarantined { errant, .. } => by_gtid && errant.is_empty(),
            MemberState::Replaced => by_gtid && is_compared(member),
        }
    };
    let Some((recovery, decision)) = open_failures(state, cluster).find(|(_, it)| !is_settled(it)) else {
        return Ok(());
    };
    let candidate = decision.candidate.address.clone();
    Err(match &cluster.members[&decision.candidate.server].state {
        MemberState::Quarantined { errant, .. } if !errant.is_empty() => {
            Obstacle::DivergedCandidate { candidate, errant: errant.clone() }
        }
        _ => Obstacle::UnsettledCandidate { recovery: recovery.id, candidate },
    })
}

/// Checks the log and the readings. `read` returns the fresh facts of a member.
pub(crate) fn check<'a>(
    state: &State,
    cluster: &Cluster,
    (primary, facts): (&Member, &ServerFacts),
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
    watermarks: &Watermarks,
) -> Result<(), Obstacle> {
    // Where servers rejoin, that comes first, because it also brings the ackers back.
    check_record(state, cluster, |candidate| {
        !state.policy_of(&cluster.id).rejoin
            && state.is_fence_settled(candidate)
            && read(&candidate.server).is_some()
            || is_overtaken(state, cluster, candidate, &read)
    })?;
    let mut others = cluster.members.values().filter(|member| member.server != primary.server);
    if let Some(writer) = others.find(|member| read(&member.server).is_some_and(ServerFacts::writable)) {
        return Err(Obstacle::OtherWriter(writer.address.clone()));
    }
    check_own_writes(cluster, (primary, facts), &read, watermarks)?;
    state.table_doubt(&primary.server, Some(facts)).map_or(Ok(()), |doubt| Err(Obstacle::Tables(doubt)))?;
    check_candidates_writes(state, cluster, (primary, facts), read, watermarks)
}

/// Checks that the primary has every transaction of its own that any server has had.
fn check_own_writes<'a>(
    cluster: &Cluster,
    (primary, facts): (&Member, &ServerFacts),
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
    watermarks: &Watermarks,
) -> Result<(), Obstacle> {
    // An operator has accepted the loss of what the holders of a history loss have.
    let counts = |server: &ServerId| guard::shares_history(cluster, (server, None), &primary.server).is_ok();
    let mut written = GtidSet::empty(cluster.flavor);
    for (server, watermark) in watermarks.iter().filter(|(server, _)| counts(server)) {
        let own = watermark.held.written_by(&primary.identity);
        if *server != primary.server || !may_be_uncommitted(cluster, facts, &own) {
            written.merge(&own);
        }
    }
    let others = cluster.members.keys().filter(|server| **server != primary.server && counts(server));
    for other in others.filter_map(read) {
        written.merge(&other.executed_or_received().written_by(&primary.identity));
    }
    if !facts.executed.contains(&written) {
        return Err(Obstacle::LostOwnWrites(written.subtract(&facts.executed)));
    }
    Ok(())
}

/// Returns whether what the primary lacks of the transactions that it has `shown` may never have been committed. MariaDB
/// shows a GTID before its binlog is synced. Such a transaction matters only if a replica has it.
fn may_be_uncommitted(cluster: &Cluster, facts: &ServerFacts, shown: &GtidSet) -> bool {
    cluster.flavor == Flavor::MariaDb
        && facts.syncs_every_commit()
        && !wrote_unsynced(cluster)
        && could_be_trimmed(facts, shown)
}

/// Checks that the server which is about to become writable has all that the candidates of failed recoveries wrote.
pub(crate) fn check_candidates_writes<'a>(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, &ServerFacts),
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
    watermarks: &Watermarks,
) -> Result<(), Obstacle> {
    for (failed, Decision { candidate, ackers, .. }) in open_failures(state, cluster) {
        // Once the primary has been writable again, a later restart is an ordinary one.
        let is_primary = cluster.primary.as_ref() == Some(&member.server);
        let is_past = is_primary && state.has_reopened_since(failed);
        let is_covered = is_past || read(&candidate.server).is_some_and(ServerFacts::syncs_every_commit);
        let is_unread = |server| cluster.members.contains_key(server) && read(server).is_none();
        if let Some(acker) = ackers.iter().find(|acker| !is_covered && is_unread(&acker.target.server)) {
            return Err(Obstacle::UnreadAcker(acker.target.address.clone()));
        }
        let is_given_up = |holder: &Member| {
            is_primary && holder.server == candidate.server && is_overtaken(state, cluster, holder, &read)
        };
        // The candidate had no such write when it rejoined, so only its ackers can have one. Any other is errant.
        let has_rejoined =
            is_past && cluster.members.get(&candidate.server).is_some_and(|it| it.is_in_service());
        let may_hold = |holder: &Member| {
            !has_rejoined || ackers.iter().any(|acker| acker.target.server == holder.server)
        };
        for holder in cluster.members.values().filter(|holder| may_hold(holder) && !is_given_up(holder)) {
            let seen = watermarks.get(&holder.server).map(|watermark| watermark.held.clone());
            let Some(held) = read(&holder.server).map(ServerFacts::executed_or_received).or(seen) else {
                continue;
            };
            let missing = held.written_by(&candidate.identity).subtract(&facts.executed);
            if !missing.is_empty() {
                return Err(Obstacle::LacksCandidatesWrites { holder: holder.address.clone(), missing });
            }
        }
    }
    Ok(())
}

/// Returns whether the primary has restarted after it wrote without syncing, and has not been writable since.
pub(crate) fn may_have_shortened_binlog(cluster: &Cluster) -> bool {
    wrote_unsynced(cluster) && cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly)
}

pub(crate) fn wrote_unsynced(cluster: &Cluster) -> bool {
    let start = cluster.primary.as_ref().and_then(|primary| cluster.starts.servers.get(primary));
    start.is_some_and(|start| start.wrote_unsynced)
}

/// Returns whether the primary is read-only after a restart or a failed recovery, so that [`returned`] applies.
/// The restart need not be on record yet.
pub(crate) fn has_returned(cluster: &Cluster, facts: &ServerFacts) -> bool {
    let has_restarted = cluster.primary_run().is_some_and(|run| {
        run.mode == WriteMode::LeftReadOnly
            || facts.started_at_s.is_some_and(|started_at_s| !is_same_start(run.started_at_s, started_at_s))
    });
    facts.read_only && has_restarted
}

/// Returns whether the read-only primary has no GTIDs that would show a loss, so that it must pass [`check_positions`].
pub(crate) fn needs_positions(cluster: &Cluster, facts: &ServerFacts) -> bool {
    !facts.gtid_on && has_returned(cluster, facts)
}

/// Checks that no replica has received more than a restarted primary without GTIDs still has. `ends` has the end of each
/// of its binlogs, oldest first.
pub(crate) fn check_positions<'a>(
    cluster: &Cluster,
    (primary, ends): (&Member, &[Coordinates]),
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
) -> Result<(), Obstacle> {
    let counts =
        |member: &&Member| member.is_in_service() || cluster.durability.ackers().contains(&member.server);
    let mut replicas: Vec<_> = (cluster.members.values().filter(counts))
        .filter_map(|member| {
            let facts = read(&member.server)?;
            Some((member, facts.channel_from(&primary.identity, &primary.address, &member.channel)?))
        })
        .collect();
    replicas.sort_by_key(|(_, channel)| std::cmp::Reverse(order(received(channel))));
    let size_of = |file: &String| ends.iter().find(|end| end.0 == *file).map(|end| end.1);
    // A primary that syncs its commits loses some only in a restore, which leaves it behind every replica.
    let is_durable =
        !wrote_unsynced(cluster) && read(&primary.server).is_some_and(ServerFacts::syncs_every_commit);
    for (member, channel) in replicas {
        let at @ (file, offset) = received(channel);
        if size_of(file).is_some_and(|size| *offset > size)
            || ends.last().is_some_and(|end| order(at) > order(end))
        {
            return Err(Obstacle::ShortenedBinlog(member.address.clone()));
        }
        if is_durable || ends.last().is_some_and(|(current, _)| current == file) {
            continue;
        }
        // The reading of a replica that receives may be older than the restart. And if only the current file is left,
        // the purged one in which a replica stands may be the one that the restart has ended.
        if channel.receiver != Receiver::Stopped || ends.len() < 2 {
            return Err(Obstacle::UnconfirmedPosition(member.address.clone()));
        }
    }
    Ok(())
}

/// Returns whether a rollback may undo its fence of the old primary. A primary that was writable when the recovery
/// began was so by an operator's decision, or by these rules, and gets that back.
pub(crate) fn may_unfence(state: &State, cluster: &Cluster) -> bool {
    let is_in_downtime =
        cluster.primary.as_ref().is_some_and(|primary| state.downtimes.contains_key(primary));
    match cluster.primary_run().map_or(WriteMode::Writable, |run| run.mode) {
        WriteMode::Writable => !cluster.is_read_only_by_request(),
        WriteMode::SetReadOnly if is_in_downtime => false,
        WriteMode::SetReadOnly | WriteMode::LeftReadOnly => {
            cluster.unresolved_history_loss().is_none() && check_record(state, cluster, |_| false).is_ok()
        }
    }
}
