//! Chooses the replicas that acknowledge the new primary's commits from its first write on.

use super::{Candidate, DecisionInputs, Setbacks, eligibility::implied_by_position, revoked};
use crate::{
    plan::{
        acker_placement,
        ackers::{Occasion, Replica, View},
        applied::stop_would_strand,
        guard::{self, Chosen, Use},
        watermarks,
    },
    refusal::Refusal,
    replicated::{
        recovery::{Decision, Recovery, RecoveryKind, Waiver},
        state::State,
    },
    structure::{Cluster, Member, starts::WriteMode},
};
use quorate_model::{policy::TooFewAckers, server::Flavor, text::count};

/// Returns whether the member is a recorded acker of the old primary, and was read.
pub(super) fn is_acker(recovery: &Recovery, inputs: &DecisionInputs, member: &Member) -> bool {
    let listed = recovery.semi_sync.as_ref().is_some_and(|(_, ackers)| ackers.contains(&member.server));
    listed && inputs.facts.contains_key(&member.server) && member.server != recovery.old_primary.server
}

/// Completes the semi-sync part of a decision. `siblings` are the members that are pointed at the candidate.
pub(super) fn assign(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    (inputs, setbacks): (&DecisionInputs, &Setbacks),
    (candidate, siblings): (&Candidate<'_>, &[&Member]),
    decision: &mut Decision,
) -> Result<(), Refusal> {
    let Some((acks, _)) = recovery.semi_sync else { return Ok(()) };
    if recovery.kind != RecoveryKind::Switchover {
        record_evidence(state, cluster, recovery, inputs, candidate, decision);
    }
    let is_placed = |member: &Member| acker_placement::is_allowed(state, cluster, candidate.member, member);
    // Pointing such a replica fails, so every attempt that needs it would be rolled back.
    let is_stranded = |member: &Member| {
        inputs.facts.get(&member.server).is_some_and(|facts| {
            facts.channels.iter().any(|channel| stop_would_strand(facts, channel).is_some())
        })
    };
    let is_usable = |member: &&&Member| {
        let (server, facts) = (&member.server, inputs.facts.get(&member.server));
        let stops =
            candidate.incompatible.iter().any(|(m, why)| m.server == *server && why.stops_replication());
        guard::may(state, cluster, (member, facts), Use::Acknowledge, Chosen::Automatically).is_ok()
            && is_placed(member)
            && !is_stranded(member)
            && !stops
            && !decision.special.ahead.contains(server)
            && !setbacks.unresponsive.contains(server)
            && !setbacks.failed_ackers.contains(server)
            // MariaDB applies its relay log before it is repointed.
            && !(setbacks.overdue.contains(server) && cluster.flavor == Flavor::MariaDb)
    };
    let usable = siblings.iter().filter(is_usable);
    let (mut ackers, mut others): (Vec<&Member>, Vec<&Member>) =
        usable.copied().partition(|member| is_acker(recovery, inputs, member));
    others.sort_by_key(|member| !cluster.desired.ackers.contains_key(&member.server));
    let spare = others.into_iter().filter(|member| member.server != recovery.old_primary.server).filter_map(
        |member| {
            let facts =
                inputs.facts.get(&member.server).filter(|facts| facts.semi_sync.replica_enabled.is_some())?;
            let connects_at_once =
                facts.channels.first().is_some_and(|channel| channel.applier_running && channel.by_gtid)
                    && !candidate.stranded.contains(&member.address.to_string());
            let is_behind = recovery.kind != RecoveryKind::Switchover && !connects_at_once;
            Some(Replica {
                is_behind,
                is_dead_end: !guard::passes_everything_on(facts),
                ..Replica::new(member, false)
            })
        },
    );
    let replicas = ackers.iter().map(|member| Replica::new(member, true)).chain(spare).collect();
    let choice = View { state, cluster, replicas }.choose(Occasion::Promotion { acks: acks as usize });
    ackers.extend(choice.enable.iter().map(|replica| replica.member));
    // A resumed switchover has no writable primary to return to. Instead of being refused, it leaves the candidate
    // read-only until the old primary can acknowledge (`Decision::lacks_ackers`).
    let is_urgent = recovery.kind != RecoveryKind::Switchover
        || state.failed_promotions(cluster).any(|(_, failed)| failed.candidate == decision.candidate)
            && cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly);
    let policy = state.policy_of(&recovery.cluster);
    let old_primary = siblings.iter().filter(|member| member.server == recovery.old_primary.server);
    let late = old_primary.filter(|member| {
        is_urgent
            && policy.on_too_few_ackers == TooFewAckers::Refuse
            && policy.reopen_restarted_primary
            && is_placed(member)
    });
    decision.unprotected = too_few_ackers(state, recovery, candidate.member, ackers.len() + late.count())?;
    if decision.unprotected.is_some() {
        return Ok(());
    }
    // The promotion records the ackers and a switchover's old primary. The reconciler enables other
    // replicas afterwards, and records each first (P6).
    let acknowledges = |member: &Member| match member.server == recovery.old_primary.server {
        true => is_placed(member) && !acker_placement::is_drained(state, cluster, &member.server),
        false => ackers.iter().any(|acker| acker.server == member.server),
    };
    let non_ackers = siblings.iter().filter(|member| !acknowledges(member));
    decision.special.non_ackers = non_ackers.map(|member| member.server.clone()).collect();
    decision.semi_sync_acks = Some(acks);
    decision.ackers = ackers.into_iter().map(|member| revoked(member, recovery)).collect();
    Ok(())
}

