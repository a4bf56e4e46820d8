//! Applies an operator's declaration of the primary (`quorate set-primary`).

use super::{Applied, Context, members::unknown};
use crate::{
    analysis::Class,
    refusal::Refusal,
    replicated::{Decision, EventKind, Phase, RecoveryKind, State, command::StartRecovery, recovery::Waiver},
};
use quorate_model::server::ClusterId;

impl State {
    /// Checks an operator's declaration of the primary, and returns the start of its recovery.
    pub(super) fn declaration(
        &self,
        id: &ClusterId,
        epoch: u64,
        decision: &Decision,
        accepts_loss: bool,
    ) -> Result<StartRecovery, Refusal> {
        let cluster = self.cluster_to_replace_primary_of(id, epoch)?;
        // A rollback is not superseded, because it may be about to make the old primary writable.
        if let Some(recovery) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery });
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
            shown: None,
            kill_writers: false,
        })
    }

    /// Starts a recovery at its publication. The leader takes it from there like any other.
    pub(super) fn declare_primary(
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
}
