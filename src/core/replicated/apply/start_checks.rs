//! The checks that can refuse the start of a recovery.

use super::members::unknown;
use crate::{
    agreement,
    analysis::{Class, Code},
    refusal::{EPOCH, Refusal},
    replicated::{
        command::StartRecovery,
        recovery::{RecoveryKind, Waiver},
        state::State,
    },
    structure::Cluster,
};

impl State {
    /// Checks that the start is for the current primary and epoch, and is consistent in itself.
    pub(super) fn check_subject(&self, cluster: &Cluster, start: &StartRecovery) -> Result<(), Refusal> {
        if cluster.epoch != start.epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: start.epoch, now: cluster.epoch });
        }
        if cluster.primary.as_ref() != Some(&start.subject) {
            return Err(unknown("primary", &start.subject.0));
        }
        if start.kind == RecoveryKind::Failover && !start.waived.is_empty() {
            return Err(Refusal::Invalid("an automatic failover cannot waive safety checks".into()));
        }
        if start.class != Class::Primary {
            return Err(Refusal::Invalid("a recovery can only replace a primary".into()));
        }
        let revoked_known = start.revoked.iter().all(|r| cluster.members.contains_key(&r.target.server));
        match revoked_known {
            true => Ok(()),
            false => Err(Refusal::Invalid("a replica to be stopped is not a member of the cluster".into())),
        }
    }

    pub(super) fn check_recovery_lock(
        &self,
        cluster: &Cluster,
        start: &StartRecovery,
    ) -> Result<(), Refusal> {
        self.recovery_lock_refusal(cluster, start.kind)
            .or_else(|| self.start_lock_refusal(cluster, start.kind))
            .map_or(Ok(()), Err)
    }

    pub(super) fn check_not_suspended(
        &self,
        cluster: &Cluster,
        start: &StartRecovery,
    ) -> Result<(), Refusal> {
        if start.kind == RecoveryKind::Switchover || start.waived.contains(&Waiver::Disabled) {
            return Ok(());
        }
        self.suspension_refusal(cluster).map_or(Ok(()), Err)
    }

    pub(super) fn check_evidence(&self, start: &StartRecovery) -> Result<Code, Refusal> {
        let vote_context = self.vote_context(&start.cluster, start.epoch, &start.subject);
        let agreed = agreement::agree(&vote_context, &start.evidence)?;
        let stalled_for_ms = self.policy_of(&start.cluster).failover_stalled_commits_ms;
        if start.kind == RecoveryKind::Failover
            && !agreement::is_failover_due(&agreed, self.voters.len(), &start.evidence, stalled_for_ms)
        {
            let why =
                "commits have not been stalled for as long as policy `failover_stalled_commits_ms` requires";
            return Err(Refusal::Invalid(why.into()));
        }
        match agreed.class == start.class {
            true => Ok(agreed.code),
            false => Err(Refusal::Invalid(format!(
                "the voters agree on a different problem class: {}",
                agreed.class
            ))),
        }
    }

    pub(super) fn check_rate(&self, cluster: &Cluster, start: &StartRecovery) -> Result<(), Refusal> {
        self.rate_refusal(cluster, start.kind, start.class, &start.waived).map_or(Ok(()), Err)
    }
}
