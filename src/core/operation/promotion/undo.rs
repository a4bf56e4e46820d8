//! The `Undo` stage, which rolls a recovery back: it starts stopped receivers, points moved replicas back and
//! unfences the old primary. The final reason lists whatever could not be rolled back (P7).
//!
//! The work on the replicas has a deadline. The work on the old primary has none: while a fence can still
//! take effect there, the recovery stays open and the server is shown as *fence unknown*. Only a new failover
//! can supersede it.

use std::collections::BTreeMap;

use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose},
    plan::{
        guard::{self, Chosen, Hold, Use},
        manual, opening, watermarks,
    },
    replicated::{
        Change, Recovery,
        recovery::{ByPosition, Ending, Revoked},
    },
    step::{Action, SourceOptions, Step, StepEnd},
    structure::{Member, Target},
};
use quorate_model::{gtid::GtidSet, server::ServerId};

/// Deadline for the replicas. Steps that have not succeeded by then are listed in the final reason.
const UNDO_MAX_MS: u64 = 15_000;
/// The same for receivers that can be left to the reconciler. Until the rollback has ended, it cannot reopen the primary.
const UNDO_RECEIVERS_MS: u64 = 2_000;
/// Timeout of one rollback step on a replica.
const UNDO_STEP_MS: u64 = 4_000;
/// Delay before a failed rollback step is retried.
const UNDO_RETRY_MS: u64 = 500;
/// Timeout of one step of unfencing the old primary. A failed attempt is repeated.
const UNFENCE_STEP_TIMEOUT_MS: u64 = 1_500;

/// A rollback step on a replica that has not succeeded yet.
#[derive(Debug, Clone)]
pub(super) struct FailedStep {
    step: Step,
    /// The result of the last attempt.
    end: String,
    /// When to retry, in monotonic milliseconds. `None` while a retry is running.
    retry_at_ms: Option<u64>,
}

/// The state of the `Undo` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct UndoState {
    /// The reason for the rollback.
    why: Option<String>,
    /// The start of the rollback is in the log.
    pub(super) committed: bool,
    failed_steps: BTreeMap<ServerId, FailedStep>,
    /// The old primary was read-only before the recovery, and was left so.
    is_old_primary_read_only: bool,
    /// The old primary has restarted or lost transactions, and was left as it is.
    is_old_primary_in_doubt: bool,
    /// Changes that a rollback cannot reverse, for the final reason. Earlier stages add to it too.
    pub(super) not_undone: Vec<String>,
}

impl PromotionMachine {
    pub(super) fn start_undo(&mut self, why: String, context: &Context<'_>) -> Vec<Effect> {
        assert!(
            self.stage < Stage::Commit,
            "a recovery must not be rolled back after its point of no return"
        );
        self.undo.why = Some(why.clone());
        // Ignore all running steps except the fence, whose result says whether the old primary must be
        // unfenced.
        self.running.retain(|_, running| running.purpose == StepPurpose::Fence);
        self.enter(Stage::Undo, context.now_ms);
        let fence_unknown = self.fences.may_take_effect();
        let mut effects =
            vec![Effect::Propose(Change::BeginUndo { recovery: self.recovery.id, why, fence_unknown })];
        for revoked in self.recovery.revoked.clone() {
            let was_read = self.inputs.facts.contains_key(&revoked.target.server);
            let is_skipped = !was_read && is_injected(Mutant::UndoForgetsUnknownStops);
            if self.touched.contains(&revoked.target.server) && !is_skipped {
                let action = self.restore_semi_sync_action(&revoked.target.server);
                let action = action.or_else(|| self.restore_delay_action(&revoked));
                let action = action.or_else(|| self.reattach_action(&revoked, context));
                effects.extend(
                    action.map(|action| self.run(StepPurpose::Undo, revoked.target, action, UNDO_STEP_MS)),
                );
            }
        }
        if let Some(action) = self.restart_co_primary_channel(context) {
            let old = self.recovery.old_primary.clone();
            effects.push(self.run(StepPurpose::Undo, old, action, UNDO_STEP_MS));
        }
        effects.extend(self.start_unfence(context));
        effects
    }

