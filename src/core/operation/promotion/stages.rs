//! The stages `Clear`, `Revoke`, `Fence`, `Decide` and `Finish`.

use std::collections::BTreeSet;

use crate::{
    mutant::{Mutant, is_injected},
    operation::promotion::{Context, Effect, PromotionMachine, Stage, StepPurpose},
    plan::{
        choose::{self, second_tier},
        manual, placement,
    },
    replicated::{
        Change,
        recovery::{Decision, Ending, RecoveryKind, Revoked, Waiver},
    },
    step::{Action, SourceOptions, Step, StepEnd},
    structure::Target,
};
use quorate_model::{gtid::GtidSet, server::ServerId};

/// Timeout of a statement that normally takes milliseconds.
pub(super) const SHORT_TIMEOUT_MS: u64 = 3_000;
/// Extra time beyond `revoke_deadline_ms` for stopping a receiver, used if no replica can be promoted without
/// it. MySQL needs 2.0 to 2.3 s to stop a receiver that is connecting to an unresponsive host (measured on
/// 9.7). No server can stop a receiver during the lookup of its source's name, which takes 5 s if a name server
/// is silent.
const SLOW_STOP_MS: u64 = 4_000;
/// How long to wait for the other slow stops after the first one has ended. They started together and take
/// about as long, and those replicas may have more transactions.
const SLOW_STOP_GRACE_MS: u64 = 500;
/// Timeout for reading a replica before a switchover. Proxies already hold their clients meanwhile.
const SWITCHOVER_READ_MS: u64 = 1_000;
/// Timeout for pointing a replica at a source, including the time that it takes to connect.
pub(super) const POINT_TIMEOUT_MS: u64 = 15_000;

/// The state of the `Clear` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct ClearState {
    /// The reason of a cancellation that arrived early. The rollback starts once the sessions are cleared.
    pub(super) cancel_pending: Option<String>,
}

/// The state of a failover's `Revoke` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct RevokeState {
    /// When the first stop of a receiver ended after `revoke_deadline_ms` had passed.
    first_late_stop_ms: Option<u64>,
    /// The fence must disconnect the old primary's clients before the receivers are stopped.
    pub(super) awaits_client_disconnect: bool,
    /// When this node last continued after a stall.
    pub(super) last_stall_ms: Option<u64>,
    /// The time in this stage that does not count towards `revoke_deadline_ms`.
    pub(super) excluded_ms: u64,
    /// A stall interrupted the stop of a receiver, and the verdicts were too old to repeat it.
    pub(super) stop_was_interrupted: bool,
    /// Why replicas could not be stopped or read. A refusal knows only that their readings are missing.
    pub(super) failures: BTreeSet<String>,
}

/// The state of a switchover's `Fence` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct SwitchoverState {
    /// When the write pause began. Later stages use it to limit their steps.
    pub(super) paused_since_ms: Option<u64>,
    /// `KillWriters` has been sent, which is done at most once.
    kill_writers_tried: bool,
    /// The old primary's channel from its co-primary may have been stopped.
    pub(super) stopped_co_primary_channel: bool,
}

/// The state of the `Repoint` stage.
#[derive(Debug, Clone, Default)]
pub(super) struct RepointState {
    /// Replicas that now replicate from the new primary.
    pub(super) repointed: BTreeSet<ServerId>,
    /// The new primary has no channel left. If `Commit` could not remove it, this stage tries again.
    pub(super) old_channel_removed: bool,
    /// The candidate's transactions when it was detached, if the old primary's fence is checked.
    pub(super) applied_at_detach: Option<GtidSet>,
    /// The old primary's late writes are being committed.
    pub(super) awaits_commit: bool,
    /// The old primary of a switchover by position. It is repointed last, because its binlogs must not grow past the
    /// junction while the others read them.
    pub(super) last: Option<Revoked>,
}

impl PromotionMachine {
    // ---- Clear: kill earlier leaders' sessions on every server that this recovery will use.

    pub(super) fn start_clear(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let mut targets: Vec<Target> = self.recovery.revoked.iter().map(|r| r.target.clone()).collect();
        if let Some(decision) = &self.decision {
            targets.extend(decision.siblings.iter().map(|s| s.target.clone()));
            targets.push(decision.candidate.clone());
        }
        if self.is_switchover() {
            targets.push(self.recovery.old_primary.clone());
        }
        self.clear_sessions(targets, context)
    }

