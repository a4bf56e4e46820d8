//! The stages, each: how it starts, what ends it.

use std::collections::BTreeSet;

use crate::{
    core::{
        operation::promotion::{Context, Effect, Machine, Purpose, Stage, stalled},
        plan::choose::{self, ahead, second_tier},
        replicated::{
            Change,
            recovery::{Decision, Ending, Kind, Revoked, Waiver},
            state::DESIRED_STATE_LEVEL,
        },
        step::{Action, PREPARED_XA, SourceOptions, Step, StepEnd},
        structure::Target,
    },
    mistake::{Mistake, planted},
    model::server::ServerId,
};

/// Bound of one statement that should take milliseconds.
pub(super) const QUICK_MS: u64 = 3_000;
/// What a receiver's stop may take beyond the deadline of revocation, where without it nobody can be promoted: MySQL stops
/// one that tries to connect to a silent host in 2.0 to 2.3 s (measured on 9.7).
const SLOW_STOP_MS: u64 = 2_500;
/// Once the first of these has ended: how long the others are waited for. They began together and take the same time, and what
/// they hold may be more.
const SLOW_STOPS_APART_MS: u64 = 500;
/// Bound of pointing a replica, its connection included.
pub(super) const POINT_MS: u64 = 15_000;

impl Machine {
    // ---- Clear: a successor makes sure that no predecessor's session is left on a server it will use.

    pub(super) fn start_clear(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let mut targets: Vec<Target> = self.recovery.revoked.iter().map(|r| r.target.clone()).collect();
        if let Some(decision) = &self.decision {
            targets.extend(decision.siblings.iter().map(|s| s.target.clone()));
            targets.push(decision.candidate.clone());
        }
        if self.is_switchover() {
            targets.push(self.recovery.old_primary.clone());
        }
        self.clear(targets, context)
    }

