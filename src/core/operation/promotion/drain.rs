//! The `Drain` stage: the candidate applies its relay log before it may become writable. If it misses the
//! deadline, `drain_policy` decides whether to keep waiting, choose another candidate or roll back.
//!
//! A candidate on which a lock (usually a backup's) would block writes is not promoted, even if it has
//! applied everything. An unblocked candidate replaces it at once. If there is none, it is polled until the
//! lock is released.
//!
//! Waiting helps only a candidate that is still applying. The candidate is therefore read before a failed drain is
//! repeated, and is replaced if it does not respond, its applier has failed, or a restart has cost it its relay log.
//! It is also replaced if it has missed the deadline without getting as far as the next candidate was before it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{
        Context, Effect, PromotionMachine, Stage, StepPurpose, catch_up::Progress, latecomers::Latecomers,
        stages::SHORT_TIMEOUT_MS,
    },
    plan::{
        applied::{applier_failure, has_lost_relay_log, is_applied},
        choose, next_candidate,
    },
    replicated::{
        Change,
        recovery::{Decision, PassedOver, Recovery},
    },
    step::{Action, StepEnd, position::order},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, policy::DrainPolicy, server::ServerId};

/// Delay before retrying a drain that was refused, for example because the applier is broken.
const DRAIN_RETRY_MS: u64 = 1_000;
/// Polling interval for a candidate that is blocked by a lock.
const BLOCKED_CANDIDATE_POLL_MS: u64 = 50;
/// Polling interval for the other replicas that are blocked by a lock.
const BLOCKED_REPLICAS_POLL_MS: u64 = 1_000;

/// A failure of the candidate while it applies its relay log.
struct Failure {
    /// What has happened, worded to follow the candidate's name.
    how: String,
    /// Whether the candidate cannot recover from it.
    is_final: bool,
}

/// The state of the `Drain` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct DrainState {
    /// The decision for the next candidate while it is being committed, and the reason for it.
    pub(super) next_candidate: Option<(Decision, String)>,
    pub(super) catch_up: Progress,
    pub(super) search: super::by_position::Search,
    /// The replicas of other sources that have been compared with the candidate by their markers.
    pub(super) compared: BTreeSet<ServerId>,
    /// Whether one of them has more than the candidate.
    pub(super) loses_lead: bool,
    /// When to repeat the drain, if it was refused, blocked by a lock or followed by `TakeBack`.
    pub(super) retry_at_ms: Option<u64>,
    /// The last drain was refused, so the candidate is read before the next one.
    pub(super) was_refused: bool,
    /// The candidate may still receive from a candidate that was taken back, whose acker it was.
    may_receive: bool,
    /// When to recheck the other replicas that were blocked by a lock.
    recheck_blocked_at_ms: u64,
    /// Later readings of the replicas that had relay log to apply when the candidate was chosen.
    pub(super) progress: BTreeMap<ServerId, ServerFacts>,
    pub(super) latecomers: Latecomers,
    /// The last step result while waiting for the candidate, kept so that repeats are recorded only once.
    pub(super) last_result: Option<String>,
}

