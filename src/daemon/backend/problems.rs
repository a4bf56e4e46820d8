//! A cluster's problems, as seen by this node and as reported by the other nodes.

use std::{collections::BTreeMap, time::Duration};

use futures::future::{BoxFuture, FutureExt as _};

use super::NodeBackend;
use crate::{
    api::backend::ProblemView,
    core::{
        analysis::{
            Repair, members,
            observation::ProbeResult,
            problem::{Problem, View},
            repairable,
        },
        plan::{preview, revoked},
        refusal::Refusal,
        replicated::{RecoveryKind, State},
        structure::Cluster,
    },
    daemon::{
        leader::start,
        observer::{ProbeSnapshot, SETTLED_MS},
    },
    model::{
        facts::ServerFacts,
        policy::{Ackers, Policy},
        server::ClusterId,
    },
    proto::v1::{self as pb, topology_client::TopologyClient},
    raft::PeerChannel,
};

/// Timeout for querying another node.
const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// A node that has not responded for this long is not queried.
const PEER_SILENCE_LIMIT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// Returns the problems that this node sees. They are computed on demand from the observer's last
    /// published view of the cluster, whose field `seen` holds the latest probe results.
    pub(super) fn local_problems(&self, id: &ClusterId) -> Vec<ProblemView> {
        let published = self.views.get(id).unwrap_or_default();
        let me = self.raft.node_id();
        self.raft.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let failover_refusal = no_candidate_refusal(state, cluster, &published.seen);
            let view = View {
                cluster,
                observations: &published.seen.observations,
                policy: state.policy_of(id),
                downtimes: &state.downtimes,
                orders: &state.orders,
                now_ms: published.seen.now_ms,
                urgent_round_done_ms: None,
                recoveries_running: cluster.slot.is_some() || published.seen.settles,
                moving: &published.seen.moving,
            };
            let member_problems = members::problems(&view, failover_refusal.as_ref());
            published
                .problems
                .iter()
                .chain(&member_problems)
                .map(|problem| problem_view(me, state.policy_of(id), problem))
                .collect()
        })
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
            let client = client.max_decoding_message_size(crate::api::RESPONSE_BYTES_MAX);
            Some((node, tokio::time::timeout(PEER_TIMEOUT, request(client)).await.ok()??))
        };
        futures::future::join_all(others.copied().map(query)).await.into_iter().flatten().collect()
    }
}

fn problem_view(node: u64, policy: &Policy, problem: &Problem) -> ProblemView {
    ProblemView {
        code: problem.code,
        orchestrator: problem.orchestrator,
        class: problem.class,
        severity: problem.severity,
        repair: match problem.repair {
            Repair::ReplacePrimary => "replace_primary",
            Repair::MoveReplicas => "move_replicas",
            Repair::AdjustAckers if policy.semi_sync_ackers != Ackers::AsTheyAre => "adjust_ackers",
            Repair::OpenPrimary if repairable::makes_primary_writable(policy) => "open_primary",
            Repair::RestoreDesiredState => "restore_desired_state",
            Repair::AdjustAckers | Repair::OpenPrimary | Repair::StandingOrder | Repair::Nothing => "nothing",
        },
        server: Some(problem.subject.clone()),
        text: problem.text.clone(),
        nodes: vec![node],
    }
}

/// Returns the reason why no replica could be promoted if the primary died now. A refusal because of lost
/// transactions is ignored, since on a busy primary some are always in flight.
fn no_candidate_refusal(state: &State, cluster: &Cluster, snapshot: &ProbeSnapshot) -> Option<Refusal> {
    let primary = cluster.primary.as_ref()?;
    if snapshot.now_ms.saturating_sub(snapshot.shape_since_ms) < SETTLED_MS
        || snapshot.observations.is_empty()
    {
        return None;
    }
    let mut inputs = snapshot.sets.clone();
    for (server, observation) in snapshot.observations.iter().filter(|(server, _)| *server != primary) {
        let responds = matches!(observation.last_attempt, None | Some((_, ProbeResult::Answered)));
        if let (true, Some(facts)) = (responds, &observation.facts) {
            inputs.facts.insert(server.clone(), ServerFacts::clone(facts));
        }
    }
    let request = preview::PreviewRequest {
        kind: RecoveryKind::Failover,
        to: None,
        waived: vec![],
        kill_writers: false,
        revoked: revoked::select(cluster, |server| !inputs.facts.contains_key(server)),
        semi_sync: start::semi_sync(cluster),
    };
    let refusal = preview::decide(state, cluster, &request, &inputs).err()?;
    matches!(refusal, Refusal::NoSafeCandidate { .. } | Refusal::TooFewAckers { .. }).then_some(refusal)
}
