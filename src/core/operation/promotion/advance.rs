//! Event dispatch: passes each event to the handler for the current stage.

use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{
        Context, Effect, Event, PromotionMachine, RunningStep, Stage, StepPurpose, direct::DirectPromotion,
    },
    plan::manual,
    replicated::{
        Outcome,
        recovery::{Phase, Revoked, StepRecord},
    },
    step::{Action, Step, StepEnd, StepReport},
    structure::{
        Target,
        rejoin_tasks::{RejoinCause, RejoinTaskStage},
    },
};

impl PromotionMachine {
    /// Handles one event and returns the effects that the driver must carry out.
    pub fn advance(&mut self, event: Event, context: &Context<'_>) -> Vec<Effect> {
        if self.stage == Stage::Over {
            return Vec::new();
        }
        let effects = match event {
            Event::Begin { resumed } => self.begin(resumed, context),
            Event::StepEnded { id, end, began_ms } => self.on_step_ended(id, end, began_ms, context),
            Event::FenceEnded { node, end } => self.on_fence_ended(node, end, context),
            Event::Committed { outcome } => self.on_committed(outcome, context),
            Event::PrimaryAnswers { how } => self.on_old_primary_responds(how, context),
            Event::Cancel { why } => self.on_cancel(why, context),
            Event::Tick => self.on_tick(context),
        };
        self.check_effects(&effects, context);
        effects
    }

    fn begin(&mut self, resumed: bool, context: &Context<'_>) -> Vec<Effect> {
        assert_eq!(self.stage, Stage::New, "a machine must receive only one Begin event");
        self.resumed = resumed;
        self.inputs = context.known.clone();
        self.keeps_manual_state = manual::spared_by(context.state, &self.recovery);
        let may_have_fenced = |superseded: u64| {
            let undo = context.state.recoveries.get(&superseded).and_then(|recovery| recovery.undo.as_ref());
            undo.is_none_or(|undo| undo.fence_unknown)
        };
        if resumed || self.recovery.supersedes.is_some_and(may_have_fenced) {
            self.fences.assume_earlier_fences();
        }
        if resumed || self.recovery.supersedes.is_some() {
            // A rollback must also cover every replica that the earlier leader or recovery may have changed.
            self.touched = self.recovery.revoked.iter().map(|r| r.target.server.clone()).collect();
        }
        match resumed {
            true => self.start_clear(context),
            false => match self.replicas_used_by_other_nodes(context) {
                targets if targets.is_empty() => self.start_from_phase(context),
                targets => self.clear_sessions(targets, context),
            },
        }
    }

    /// Returns the replicas on which another node's late statement could restart a receiver that this
    /// recovery stops. That node may have been rolling back the superseded recovery, or restarting a canary
    /// replica.
    fn replicas_used_by_other_nodes(&self, context: &Context<'_>) -> Vec<Target> {
        let superseding = self.recovery.supersedes.is_some();
        // Any node may have been fencing the candidate of a failed recovery.
        let is_used = |read: &&Revoked| {
            superseding
                || context.state.rejoin_task_of(&read.target.server).is_some_and(|task| {
                    task.cause == RejoinCause::Replaced && task.stage == RejoinTaskStage::Fenced
                })
        };
        let undone = self.recovery.revoked.iter().filter(is_used).map(|r| r.target.clone());
        undone.chain(self.other_leaders_canary(context)).collect()
    }

    /// Returns the canary replica if another leader began its restart and the result is still unknown.
    fn other_leaders_canary(&self, context: &Context<'_>) -> Option<Target> {
        let cluster = context.state.clusters.get(&self.recovery.cluster)?;
        let canary = cluster.canary.as_ref().filter(|w| w.owner != self.recovery.owner && !w.settled)?;
        Some(canary.target.clone())
    }

