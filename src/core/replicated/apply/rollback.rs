//! Rolls back a promotion, aborts a recovery, settles a refused failover, and lets a new failover supersede an
//! aborted one.

use super::{Applied, Context, members::unknown, recoveries::wrong_phase};
use crate::{
    refusal::Refusal,
    replicated::{
        audit::EventKind,
        recovery::{Ending, Phase, Recovery, Undo},
        state::State,
    },
    structure::Cluster,
};

impl State {
    /// Returns a recovery from `Intent` to `Decided`. It can then choose another candidate or be aborted.
    pub(super) fn roll_back_intent(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase != Phase::Intent {
            return Err(wrong_phase(recovery, "past its point of no return and not published"));
        }
        recovery.phase = Phase::Decided;
        let cluster = recovery.cluster.clone();
        let server = recovery.decision.as_ref().map(|d| d.candidate.address.to_string());
        let text = format!("the candidate received no writes, and its promotion is taken back: {why}");
        self.audit(context, EventKind::Decided, Some(&cluster), server, Some(id), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Aborts a recovery. From now on it promotes no server (P4) and delegates no fence, and a failover may
    /// supersede it. If a new leader repeats the command, only `fence_unknown` is updated.
    pub(super) fn begin_undo(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        why: &str,
        fence_unknown: bool,
    ) -> Result<Applied, Refusal> {
        let now = self.log_time_ms;
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase >= Phase::Intent {
            return Err(wrong_phase(recovery, "before its point of no return"));
        }
        if let Some(undo) = &mut recovery.undo {
            undo.fence_unknown |= fence_unknown;
            return Ok(Applied { id: Some(id), ..Applied::default() });
        }
        recovery.undo = Some(Undo { why: why.to_owned(), fence_unknown, since_ms: now });
        let aborted = recovery.clone();
        self.update_backoff(&aborted);
        let fence = if fence_unknown { "; the old primary may still be fenced" } else { "" };
        let text = format!("recovery {id} was aborted and is being rolled back{fence}: {why}");
        let server = aborted.old_primary.address.to_string();
        self.audit(context, EventKind::Undoing, Some(&aborted.cluster), Some(server), Some(id), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Takes a refused failover out of the circuit breaker's count.
    pub(super) fn record_refusal(&mut self, id: u64) -> Result<Applied, Refusal> {
        let (cluster, recovery) = self.aborted_without_candidate(id)?;
        let counted = self.starts.iter().position(|at_ms| *at_ms == recovery.started_ms);
        if let Some(position) = counted.filter(|_| !self.is_exempt_from_breaker(cluster)) {
            self.starts.remove(position);
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Ends the backoff after a refused failover.
    pub(super) fn lift_backoff(&mut self, id: u64) -> Result<Applied, Refusal> {
        let cluster = self.aborted_without_candidate(id)?.0.id.clone();
        let cluster = self.cluster_mut(&cluster)?;
        (cluster.failed_attempts, cluster.retry_not_before_ms) = (0, 0);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Returns a failover with its cluster, if it is the cluster's latest and was aborted before it chose a
    /// candidate. Any other attempt has failed, and keeps its backoff.
    fn aborted_without_candidate(&self, id: u64) -> Result<(&Cluster, &Recovery), Refusal> {
        let recovery = self.recoveries.get(&id).ok_or_else(|| unknown("recovery", &id.to_string()))?;
        let is_latest =
            |cluster: &&Cluster| self.undecided_failover(cluster).is_some_and(|latest| latest.id == id);
        match self.clusters.get(&recovery.cluster).filter(is_latest) {
            Some(cluster) if recovery.undo.is_some() => Ok((cluster, recovery)),
            _ => Err(wrong_phase(recovery, "its cluster's latest failover, aborted without a candidate")),
        }
    }

    /// Ends the recovery `holder`, which holds the recovery lock, as part of starting recovery `successor`.
    /// The new recovery takes over the unfinished rollback.
    pub(super) fn supersede(&mut self, context: &mut Context<'_>, holder: u64, successor: u64) {
        let (now, wall) = (self.log_time_ms, context.command.wall_ms);
        let Some(recovery) = self.recoveries.get_mut(&holder).filter(|r| r.is_rolling_back()) else { return };
        let reason = superseded_reason(recovery, successor);
        recovery.phase = Phase::Ended;
        recovery.ending = Some(Ending::Cancelled);
        recovery.reason = reason.clone();
        recovery.ended_ms = Some(now);
        recovery.ended_wall_ms = Some(wall);
        let cluster = recovery.cluster.clone();
        if let Some(cluster) = self.clusters.get_mut(&cluster) {
            cluster.active_recovery = None;
        }
        let text = format!("recovery {holder} cancelled: {reason}");
        self.audit(context, EventKind::RecoveryEnded, Some(&cluster), None, Some(holder), text);
    }
}

fn superseded_reason(recovery: &Recovery, by: u64) -> String {
    let why = recovery.undo.as_ref().map(|undo| undo.why.clone()).unwrap_or_default();
    match recovery.fence_unknown() {
        true => format!(
            "{why}; superseded by recovery {by} while a fence of {} could still take effect",
            recovery.old_primary.address
        ),
        false => format!("{why}; superseded by recovery {by} during its rollback"),
    }
}
