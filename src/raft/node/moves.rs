//! Changes of the members' addresses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::background::Openraft;
use super::{Raft, change};
use crate::addresses;
use crate::error::ChangeError;
use crate::peers::Peers;
use crate::types::{NodeInfo, StoredMembership};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which nodes that have found each other elect a leader and record the addresses.
const RECORD_TIMEOUT: Duration = Duration::from_secs(8);

impl Raft {
    /// Changes a member's addresses, with or without a leader. Returns whether they are in the membership. If not, the nodes that
    /// this one can reach use them until a majority can elect a leader.
    pub async fn move_member(&self, id: u64, info: NodeInfo) -> Result<bool, ChangeError> {
        let recorded = self.check_same_node(id, &info)?.node_addr;
        // Two addresses of one process give the same response.
        if let (Ok(old), Ok(new)) =
            tokio::join!(self.identify(id, &recorded), self.identify(id, &info.node_addr))
            && old.info.incarnation == new.info.incarnation
            && old != new
        {
            let what = format!(
                "node {id} still runs at {recorded}, and a copy of it at the new address; stop one of them"
            );
            return Err(ChangeError::Refused { what });
        }
        if self.heard_leader() == Some(self.node_id()) {
            return self.set_addresses(id, info).await.map(|()| true);
        }
        let (peers, members) = (&self.inner.peers, self.stored_membership());
        let offered = [(self.node_id(), self.inner.options.node_addr.clone()), (id, info.node_addr.clone())];
        addresses::look_for(peers, &members, offered.into()).await;
        addresses::share(peers, &members).await;
        let recorded = async {
            let is_recorded =
                || self.membership().nodes.get(&id).is_some_and(|node| node.node_addr == info.node_addr);
            while !is_recorded() || self.heard_leader().is_none() {
                sleep(CHECK_INTERVAL / 10).await;
            }
        };
        Ok(timeout(RECORD_TIMEOUT, recorded).await.is_ok())
    }

    /// Returns the address by which the group knows this node, if the node is configured with another and does not respond there.
    pub async fn outdated_address(&self) -> Option<String> {
        let (id, members) = (self.node_id(), self.stored_membership());
        let own = members.get_node(&id).filter(|own| own.node_addr != self.inner.options.node_addr)?;
        let found = addresses::member_at(&self.inner.peers, id, own, &own.node_addr).await;
        found.is_none().then(|| own.node_addr.clone())
    }

    fn stored_membership(&self) -> Arc<StoredMembership> {
        self.openraft().server_metrics().borrow_watched().membership_config.clone()
    }
}

/// Puts the addresses at which members were found into the membership, whenever this node leads.
pub(crate) async fn record_moves(raft: Openraft, peers: Arc<Peers>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let nodes: BTreeMap<u64, NodeInfo> =
            peers.moves().into_iter().map(|(id, moved)| (id, moved.to)).collect();
        if !nodes.is_empty()
            && raft.is_leader()
            && let Err(error) = change::change(&raft, ChangeMembers::SetNodes(nodes)).await
        {
            tracing::info!(%error, "could not record the nodes' new addresses yet");
        }
    }
}