    /// Kills the other nodes' executor sessions on `targets` and waits until they are gone.
    pub(super) fn clear_sessions(&mut self, mut targets: Vec<Target>, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Clear, context.now_ms);
        targets.sort_by(|a, b| a.server.cmp(&b.server));
        targets.dedup_by(|a, b| a.server == b.server);
        let mut effects: Vec<Effect> = targets
            .into_iter()
            .map(|target| self.run(StepPurpose::Clear, target, Action::KillPredecessors, SHORT_TIMEOUT_MS))
            .collect();
        if effects.is_empty() {
            effects = self.start_from_phase(context);
        }
        effects
    }

    pub(super) fn on_clear_ended(
        &mut self,
        server: &ServerId,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        if !end.is_done() {
            self.left_behind.insert(
                server.clone(),
                format!("a session of an earlier leader may still be open on it: {end}"),
            );
        }
        if self.is_running(StepPurpose::Clear) {
            return Vec::new();
        }
        self.start_from_phase(context)
    }

    // ---- Revoke: stop the receivers while every node tries to fence the old primary.

    pub(super) fn start_revoke(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Revoke, context.now_ms);
        self.revoke.awaits_client_disconnect = self.recovery.commits_were_stalled();
        let mut effects = Vec::new();
        if !is_injected(Mutant::FenceAfterPromote) {
            effects.push(self.fence_everywhere(context));
        }
        if !self.revoke.awaits_client_disconnect {
            effects.extend(self.stop_receivers(context));
        }
        effects
    }

    pub(super) fn stop_receivers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let revoked = self.usable(self.recovery.revoked.clone());
        let mut effects: Vec<Effect> =
            revoked.into_iter().map(|it| self.stop_receiver(StepPurpose::Revoke, it, context)).collect();
        effects.extend(self.maybe_decide(context));
        effects
    }

    /// Stops a replica's receiver and reads the replica. One that must go on receiving is only read.
    pub(super) fn stop_receiver(
        &mut self,
        purpose: StepPurpose,
        Revoked { target, channel }: Revoked,
        context: &Context<'_>,
    ) -> Effect {
        let (state, server) = (context.state, &target.server);
        let may_be_manual = self.recovery.to.as_ref() != Some(server);
        let cluster = state.clusters.get(&self.recovery.cluster).filter(|_| may_be_manual);
        let is_manual = cluster.is_some_and(|cluster| manual::recorded(cluster, server).is_some());
        // Even a replica that is left alone must stop acknowledging the old primary's commits (P6).
        let is_acker = self.recovery.semi_sync.as_ref().is_some_and(|(_, ackers)| ackers.contains(server));
        let action = if is_manual && !is_acker || self.is_fed_by_intermediate_source(server, context) {
            Action::ReadFacts
        } else {
            self.touched.insert(target.server.clone());
            Action::StopReceiver { channel }
        };
        self.run(purpose, target, action, self.policy.revoke_deadline_ms + SLOW_STOP_MS)
    }

    pub(super) fn is_fed_by_intermediate_source(&self, server: &ServerId, context: &Context<'_>) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let member = cluster.and_then(|cluster| Some((cluster, cluster.members.get(server)?)));
        member.is_some_and(|(cluster, member)| {
            second_tier::is_behind_binlog_server(cluster, &self.recovery, member)
        })
    }

    pub(super) fn fence_everywhere(&mut self, context: &Context<'_>) -> Effect {
        context.fencers.iter().for_each(|node| self.fences.on_fence_requested(*node));
        let step = Step::new(self.recovery.old_primary.clone(), Action::Fence);
        Effect::FenceEverywhere { step, deadline_ms: self.policy.revoke_deadline_ms }
    }

    /// Drops the replicas on which an earlier leader's session may still be open. They are neither candidates
    /// nor changed.
    fn usable(&self, revoked: Vec<Revoked>) -> Vec<Revoked> {
        revoked.into_iter().filter(|r| !self.left_behind.contains_key(&r.target.server)).collect()
    }

    /// Chooses the candidate once the receivers are stopped and the fence has settled, and never earlier.
    ///
    /// The wait for the receivers ends when all have stopped, at `revoke_deadline_ms` if those that stopped
    /// suffice, or shortly after the first late one stops. `fence_wait` describes the wait for the
    /// fence.
    pub(super) fn maybe_decide(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if !matches!(self.stage, Stage::Revoke | Stage::Fence) {
            return Vec::new();
        }
        if self.revoke.awaits_client_disconnect {
            return self.stop_receivers_after_disconnect(context);
        }
        if let Some(reason) = self.alive_and_fenced() {
            return self.start_undo(reason, context);
        }
        if self.waiting_for_stops(context) && !self.stops_are_overdue(context) {
            return Vec::new();
        }
        let reading =
            [StepPurpose::Read, StepPurpose::StopCoPrimary, StepPurpose::Fence, StepPurpose::KillWriters];
        if reading.into_iter().any(|purpose| self.is_running(purpose)) {
            return Vec::new();
        }
        if self.stage == Stage::Fence && self.switchover.paused_since_ms.is_none() {
            return self.pause_writes(context);
        }
        if self.stage == Stage::Revoke && !self.fence_settled(context) {
            return Vec::new();
        }
        match &self.decision {
            Some(decision) if !is_injected(Mutant::DecidedAnewBySuccessor) => {
                self.resume_decision(decision.clone(), context)
            }
            _ => self.start_decide(context),
        }
    }

    /// Returns whether a receiver is still being stopped.
    ///
    /// The canary replica is not counted, because MySQL is slow to stop a receiver that is connecting to an
    /// unresponsive host. It is waited for only if the decision needs it or an operator requested the
    /// failover. In that case the primary may be alive and may have sent it more since the last probe.
    fn waiting_for_stops(&self, context: &Context<'_>) -> bool {
        let canary = context.state.clusters.get(&self.recovery.cluster).and_then(|c| c.canary.as_ref());
        let canary = canary.filter(|_| self.recovery.requested_by.is_none());
        let mut stopping = self.running.values().filter(|r| r.purpose == StepPurpose::Revoke);
        stopping.any(|r| canary.is_none_or(|canary| canary.target.server != r.step.target.server))
    }

    /// Returns whether a replica that is still being stopped may have transactions that `decision` would lose, or
    /// may replace a last resort. Watermarks do not show what a replica by position has received.
    fn may_need_unread_replica(&self, decision: &Decision, context: &Context<'_>) -> bool {
        let mut stopping = self.running.values().filter(|r| r.purpose == StepPurpose::Revoke);
        stopping.any(|r| {
            let watermark = self.inputs.marks.get(&r.step.target.server);
            !decision.lost.is_empty()
                || decision.special.by_position.is_some()
                || watermark.is_some_and(|watermark| !decision.must_hold.contains(&watermark.held))
                || choose::is_last_resort(context.state, &self.recovery, &self.inputs, decision)
        })
    }

    fn stops_are_overdue(&self, context: &Context<'_>) -> bool {
        let grace_is_over =
            self.revoke.first_late_stop_ms.is_none_or(|at| context.now_ms >= at + SLOW_STOP_GRACE_MS);
        self.revocation_is_late(context) && (grace_is_over || is_injected(Mutant::FirstSlowStopWins))
    }

    pub(super) fn note_late_stop(&mut self, context: &Context<'_>) {
        if self.stage == Stage::Revoke && self.revocation_is_late(context) {
            self.revoke.first_late_stop_ms.get_or_insert(context.now_ms);
        }
    }

    fn revocation_is_late(&self, context: &Context<'_>) -> bool {
        context.now_ms.saturating_sub(self.stage_entered_ms + self.revoke.excluded_ms)
            >= self.policy.revoke_deadline_ms
    }

    /// Returns a reason to roll back if the fence of an automatic failover succeeded. The primary is then
    /// alive, and no replica may be promoted (P4).
    fn alive_and_fenced(&self) -> Option<String> {
        if self.recovery.kind != RecoveryKind::Failover || self.recovery.commits_were_stalled() {
            return None;
        }
        let node = self.fence_results.iter().find(|(_, end)| end.is_done()).map(|(node, _)| node)?;
        Some(format!(
            "the old primary is alive (node {node} was able to fence it), so no replica was promoted"
        ))
    }

    // ---- Fence (switchover): read the replicas, and then make the old primary read-only.

    /// Reads the replicas before writes are paused. The choice needs only their settings and their lag, because
    /// the candidate must apply whatever the old primary has once it is read-only.
    pub(super) fn start_fence(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Fence, context.now_ms);
        let deadline_ms = self.switchover_read_ms();
        let mut effects = Vec::from_iter(self.read_co_primary_channel(context));
        for Revoked { target, .. } in self.usable(self.recovery.revoked.clone()) {
            effects.push(self.run(StepPurpose::Read, target, Action::ReadFacts, deadline_ms));
        }
        effects.extend(self.maybe_decide(context));
        effects
    }

    pub(super) fn switchover_read_ms(&self) -> u64 {
        SWITCHOVER_READ_MS.min(self.policy.switchover_pause_ms)
    }

    pub(super) fn pause_writes(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.fences.on_fence_requested(context.node);
        let old = self.recovery.old_primary.clone();
        self.touched.insert(old.server.clone());
        self.switchover.paused_since_ms.get_or_insert(context.now_ms);
        // New commits are blocked while the statement waits for running ones, so the wait counts towards the
        // write pause. The server takes the timeout in whole seconds.
        let may_kill = self.recovery.kill_writers && !self.switchover.kill_writers_tried;
        let wait_ms = self.cap_to_write_pause(self.policy.read_only_wait_ms(may_kill), context);
        let lock_wait_s = wait_ms.div_ceil(1_000).max(1);
        let deadline = wait_ms + 1_000;
        vec![self.run(StepPurpose::Fence, old, Action::MakeReadOnly { lock_wait_s }, deadline)]
    }

    pub(super) fn on_switchover_fence_ended(
        &mut self,
        step: &Step,
        end: StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        if self.stage != Stage::Fence {
            return Vec::new();
        }
        match end {
            StepEnd::Done(report) => {
                let has_prepared_xa = report.fence.has_prepared_xa;
                let Some(facts) = report.facts else {
                    return self.start_undo("the old primary's GTID set could not be read".into(), context);
                };
                // Below this feature level the waiver is not in the log, so only the check before the start
                // applies.
                let is_waived = self.recovery.waived.contains(&Waiver::PreparedXa);
                if has_prepared_xa && !is_waived {
                    return self.start_undo(format!("the primary has {}", report.note), context);
                }
                self.inputs.old_primary = Some(facts.executed.clone());
                self.inputs.purged = facts.purged.or(self.inputs.purged.take());
                self.maybe_decide(context)
            }
            other if self.recovery.kill_writers && !self.switchover.kill_writers_tried => {
                self.switchover.kill_writers_tried = true;
                self.undo.not_undone.push(format!(
                    "the writers' sessions stay killed, after a first attempt to set read-only failed ({other})"
                ));
                vec![self.run(
                    StepPurpose::KillWriters,
                    step.target.clone(),
                    Action::KillWriters,
                    SHORT_TIMEOUT_MS,
                )]
            }
            other => self.start_undo(
                format!(
                    "the old primary could not be made read-only within {} ms ({other})",
                    self.policy.switchover_pause_ms
                ),
                context,
            ),
        }
    }

    // ---- Decide.

    fn start_decide(&mut self, context: &Context<'_>) -> Vec<Effect> {
        // That replica may be healthy and have the most transactions, so it must not count as unreachable.
        if self.revoke.stop_was_interrupted {
            let why = "the leader stalled for longer than `start_within_ms` before it had stopped every IO \
                       thread, so no replica was promoted";
            return self.start_undo(why.into(), context);
        }
        // The other nodes' GTID watermarks arrive after a failover has started. They may be newer than the
        // readings, which is harmless once the receivers are stopped. In a switchover the replicas keep
        // receiving, so only a watermark from before the reading can show a loss.
        if !self.is_switchover() {
            self.inputs.marks = context.known.marks.clone();
        }
        match choose::decide(context.state, &self.recovery, &self.inputs) {
            // A replica that is still being stopped may be the one that is needed.
            Err(_) if self.is_running(StepPurpose::Revoke) => Vec::new(),
            Ok(decision)
                if self.may_need_unread_replica(&decision, context) && !self.stops_are_overdue(context) =>
            {
                Vec::new()
            }
            Ok(decision) => {
                let is_direct = self.may_promote_directly(&decision, context);
                self.decided_ms = context.now_ms;
                self.decision = Some(decision.clone());
                let decide =
                    Change::DecidePromotion { recovery: self.recovery.id, decision: Box::new(decision) };
                if is_direct {
                    return self.start_direct_promotion(decide, context);
                }
                self.enter(Stage::Decide, context.now_ms);
                vec![Effect::Propose(decide)]
            }
            Err(refusal) => {
                let causes: String = self.revoke.failures.iter().map(|why| format!("; {why}")).collect();
                self.start_undo(format!("{refusal}{causes}"), context)
            }
        }
    }

    /// Continues with an earlier leader's committed decision if the candidate is reachable and still has the
    /// required transactions. Otherwise rolls back.
    fn resume_decision(&mut self, decision: Decision, context: &Context<'_>) -> Vec<Effect> {
        if let Some(why) = self.acker_ahead_of_decision(&decision, context) {
            return self.start_undo(why, context);
        }
        let candidate = &decision.candidate;
        let holds = self.inputs.facts.get(&candidate.server).is_some_and(|facts| {
            let detached = facts.channels.is_empty();
            let held = if detached { facts.executed.clone() } else { facts.executed_or_received() };
            held.contains(&decision.held_without_catch_up())
                || self.is_switchover()
                || !detached && self.is_fed_by_intermediate_source(&candidate.server, context)
        });
        if !holds && self.is_running(StepPurpose::Revoke) {
            return Vec::new();
        }
        self.enter(Stage::Decide, context.now_ms);
        self.decided_ms = context.now_ms;
        match holds {
            true => self.start_drain(context),
            false => self.start_undo(
                format!("the chosen candidate {} is unreachable or has lost transactions", candidate.address),
                context,
            ),
        }
    }

    pub(super) fn finish_succeeded(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let decision = self.current_decision();
        let mut reason = format!("{} is the primary", decision.candidate.address);
        if !decision.lost.is_empty() {
            // MariaDB's set has only the last GTID of each writer.
            let extent = if matches!(decision.lost, GtidSet::MariaDb(_)) { "up to " } else { "" };
            reason += &format!("; it lacks the transactions {extent}{}", decision.lost);
        }
        if let Some(catch_up) = decision.catch_up() {
            reason += &format!("; it caught up from {}", catch_up.donor.address);
            if catch_up.restore_delay_s.is_some_and(|delay_s| delay_s > 0) {
                reason += ", which applied its relay log ahead of its delay";
            }
        }
        if let Some(kept) = self.incomplete.kept_in_part(&decision.must_hold) {
            reason += &format!(
                "; transaction {kept} arrived only in part and changed non-transactional tables, which may now \
                 differ between the servers"
            );
        }
        if decision.unprotected.is_some() {
            reason += "; semi-sync is off, so new commits are unprotected";
        }
        if !self.repoint.old_channel_removed {
            reason += "; its channel from the old primary is stopped and will be removed as soon as possible";
        }
        let displaced = placement::displaced(context.state, &self.recovery.cluster, self.recovery.epoch);
        for server in displaced.into_iter().filter(|server| !self.repoint.repointed.contains(server)) {
            self.left_behind.insert(server, "an earlier recovery had changed its source".to_owned());
        }
        if !self.left_behind.is_empty() {
            reason += &format!("; replicas left behind: {}", self.left_behind.len());
        }
        self.finish(Ending::Succeeded, reason, context)
    }

    pub(super) fn finish(&mut self, ending: Ending, reason: String, context: &Context<'_>) -> Vec<Effect> {
        let candidate_open =
            ending == Ending::Failed && self.writable_was_sent() && self.stage < Stage::Repoint;
        self.enter(Stage::Finish, context.now_ms);
        let reason = match (ending, self.fences.may_take_effect()) {
            (Ending::Failed, _) if candidate_open => format!(
                "{reason}; {} may be writable, now or later, and will be fenced as soon as it responds",
                self.current_decision().candidate.address
            ),
            (Ending::Failed, true) => {
                format!(
                    "{reason}; the old primary is fenced, or may be once it responds, and will not \
                     be made writable automatically"
                )
            }
            _ => reason,
        };
        vec![Effect::Propose(Change::FinishRecovery {
            recovery: self.recovery.id,
            ending,
            reason,
            left_behind: self.left_behind.clone().into_iter().collect(),
            repointed: self.repoint.repointed.iter().cloned().collect(),
            candidate_open,
        })]
    }

    // ---- Shared.

    pub(super) fn current_decision(&self) -> Decision {
        self.decision.clone().expect("a decision must exist from the Drain stage on")
    }

    pub(super) fn point_at(
        &self,
        source: &Target,
        channel: &str,
        semi_sync_replica: Option<bool>,
        gtid_slave_pos: Option<String>,
    ) -> Action {
        Action::Point {
            channel: channel.to_owned(),
            options: SourceOptions {
                source: source.address.clone(),
                heartbeat_ms: self.policy.heartbeat_ms,
                connect_retry_s: self.policy.connect_retry_s,
                gtid_slave_pos,
            },
            semi_sync_replica,
            wait: true,
        }
    }
}