    /// Enters the stage that corresponds to the recovery's committed phase.
    pub(super) fn start_from_phase(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let undoable = self.recovery.phase < Phase::Intent;
        // A recovery whose rollback has begun never goes forward again.
        let rollback_reason = self.recovery.undo.as_ref().map(|undo| undo.why.clone());
        if let Some(why) = rollback_reason.or(self.clear.cancel_pending.take()).filter(|_| undoable) {
            return self.start_undo(why, context);
        }
        match (self.recovery.phase, self.is_switchover()) {
            (Phase::Started | Phase::Decided, false) => self.start_revoke(context),
            (Phase::Started | Phase::Decided, true) => self.start_fence(context),
            (Phase::Intent, _) => self.start_commit(context),
            (Phase::Published, _) => self.start_repoint(context),
            (Phase::Ended, _) => self.stop(),
        }
    }

    fn on_step_ended(&mut self, id: u32, end: StepEnd, began_ms: u64, context: &Context<'_>) -> Vec<Effect> {
        let Some(running) = self.running.remove(&id) else {
            return Vec::new();
        };
        let end = match end {
            StepEnd::Done(StepReport { finding: Some(finding), .. })
                if running.purpose != StepPurpose::Junction =>
            {
                StepEnd::Refused { why: finding.why().into() }
            }
            end => end,
        };
        match running.purpose {
            StepPurpose::UnfenceOldPrimary => {
                return self.on_unfence_step_ended(&running.step, end, began_ms, context);
            }
            StepPurpose::Undo => return self.on_undo_step_ended(&running.step, &end, began_ms, context),
            // These reads repeat while the recovery waits, so they are left out of the history.
            StepPurpose::RecheckCandidate => return self.on_candidate_rechecked(&end, context),
            StepPurpose::StopLatecomer => {
                return self.on_latecomer_stopped(&running.step, &end, began_ms, context);
            }
            StepPurpose::ReadProgress => {
                self.drain
                    .progress
                    .extend(end.facts().map(|facts| (running.step.target.server, facts.clone())));
                return Vec::new();
            }
            _ => {}
        }
        if running.purpose == StepPurpose::Fence {
            self.fences.on_fence_ended(context.node, &end);
        }
        let record = self.record_unless_repeated(&running, &end, began_ms, context);
        let server = running.step.target.server.clone();
        self.incomplete.observe(&server, &end);
        // Continue even if `SkipPurged` failed. Pointing the replica shows whether the skip was needed.
        // In `Verify`, clients may have written, so a channel that cannot be removed must not fail the
        // promotion. Its receiver is stopped, and `Repoint` and the reconciler try again.
        let may_continue = end.is_done()
            || matches!(
                (&running.step.action, running.purpose),
                (Action::SkipPurged { .. }, _) | (Action::Detach { .. }, StepPurpose::Verify)
            );
        if may_continue && !running.remaining_actions.is_empty() {
            let next = self.run_in_order(running.purpose, running.step.target, running.remaining_actions);
            return [next].into_iter().chain(record).collect();
        }
        if !matches!(running.purpose, StepPurpose::CatchUp | StepPurpose::EndIncomplete) {
            self.inputs.record_lock_check(&server, &end);
        }
        let mut effects = match running.purpose {
            StepPurpose::Clear => self.on_clear_ended(&server, &end, context),
            StepPurpose::Revoke | StepPurpose::Read => {
                let revoked = running.purpose == StepPurpose::Revoke;
                self.note_late_stop(context);
                self.revoke.failures.extend(end.failure().map(|why| format!("{}: {why}", running.step)));
                if revoked && end.facts().is_none() {
                    self.drain.latecomers.on_stop_failed(&server, context.now_ms);
                }
                // Readings taken while waiting in `Drain` are not stored, because later readings are compared
                // with the first one.
                if let Some(facts) = end.facts().filter(|_| self.stage != Stage::Drain || revoked) {
                    self.inputs.facts.insert(server, facts.clone());
                }
                self.maybe_decide(context)
            }
            StepPurpose::Fence => self.on_switchover_fence_ended(&running.step, end, context),
            StepPurpose::StopCoPrimary => self.on_co_primary_step_ended(&end, context),
            StepPurpose::KillWriters => self.pause_writes(context),
            StepPurpose::CheckFence => self.on_fence_checked(&end, context),
            StepPurpose::Junction => self.on_junction_step_ended(end, context),
            StepPurpose::Drain => self.on_drain_ended(end, context),
            StepPurpose::CatchUp => self.on_catch_up_step_ended(&running.step, &end, context),
            StepPurpose::EndIncomplete => self.on_incomplete_step_ended(&running.step, context),
            StepPurpose::Acker | StepPurpose::SemiSyncSource => {
                self.on_acker_step_ended(running.purpose, &running.step.target, end, context)
            }
            StepPurpose::Detach => self.on_detach_ended(end, context),
            StepPurpose::Writable => self.on_writable_ended(end, context),
            StepPurpose::Verify => self.on_verify_step_ended(&running.step.action, end, began_ms, context),
            StepPurpose::ReleaseTestWrite => Vec::new(),
            StepPurpose::Promote => self.on_direct_promotion_ended(end, context),
            StepPurpose::MakeCandidateReadOnly => self.on_candidate_read_only(end, context),
            StepPurpose::ReturnAcker => self.on_acker_return_ended(&running.step, &end, context),
            StepPurpose::RemoveOldChannel => self.on_old_channel_removal_ended(&end, context),
            StepPurpose::Repoint => self.on_repoint_step_ended(&server, &running.step.action, end, context),
            StepPurpose::Undo
            | StepPurpose::UnfenceOldPrimary
            | StepPurpose::RecheckCandidate
            | StepPurpose::StopLatecomer
            | StepPurpose::ReadProgress => {
                unreachable!("these steps are handled above")
            }
        };
        effects.extend(record);
        effects
    }

