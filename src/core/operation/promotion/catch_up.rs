//! The catch-up, a part of the stage `Drain`: the candidate has applied its own relay log and fetches the
//! rest from a donor.
//!
//! ```text
//! donor applies its relay log ─► [donor gets its delay back] ─► [candidate skips the donor's errant transactions]
//!   ─► candidate replicates from the donor ─► candidate applies ─► candidate's receiver is stopped
//! ```
//! Every step is idempotent, so a new leader starts again from the first one. If a step fails, the catch-up
//! is abandoned and a new decision is made without that donor. The usual rules then decide whether the loss
//! is acceptable.

use crate::{
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose, stages::SHORT_TIMEOUT_MS},
    plan::{applied::has_lost_relay_log, choose},
    replicated::recovery::CatchUp,
    step::{Action, Coordinates, ServerCommand, Step, StepEnd},
    structure::Target,
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    policy::DrainPolicy,
};

/// Timeout of a step that changes a channel. A donor that does not respond in this time counts as frozen.
const CHANNEL_STEP_TIMEOUT_MS: u64 = 5_000;
/// How long the candidate may receive nothing from a responsive donor.
const NO_PROGRESS_MS: u64 = 10_000;

/// The progress of the current decision's catch-up on this node.
#[derive(Debug, Clone, Default)]
pub(super) enum Progress {
    #[default]
    NotStarted,
    /// The donor and the candidate are being prepared.
    Preparing,
    /// The candidate replicates from the donor, and `read_position` has not changed since `since_ms`.
    Fetching {
        read_position: Option<Coordinates>,
        since_ms: u64,
    },
    /// The candidate's receiver is being stopped.
    Stopping {
        failure: Option<Failure>,
    },
    /// The catch-up has failed, and the donor is read for the next decision.
    Abandoning {
        why: String,
    },
    Done,
}

/// The reason why a catch-up cannot continue.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    why: String,
    /// The donor did not respond, so reading it again would only cost time.
    donor_is_silent: bool,
}

impl Failure {
    fn new(why: String) -> Self {
        Self { why, donor_is_silent: false }
    }

    fn from_step(step: &Step, end: &StepEnd, catch_up: &CatchUp) -> Self {
        let donor_is_silent = step.target == catch_up.donor && matches!(end, StepEnd::Unknown { .. });
        Self { why: format!("{step} {end}"), donor_is_silent }
    }
}

impl PromotionMachine {
    /// Returns the catch-up of the current decision, unless it is done.
    pub(super) fn pending_catch_up(&self) -> Option<CatchUp> {
        let catch_up = self.decision.as_ref()?.catch_up()?;
        (!matches!(self.drain.catch_up, Progress::Done)).then(|| catch_up.clone())
    }

    pub(super) fn start_catch_up(&mut self, catch_up: &CatchUp) -> Vec<Effect> {
        self.drain.catch_up = Progress::Preparing;
        self.apply_on(catch_up.donor.clone(), catch_up.donor_channel.clone(), catch_up)
    }

    fn catch_up_step(&mut self, target: Target, action: Action) -> Vec<Effect> {
        let deadline_ms = if action.changes() { CHANNEL_STEP_TIMEOUT_MS } else { SHORT_TIMEOUT_MS };
        vec![self.run(StepPurpose::CatchUp, target, action, deadline_ms)]
    }

    fn apply_on(&mut self, target: Target, channel: String, catch_up: &CatchUp) -> Vec<Effect> {
        self.catch_up_step(target, Action::ApplyRelayLog { channel, until: catch_up.missing.clone() })
    }

