//! Readers avoid replicas that are full, frozen, dead or stale.

use std::net::SocketAddr;

use quorate_proto::v1 as pb;

use crate::proxy::{
    Proxy, free_address,
    node::{Node, replica},
    routed_to,
    servers::{Server, connect},
};

/// Starts a proxy that prefers the datacenter `near`, and returns it with the address of its listener.
fn start(node: &Node) -> (Proxy, SocketAddr) {
    let at = free_address();
    (Proxy::start(&[node], &["--listen", &format!("{at}=orders:replicas,max-lag=5s,datacenter=near")]), at)
}

fn near(server: &Server) -> pb::Member {
    pb::Member { datacenter: "near".to_owned(), ..replica(server.at, 0) }
}

fn silent(member: pb::Member) -> pb::Member {
    pb::Member { status: "invalid".to_owned(), live: Some(pb::Live::default()), ..member }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_at_its_connection_limit_is_skipped() {
    let (first, second, node) =
        (Server::start("first").await, Server::start("second").await, Node::start().await);
    let primary = free_address();
    node.set_cluster(10, 1, primary, vec![near(&first), replica(second.at, 0)]);
    let (_proxy, at) = start(&node);
    routed_to(at, "first").await;
    first.change(|state| state.full = true);
    assert_eq!(connect(at).await.read_line().await, "second");
    first.change(|state| state.full = false);
    routed_to(at, "first").await;

    // A server with one connection left for administrators greets a client, and refuses it after the login.
    let mut full = near(&first);
    full.live = full.live.map(|live| pb::Live { connections: Some(30), max_connections: Some(30), ..live });
    node.set_cluster(11, 1, primary, vec![full, replica(second.at, 0)]);
    routed_to(at, "second").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_replica_delays_only_the_first_reader() {
    let (first, second, node) =
        (Server::start("first").await, Server::start("second").await, Node::start().await);
    node.set_cluster(10, 1, free_address(), vec![near(&first), replica(second.at, 0)]);
    let (_proxy, at) = start(&node);
    routed_to(at, "first").await;
    first.freeze();
    let before = first.connections();
    for _ in 0..10 {
        assert_eq!(connect(at).await.read_line().await, "second");
    }
    assert!(first.connections() < before + 10, "every reader tried the frozen replica");
    first.change(|state| state.frozen = false);
    routed_to(at, "first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_below_a_stopped_or_lagging_source_gets_no_readers() {
    let (below, other, node) =
        (Server::start("below").await, Server::start("other").await, Node::start().await);
    let (primary, source) = (free_address(), free_address());
    let below = pb::Member { source: source.to_string(), ..near(&below) };
    let stopped = pb::Member { status: "nonreplicating".to_owned(), ..replica(source, 0) };
    let (_proxy, at) = start(&node);
    for (index, unfit) in [(10, stopped), (20, replica(source, 8))] {
        node.set_cluster(index, 1, primary, vec![replica(source, 0), below.clone(), replica(other.at, 0)]);
        routed_to(at, "below").await;
        node.set_cluster(index + 1, 1, primary, vec![unfit, below.clone(), replica(other.at, 0)]);
        routed_to(at, "other").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_closed_only_if_neither_the_node_nor_the_proxy_reaches_the_replica() {
    let (dead, alive, node) =
        (Server::start("dead").await, Server::start("alive").await, Node::start().await);
    let primary = free_address();
    node.set_cluster(10, 1, primary, vec![near(&dead), near(&alive)]);
    let (_proxy, at) = start(&node);
    let (mut on_dead, mut on_alive) = (routed_to(at, "dead").await, routed_to(at, "alive").await);
    dead.freeze();
    node.set_cluster(11, 1, primary, vec![silent(near(&dead)), silent(near(&alive))]);
    assert_eq!(on_dead.read_line().await, "");
    assert_eq!(on_alive.query("hello").await, "alive heard hello");
}
