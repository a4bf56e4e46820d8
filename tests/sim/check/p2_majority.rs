//! P2, P12: an automatic recovery starts only on verdicts from a majority of the voters. Each verdict
//! comes from the voting incarnation and is about this primary and epoch. Each of those nodes really failed
//! to reach the primary: it was refused or disconnected, or got no response for the time set in the policy
//! and in an urgent probe round.

use std::collections::BTreeSet;

use quorate_core::analysis::{Code, PrimaryEvidence};
use quorate_core::{
    agreement::DatedVerdict,
    replicated::{Change, RecoveryKind},
};

use super::{Check, account::applied_command};
use crate::{fleet::ServerNo, last_seen::LastSeen, trace::Event, world::World};

/// Allowance, beyond a verdict's age, for probe rounds and the leader's delay.
const EVIDENCE_SLACK_MS: u64 = 6_000;

pub struct Majority;

impl Check for Majority {
    fn id(&self) -> &'static str {
        "P2 a majority observed the failure"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        let Some((index, command, id)) = applied_command(event) else { return Ok(()) };
        let Change::StartRecovery(start) = &command.change else { return Ok(()) };
        if start.kind != RecoveryKind::Failover || id != index {
            return Ok(());
        }
        // The evidence was gathered before the proposal, however late it was committed.
        let proposed = world.proposed.get(&(command.node, command.term, command.at_ms)).copied();
        let proposed = proposed.unwrap_or(at);
        let state = &world.group.state;
        let mut nodes = BTreeSet::new();
        for dated in &start.evidence {
            let verdict = &dated.verdict;
            let is_voter = state.voters.get(&verdict.node) == Some(&verdict.incarnation);
            let is_about_primary = verdict.epoch == start.epoch && verdict.subject == start.subject;
            let fresh = dated.age_ms <= state.policy.verdict_fresh_for_ms;
            // Silence counts only if it lasted through an urgent round.
            let reports_failure = verdict.failure().is_some_and(|(class, code, evidence)| {
                class == start.class
                    && (evidence.hard || evidence.urgent_round_done || code == Code::PrimaryCannotCommit)
            });
            if is_voter && is_about_primary && fresh && reports_failure {
                nodes.insert(verdict.node);
                check_observed(world, proposed, dated)?;
            }
        }
        let quorum = state.voters.len() / 2 + 1;
        match nodes.len() >= quorum {
            true => Ok(()),
            false => Err(format!(
                "recovery {id} started on the verdicts of {nodes:?}, but {quorum} voters are needed"
            )),
        }
    }
}

/// Checks a verdict against what its node really observed. `at` is when the recovery was proposed.
fn check_observed(world: &World, at: u64, dated: &DatedVerdict) -> Result<(), String> {
    let verdict = &dated.verdict;
    let Some((_, member)) = world.group.state.find_server(&verdict.subject.0).ok() else { return Ok(()) };
    let Some(ServerNo(server)) = world.server_at(&member.address) else { return Ok(()) };
    let observed = world.probers.seen.get(&(verdict.node, server)).copied().unwrap_or_default();
    let hard = verdict.failure().is_some_and(|(_, _, evidence)| evidence.hard);
    let since = at.saturating_sub(dated.age_ms + EVIDENCE_SLACK_MS);
    let state = &world.group.state;
    let is_gone = verdict
        .failure()
        .is_some_and(|(_, _, evidence)| matches!(evidence.primary, PrimaryEvidence::Gone { .. }));
    let is_unprotected = world.semi_sync_acks.is_none() && !is_gone;
    let unprotected_ms = if is_unprotected { state.policy.unprotected_silence_ms } else { 0 };
    // Allow 10 % for the drift of the node's clock.
    let silence = state.policy.silence_ms.max(unprotected_ms) * 9 / 10;
    // An impostor has been responding at the address, so the real primary has been gone for long enough.
    if world.impostors.since(ServerNo(server)).is_some_and(|since| at >= since + silence) {
        return Ok(());
    }
    let LastSeen { answered, gone, gaps, silent_round, committing } = observed;
    if verdict.failure().is_some_and(|(_, code, _)| code == Code::PrimaryCannotCommit)
        && committing >= Some(since)
    {
        return Ok(());
    }
    // An impostor's response does not count as the primary's.
    let answered = answered.filter(|answered| !world.impostors.was_present(ServerNo(server), *answered));
    let was_silent = answered.is_none_or(|answered| at >= answered + silence)
        || gaps.iter().flatten().any(|(ended, ms)| *ended >= since && *ms >= silence);
    let was_refused = gone.is_some_and(|gone| gone >= since);
    // A silent round stays valid until the next response. A response after the proposal ends the silence, but
    // does not invalidate the proposal.
    let is_in_silent_gap =
        |round: u64| gaps.iter().flatten().any(|(ended, ms)| *ended >= since && round + ms >= *ended);
    let unanswered = |round: u64| {
        round >= since || answered.is_none_or(|answered| round > answered) || is_in_silent_gap(round)
    };
    let urgent_round_failed = silent_round.is_some_and(unanswered);
    match was_refused || (!hard && was_silent && urgent_round_failed) {
        true => Ok(()),
        false => {
            Err(format!("node {} reported {}, but observed {observed:?}", verdict.node, verdict.label()))
        }
    }
}
