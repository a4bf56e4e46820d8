//! Applies one command to the state. `apply` is total and deterministic: it reads no clock, and no command
//! panics in any state.
//!
//! The sentences that `apply` stores may be reworded between versions, because the state hash leaves them
//! out. The number and the kinds of the events that a command records must not change, because sink cursors
//! refer to them.

mod ackers;
mod automatic_reseeds;
mod baselines;
mod canary;
mod channels;
mod cluster_policy;
mod decisions;
mod declarations;
pub(crate) mod desired;
mod divergence;
mod drains;
mod drills;
mod history_losses;
mod invariants;
mod levels;
mod locks;
mod loss;
mod members;
mod observations;
mod operations;
mod operators;
mod outages;
mod prepared_xa;
mod problems;
mod publish;
mod recoveries;
mod rejoin_tasks;
mod reseeds;
mod retention;
mod returns;
mod rewinds;
mod rollback;
mod scope;
mod sessions;
mod sites;
mod start_checks;
mod tags;
mod transition;
mod unfinished;

use super::{
    audit::{AuditEntry, EventKind, EventSubject},
    command::{Change, Command, Outcome},
    state::{REQUESTS_KEPT, State},
};
use crate::{
    migrate,
    mutant::{Mutant, is_injected},
    refusal::Refusal,
};
use members::Adoption;
use operators::RecoveryMode;
use quorate_model::server::ClusterId;

/// The log entry that is being applied.
pub(super) struct Context<'a> {
    pub index: u64,
    pub command: &'a Command,
    /// The number of events that this entry has recorded so far.
    part: u32,
}

impl State {
    /// Applies the command of log entry `index`.
    pub fn apply_entry(&mut self, index: u64, command: &Command) -> Outcome {
        let log_time_before = self.log_time_ms;
        // P10: log time never decreases, whatever time the proposer put in the command.
        self.log_time_ms = self.log_time_ms.max(command.at_ms);
        if let Some(outcome) = command.request_id.as_ref().and_then(|id| self.requests.get(id))
            && !is_injected(Mutant::RequestIdNotDeduplicated)
        {
            let outcome = outcome.clone();
            // Nothing expires here, but a backoff may have ended, and the indexes list only future ones.
            for cluster in self.clusters_with_expiries() {
                self.indexes.touch(&cluster);
            }
            self.refresh_indexes();
            self.publish_changes(index);
            return outcome;
        }
        let mut context = Context { index, command, part: 0 };
        self.expire(&mut context);
        let subject = self.touch_subject(&command.change);
        let before = self.cluster_before(subject, &command.change);
        let outcome = match self.check_level(&command.change).and_then(|()| self.apply_change(&mut context)) {
            Ok(done) => Outcome::Done { id: done.id.unwrap_or(index), acknowledged: done.acknowledged },
            Err(refusal) => Outcome::Refused(refusal),
        };
        self.remember_request(command, &outcome);
        self.assert_invariants(&context, log_time_before);
        self.refresh_indexes();
        if let Some(before) = before {
            self.check_transition(&before, &command.change, &outcome);
        }
        if self.trim() {
            self.refresh_indexes();
        }
        self.publish_changes(index);
        outcome
    }

