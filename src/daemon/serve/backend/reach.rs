//! Finds out every second what this node and the other voters can reach, for readiness.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::{task::coop::consume_budget, time};

use super::NodeBackend;
use crate::observe::observer::reach::{Reach, Reply};
use quorate_core::plan::{proxies::ProxyFault, readiness::Voter};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::node::v1::{ReachRequest, ReachResponse, peer_client::PeerClient};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a voter is new to this node or does not respond, so that its return shows soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);
/// After this long without a leader, the fit nodes evidently cannot be elected, for example because their logs are behind.
const LEADERLESS_MS: u64 = 5_000;
/// The uptime after which a node no longer counts as starting, even if it probes some member not at all.
const STARTING_MAX_MS: u64 = 30_000;

impl NodeBackend {
    /// Keeps this node's own entry current. Never returns.
    pub(crate) async fn track_own_reach(self: Arc<Self>) {
        while !self.has_tried_every_server().await {
            time::sleep(RETRY_INTERVAL).await;
        }
        loop {
            let clusters: Vec<ClusterId> = self.raft.read(|state| state.clusters.keys().cloned().collect());
            let mut unread = BTreeSet::new();
            for cluster in &clusters {
                unread.extend(self.views.unread_servers(cluster));
                consume_budget().await;
            }
            let reply = Reply::Reach(Reach { unread, can_lead: self.raft.can_lead() });
            self.views.reaches().record(self.raft.node_id(), reply, self.context.now_ms());
            time::sleep(INTERVAL).await;
        }
    }

    async fn has_tried_every_server(&self) -> bool {
        let sizes: Vec<(ClusterId, usize)> = self.raft.read(|state| {
            state.clusters.iter().map(|(id, cluster)| (id.clone(), cluster.members.len())).collect()
        });
        for (id, size) in sizes {
            let tried = self.views.with_observations(&id, |all| {
                all.values().filter(|seen| seen.last_attempt.is_some()).count()
            });
            if tried.unwrap_or(0) < size && self.context.now_ms() < STARTING_MAX_MS {
                return false;
            }
            consume_budget().await;
        }
        true
    }

    /// Keeps the other voters' entries current. Never returns.
    pub(crate) async fn track_reach_of_voters(self: Arc<Self>) {
        let mut led_ms = self.context.now_ms();
        loop {
            let others =
                self.raft.membership().voters.into_iter().filter(|node| *node != self.raft.node_id());
            let ask = async |node: u64| {
                let (reply, is_fit) =
                    time::timeout(TIMEOUT, self.ask_for_reach(node)).await.unwrap_or((Reply::None, false));
                let has_replied = reply != Reply::None;
                self.views.reaches().record(node, reply, self.context.now_ms());
                ((node, has_replied), is_fit.then_some(node))
            };
            let (replied, fit): (BTreeMap<u64, bool>, Vec<Option<u64>>) =
                join_all(others.map(ask)).await.into_iter().unzip();
            self.context.proxies.retain_nodes(|node| replied.get(&node) == Some(&true));
            let now_ms = self.context.now_ms();
            // A node that does not stand for election goes on naming a dead leader.
            if self.leader_id.borrow().is_some_and(|leader| replied.get(&leader) != Some(&false)) {
                led_ms = now_ms;
            }
            self.raft.set_alternatives(fit.into_iter().flatten().collect(), now_ms - led_ms >= LEADERLESS_MS);
            let is_complete = !replied.is_empty() && replied.values().all(|has_replied| *has_replied);
            time::sleep(if is_complete { INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Returns a node's reply, and whether it is fit to lead.
    async fn ask_for_reach(&self, node: u64) -> (Reply, bool) {
        let Ok(channel) = self.raft.peer_channel(node) else { return (Reply::None, false) };
        let mut peer = PeerClient::new(channel).max_decoding_message_size(quorate_api::RESPONSE_BYTES_MAX);
        let mut response = peer.reach(ReachRequest {}).await.map(tonic::Response::into_inner);
        let faults = response.iter_mut().flat_map(|response| std::mem::take(&mut response.proxy_faults));
        let faults = faults.map(|it| ProxyFault {
            proxy: it.proxy,
            cluster: it.cluster,
            server: it.server.parse().ok(),
            why: it.why,
        });
        self.context.proxies.set_faults_elsewhere(node, faults.collect());
        match response {
            Ok(ReachResponse { lacks_log: true, .. }) => (Reply::LacksLog, false),
            Ok(ReachResponse { is_starting: true, is_fit_to_lead, .. }) => (Reply::Starting, is_fit_to_lead),
            Ok(ReachResponse { unread_servers, can_lead, is_fit_to_lead, .. }) => {
                let unread = unread_servers.into_iter().map(ServerId).collect();
                (Reply::Reach(Reach { unread, can_lead }), is_fit_to_lead)
            }
            Err(_) => (Reply::None, false),
        }
    }

    /// Returns what each voter can do for a cluster.
    pub(super) fn voters_for(&self, id: &ClusterId) -> BTreeMap<u64, Voter> {
        let own = Voter::Responding { unread: BTreeSet::new(), can_lead: self.raft.can_lead() };
        let now_ms = self.context.now_ms();
        self.raft.read(|state| {
            let voter = |node: u64| match node == self.raft.node_id() {
                // The probes show this node's own view, and are newer than its entry.
                true => Some(own.clone()),
                false => Some(self.views.reaches().voter(node, state.clusters.get(id)?, now_ms)),
            };
            state.voters.keys().filter_map(|node| Some((*node, voter(*node)?))).collect()
        })
    }
}
