//! From the point of no return to a primary that was seen to take writes.
//!
//! What fails here is tried again a few times. Then the candidate is closed again: seen closed, with nothing written there, the
//! recovery stands before its point of no return again (`TakeBack`), and goes on as it would have from there. Another candidate
//! takes its place; the old primary of a switchover is opened again; one that is alone is tried anew after a pause, for as long as
//! the old primary stays away.

use crate::{
    core::{
        operation::promotion::{Context, Effect, Machine, Purpose, Stage, stages::QUICK_MS},
        replicated::{
            Change,
            command::TAKE_BACK_LEVEL,
            recovery::{Ending, Phase},
        },
        step::{Action, StepEnd},
    },
    mistake::{Mistake, planted},
};

/// How often opening the candidate, or proving it by a write, is tried before it is closed again.
const TRIES: u32 = 5;
/// Pause between two tries.
const AGAIN_MS: u64 = 50;
/// Pause before one that is alone is opened anew.
const ANEW_MS: u64 = 1_000;
/// Between two fences of an old primary that stays away while the opening drags on.
const FENCE_AGAIN_MS: u64 = 250;
/// Bound of detaching the candidate: forgetting a source deletes its relay log.
const DETACH_MS: u64 = QUICK_MS + 5_000;
/// How long running statements may hold up the closing of a candidate, seconds.
const CLOSE_LOCK_WAIT_S: u64 = 1;

impl Machine {
    // ---- Commit: intent and detachment side by side.

