//! Asks the nodes whether a datacenter is lost when its failovers are about to trip the circuit breaker, and
//! records the loss. `core::replicated::breaker` has the rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::sync::oneshot;

use super::{Leader, Message};
use crate::{
    base::{context::NodeContext, group::SYSTEM_USER},
    observe::observer::{ObserverHandle, readiness},
};
use quorate_core::{
    analysis::{Code, repairable::RepairableProblems},
    plan::outage,
    replicated::{
        Change, Outcome,
        breaker::{DatacenterSample, UnreachableServers},
    },
};
use quorate_model::server::{ClusterId, ServerId};

/// How long one check lasts. Replicas are probed less often than primaries, so their loss shows later.
const CHECK_FOR_MS: u64 = 10_000;
/// The interval between two polls during a check.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a request to another node.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a check may keep the breaker's refusal from being reported.
const REFUSAL_DELAY_MS: u64 = 1_500;

/// The running checks, by datacenter.
#[derive(Debug, Default)]
pub(super) struct OutageChecks(BTreeMap<String, RunningCheck>);

#[derive(Debug)]
struct RunningCheck {
    began_ms: u64,
    /// The clusters whose failover depends on the result.
    clusters: BTreeSet<ClusterId>,
}

impl Leader {
    /// Checks the datacenter of a failed primary if the breaker is about to trip and policy allows an exception.
    /// Returns whether the check has only just begun, so that a refusal should not be reported yet.
    pub(super) fn check_for_outage(&mut self, id: &ClusterId) -> bool {
        let pending = self.verdicts.starting.len() + self.admission.waiting();
        let datacenter = self.context.read(|state| {
            let cluster = state.clusters.get(id).filter(|_| state.is_breaker_full(pending))?;
            let datacenter = state.datacenter_of_member(cluster.primary_member()?)?;
            (state.may_record_outage(&datacenter) && !state.is_exempt_from_breaker(cluster))
                .then_some(datacenter)
        });
        let Some(datacenter) = datacenter else { return false };
        let now_ms = self.context.now_ms();
        let running = self.outage_checks.0.entry(datacenter.clone()).or_insert_with(|| {
            let check = OutageCheck {
                context: self.context.clone(),
                observer: self.observer.clone(),
                term: self.leadership.term,
                datacenter,
            };
            let inbox = self.inbox.clone();
            self.work.spawn(self.context.task(async move {
                check.run().await;
                let _ = inbox.send(Message::OutageChecked(check.datacenter)).await;
            }));
            RunningCheck { began_ms: now_ms, clusters: BTreeSet::new() }
        });
        running.clusters.insert(id.clone());
        now_ms.saturating_sub(running.began_ms) < REFUSAL_DELAY_MS
    }

    /// Queues the clusters that a recorded loss exempts, all together so that their priorities count.
    pub(super) fn on_outage_checked(&mut self, datacenter: &str) {
        for id in self.outage_checks.0.remove(datacenter).into_iter().flat_map(|check| check.clusters) {
            if self
                .context
                .read(|state| state.clusters.get(&id).is_some_and(|c| state.is_exempt_from_breaker(c)))
            {
                self.queue_if_agreed(&id);
            }
        }
    }
}

struct OutageCheck {
    context: NodeContext,
    observer: ObserverHandle,
    term: u64,
    datacenter: String,
}

impl OutageCheck {
    /// Polls until the loss is recorded or the time is over.
    async fn run(&self) {
        let until_ms = self.context.now_ms() + CHECK_FOR_MS;
        let sample = self.sample().await;
        while self.context.now_ms() < until_ms {
            if let Some(unreachable) = self.evidence(&sample).await
                && self.record(unreachable).await
            {
                return;
            }
            self.context.sleep(POLL_INTERVAL).await;
        }
    }

    /// Computes the sample on the fleet thread, because that takes a pass over the fleet.
    async fn sample(&self) -> DatacenterSample {
        let (reply, response) = oneshot::channel();
        let (context, datacenter) = (self.context.clone(), self.datacenter.clone());
        self.context.start_on_fleet_thread(async move {
            let _ = reply.send(context.read(|state| state.datacenter_sample(&datacenter)));
        });
        response.await.unwrap_or_default()
    }

    /// Returns the voters' reports if they show the loss. The other nodes are asked only if this node sees the
    /// loss itself, and a node in the lost datacenter is not waited for.
    async fn evidence(&self, sample: &DatacenterSample) -> Option<UnreachableServers> {
        let me = self.context.node_id();
        let own = join_all(sample.clusters.iter().map(|id| self.observer.repairable_problems(id.clone())));
        let own = unreachable_among(sample, own.await);
        (sample.is_lost(|server| own.contains(server)) && self.replicas_confirm(sample)).then_some(())?;
        let others = self.context.ports.log.membership().voters.into_iter().filter(|node| *node != me);
        let mut responses: FuturesUnordered<_> = others.map(|node| self.ask(node, sample)).collect();
        let mut unreachable = UnreachableServers::from([(me, own)]);
        while !self.context.read(|state| sample.is_lost_for_majority(state, &unreachable)) {
            let (node, servers) = responses.next().await?;
            unreachable.insert(node, servers);
        }
        Some(unreachable)
    }

    /// Returns whether replicas elsewhere have lost the datacenter too. Otherwise only the nodes may be cut off.
    fn replicas_confirm(&self, sample: &DatacenterSample) -> bool {
        let probes = |id: &ClusterId| Some((id.clone(), readiness::probes(self.observer.latest(id)?)));
        let probes = sample.clusters.iter().filter_map(probes).collect();
        self.context.read(|state| outage::is_confirmed_by_replicas(state, &self.datacenter, &probes))
    }

    async fn ask(&self, node: u64, sample: &DatacenterSample) -> (u64, BTreeSet<ServerId>) {
        let peers = &self.context.ports.peers;
        let request =
            |id: &ClusterId| self.context.within(PEER_TIMEOUT, peers.repairable_problems(node, id.clone()));
        let responses = join_all(sample.clusters.iter().map(request)).await;
        (node, unreachable_among(sample, responses.into_iter().map(|response| response?.ok())))
    }

    /// Returns whether the loss was recorded.
    async fn record(&self, unreachable: UnreachableServers) -> bool {
        let datacenter = &self.datacenter;
        if !self.context.read(|state| state.may_record_outage(datacenter)) {
            return false;
        }
        let change = Change::RecordOutage { datacenter: datacenter.clone(), unreachable };
        match self.context.group.propose(self.term, change, SYSTEM_USER, None).await.map(|done| done.outcome)
        {
            Ok(Outcome::Refused(refusal)) => {
                tracing::info!(datacenter, %refusal, "the record of a lost datacenter was refused");
                self.context.sleep(Duration::from_secs(1)).await;
                false
            }
            Ok(_) => {
                tracing::warn!(
                    datacenter,
                    "the datacenter is lost: the circuit breaker does not count its failovers"
                );
                true
            }
            Err(error) => {
                tracing::info!(datacenter, %error, "could not commit the record of a lost datacenter");
                false
            }
        }
    }
}

/// Returns the sampled servers that one node's responses list as unreachable.
fn unreachable_among(
    sample: &DatacenterSample,
    responses: impl IntoIterator<Item = Option<RepairableProblems>>,
) -> BTreeSet<ServerId> {
    let problems = responses.into_iter().flatten().flatten();
    let unreachable =
        problems.filter(|(code, _)| *code == Code::UnreachableReplica).map(|(_, server)| server);
    unreachable.filter(|server| sample.servers.contains(server)).collect()
}