    fn apply_change(&mut self, context: &mut Context<'_>) -> Result<Applied, Refusal> {
        self.check_drain_is_wanted(context.command)?;
        match &context.command.change {
            Change::AdoptCluster { cluster, alias, flavor, primary, members, durability } => {
                let adoption = Adoption { alias, flavor: *flavor, primary, members, durability };
                self.adopt_cluster(context, cluster, &adoption)
            }
            Change::AdoptWithCredentials {
                cluster,
                alias,
                flavor,
                primary,
                members,
                durability,
                credentials,
            } => {
                let adoption = Adoption { alias, flavor: *flavor, primary, members, durability };
                self.adopt_cluster(context, cluster, &adoption)?;
                self.set_credentials(context, cluster, Some(credentials))
            }
            Change::SetCredentials { cluster, credentials } => {
                self.set_credentials(context, cluster, credentials.as_ref())
            }
            Change::UpdateMembers { cluster, generation, members, why } => {
                self.update_members(context, cluster, *generation, members, why)
            }
            Change::SetPrimary { cluster, generation, primary, durability } => {
                self.set_primary(context, cluster, *generation, primary, durability)
            }
            Change::FollowPrimary { cluster, generation, primary, why } => {
                self.record_external_promotion(context, cluster, *generation, primary, why)
            }
            Change::ForgetServer { cluster, server } => self.forget_server(context, cluster, server),
            Change::ForgetCluster { cluster } => self.forget_cluster(context, cluster),
            Change::SetAlias { cluster, alias } => self.set_alias(context, cluster, alias),
            Change::SetDurability { cluster, durability } => {
                let durability = self
                    .durability_during_operations(cluster, durability.clone())
                    .with_ackers(self.rejoining(cluster));
                self.set_durability(context, cluster, &durability)
            }
            Change::ConfirmMember { cluster, server } => self.confirm_member(context, cluster, server),
            Change::ReportVerdict { verdict } => self.report_verdict(context, verdict),
            Change::StartRecovery(start) => {
                let done = self.start_recovery(context, start)?;
                self.interrupt_operations(context, &start.cluster, context.index);
                self.note_problems_at_start(&start.cluster, context.index);
                self.read_unfinished(context.index);
                self.fence_unfinished_again(context, context.index);
                Ok(done)
            }
            Change::StartCanary(start) => self.start_canary_check(context, start),
            Change::SettleCanary { cluster, canary, said } => {
                self.finish_canary_check(context, cluster, *canary, said)
            }
            Change::TakeOver { recovery, evidence } => self.take_over(context, *recovery, evidence),
            Change::DecidePromotion { recovery, decision } => {
                self.decide_promotion(context, *recovery, decision)
            }
            Change::NextCandidate { recovery, why, decision } => {
                self.next_candidate(context, *recovery, why, decision)
            }
            Change::BeginUndo { recovery, why, fence_unknown } => {
                self.begin_undo(context, *recovery, why, *fence_unknown)
            }
            Change::RecordRefusal { recovery } => self.record_refusal(*recovery),
            Change::LiftBackoff { recovery } => self.lift_backoff(*recovery),
            Change::RecordIntent { recovery } => self.record_intent(context, *recovery),
            Change::TakeBack { recovery, why } => self.roll_back_intent(context, *recovery, why),
            Change::Publish { recovery } => {
                let done = self.publish(context, *recovery)?;
                self.record_promotion(*recovery);
                Ok(done)
            }
            Change::RecordSteps { recovery, steps } => self.record_steps(*recovery, steps),
            Change::FinishRecovery { recovery, ending, reason, left_behind, repointed, candidate_open } => {
                let done =
                    self.finish_recovery(context, *recovery, *ending, reason, left_behind, repointed)?;
                if *candidate_open {
                    self.fence_candidate(context, *recovery);
                    self.record_returned_ackers(*recovery, repointed);
                }
                self.fence_unfinished_again(context, *recovery);
                Ok(done)
            }
            Change::StartOperation(start) => self.start_operation(context, start),
            Change::AdvanceOperation { operation, stage, steps } => {
                self.advance_operation(context, *operation, *stage, steps)
            }
            Change::UndoOperation { operation, why, steps } => {
                self.undo_operation(context, *operation, why, steps)
            }
            Change::FinishOperation { operation, left, steps } => {
                self.finish_operation(context, *operation, left, steps)
            }
            Change::CreateRejoinTask { cluster, epoch, server, cause, why } => {
                self.create_rejoin_task(context, (cluster, *epoch), server, *cause, why)
            }
            Change::AdvanceRejoinTask { task, stage } => self.advance_rejoin_task(context, *task, stage),
            Change::Acknowledge { scope, comment } => self.acknowledge(context, scope, comment),
            Change::SetRecoveries { cluster, enabled, why } => {
                let mode = if *enabled { RecoveryMode::Enabled } else { RecoveryMode::Disabled };
                self.set_recoveries(context, cluster.as_ref(), mode, why)
            }
            Change::ObserveRecoveries { cluster, why } => {
                self.observe_recoveries(context, cluster.as_ref(), why)
            }
            Change::RecordObservation(failure) => self.record_observation(context, failure),
            Change::EndObservation { observation, primary, what } => {
                self.end_observation(context, *observation, primary.as_ref(), what)
            }
            Change::SetDowntime { server, for_ms, why } => self.set_downtime(context, server, *for_ms, why),
            Change::SetMaintenance { cluster, for_ms, why } => {
                self.set_maintenance(context, cluster, *for_ms, why)
            }
            Change::SetPromotionRule { server, rule, for_ms } => {
                self.set_promotion_rule(context, server, *rule, *for_ms)
            }
            Change::SetTag { servers, clusters, tag, value } => {
                self.set_tag(context, servers, clusters, tag, value.as_deref())
            }
            Change::SetPolicy { version, policy } => self
                .set_policy(context, *version, policy)
                .inspect(|_| migrate::policy::note_second_part(self)),
            Change::SetPartOfPolicy { version, policy } => {
                self.set_policy(context, *version, &policy.over(self))
            }
            Change::RecordTold { sink, event, cluster, told } => {
                self.record_delivery_status(context, sink, *event, cluster.as_ref(), told)
            }
            Change::RecordSites { sites } => self.record_sites(context, sites),
            Change::Note { kind, cluster, server, text } => {
                self.audit(context, *kind, cluster.as_ref(), server.clone(), None, text.clone());
                if let Some(subject) = migrate::subject_of_note(self) {
                    self.set_event_subject(subject);
                }
                Ok(Applied::default())
            }
            Change::NoteAbout { kind, subject, cluster, server, text } => {
                self.audit(context, *kind, cluster.as_ref(), server.clone(), None, text.clone());
                self.set_event_subject(subject.clone());
                Ok(Applied::default())
            }
            Change::StartDrain(start) => self.start_drain(context, start),
            Change::UpdateDrain { drain, update } => self.update_drain(context, *drain, update),
            Change::DeclarePrimary { cluster, epoch, decision, accepts_loss, why } => {
                let start = self.declaration(cluster, *epoch, decision, *accepts_loss)?;
                self.declare_primary(context, &start, decision, why)
            }
            Change::SettleSessions { server, demoted_ms, text } => {
                self.settle_sessions(context, server, *demoted_ms, text);
                Ok(Applied::default())
            }
            Change::RecordProblems { changes } => {
                changes.iter().for_each(|change| self.record_problem(context, change));
                Ok(Applied::default())
            }
            Change::RecordFence { recovery, reading } => self.record_fence(*recovery, reading),
            Change::RecordWatch { recovery, began_ms_ago, answered_ms_ago } => self.record_watch(
                *recovery,
                [began_ms_ago, answered_ms_ago].map(|ago| context.command.wall_ms.saturating_sub(*ago)),
            ),
            Change::RecordComparison { recovery, finding } => {
                self.record_comparison(context, *recovery, finding)
            }
            Change::RecordBaselines { cluster, baselines } => self.record_baselines(cluster, baselines),
            Change::QuarantineReplaced { cluster, generation, server, evidence } => {
                self.quarantine_replaced(context, (cluster, *generation), server, evidence)
            }
            Change::RecordXaCheck { cluster, server, check } => {
                self.record_xa_check(context, (cluster, server), *check)
            }
            Change::RecordChannels { cluster, setups } => self.record_channels(cluster, setups),
            Change::RecordGap { cluster, server, gap } => self.record_gap(cluster, server, gap.as_ref()),
            Change::RecordOutside { cluster, channel, is_standby, text } => {
                self.record_outside_channel(context, cluster, channel.as_deref(), *is_standby, text);
                Ok(Applied::default())
            }
            Change::RecordDivergence { cluster, update } => self.record_divergence(cluster, update),
            Change::RecordReplicas { cluster, replicas } => self.record_replicas(cluster, replicas),
            Change::RecordRaisedLimit { cluster, server, raised } => {
                self.record_raised_limit(context, cluster, server, *raised)
            }
            Change::RecordReturnedPrimary { cluster, returned } => {
                self.record_returned_primary(cluster, returned)
            }
            Change::RecordExposure { cluster, exposure } => self.record_exposure(cluster, exposure.as_ref()),
            Change::RecordRunEnd { cluster, server, started_at_s, has_crashed } => {
                self.record_run_end(context, (cluster, server), *started_at_s, *has_crashed)
            }
            Change::Tick => Ok(Applied::default()),
            Change::RaiseLevel { level, defaults, asynchronous } => {
                self.raise_level(context, *level, defaults, asynchronous)
            }
            Change::SetClusterPolicy { cluster, version, overrides } => {
                self.set_cluster_policy(context, cluster, *version, overrides)
            }
            Change::SetDesired { cluster, before, after, why } => {
                self.set_desired(context, cluster, (before, after), why)
            }
            Change::RecordStarts { cluster, starts } => self.record_starts(cluster, starts),
            Change::RecordPrimaryRun { cluster, run } => self.record_primary_run(cluster, *run),
            Change::LockServer { server, for_ms, why } => self.lock_server(context, server, *for_ms, why),
            Change::RecordOutage { datacenter, unreachable } => {
                self.record_outage(context, datacenter, unreachable)
            }
            Change::RecordDrill { cluster, change } => self.record_drill(context, cluster, change),
            Change::StartReseed(start) => self.start_reseed(context, start, None),
            Change::StartAutomaticReseed(start) => self.start_automatic_reseed(context, start),
            Change::RecordDueRewind(due) => self.record_due_rewind(due),
            Change::DeclineRewind { task, why } => self.decline_rewind(context, *task, why),
            Change::RecordUnconfirmed(evidence) => self.record_unconfirmed(evidence),
            Change::UpdateReseed { reseed, update } => self.update_reseed(context, *reseed, update),
            Change::UnlockServer { server, lock } => self.unlock_server(context, server, *lock),
            Change::RetireAcker { cluster, epoch, server, cause } => {
                self.retire_acker(context, (cluster, *epoch), server, *cause)
            }
            Change::EndRetirement { cluster, server } => self.end_retirement(context, cluster, server),
            Change::RecordDuplicate { cluster, server, duplicate } => {
                self.record_duplicate(context, cluster, server, duplicate.as_ref())
            }
            Change::RecordUnprotectedWrites { task } => self.record_unprotected_writes(context, *task),
            Change::RecordHistoryLoss { cluster, generation, server, loss } => {
                self.record_history_loss(context, (cluster, *generation), server, loss)
            }
            Change::RecordJunction { recovery, found, must_hold, lost } => {
                self.record_junction(context, *recovery, found, (must_hold, lost))
            }
            Change::RecordLateWrites { recovery, late } => self.record_late_writes(context, *recovery, late),
            Change::ReplacePrimary { cluster, epoch, primary, why } => {
                self.replace_primary(context, cluster, *epoch, primary, why)
            }
        }
    }