    /// Returns the action that lets a replica receive from its original source again, unless it must not.
    fn reattach_action(&mut self, revoked: &Revoked, context: &Context<'_>) -> Option<Action> {
        let (server, action) = (&revoked.target.server, self.undo_action(revoked, context));
        let cluster = context.state.clusters.get(&self.recovery.cluster)?;
        let member = cluster.members.get(server)?;
        // The readings may be older than what the replica has fetched since.
        let attach = Use::Attach { source: &self.recovery.old_primary.server };
        match guard::may(context.state, cluster, (member, None), attach, Chosen::ByOperator) {
            // Its rejoin task compares it with the primary first.
            Err(Hold::NotRejoined) => return None,
            Err(hold @ Hold::Disputed(_)) if !is_injected(Mutant::RollbackCrossesHistoryLoss) => {
                self.undo.not_undone.push(format!("{} stays stopped, because {hold}", member.address));
                return None;
            }
            // A rollback only restores what the recovery found, whatever has become of the member since.
            _ => {}
        }
        // A server that was found without a channel has no receiver to start.
        let stays_stopped = self.inputs.facts.get(server).is_some_and(|facts| facts.channels.is_empty())
            || cluster.desired.stopped.get(server).is_some_and(|threads| threads.receiver);
        Some(action).filter(|action| !(stays_stopped && matches!(action, Action::StartReceiver { .. })))
    }

    fn old_primary_stays_read_only(&self, context: &Context<'_>) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        cluster.is_some_and(|cluster| !opening::may_unfence(context.state, cluster))
    }

    /// Returns whether the old primary has restarted read-only, so that the reconciler decides about it. One in
    /// `offline_mode` has been writable since its restart, and would not let its replicas connect.
    fn has_returned(&self, end: &StepEnd, context: &Context<'_>) -> bool {
        let facts = end.facts().filter(|facts| facts.offline_mode != Some(true));
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        cluster.zip(facts).is_some_and(|(cluster, facts)| opening::has_returned(cluster, facts))
    }

    /// Returns whether the old primary is read-only, and still lacks transactions whose loss is on record.
    fn lacks_recorded_loss(&self, end: &StepEnd, context: &Context<'_>) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let loss = cluster.and_then(|cluster| cluster.history_losses.get(&self.recovery.old_primary.server));
        loss.zip(end.facts()).is_some_and(|(loss, facts)| {
            !loss.is_accepted && watermarks::reason_to_stay_read_only(facts, &loss.lost).is_some()
        })
    }

    /// Returns the action that restores the candidate's semi-sync source settings, if they were changed. It
    /// must run first, or the applier would wait for acknowledgements that no replica sends. After a takeover
    /// the earlier settings are unknown, so the source side is switched off.
    fn restore_semi_sync_action(&self, server: &ServerId) -> Option<Action> {
        let decision = self.decision.as_ref().filter(|d| {
            (d.semi_sync_acks.is_some() || self.ackers.source_enable_sent) && &d.candidate.server == server
        })?;
        let facts = self.inputs.facts.get(&decision.candidate.server).filter(|_| !self.resumed);
        let before = facts.map(|facts| facts.semi_sync.clone()).unwrap_or_default();
        (self.ackers.source_enable_sent || self.resumed).then_some(Action::RestoreSemiSyncSource { before })
    }

    /// Returns the action that gives a donor its delay back.
    fn restore_delay_action(&self, revoked: &Revoked) -> Option<Action> {
        let seconds = self.decision.as_ref()?.special.delay_to_restore(&revoked.target.server)?;
        Some(Action::RestoreDelay { channel: revoked.channel.clone(), seconds })
    }

    // ---- The old primary, on which a fence may have taken effect or still may.

