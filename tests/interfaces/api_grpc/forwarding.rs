//! Tests that a follower forwards calls to the leader, and that a call is forwarded at most once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use quorate_api::backend::Failure;
use quorate_proto::v1::{
    self as pb, nodes_client::NodesClient, operations_client::OperationsClient,
    recovery_client::RecoveryClient, topology_client::TopologyClient,
};

use crate::api_grpc::{
    fake::{Fake, connect},
    reason,
    world::Log,
};

/// Returns a leader (node 1) and a follower (node 2) that share one log, and the follower's client address.
async fn pair() -> (Arc<Fake>, Arc<Fake>, std::net::SocketAddr) {
    let leader = Fake::leading(Log::with_orders());
    let follower = Fake::new(2, None, leader.log.clone());
    follower.set_remote_leader(1, leader.serve_nodes().await);
    let address = follower.serve().await;
    (leader, follower, address)
}

fn enable() -> pb::SetRecoveriesRequest {
    pb::SetRecoveriesRequest { enabled: true, ..Default::default() }
}

#[tokio::test]
async fn a_follower_forwards_a_change_with_its_id_and_author() {
    let (leader, follower, address) = pair().await;
    let mut operations = OperationsClient::new(connect(address).await);
    operations.set_recoveries(enable()).await.unwrap();
    assert!(follower.submitted.lock().unwrap().is_empty());
    let (name, by, request_id) = leader.submitted.lock().unwrap()[0].clone();
    assert_eq!(name, "set_recoveries");
    assert!(by.starts_with("client at 127.0.0.1:"), "the author must be the client, not the follower: {by}");
    assert!(request_id.is_some());
}

#[tokio::test]
async fn errors_of_the_leader_arrive_unchanged() {
    let (_leader, _follower, address) = pair().await;
    let mut topology = TopologyClient::new(connect(address).await);
    let request = pb::GetClusterRequest { cluster: "nosuch".into(), ..Default::default() };
    assert_eq!(reason(&topology.get_cluster(request).await.unwrap_err()), "NOT_FOUND");
}

/// The node does not know that it was removed. The leader rejects it with an error that has no reason.
#[tokio::test]
async fn a_removed_node_reports_that_it_is_not_a_member() {
    let leader = Fake::leading(Log::with_orders());
    let follower = Fake::new(2, None, leader.log.clone());
    follower.set_remote_leader(1, leader.serve_nodes_rejecting_all().await);
    let mut topology = TopologyClient::new(connect(follower.serve().await).await);
    let error = topology.list_clusters(pb::ListClustersRequest::default()).await.unwrap_err();
    assert_eq!(reason(&error), "NOT_A_MEMBER", "{error}");
    assert!(
        error.message().contains("node 2 was removed from the group; connect to another node"),
        "{error}"
    );
}

#[tokio::test]
async fn only_the_leader_knows_how_old_a_verdict_is_and_a_follower_asks_it() {
    let (_leader, _follower, address) = pair().await;
    let mut recovery = RecoveryClient::new(connect(address).await);
    let mut explain = async |stale| {
        let request = pb::ExplainRequest { cluster: "orders".into(), stale };
        let response = recovery.explain(request).await.unwrap().into_inner();
        response.witnesses.into_iter().map(|w| (w.age_ms, w.not_counted)).collect::<Vec<_>>()
    };
    assert_eq!(explain(false).await[0], (Some(40), String::new()));
    assert_eq!(explain(true).await[0], (None, "only the leader knows the verdict's age".into()));
}

#[tokio::test]
async fn a_stale_read_is_served_locally() {
    let (leader, follower, address) = pair().await;
    leader.leader.send_replace(None);
    follower.leader.send_replace(None);
    *follower.leader_channel.lock().unwrap() = None;
    let mut topology = TopologyClient::new(connect(address).await);
    let request = pb::GetClusterRequest { cluster: "orders".into(), stale: true };
    assert_eq!(topology.get_cluster(request).await.unwrap().into_inner().cluster, "c1");
}