impl PromotionMachine {
    pub(super) fn start_drain(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Drain, context.now_ms);
        vec![self.drain_step(context)]
    }

    pub(super) fn drain_step(&mut self, context: &Context<'_>) -> Effect {
        self.drain.retry_at_ms = None;
        if let Some(step) = self.junction_step(context) {
            return step;
        }
        let decision = self.current_decision();
        let deadline = self.cap_to_write_pause(self.policy.drain_deadline_ms, context);
        // The earlier candidate becomes an acker of this one, and the two must not form a loop.
        let stop = Action::StopReceiver { channel: decision.channel.clone() };
        let stop = self.drain.may_receive.then_some((stop, SHORT_TIMEOUT_MS));
        // The source side may be on from an earlier decision or recovery, and commits would then wait forever.
        let has_failed_before = context.state.clusters.get(&self.recovery.cluster).is_some_and(|cluster| {
            context.state.failed_promotions(cluster).any(|(_, failed)| failed.candidate == decision.candidate)
        });
        let is_given_up = decision.unprotected.is_some()
            && (self.ackers.source_enable_sent || self.resumed || has_failed_before);
        let disable = is_given_up.then_some((Action::DisableSemiSyncSource, SHORT_TIMEOUT_MS));
        let drain = Action::Drain { channel: decision.channel, until: self.drain_goal() };
        self.run_in_order(
            StepPurpose::Drain,
            decision.candidate,
            stop.into_iter().chain(disable).chain([(drain, deadline)]).collect(),
        )
    }

    /// Returns the transactions that the candidate must apply from its own relay log.
    fn drain_goal(&self) -> GtidSet {
        let decision = self.current_decision();
        match self.pending_catch_up() {
            Some(_) => decision.held_without_catch_up(),
            None => decision.must_hold,
        }
    }

    pub(super) fn on_drain_ended(&mut self, end: StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Drain {
            return Vec::new();
        }
        if let Some(effects) = self.give_way_to_latecomer(context) {
            return effects;
        }
        let candidate = self.current_decision().candidate;
        let blocked_by = self.inputs.held_off.get(&candidate.server).cloned();
        if end.is_done() {
            self.drain.may_receive = false;
            // An earlier leader may have finished the catch-up.
            let holds_all = || {
                end.facts().is_some_and(|facts| facts.executed.contains(&self.current_decision().must_hold))
            };
            let catch_up = self.pending_catch_up().filter(|_| !holds_all());
            return match (blocked_by, catch_up) {
                (None, None) => match self.end_incomplete_transaction(&end, context) {
                    Some(point) => vec![point],
                    None if self.fence_can_leak() => self.check_fence(context),
                    None => self.start_ackers(context),
                },
                (None, Some(catch_up)) => self.start_catch_up(&catch_up),
                (Some(why), _) => self.wait_for_lock(&why, context),
            };
        }
        let waited = context.now_ms.saturating_sub(self.stage_entered_ms);
        if !self.may_wait_for_drain(waited) {
            return self.start_undo(
                format!("{} did not apply its relay log within {waited} ms ({end})", candidate.address),
                context,
            );
        }
        let why =
            format!("it did not apply its relay log within {} ms ({end})", self.policy.drain_deadline_ms);
        if (self.policy.drain_policy == DrainPolicy::NextCandidate || blocked_by.is_some())
            && let Some(next) = self.propose_next_candidate(why, context)
        {
            return vec![next];
        }
        match end {
            StepEnd::Refused { .. } => {
                (self.drain.retry_at_ms, self.drain.was_refused) =
                    (Some(context.now_ms + DRAIN_RETRY_MS), true);
                Vec::new()
            }
            _ => vec![self.recheck_step()],
        }
    }

    pub(super) fn may_wait_for_drain(&self, waited_ms: u64) -> bool {
        !self.is_switchover()
            && self.policy.drain_policy != DrainPolicy::Refuse
            && waited_ms < self.policy.drain_max_ms
    }

    fn recheck_step(&mut self) -> Effect {
        (self.drain.retry_at_ms, self.drain.was_refused) = (None, false);
        let candidate = self.current_decision().candidate;
        self.run(StepPurpose::RecheckCandidate, candidate, Action::ReadFacts, SHORT_TIMEOUT_MS)
    }

    /// Repeats the drain, unless the candidate has failed. In that case a replica with the same transactions
    /// replaces it, whatever `drain_policy` says. If there is none and waiting is of no use, the failover is rolled
    /// back, and the next one decides from new readings whether the loss is acceptable (P6).
    pub(super) fn on_candidate_rechecked(&mut self, end: &StepEnd, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Drain {
            return Vec::new();
        }
        let candidate = self.current_decision().candidate;
        // A step that still points this server at an earlier candidate delays its readings.
        match end.facts().is_none() && !self.is_running(StepPurpose::Acker) {
            true => self.setbacks.unresponsive.insert(candidate.server.clone()),
            false => self.setbacks.unresponsive.remove(&candidate.server),
        };
        let is_awaited = end.facts().is_none() && is_injected(Mutant::DeadCandidateAwaited);
        let Some(Failure { how, is_final }) = self.candidate_failure(end, context).filter(|_| !is_awaited)
        else {
            // A drain ends shortly before its deadline, and much earlier only if it is refused or interrupted.
            if context.now_ms.saturating_sub(self.stage_entered_ms) < self.policy.drain_deadline_ms / 2 {
                return vec![self.drain_step(context)];
            }
            let replace = |machine: &mut Self| machine.replace_if_behind(end.facts()?, context);
            return match self.with_or_without_latecomers(replace) {
                Some(next) => vec![next],
                None => self.read_progress().into_iter().chain([self.drain_step(context)]).collect(),
            };
        };
        self.setbacks.drained.remove(&candidate.server);
        match self.propose_next_candidate(format!("it {how}"), context) {
            Some(next) => vec![next],
            None if is_final || self.may_give_up_candidate(context) => {
                self.start_undo(format!("{} {how}", candidate.address), context)
            }
            None => vec![self.drain_step(context)],
        }
    }

    /// Proposes the best replica that was further before the deadline than the candidate is now, and ranks those above
    /// it as having a backlog. A lock that blocks only the applier may show in no other way.
    fn replace_if_behind(&mut self, facts: &ServerFacts, context: &Context<'_>) -> Option<Effect> {
        let (current, limit_ms) = (self.current_decision(), self.policy.drain_deadline_ms);
        let mut setbacks = self.setbacks.clone();
        setbacks.overdue.insert(current.candidate.server);
        let of_primary = |facts: &ServerFacts| facts.executed.written_by(&self.recovery.old_primary.identity);
        let (own, applied) = (facts.channel(&current.channel)?, of_primary(facts));
        loop {
            let first = choose::decide_after(context.state, &self.recovery, &self.inputs, &setbacks).ok()?;
            let other = self.last_reading(&first.candidate.server)?;
            let channel = other.channel(&first.channel)?;
            // A crash resets MariaDB's executed position, but not its GTIDs.
            let has_more_gtids =
                other.executed.contains(&applied) && !facts.executed.contains(&of_primary(other));
            if has_more_gtids
                || channel.source == own.source
                    && order(&channel.executed_position) > order(&own.executed_position)
            {
                break;
            }
            if !setbacks.overdue.insert(first.candidate.server) {
                return None;
            }
        }
        let before = std::mem::replace(&mut self.setbacks, setbacks);
        let why =
            format!("it did not apply its relay log within {limit_ms} ms, and another replica is further");
        let next = self.propose_from_inputs(why, context);
        if next.is_none() {
            self.setbacks = before;
        }
        next
    }

    fn last_reading(&self, server: &ServerId) -> Option<&ServerFacts> {
        self.drain.progress.get(server).or(self.inputs.facts.get(server))
    }

    /// Reads the other replicas that had relay log left, because whatever held them up may have ended.
    fn read_progress(&mut self) -> Vec<Effect> {
        let (candidate, mut others) =
            (self.current_decision().candidate.server, self.recovery.revoked.clone());
        others.retain(|other| {
            let has_backlog = self.last_reading(&other.target.server).is_some_and(|facts| {
                facts.channel(&other.channel).is_some_and(|channel| !is_applied(facts, channel))
            });
            has_backlog && other.target.server != candidate && !self.is_running(StepPurpose::ReadProgress)
        });
        let targets = others.into_iter().map(|other| other.target);
        targets
            .map(|it| self.run(StepPurpose::ReadProgress, it, Action::ReadFacts, SHORT_TIMEOUT_MS))
            .collect()
    }

    fn candidate_failure(&self, end: &StepEnd, context: &Context<'_>) -> Option<Failure> {
        let (Decision { candidate, channel, .. }, goal) = (self.current_decision(), self.drain_goal());
        let Some(facts) = end.facts() else {
            let how = format!("has stopped responding ({end})");
            return self
                .setbacks
                .unresponsive
                .contains(&candidate.server)
                .then_some(Failure { how, is_final: false });
        };
        // A replica of a binlog server receives the transactions during its drain.
        if !self.is_fed_by_intermediate_source(&candidate.server, context) && has_lost_relay_log(facts, &goal)
        {
            let lost = goal.subtract(&facts.executed_or_received());
            let how = format!(
                "has lost transactions that it had when it was chosen ({lost}), probably in a restart"
            );
            return Some(Failure { how, is_final: true });
        }
        let stopped = facts.channel(&channel).filter(|channel| !channel.applier_running)?;
        let (number, text) = applier_failure(facts, stopped)?;
        Some(Failure { how: format!("cannot apply its relay log (error {number}, {text})"), is_final: false })
    }

    /// Returns whether a failed candidate has had `drain_deadline_ms` to come back, and a new failover would promote
    /// another replica without it.
    fn may_give_up_candidate(&self, context: &Context<'_>) -> bool {
        let mut without = self.inputs_with_latecomers();
        without.facts.remove(&self.current_decision().candidate.server);
        let mut recovery = Recovery { decision: None, ..self.recovery.clone() };
        recovery.passed_over.retain(|passed| !self.setbacks.overdue.contains(&passed.server));
        context.now_ms.saturating_sub(self.stage_entered_ms) >= self.policy.drain_deadline_ms
            && choose::decide(context.state, &recovery, &without).is_ok()
    }

    /// Handles a candidate that has all required transactions, but on which a lock would block writes.
    fn wait_for_lock(&mut self, why: &str, context: &Context<'_>) -> Vec<Effect> {
        let waited = context.now_ms.saturating_sub(self.stage_entered_ms);
        let limit_ms = match self.policy.drain_policy {
            DrainPolicy::Refuse => self.policy.drain_deadline_ms,
            _ => self.policy.drain_max_ms,
        };
        if !self.is_switchover() {
            if let Some(next) = self.propose_next_candidate(why.to_owned(), context) {
                return vec![next];
            }
            if waited >= limit_ms {
                let candidate = self.current_decision().candidate.address;
                let why = format!("{candidate} still cannot be made writable after {waited} ms: {why}");
                return self.start_undo(why, context);
            }
        }
        self.drain.retry_at_ms = Some(context.now_ms + BLOCKED_CANDIDATE_POLL_MS);
        self.poll_blocked_replicas(context)
    }

    /// Polls the other replicas that were blocked by a lock, so that the first to be unblocked is promoted.
    fn poll_blocked_replicas(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.is_switchover()
            || context.now_ms < self.drain.recheck_blocked_at_ms
            || self.is_running(StepPurpose::Read)
        {
            return Vec::new();
        }
        self.drain.recheck_blocked_at_ms = context.now_ms + BLOCKED_REPLICAS_POLL_MS;
        let candidate = self.current_decision().candidate.server;
        let blocked: Vec<ServerId> =
            self.inputs.held_off.keys().filter(|s| **s != candidate).cloned().collect();
        let others = self.recovery.revoked.clone().into_iter().filter(|r| blocked.contains(&r.target.server));
        others
            .map(|other| self.run(StepPurpose::Read, other.target, Action::ReadFacts, SHORT_TIMEOUT_MS))
            .collect()
    }

    pub(super) fn retry_drain_if_due(&mut self, context: &Context<'_>) -> Vec<Effect> {
        match self.drain.retry_at_ms.is_some_and(|at| context.now_ms >= at) {
            true if self.drain.was_refused => vec![self.recheck_step()],
            true => vec![self.drain_step(context)],
            false => Vec::new(),
        }
    }

    // ---- Replacing the candidate with one that has the same transactions.

    /// Proposes another candidate. Returns `None` if no other replica is eligible.
    pub(super) fn propose_next_candidate(&mut self, why: String, context: &Context<'_>) -> Option<Effect> {
        self.with_or_without_latecomers(|machine| machine.propose_from_inputs(why.clone(), context))
    }

    /// Proposes another candidate among the replicas whose readings are in the inputs.
    pub(super) fn propose_from_inputs(&mut self, why: String, context: &Context<'_>) -> Option<Effect> {
        // The junction in the log is this candidate's way back.
        if self.by_position().is_some_and(|found| !found.junction.coordinates.is_empty()) {
            return None;
        }
        // Choose relative to this machine's current decision, which equals the committed one.
        self.recovery.decision = self.decision.clone();
        self.setbacks.failed_ackers.clear();
        let next =
            next_candidate::choose_after(context.state, &self.recovery, &self.inputs, &self.setbacks, &why);
        Some(self.propose_decision(next.ok()?, why))
    }

    /// Proposes to replace the current decision. Once that is committed, the stage `Drain` starts over.
    pub(super) fn propose_decision(&mut self, decision: Decision, why: String) -> Effect {
        self.drain.next_candidate = Some((decision.clone(), why.clone()));
        Effect::Propose(Change::NextCandidate {
            recovery: self.recovery.id,
            why,
            decision: Box::new(decision),
        })
    }

    /// Starts to drain the next candidate, now that its decision is committed.
    pub(super) fn on_next_candidate_committed(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let Some((next, why)) = self.drain.next_candidate.take() else { return Vec::new() };
        let before = self.current_decision();
        if !next.abandons_catch_up_of(&before) && !next.changes_ackers_of(&before) {
            self.recovery.passed_over.push(PassedOver { server: before.candidate.server, why });
        }
        self.drain.may_receive = self.recovery.semi_sync.is_some()
            && (!self.commit.taken_back.is_empty() || self.ackers.moved.contains(&next.candidate.server))
            && !self.is_fed_by_intermediate_source(&next.candidate.server, context);
        (self.decision, self.drain.catch_up) = (Some(next), Progress::NotStarted);
        self.drain.search = super::by_position::Search::Start;
        (self.drain.compared, self.drain.loses_lead) = (BTreeSet::new(), false);
        vec![self.drain_step(context)]
    }
}