    /// Starts an attempt to unfence the old primary, if one is due. Its first step kills the other nodes'
    /// sessions.
    fn start_unfence(&mut self, context: &Context<'_>) -> Option<Effect> {
        let fence_ms = if self.is_switchover() { 0 } else { self.policy.revoke_deadline_ms };
        if !self.fences.start_unfence_if_due(context.now_ms, fence_ms) {
            return None;
        }
        let old = self.recovery.old_primary.clone();
        Some(self.run(StepPurpose::UnfenceOldPrimary, old, Action::KillPredecessors, UNFENCE_STEP_TIMEOUT_MS))
    }

    pub(super) fn on_unfence_step_ended(
        &mut self,
        step: &Step,
        end: StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        if end.is_done() && step.action == Action::KillPredecessors {
            if !self.fences.may_take_effect() {
                // Every fence has been refused meanwhile, so there is nothing to undo.
                self.fences.cancel_unfence();
                return self.maybe_finish_undo(context);
            }
            if self.old_primary_stays_read_only(context) {
                self.fences.on_unfence_ended(&end, context.now_ms);
                self.undo.is_old_primary_read_only = true;
                return self.maybe_finish_undo(context);
            }
            if self.fences.restarted_since_unfence(&end)
                || self.has_returned(&end, context)
                || self.lacks_recorded_loss(&end, context)
            {
                // It may have lost writes that this node knows nothing about, and it has no ackers yet. It is now
                // treated like any other restarted primary.
                self.undo.is_old_primary_in_doubt = true;
                self.fences.on_unfence_ended(&end, context.now_ms);
                return self.maybe_finish_undo(context);
            }
            let semi_sync_acks = self.recovery.semi_sync.as_ref().map(|(acks, _)| *acks);
            let must_hold = self.written_by_old_primary(context);
            let action = Action::Unfence { semi_sync_acks, must_hold };
            return vec![self.run(
                StepPurpose::UnfenceOldPrimary,
                step.target.clone(),
                action,
                UNFENCE_STEP_TIMEOUT_MS,
            )];
        }
        let mut effects = Vec::new();
        if self.fences.on_unfence_ended(&end, context.now_ms) {
            effects.push(Effect::Record(vec![self.step_record(context, step, &end, began_ms)]));
        }
        effects.extend(self.maybe_finish_undo(context));
        effects
    }

    /// Returns the transactions written by the old primary that were ever seen on it or on an in-service
    /// member. Transactions that only other members have do not belong to the cluster.
    fn written_by_old_primary(&self, context: &Context<'_>) -> GtidSet {
        let Target { server: old, identity, .. } = &self.recovery.old_primary;
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let in_service = |server: &ServerId| {
            let member = cluster.and_then(|cluster| cluster.members.get(server));
            server == old || member.is_some_and(|member| member.is_in_service())
        };
        let held = self.inputs.facts.iter().filter(|(server, _)| in_service(server));
        let held = held.map(|(_, facts)| facts.executed_or_received());
        let watermarks =
            self.inputs.marks.iter().chain(&context.known.marks).filter(|(server, _)| in_service(server));
        // The server may have become read-only since the reading that `lacks_recorded_loss` was given.
        let loss =
            cluster.and_then(|cluster| cluster.history_losses.get(old)).filter(|loss| !loss.is_accepted);
        let seen = held
            .chain(loss.map(|loss| loss.lost.clone()))
            .chain(watermarks.map(|(_, watermark)| watermark.held.clone()))
            .chain(self.inputs.old_primary.clone());
        seen.map(|set| set.written_by(identity))
            .reduce(|mut all, set| {
                all.merge(&set);
                all
            })
            .unwrap_or_else(|| GtidSet::empty(identity.flavor))
    }

    // ---- The replicas.

