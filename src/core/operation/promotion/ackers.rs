//! The `Ackers` stage: enough semi-sync replicas (ackers) must replicate from the candidate before it becomes
//! writable.
//!
//! If too few can be connected, a failover decides again: for other ackers, for a promotion without semi-sync as
//! `on_too_few_ackers` allows, or for another candidate. A switchover is rolled back.
//!
//! If an acker has received transactions since its receiver was stopped, the failover is rolled back. The old
//! primary is then running again and may have confirmed those commits to clients (P6).

use std::collections::BTreeSet;

use crate::{
    agreement::{self, DatedVerdict},
    mutant::{Mutant, is_injected},
    operation::promotion::{
        Context, Effect, PromotionMachine, Stage, StepPurpose,
        stages::{POINT_TIMEOUT_MS, SHORT_TIMEOUT_MS},
    },
    plan::next_candidate,
    replicated::recovery::{Decision, Recovery, Waiver},
    step::{Action, StepEnd},
    structure::Target,
};
use quorate_model::{address::Address, facts::ServerFacts, gtid::GtidSet, server::ServerId};

/// A failover of this length gives a replica time to restart, which also restarts its receiver.
const SLOW_FAILOVER_MS: u64 = 500;
/// In a slow failover, how long to wait for the remaining ackers when enough are already connected.
const REMAINING_ACKERS_WAIT_MS: u64 = 1_000;

/// The state of the `Ackers` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct AckersState {
    /// The number of ackers that are connected to the current candidate.
    connected: u32,
    /// The current candidate is confirmed to be enabled as a semi-sync source.
    source_enabled: bool,
    /// `EnableSemiSyncSource` was sent to a candidate, so a rollback must restore the settings.
    pub(super) source_enable_sent: bool,
    /// The replicas that were pointed at any candidate, so that a rollback must point them back.
    pub(super) moved: BTreeSet<ServerId>,
}

impl PromotionMachine {
    /// Returns a reason to roll back if an in-service acker has transactions that an earlier leader's
    /// decision does not cover. Under semi-sync a decision covers everything that was read at the time, so
    /// they must have arrived later.
    pub(super) fn acker_ahead_of_decision(
        &self,
        decision: &Decision,
        context: &Context<'_>,
    ) -> Option<String> {
        // A promotion by position compares the ackers once the candidate is drained.
        let (_, ackers) = self.recovery.semi_sync.as_ref().filter(|_| self.by_position().is_none())?;
        if self.is_switchover() || self.recovery.waived.contains(&Waiver::Loss) {
            return None;
        }
        let members = &context.state.clusters.get(&self.recovery.cluster)?.members;
        ackers.iter().filter(|acker| **acker != decision.candidate.server).find_map(|acker| {
            let (member, facts) = (members.get(acker)?, self.inputs.facts.get(acker)?);
            let received = unexpected_transactions(decision, &decision.must_hold, facts);
            let counts = member.is_in_service() && !received.is_empty();
            counts.then(|| format!("{} received {received} after the candidate was chosen", member.address))
        })
    }

