//! The stages `Commit`, `Writable` and `Verify`: from the point of no return to a primary that accepts
//! writes.
//!
//! MySQL is slow to remove a channel. A switchover therefore only stops the candidate's receiver while writes
//! are paused, and removes the channel in `Verify`. The old primary is read-only and the candidate has all of
//! its transactions, so that channel could deliver nothing even if the candidate restarted in between.
//!
//! A step that fails here is retried a few times. After that the candidate is made read-only again. If that
//! is confirmed and nothing was written to it, or if `MakeWritable` was never sent to it, `TakeBack` moves the
//! recovery back before its point of no return. A switchover is then rolled back. A failover tries another
//! candidate or, if there is none, retries this one for as long as the old primary stays down and `drain_max_ms` allows.

use std::collections::BTreeSet;

use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{
        Context, Effect, PromotionMachine, Stage, StepPurpose, abandon::Abandonment, direct::DirectPromotion,
        stages::SHORT_TIMEOUT_MS,
    },
    plan::{applied::is_drained, preview::removes_channel_late, watermarks},
    replicated::{
        Change,
        recovery::{Decision, Ending, Phase, RecoveryKind},
    },
    step::{Action, ServerCommand, StepEnd},
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    server::{Flavor, ServerId},
};

/// Attempts per step before the candidate is made read-only again.
const MAX_ATTEMPTS: u32 = 5;
/// Delay between attempts.
const RETRY_DELAY_MS: u64 = 50;
/// Delay before the promotion of the only candidate is started again.
const SOLE_CANDIDATE_RETRY_MS: u64 = 1_000;
/// Interval between fences of an unreachable old primary while these stages last.
const REFENCE_INTERVAL_MS: u64 = 250;
/// Timeout for detaching the candidate, which includes deleting its relay log.
pub(super) const DETACH_TIMEOUT_MS: u64 = SHORT_TIMEOUT_MS + 5_000;
/// How long running statements may delay making the candidate read-only again.
const READ_ONLY_LOCK_WAIT_S: u64 = 1;
/// A test write that fails only after this long has been waiting, probably for an acknowledgement.
const HANGING_WRITE_MS: u64 = 1_000;
/// No server restarts in less time.
const FASTEST_RESTART_MS: u64 = 200;

/// The state of the `Commit` stage and of `Writable` and `Verify`, which share its retries.
#[derive(Debug, Clone, Default)]
pub(super) struct CommitState {
    /// The intent to promote is in the log, so the recovery is past its point of no return.
    pub(super) intent_committed: bool,
    pub(super) direct: DirectPromotion,
    /// The candidate is detached from the old primary.
    pub(super) detached: bool,
    /// Only the candidate's receiver is stopped, and `Verify` removes its channel.
    keeps_channel: bool,
    /// The number of failed attempts at the current step.
    pub(super) failed_attempts: u32,
    /// The candidate may have restarted since the stage `Ackers`, which would have switched semi-sync off.
    is_semi_sync_in_doubt: bool,
    /// The last test write has hung, and the candidate has not gone silent since.
    awaits_acknowledgement: bool,
    /// When to retry the current step.
    retry_at_ms: Option<u64>,
    /// When to fence the old primary again, if no fence has succeeded.
    refence_at_ms: u64,
    /// Why the candidate is being made read-only again. Set until `TakeBack` is committed.
    pub(super) take_back_reason: Option<String>,
    /// The candidate that is being taken back could not be read, so it is not tried again.
    candidate_is_silent: bool,
    /// Clients have committed on the candidate, so it can no longer be replaced.
    pub(super) clients_have_written: bool,
    /// Candidates whose promotion was taken back. They may be detached, so a rollback must point them back.
    pub(super) taken_back: BTreeSet<ServerId>,
    /// Set once the recovery is certain to fail.
    pub(super) abandonment: Option<Abandonment>,
}

impl CommitState {
    /// Returns the initial state for a recovery that has reached `phase` in the log.
    pub(super) fn new(phase: Phase) -> Self {
        let intent_committed = matches!(phase, Phase::Intent | Phase::Published);
        Self { intent_committed, is_semi_sync_in_doubt: intent_committed, ..Self::default() }
    }
}

impl PromotionMachine {
    // ---- Commit: record the intent and detach the candidate, in parallel.

