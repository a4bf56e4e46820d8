//! The canary check, the last resort when nothing shows whether a silent primary is alive: one replica's
//! receiver (IO thread) is restarted to see whether it can reconnect (ADR 0005). The log and the API call
//! that replica a witness.
//!
//! Only the leader that committed the check restarts the receiver. A later leader only makes sure that the
//! receiver is running again.

use std::{collections::BTreeMap, time::Duration};

use super::{Leader, Message, ProposalTime, start};
use crate::{
    act::driver::Driver,
    base::{context::NodeContext, group::SYSTEM_USER, watermarks},
    observe::observer::ObserverHandle,
};
use quorate_core::{
    agreement::{self, DatedVerdict},
    operation::{authorization::Authorization, sequence},
    plan::{canary, choose::DecisionInputs, preview::PreviewRequest, revoked},
    refusal::Refusal,
    replicated::{Change, Outcome, RecoveryKind, State, command::StartCanaryCheck},
    structure::{CanaryCheck, Cluster},
};
use quorate_model::server::ClusterId;

/// Delay before a failed or refused canary task is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum age of the facts from which a canary replica is chosen.
const MAX_FACTS_AGE_MS: u64 = 5_000;

impl Leader {
    /// Starts a canary check if a majority of the current verdicts asks for one.
    pub(super) fn start_canary_if_agreed(&mut self, id: &ClusterId) {
        if self.canary_tasks.contains(id) || self.verdicts.starting.contains(id) {
            return;
        }
        let proposed = ProposalTime::current(&self.context);
        let evidence = self.verdicts.dated_verdicts(id, proposed.boottime_ms);
        if !evidence.iter().any(requests_canary) {
            return;
        }
        let Some(log_now_ms) = self.context.group.log_now_ms(self.leadership.term) else { return };
        let cluster = self.context.read(|state| {
            let cluster = state.clusters.get(id)?;
            agreed(state, cluster, &evidence).then_some(())?;
            state.canary_refusal(cluster, log_now_ms).is_none().then(|| cluster.clone())
        });
        let Some(cluster) = cluster else { return };
        let check = CanaryRun {
            context: self.context.clone(),
            observer: self.observer.clone(),
            term: self.leadership.term,
            cluster,
            evidence,
            proposed,
        };
        self.spawn_canary_task(id.clone(), async move {
            if let Err(refusal) = check.run().await {
                tracing::info!(cluster = %check.cluster.id, reason = refusal.reason(), %refusal, "the canary replica test was refused");
                check.context.sleep(RETRY_DELAY).await;
            }
        });
    }

    /// Makes sure that a cluster's canary replica from an earlier check, by this or a previous leader, has its
    /// receiver running again.
    pub(super) fn reconcile_canary(&mut self, id: &ClusterId) {
        let unsettled: Option<CanaryCheck> = self.context.read(|state| {
            let cluster = state.clusters.get(id).filter(|cluster| cluster.active_recovery.is_none())?;
            cluster.canary.as_ref().filter(|check| !check.settled).cloned()
        });
        let Some(check) = unsettled.filter(|_| !self.canary_tasks.contains(id)) else { return };
        let (context, cluster) = (self.context.clone(), id.clone());
        let driver = Driver::new(&context, self.leadership.term, Authorization::Canary(id.clone(), check.id));
        self.spawn_canary_task(id.clone(), async move {
            if let Err(why) = driver.run(&mut sequence::canary::settle(cluster.clone(), check)).await {
                tracing::warn!(%cluster, %why, "could not confirm that the canary replica's IO thread is running again; will retry");
                context.sleep(RETRY_DELAY).await;
            }
        });
    }

    fn spawn_canary_task(&mut self, cluster: ClusterId, work: impl Future<Output = ()> + Send + 'static) {
        self.canary_tasks.insert(cluster.clone());
        let inbox = self.inbox.clone();
        self.work.spawn(self.context.task(async move {
            work.await;
            let _ = inbox.send(Message::CanaryDone(cluster)).await;
        }));
    }
}