    /// Sees every other node's session gone from these.
    pub(super) fn clear(&mut self, mut targets: Vec<Target>, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Clear, context.now_ms);
        targets.sort_by(|a, b| a.server.cmp(&b.server));
        targets.dedup_by(|a, b| a.server == b.server);
        let mut effects: Vec<Effect> = targets
            .into_iter()
            .map(|target| self.run(Purpose::Clear, target, Action::KillPredecessors, QUICK_MS))
            .collect();
        if effects.is_empty() {
            effects = self.start_work(context);
        }
        effects
    }

    pub(super) fn clear_ended(
        &mut self,
        server: &ServerId,
        end: &StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        if !end.is_done() {
            self.left_behind.insert(server.clone(), format!("a predecessor's session may live on: {end}"));
        }
        if self.waiting_for(Purpose::Clear) {
            return Vec::new();
        }
        self.start_work(context)
    }

    // ---- Revoke, and the fence from every node beside it.

    pub(super) fn start_revoke(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Revoke, context.now_ms);
        self.awaits_cut_off = stalled::commits_were_stalled(&self.recovery);
        let mut effects = Vec::new();
        if !planted(Mistake::FenceAfterPromote) {
            effects.push(self.fence_everywhere(context));
        }
        if !self.awaits_cut_off {
            effects.extend(self.stop_receivers(context));
        }
        effects
    }

    pub(super) fn stop_receivers(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let revoked: Vec<Revoked> = self.usable(self.recovery.revoked.clone());
        let mut effects = Vec::new();
        for Revoked { target, channel } in revoked {
            let action = if self.is_fed(&target.server, context) {
                Action::ReadFacts
            } else {
                self.touched.insert(target.server.clone());
                Action::StopReceiver { channel }
            };
            let deadline = self.policy.revoke_deadline_ms + SLOW_STOP_MS;
            effects.push(self.run(Purpose::Revoke, target, action, deadline));
        }
        effects.extend(self.maybe_decide(context));
        effects
    }

    fn is_fed(&self, server: &ServerId, context: &Context<'_>) -> bool {
        let cluster = context.state.clusters.get(&self.recovery.cluster);
        let member = cluster.and_then(|cluster| Some((cluster, cluster.members.get(server)?)));
        member.is_some_and(|(cluster, member)| second_tier::is_fed(cluster, &self.recovery, member))
    }

    pub(super) fn fence_everywhere(&mut self, context: &Context<'_>) -> Effect {
        context.fencers.iter().for_each(|node| self.fences.asked(*node));
        let step = Step::new(self.recovery.old_primary.clone(), Action::Fence);
        Effect::FenceEverywhere { step, deadline_ms: self.policy.revoke_deadline_ms }
    }

    /// Servers on which a predecessor's session may live on are no candidates and are not touched.
    fn usable(&self, revoked: Vec<Revoked>) -> Vec<Revoked> {
        revoked.into_iter().filter(|r| !self.left_behind.contains_key(&r.target.server)).collect()
    }

    /// Revocation is over when every receiver's stop ended, or at its deadline when those that ended are enough, or a moment
    /// after the first that ended later; the fence
    /// when every node's attempt ended or its own short deadline passed. Then, and only then, the sets are judged.
    pub(super) fn maybe_decide(&mut self, context: &Context<'_>) -> Vec<Effect> {
        if !matches!(self.stage, Stage::Revoke | Stage::Fence) {
            return Vec::new();
        }
        if self.awaits_cut_off {
            return self.after_cut_off(context);
        }
        if let Some(how) = self.alive_and_fenced() {
            return self.start_undo(how, context);
        }
        if self.waiting_for_stops(context) && !self.stops_are_overdue(context) {
            return Vec::new();
        }
        let reading = [Purpose::Read, Purpose::Fence, Purpose::KillWriters];
        if reading.into_iter().any(|purpose| self.waiting_for(purpose)) {
            return Vec::new();
        }
        if self.stage == Stage::Revoke && !self.fence_settled(context) {
            return Vec::new();
        }
        match &self.decision {
            Some(decision) if !planted(Mistake::DecidedAnewBySuccessor) => {
                self.resume_decision(decision.clone(), context)
            }
            _ => self.start_decide(context),
        }
    }

    /// A witness that tries to connect to a silent host stops slowly (MySQL): it is waited for only where the decision needs
    /// it, or a person asked: the primary may be alive then, and have sent it more since it was looked at.
    fn waiting_for_stops(&self, context: &Context<'_>) -> bool {
        let witness = context.state.clusters.get(&self.recovery.cluster).and_then(|c| c.witness.as_ref());
        let witness = witness.filter(|_| self.recovery.requested_by.is_none());
        let mut stopping = self.running.values().filter(|r| r.purpose == Purpose::Revoke);
        stopping.any(|r| witness.is_none_or(|w| w.target.server != r.step.target.server))
    }

    /// Whether one that is still being stopped may hold what this decision would lose.
    fn may_miss(&self, decision: &Decision) -> bool {
        let mut stopping = self.running.values().filter(|r| r.purpose == Purpose::Revoke);
        stopping.any(|r| {
            let mark = self.sets.marks.get(&r.step.target.server);
            !decision.lost.is_empty() || mark.is_some_and(|mark| !decision.must_hold.contains(&mark.held))
        })
    }

    fn stops_are_overdue(&self, context: &Context<'_>) -> bool {
        let together = self.late_stop_ms.is_none_or(|at| context.now_ms >= at + SLOW_STOPS_APART_MS);
        self.revocation_is_late(context) && (together || planted(Mistake::FirstSlowStopWins))
    }

    pub(super) fn note_late_stop(&mut self, context: &Context<'_>) {
        if self.stage == Stage::Revoke && self.revocation_is_late(context) {
            self.late_stop_ms.get_or_insert(context.now_ms);
        }
    }

    fn revocation_is_late(&self, context: &Context<'_>) -> bool {
        context.now_ms.saturating_sub(self.since_ms) >= self.policy.revoke_deadline_ms
    }

    fn fence_settled(&self, context: &Context<'_>) -> bool {
        let all = context.fencers.iter().all(|node| self.fence_ends.contains_key(node));
        let fenced = self.fence_ends.values().any(StepEnd::is_done);
        let waited = context.now_ms.saturating_sub(self.since_ms) >= self.policy.fence_deadline_ms;
        all || fenced || waited
    }

    /// A fence that succeeded in an automatic failover means that the primary lives: nothing may be promoted (P4).
    fn alive_and_fenced(&self) -> Option<String> {
        if self.recovery.kind != Kind::Failover || stalled::commits_were_stalled(&self.recovery) {
            return None;
        }
        let node = self.fence_ends.iter().find(|(_, end)| end.is_done()).map(|(node, _)| node)?;
        Some(format!("the old primary is alive: node {node} could fence it, and nothing was promoted"))
    }

    // ---- Switchover: the old primary read-only, everybody's sets.

    pub(super) fn start_fence(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Fence, context.now_ms);
        self.fence_and_read(context)
    }

    fn fence_and_read(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.fences.asked(context.node);
        let old = self.recovery.old_primary.clone();
        self.touched.insert(old.server.clone());
        self.paused_ms.get_or_insert(context.now_ms);
        // Commits that come while it waits for running ones are held up as well. The server counts in whole seconds.
        let wait_ms = self.in_pause(self.policy.switchover_pause_ms, context);
        let lock_wait_s = wait_ms.div_ceil(1_000).max(1);
        let deadline = wait_ms + 1_000;
        let mut effects = vec![self.run(Purpose::Fence, old, Action::MakeReadOnly { lock_wait_s }, deadline)];
        for Revoked { target, .. } in self.usable(self.recovery.revoked.clone()) {
            effects.push(self.run(
                Purpose::Read,
                target,
                Action::ReadFacts,
                self.in_pause(QUICK_MS, context),
            ));
        }
        effects
    }

    pub(super) fn switchover_fence_ended(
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
                let Some(facts) = report.facts else {
                    return self.start_undo("the old primary's set could not be read".into(), context);
                };
                // Below that level the waiver is not in the log, and only the check before the start counts.
                let is_waived = self.recovery.waived.contains(&Waiver::PreparedXa)
                    || context.state.feature_level < DESIRED_STATE_LEVEL;
                if report.note.contains(PREPARED_XA) && !is_waived {
                    return self.start_undo(format!("the primary has {}", report.note), context);
                }
                self.sets.old_primary = Some(facts.executed.clone());
                self.maybe_decide(context)
            }
            other if self.recovery.kill_writers && !self.kill_tried => {
                self.kill_tried = true;
                self.not_undone.push(format!("read-only at the first try: {other}"));
                vec![self.run(Purpose::KillWriters, step.target.clone(), Action::KillWriters, QUICK_MS)]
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

    pub(super) fn retry_fence(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.fence_and_read(context)
    }

    // ---- Decide.

    fn start_decide(&mut self, context: &Context<'_>) -> Vec<Effect> {
        // The other nodes' marks came in after it began.
        self.sets.marks = context.known.marks.clone();
        match choose::decide(context.state, &self.recovery, &self.sets) {
            // Whoever is still being stopped may be the one that is needed.
            Err(_) if self.waiting_for(Purpose::Revoke) => Vec::new(),
            Ok(decision) if self.may_miss(&decision) && !self.stops_are_overdue(context) => Vec::new(),
            Ok(decision) => {
                self.enter(Stage::Decide, context.now_ms);
                self.decided_ms = context.now_ms;
                self.decision = Some(decision.clone());
                vec![Effect::Propose(Change::DecidePromotion {
                    recovery: self.recovery.id,
                    decision: Box::new(decision),
                })]
            }
            Err(refusal) => self.start_undo(refusal.to_string(), context),
        }
    }

    /// A successor goes by the committed decision when the candidate is there and still holds what it must.
    fn resume_decision(&mut self, decision: Decision, context: &Context<'_>) -> Vec<Effect> {
        if let Some(why) = self.acknowledged_since(&decision, context) {
            return self.start_undo(why, context);
        }
        let candidate = &decision.candidate;
        let holds = self.sets.facts.get(&candidate.server).is_some_and(|facts| {
            let detached = facts.channels.is_empty();
            let held = if detached { facts.executed.clone() } else { facts.in_hand() };
            held.contains(&decision.held_without_catch_up())
                || self.is_switchover()
                || !detached && self.is_fed(&candidate.server, context)
        });
        if !holds && self.waiting_for(Purpose::Revoke) {
            return Vec::new();
        }
        self.enter(Stage::Decide, context.now_ms);
        self.decided_ms = context.now_ms;
        match holds {
            true => self.start_drain(context),
            false => self.start_undo(
                format!("the chosen server {} is not there with what it held", candidate.address),
                context,
            ),
        }
    }

    // ---- Re-point.

    pub(super) fn start_repoint(&mut self, context: &Context<'_>) -> Vec<Effect> {
        self.enter(Stage::Repoint, context.now_ms);
        let decision = self.decided();
        let done: BTreeSet<ServerId> = self.repointed.clone();
        let mut effects = Vec::new();
        for sibling in decision.siblings.iter().filter(|s| !done.contains(&s.target.server)) {
            // A replica that this process has not read may be ahead of the new primary.
            let is_unread = !self.is_switchover()
                && context.state.feature_level >= DESIRED_STATE_LEVEL
                && !self.sets.facts.contains_key(&sibling.target.server);
            match is_unread {
                true => effects.push(self.run(
                    Purpose::Repoint,
                    sibling.target.clone(),
                    Action::ReadFacts,
                    QUICK_MS,
                )),
                false => effects.extend(self.repoint_unless_ahead(&decision, sibling)),
            }
        }
        if !self.forgotten {
            let action =
                Action::Detach { channel: decision.channel.clone(), until: decision.must_hold.clone() };
            effects.push(self.run(Purpose::Forget, decision.candidate, action, QUICK_MS));
        }
        if effects.is_empty() {
            return self.finish_succeeded(context);
        }
        effects
    }

    /// Starts to re-point a replica. One that is ahead of the new primary is left behind instead: the rejoin task that it then
    /// gets compares it with the primary and quarantines it.
    fn repoint_unless_ahead(&mut self, decision: &Decision, sibling: &Revoked) -> Option<Effect> {
        let server = &sibling.target.server;
        let facts = self.sets.facts.get(server).filter(|_| !self.is_switchover());
        if let Some(ahead) = facts.and_then(|facts| ahead::by(&self.recovery.old_primary, decision, facts)) {
            self.left_behind.insert(server.clone(), format!("it holds {ahead}, which the new primary lacks"));
            let seconds = decision.special.delay_to_restore(server)?;
            let restore = Action::RestoreDelay { channel: sibling.channel.clone(), seconds };
            return Some(self.run(Purpose::Repoint, sibling.target.clone(), restore, QUICK_MS));
        }
        Some(match self.recovery.semi_sync.is_some() && self.was_source(server) {
            true => {
                self.run(Purpose::Repoint, sibling.target.clone(), Action::DisableSemiSyncSource, QUICK_MS)
            }
            false => self.repoint_step(decision, sibling),
        })
    }

    /// The new primary's channel from the old one stands, and was not forgotten where a backup's lock held that off.
    pub(super) fn forget_ended(&mut self, end: &StepEnd, context: &Context<'_>) -> Vec<Effect> {
        self.forgotten = end.facts().is_some_and(|facts| facts.channels.is_empty());
        self.maybe_finish_repoint(context)
    }

    fn maybe_finish_repoint(&mut self, context: &Context<'_>) -> Vec<Effect> {
        match self.waiting_for(Purpose::Repoint) || self.waiting_for(Purpose::Forget) {
            true => Vec::new(),
            false => self.finish_succeeded(context),
        }
    }

    /// The old primary, and a candidate that was passed over: its semi-sync source side may be on, and goes off first.
    fn was_source(&self, server: &ServerId) -> bool {
        server == &self.recovery.old_primary.server
            || self.recovery.passed_over.iter().any(|passed| &passed.server == server)
    }

    fn repoint_step(&mut self, decision: &Decision, sibling: &Revoked) -> Effect {
        let old = sibling.target.server == self.recovery.old_primary.server;
        let acker = decision.semi_sync_acks.is_some();
        // A former MariaDB primary has no slave position, or a stale one: it resumes from its own binlog's end.
        let position = old.then(|| decision.must_hold.position().to_string());
        let channel = if old { String::new() } else { sibling.channel.clone() };
        let action = self.point_at(&decision.candidate, &channel, acker.then_some(true), position);
        let actions = decision.preparations(&sibling.target.server, &channel).into_iter().chain([action]);
        self.run_each(
            Purpose::Repoint,
            sibling.target.clone(),
            actions.map(|action| (action, POINT_MS)).collect(),
        )
    }

    pub(super) fn repoint_ended(
        &mut self,
        server: &ServerId,
        action: &Action,
        end: StepEnd,
        context: &Context<'_>,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        let decision = self.decided();
        let sibling = decision.siblings.iter().find(|s| &s.target.server == server);
        match (action, end) {
            (Action::DisableSemiSyncSource, _) => {
                effects.extend(sibling.map(|sibling| self.repoint_step(&decision, sibling)));
            }
            (Action::ReadFacts, StepEnd::Done(report)) => {
                self.sets.facts.extend(report.facts.map(|facts| (server.clone(), *facts)));
                effects.extend(sibling.and_then(|sibling| self.repoint_unless_ahead(&decision, sibling)));
            }
            // Only for a replica that is ahead is this the last step. It stays left behind.
            (Action::RestoreDelay { .. }, StepEnd::Done(_)) => {}
            (_, StepEnd::Done(_)) => {
                self.repointed.insert(server.clone());
                self.left_behind.remove(server);
            }
            (_, end) => {
                self.left_behind.insert(server.clone(), end.to_string());
            }
        }
        effects.extend(self.maybe_finish_repoint(context));
        effects
    }

    fn finish_succeeded(&mut self, context: &Context<'_>) -> Vec<Effect> {
        let decision = self.decided();
        let mut reason = format!("{} is the primary", decision.candidate.address);
        if !decision.lost.is_empty() {
            reason += &format!("; known lost: {}", decision.lost);
        }
        if let Some(catch_up) = decision.catch_up() {
            reason += &format!("; it caught up from {}", catch_up.donor.address);
            if catch_up.restore_delay_s.is_some_and(|delay_s| delay_s > 0) {
                reason += ", which applied its relay log ahead of its delay";
            }
        }
        if decision.unprotected.is_some() {
            reason += "; unprotected: semi-sync is off";
        }
        if !self.forgotten {
            reason += "; its channel from the old primary is stopped, and is forgotten as soon as it can be";
        }
        if !self.left_behind.is_empty() {
            reason += &format!("; {} left behind", self.left_behind.len());
        }
        self.finish(Ending::Succeeded, reason, context)
    }

    pub(super) fn finish(&mut self, ending: Ending, reason: String, context: &Context<'_>) -> Vec<Effect> {
        // A predecessor that died past the point of no return may have sent it too.
        let told = self.stage >= Stage::Writable || self.resumed && self.intent_committed;
        let candidate_open = ending == Ending::Failed && told && self.stage < Stage::Repoint;
        self.enter(Stage::Finish, context.now_ms);
        let reason = match (ending, self.fences.may_still_land()) {
            (Ending::Failed, _) if candidate_open => format!(
                "{reason}; {} may take writes, or may yet: it is fenced as soon as it answers",
                self.decided().candidate.address
            ),
            (Ending::Failed, true) => {
                format!(
                    "{reason}; the old primary is fenced, or may be once it answers: nothing opens it again"
                )
            }
            _ => reason,
        };
        self.ending = Some((ending, reason.clone()));
        vec![Effect::Propose(Change::FinishRecovery {
            recovery: self.recovery.id,
            ending,
            reason,
            left_behind: self.left_behind.clone().into_iter().collect(),
            repointed: self.repointed.iter().cloned().collect(),
            candidate_open,
        })]
    }

    // ---- Shared.

    pub(super) fn decided(&self) -> Decision {
        self.decision.clone().expect("stages from Drain on are entered with a decision")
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
