//! Tests the pages of lists, through a follower that forwards them to the leader.

use std::sync::Arc;

use quorate_core::replicated::Change;
use quorate_model::server::ClusterId;
use quorate_proto::v1::{self as pb, recovery_client::RecoveryClient, topology_client::TopologyClient};
use tonic::transport::Channel;

use crate::api_grpc::{
    fake::{Fake, connect},
    metadata_value,
    world::{Log, adopt_numbered},
};

/// Returns a leader with this log, and a channel to its follower.
async fn serve(log: Log) -> (Arc<Fake>, Channel) {
    let leader = Fake::leading(log);
    let follower = Fake::new(2, None, leader.log.clone());
    follower.set_remote_leader(1, leader.serve_nodes().await);
    (leader, connect(follower.serve().await).await)
}

async fn clusters(channel: &Channel, page_size: u32, page_token: &str) -> pb::ListClustersResponse {
    let page_token = page_token.to_owned();
    let request = pb::ListClustersRequest {
        servers: false,
        figures: true,
        whole: true,
        page_size,
        page_token,
        stale: false,
    };
    TopologyClient::new(channel.clone()).list_clusters(request).await.unwrap().into_inner()
}

fn aliases(list: &pb::ListClustersResponse) -> Vec<&str> {
    list.clusters.iter().map(|cluster| cluster.alias.as_str()).collect()
}

#[tokio::test]
async fn a_request_without_a_page_size_gets_all_clusters() {
    let (_, channel) = serve(Log::with_clusters(1..=150)).await;
    let all = clusters(&channel, 0, "").await;
    assert_eq!((all.clusters.len(), all.figures.len(), all.whole.len()), (150, 150, 150));
    assert_eq!((all.total_size, all.next_page_token.as_str()), (150, ""));
}

#[tokio::test]
async fn changes_between_two_pages_neither_skip_nor_repeat_a_cluster() {
    let (leader, channel) = serve(Log::with_clusters(2..=6)).await;
    let first = clusters(&channel, 2, "").await;
    assert_eq!((aliases(&first), first.total_size), (vec!["shop2", "shop3"], 5));
    // The cluster that the token names disappears, and others appear on both sides of it.
    leader.apply(Change::ForgetCluster { cluster: ClusterId("c-3".into()) });
    for number in [1, 7] {
        leader.apply(adopt_numbered(number));
    }
    let second = clusters(&channel, 2, &first.next_page_token).await;
    assert_eq!(aliases(&second), ["shop4", "shop5"]);
    assert_eq!((second.figures[1].cluster.as_str(), second.whole[1].cluster.as_str()), ("c-5", "c-5"));
    let last = clusters(&channel, 2, &second.next_page_token).await;
    assert_eq!((aliases(&last), last.next_page_token.as_str()), (vec!["shop6", "shop7"], ""));
}

#[tokio::test]
async fn the_pages_of_problems_add_up_to_the_whole_list() {
    let (_, channel) = serve(Log::with_clusters(1..=5)).await;
    let mut topology = TopologyClient::new(channel);
    let all = topology.list_problems(pb::ListProblemsRequest::default()).await.unwrap().into_inner();
    let mut request = pb::ListProblemsRequest { page_size: 2, ..Default::default() };
    let mut paged = Vec::new();
    for size in [2, 2, 1] {
        let page = topology.list_problems(request.clone()).await.unwrap().into_inner();
        assert_eq!((page.problems.len(), page.total_size), (size, 5));
        paged.extend(page.problems);
        request.page_token = page.next_page_token;
    }
    assert_eq!((paged, request.page_token.as_str()), (all.problems, ""));
}

#[tokio::test]
async fn recoveries_are_paged_from_the_newest() {
    let mut log = Log::after_failover();
    let (id, recovery) = log.state.recoveries.first_key_value().map(|(id, r)| (*id, r.clone())).unwrap();
    log.state.recoveries.insert(id + 1, quorate_core::replicated::Recovery { id: id + 1, ..recovery });
    let mut client = RecoveryClient::new(serve(log).await.1);
    let mut request = pb::ListRecoveriesRequest { limit: 1, ..Default::default() };
    for expected in [id + 1, id] {
        let page = client.list_recoveries(request.clone()).await.unwrap().into_inner();
        assert_eq!((page.recoveries.len(), page.recoveries[0].id, page.total_size), (1, expected, 2));
        request.page_token = page.next_page_token;
    }
    assert_eq!(request.page_token, "");
}

#[tokio::test]
async fn a_token_of_another_list_or_a_damaged_one_is_refused() {
    let (_, channel) = serve(Log::with_clusters(1..=3)).await;
    for page_token in [clusters(&channel, 1, "").await.next_page_token, "not a token".into(), "AAAA".into()] {
        let request = pb::ListProblemsRequest { page_token, ..Default::default() };
        let error = TopologyClient::new(channel.clone()).list_problems(request).await.unwrap_err();
        assert_eq!(metadata_value(&error, "field"), "page_token");
    }
}

#[tokio::test]
async fn the_node_port_serves_lists_on_a_thread_of_their_own() {
    let (leader, channel) = serve(Log::with_clusters(1..=2)).await;
    clusters(&channel, 0, "").await;
    assert_eq!(leader.problem_thread.lock().unwrap().as_deref(), Some("forwarded"));
}
