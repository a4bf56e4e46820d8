//! Handles requests from other nodes, apart from Raft's own. `service` decodes and validates them.

pub mod service;

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    base::{
        context::NodeContext,
        group::SubmitError,
        ports::{BatchReceipt, Delegation, LeaderTimestamp, VerdictBatch},
    },
    lead::leader::{LeaderHandle, Message, verdicts::Renewal},
    observe::observer::ObserverHandle,
};
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    mutant::{Mutant, is_injected},
    plan::watermarks::Watermarks,
    replicated::{Change, Outcome, State},
    step::{Action, StepEnd},
};
use quorate_executor::Permit;
use quorate_model::server::ClusterId;

/// Maximum timeout that a leader may request for an urgent probe.
const URGENT_MAX_MS: u64 = 5_000;
/// Maximum timeout of a delegated step.
const STEP_MAX: Duration = Duration::from_secs(30);
/// How long this node waits to apply the entry that authorizes a delegated step.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// The handler of requests from other nodes.
#[derive(Clone)]
pub struct PeerHandler {
    /// The context shared by the node's tasks.
    pub context: NodeContext,
    pub observer: ObserverHandle,
    /// Handle to this node's leader task.
    pub leader: LeaderHandle,
}

impl PeerHandler {
    /// Accepts the verdicts and the renewal of `node` if this node is the leader. The receipt has a timestamp
    /// in either case.
    pub async fn report_batch(&self, node: u64, incarnation: &str, batch: VerdictBatch) -> BatchReceipt {
        let leadership = self.context.leadership();
        let clock = self.context.ports.host.clock_id().or(leadership.is_leader.then_some(leadership.term));
        let stamp = clock.map(|term| LeaderTimestamp { term, at_ms: self.context.boottime_ms() });
        if let Some(now) = stamp.filter(|_| leadership.is_leader) {
            for (verdict, time) in batch.verdicts {
                self.leader.verdict(verdict, time.and_then(|time| time.at_ms(now))).await;
            }
            if let Some((sequences, time)) = batch.renewal
                && let Some(judged_ms) = time.at_ms(now)
            {
                let renewal = Renewal { node, incarnation: incarnation.to_owned(), sequences, judged_ms };
                self.leader.send(Message::Renewal(renewal)).await;
            }
        }
        BatchReceipt { is_accepted: leadership.is_leader, stamp }
    }

    /// Probes the cluster's primary at once for the leader's urgent probe round, within the timeout
    /// `bound_ms`, and returns this node's verdict. Returns `None` if this node does not watch the cluster.
    pub async fn urgent(&self, cluster: ClusterId, timeout_ms: u64) -> Option<Verdict> {
        self.observer.urgent(cluster, timeout_ms.min(URGENT_MAX_MS)).await
    }

    /// Runs a delegated step if the log authorizes it. The step's timeout starts with this call.
    pub async fn delegate(&self, delegation: Delegation) -> StepEnd {
        let within = delegation.within.min(STEP_MAX);
        let expires = Instant::now() + within;
        let confirmed = match self.authorize(&delegation, within).await {
            Ok(confirmed) => confirmed,
            Err(why) => return StepEnd::Refused { why },
        };
        let permit = Permit {
            recovery: delegation.recovery.to_string(),
            log_index: delegation.recovery,
            term: delegation.term,
            confirmed,
            expires,
        };
        let left = expires.saturating_duration_since(Instant::now());
        self.context.ports.servers.run(permit, delegation.step, left).await
    }

    /// Authorizes a delegated step (P1), and returns when the read barrier began.
    ///
    /// The recovery must be applied on this node and still be running in the given term. Only then is a
    /// session opened to the step's server. The request may have been stuck in a broken connection for
    /// minutes, so a read barrier and a second check follow, and no fence begins after the recovery was
    /// aborted.
    async fn authorize(&self, delegation: &Delegation, within: Duration) -> Result<Instant, String> {
        let log = &self.context.ports.log;
        let (mut applied, index) = (log.applied(), delegation.recovery);
        let reached = applied.wait_for(|applied| *applied >= index);
        if self.context.within(APPLY_TIMEOUT, reached).await.is_none() {
            return Err(format!("this node has not applied log index {index} yet"));
        }
        self.context.read(|state| check_delegation(state, delegation))?;
        self.context
            .ports
            .servers
            .open(&delegation.step.target, within)
            .await
            .map_err(|error| error.to_string())?;
        let began = Instant::now();
        match self.context.within(APPLY_TIMEOUT, log.read_barrier()).await {
            Some(Ok(_)) => {}
            Some(Err(error)) => return Err(error.to_string()),
            None => return Err("this node could not confirm in time that its state is current".into()),
        }
        self.context.read(|state| check_delegation(state, delegation)).map(|()| began)
    }

    /// Returns this node's GTID watermarks for a cluster's members (P6), or `None` if it does not watch the
    /// cluster.
    pub async fn watermarks(&self, cluster: ClusterId) -> Option<Watermarks> {
        Some(self.observer.latest(&cluster)?.sets.marks)
    }

    /// Returns a cluster's automatically repairable problems, other than a failed primary, or `None` if this
    /// node does not watch it.
    pub async fn repairable_problems(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        self.observer.repairable_problems(cluster).await
    }

    pub fn release(&self) -> quorate_model::upgrade::Release {
        self.context.own_release()
    }

    /// Proposes a change forwarded by another node. Fails unless this node is the leader.
    pub async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<String>,
    ) -> Result<(u64, Outcome), SubmitError> {
        match self.context.leadership().is_leader {
            true => self.context.group.submit(change, by, request_id).await,
            false => Err(SubmitError::NoLeader),
        }
    }
}

/// Checks that the state authorizes a delegated step.
fn check_delegation(state: &State, delegation: &Delegation) -> Result<(), String> {
    if is_injected(Mutant::DelegationNotChecked) {
        return Ok(());
    }
    let Delegation { recovery: id, term, step, .. } = delegation;
    let recovery = state.recoveries.get(id).filter(|r| r.running());
    let recovery = recovery.ok_or_else(|| format!("recovery {id} is not running"))?;
    let lifts_fence = matches!(step.action, Action::KillPredecessors | Action::Unfence { .. })
        && !is_injected(Mutant::OnlyLeaderUnfences);
    if recovery.is_rolling_back() && !lifts_fence {
        return Err(format!("recovery {id} was aborted"));
    }
    if recovery.owner.1 != *term {
        return Err(format!("recovery {id} belongs to term {}", recovery.owner.1));
    }
    match (step.action == Action::Fence || lifts_fence && recovery.is_rolling_back())
        && step.target == recovery.old_primary
    {
        true => Ok(()),
        false => {
            Err("only the fence of the old primary can be delegated, and its removal in a rollback".into())
        }
    }
}
