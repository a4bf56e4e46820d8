//! Event dispatch: passes each event to the handler for the current stage.

use crate::{
    core::{
        operation::promotion::{Context, Effect, Event, Machine, Purpose, Running, Stage, stalled},
        replicated::{
            Outcome,
            recovery::{Phase, StepRecord},
        },
        step::{Action, Step, StepEnd},
        structure::Target,
    },
    mutant::{Mutant, is_injected},
};

impl Machine {
    /// Handles one event and returns the effects that the driver must carry out.
    pub fn advance(&mut self, event: Event, context: &Context<'_>) -> Vec<Effect> {
        if self.stage == Stage::Over {
            return Vec::new();
        }
        match event {
            Event::Begin { resumed } => self.begin(resumed, context),
            Event::StepEnded { id, end, began_ms } => self.step_ended(id, end, began_ms, context),
            Event::FenceEnded { node, end } => self.fence_ended(node, end, context),
            Event::Committed { outcome } => self.committed(outcome, context),
            Event::PrimaryAnswers { how } => self.primary_answers(how, context),
            Event::Cancel { why } => self.cancelled(why, context),
            Event::Tick => self.tick(context),
        }
    }

    fn begin(&mut self, resumed: bool, context: &Context<'_>) -> Vec<Effect> {
        assert_eq!(self.stage, Stage::New, "a machine must receive only one Begin event");
        self.resumed = resumed;
        self.inputs = context.known.clone();
        if resumed || self.recovery.supersedes.is_some() {
            self.fences.inherited();
            // A rollback must also cover every replica that the earlier leader or recovery may have changed.
            self.touched = self.recovery.revoked.iter().map(|r| r.target.server.clone()).collect();
        }
        match resumed {
            true => self.start_clear(context),
            false => match self.touched_by_others(context) {
                targets if targets.is_empty() => self.start_work(context),
                targets => self.clear(targets, context),
            },
        }
    }

    /// Returns the replicas on which another node's late statement could restart a receiver that this
    /// recovery stops. That node may have been rolling back the superseded recovery, or restarting a canary
    /// replica.
    fn touched_by_others(&self, context: &Context<'_>) -> Vec<Target> {
        let superseding = self.recovery.supersedes.is_some();
        let undone = self.recovery.revoked.iter().filter(|_| superseding).map(|r| r.target.clone());
        undone.chain(self.foreign_witness(context)).collect()
    }

    /// Returns the canary replica if another leader began its restart and the result is still unknown.
    fn foreign_witness(&self, context: &Context<'_>) -> Option<Target> {
        let cluster = context.state.clusters.get(&self.recovery.cluster)?;
        let canary = cluster.witness.as_ref().filter(|w| w.owner != self.recovery.owner && !w.settled)?;
        Some(canary.target.clone())
    }

