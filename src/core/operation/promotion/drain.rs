//! Draining: the candidate applies what it received before it may be made writable. What becomes of one that does not
//! by the deadline is policy: it is waited for, passed over for the next one, or the recovery is given up.
//!
//! One that has applied all, and on which writes would wait for a lock (a backup's, mostly), is not opened: whoever is free
//! takes its place at once, and where nobody is, it is asked again until the lock is gone.

use crate::{
    core::{
        operation::promotion::{
            Context, Effect, Machine, Purpose, Stage, catch_up::Progress, stages::QUICK_MS,
        },
        plan::next,
        replicated::{Change, recovery::PassedOver},
        step::{Action, StepEnd},
    },
    model::{policy::DrainPolicy, server::ServerId},
};

/// Pause before a drain that was refused (a broken applier) is tried again.
const AGAIN_MS: u64 = 1_000;
/// Pause before a candidate on which writes would wait is asked again.
const HELD_AGAIN_MS: u64 = 50;
/// Meanwhile the others are asked this often whether they are free.
const OTHERS_AGAIN_MS: u64 = 1_000;

impl Machine {
    pub(super) fn start_drain(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Drain, context.now_ms);
        vec![self.drain_step(context)]
    }

    pub(super) fn drain_step(&mut self, context: &Context<'_>) -> Effect {
        self.drain_again_ms = None;
        let decision = self.decided();
        let deadline = self.in_pause(self.policy.drain_deadline_ms, context);
        let until = match self.pending_catch_up() {
            Some(_) => decision.held_without_catch_up(),
            None => decision.must_hold.clone(),
        };
        let action = Action::Drain { channel: decision.channel.clone(), until };
        self.run(Purpose::Drain, decision.candidate, action, deadline)
    }

    pub(super) fn drain_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Drain {
            return Vec::new();
        }
        let candidate = self.decided().candidate;
        let held_off = self.sets.held_off.get(&candidate.server).cloned();
        if end.is_done() {
            // A predecessor may have finished the catch-up.
            let holds_all =
                || end.facts().is_some_and(|facts| facts.executed.contains(&self.decided().must_hold));
            let catch_up = self.pending_catch_up().filter(|_| !holds_all());
            return match (held_off, catch_up) {
                (None, None) => self.start_ackers(context),
                (None, Some(catch_up)) => self.start_catch_up(&catch_up),
                (Some(why), _) => self.wait_for_lock(&why, context),
            };
        }
        let waited = context.now_ms.saturating_sub(self.since_ms);
        let may_wait = !self.is_switchover()
            && self.policy.drain_policy != DrainPolicy::Refuse
            && waited < self.policy.drain_max_ms;
        if !may_wait {
            return self.start_undo(
                format!("{} did not apply what it received within {waited} ms ({end})", candidate.address),
                context,
            );
        }
        let why =
            format!("it did not apply what it received within {} ms ({end})", self.policy.drain_deadline_ms);
        if (self.policy.drain_policy == DrainPolicy::NextCandidate || held_off.is_some())
            && let Some(next) = self.propose_next(why, context)
        {
            return vec![next];
        }
        match end {
            StepEnd::Refused { .. } => {
                self.drain_again_ms = Some(context.now_ms + AGAIN_MS);
                Vec::new()
            }
            _ => vec![self.drain_step(context)],
        }
    }

    /// It holds all that it must, and could not be written to.
    fn wait_for_lock(&mut self, why: &str, context: &Context<'_>) -> Vec<Effect> {
        let waited = context.now_ms.saturating_sub(self.since_ms);
        let most = match self.policy.drain_policy {
            DrainPolicy::Refuse => self.policy.drain_deadline_ms,
            _ => self.policy.drain_max_ms,
        };
        if !self.is_switchover() {
            if let Some(next) = self.propose_next(why.to_owned(), context) {
                return vec![next];
            }
            if waited >= most {
                let candidate = self.decided().candidate.address;
                let why =
                    format!("{candidate} cannot be opened to writes, and was waited for {waited} ms: {why}");
                return self.start_undo(why, context);
            }
        }
        self.drain_again_ms = Some(context.now_ms + HELD_AGAIN_MS);
        self.ask_others(context)
    }

    /// Asks those who were found held off, too: whoever is free first is promoted.
    fn ask_others(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.is_switchover() || context.now_ms < self.others_again_ms || self.waiting_for(Purpose::Read) {
            return Vec::new();
        }
        self.others_again_ms = context.now_ms + OTHERS_AGAIN_MS;
        let candidate = self.decided().candidate.server;
        let held: Vec<ServerId> = self.sets.held_off.keys().filter(|s| **s != candidate).cloned().collect();
        let others = self.recovery.revoked.clone().into_iter().filter(|r| held.contains(&r.target.server));
        others.map(|other| self.run(Purpose::Read, other.target, Action::ReadFacts, QUICK_MS)).collect()
    }

    pub(super) fn drain_again(&mut self, context: &Context<'_>) -> Vec<Effect> {
        match self.drain_again_ms.is_some_and(|at| context.now_ms >= at) {
            true => vec![self.drain_step(context)],
            false => Vec::new(),
        }
    }

    // ---- The next candidate, where one holds as much.

    /// `None`: nobody else may be chosen; the present one is waited for.
    pub(super) fn propose_next(&mut self, why: String, context: &Context<'_>) -> Option<Effect> {
        // The decision that counts is the one this process goes by: its own copy is as committed.
        self.recovery.decision = self.decision.clone();
        let decision = next::choose(context.state, &self.recovery, &self.sets, &why).ok()?;
        self.next = Some((decision.clone(), why.clone()));
        Some(Effect::Propose(Change::NextCandidate {
            recovery: self.recovery.id,
            why,
            decision: Box::new(decision),
        }))
    }

    /// It is committed.
    pub(super) fn drain_next(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let Some((next, why)) = self.next.take() else { return Vec::new() };
        let before = self.decided();
        if !next.abandons_catch_up_of(&before) {
            self.recovery.passed_over.push(PassedOver { server: before.candidate.server, why });
        }
        (self.decision, self.catch_up) = (Some(next), Progress::NotBegun);
        vec![self.drain_step(context)]
    }
}