    pub(super) fn start_commit(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Commit, context.now_ms);
        self.tries = 0;
        self.fence_again_ms = context.now_ms + FENCE_AGAIN_MS;
        self.touched.insert(self.decided().candidate.server);
        let mut effects = Vec::new();
        if !self.intent_committed {
            effects.push(Effect::Propose(Change::RecordIntent { recovery: self.recovery.id }));
        }
        effects.push(self.detach_step());
        effects
    }

    fn detach_step(&mut self) -> Effect {
        let decision = self.decided();
        let action = Action::Detach { channel: decision.channel.clone(), until: decision.must_hold.clone() };
        self.run(Purpose::Detach, decision.candidate, action, DETACH_MS)
    }

    pub(super) fn detach_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Commit {
            return Vec::new();
        }
        if end.is_done() {
            self.detached = true;
            self.forgotten = end.facts().is_some_and(|facts| facts.channels.is_empty());
            return self.maybe_promote(context);
        }
        self.failed_try(format!("the candidate could not be detached: {end}"), context)
    }

    pub(super) fn maybe_promote(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Commit || !self.intent_committed || !self.detached {
            return Vec::new();
        }
        self.enter(Stage::Writable, context.now_ms);
        self.tries = 0;
        vec![self.writable_step()]
    }

    fn writable_step(&mut self) -> Effect {
        let candidate = self.decided().candidate;
        let must_hold = self.decided().must_hold;
        self.run(Purpose::Writable, candidate, Action::MakeWritable { must_hold }, QUICK_MS)
    }

    pub(super) fn writable_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if !end.is_done() {
            return self.failed_try(format!("the candidate could not be made writable: {end}"), context);
        }
        if !self.policy.verify_by_write {
            return self.start_publish(context);
        }
        self.enter(Stage::Verify, context.now_ms);
        self.tries = 0;
        vec![self.verify_step()]
    }

    fn verify_step(&mut self) -> Effect {
        let candidate = self.decided().candidate;
        let action =
            Action::VerifyWrite { recovery: self.recovery.id.to_string(), epoch: self.recovery.epoch + 1 };
        self.run(Purpose::Verify, candidate, action, QUICK_MS)
    }

    pub(super) fn verify_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        let must_hold = self.decided().must_hold;
        let lost =
            end.facts().map(|facts| must_hold.subtract(&facts.executed)).filter(|lost| !lost.is_empty());
        if let Some(lost) = lost {
            let why = format!("the candidate is set writable, and has lost {lost} since it was drained");
            return self.finish(Ending::Failed, why, context);
        }
        if end.is_done() || (self.tries + 1 >= TRIES && planted(Mistake::PublishedUnverified)) {
            return self.start_publish(context);
        }
        let why = format!("the candidate is set writable, but a write could not be proven: {end}");
        self.failed_try(why, context)
    }

    fn start_publish(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Publish, context.now_ms);
        let mut effects = vec![Effect::Propose(Change::Publish { recovery: self.recovery.id })];
        if planted(Mistake::RepointedBeforePublished) {
            effects.extend(self.start_repoint(context));
        }
        effects
    }

    // ---- What to do where that fails.

    /// No standing order guards the old primary before the publication. Were it to come back meanwhile, an acker that was started
    /// anew would acknowledge its writes, and they would be lost (P6).
    pub(super) fn fence_again(&mut self, context: &Context<'_>) -> Option<Effect> {
        let is_promised = self.recovery.semi_sync.is_some() && !self.is_switchover();
        let is_seen_to = self.fences.are_under_way() || self.fence_ends.values().any(StepEnd::is_done);
        (is_promised && !is_seen_to && context.now_ms >= self.fence_again_ms).then(|| {
            self.fence_again_ms = context.now_ms + FENCE_AGAIN_MS;
            self.fence_everywhere(context)
        })
    }

    /// One try failed: the next one, or the candidate is closed again.
    fn failed_try(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        self.tries += 1;
        // A group of which a node does not know that yet: the next recovery promotes whoever else is there.
        let may_close = !self.was_written_to && context.state.feature_level >= TAKE_BACK_LEVEL;
        if self.tries < TRIES && !(may_close && self.pause_is_over(context)) {
            self.try_again_ms = Some(context.now_ms + AGAIN_MS);
            // The proof waits for an acknowledgement, and holds up whatever follows it there: an acker may have been stopped since.
            return if self.tries == 1 { self.point_ackers(context) } else { Vec::new() };
        }
        if !may_close {
            return self.finish(Ending::Failed, why, context);
        }
        self.taking_back = Some(why);
        self.tries = 0;
        vec![self.close_step()]
    }

    fn close_step(&mut self) -> Effect {
        let action = Action::MakeReadOnly { lock_wait_s: CLOSE_LOCK_WAIT_S };
        self.run(Purpose::Close, self.decided().candidate, action, QUICK_MS)
    }

    /// The next try, where it is due.
    pub(super) fn try_again(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.try_again_ms.take_if(|at| context.now_ms >= *at).is_none() {
            return Vec::new();
        }
        match self.stage {
            _ if self.taking_back.is_some() => vec![self.close_step()],
            Stage::Commit => vec![self.detach_step()],
            Stage::Writable => vec![self.writable_step()],
            Stage::Verify => vec![self.verify_step()],
            _ => Vec::new(),
        }
    }

    /// It is closed, or not. Whoever wrote there has proven it better than a row of ours: then it is opened again. What is not
    /// known to be closed is fenced by whoever hears it, once this recovery has failed.
    pub(super) fn close_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        let Some(why) = self.taking_back.take() else { return Vec::new() };
        let Some(facts) = end.facts() else {
            self.tries += 1;
            if self.tries < TRIES {
                self.taking_back = Some(why);
                self.try_again_ms = Some(context.now_ms + AGAIN_MS);
                return Vec::new();
            }
            return self.finish(
                Ending::Failed,
                format!("{why}; nor could it be closed again: {end}"),
                context,
            );
        };
        let written = facts.executed.subtract(&self.decided().must_hold);
        if !written.is_empty() {
            self.was_written_to = true;
            if self.stage == Stage::Commit {
                self.back_to(Stage::Commit, context.now_ms);
                return vec![self.detach_step()];
            }
            self.back_to(Stage::Writable, context.now_ms);
            return vec![self.writable_step()];
        }
        self.taking_back = Some(why.clone());
        vec![Effect::Propose(Change::TakeBack { recovery: self.recovery.id, why })]
    }

    /// The log has it: nothing was promoted, and something else can be done.
    pub(super) fn taken_back(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let Some(why) = self.taking_back.take() else { return Vec::new() };
        (self.intent_committed, self.detached) = (false, false);
        self.recovery.phase = Phase::Decided;
        self.back_to(Stage::Drain, context.now_ms);
        let candidate = self.decided().candidate;
        self.moved.insert(candidate.server.clone());
        if self.is_switchover() {
            return self.start_undo(format!("{}: {why}", candidate.address), context);
        }
        let waited = context.now_ms.saturating_sub(self.decided_ms);
        match self.propose_next(why.clone(), context) {
            Some(next) => vec![next],
            None if waited >= self.policy.drain_max_ms => self.start_undo(
                format!("{} was tried for {waited} ms, and nobody else is left: {why}", candidate.address),
                context,
            ),
            // Time for the old primary to be heard of, should it be back.
            None => {
                self.drain_again_ms = Some(context.now_ms + ANEW_MS);
                Vec::new()
            }
        }
    }
}