    /// Returns the action that restores a replica. One that may have been moved or detached is pointed back.
    /// For the others, starting the receiver is enough.
    fn undo_action(&self, revoked: &Revoked, context: &Context<'_>) -> Action {
        let options = self.original_source(&revoked.target.server, context);
        // An earlier leader may have got further with a candidate that was later replaced, and a superseded
        // recovery may have pointed any replica at its own candidate.
        let moved_earlier = self.commit.taken_back.contains(&revoked.target.server)
            || self.incomplete.redirected.contains(&revoked.target.server)
            || self.ackers.moved.contains(&revoked.target.server)
            || (self.resumed && !self.recovery.passed_over.is_empty());
        // This recovery read the replica after killing the other nodes' sessions, and it still had its
        // original source.
        let stayed = self.inputs.facts.get(&revoked.target.server).is_some_and(|facts| {
            let channel = facts.channels.iter().find(|channel| channel.name == revoked.channel);
            channel.is_some_and(|channel| channel.source == options.source)
        });
        // An earlier leader may have given up semi-sync after it had pointed the ackers.
        let gave_up_ackers = self.resumed && self.decision.as_ref().is_some_and(|d| d.unprotected.is_some());
        let moved = moved_earlier
            || ((self.supersedes_a_decision(context) || gave_up_ackers) && !stayed)
            || self.decision.as_ref().is_some_and(|d| {
                let server = &revoked.target.server;
                d.moves_early(server)
                    || d.special.catch_ups.iter().any(|catch_up| catch_up.recipient == *server)
            });
        let channel = revoked.channel.clone();
        // No source changes by position before a junction is in the log, which may be an earlier recovery's.
        let earlier = context
            .state
            .recoveries_of(&self.recovery.cluster)
            .rev()
            .filter(|r| r.epoch == self.recovery.epoch);
        let decisions = self.decision.iter().chain(earlier.flat_map(|recovery| &recovery.decision));
        let mut own = decisions.filter(|decision| decision.candidate.server == revoked.target.server);
        let way_back = own.find_map(|d| {
            d.special.by_position.as_ref().filter(|found| !found.junction.coordinates.is_empty())
        });
        let facts = self.inputs.facts.get(&revoked.target.server);
        let uses_position =
            facts.and_then(|facts| facts.channel(&channel)).is_some_and(|found| !found.by_gtid);
        let point = Action::Point { channel: channel.clone(), options, semi_sync_replica: None, wait: false };
        if let Some(found) = way_back.filter(|_| moved || facts.is_some() && !stayed) {
            return found.translate(point);
        }
        // A promotion by GTID switches its ackers to GTIDs.
        let is_by_position = self.by_position().is_some() || uses_position && self.decision.is_none();
        match moved && !is_by_position && !self.was_left_alone(&revoked.target.server, context) {
            // The replica may not have been read, and a channel without GTIDs must stay so.
            true if self.policy.failover_by_position => {
                ByPosition { by_gtid: true, ..ByPosition::default() }.translate(point)
            }
            true => point,
            false => Action::StartReceiver { channel },
        }
    }

    /// Returns whether a recovery whose rollback this one has inherited had chosen a candidate. No source changes before that.
    fn supersedes_a_decision(&self, context: &Context<'_>) -> bool {
        let record = |id: &u64| context.state.recoveries.get(id);
        let mut superseded = std::iter::successors(self.recovery.supersedes, |id| record(id)?.supersedes);
        superseded.any(|id| record(&id).is_none_or(|recovery| recovery.decision.is_some()))
    }

