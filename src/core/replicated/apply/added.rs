//! Applies the commands of `replicated::extension`.

use super::{Applied, Context, members::unknown};
use crate::{
    analysis::Class,
    refusal::Refusal,
    replicated::{
        Decision, EventKind, Phase, RecoveryKind, State, command::StartRecovery, extension::AddedChange,
        recovery::Waiver,
    },
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    pub(super) fn apply_added(
        &mut self,
        context: &mut Context<'_>,
        change: &AddedChange,
    ) -> Result<Applied, Refusal> {
        match change {
            AddedChange::SetPolicy { version, policy } => {
                self.set_policy(context, *version, &policy.released, Some(&policy.added))
            }
            AddedChange::DeclarePrimary { cluster, epoch, decision, accepts_loss, why } => {
                let start = self.declaration(cluster, *epoch, decision, *accepts_loss)?;
                self.declare_primary(context, &start, decision, why)
            }
            AddedChange::SettleSessions { server, demoted_ms, text } => {
                self.settle_sessions(context, server, *demoted_ms, text);
                Ok(Applied::default())
            }
            AddedChange::RecordProblems { changes } => {
                changes.iter().for_each(|change| self.record_problem(context, change));
                Ok(Applied::default())
            }
            AddedChange::RecordFence { recovery, reading } => self.record_fence(*recovery, reading),
            AddedChange::RecordComparison { recovery, finding } => {
                self.record_comparison(context, *recovery, finding)
            }
            AddedChange::RecordChannels { cluster, setups } => {
                let mut setups = setups.clone();
                let members = &self.cluster_mut(cluster)?.members;
                setups.retain(|server, _| members.contains_key(server));
                self.indexes.extension_mut().channels.extend(setups);
                Ok(Applied::default())
            }
            AddedChange::RecordGap { cluster, server, gap } => {
                let is_member = self.cluster_mut(cluster)?.members.contains_key(server);
                let gaps = &mut self.indexes.extension_mut().gaps;
                match gap.clone().filter(|_| is_member) {
                    Some(gap) => gaps.insert(server.clone(), gap),
                    None => gaps.remove(server),
                };
                Ok(Applied::default())
            }
            AddedChange::RecordOutside { cluster: id, channel, is_standby, text } => {
                // The first record precedes the adoption, so that no rule ever sees the channel.
                if let Some(cluster) = self.clusters.get_mut(id).filter(|_| *is_standby) {
                    cluster.desired.read_only_in_epoch = Some(cluster.epoch);
                }
                let outside = &mut self.indexes.extension_mut().outside;
                match channel {
                    Some(channel) => outside.insert(id.clone(), (**channel).clone()),
                    None => outside.remove(id),
                };
                if !text.is_empty() {
                    self.audit(context, EventKind::Maintenance, Some(id), None, None, text.clone());
                }
                Ok(Applied::default())
            }
            AddedChange::RecordReplicas { cluster, replicas } => self.record_replicas(cluster, replicas),
            AddedChange::RecordRaisedLimit { cluster, server, raised } => {
                self.record_raised_limit(context, cluster, server, *raised)
            }
            AddedChange::RecordReturnedPrimary { cluster, returned } => {
                self.record_returned_primary(cluster, returned)
            }
            AddedChange::RecordRunEnd { cluster, server, started_at_s, has_crashed } => {
                self.record_run_end(context, (cluster, server), *started_at_s, *has_crashed)
            }
        }
    }

    /// Checks an operator's declaration of the primary, and returns the start of its recovery.
    fn declaration(
        &self,
        id: &ClusterId,
        epoch: u64,
        decision: &Decision,
        accepts_loss: bool,
    ) -> Result<StartRecovery, Refusal> {
        let cluster = self.cluster_to_replace_primary_of(id, epoch)?;
        // A rollback is not superseded, because it may be about to make the old primary writable.
        if let Some(recovery) = cluster.slot {
            return Err(Refusal::SlotHeld { what: "recovery".into(), id: recovery });
        }
        let subject = cluster.primary.clone().ok_or_else(|| unknown("primary", &id.0))?;
        self.check_decision(id, &subject, decision)?;
        let waived = [Waiver::Block, Waiver::Disabled, Waiver::Verdict];
        Ok(StartRecovery {
            kind: RecoveryKind::Forced,
            cluster: id.clone(),
            class: Class::Primary,
            code: None,
            epoch,
            generation: cluster.generation,
            subject,
            evidence: Vec::new(),
            revoked: Vec::new(),
            // Nothing shows that the new primary has every acknowledged write.
            semi_sync: None,
            waived: waived.into_iter().chain(accepts_loss.then_some(Waiver::Loss)).collect(),
            to: Some(decision.candidate.server.clone()),
            kill_writers: false,
        })
    }

    /// Starts a recovery at its publication. The leader takes it from there like any other.
    fn declare_primary(
        &mut self,
        context: &mut Context<'_>,
        start: &StartRecovery,
        decision: &Decision,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let (id, cluster, new) = (context.index, &start.cluster, &decision.candidate);
        let started = self.start_recovery(context, start)?;
        self.interrupt_operations(context, cluster, id);
        self.audit(
            context,
            EventKind::Alert,
            Some(cluster),
            Some(new.address.to_string()),
            Some(id),
            why.to_owned(),
        );
        self.remove_rejoin_tasks(cluster, &new.server);
        // The operator has made this server writable, whatever was requested for its predecessor.
        self.cluster_mut(cluster)?.desired.read_only_in_epoch = None;
        let recovery = self.owned_mut(context, id)?;
        (recovery.phase, recovery.side_effects, recovery.decision) =
            (Phase::Intent, true, Some(decision.clone()));
        self.publish(context, id)?;
        self.record_promotion(id);
        self.owned_mut(context, id)?.owner.1 = 0;
        Ok(started)
    }

    /// Notes that a server has been replaced as the primary, if the policy has its sessions ended.
    pub(super) fn record_demotion(&mut self, cluster: &ClusterId, server: &ServerId) {
        if self.added_policy_of(cluster).end_sessions_after_ms > 0 {
            self.indexes.extension_mut().demoted.insert(server.clone(), self.log_time_ms);
        }
    }

    fn settle_sessions(&mut self, context: &mut Context<'_>, server: &ServerId, demoted_ms: u64, text: &str) {
        if self.demoted().get(server) != Some(&demoted_ms) {
            return;
        }
        self.indexes.extension_mut().demoted.remove(server);
        if let Some(cluster) = self.cluster_of(server).filter(|_| !text.is_empty()) {
            let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
            self.audit(context, EventKind::Maintenance, Some(&id), Some(address), None, text.to_owned());
        }
    }
}