    pub(super) fn start_commit(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Commit, context.now_ms);
        self.commit.failed_attempts = 0;
        self.commit.refence_at_ms = context.now_ms + REFENCE_INTERVAL_MS;
        self.touched.insert(self.current_decision().candidate.server);
        let mut effects = Vec::new();
        if !self.commit.intent_committed {
            effects.push(Effect::Propose(Change::RecordIntent { recovery: self.recovery.id }));
        }
        let Decision { candidate, channel, .. } = self.current_decision();
        self.commit.keeps_channel = !self.resumed
            && !self.stays_read_only(context)
            // By position, only a server without a channel can later be shown to have taken no writes.
            && self.by_position().is_none()
            && removes_channel_late(self.recovery.kind, &candidate);
        effects.push(match self.commit.keeps_channel {
            true => {
                self.run(StepPurpose::Detach, candidate, Action::StopReceiver { channel }, SHORT_TIMEOUT_MS)
            }
            false => self.detach_step(),
        });
        effects
    }

    pub(super) fn detach_step(&mut self) -> Effect {
        self.commit.keeps_channel = false;
        self.run(
            StepPurpose::Detach,
            self.current_decision().candidate,
            self.detach_action(),
            DETACH_TIMEOUT_MS,
        )
    }

    pub(super) fn detach_action(&self) -> Action {
        let Decision { channel, must_hold, .. } = self.current_decision();
        Action::Detach { channel, until: must_hold }
    }

    pub(super) fn on_detach_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Commit {
            return Vec::new();
        }
        if self.commit.keeps_channel && end.facts().is_some_and(|facts| !is_drained(facts)) {
            // A privileged account has written to the old primary. `Detach` succeeds only once that is applied.
            return vec![self.detach_step()];
        }
        if let Some(why) = self.lost_own_writes(&end, context).or_else(|| self.unseen_loss(&end, context)) {
            return self.finish(Ending::Failed, why, context);
        }
        if end.is_done() {
            self.commit.detached = true;
            self.commit.is_semi_sync_in_doubt |=
                end.facts().is_some_and(|facts| facts.semi_sync.source_enabled == Some(false));
            let facts = end.facts().filter(|_| self.fence_can_leak());
            self.repoint.applied_at_detach = facts.map(|facts| facts.executed.clone());
            self.repoint.old_channel_removed = end.facts().is_some_and(|facts| facts.channels.is_empty());
            return self.maybe_promote(context);
        }
        self.on_attempt_failed(
            format!("the candidate could not be detached from the old primary: {end}"),
            context,
        )
    }

    pub(super) fn on_intent_committed(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.commit.intent_committed = true;
        // No step fails if the candidate restarts while the machine only waits for the log.
        self.commit.is_semi_sync_in_doubt |= self.commit.detached
            && context.now_ms.saturating_sub(self.stage_entered_ms) >= FASTEST_RESTART_MS;
        self.maybe_promote(context)
    }

    fn maybe_promote(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Commit || !self.commit.intent_committed || !self.commit.detached {
            return Vec::new();
        }
        if self.stays_read_only(context) {
            return self.start_publish(context);
        }
        self.enter(Stage::Writable, context.now_ms);
        self.commit.failed_attempts = 0;
        vec![self.writable_step()]
    }

    fn writable_step(&mut self) -> Effect {
        let Decision { candidate, must_hold, .. } = self.current_decision();
        let actions =
            [self.restore_semi_sync(), Some((Action::MakeWritable { must_hold }, SHORT_TIMEOUT_MS))];
        self.run_in_order(StepPurpose::Writable, candidate, actions.into_iter().flatten().collect())
    }

    /// Returns the action that enables semi-sync on the candidate again, if a restart may have switched it off (P6).
    fn restore_semi_sync(&mut self) -> Option<(Action, u64)> {
        let is_in_doubt = std::mem::take(&mut self.commit.is_semi_sync_in_doubt);
        let acks = self.current_decision().semi_sync_acks.filter(|_| is_in_doubt)?;
        Some((Action::EnableSemiSyncSource { acks }, SHORT_TIMEOUT_MS))
    }

    /// Returns why a candidate without GTIDs may have lost transactions since it was drained.
    fn unseen_loss(&self, end: &StepEnd, context: &Context<'_>) -> Option<String> {
        let (server, facts) = (self.current_decision().candidate.server, end.facts()?);
        let may_have_lost = !facts.gtid_on
            && context.state.replica_record(&server).is_unsynced
            && !self.has_kept_running(&server, facts, context);
        may_have_lost
            .then(|| "the candidate has restarted, has no GTIDs and does not sync its commits".to_owned())
    }

    pub(super) fn on_writable_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if let Some(why) = self.unseen_loss(&end, context) {
            return self.finish(Ending::Failed, why, context);
        }
        if !end.is_done() {
            return self
                .on_attempt_failed(format!("the candidate could not be made writable: {end}"), context);
        }
        if !self.policy.verify_by_write && !self.commit.keeps_channel {
            return self.start_publish(context);
        }
        self.enter(Stage::Verify, context.now_ms);
        self.commit.failed_attempts = 0;
        vec![self.verify_step()]
    }

    fn verify_step(&mut self) -> Effect {
        let candidate = self.current_decision().candidate;
        let write =
            Action::VerifyWrite { recovery: self.recovery.id.to_string(), epoch: self.recovery.epoch + 1 };
        let actions = [
            self.restore_semi_sync(),
            self.commit.keeps_channel.then(|| (self.detach_action(), DETACH_TIMEOUT_MS)),
            self.policy.verify_by_write.then_some((write, SHORT_TIMEOUT_MS)),
        ];
        self.run_in_order(StepPurpose::Verify, candidate, actions.into_iter().flatten().collect())
    }

    pub(super) fn on_verify_step_ended(
        &mut self,
        action: &Action,
        end: StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        self.commit.awaits_acknowledgement = match (action, &end) {
            (Action::VerifyWrite { .. }, StepEnd::Unknown { .. }) => {
                context.now_ms.saturating_sub(began_ms) >= HANGING_WRITE_MS
            }
            // On MySQL, the session of a write that waits cannot be killed, and every later step is refused.
            (_, StepEnd::Refused { .. }) => self.commit.awaits_acknowledgement,
            _ => false,
        };
        self.on_verify_ended(end, context)
    }

    pub(super) fn on_verify_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        let must_hold = self.current_decision().must_hold;
        let lost =
            end.facts().map(|facts| must_hold.subtract(&facts.executed)).filter(|lost| !lost.is_empty());
        if let Some(lost) = lost {
            let why = format!(
                "the candidate was made writable, but has lost {lost} since it applied its relay log"
            );
            return self.finish(Ending::Failed, why, context);
        }
        if let Some(facts) = end.facts() {
            self.repoint.old_channel_removed = facts.channels.is_empty();
        }
        // Without a test write, the step only removed the channel, which `Repoint` tries again.
        if end.is_done()
            || !self.policy.verify_by_write
            || (self.commit.failed_attempts + 1 >= MAX_ATTEMPTS && is_injected(Mutant::PublishedUnverified))
        {
            return self.start_publish(context);
        }
        let why = format!("the candidate was made writable, but the test write failed: {end}");
        self.on_attempt_failed(why, context)
    }

    fn start_publish(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Publish, context.now_ms);
        let mut effects = vec![Effect::Propose(Change::Publish { recovery: self.recovery.id })];
        if is_injected(Mutant::RepointedBeforePublished) {
            effects.extend(self.start_repoint(context));
        }
        effects
    }

    // ---- Failures after the point of no return.

    /// Fences the old primary again, if that is due. No pending fence covers it until the new primary is
    /// published. If it came back before then, a restarted acker could acknowledge writes that would be lost
    /// (P6).
    pub(super) fn refence_if_due(&mut self, context: &Context<'_>) -> Option<Effect> {
        let must_be_lossless = self.recovery.semi_sync.is_some() && !self.is_switchover();
        let is_fenced_or_pending =
            self.fences.any_pending() || self.fence_results.values().any(StepEnd::is_done);
        (must_be_lossless && !is_fenced_or_pending && context.now_ms >= self.commit.refence_at_ms).then(
            || {
                self.commit.refence_at_ms = context.now_ms + REFENCE_INTERVAL_MS;
                self.fence_everywhere(context)
            },
        )
    }

    /// Handles a failed attempt: schedules a retry, makes the candidate read-only again or fails the
    /// recovery.
    fn on_attempt_failed(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        self.commit.failed_attempts += 1;
        self.commit.is_semi_sync_in_doubt = true;
        let may_take_back = !self.commit.clients_have_written;
        if self.commit.failed_attempts < MAX_ATTEMPTS && !(may_take_back && self.write_pause_expired(context))
        {
            self.commit.retry_at_ms = Some(context.now_ms + RETRY_DELAY_MS);
            return match self.commit.failed_attempts {
                1 => self.point_ackers(context),
                _ => self.revive_ackers(context),
            };
        }
        if !may_take_back {
            return self.finish(Ending::Failed, why, context);
        }
        self.commit.take_back_reason = Some(why);
        self.commit.failed_attempts = 0;
        let mut effects = self.revive_ackers(context);
        effects.push(self.read_only_step());
        effects
    }

    /// Points the ackers at the candidate again while the test write waits for them, and blocks later steps. An acker
    /// that has restarted reconnects without acknowledging, and the reconciler does not act during a recovery.
    fn revive_ackers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.commit.awaits_acknowledgement { self.point_ackers(context) } else { Vec::new() }
    }

    /// Releases a test write that a restarted acker has received before it was enabled again. On MariaDB, the next step
    /// kills that write.
    pub(super) fn release_test_write(&mut self) -> Option<Effect> {
        let is_due = self.stage == Stage::Verify
            && self.commit.awaits_acknowledgement
            && self.recovery.old_primary.identity.flavor == Flavor::MySql
            && !self.is_running(StepPurpose::ReleaseTestWrite);
        is_due.then(|| {
            let Decision { candidate, must_hold: held, .. } = self.current_decision();
            let release = Action::Tend(ServerCommand::ReleaseCommits { held });
            self.run(StepPurpose::ReleaseTestWrite, candidate, release, SHORT_TIMEOUT_MS)
        })
    }

    fn read_only_step(&mut self) -> Effect {
        let action = Action::MakeReadOnly { lock_wait_s: READ_ONLY_LOCK_WAIT_S };
        self.run(
            StepPurpose::MakeCandidateReadOnly,
            self.current_decision().candidate,
            action,
            SHORT_TIMEOUT_MS,
        )
    }

    /// Retries the current step if its retry is due.
    pub(super) fn retry_if_due(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.commit.retry_at_ms.take_if(|at| context.now_ms >= *at).is_none() {
            return Vec::new();
        }
        match self.stage {
            _ if self.commit.take_back_reason.is_some() => vec![self.read_only_step()],
            Stage::Commit => vec![self.detach_step()],
            Stage::Writable => vec![self.writable_step()],
            Stage::Verify => vec![self.verify_step()],
            _ => Vec::new(),
        }
    }

    /// Handles the attempt to make the candidate read-only again after a failed promotion.
    ///
    /// If clients have already committed on it, a rollback would lose their writes, so the promotion is
    /// retried. If it may have been made writable, and may have lost writes or cannot be confirmed read-only, the recovery
    /// fails, and the first node that reaches the candidate fences it.
    pub(super) fn on_candidate_read_only(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        let Some(why) = self.commit.take_back_reason.take() else { return Vec::new() };
        self.commit.awaits_acknowledgement &= matches!(end, StepEnd::Refused { .. });
        let Some(facts) = end.facts() else {
            if !self.writable_was_sent() {
                self.commit.candidate_is_silent = true;
                return self.take_back(why);
            }
            self.commit.failed_attempts += 1;
            if self.commit.failed_attempts < MAX_ATTEMPTS {
                self.commit.take_back_reason = Some(why);
                self.commit.retry_at_ms = Some(context.now_ms + RETRY_DELAY_MS);
                return self.revive_ackers(context);
            }
            return self
                .abandon_candidate(format!("{why}; making it read-only again also failed: {end}"), context);
        };
        if let Some(why) = self.lost_own_writes(&end, context) {
            return self.finish(Ending::Failed, why, context);
        }
        if self.may_have_lost_writes(facts) {
            let mut why = format!("{why}; it has restarted, and may have lost writes");
            if self.recovery.kind == RecoveryKind::Switchover {
                let candidate = self.current_decision().candidate.address;
                why +=
                    &format!(" (if no server becomes writable, switch over again with `--to {candidate}`)");
            }
            return self.abandon_candidate(why, context);
        }
        let written = facts.executed.subtract(&self.current_decision().must_hold);
        // Without GTIDs, nothing shows that no client has written.
        if !written.is_empty() || !facts.gtid_on && self.writable_was_sent() {
            self.commit.clients_have_written = true;
            if self.stage == Stage::Commit {
                self.return_to_stage(Stage::Commit, context.now_ms);
                return vec![self.detach_step()];
            }
            self.return_to_stage(Stage::Writable, context.now_ms);
            return vec![self.writable_step()];
        }
        self.take_back(why)
    }

    /// Returns whether a candidate that may have been writable has restarted since this recovery read it. Only a resumed
    /// promotion, which reads its replicas first, may then make it writable again.
    fn may_have_lost_writes(&self, now: &ServerFacts) -> bool {
        let read = self.inputs.facts.get(&self.current_decision().candidate.server);
        let starts = read.and_then(|facts| facts.started_at_s).zip(now.started_at_s);
        self.writable_was_sent() && starts.is_some_and(|(then, now)| !is_same_start(then, now))
    }

    /// Returns why a candidate that may have been writable must stay read-only: a restart has cost it writes that a
    /// replica has received from it.
    fn lost_own_writes(&self, end: &StepEnd, context: &Context<'_>) -> Option<String> {
        let facts = end.facts().filter(|_| self.writable_was_sent())?;
        let candidate = self.current_decision().candidate;
        let members = context.state.clusters.get(&self.recovery.cluster)?.members.values();
        let mut replicas = members.filter(|member| {
            member.is_in_service()
                && ![&candidate.server, &self.recovery.old_primary.server].contains(&&member.server)
        });
        let holder = replicas.find(|replica| {
            let seen =
                context.known.marks.get(&replica.server).map(|it| it.held.written_by(&candidate.identity));
            seen.is_some_and(|seen| watermarks::reason_to_stay_read_only(facts, &seen).is_some())
        })?;
        Some(format!(
            "the candidate has lost writes that it had sent to {}, and would reuse their GTIDs",
            holder.address
        ))
    }

    /// Returns whether `MakeWritable` may have been sent to the candidate, by this leader or by an earlier one
    /// that died after the point of no return.
    pub(super) fn writable_was_sent(&self) -> bool {
        self.stage >= Stage::Writable
            || self.commit.direct == DirectPromotion::OutcomeUnknown
            || self.resumed && self.commit.intent_committed
    }

    fn take_back(&mut self, why: String) -> Vec<Effect> {
        self.commit.take_back_reason = Some(why.clone());
        vec![Effect::Propose(Change::TakeBack { recovery: self.recovery.id, why })]
    }

    /// Handles the commit of `TakeBack`, after which the recovery is before its point of no return again.
    pub(super) fn on_take_back_committed(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let Some(why) = self.commit.take_back_reason.take() else { return Vec::new() };
        (self.commit.intent_committed, self.commit.detached) = (false, false);
        self.commit.direct = DirectPromotion::Unused;
        self.recovery.phase = Phase::Decided;
        self.return_to_stage(Stage::Drain, context.now_ms);
        let candidate = self.current_decision().candidate;
        self.commit.taken_back.insert(candidate.server.clone());
        if self.is_switchover() {
            return self.start_undo(format!("{}: {why}", candidate.address), context);
        }
        let waited = context.now_ms.saturating_sub(self.decided_ms);
        let is_silent = std::mem::take(&mut self.commit.candidate_is_silent);
        match is_silent {
            true => self.setbacks.unresponsive.insert(candidate.server.clone()),
            false => self.setbacks.drained.insert(candidate.server.clone()),
        };
        match self.propose_next_candidate(why.clone(), context) {
            Some(next) => vec![next],
            None if is_silent || waited >= self.policy.drain_max_ms => self.start_undo(
                format!(
                    "{} could not be promoted within {waited} ms, and there is no other candidate: {why}",
                    candidate.address
                ),
                context,
            ),
            // The delay gives the nodes time to report an old primary that has come back.
            None => {
                self.drain.retry_at_ms = Some(context.now_ms + SOLE_CANDIDATE_RETRY_MS);
                Vec::new()
            }
        }
    }
}