/// Adds what the later comparison of the old primary needs to know.
fn record_evidence(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    candidate: &Candidate<'_>,
    decision: &mut Decision,
) {
    let start = cluster.starts.servers.get(&recovery.old_primary.server);
    decision.special.old_primary_starts_read_only = start.is_some_and(|start| start.starts_read_only());
    let file = &candidate.channel.read_position.0;
    // The acker of a failed candidate counts as a direct replica, but has read that candidate's binlogs.
    let mut failed = state.failed_promotions(cluster).map(|(_, failed)| &failed.candidate);
    let is_direct = candidate.intermediate_source.is_none()
        && !failed.any(|source| candidate.channel.source == source.address);
    decision.special.last_binlog = (is_direct && !file.is_empty()).then(|| file.clone());
    // One that has restarted may have lost what it acknowledged, so its reading proves nothing.
    let is_unproven = |member: &&Member| {
        inputs.facts.get(&member.server).is_none_or(|facts| {
            let implied = implied_by_position(state, recovery, facts, inputs);
            watermarks::possible_loss(inputs.marks.get(&member.server), facts, &implied).is_some()
                || facts.may_overstate_position()
        })
    };
    let unread = cluster.silent_retired().filter(is_unproven);
    decision.special.unread_retired = unread.map(|member| member.address.clone()).collect();
}

/// Returns a warning if the `left` remaining ackers are too few for semi-sync to stay on, or a refusal if
/// policy forbids that. The `loss` waiver overrides the policy, because what is at risk is the loss of later
/// writes.
fn too_few_ackers(
    state: &State,
    recovery: &Recovery,
    candidate: &Member,
    left: usize,
) -> Result<Option<String>, Refusal> {
    let Some((acks, _)) = recovery.semi_sync.as_ref().filter(|(acks, _)| left < *acks as usize) else {
        return Ok(None);
    };
    let accepted = recovery.waived.contains(&Waiver::Loss);
    if state.policy_of(&recovery.cluster).on_too_few_ackers == TooFewAckers::Refuse && !accepted {
        return Err(Refusal::TooFewAckers {
            candidate: candidate.address.to_string(),
            acks: *acks,
            left: left as u32,
        });
    }
    Ok(Some(format!(
        "new writes may be lost in a later failover: semi-sync is off on the new primary, because \
         commits need {} and {} would have {}. Quorate \
         switches it on again when enough replicas can acknowledge",
        count(acks, "acknowledgement"),
        candidate.address,
        count(left, "semi-sync replica")
    )))
}
