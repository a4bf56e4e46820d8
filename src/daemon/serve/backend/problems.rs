//! A cluster's problems, as seen by this node and as reported by the other nodes.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use futures::future::{BoxFuture, FutureExt as _};
use tokio::time::MissedTickBehavior;

use super::NodeBackend;
use crate::observe::observer::{
    ProbeSnapshot, SETTLED_MS,
    problem_cache::{Evaluation, Fingerprint, ProblemCache},
};
use quorate_api::backend::ProblemView;
use quorate_core::{
    analysis::{
        observation::{Observation, ProbeResult},
        problem::View,
    },
    plan::unrecorded,
    replicated::State,
    report::problems,
    structure::Cluster,
};
use quorate_model::{
    access::LoginTls,
    address::Address,
    server::{ClusterId, ServerId},
};
use quorate_proto::v1::{self as pb, topology_client::TopologyClient};
use quorate_raft::PeerChannel;

/// Timeout for querying another node.
const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// A node that has not responded for this long is not queried.
const PEER_SILENCE_LIMIT: Duration = Duration::from_secs(2);
/// Up to this number of clusters, every read evaluates the problems again.
const UNCACHED_CLUSTERS_MAX: usize = 200;
/// The time within which the cached problems of all clusters are renewed, and the number of steps that it takes.
const REFRESH_PERIOD: Duration = Duration::from_secs(10);
const REFRESH_STEPS: u32 = 40;