    /// Returns the history record for a step, unless it only repeats the last result seen while waiting for
    /// the candidate.
    fn record_unless_repeated(
        &mut self,
        running: &RunningStep,
        end: &StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Option<Effect> {
        if running.purpose == StepPurpose::CatchUp
            && running.step.action == Action::ReadFacts
            && end.is_done()
        {
            // This read only checks that the donor still responds, between two waits for the candidate.
            return None;
        }
        let repeats = matches!(
            running.purpose,
            StepPurpose::Junction | StepPurpose::Drain | StepPurpose::Read | StepPurpose::CatchUp
        );
        let waiting = self.stage == Stage::Drain && repeats;
        let result = waiting.then(|| format!("{} {end}", running.step));
        let is_new = result.is_none() || result != self.drain.last_result;
        self.drain.last_result = result.or(self.drain.last_result.take());
        is_new.then(|| Effect::Record(vec![self.step_record(context, &running.step, end, began_ms)]))
    }

    fn on_fence_ended(&mut self, node: u64, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        self.fences.on_fence_ended(node, &end);
        let record = self.record_fence(node, &end, context);
        // A live primary may have committed more since its last probe, which the decision must list as lost.
        if let Some((known, facts)) = self.inputs.old_primary.as_mut().zip(end.facts()) {
            known.merge(&facts.executed);
        }
        self.fence_results.insert(node, end);
        let mut effects = match self.stage {
            Stage::Revoke => self.maybe_decide(context),
            _ => Vec::new(),
        };
        effects.extend(record);
        effects
    }

    /// Returns the history record for a successful fence, whose note says what the fence found and what it
    /// cannot block. Failed attempts are not recorded, because they are expected when the server is down.
    fn record_fence(&self, node: u64, end: &StepEnd, context: &Context<'_>) -> Option<Effect> {
        let step = Step::new(self.recovery.old_primary.clone(), Action::Fence);
        let record = StepRecord { node, ..self.step_record(context, &step, end, self.stage_entered_ms) };
        end.is_done().then(|| Effect::Record(vec![record]))
    }

    fn on_committed(&mut self, outcome: Outcome, context: &Context<'_>) -> Vec<Effect> {
        if let Outcome::Refused(refusal) = &outcome {
            return self.on_proposal_refused(refusal.to_string(), context);
        }
        match self.stage {
            Stage::Decide => {
                // The decision takes effect only now that it is committed.
                self.recovery.phase = Phase::Decided;
                match is_injected(Mutant::DrainSkipped) {
                    true => self.start_ackers(context),
                    false => self.start_drain(context),
                }
            }
            Stage::Drain if self.drain.next_candidate.is_some() => self.on_next_candidate_committed(context),
            Stage::Drain if self.by_position().is_some() => self.on_junction_committed(context),
            Stage::Drain => Vec::new(),
            Stage::Commit if self.commit.direct == DirectPromotion::AwaitingDecision => {
                (self.recovery.phase, self.commit.direct) = (Phase::Decided, DirectPromotion::AwaitingIntent);
                Vec::new()
            }
            Stage::Commit if self.commit.direct == DirectPromotion::AwaitingIntent => {
                self.promote_directly(context)
            }
            // This is the commit of `TakeBack`. The intent was proposed earlier, so its commit always arrives
            // first.
            Stage::Commit | Stage::Writable | Stage::Verify
                if self.commit.take_back_reason.is_some() && self.commit.intent_committed =>
            {
                self.on_take_back_committed(context)
            }
            Stage::Commit => self.on_intent_committed(context),
            Stage::Publish => {
                self.recovery.phase = Phase::Published;
                self.start_repoint(context)
            }
            Stage::Repoint if self.repoint.awaits_commit => {
                self.repoint.awaits_commit = false;
                self.maybe_finish_repoint(context)
            }
            Stage::Undo => {
                self.undo.committed = true;
                self.fences.on_rollback_committed(context.now_ms);
                self.maybe_finish_undo(context)
            }
            Stage::Finish => self.stop(),
            _ => Vec::new(),
        }
    }

    /// Stops the machine after the log refused its command, normally because another leader now owns the
    /// recovery. Any rollback is left to the owner.
    fn on_proposal_refused(&mut self, why: String, _context: &Context<'_>) -> Vec<Effect> {
        self.undo.not_undone.push(why);
        self.stop()
    }

    fn on_old_primary_responds(&mut self, evidence: String, context: &Context<'_>) -> Vec<Effect> {
        if self.stage == Stage::Undo {
            self.fences.skip_retry_delay();
            return self.maybe_finish_undo(context);
        }
        let clearing = matches!(self.stage, Stage::New | Stage::Clear);
        // A primary whose stalled commits were killed by the fence looks healthy.
        let clients_were_disconnected = self.recovery.commits_were_stalled()
            && (self.revoke.awaits_client_disconnect || self.fence_results.values().any(StepEnd::is_done));
        if clearing
            || clients_were_disconnected
            || self.is_switchover()
            || self.stage >= Stage::Commit
            || self.recovery.requested_by.is_some()
        {
            return Vec::new();
        }
        self.start_undo(
            format!("the old primary is responding again ({evidence}), so no replica was promoted"),
            context,
        )
    }

    fn on_cancel(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        match self.stage {
            Stage::New | Stage::Clear => {
                self.clear.cancel_pending = Some(why);
                Vec::new()
            }
            stage if stage < Stage::Commit => self.start_undo(why, context),
            _ => Vec::new(),
        }
    }

    fn on_tick(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if let Some(undo) = self.undo_if_write_pause_expired(context) {
            return undo;
        }
        match self.stage {
            Stage::Revoke => self.maybe_decide(context),
            Stage::Drain => [self.retry_drain_if_due(context), self.retry_failed_stops(context)].concat(),
            Stage::Ackers => self.maybe_finish_ackers(context),
            Stage::Commit | Stage::Writable | Stage::Verify => {
                self.refence_if_due(context).into_iter().chain(self.retry_if_due(context)).collect()
            }
            Stage::Undo => self.maybe_finish_undo(context),
            _ => Vec::new(),
        }
    }

    pub(super) fn stop(&mut self) -> Vec<Effect> {
        self.stage = Stage::Over;
        vec![Effect::Over]
    }
}
