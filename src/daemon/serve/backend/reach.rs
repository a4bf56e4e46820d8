//! Finds out every second what this node and the other voters can reach, for readiness.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::{task::coop::consume_budget, time};

use super::NodeBackend;
use crate::{
    core::plan::readiness::Voter,
    daemon::observe::observer::reach::{Reach, Reply},
    model::server::{ClusterId, ServerId},
    proto::node::v1::{ReachRequest, ReachResponse, peer_client::PeerClient},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while a voter is new to this node or does not respond, so that its return shows soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);

impl NodeBackend {
    /// Keeps this node's own entry current. Never returns.
    pub(crate) async fn track_own_reach(self: Arc<Self>) {
        loop {
            let clusters: Vec<ClusterId> = self.raft.read(|state| state.clusters.keys().cloned().collect());
            let mut unread = BTreeSet::new();
            for cluster in &clusters {
                unread.extend(self.views.unread_servers(cluster));
                consume_budget().await;
            }
            let reply = Reply::Reach(Reach { unread, can_lead: self.raft.can_lead() });
            self.views.reaches().record(self.raft.node_id(), reply, self.tools.now_ms());
            time::sleep(INTERVAL).await;
        }
    }

    /// Keeps the other voters' entries current. Never returns.
    pub(crate) async fn track_reach_of_voters(self: Arc<Self>) {
        loop {
            let others =
                self.raft.membership().voters.into_iter().filter(|node| *node != self.raft.node_id());
            let ask = async |node: u64| {
                let reply = time::timeout(TIMEOUT, self.ask_for_reach(node)).await.unwrap_or(Reply::None);
                let has_replied = reply != Reply::None;
                self.views.reaches().record(node, reply, self.tools.now_ms());
                has_replied
            };
            let replied = join_all(others.map(ask)).await;
            let is_complete = !replied.is_empty() && !replied.contains(&false);
            time::sleep(if is_complete { INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    async fn ask_for_reach(&self, node: u64) -> Reply {
        let Ok(channel) = self.raft.peer_channel(node) else { return Reply::None };
        let mut peer = PeerClient::new(channel).max_decoding_message_size(crate::api::RESPONSE_BYTES_MAX);
        match peer.reach(ReachRequest {}).await.map(tonic::Response::into_inner) {
            Ok(ReachResponse { unread_servers, can_lead }) => {
                Reply::Reach(Reach { unread: unread_servers.into_iter().map(ServerId).collect(), can_lead })
            }
            Err(status) if status.code() == tonic::Code::Unimplemented => Reply::Unsupported,
            Err(_) => Reply::None,
        }
    }

    /// Returns what each voter can do for a cluster.
    pub(super) fn voters_for(&self, id: &ClusterId) -> BTreeMap<u64, Voter> {
        let own = Voter::Responding { unread: BTreeSet::new(), can_lead: self.raft.can_lead() };
        let now_ms = self.tools.now_ms();
        self.raft.read(|state| {
            let voter = |node: u64| match node == self.raft.node_id() {
                // The probes show this node's own view, and are newer than its entry.
                true => Some(own.clone()),
                false => self.views.reaches().voter(node, state.clusters.get(id)?, now_ms),
            };
            state.voters.keys().filter_map(|node| Some((*node, voter(*node)?))).collect()
        })
    }
}
