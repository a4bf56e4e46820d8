//! Two questions about a recovery: was anything lost, and what is left to do.

use super::Level;
use crate::{
    refusal::format_seconds,
    replicated::{Ending, Recovery, RecoveryKind, State, loss::LossVerdict, recovery::Waiver},
    structure::{Cluster, Durability, Member, MemberState},
};
use quorate_model::{address::Address, gtid::GtidSet, text::count};

/// Whether a recovery has lost a write that a client saw commit.
#[derive(Debug, Clone, PartialEq)]
pub struct DataLoss {
    /// The stable name that clients see.
    pub verdict: &'static str,
    /// The evidence.
    pub text: String,
    /// The least number of transactions that the new primary lacks.
    pub transactions: u64,
}

/// Returns the least number of transactions in `lost`. A MariaDB set names only the last of them, so they are counted from
/// what the new primary holds.
pub fn count_lost(held: &GtidSet, lost: &GtidSet) -> u64 {
    match lost {
        _ if lost.is_empty() => 0,
        GtidSet::MariaDb(_) => held.count_missing(&lost.position()).max(1),
        _ => GtidSet::empty(lost.flavor()).count_missing(lost),
    }
}

pub fn data_loss(state: &State, recovery: &Recovery) -> DataLoss {
    let (lost, decision, old) =
        (state.lost_by(recovery), recovery.decision.as_ref(), &recovery.old_primary.address);
    let transactions = lost.as_ref().zip(decision).map_or(0, |(lost, it)| count_lost(&it.must_hold, lost));
    let lacks = lost.map(|lost| {
        let extent = if matches!(lost, GtidSet::MariaDb(_)) { "up to " } else { "" };
        format!("the new primary lacks {} ({extent}{lost})", count(transactions, "transaction"))
    });
    let doubt = recovery.loss_doubt();
    let retired = decision.and_then(|it| it.special.unread_retired.first());
    let is_protected = recovery.relies_on_semi_sync();
    let (verdict, text) = match (recovery.ending, recovery.loss_verdict, lacks) {
        (None, ..) => ("pending", "the recovery is still running".to_owned()),
        (Some(Ending::Cancelled), ..) => ("not_promoted", "no server was promoted".into()),
        (Some(Ending::Failed), ..) => ("unknown", "the recovery did not complete".into()),
        (_, Some(LossVerdict::NoneLost), None) => ("none", format!("the new primary has every transaction of {old}")),
        (_, Some(LossVerdict::NoneLost), Some(lacks)) => ("none", format!("{lacks}, which no client saw commit")),
        (_, Some(LossVerdict::Unknown), Some(lacks)) => ("unknown", format!("{lacks}, which clients may have seen commit")),
        (_, Some(LossVerdict::Unknown), None) => {
            ("unknown", format!("{old} has nothing more, but it does not sync every commit, or it has been restored"))
        }
        (_, _, Some(lacks)) if !is_protected => ("lost", lacks),
        (_, _, lacks) if let Some(doubt) = doubt => {
            ("unknown", format!("{}, and {doubt}", lacks.unwrap_or_else(|| "no loss was seen".into())))
        }
        _ if let Some(retired) = retired.filter(|_| is_protected) => {
            ("unknown", format!("the retired replica {retired} could not be read, and may alone have acknowledged writes"))
        }
        _ if recovery.kind == RecoveryKind::Switchover => {
            ("none", "the new primary applied every transaction before it accepted writes".into())
        }
        _ if is_protected => {
            ("none", format!("semi-sync protected each commit, assuming that {old} was not shut down while commits waited"))
        }
        _ if recovery.waived.contains(&Waiver::Loss) => {
            ("unknown", "no loss was seen, but `loss` was waived: confirmed writes that only other servers had are missing".into())
        }
        _ => ("unknown", format!("no loss was seen, but {old} may have commits that no replica received")),
    };
    DataLoss { verdict, text, transactions }
}

/// Something that an operator still has to do.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    pub level: Level,
    pub text: String,
    pub server: Option<Address>,
    /// The recovery to acknowledge.
    pub acknowledge: Option<u64>,
}

/// Returns the tasks that the cluster's present state shows, whichever recovery has left them.
pub fn tasks(state: &State, recovery: &Recovery, now_ms: u64) -> Vec<Task> {
    let task = |level, text| Task { level, text, server: None, acknowledge: None };
    let old = &recovery.old_primary.address;
    let mut tasks = Vec::from_iter(recovery.fence_unknown().then(|| Task {
        server: Some(old.clone()),
        ..task(Level::Bad, format!("Check whether {old} accepts writes"))
    }));
    let Some(cluster) = state.clusters.get(&recovery.cluster).filter(|_| !recovery.running()) else {
        return tasks;
    };
    tasks.extend(cluster.members.values().filter_map(|member| {
        let (level, text) = of_member(state, cluster, member, recovery)?;
        Some(Task { server: Some(member.address.clone()), ..task(level, text) })
    }));
    if let Durability::Unprotected { why } = &cluster.durability {
        tasks.push(task(Level::Bad, format!("Restore semi-sync: {why}")));
    }
    let cooldowns = state
        .cooldowns
        .values()
        .filter(|it| it.cluster == cluster.id && it.lifted.is_none() && it.until_ms > now_ms);
    tasks.extend(cooldowns.map(|cooldown| {
        let (id, left) = (cooldown.recovery, format_seconds((cooldown.until_ms - now_ms) / 1_000));
        let text = format!(
            "Acknowledge recovery {id}. Otherwise automatic failover stays blocked for another {left}"
        );
        Task { acknowledge: Some(id), ..task(Level::Warn, text) }
    }));
    let is_reviewed = recovery.acknowledged.is_some() || recovery.kind == RecoveryKind::Switchover;
    if !is_reviewed && tasks.iter().all(|task| task.acknowledge != Some(recovery.id)) {
        let text = format!("Acknowledge recovery {}", recovery.id);
        tasks.push(Task { acknowledge: Some(recovery.id), ..task(Level::Warn, text) });
    }
    tasks
}

fn of_member(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    recovery: &Recovery,
) -> Option<(Level, String)> {
    let address = &member.address;
    let is_last_switchover = recovery.kind == RecoveryKind::Switchover && cluster.epoch == recovery.epoch + 1;
    let left_behind =
        recovery.left_behind.iter().find(|(server, _)| *server == member.server && is_last_switchover);
    Some(match (&member.state, state.reseed_holding(&member.server)) {
        _ if state.is_rewinding(&member.server) => (Level::Busy, format!("Wait for the rewind of {address}")),
        (_, Some(reseed)) if reseed.is_running() => {
            (Level::Busy, format!("Wait for the reseed of {address}"))
        }
        (_, Some(_)) => (Level::Bad, format!("Reseed {address} again, because its data is incomplete")),
        (MemberState::Quarantined { errant, .. }, _) if errant.is_empty() => {
            (Level::Bad, format!("Reseed {address}, which is quarantined"))
        }
        (MemberState::Quarantined { errant, .. }, _) => (
            Level::Bad,
            format!(
                "{address} is quarantined with transactions that the primary lacks ({errant}). Save them with `quorate errant \
                 {address} --export FILE`, then rewind or reseed it"
            ),
        ),
        (MemberState::Replaced, _) if let Some((_, why)) = left_behind => {
            (Level::Warn, format!("Repair {address}, which was not moved to the new primary: {why}"))
        }
        (MemberState::Replaced, _) => {
            (Level::Warn, format!("Bring {address} back, or forget it. It is fenced as soon as it responds"))
        }
        _ => return None,
    })
}