    fn remember_request(&mut self, command: &Command, outcome: &Outcome) {
        let Some(id) = &command.request_id else { return };
        self.requests.insert(id.clone(), outcome.clone());
        self.request_order.push_back(id.clone());
        while self.request_order.len() > REQUESTS_KEPT {
            if let Some(oldest) = self.request_order.pop_front() {
                self.requests.remove(&oldest);
            }
        }
    }

    fn audit(
        &mut self,
        context: &mut Context<'_>,
        kind: EventKind,
        cluster: Option<&ClusterId>,
        server: Option<String>,
        recovery: Option<u64>,
        text: String,
    ) {
        if let Some(cluster) = cluster {
            self.indexes.touch(cluster);
        }
        self.audit.push_back(AuditEntry {
            index: context.index,
            part: context.part,
            at_ms: self.log_time_ms,
            wall_ms: context.command.wall_ms,
            kind,
            cluster: cluster.cloned(),
            server,
            recovery,
            by: context.command.by.clone(),
            text,
            subject: None,
        });
        context.part += 1;
    }

    /// Sets the subject of the event that was recorded last.
    fn set_event_subject(&mut self, subject: EventSubject) {
        if let Some(entry) = self.audit.back_mut() {
            entry.subject = Some(subject);
        }
    }
}

/// The result of a change that took effect.
#[derive(Debug, Default)]
struct Applied {
    id: Option<u64>,
    acknowledged: Vec<u64>,
}