    /// Returns whether a replica has a manual state and no recovery of this epoch has had a use for it. It then still
    /// has its source, and pointing it back would only start its threads.
    fn was_left_alone(&self, server: &ServerId, context: &Context<'_>) -> bool {
        let (state, id) = (context.state, &self.recovery.cluster);
        let recoveries = || state.recoveries_of(id).filter(|recovery| recovery.epoch == self.recovery.epoch);
        let was_candidate =
            |recovery: &Recovery| recovery.passed_over.iter().any(|passed| passed.server == *server);
        let mut decisions = recoveries().flat_map(|recovery| &recovery.decision).chain(&self.decision);
        state.clusters.get(id).is_some_and(|cluster| manual::recorded(cluster, server).is_some())
            && !recoveries().any(was_candidate)
            && !self.incomplete.redirected.contains(server)
            && !decisions.any(|decision| {
                decision.moves_early(server)
                    || decision.special.catch_ups.iter().any(|catch_up| catch_up.recipient == *server)
            })
    }

    /// Returns the options for a replica's original source: its intermediate source or failed candidate, or
    /// else the old primary.
    pub(super) fn original_source(&self, server: &ServerId, context: &Context<'_>) -> SourceOptions {
        let old = &self.recovery.old_primary;
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let source = cluster.and_then(|cluster| {
            let member = cluster.members.get(server)?;
            // The record follows a failed recovery's moves only after some seconds without a recovery.
            let first_reading = self
                .inputs
                .facts
                .get(server)
                .filter(|_| !self.resumed && !self.supersedes_a_decision(context));
            let found =
                first_reading.and_then(|facts| cluster.member_at(&facts.channel(&member.channel)?.source));
            let as_found = Member { source: found.map(|source| source.server.clone()), ..member.clone() };
            // It may have acknowledged that candidate's writes, and must not acknowledge a second history.
            let is_below_failed_candidate =
                |it: &&Member| context.state.was_acker_of_failed_promotion(cluster, it);
            match [&as_found, member].into_iter().find(is_below_failed_candidate) {
                Some(acker) => cluster.members.get(acker.source.as_ref()?),
                None => cluster.intermediate_source(&old.server, member),
            }
        });
        match source {
            Some(source) => SourceOptions::for_member(source, &self.policy),
            None => SourceOptions::for_address(&old.address, &self.policy),
        }
    }

    /// Handles the result of a rollback step on a replica. A failed step is retried while there is time.
    pub(super) fn on_undo_step_ended(
        &mut self,
        step: &Step,
        end: &StepEnd,
        began_ms: u64,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let server = &step.target.server;
        let previous = self.undo.failed_steps.remove(server);
        let result = end.to_string();
        let is_new = previous.is_none_or(|previous| previous.end != result);
        if !end.is_done() {
            let next_ms = Some(context.now_ms + UNDO_RETRY_MS);
            self.undo
                .failed_steps
                .insert(server.clone(), FailedStep { step: step.clone(), end: result, retry_at_ms: next_ms });
        }
        let restored = end.is_done()
            && matches!(step.action, Action::RestoreSemiSyncSource { .. } | Action::RestoreDelay { .. });
        let revoked = self.recovery.revoked.iter().find(|r| restored && &r.target.server == server).cloned();
        let mut effects = Vec::new();
        if let Some(revoked) = revoked {
            let action = self.reattach_action(&revoked, context);
            effects.extend(
                action.map(|action| self.run(StepPurpose::Undo, revoked.target, action, UNDO_STEP_MS)),
            );
        }
        effects.extend(self.maybe_finish_undo(context));
        if is_new {
            effects.push(Effect::Record(vec![self.step_record(context, step, end, began_ms)]));
        }
        effects
    }

    /// Returns whether only some receivers fail to start, and the reconciler will try that again.
    fn may_leave_receivers(&self, context: &Context<'_>) -> bool {
        let (failed, cluster) = (&self.undo.failed_steps, context.state.clusters.get(&self.recovery.cluster));
        let is_left = |failed: &FailedStep| {
            matches!(failed.step.action, Action::StartReceiver { .. })
                && !context.state.downtimes.contains_key(&failed.step.target.server)
        };
        failed.values().all(is_left)
            && self.recovery.revoked.iter().any(|it| !failed.contains_key(&it.target.server))
            && cluster.is_some_and(|cluster| context.state.suspension_refusal(cluster).is_none())
    }

