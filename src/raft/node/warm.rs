//! Keeps this node's connections to the voters open. Followers do not otherwise call each other, so an election and the
//! new leader's first commit would have to wait for TCP and TLS handshakes.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::background::Openraft;
use crate::peers::{Peers, TrafficClass};
use crate::types::{NodeInfo, StoredMembership};
use quorate_proto::raft::v1::IdentifyRequest;
use quorate_proto::raft::v1::raft_client::RaftClient;

/// Interval between calls on a working connection. A call reopens the connection if the peer has restarted.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between attempts to reach a peer that is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the connections of each membership open, until Raft stops.
pub(crate) async fn keep_connections_open(raft: Openraft, peers: Arc<Peers>) {
    let mut metrics = raft.server_metrics();
    loop {
        let members = metrics.borrow_and_update().membership_config.clone();
        let membership_changed = async {
            while metrics.changed().await.is_ok() {
                if metrics.borrow_watched().membership_config.log_id() != members.log_id() {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            running = membership_changed => if !running { return },
            () = call_voters(&peers, &members) => {}
        }
    }
}

/// Calls every other voter on each connection that an election needs. Never returns.
async fn call_voters(peers: &Peers, members: &StoredMembership) {
    let mut calls = Vec::new();
    for id in members.voter_ids().filter(|id| *id != peers.me().node_id) {
        for class in [TrafficClass::Log, TrafficClass::Heartbeat, TrafficClass::Other] {
            calls.extend(members.get_node(&id).map(|node| keep_calling(peers, id, node, class)));
        }
    }
    join_all(calls).await;
    pending().await
}

async fn keep_calling(peers: &Peers, id: u64, node: &NodeInfo, class: TrafficClass) {
    while let Ok(channel) = peers.channel(id, node, class) {
        let request = IdentifyRequest { group: peers.me().group.clone() };
        let responded =
            matches!(timeout(CHECK_INTERVAL, RaftClient::new(channel).identify(request)).await, Ok(Ok(_)));
        sleep(if responded { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}
