//! Applies the commands of a recovery: its start checks, its decision, the new primary, its end and the
//! cooldown.

use super::{Applied, Context, members::unknown};
use crate::replicated::audit::EventSubject;
use crate::{
    agreement::DatedVerdict,
    analysis::{Code, Finding, Verdict},
    migrate::ApplyRule,
    mutant::{self, Mutant, is_injected},
    refusal::{Refusal, format_seconds},
    replicated::{
        audit::EventKind,
        command::StartRecovery,
        index::RecordKind,
        recovery::{Decision, Ending, PassedOver, Phase, Recovery, RecoveryKind, StepRecord, Waiver},
        state::{Cooldown, State},
    },
    structure::{
        Cluster, Durability, MemberState,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::server::ServerId;

/// The maximum number of step records that are kept for one recovery.
const STEPS_KEPT: usize = 200;

impl State {
    pub(super) fn report_verdict(
        &mut self,
        context: &mut Context<'_>,
        verdict: &Verdict,
    ) -> Result<Applied, Refusal> {
        if !self.clusters.contains_key(&verdict.cluster) {
            return Err(unknown("cluster", &verdict.cluster.0));
        }
        self.store_verdict(context, verdict);
        Ok(Applied::default())
    }

    /// Stores a verdict if it is the node's newest, and records an event if its finding changed.
    fn store_verdict(&mut self, context: &mut Context<'_>, verdict: &Verdict) {
        let of_cluster = self.verdicts.entry(verdict.cluster.clone()).or_default();
        let old = of_cluster.get(&verdict.node);
        let newer = old.is_none_or(|o| o.incarnation != verdict.incarnation || o.sequence < verdict.sequence);
        if !newer {
            return;
        }
        let changed = old.is_none_or(|o| o.label() != verdict.label());
        of_cluster.insert(verdict.node, verdict.clone());
        if verdict.finding == Finding::Healthy
            && let Some(cluster) = self.clusters.get_mut(&verdict.cluster)
            && verdict.epoch == cluster.epoch
            && let Some(canary_check) = &mut cluster.canary
        {
            canary_check.answered = true;
        }
        if changed {
            let node = verdict.node;
            let text = match &verdict.finding {
                Finding::Healthy => format!("node {node} reports the primary as healthy"),
                Finding::Blind { why } => format!("node {node} cannot assess the primary: {why}"),
                Finding::Failure { code, evidence, .. } => {
                    format!("node {node} reports {code}: {}", evidence.text)
                }
            };
            self.audit(context, EventKind::Verdict, Some(&verdict.cluster), None, None, text);
            if verdict.finding == Finding::Healthy {
                self.set_event_subject(EventSubject::HealthyVerdict);
            }
        }
    }

    /// Checks that a start has a quorum (P2) and that no lock, suspension or rate limit prevents it (P3).
    /// Returns the code of the failure.
    pub(crate) fn check_start(&self, start: &StartRecovery) -> Result<Option<Code>, Refusal> {
        let cluster = self.cluster_at_generation(&start.cluster, start.generation)?;
        self.check_subject(cluster, start)?;
        self.check_recovery_lock(cluster, start)?;
        self.check_not_suspended(cluster, start)?;
        let mut code = start.code;
        if start.kind != RecoveryKind::Switchover && !start.waived.contains(&Waiver::Verdict) {
            code = Some(self.check_evidence(start)?);
        }
        self.check_rate(cluster, start)?;
        Ok(code)
    }

    /// Starts a recovery. Every node runs the checks and reaches the same result.
    pub(super) fn start_recovery(
        &mut self,
        context: &mut Context<'_>,
        start: &StartRecovery,
    ) -> Result<Applied, Refusal> {
        let code = self.check_start(start)?;
        let cluster = &self.clusters[&start.cluster];
        let member = cluster.primary_member().ok_or_else(|| unknown("server", &start.subject.0))?;
        let old_primary = member.target();
        for dated in &start.evidence {
            self.store_verdict(context, &dated.verdict);
        }
        let id = context.index;
        let by_operator = start.kind != RecoveryKind::Failover;
        let recovery = Recovery {
            id,
            cluster: start.cluster.clone(),
            kind: start.kind,
            class: start.class,
            code,
            epoch: start.epoch,
            old_primary,
            requested_by: by_operator.then(|| context.command.by.clone()),
            waived: start.waived.clone(),
            to: start.to.clone(),
            shown: start.shown.clone(),
            kill_writers: start.kill_writers,
            evidence: start.evidence.clone(),
            revoked: start.revoked.clone(),
            semi_sync: start.semi_sync.clone(),
            owner: (context.command.node, context.command.term),
            side_effects: false,
            phase: Phase::Started,
            decision: None,
            steps: Vec::new(),
            started_ms: self.log_time_ms,
            started_wall_ms: context.command.wall_ms,
            ending: None,
            reason: String::new(),
            ended_ms: None,
            ended_wall_ms: None,
            left_behind: Vec::new(),
            acknowledged: None,
            undo: None,
            supersedes: self.clusters[&start.cluster].active_recovery,
            loss_verdict: None,
            passed_over: Vec::new(),
            voters: self.voters.keys().copied().collect(),
        };
        let kind = kind_name(start.kind);
        let reporting = start.evidence.iter().filter(|dated| dated.verdict.failure().is_some()).count();
        let text = format!(
            "{kind} {id} of primary {} started{}",
            recovery.old_primary.address,
            code.map(|c| format!(": {c}, based on {reporting} verdicts")).unwrap_or_default()
        );
        let server = recovery.old_primary.address.to_string();
        if let Some(holder) = recovery.supersedes {
            self.supersede(context, holder, id);
        }
        self.recoveries.insert(id, recovery);
        self.indexes.add(RecordKind::Recovery, &start.cluster, id);
        self.cluster_mut(&start.cluster)?.active_recovery = Some(id);
        if start.kind == RecoveryKind::Failover
            && !self.is_exempt_from_breaker(&self.clusters[&start.cluster])
        {
            let now = self.log_time_ms;
            self.starts.push_back(now);
        }
        self.audit(context, EventKind::RecoveryStarted, Some(&start.cluster), Some(server), Some(id), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn take_over(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        evidence: &[DatedVerdict],
    ) -> Result<Applied, Refusal> {
        let owner = (context.command.node, context.command.term);
        let recovery = self.running_mut(id)?;
        if recovery.owner.1 > owner.1 {
            return Err(wrong_phase(recovery, "owned by a leader of this term or an older one"));
        }
        let recovery = recovery.clone();
        self.check_takeover(&recovery, evidence)?;
        let voters = self.voters.keys().copied().collect();
        let recovery = self.running_mut(id)?;
        let had_owner = recovery.has_had_owner();
        recovery.owner = owner;
        if !evidence.is_empty() {
            recovery.evidence = evidence.to_vec();
            recovery.voters = voters;
        }
        let cluster = recovery.cluster.clone();
        let text = format!("node {} took over recovery {id} in phase {}", owner.0, recovery.phase);
        if had_owner {
            self.audit(context, EventKind::TakenOver, Some(&cluster), None, Some(id), text);
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn decide_promotion(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        decision: &Decision,
    ) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase != Phase::Started || recovery.undo.is_some() {
            return Err(wrong_phase(recovery, "started and not aborted"));
        }
        let (cluster, old_primary) = (recovery.cluster.clone(), recovery.old_primary.server.clone());
        self.check_decision(&cluster, &old_primary, decision)?;
        self.record_decision(context, id, decision)?;
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Replaces the decision before the point of no return, provided that this loses no further data. A
    /// candidate that was passed over is never chosen again. The same one may stay if its catch-up has failed,
    /// or if it gets other ackers.
    pub(super) fn next_candidate(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        why: &str,
        decision: &Decision,
    ) -> Result<Applied, Refusal> {
        let may_change_ackers = ApplyRule::AckersChosenAgain.holds_at(self.feature_level);
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase != Phase::Decided
            || recovery.undo.is_some()
            || recovery.kind == RecoveryKind::Switchover
        {
            return Err(wrong_phase(recovery, "a failover that is decided and not aborted"));
        }
        let Some(before) = recovery.decision.clone() else { return Err(wrong_phase(recovery, "decided")) };
        let was_passed_over = |server: &ServerId| recovery.passed_over.iter().any(|p| &p.server == server);
        let chosen = &decision.candidate.server;
        let donor_failed = decision.abandons_catch_up_of(&before);
        let ackers_failed = may_change_ackers && decision.changes_ackers_of(&before);
        if chosen == &before.candidate.server && !donor_failed && !ackers_failed || was_passed_over(chosen) {
            return Err(Refusal::Invalid(format!(
                "{} was already passed over as a candidate",
                decision.candidate.address
            )));
        }
        let semi_sync = recovery.semi_sync.is_some();
        match donor_failed {
            false => decision.check_no_further_loss(&before, semi_sync),
            // What only the donor held may be lost now. The loss rules of the decision have accepted that.
            true if semi_sync => decision.check_no_further_loss(
                &Decision { must_hold: before.held_without_catch_up(), ..before.clone() },
                true,
            ),
            true => Ok(()),
        }
        .map_err(Refusal::Invalid)?;
        let (cluster, old_primary) = (recovery.cluster.clone(), recovery.old_primary.server.clone());
        self.check_decision(&cluster, &old_primary, decision)?;
        let address = before.candidate.address.to_string();
        let text = if donor_failed {
            format!("choosing the candidate again: {why}")
        } else if ackers_failed {
            format!("choosing the semi-sync replicas again: {why}")
        } else {
            let passed = PassedOver { server: before.candidate.server.clone(), why: why.to_owned() };
            self.owned_mut(context, id)?.passed_over.push(passed);
            format!("candidate {address} was passed over: {why}")
        };
        self.audit(context, EventKind::Decided, Some(&cluster), Some(address), Some(id), text);
        self.record_decision(context, id, decision)?;
        self.fence_unfinished_again(context, id);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    fn record_decision(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        decision: &Decision,
    ) -> Result<(), Refusal> {
        let recovery = self.owned_mut(context, id)?;
        recovery.phase = Phase::Decided;
        recovery.side_effects = true;
        recovery.decision = Some(decision.clone());
        let waives_semi_sync = recovery.semi_sync.is_some() && recovery.waived.contains(&Waiver::Loss);
        let cluster = recovery.cluster.clone();
        if let Some(cluster) = self
            .clusters
            .get_mut(&cluster)
            .filter(|_| ApplyRule::DecisionRecordsAckers.holds_at(self.feature_level))
        {
            // A replica on which a switchover enables semi-sync acknowledges the old primary's commits after
            // a rollback.
            let ackers = decision.ackers.iter().map(|acker| acker.target.server.clone());
            cluster.durability = cluster.durability.clone().with_ackers(ackers);
        }
        // The candidate's rejoin task is cancelled in the same command, so that no node fences it afterwards.
        self.remove_rejoin_tasks(&cluster, &decision.candidate.server);
        let loss = if decision.special.is_history_rewritten {
            "GTIDs may have been reused, so the loss is unknown".into()
        } else if decision.special.by_position.as_ref().is_some_and(|found| found.loses_received) {
            "a replica has received more, which will be lost".into()
        } else if decision.lost.is_empty() && waives_semi_sync {
            "the check for lost writes was waived, so the loss is unknown".into()
        } else if decision.lost.is_empty() {
            "no known data loss".into()
        } else {
            format!("transactions that will be lost: {}", decision.lost)
        };
        let address = decision.candidate.address.to_string();
        let catch_up = decision.catch_up().map(|catch_up| format!("; {catch_up}")).unwrap_or_default();
        let text = format!("{address} will be promoted; {loss}{catch_up}");
        self.audit(context, EventKind::Decided, Some(&cluster), Some(address.clone()), Some(id), text);
        if let Some(why) = &decision.unprotected {
            self.audit(context, EventKind::Alert, Some(&cluster), Some(address), Some(id), why.clone());
        }
        Ok(())
    }

    pub(super) fn record_intent(&mut self, context: &mut Context<'_>, id: u64) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        if !matches!(recovery.phase, Phase::Decided | Phase::Intent) || recovery.undo.is_some() {
            return Err(wrong_phase(recovery, "decided and not aborted"));
        }
        recovery.phase = Phase::Intent;
        let cluster = recovery.cluster.clone();
        let server = recovery.decision.as_ref().map(|d| d.candidate.address.to_string());
        let text = "point of no return: the candidate may be made writable".to_owned();
        self.audit(context, EventKind::Intent, Some(&cluster), server, Some(id), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Records the new primary and starts a new epoch. After a failover it also creates the rejoin task that
    /// fences the old primary when it returns.
    pub(super) fn publish(&mut self, context: &mut Context<'_>, id: u64) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase != Phase::Intent {
            return Err(wrong_phase(recovery, "past its point of no return"));
        }
        let Some(decision) = recovery.decision.clone() else {
            return Err(wrong_phase(recovery, "decided"));
        };
        recovery.phase = Phase::Published;
        let (cluster_id, old, kind) = (recovery.cluster.clone(), recovery.old_primary.clone(), recovery.kind);
        let (epoch, semi_sync) = (recovery.epoch, recovery.semi_sync.is_some());
        let durability = durability_of(recovery, &decision);
        let loss = recovery.loss_summary().unwrap_or_default();
        let opens_late = decision.lacks_ackers() && ApplyRule::OpensLate.holds_at(self.feature_level);
        let new = decision.candidate.clone();
        let has_released = |cluster| self.has_released_beyond(cluster, &decision.must_hold);
        let semi_sync = semi_sync && !self.clusters.get(&cluster_id).is_some_and(has_released);
        self.restart_rejoins(&cluster_id);
        self.record_demotion(&cluster_id, &old.server);
        self.list_old_primary(&cluster_id, &old.server);
        let stays_read_only = ApplyRule::ReadOnlyInherited.holds_at(self.feature_level)
            && self.clusters.get(&cluster_id).is_some_and(Cluster::is_read_only_by_request);
        let cluster = self.cluster_mut(&cluster_id)?;
        cluster.primary = Some(new.server.clone());
        cluster.epoch += 1;
        cluster.generation += 1;
        // The canary replica is pointed at the new primary like every other replica.
        cluster.canary = None;
        if let Some(member) = cluster.members.get_mut(&new.server) {
            member.source = None;
            member.channels = 0;
            member.state = MemberState::Normal;
        }
        if let Some(member) = cluster.members.get_mut(&old.server)
            && kind != RecoveryKind::Switchover
        {
            member.state = MemberState::Replaced;
        }
        if kind != RecoveryKind::Switchover {
            let task = RejoinTask {
                id: context.index,
                cluster: cluster_id.clone(),
                target: old,
                epoch,
                recovery: id,
                semi_sync,
                stage: RejoinTaskStage::Waiting,
                since_ms: self.log_time_ms,
                cause: RejoinCause::Replaced,
            };
            self.add_rejoin_task(task);
        }
        let address = new.address.to_string();
        let mode = match (stays_read_only, opens_late) {
            (true, _) => "stays read-only, as an operator requested",
            (false, true) => "stays read-only until the old primary has been repointed",
            (false, false) => "accepts writes",
        };
        let text = format!("{address} is the primary and {mode}; {loss}");
        self.audit(context, EventKind::Published, Some(&cluster_id), Some(address), Some(id), text);
        self.end_downtime(context, &cluster_id, &new);
        if let Some(durability) = durability {
            self.set_durability(context, &cluster_id, &durability)?;
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn record_steps(&mut self, id: u64, steps: &[StepRecord]) -> Result<Applied, Refusal> {
        let Some(recovery) = self.recoveries.get_mut(&id) else {
            return Err(unknown("recovery", &id.to_string()));
        };
        recovery.side_effects = true;
        let room = STEPS_KEPT.saturating_sub(recovery.steps.len());
        recovery.steps.extend(steps.iter().take(room).cloned());
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn finish_recovery(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        ending: Ending,
        reason: &str,
        left_behind: &[(ServerId, String)],
        repointed: &[ServerId],
    ) -> Result<Applied, Refusal> {
        let now = self.log_time_ms;
        let recovery = self.owned_mut(context, id)?;
        let is_past_no_return = matches!(recovery.phase, Phase::Intent | Phase::Published);
        if ending == Ending::Succeeded && recovery.phase != Phase::Published {
            return Err(wrong_phase(recovery, "published"));
        }
        if ending == Ending::Cancelled && is_past_no_return {
            return Err(wrong_phase(recovery, "before its point of no return"));
        }
        recovery.phase = Phase::Ended;
        recovery.ending = Some(ending);
        recovery.reason = reason.to_owned();
        recovery.ended_ms = Some(now);
        recovery.ended_wall_ms = Some(context.command.wall_ms);
        recovery.left_behind = left_behind.to_vec();
        let ended = recovery.clone();
        self.release_recovery_lock(&ended, repointed);
        // An aborted recovery was already counted at the abort, because its rollback can take long.
        if ended.undo.is_none() {
            self.update_backoff(&ended);
        }
        if ending != Ending::Cancelled || !is_injected(Mutant::EndNotAudited) {
            let loss = ended.loss_summary().filter(|_| ending == Ending::Succeeded);
            let loss = loss.map(|loss| format!("{loss}; ")).unwrap_or_default();
            let text = format!("{} {id} {}: {loss}{reason}", kind_name(ended.kind), ended.state_name());
            self.audit(context, EventKind::RecoveryEnded, Some(&ended.cluster), None, Some(id), text);
        }
        if ending == Ending::Succeeded && ended.kind == RecoveryKind::Failover {
            self.start_cooldown(context, &ended);
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    fn release_recovery_lock(&mut self, ended: &Recovery, repointed: &[ServerId]) {
        let Some(cluster) = self.clusters.get_mut(&ended.cluster) else { return };
        cluster.active_recovery = None;
        if repointed.is_empty() {
            return;
        }
        let primary = cluster.primary.clone();
        for server in repointed.iter().filter(|server| Some(*server) != primary.as_ref()) {
            if let Some(member) = cluster.members.get_mut(server) {
                member.source = primary.clone();
                member.channels = 1;
            }
        }
        cluster.generation += 1;
    }

    /// Updates the backoff. A successful recovery resets it, and each unsuccessful automatic failover doubles
    /// it.
    pub(super) fn update_backoff(&mut self, ended: &Recovery) {
        let policy = self.policy_of(&ended.cluster);
        let (initial_ms, max_ms, now) =
            (policy.retry_backoff_ms, policy.retry_backoff_max_ms, self.log_time_ms);
        let Some(cluster) = self.clusters.get_mut(&ended.cluster) else { return };
        if ended.ending == Some(Ending::Succeeded) {
            cluster.failed_attempts = 0;
            cluster.retry_not_before_ms = 0;
        } else if ended.kind == RecoveryKind::Failover {
            cluster.failed_attempts = cluster.failed_attempts.saturating_add(1);
            let doubled = initial_ms.saturating_mul(1 << (cluster.failed_attempts - 1).min(16));
            cluster.retry_not_before_ms = now.saturating_add(doubled.min(max_ms));
        }
    }

    fn start_cooldown(&mut self, context: &mut Context<'_>, ended: &Recovery) {
        let for_ms = self.policy_of(&ended.cluster).block_for_ms;
        if for_ms == 0 {
            return;
        }
        let cooldown = Cooldown {
            recovery: ended.id,
            cluster: ended.cluster.clone(),
            class: ended.class,
            until_ms: self.cooldown_until_ms(for_ms),
            lifted: None,
        };
        self.cooldowns.insert(ended.id, cooldown);
        self.indexes.add(RecordKind::Cooldown, &ended.cluster, ended.id);
        let text = format!(
            "cooldown started: further failovers are blocked for {}, or until recovery {} is acknowledged",
            format_seconds(for_ms / 1_000),
            ended.id
        );
        self.audit(context, EventKind::Blocked, Some(&ended.cluster), None, Some(ended.id), text);
    }

    /// Returns the log time at which a cooldown that starts now expires (P10).
    fn cooldown_until_ms(&self, for_ms: u64) -> u64 {
        let now_ms = match is_injected(Mutant::BlockFromLocalClock) {
            true => mutant::local_clock_ms(),
            false => self.log_time_ms,
        };
        let for_ms = match is_injected(Mutant::BlockTooShort) {
            true => for_ms / 1_000,
            false => for_ms,
        };
        now_ms.saturating_add(for_ms)
    }

    fn running_mut(&mut self, id: u64) -> Result<&mut Recovery, Refusal> {
        let recovery = self.recoveries.get_mut(&id).ok_or_else(|| unknown("recovery", &id.to_string()))?;
        match recovery.running() {
            true => Ok(recovery),
            false => Err(wrong_phase(recovery, "running")),
        }
    }

    /// Returns a running recovery if the command comes from the node and term that own it. A stale leader's
    /// command is refused.
    pub(super) fn owned_mut(&mut self, context: &Context<'_>, id: u64) -> Result<&mut Recovery, Refusal> {
        let proposer = (context.command.node, context.command.term);
        let recovery = self.running_mut(id)?;
        match recovery.owner == proposer {
            true => Ok(recovery),
            false => Err(wrong_phase(recovery, "owned by the node and term of this command")),
        }
    }
}

fn kind_name(kind: RecoveryKind) -> &'static str {
    match kind {
        RecoveryKind::Failover => "failover",
        RecoveryKind::Forced => "forced failover",
        RecoveryKind::Switchover => "switchover",
    }
}

pub(super) fn wrong_phase(recovery: &Recovery, needs: &str) -> Refusal {
    Refusal::WrongPhase {
        recovery: recovery.id,
        is: format!(
            "{}{}, owned by node {} in term {}",
            recovery.phase,
            if recovery.is_rolling_back() { " (rolling back)" } else { "" },
            recovery.owner.0,
            recovery.owner.1
        ),
        needs: needs.into(),
    }
}

/// Returns the durability of the cluster under its new primary, or `None` if the cluster did not use
/// semi-sync. The previous record described the old primary.
fn durability_of(recovery: &Recovery, decision: &Decision) -> Option<Durability> {
    recovery.semi_sync.as_ref()?;
    let Some(acks) = decision.semi_sync_acks else {
        let why = decision.unprotected.clone().unwrap_or_else(|| "semi-sync is off on the primary".into());
        return Some(Durability::Unprotected { why });
    };
    let ackers = decision.ackers.iter().map(|acker| acker.target.server.clone());
    // A switchover points the old primary at the new one.
    let old_primary = Some(recovery.old_primary.server.clone()).filter(|server| {
        recovery.kind == RecoveryKind::Switchover && decision.replica_side_of(server) == Some(true)
    });
    Some(Durability::SemiSync { acks, ackers: Vec::new() }.with_ackers(ackers.chain(old_primary)))
}