/// Returns whether a verdict says that only a canary check can decide.
pub(super) fn requests_canary(dated: &DatedVerdict) -> bool {
    dated.verdict.failure().is_some_and(|(_, _, evidence)| evidence.needs_canary)
}

/// Returns whether a majority of the verdicts asks for a canary check.
fn agreed(state: &State, cluster: &Cluster, evidence: &[DatedVerdict]) -> bool {
    let Some(subject) = &cluster.primary else { return false };
    let vote_context = state.vote_context(&cluster.id, cluster.epoch, subject);
    agreement::agree_on_canary_check(&vote_context, evidence).is_ok()
}

struct CanaryRun {
    context: NodeContext,
    observer: ObserverHandle,
    term: u64,
    cluster: Cluster,
    evidence: Vec<DatedVerdict>,
    /// When the ages of the verdicts in `evidence` were computed.
    proposed: ProposalTime,
}

impl CanaryRun {
    async fn run(&self) -> Result<(), Refusal> {
        let inputs = self.decision_inputs().await;
        let request = PreviewRequest {
            kind: RecoveryKind::Failover,
            to: None,
            waived: Vec::new(),
            shown: None,
            kill_writers: false,
            revoked: revoked::select(&self.cluster, |_| false),
            semi_sync: start::semi_sync(&self.cluster),
        };
        let (replica, candidate) =
            self.context.read(|state| canary::choose(state, &self.cluster, &request, &inputs))?;
        let Some(subject) = self.cluster.primary.clone() else { return Ok(()) };
        let change = Change::StartCanary(Box::new(StartCanaryCheck {
            cluster: self.cluster.id.clone(),
            epoch: self.cluster.epoch,
            generation: self.cluster.generation,
            subject,
            evidence: self.evidence.clone(),
            replica,
            candidate,
        }));
        match self.context.group.propose(self.term, change, SYSTEM_USER, None).await {
            Ok(committed) => match committed.outcome {
                Outcome::Refused(refusal) => return Err(refusal),
                _ => self.restart().await,
            },
            Err(error) => {
                tracing::info!(cluster = %self.cluster.id, %error, "could not commit the canary replica test")
            }
        }
        Ok(())
    }

    async fn decision_inputs(&self) -> DecisionInputs {
        let others = watermarks::fetch_from_peers(&self.context, &self.cluster.id);
        let (snapshot, others) = tokio::join!(self.observer.snapshot(self.cluster.id.clone()), others);
        let mut snapshot = snapshot.unwrap_or_default();
        others.into_iter().for_each(|watermarks| snapshot.sets.merge_watermarks(watermarks));
        let fresh = snapshot
            .observations
            .iter()
            .filter(|(_, o)| {
                o.answered_ms.is_some_and(|at| snapshot.now_ms.saturating_sub(at) <= MAX_FACTS_AGE_MS)
            })
            .filter(|(server, _)| self.cluster.primary.as_ref() != Some(*server))
            .filter_map(|(server, o)| Some((server.clone(), o.facts.as_deref()?.clone())));
        let facts: BTreeMap<_, _> = fresh.collect();
        DecisionInputs { facts, ..snapshot.sets }
    }

    /// Restarts the canary's receiver, unless the commit was late: by then the situation may have changed.
    async fn restart(&self) {
        let (check, within_ms) = self.context.read(|state| {
            let check = state.clusters.get(&self.cluster.id).and_then(|c| c.canary.clone());
            (check, state.policy.start_within_ms)
        });
        let Some(check) = check.filter(|w| w.owner == (self.context.node_id(), self.term)) else {
            return;
        };
        let cluster = &self.cluster.id;
        if self.proposed.elapsed_ms(&self.context) > within_ms {
            return tracing::warn!(%cluster, "skipping the canary replica test because its commit took too long");
        }
        let driver = Driver::new(&self.context, self.term, Authorization::Canary(cluster.clone(), check.id));
        if let Err(why) = driver.run(&mut sequence::canary::restart(cluster.clone(), check)).await {
            tracing::warn!(%cluster, %why, "could not confirm the restart of the canary replica's IO thread");
        }
    }
}
