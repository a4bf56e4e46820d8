//! What is wrong with a cluster: as this node sees it, and as the other nodes say that they see it.

use std::{collections::BTreeMap, time::Duration};

use futures::future::{BoxFuture, FutureExt as _};

use super::NodeBackend;
use crate::{
    api::backend::ProblemView,
    core::{
        analysis::{
            Repair, ailing, members,
            observation::AttemptEnd,
            problem::{Problem, View},
        },
        plan::{preview, revoked},
        refusal::Refusal,
        replicated::{Kind, State},
        structure::Cluster,
    },
    model::{
        facts::ServerFacts,
        policy::{Ackers, Policy},
        server::ClusterId,
    },
    proto::v1::{self as pb, topology_client::TopologyClient},
    raft::PeerChannel,
    server::{
        leader::start,
        observer::{SETTLED_MS, Seen},
    },
};

/// Bound of asking the other nodes what they see.
const OTHERS: Duration = Duration::from_millis(300);
/// Who was silent for so long is not asked.
const SILENT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// What this node sees. Servers were looked at a moment ago; what that means is judged now, for whoever asks.
    pub(super) fn problems_here(&self, id: &ClusterId) -> Vec<ProblemView> {
        let shown = self.views.of(id).unwrap_or_default();
        let me = self.raft.node_id();
        self.raft.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let nobody = nobody(state, cluster, &shown.seen);
            let view = View {
                cluster,
                observations: &shown.seen.observations,
                policy: state.policy_of(id),
                downtimes: &state.downtimes,
                orders: &state.orders,
                now_ms: shown.seen.now_ms,
                urgent_round_done_ms: None,
                recoveries_running: cluster.slot.is_some() || shown.seen.settles,
                moving: &shown.seen.moving,
            };
            let of_members = members::problems(&view, nobody.as_ref());
            shown
                .problems
                .iter()
                .chain(&of_members)
                .map(|problem| seen_by(me, state.policy_of(id), problem))
                .collect()
        })
    }

    /// What each other node sees, of one cluster or of all; who does not say so in time is left out.
    pub(super) async fn problems_there(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        self.ask_the_others(|mut client| {
            let request = pb::ListProblemsRequest { cluster: cluster.to_owned(), stale: true };
            async move { Some(client.list_problems(request).await.ok()?.into_inner().problems) }.boxed()
        })
        .await
    }

    /// The members of a cluster as each other node sees them; who does not say so in time is left out.
    pub(super) async fn members_there(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        self.ask_the_others(|mut client| {
            let request = pb::GetClusterRequest { cluster: cluster.0.clone(), stale: true };
            async move { Some(client.get_cluster(request).await.ok()?.into_inner().members) }.boxed()
        })
        .await
    }

    async fn ask_the_others<T>(
        &self,
        question: impl Fn(TopologyClient<PeerChannel>) -> BoxFuture<'static, Option<T>> + Sync,
    ) -> BTreeMap<u64, T> {
        let raft = &self.raft;
        let status = raft.status();
        let silent = |node: &u64| {
            status.peers.get(node).and_then(|peer| peer.answered).is_some_and(|age| age > SILENT)
        };
        let others = status.membership.nodes.keys().filter(|node| **node != raft.node_id() && !silent(node));
        let ask = async |node: u64| {
            let client = TopologyClient::new(raft.peer_channel(node).ok()?);
            let client = client.max_decoding_message_size(crate::api::ANSWER_BYTES_MAX);
            Some((node, tokio::time::timeout(OTHERS, question(client)).await.ok()??))
        };
        futures::future::join_all(others.copied().map(ask)).await.into_iter().flatten().collect()
    }
}

fn seen_by(node: u64, policy: &Policy, problem: &Problem) -> ProblemView {
    ProblemView {
        code: problem.code,
        orchestrator: problem.orchestrator,
        class: problem.class,
        severity: problem.severity,
        repair: match problem.repair {
            Repair::ReplacePrimary => "replace_primary",
            Repair::MoveReplicas => "move_replicas",
            Repair::AdjustAckers if policy.semi_sync_ackers != Ackers::AsTheyAre => "adjust_ackers",
            Repair::OpenPrimary if ailing::opens(policy) => "open_primary",
            Repair::RestoreDesiredState => "restore_desired_state",
            Repair::AdjustAckers | Repair::OpenPrimary | Repair::StandingOrder | Repair::Nothing => "nothing",
        },
        server: Some(problem.subject.clone()),
        text: problem.text.clone(),
        nodes: vec![node],
    }
}

/// Why nobody could be promoted if the primary died now. That some transactions would be lost is another matter, and on a busy
/// primary always so.
fn nobody(state: &State, cluster: &Cluster, seen: &Seen) -> Option<Refusal> {
    let primary = cluster.primary.as_ref()?;
    if seen.now_ms.saturating_sub(seen.shape_since_ms) < SETTLED_MS || seen.observations.is_empty() {
        return None;
    }
    let mut sets = seen.sets.clone();
    for (server, observation) in seen.observations.iter().filter(|(server, _)| *server != primary) {
        let answers = matches!(observation.last_attempt, None | Some((_, AttemptEnd::Answered)));
        if let (true, Some(facts)) = (answers, &observation.facts) {
            sets.facts.insert(server.clone(), ServerFacts::clone(facts));
        }
    }
    let wish = preview::Previewed {
        kind: Kind::Failover,
        to: None,
        waived: vec![],
        kill_writers: false,
        revoked: revoked::of(cluster, |server| !sets.facts.contains_key(server)),
        semi_sync: start::semi_sync(cluster),
    };
    let refusal = preview::decide(state, cluster, &wish, &sets).err()?;
    matches!(refusal, Refusal::NoSafeCandidate { .. } | Refusal::TooFewAckers { .. }).then_some(refusal)
}