    /// Enters the stage that corresponds to the recovery's committed phase.
    pub(super) fn start_work(&mut self, context: &Context<'_>) -> Vec<Effect> {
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
            (Phase::Ended, _) => self.over(),
        }
    }

    fn step_ended(&mut self, id: u32, end: StepEnd, began_ms: u64, context: &Context<'_>) -> Vec<Effect> {
        let Some(running) = self.running.remove(&id) else {
            return Vec::new();
        };
        match running.purpose {
            Purpose::Reopen => return self.reopen_ended(&running.step, end, began_ms, context),
            Purpose::Undo => return self.undo_ended(&running.step, &end, began_ms, context),
            _ => {}
        }
        if running.purpose == Purpose::Fence {
            self.fences.ended(context.node, &end);
        }
        let record = self.record_news(&running, &end, began_ms, context);
        let server = running.step.target.server.clone();
        // Continue even if `SkipPurged` failed. Pointing the replica shows whether the skip was needed.
        let may_continue = end.is_done() || matches!(running.step.action, Action::SkipPurged { .. });
        if may_continue && !running.then.is_empty() {
            let next = self.run_each(running.purpose, running.step.target, running.then);
            return [next].into_iter().chain(record).collect();
        }
        if running.purpose != Purpose::CatchUp {
            self.inputs.hear_of_opening(&server, &end);
        }
        let mut effects = match running.purpose {
            Purpose::Clear => self.clear_ended(&server, &end, context),
            Purpose::Revoke | Purpose::Read => {
                let revoked = running.purpose == Purpose::Revoke;
                self.note_late_stop(context);
                // Readings taken while waiting in `Drain` are not stored, because later readings are compared
                // with the first one.
                if let Some(facts) = end.facts().filter(|_| self.stage != Stage::Drain || revoked) {
                    self.inputs.facts.insert(server, facts.clone());
                }
                self.maybe_decide(context)
            }
            Purpose::Fence => self.switchover_fence_ended(&running.step, end, context),
            Purpose::KillWriters => self.retry_fence(context),
            Purpose::Drain => self.drain_ended(end, context),
            Purpose::CatchUp => self.catch_up_ended(&running.step, &end, context),
            Purpose::Acker | Purpose::SemiSyncSource => {
                self.acker_ended(running.purpose, &running.step.target, end, context)
            }
            Purpose::Detach => self.detach_ended(end, context),
            Purpose::Writable => self.writable_ended(end, context),
            Purpose::Verify => self.verify_ended(end, context),
            Purpose::Close => self.close_ended(end, context),
            Purpose::Forget => self.forget_ended(&end, context),
            Purpose::Repoint => self.repoint_ended(&server, &running.step.action, end, context),
            Purpose::Undo | Purpose::Reopen => unreachable!("rollback steps are handled above"),
        };
        effects.extend(record);
        effects
    }

    /// Returns the history record for a step, unless it only repeats the last result seen while waiting for
    /// the candidate.
    fn record_news(
        &mut self,
        running: &Running,
        end: &StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Option<Effect> {
        if running.purpose == Purpose::CatchUp && running.step.action == Action::ReadFacts && end.is_done() {
            // This read only checks that the donor still responds, between two waits for the candidate.
            return None;
        }
        let repeats = matches!(running.purpose, Purpose::Drain | Purpose::Read | Purpose::CatchUp);
        let waiting = self.stage == Stage::Drain && repeats;
        let result = waiting.then(|| format!("{} {end}", running.step));
        let is_new = result.is_none() || result != self.drain.last_result;
        self.drain.last_result = result.or(self.drain.last_result.take());
        is_new.then(|| Effect::Record(vec![self.record(context, &running.step, end, began_ms)]))
    }

    fn fence_ended(&mut self, node: u64, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        self.fences.ended(node, &end);
        let record = self.record_fence(node, &end, context);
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
        let record = StepRecord { node, ..self.record(context, &step, end, self.stage_entered_ms) };
        end.is_done().then(|| Effect::Record(vec![record]))
    }

    fn committed(&mut self, outcome: Outcome, context: &Context<'_>) -> Vec<Effect> {
        if let Outcome::Refused(refusal) = &outcome {
            return self.proposal_refused(refusal.to_string(), context);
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
            Stage::Drain => self.drain_next(context),
            // This is the commit of `TakeBack`. The intent was proposed earlier, so its commit always arrives
            // first.
            Stage::Commit | Stage::Writable | Stage::Verify
                if self.commit.take_back_reason.is_some() && self.commit.intent_committed =>
            {
                self.taken_back(context)
            }
            Stage::Commit => {
                self.commit.intent_committed = true;
                self.maybe_promote(context)
            }
            Stage::Publish => {
                self.recovery.phase = Phase::Published;
                self.start_repoint(context)
            }
            Stage::Undo => {
                self.undo.committed = true;
                self.fences.given_up(context.now_ms);
                self.maybe_finish_undo(context)
            }
            Stage::Finish => self.over(),
            _ => Vec::new(),
        }
    }

    /// Stops the machine after the log refused its command, normally because another leader now owns the
    /// recovery. Any rollback is left to the owner.
    fn proposal_refused(&mut self, why: String, _context: &Context<'_>) -> Vec<Effect> {
        self.undo.not_undone.push(why);
        self.over()
    }

    fn primary_answers(&mut self, evidence: String, context: &Context<'_>) -> Vec<Effect> {
        if self.stage == Stage::Undo {
            self.fences.hurry();
            return self.maybe_finish_undo(context);
        }
        let clearing = matches!(self.stage, Stage::New | Stage::Clear);
        // A primary whose stalled commits were killed by the fence looks healthy.
        let clients_were_disconnected = stalled::commits_were_stalled(&self.recovery)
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

    fn cancelled(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        match self.stage {
            Stage::New | Stage::Clear => {
                self.clear.cancel_pending = Some(why);
                Vec::new()
            }
            stage if stage < Stage::Commit => self.start_undo(why, context),
            _ => Vec::new(),
        }
    }

    fn tick(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if let Some(undo) = self.end_of_pause(context) {
            return undo;
        }
        match self.stage {
            Stage::Revoke => self.maybe_decide(context),
            Stage::Drain => self.drain_again(context),
            Stage::Ackers => self.ackers_settled(context),
            Stage::Commit | Stage::Writable | Stage::Verify => {
                self.fence_again(context).into_iter().chain(self.try_again(context)).collect()
            }
            Stage::Undo => self.maybe_finish_undo(context),
            _ => Vec::new(),
        }
    }

    pub(super) fn over(&mut self) -> Vec<Effect> {
        self.stage = Stage::Over;
        vec![Effect::Over]
    }
}
