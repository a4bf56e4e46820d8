//! Problems with semi-sync: too few or too many acknowledging replicas, and settings that differ from the
//! desired state.

use super::{
    MemberRow,
    server::{ServerView, format_duration},
};
use crate::{
    analysis::{Class, Code, Repair, Severity},
    structure::{
        Durability,
        desired::{SemiSyncGoal, waits_without_ackers},
    },
};
use quorate_model::{
    facts::{Receiver, SemiSync},
    policy::Ackers,
    text::count,
};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::LockedSemiSyncPrimary,
        class: Class::Settings,
        severity: Severity::Critical,
        repair: Repair::AdjustAckers,
        describes: "commits are blocked waiting for semi-sync acknowledgements, so clients hang",
        applies: |s| {
            let is_unanswered = primary_settings(s).is_some() && s.ack_wait_ms >= Some(UNANSWERED_AFTER_MS);
            is_unanswered || too_few(s).is_some_and(|semi| semi.source_waiting > Some(0))
        },
        says: |s| {
            let waiting = primary_settings(s).and_then(|semi| semi.source_waiting).unwrap_or_default();
            let (are, have) = if waiting == 1 { ("is", "has") } else { ("are", "have") };
            let waiting = count(waiting, "commit");
            match too_few(s) {
                Some(_) => {
                    format!("{waiting} on {} {are} blocked: each {}", s.title(), ack_counts_text(s))
                }
                None => format!(
                    "{waiting} on {} {have} waited {} for an acknowledgement: its semi-sync \
                     replicas are connected, but too few of them respond",
                    s.title(),
                    format_duration(s.ack_wait_ms.unwrap_or_default())
                ),
            }
        },
    },
    MemberRow {
        code: Code::PrimaryWithTooFewAckers,
        class: Class::Settings,
        severity: Severity::Warning,
        repair: Repair::AdjustAckers,
        describes: "fewer semi-sync replicas are connected than a commit waits for, so the next commit will hang",
        applies: |s| too_few(s).is_some_and(|semi| semi.source_waiting.is_none_or(|waiting| waiting == 0)),
        says: |s| format!("the next commit on {} will block: it {}", s.title(), ack_counts_text(s)),
    },
    MemberRow {
        code: Code::PrimaryWithTooManyAckers,
        class: Class::Settings,
        severity: Severity::Info,
        repair: Repair::AdjustAckers,
        describes: "there are more semi-sync replicas than policy `semi_sync_ackers` allows",
        applies: |s| {
            let exact = s.policy.semi_sync_ackers == Ackers::Exact;
            exact && in_effect(s).is_some_and(|semi| semi.source_clients > semi.source_wait_for)
        },
        says: |s| format!("a commit on {} {}", s.title(), ack_counts_text(s)),
    },
    MemberRow {
        code: Code::SemiSyncFellBack,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "semi-sync has fallen back to asynchronous replication, so a failover can lose \
             acknowledged writes",
        applies: |s| {
            let semi = primary_settings(s).filter(|semi| semi.source_enabled == Some(true));
            semi.is_some_and(|semi| semi.source_status == Some(false))
        },
        says: |s| {
            format!("semi-sync is enabled on {}, but has fallen back to asynchronous replication", s.title())
        },
    },
    MemberRow {
        code: Code::PrimarySemiSyncDrift,
        class: Class::Settings,
        severity: Severity::Warning,
        repair: Repair::RestoreDesiredState,
        describes: "the primary's semi-sync settings differ from the desired state",
        applies: |s| primary_settings(s).is_some_and(|semi| !s.cluster.desired.semi_sync.is_met_by(semi)),
        says: |s| {
            let actual = primary_settings(s).map(SemiSyncGoal::observed).unwrap_or_default();
            let goal = s.cluster.desired.semi_sync;
            let next =
                if goal.acks().is_some() { "; it is restored once enough replicas acknowledge" } else { "" };
            format!("semi-sync on {} is {actual}, but should be {goal}{next}", s.title())
        },
    },
    MemberRow {
        code: Code::ReplicaSemiSyncDrift,
        class: Class::Settings,
        severity: Severity::Warning,
        repair: Repair::RestoreDesiredState,
        describes: "a replica should acknowledge commits (semi-sync) and does not, or the reverse",
        applies: |s| replica_drift(s).is_some(),
        says: |s| match replica_drift(s) {
            Some(true) => {
                format!("{} should be a semi-sync replica, but semi-sync is off on it", s.title())
            }
            _ => format!(
                "{} acknowledges commits (semi-sync), although an operator switched that off",
                s.title()
            ),
        },
    },
    MemberRow {
        code: Code::ReplicaWaitsForAcks,
        class: Class::Settings,
        severity: Severity::Warning,
        repair: Repair::RestoreDesiredState,
        describes: "a replica has semi-sync enabled as a source, so its SQL thread waits for acknowledgements",
        applies: |s| {
            let is_replica =
                !s.is_primary && s.cluster.primary.is_some() && s.channel.is_some() && !s.recovery_runs;
            is_replica && s.facts.is_some_and(|facts| waits_without_ackers(&facts.semi_sync))
        },
        says: |s| {
            format!(
                "{} is a replica but has semi-sync enabled as a source, so its SQL thread may wait for \
                 acknowledgements that never come",
                s.title()
            )
        },
    },
    MemberRow {
        code: Code::UnknownSemiSyncReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a semi-sync replica that is not a member may have acknowledged commits",
        applies: |s| s.is_primary && s.cluster.durability.ackers().iter().any(Durability::is_unknown_acker),
        says: |s| {
            format!(
                "{} has had a semi-sync replica that is not a member of the cluster. That replica may hold the \
                 only copy of an acknowledged write, so a failover may be refused",
                s.title()
            )
        },
    },
];