#[tokio::test]
async fn a_forwarded_call_is_not_forwarded_again() {
    let (leader, follower, address) = pair().await;
    // Each node takes the other for the leader.
    let nodes = follower.serve_nodes().await;
    leader.set_remote_leader(2, nodes);
    let mut operations = OperationsClient::new(connect(address).await);
    let error = operations.set_recoveries(enable()).await.unwrap_err();
    assert_eq!(reason(&error), "NO_LEADER", "{error}");
    let mut operations = OperationsClient::new(connect(nodes).await);
    let error = operations.set_recoveries(enable()).await.unwrap_err();
    assert_eq!(reason(&error), "NOT_LEADER");
    assert!(leader.submitted.lock().unwrap().is_empty() && follower.submitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_call_waits_for_an_election() {
    let (leader, follower, address) = pair().await;
    follower.leader.send_replace(None);
    let way = follower.leader_channel.lock().unwrap().take();
    let later = follower.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        *later.leader_channel.lock().unwrap() = way;
        later.leader.send_replace(Some(1));
    });
    let mut operations = OperationsClient::new(connect(address).await);
    operations.set_recoveries(enable()).await.unwrap();
    assert_eq!(leader.submitted.lock().unwrap().len(), 1);
}

/// The leader steps down between its barrier and its proposal. Nothing was proposed, so the call is retried.
#[tokio::test]
async fn a_call_is_retried_if_the_leader_steps_down() {
    let (leader, _follower, address) = pair().await;
    leader.fail_next(Failure::NotLeader { leader: None });
    let mut operations = OperationsClient::new(connect(address).await);
    operations.set_recoveries(enable()).await.unwrap();
    assert_eq!(*leader.calls.lock().unwrap(), 2);
}

/// The frozen leader accepts the connection and never responds. The call goes to the next leader once there
/// is one.
#[tokio::test]
async fn a_call_to_a_frozen_leader_moves_to_the_next_leader() {
    let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let next = Fake::new(3, Some(3), Fake::leading(Log::with_orders()).log.clone());
    let next_at = next.serve().await;
    let follower = Fake::new(2, None, next.log.clone());
    follower.set_remote_leader(1, frozen.local_addr().unwrap());
    let later = follower.clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        later.set_remote_leader(3, next_at);
    });
    let mut operations = OperationsClient::new(connect(follower.serve().await).await);
    operations.set_recoveries(enable()).await.unwrap();
    assert_eq!(next.submitted.lock().unwrap().len(), 1);
}

/// A write without a request id is not retried after a broken connection.
#[tokio::test]
async fn a_change_of_the_group_is_not_delivered_twice() {
    // The listener keeps its port until the end, because another test could be given a released port.
    let dead = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nowhere = dead.local_addr().unwrap();
    let accepts = Arc::new(AtomicU32::new(0));
    let counted = accepts.clone();
    tokio::spawn(async move {
        while let Ok((_socket, _)) = dead.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
        }
    });
    let follower = Fake::new(2, None, Fake::leading(Log::with_orders()).log.clone());
    follower.set_remote_leader(1, nowhere);
    let mut nodes = NodesClient::new(connect(follower.serve().await).await);
    let error = nodes.remove(pb::RemoveNodeRequest { id: 3, by: String::new() }).await.unwrap_err();
    assert_eq!(reason(&error), "FATE_UNKNOWN", "{error}");
    let change = accepts.swap(0, Ordering::SeqCst);
    assert!(change <= 2, "one attempt opened {change} connections");
    // A write with a request id is retried until the wait for a leader times out.
    let mut operations = OperationsClient::new(connect(follower.serve().await).await);
    let error = operations.set_recoveries(enable()).await.unwrap_err();
    assert_eq!(reason(&error), "NO_LEADER", "{error}");
    assert!(accepts.load(Ordering::SeqCst) > 1);
}
