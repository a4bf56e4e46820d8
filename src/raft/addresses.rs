//! Finds members whose addresses have changed while the group has no leader that could record that.
//!
//! An operator gives one node the new addresses. The nodes call each other there until they have elected a leader, which puts
//! the addresses into the membership. No node acts without an operator: a copy of a node may be running at another address.

use std::collections::BTreeMap;

use futures::future::join_all;
use tokio::time::timeout;

use super::node::identify;
use super::peers::{Moved, Peers, TrafficClass};
use super::types::{NodeInfo, StoredMembership};
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{MovedNode, ShareAddressesRequest};

/// Returns a member's entry with `address`, if that member responds there with its recorded data directory.
pub async fn member_at(peers: &Peers, id: u64, member: &NodeInfo, address: &str) -> Option<NodeInfo> {
    let found =
        timeout(peers.pace.profile().response_timeout(), identify(peers, id, address)).await.ok()?.ok()?.info;
    (found.incarnation == member.incarnation).then(|| NodeInfo { node_addr: address.to_owned(), ..found })
}

/// Uses each of the offered addresses at which its member responds, unless the member responds at its recorded one.
pub(crate) async fn look_for(peers: &Peers, members: &StoredMembership, offered: BTreeMap<u64, String>) {
    let look = async |id: u64, member: &NodeInfo| {
        let address = offered.get(&id).filter(|address| **address != member.node_addr)?;
        let (old, new) = tokio::join!(
            member_at(peers, id, member, &member.node_addr),
            member_at(peers, id, member, address)
        );
        let to = new.filter(|_| old.is_none())?;
        tracing::info!(
            node = id,
            from = member.node_addr,
            to = to.node_addr,
            "a node was found at a new address"
        );
        peers.record_move(id, Moved { from: member.node_addr.clone(), to });
        Some(())
    };
    let mut looks = Vec::new();
    for (id, member) in members.nodes() {
        looks.push(look(*id, member));
    }
    join_all(looks).await;
}

/// Tells the other members about the moves that this node knows.
pub async fn share(peers: &Peers, members: &StoredMembership) {
    let moves = peers.moves().into_iter();
    let nodes: Vec<MovedNode> =
        moves.map(|(id, moved)| MovedNode { id, address: moved.to.node_addr }).collect();
    let mut calls = Vec::new();
    for (id, member) in members.nodes().filter(|(id, _)| **id != peers.me().node_id) {
        let Ok(channel) = peers.channel(*id, member, TrafficClass::Other) else { continue };
        let request = ShareAddressesRequest { nodes: nodes.clone() };
        let call = async move { RaftClient::new(channel).share_addresses(request).await };
        calls.push(timeout(peers.pace.profile().response_timeout() * 2, call));
    }
    // A member that misses this gets the addresses with the log.
    join_all(calls).await;
}