impl NodeBackend {
    /// Returns the problems that this node sees, evaluated now from the observer's latest probe results.
    pub(super) fn local_problems(&self, id: &ClusterId) -> Vec<ProblemView> {
        let published = self.views.get(id).unwrap_or_default();
        let (me, probes) = (self.raft.node_id(), self.probes_from(id, published.seen.clone()));
        self.raft.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let (policy, snapshot) = (state.policy_of(id), &published.seen);
            let readiness = self.evaluate_readiness(state, cluster, &probes);
            let is_settled = snapshot.now_ms.saturating_sub(snapshot.shape_since_ms) >= SETTLED_MS;
            let answer = is_settled.then_some(&readiness.primary_loss);
            let view = analysis_view(state, cluster, snapshot);
            let of_members = problems::of_members(me, state, &view, answer, &published.problems);
            let (fingerprint, at_ms) = (Fingerprint::new(snapshot, policy), self.context.now_ms());
            let evaluation = Evaluation { fingerprint, at_ms, problems: of_members.clone(), readiness };
            self.current_cache(state).insert(id.clone(), state.last_change_index(), evaluation);
            let of_primary = problems::of_primary(me, state, id, &published.problems);
            of_primary.chain(of_members).collect()
        })
    }

    /// Returns the problems that this node sees. In a large fleet, those of the members may come from the cache.
    pub(super) fn recent_local_problems(&self, id: &ClusterId) -> Vec<ProblemView> {
        let cached = self.raft.read(is_large_fleet).then(|| self.cached_problems(id));
        cached.flatten().unwrap_or_else(|| self.local_problems(id))
    }

    /// Returns the problems as of the last evaluation, unless the cluster has changed since.
    pub(super) fn cached_problems(&self, id: &ClusterId) -> Option<Vec<ProblemView>> {
        let ((of_primary, fingerprint), me) = (self.views.summary(id)?, self.raft.node_id());
        self.raft.read(|state| {
            let of_members = self.current_cache(state).get(id, fingerprint, self.context.now_ms())?;
            let of_primary = problems::of_primary(me, state, id, &of_primary);
            Some(of_primary.chain(of_members).collect())
        })
    }

    /// Returns the listed replicas to which this node sends no password, each with its source.
    pub(super) fn list_unnamed_replicas(&self, id: &ClusterId) -> Vec<(Address, Address)> {
        let seen = self.views.with_observations(id, |observations| {
            let of_member = |(server, seen): (&ServerId, &Observation)| {
                let is_unverified = seen
                    .access
                    .as_ref()
                    .is_some_and(|it| matches!(it.login_tls, LoginTls::Unverified { .. }));
                let responds = matches!(seen.last_attempt, Some((_, ProbeResult::Answered)));
                Some((server.clone(), (seen.facts.clone()?, is_unverified, responds)))
            };
            observations.iter().filter_map(of_member).collect::<BTreeMap<_, _>>()
        });
        // The last reading of a dead source counts too, because its failover may wait for that replica.
        let seen = seen.unwrap_or_default();
        self.raft.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let sources = seen.iter().filter(|(_, (_, is_unverified, _))| *is_unverified);
            let sources =
                sources.filter_map(|(server, (facts, ..))| Some((cluster.members.get(server)?, &**facts)));
            let listed = unrecorded::listed((state, cluster), sources, |member| {
                !seen.get(&member.server).is_some_and(|(.., responds)| *responds)
            });
            listed.map(|it| (it.address, it.source.address.clone())).collect()
        })
    }

    /// Returns the cache without the entries that `state` outdates.
    pub(super) fn current_cache(&self, state: &State) -> &ProblemCache {
        let cache = self.views.problem_cache();
        cache.follow_log(state.last_change_index(), |since| state.changed_since(since));
        cache
    }

    /// Evaluates the clusters in turn, which keeps the cache of their problems current. Never returns.
    pub async fn refresh_problems(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(REFRESH_PERIOD / REFRESH_STEPS);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut after: Bound<ClusterId> = Bound::Unbounded;
        loop {
            ticks.tick().await;
            let is_leader = self.context.leadership().is_leader;
            let due: Vec<ClusterId> = self.raft.read(|state| {
                // In a small fleet, only the leader's history of problems reads the cache.
                let is_read = is_leader || is_large_fleet(state);
                let count = if is_read { state.clusters.len().div_ceil(REFRESH_STEPS as usize) } else { 0 };
                let rest = state.clusters.range::<ClusterId, _>((after.as_ref(), Bound::Unbounded));
                rest.chain(&state.clusters).take(count).map(|(id, _)| id.clone()).collect()
            });
            for id in due {
                self.local_problems(&id);
                after = Bound::Excluded(id);
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns the nodes that do not follow the log: this one if it hears no leader, and on the leader those that are
    /// silent or lack the log.
    pub(super) fn cut_off_nodes(&self) -> Vec<u64> {
        let me = self.raft.node_id();
        match self.raft.heard_leader() {
            None => vec![me],
            Some(leader) if leader != me => Vec::new(),
            Some(_) => {
                let mut peers = self.raft.status().peers;
                peers.retain(|_, peer| {
                    let is_silent = peer.answered.is_none_or(|age| age > PEER_SILENCE_LIMIT);
                    peer.lacks_log.is_some() || is_silent && peer.error.is_some()
                });
                peers.into_keys().collect()
            }
        }
    }

    /// Returns the problems that each other node sees in one cluster or in all. Nodes that do not respond in
    /// time are left out.
    pub(super) async fn remote_problems(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        self.query_other_nodes(|mut client| {
            let request =
                pb::ListProblemsRequest { cluster: cluster.to_owned(), stale: true, ..Default::default() };
            async move { Some(client.list_problems(request).await.ok()?.into_inner().problems) }.boxed()
        })
        .await
    }

    /// Returns a cluster's members as each other node sees them. Nodes that do not respond in time are left
    /// out.
    pub(super) async fn remote_members(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        self.query_other_nodes(|mut client| {
            let request = pb::GetClusterRequest { cluster: cluster.0.clone(), stale: true };
            async move { Some(client.get_cluster(request).await.ok()?.into_inner().members) }.boxed()
        })
        .await
    }

    async fn query_other_nodes<T>(
        &self,
        request: impl Fn(TopologyClient<PeerChannel>) -> BoxFuture<'static, Option<T>> + Sync,
    ) -> BTreeMap<u64, T> {
        let raft = &self.raft;
        let status = raft.status();
        let silent = |node: &u64| {
            status.peers.get(node).and_then(|peer| peer.answered).is_some_and(|age| age > PEER_SILENCE_LIMIT)
        };
        let others = status.membership.nodes.keys().filter(|node| **node != raft.node_id() && !silent(node));
        let query = async |node: u64| {
            let client = TopologyClient::new(raft.peer_channel(node).ok()?);
            let client = client.max_decoding_message_size(quorate_api::RESPONSE_BYTES_MAX);
            Some((node, tokio::time::timeout(PEER_TIMEOUT, request(client)).await.ok()??))
        };
        futures::future::join_all(others.copied().map(query)).await.into_iter().flatten().collect()
    }
}

/// Returns whether there are too many clusters to evaluate them for every read.
pub(super) fn is_large_fleet(state: &State) -> bool {
    state.clusters.len() > UNCACHED_CLUSTERS_MAX
}

pub(super) fn analysis_view<'a>(
    state: &'a State,
    cluster: &'a Cluster,
    snapshot: &'a ProbeSnapshot,
) -> View<'a> {
    View {
        cluster,
        observations: &snapshot.observations,
        policy: state.policy_of(&cluster.id),
        downtimes: &state.downtimes,
        rejoin_tasks: &state.rejoin_tasks,
        now_ms: snapshot.now_ms,
        urgent_round_done_ms: None,
        recoveries_running: cluster.active_recovery.is_some() || snapshot.settles,
        moving: &snapshot.moving,
    }
}