/// Commits that have waited this long, while none completed, are a problem even if enough ackers are connected.
const UNANSWERED_AFTER_MS: u64 = 1_500;

/// Returns the desired setting (`true`: acknowledge) of a connected, direct replica that does the opposite.
fn replica_drift(s: &ServerView<'_>) -> Option<bool> {
    let desired = &s.cluster.desired;
    let wanted = *desired.semi_sync.acks().and(desired.ackers.get(&s.member.server))?;
    let semi = &s.facts?.semi_sync;
    let is_direct = s.member.source.is_some() && s.member.source == s.cluster.primary;
    let applies = is_direct
        && !s.recovery_runs
        && s.channel.is_some_and(|channel| channel.receiver == Receiver::Running);
    let acknowledges = semi.replica_enabled == Some(true) && semi.replica_status != Some(false);
    // A replica is also off on purpose if policy chooses the ackers, or because of its downtime or its location.
    let is_recorded = s.cluster.durability.ackers().contains(&s.member.server);
    // Quorate switches off a replica whose applier has failed or is stuck, which has a problem of its own.
    let is_stuck = s.channel.is_some_and(|it| it.applier_error.is_some() || it.lag_s > Some(s.policy.lag_s));
    let is_dead_end = !s.facts?.logs_its_only_source();
    let may_be_off = (is_stuck || is_dead_end) && !is_recorded
        || s.policy.semi_sync_ackers == Ackers::Exact
        || s.downtime.is_some()
        || desired.across_datacenters && !is_recorded;
    let differs = acknowledges != wanted && !(wanted && may_be_off);
    (applies && differs).then_some(wanted)
}

fn primary_settings<'a>(s: &ServerView<'a>) -> Option<&'a SemiSync> {
    s.facts.filter(|_| s.is_primary && !s.recovery_runs).map(|facts| &facts.semi_sync)
}

/// Returns the primary's semi-sync status if commits currently wait for acknowledgements.
fn in_effect<'a>(s: &ServerView<'a>) -> Option<&'a SemiSync> {
    let on = |semi: &&SemiSync| semi.source_enabled == Some(true) && semi.source_status == Some(true);
    primary_settings(s).filter(on)
}

/// Returns the primary's semi-sync status if fewer semi-sync replicas are connected than a commit waits for.
fn too_few<'a>(s: &ServerView<'a>) -> Option<&'a SemiSync> {
    in_effect(s).filter(|semi| semi.source_clients.is_some() && semi.source_clients < semi.source_wait_for)
}

fn ack_counts_text(s: &ServerView<'_>) -> String {
    let (clients, acks) =
        in_effect(s).and_then(|semi| semi.source_clients.zip(semi.source_wait_for)).unwrap_or_default();
    format!("needs {acks} acknowledgement(s), and {clients} semi-sync replica(s) are connected")
}