    pub(super) fn start_ackers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let decision = self.current_decision();
        let Some(acks) = decision.semi_sync_acks.filter(|_| !is_injected(Mutant::AckersAfterWritable)) else {
            return self.start_commit(context);
        };
        self.enter(Stage::Ackers, context.now_ms);
        self.touched.insert(decision.candidate.server.clone());
        // Ackers that were being pointed at an earlier candidate do not count.
        self.running.retain(|_, r| !matches!(r.purpose, StepPurpose::Acker | StepPurpose::SemiSyncSource));
        (self.ackers.connected, self.ackers.source_enabled, self.ackers.source_enable_sent) =
            (0, false, true);
        let mut effects = vec![self.run(
            StepPurpose::SemiSyncSource,
            decision.candidate.clone(),
            Action::EnableSemiSyncSource { acks },
            self.cap_to_write_pause(SHORT_TIMEOUT_MS, context),
        )];
        effects.extend(self.point_ackers(context));
        effects
    }

    /// Points the ackers at the candidate, except those for which that step is already running.
    pub(super) fn point_ackers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let (decision, mut effects) = (self.current_decision(), Vec::new());
        let timeout_ms = match self.stage {
            Stage::Ackers => self.cap_to_write_pause(POINT_TIMEOUT_MS, context),
            // The write pause is no limit after the point of no return, but `abandon` must not wait for this step.
            _ => SHORT_TIMEOUT_MS,
        };
        for acker in decision.ackers.clone() {
            let mut running = self.running.values();
            if running.any(|r| r.purpose == StepPurpose::Acker && r.step.target.server == acker.target.server)
            {
                continue;
            }
            self.touched.insert(acker.target.server.clone());
            self.ackers.moved.insert(acker.target.server.clone());
            let action = self.point_at(&decision.candidate, &acker.channel, Some(true), None);
            let actions = decision
                .preparatory_actions(&acker.target.server, &acker.channel)
                .into_iter()
                .chain([action]);
            let actions = actions.map(|action| (action, timeout_ms)).collect();
            effects.push(self.run_in_order(StepPurpose::Acker, acker.target, actions));
        }
        effects
    }

    pub(super) fn on_acker_step_ended(
        &mut self,
        purpose: StepPurpose,
        acker: &Target,
        end: StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let acker_facts =
            end.facts().filter(|_| purpose == StepPurpose::Acker && self.stage == Stage::Ackers);
        if let Some(received) = acker_facts.and_then(|facts| self.received_since_decision(acker, facts)) {
            let why = format!(
                "{} received {received} after its IO thread was stopped: it has restarted, and the \
                 old primary is alive",
                acker.address
            );
            return self.start_undo(why, context);
        }
        if end.is_done() {
            match purpose {
                StepPurpose::SemiSyncSource => self.ackers.source_enabled = true,
                _ => self.ackers.connected += 1,
            }
        }
        if self.stage != Stage::Ackers {
            let has_restarted =
                end.facts().is_some_and(|facts| !self.has_kept_running(&acker.server, facts, context));
            return Vec::from_iter(if has_restarted { self.release_test_write() } else { None });
        }
        if purpose == StepPurpose::Acker && !end.is_done() {
            self.setbacks.failed_ackers.insert(acker.server.clone());
        }
        if self.has_enough_ackers() {
            return self.maybe_finish_ackers(context);
        }
        let waiting = self.is_running(StepPurpose::Acker) || self.is_running(StepPurpose::SemiSyncSource);
        match waiting {
            true => Vec::new(),
            false => {
                let why = format!(
                    "{} ({end})",
                    self.describe_missing_ackers(&self.current_decision().candidate.address)
                );
                match self.decide_again(&why, context) {
                    Some(proposal) => {
                        self.return_to_stage(Stage::Drain, context.now_ms);
                        vec![proposal]
                    }
                    None => self.start_undo(why, context),
                }
            }
        }
    }

    /// Proposes a decision without what has failed. If the old primary is back, an acker that could not be read may
    /// be acknowledging its writes, so nothing is promoted (P6).
    fn decide_again(&mut self, why: &str, context: &Context<'_>) -> Option<Effect> {
        if self.is_switchover()
            || self.old_primary_is_back(context)
            || is_injected(Mutant::FailedAckerRetried)
        {
            return None;
        }
        if !self.ackers.source_enabled {
            // Whatever kept the candidate from becoming a source would keep it from being an acker.
            self.setbacks.unresponsive.insert(self.current_decision().candidate.server);
            return self.propose_next_candidate(why.to_owned(), context);
        }
        self.recovery.decision = self.decision.clone();
        let decision =
            next_candidate::with_other_ackers(context.state, &self.recovery, &self.inputs, &self.setbacks)?;
        Some(self.propose_decision(decision, why.to_owned()))
    }

    /// Returns whether the candidate is enabled as a semi-sync source, and enough ackers are connected to it.
    pub(super) fn has_enough_ackers(&self) -> bool {
        let Decision { semi_sync_acks, ackers, .. } = self.current_decision();
        self.ackers.source_enabled
            && self.ackers.connected >= semi_sync_acks.unwrap_or(0).min(ackers.len() as u32)
    }

    pub(super) fn describe_missing_ackers(&self, candidate: &Address) -> String {
        let needed = self.current_decision().semi_sync_acks.unwrap_or(0);
        match self.ackers.source_enabled {
            true => format!(
                "{} of {needed} required semi-sync replicas are connected to {candidate}",
                self.ackers.connected
            ),
            false => format!("{candidate} is not enabled as a semi-sync source"),
        }
    }

    /// Moves on to `Commit` once enough ackers are connected to the candidate.
    ///
    /// In a slow failover the remaining ackers get a short wait too, because one may have restarted
    /// meanwhile. While the old primary is back, all their steps must end, because a restarted acker would be
    /// acknowledging its writes right now.
    pub(super) fn maybe_finish_ackers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let enough = self.has_enough_ackers();
        let is_slow =
            !self.is_switchover() && context.now_ms.saturating_sub(self.started_ms) >= SLOW_FAILOVER_MS;
        let in_time = context.now_ms.saturating_sub(self.stage_entered_ms) < REMAINING_ACKERS_WAIT_MS;
        let wait_for_all = is_slow && in_time || self.old_primary_is_back(context);
        match enough && !(wait_for_all && self.is_running(StepPurpose::Acker)) {
            true => self.start_commit(context),
            false => Vec::new(),
        }
    }

    /// Returns whether a majority reports the old primary as healthy again and no fence has succeeded on it.
    ///
    /// The leader rolls the failover back only when such verdicts are fresh and have lasted. Here they merely
    /// cause a wait, so the safe choice is to count each node's last verdict in the log, whatever its age.
    fn old_primary_is_back(&self, context: &Context<'_>) -> bool {
        if self.is_switchover() || self.fence_results.values().any(StepEnd::is_done) {
            return false;
        }
        let Recovery { cluster, epoch, old_primary, .. } = &self.recovery;
        let logged = context.state.verdicts.get(cluster).into_iter().flat_map(|by_node| by_node.values());
        let verdicts: Vec<DatedVerdict> =
            logged.map(|verdict| DatedVerdict { verdict: verdict.clone(), age_ms: 0 }).collect();
        agreement::is_healthy_again(
            &context.state.vote_context(cluster, *epoch, &old_primary.server),
            &verdicts,
        )
    }

    /// Returns the transactions that an acker has received since the decision and that the candidate lacks. A
    /// server that restarts starts its receiver automatically, and then acknowledges commits of an old
    /// primary that has come back (P6).
    pub(super) fn received_since_decision(&self, acker: &Target, current: &ServerFacts) -> Option<GtidSet> {
        let decision = self.current_decision();
        if self.is_switchover() || self.recovery.waived.contains(&Waiver::Loss) {
            return None;
        }
        let before = self.inputs.facts.get(&acker.server)?;
        let received = unexpected_transactions(&decision, &before.executed_or_received(), current);
        (!received.is_empty()).then_some(received)
    }
}

/// Returns a server's transactions that are covered neither by the decision nor by `known`.
///
/// Transactions written by the server itself or by the candidate are excluded. So, on MariaDB, are those
/// below a known position: MariaDB reports only the last received GTID of a domain, and earlier ones appear
/// when they are applied.
fn unexpected_transactions(decision: &Decision, known: &GtidSet, facts: &ServerFacts) -> GtidSet {
    let held = facts.executed_or_received();
    let own = [&facts.identity, &decision.candidate.identity].map(|identity| held.written_by(identity));
    let passed = [&decision.must_hold, known].map(|known| held.at_or_before(known));
    let known = [&decision.must_hold, &decision.lost, known].into_iter().chain(&own).chain(&passed);
    known.fold(held.clone(), |rest, known| rest.subtract(known))
}
