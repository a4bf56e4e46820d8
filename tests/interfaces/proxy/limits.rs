//! The proxy stays within its own limits and those of the servers, and logs in to the nodes.

use std::{process::Command, time::Duration};

use futures::future::join_all;
use rustix::process::Signal;

use crate::proxy::{
    Proxy, command, free_address,
    node::Node,
    routed_to,
    servers::{DEADLINE, Server, connect},
};

/// Starts a proxy that may open 64 files.
fn with_few_files(node: &Node, listen: &str, more: &[&str]) -> Proxy {
    let program = command(&[node], &[&["--listen", listen, "--threads", "2"], more].concat());
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "ulimit -n 64 && exec \"$0\" \"$@\""])
        .arg(program.get_program())
        .args(program.get_args());
    Proxy(shell.spawn().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_clients_than_files_are_served_in_turn() {
    let (primary, node, at) = (Server::start("primary").await, Node::start().await, free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    let proxy = with_few_files(&node, &format!("{at}=orders"), &["--hold", "10s"]);
    routed_to(at, "primary").await;
    proxy.signal(Signal::STOP);
    let clients = join_all((0..100).map(|_| connect(at))).await;
    proxy.signal(Signal::CONT);
    let greetings = join_all(clients.into_iter().map(async |mut client| client.read_line().await)).await;
    assert_eq!(greetings, ["primary"; 100]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_for_which_no_file_becomes_free_gets_an_error() {
    let (primary, node, at) = (Server::start("primary").await, Node::start().await, free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    let _proxy = with_few_files(&node, &format!("{at}=orders"), &["--hold", "1s"]);
    let mut open = vec![routed_to(at, "primary").await];
    while open.len() < 32 {
        let mut client = connect(at).await;
        if client.read_line().await.contains("limit of open files") {
            return;
        }
        open.push(client);
    }
    panic!("no client was told about the limit");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_checks_leave_no_handshake_unfinished() {
    let (primary, node, at) = (Server::start("primary").await, Node::start().await, free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    let _proxy = Proxy::start(&[&node], &["--listen", &format!("{at}=orders")]);
    drop(routed_to(at, "primary").await);
    primary.until("a login for the check that read the greeting", |state| state.logins == 1).await;

    primary.freeze();
    let check = connect(at).await;
    primary.until("the second connection", |state| state.connections == 2).await;
    drop(check);
    primary.change(|state| state.frozen = false);
    primary.until("a login for the check that left before the greeting", |state| state.logins == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_login_file_is_sent_with_every_call() {
    let (primary, node, at) = (Server::start("primary").await, Node::start().await, free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    node.requires_login("Basic YW5uYTpwdw==");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "anna:pw\n").unwrap();
    let words = ["--listen", &format!("{at}=orders"), "--login-file", file.path().to_str().unwrap()];
    let _proxy = Proxy::start(&[&node], &words);
    routed_to(at, "primary").await;
    node.request_hold(11, 1_000).await;
}

/// Returns whether a connection from or to this port has a keep-alive timer that expires within a minute.
fn has_short_keepalive(column: usize, port: u16) -> bool {
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let hundredths = fields[5].strip_prefix("02:").and_then(|left| u64::from_str_radix(left, 16).ok());
        fields[column].ends_with(&format!(":{port:04X}")) && hundredths.is_some_and(|left| left <= 6_000)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_of_a_connection_have_keepalive_times() {
    const LOCAL: usize = 1;
    const REMOTE: usize = 2;
    let (primary, node, at) = (Server::start("primary").await, Node::start().await, free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    let _proxy = Proxy::start(&[&node], &["--listen", &format!("{at}=orders")]);
    let _client = routed_to(at, "primary").await;
    let both = async {
        while !has_short_keepalive(LOCAL, at.port()) || !has_short_keepalive(REMOTE, primary.at.port()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, both).await.expect("keep-alive timers of at most a minute");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_to_the_http_port_take_no_files_from_clients() {
    let (primary, node) = (Server::start("primary").await, Node::start().await);
    let (at, http) = (free_address(), free_address());
    node.set_cluster(10, 1, primary.at, vec![]);
    let _proxy =
        with_few_files(&node, &format!("{at}=orders"), &["--hold", "1s", "--http", &http.to_string()]);
    routed_to(at, "primary").await;
    let _idle = join_all((0..100).map(|_| connect(http))).await;
    let mut clients = join_all((0..5).map(|_| connect(at))).await;
    for client in &mut clients {
        assert_eq!(client.read_line().await, "primary");
    }
}