    pub(super) fn on_catch_up_step_ended(
        &mut self,
        step: &Step,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let Some(catch_up) = self.pending_catch_up().filter(|_| self.stage == Stage::Drain) else {
            return Vec::new();
        };
        let decision = self.current_decision();
        match (self.drain.catch_up.clone(), end.facts()) {
            (Progress::NotStarted | Progress::Done, _) => Vec::new(),
            (Progress::Preparing, Some(facts)) => {
                self.on_preparation_done(&step.action, facts, &catch_up, context)
            }
            (Progress::Preparing, None) => {
                self.abandon(Failure::from_step(step, end, &catch_up), &catch_up, context)
            }
            (Progress::Fetching { .. }, Some(facts)) if step.target == decision.candidate => {
                self.on_candidate_read(facts, &catch_up, context)
            }
            // The donor responds, although the candidate has received nothing new.
            (Progress::Fetching { .. }, Some(_)) => {
                self.apply_on(decision.candidate, decision.channel, &catch_up)
            }
            (Progress::Fetching { .. }, None) => {
                self.stop_fetching(Some(Failure::from_step(step, end, &catch_up)))
            }
            (Progress::Stopping { failure }, Some(facts)) => {
                self.on_fetching_stopped(facts, failure, &catch_up, context)
            }
            (Progress::Stopping { .. }, None) => {
                let why = format!("{} failed during its catch-up ({step} {end})", decision.candidate.address);
                self.start_undo(why, context)
            }
            (Progress::Abandoning { why }, facts) => {
                self.decide_without_donor(why, facts, &catch_up, context)
            }
        }
    }

    /// Runs the step that follows `done`, up to pointing the candidate at the donor.
    fn on_preparation_done(
        &mut self,
        done: &Action,
        facts: &ServerFacts,
        catch_up: &CatchUp,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let (decision, donor, channel) =
            (self.current_decision(), catch_up.donor.clone(), catch_up.donor_channel.clone());
        match (done, catch_up.restore_delay_s) {
            // The next decision must not count the donor as a replica that has all it acknowledged (P6).
            (Action::ApplyRelayLog { .. }, _) if has_lost_relay_log(facts, &catch_up.missing) => {
                let why = format!("{} has lost its relay log, probably in a restart", donor.address);
                self.decide_without_donor(why, None, catch_up, context)
            }
            (Action::ApplyRelayLog { .. }, _) if !facts.executed.contains(&catch_up.missing) => {
                match self.overdue(&donor, context) {
                    Some(failure) => self.abandon(failure, catch_up, context),
                    None => self.apply_on(donor, channel, catch_up),
                }
            }
            (Action::ApplyRelayLog { .. }, Some(seconds)) => {
                self.catch_up_step(donor, Action::RestoreDelay { channel, seconds })
            }
            (Action::ApplyRelayLog { .. } | Action::RestoreDelay { .. }, _)
                if !catch_up.skipped.is_empty() =>
            {
                let skip = ServerCommand::CommitEmpty { set: catch_up.skipped.clone() };
                self.catch_up_step(decision.candidate, Action::Tend(skip))
            }
            _ => {
                self.drain.catch_up = Progress::Fetching { read_position: None, since_ms: context.now_ms };
                let point = self.point_at(&donor, &decision.channel, None, None);
                self.catch_up_step(decision.candidate, point)
            }
        }
    }

    /// Handles a reading of the candidate while it replicates from the donor.
    fn on_candidate_read(
        &mut self,
        facts: &ServerFacts,
        catch_up: &CatchUp,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let decision = self.current_decision();
        if facts.executed.contains(&catch_up.missing) {
            return self.stop_fetching(None);
        }
        if let Some(failure) = self.overdue(&decision.candidate, context) {
            return self.stop_fetching(Some(failure));
        }
        if facts.executed_or_received().contains(&catch_up.missing.position()) {
            return self.apply_on(decision.candidate, decision.channel, catch_up);
        }
        let channel = facts.channel(&decision.channel);
        let Some(receiving) = channel.filter(|channel| channel.receiver != Receiver::Stopped) else {
            let error = channel.and_then(|channel| channel.receiver_error.as_ref());
            let error = error.map(|(number, text)| format!(": {text} ({number})")).unwrap_or_default();
            let why = format!("the IO thread of {} stopped{error}", decision.candidate.address);
            return self.stop_fetching(Some(Failure::new(why)));
        };
        let position = Some(receiving.read_position.clone());
        match &self.drain.catch_up {
            Progress::Fetching { read_position, since_ms } if *read_position == position => {
                if context.now_ms.saturating_sub(*since_ms) < NO_PROGRESS_MS {
                    return self.catch_up_step(catch_up.donor.clone(), Action::ReadFacts);
                }
                let why = format!("{} received nothing for {NO_PROGRESS_MS} ms", decision.candidate.address);
                self.stop_fetching(Some(Failure::new(why)))
            }
            _ => {
                self.drain.catch_up =
                    Progress::Fetching { read_position: position, since_ms: context.now_ms };
                self.apply_on(decision.candidate, decision.channel, catch_up)
            }
        }
    }