    /// Retries the failed rollback steps that are due.
    fn retry_undo_steps(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let mut due = Vec::new();
        for unfinished in self.undo.failed_steps.values_mut() {
            if unfinished.retry_at_ms.take_if(|next| context.now_ms >= *next).is_some() {
                due.push(unfinished.step.clone());
            }
        }
        due.into_iter()
            .map(|Step { target, action, .. }| self.run(StepPurpose::Undo, target, action, UNDO_STEP_MS))
            .collect()
    }

    pub(super) fn maybe_finish_undo(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if self.stage != Stage::Undo {
            return Vec::new();
        }
        let mut effects: Vec<Effect> = self.start_unfence(context).into_iter().collect();
        let over_time = context.now_ms.saturating_sub(self.stage_entered_ms) > UNDO_MAX_MS;
        // Retry if the step can end before the deadline, or while the recovery waits for the old primary
        // anyway.
        let spent_ms = context.now_ms.saturating_sub(self.stage_entered_ms);
        let in_time = spent_ms + UNDO_STEP_MS <= UNDO_MAX_MS
            && !(spent_ms >= UNDO_RECEIVERS_MS && self.may_leave_receivers(context));
        if in_time || self.fences.may_take_effect() {
            effects.extend(self.retry_undo_steps(context));
        }
        let will_retry = !self.undo.failed_steps.is_empty() && in_time;
        let waits_for_replicas = (self.is_running(StepPurpose::Undo) && !over_time) || will_retry;
        // Nothing may be sent to the old primary after the recovery has ended (P1), so a running attempt must
        // end first.
        let waits_for_primary =
            self.fences.may_take_effect() || self.is_running(StepPurpose::UnfenceOldPrimary);
        if waits_for_replicas || waits_for_primary || !self.undo.committed {
            return effects;
        }
        for server in self.unrestored_moves() {
            self.left_behind.insert(server, "the rollback could not restore its source".to_owned());
        }
        effects.extend(self.finish(Ending::Cancelled, self.undo_reason(), context));
        effects
    }

    /// Returns the candidates and ackers that may still have another source, or none. Each gets a rejoin task.
    fn unrestored_moves(&self) -> Vec<ServerId> {
        let waiting = self.running.values().filter(|running| running.purpose == StepPurpose::Undo);
        let unrestored =
            waiting.map(|running| &running.step.target.server).chain(self.undo.failed_steps.keys());
        let was_moved = |server: &&ServerId| {
            self.commit.taken_back.contains(*server)
                || self.ackers.moved.contains(*server)
                || self.decision.as_ref().is_some_and(|decision| decision.moves_early(server))
        };
        unrestored.filter(was_moved).cloned().collect()
    }

    fn undo_reason(&self) -> String {
        let mut reason = self.undo.why.clone().unwrap_or_default();
        if self.undo.is_old_primary_read_only {
            reason += &format!("; {} stays read-only, as it was before", self.recovery.old_primary.address);
        } else if self.undo.is_old_primary_in_doubt {
            let old = &self.recovery.old_primary.address;
            reason += &format!("; {old} was left as it is, because it has restarted or lost transactions");
        } else if self.fences.is_unfenced() {
            reason += &format!("; {} is confirmed writable", self.recovery.old_primary.address);
        }
        let waiting = self.running.values().filter(|running| running.purpose == StepPurpose::Undo);
        let still_running = waiting.map(|running| format!("{} has not ended", running.step));
        let ended = self.undo.failed_steps.values().filter(|unfinished| unfinished.retry_at_ms.is_some());
        let failed = ended.map(|unfinished| format!("{} {}", unfinished.step, unfinished.end));
        let not_undone: Vec<String> =
            self.undo.not_undone.iter().cloned().chain(failed).chain(still_running).collect();
        if !not_undone.is_empty() {
            reason += &format!("; not rolled back: {}", not_undone.join("; "));
        }
        reason
    }
}
