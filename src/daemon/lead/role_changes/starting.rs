//! Starts the failovers and switchovers that an operator requests.

use std::time::Duration;

use super::{RoleChanges, submit_failure};
use crate::{
    act::pre_hooks,
    lead::leader::{StartError, start},
};
use quorate_api::backend::{Failure, RoleChange};
use quorate_core::{
    analysis::Class,
    plan::revoked,
    publish::pre_hooks::selected,
    refusal::{EPOCH, GENERATION, Refusal},
    replicated::{Change, RecoveryKind, State, command::StartRecovery},
};
use quorate_model::server::ServerId;

/// Maximum number of plans made for one request while the cluster's recorded topology keeps changing.
const PLANS_MAX: u32 = 5;
/// How long a forced failover waits for an automatic one to choose a candidate or be refused. A frozen replica delays
/// that by several seconds.
const DECISION_WAIT: Duration = Duration::from_secs(10);

impl RoleChanges {
    /// Plans and starts a role change, and plans again if the recorded topology changed in between. A change
    /// of the primary is not retried, because the operator's request was about the old one. With an `epoch`,
    /// the request is refused in any other.
    pub async fn start(
        &self,
        request: &RoleChange,
        epoch: Option<u64>,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let first_epoch = epoch.unwrap_or(self.cluster(&request.cluster)?.epoch);
        match self.start_now(request, epoch, by, request_id).await {
            Err(Failure::Refused(Refusal::RecoveryLockHeld { id, .. }))
                if request.kind == RecoveryKind::Forced && self.is_refused_soon(id).await =>
            {
                self.start_now(request, Some(first_epoch), by, request_id).await
            }
            result => result,
        }
    }

    /// Waits for an automatic failover's decision, and returns whether it is being rolled back. Such attempts recur
    /// while a failover needs a waiver, and must not turn away the operator who brings it.
    async fn is_refused_soon(&self, recovery: u64) -> bool {
        let is_deciding = |state: &State| {
            state.recoveries.get(&recovery).is_some_and(|it| {
                it.kind == RecoveryKind::Failover
                    && it.running()
                    && it.decision.is_none()
                    && !it.is_rolling_back()
            })
        };
        self.node.within(DECISION_WAIT, self.node.wait_until(|state| !is_deciding(state))).await;
        self.node.read(|state| state.recoveries.get(&recovery).is_some_and(|it| it.undo.is_some()))
    }

    async fn start_now(
        &self,
        request: &RoleChange,
        epoch: Option<u64>,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let epoch = epoch.or(self.run_pre_hooks(request, epoch).await?);
        for _ in 1..PLANS_MAX {
            match self.start_once(request, epoch, by, request_id).await {
                Err(Failure::Refused(Refusal::Outdated { what, .. })) if what == GENERATION => {}
                result => return result,
            }
        }
        self.start_once(request, epoch, by, request_id).await
    }

    /// Runs the pre-hooks of a change, unless the change would be refused. Returns the primary epoch that
    /// they ran for, or `None` if the policy has no such hooks.
    async fn run_pre_hooks(
        &self,
        request: &RoleChange,
        expected_epoch: Option<u64>,
    ) -> Result<Option<u64>, Failure> {
        if self.node.read(|state| selected(state, &request.cluster, request.kind.into()).is_empty()) {
            return Ok(None);
        }
        let mut plans = 1;
        loop {
            let (start, candidate) = self.plan_start(request).await?;
            let epoch = start.epoch;
            check_epoch(expected_epoch, epoch)?;
            let change = Change::StartRecovery(Box::new(StartRecovery { to: candidate, ..start }));
            match pre_hooks::run_all(&self.node, self.node.leadership().term, &change).await {
                Ok(()) => return Ok(Some(epoch)),
                Err(Refusal::Outdated { what, .. }) if what == GENERATION && plans < PLANS_MAX => plans += 1,
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }

    /// Returns the proposal that starts the change, and the planned candidate.
    async fn plan_start(&self, request: &RoleChange) -> Result<(StartRecovery, Option<ServerId>), Failure> {
        let (plan, _) = self.plan(request).await?;
        if let Some(refusal) = plan.refused_by.into_iter().next() {
            return Err(refusal.into());
        }
        if request.shown.is_some() && request.shown != plan.candidate {
            let why = "the plan has changed since it was confirmed, and would now promote another server";
            return Err(Refusal::Invalid(why.into()).into());
        }
        let cluster = self.cluster(&request.cluster)?;
        let evidence = match request.kind {
            RecoveryKind::Switchover => Vec::new(),
            _ => self.leader.evidence(&request.cluster).await,
        };
        let start = StartRecovery {
            kind: request.kind,
            cluster: request.cluster.clone(),
            class: Class::Primary,
            code: None,
            epoch: cluster.epoch,
            generation: cluster.generation,
            subject: plan.old_primary,
            revoked: revoked::by_verdicts(&cluster, &evidence),
            evidence,
            semi_sync: start::semi_sync(&cluster),
            waived: request.waived.clone(),
            to: request.to.clone(),
            // Release 0.5.0 cannot record it.
            shown: request.shown.clone().filter(|_| {
                self.node.read(|state| state.feature_level > quorate_core::migrate::OLDEST_LEVEL)
            }),
            kill_writers: request.kill_writers,
        };
        Ok((start, plan.candidate))
    }

    async fn start_once(
        &self,
        request: &RoleChange,
        epoch: Option<u64>,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let (start, _) = self.plan_start(request).await?;
        check_epoch(epoch, start.epoch)?;
        match self.leader.start_recovery(Box::new(start), by, request_id).await {
            Some(Ok(id)) => Ok(id),
            Some(Err(StartError::Refused(refusal))) => Err(refusal.into()),
            Some(Err(StartError::NotCommitted(error))) => Err(submit_failure(error.into())),
            None => Err(Failure::Unknown(
                "this node lost leadership while the request was being committed".into(),
            )),
        }
    }
}

/// Refuses a request if the primary has been replaced meanwhile. The operator did not ask to replace the new one.
fn check_epoch(expected: Option<u64>, now: u64) -> Result<(), Refusal> {
    expected
        .filter(|then| *then != now)
        .map_or(Ok(()), |then| Err(Refusal::Outdated { what: EPOCH.into(), then, now }))
}
