//! Clients are held before a switchover's fence, and connected to the candidate before it is published.

use std::net::SocketAddr;

use crate::proxy::{
    Proxy, WAITING, free_address,
    node::Node,
    routed_to,
    servers::{Server, connect},
    wait_for_metric,
};

/// Longer than any test runs.
const NEVER_MS: u64 = 600_000;

/// Starts a proxy for this primary, and returns it with the addresses of its listener and its HTTP port.
fn start(node: &Node, primary: &Server) -> (Proxy, SocketAddr, SocketAddr) {
    node.set_cluster(10, 1, primary.at, vec![]);
    let (at, http) = (free_address(), free_address());
    (Proxy::start(&[node], &["--listen", &format!("{at}=orders"), "--http", &http.to_string()]), at, http)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_reaches_the_old_primary_after_the_hold_is_confirmed() {
    let (old, new, node) = (Server::start("old").await, Server::start("new").await, Node::start().await);
    let (_proxy, at, http) = start(&node, &old);
    let (mut idle, mut busy) = (routed_to(at, "old").await, routed_to(at, "old").await);
    old.freeze();
    busy.send("running").await;
    old.until("the request arrives", |state| state.requests == 1).await;

    node.request_hold(11, NEVER_MS).await;
    old.change(|state| state.frozen = false);
    assert_eq!(idle.query("too late").await, "");
    assert_eq!(busy.read_line().await, "old heard running", "a running statement is answered");
    assert_eq!(busy.query("too late").await, "");
    let mut waiting = connect(at).await;
    wait_for_metric(http, WAITING, "1").await;

    node.emit_event(12, "decided", Some(new.at));
    new.until("the candidate is connected to in advance", |state| state.connections == 1).await;
    wait_for_metric(http, WAITING, "1").await;
    node.set_cluster(13, 2, new.at, vec![]);
    node.emit_event(13, "published", Some(new.at));
    assert_eq!(waiting.read_line().await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_held_until_a_rolled_back_switchover_has_finished() {
    let (old, node) = (Server::start("old").await, Node::start().await);
    let (_proxy, at, http) = start(&node, &old);
    routed_to(at, "old").await;
    node.request_hold(11, NEVER_MS).await;
    node.emit_event(12, "undoing", Some(old.at));
    let mut waiting = connect(at).await;
    wait_for_metric(http, WAITING, "1").await;
    node.emit_event(13, "recovery_ended", None);
    assert_eq!(waiting.read_line().await, "old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_expires_when_the_nodes_are_lost() {
    let (old, node) = (Server::start("old").await, Node::start().await);
    let (_proxy, at, _) = start(&node, &old);
    routed_to(at, "old").await;
    node.request_hold(11, 300).await;
    drop(node);
    assert_eq!(routed_to(at, "old").await.query("hello").await, "old heard hello");
}