    /// Returns a failure once the drain policy allows no more waiting for the server `applying`.
    fn overdue(&self, applying: &Target, context: &Context<'_>) -> Option<Failure> {
        let limit_ms = match self.policy.drain_policy {
            DrainPolicy::Wait => self.policy.drain_max_ms,
            _ => self.policy.drain_deadline_ms,
        };
        let is_overdue = context.now_ms.saturating_sub(self.stage_entered_ms) >= limit_ms;
        is_overdue.then(|| {
            Failure::new(format!("{} did not apply the transactions within {limit_ms} ms", applying.address))
        })
    }

    /// Stops the candidate's receiver. The donor will replicate from the candidate, and the two must not form
    /// a loop.
    fn stop_fetching(&mut self, failure: Option<Failure>) -> Vec<Effect> {
        self.drain.catch_up = Progress::Stopping { failure };
        let decision = self.current_decision();
        self.catch_up_step(decision.candidate, Action::StopReceiver { channel: decision.channel })
    }

    fn on_fetching_stopped(
        &mut self,
        facts: &ServerFacts,
        failure: Option<Failure>,
        catch_up: &CatchUp,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let can_apply = facts.channels.iter().all(|channel| channel.applier_error.is_none());
        let has_all = can_apply && facts.executed_or_received().contains(&catch_up.missing.position());
        match failure.filter(|_| !has_all) {
            None => {
                self.drain.catch_up = Progress::Done;
                vec![self.drain_step(context)]
            }
            Some(failure) => {
                self.inputs.facts.insert(catch_up.recipient.clone(), facts.clone());
                self.abandon(failure, catch_up, context)
            }
        }
    }

    /// Abandons the catch-up. A donor that still responds may be promoted itself, so it is read first.
    fn abandon(&mut self, failure: Failure, catch_up: &CatchUp, context: &Context<'_>) -> Vec<Effect> {
        if failure.donor_is_silent {
            return self.decide_without_donor(failure.why, None, catch_up, context);
        }
        self.drain.catch_up = Progress::Abandoning { why: failure.why };
        self.catch_up_step(catch_up.donor.clone(), Action::ReadFacts)
    }

    fn decide_without_donor(
        &mut self,
        why: String,
        donor_facts: Option<&ServerFacts>,
        catch_up: &CatchUp,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let donor = &catch_up.donor;
        match donor_facts {
            Some(facts) => self.inputs.facts.insert(donor.server.clone(), facts.clone()),
            None => self.inputs.facts.remove(&donor.server),
        };
        let mut before = self.current_decision();
        if let Some(last) = before.special.catch_ups.last_mut() {
            last.abandoned = Some(why.clone());
        }
        self.recovery.decision = Some(before);
        let why = format!("the catch-up from {} failed ({why})", donor.address);
        match choose::decide_after(context.state, &self.recovery, &self.inputs, &self.setbacks) {
            Ok(decision) => vec![self.propose_decision(decision, why)],
            Err(refusal) => self.start_undo(format!("{why}: {refusal}"), context),
        }
    }
}
