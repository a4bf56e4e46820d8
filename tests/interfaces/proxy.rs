//! Runs `quorate proxy` as a process and tests where it routes connections, when it holds them, and when it
//! closes them.

mod limits;
mod node;
mod replicas;
mod servers;
mod switchovers;

use std::{
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};
use test_support::ports;

use node::{Node, replica};
use rustix::process::{Pid, Signal, kill_process};
use servers::{Client, DEADLINE, Server, connect};
use tokio::net::{TcpStream, UnixStream};

/// A running proxy process, killed on drop.
struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Proxy {
    fn start(nodes: &[&Node], args: &[&str]) -> Self {
        Self(command(nodes, args).spawn().unwrap())
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

fn command(nodes: &[&Node], args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    for node in nodes {
        command.args(["--endpoint", &node.at.to_string()]);
    }
    command.arg("proxy").args(args).stdin(Stdio::null());
    command
}

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports::free_port()))
}

/// Reconnects until the listener at `at` routes to the server named `to`, and returns that connection.
async fn routed_to(at: SocketAddr, to: &str) -> Client<TcpStream> {
    let until = Instant::now() + DEADLINE;
    let mut last = String::new();
    while Instant::now() < until {
        if let Ok(stream) = TcpStream::connect(at).await {
            let mut client = Client::new(stream);
            last = client.read_line().await;
            if last == to {
                return client;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("{at} does not route to {to}; the last greeting was {last:?}");
}

async fn get(at: SocketAddr, path: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = TcpStream::connect(at).await.unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Waits until the metric `name` has this value.
async fn wait_for_metric(http: SocketAddr, name: &str, value: &str) {
    let until = Instant::now() + DEADLINE;
    let is_match = |line: &str| line.starts_with(name) && line.ends_with(&format!(" {value}"));
    let mut metrics = String::new();
    while Instant::now() < until {
        if TcpStream::connect(http).await.is_ok() {
            metrics = get(http, "/metrics").await;
            if metrics.lines().any(is_match) {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("{name} is not {value}: {metrics}");
}

const WAITING: &str = "quorate_proxy_waiting_connections";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_follow_the_primary_and_wait_while_there_is_none() {
    let (old, new, node) = (Server::start("old").await, Server::start("new").await, Node::start().await);
    node.set_cluster(10, 1, old.at, vec![]);
    let (at, http) = (free_address(), free_address());
    let args = ["--listen", &format!("{at}=orders"), "--http", &http.to_string()];
    let _proxy = Proxy::start(&[&node], &args);
    let mut client = routed_to(at, "old").await;
    assert_eq!(client.query("hello").await, "old heard hello");

    node.emit_event(11, "decided", Some(new.at));
    assert_eq!(client.read_line().await, "", "a connection to a primary that is being replaced is closed");
    let mut waiting = connect(at).await;
    wait_for_metric(http, WAITING, "1").await;
    node.set_cluster(12, 2, new.at, vec![]);
    node.emit_event(12, "published", Some(new.at));
    assert_eq!(waiting.read_line().await, "new");
    assert_eq!(waiting.query("hello").await, "new heard hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_without_a_greeting_is_rerouted_from_a_frozen_server() {
    let (old, new, node) = (Server::start("old").await, Server::start("new").await, Node::start().await);
    node.set_cluster(10, 1, old.at, vec![]);
    let (at, http) = (free_address(), free_address());
    let args = ["--listen", &format!("{at}=orders"), "--http", &http.to_string()];
    let _proxy = Proxy::start(&[&node], &args);
    routed_to(at, "old").await;
    old.freeze();
    let mut waiting = connect(at).await;
    wait_for_metric(http, WAITING, "1").await;
    node.set_cluster(12, 2, new.at, vec![]);
    node.emit_event(12, "published", Some(new.at));
    assert_eq!(waiting.read_line().await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_client_that_cannot_be_routed_gets_a_mysql_error() {
    let (gone, node) = (free_address(), Node::start().await);
    node.set_cluster(10, 1, gone, vec![]);
    let (at, http) = (free_address(), free_address());
    let (listen, http_address) = (format!("{at}=orders"), http.to_string());
    let args = ["--listen", &listen, "--http", &http_address, "--hold", "1s", "--held-max", "1"];
    let _proxy = Proxy::start(&[&node], &args);
    wait_for_metric(http, WAITING, "0").await;
    let mut first = connect(at).await;
    wait_for_metric(http, WAITING, "1").await;
    let many = connect(at).await.read_line().await;
    assert!(many.contains("too many connections are waiting for a primary of orders"), "{many}");
    let late = first.read_line().await;
    assert!(late.contains("no primary of orders was available within 1s"), "{late}");
    assert!(late.contains("refused"), "{late}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routing_ignores_a_partitioned_node_and_survives_losing_all_nodes() {
    let (old, new) = (Server::start("old").await, Server::start("new").await);
    let (node, late) = (Node::start().await, Node::start().await);
    node.set_cluster(20, 2, new.at, vec![]);
    late.set_cluster(10, 1, old.at, vec![]);
    late.partition();
    let at = free_address();
    let _proxy = Proxy::start(&[&late, &node], &["--listen", &format!("{at}=orders")]);
    let mut client = routed_to(at, "new").await;
    late.emit_event(11, "discovered", None);
    late.emit_event(12, "published", Some(old.at));
    drop(node);
    late.wait_for_leaderless_read().await;
    routed_to(at, "new").await;
    drop(late);
    routed_to(at, "new").await;
    assert_eq!(client.query("still there").await, "new heard still there");
}

/// A group restored from a backup has a lower log index than the proxy has seen. The proxy accepts it because
/// a leader confirms it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_accepts_a_restored_group() {
    let (old, new, node) = (Server::start("old").await, Server::start("new").await, Node::start().await);
    node.set_cluster(500, 7, old.at, vec![]);
    let at = free_address();
    let _proxy = Proxy::start(&[&node], &["--listen", &format!("{at}=orders")]);
    routed_to(at, "old").await;
    node.set_cluster(20, 8, new.at, vec![]);
    node.emit_event(20, "published", Some(new.at));
    routed_to(at, "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_chosen_by_lag_with_the_primary_as_fallback() {
    let (primary, near, far) =
        (Server::start("primary").await, Server::start("near").await, Server::start("far").await);
    let node = Node::start().await;
    node.set_cluster(10, 1, primary.at, vec![replica(near.at, 2), replica(far.at, 8)]);
    let (at, http) = (free_address(), free_address());
    let listen = format!("{at}=orders:replicas,max-lag=5s,or-primary");
    let _proxy = Proxy::start(&[&node], &["--listen", &listen, "--http", &http.to_string()]);
    let _first = routed_to(at, "near").await;
    let _second = routed_to(at, "near").await;
    assert!(get(http, "/health/ready").await.starts_with("HTTP/1.1 200"));
    let metrics = get(http, "/metrics").await;
    let open =
        format!("quorate_proxy_connections{{listener=\"{at}\",cluster=\"orders\",server=\"{}\"}} 2", near.at);
    assert!(metrics.contains(&open), "{metrics}");
    node.set_cluster(11, 1, primary.at, vec![replica(near.at, 20), replica(far.at, 3)]);
    routed_to(at, "far").await;
    node.set_cluster(12, 1, primary.at, vec![replica(near.at, 20), replica(far.at, 30)]);
    routed_to(at, "primary").await;
}

fn folder() -> PathBuf {
    let folder = tempfile::tempdir().unwrap().keep();
    assert!(folder.is_absolute());
    folder
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_changes_listeners_and_keeps_connections() {
    let (primary, node, folder) = (Server::start("primary").await, Node::start().await, folder());
    node.set_cluster(10, 1, primary.at, vec![]);
    let (kept, closed, opened) = (free_address(), free_address(), free_address());
    let file = folder.join("listeners");
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    write(&format!("# two\n{kept}=orders\n{closed}=orders\n"));
    let proxy = Proxy::start(&[&node], &["--config", file.to_str().unwrap()]);
    let (mut one, mut other) = (routed_to(kept, "primary").await, routed_to(closed, "primary").await);
    // An invalid file changes nothing.
    write("nonsense\n");
    proxy.signal(Signal::HUP);
    assert_eq!(one.query("after nonsense").await, "primary heard after nonsense");
    write(&format!("{kept}=orders\n{opened}=orders\n"));
    proxy.signal(Signal::HUP);
    routed_to(opened, "primary").await;
    routed_to(kept, "primary").await;
    assert!(TcpStream::connect(closed).await.is_err(), "a listener that was removed from the file is closed");
    for client in [&mut one, &mut other] {
        assert_eq!(client.query("after the reload").await, "primary heard after the reload");
    }
    std::fs::remove_dir_all(folder).unwrap();
}

async fn routed_over_unix_socket(path: &Path, to: &str) -> Client<UnixStream> {
    let until = Instant::now() + DEADLINE;
    loop {
        if let Ok(stream) = UnixStream::connect(path).await {
            let mut client = Client::new(stream);
            assert_eq!(client.read_line().await, to);
            return client;
        }
        assert!(Instant::now() < until, "nothing is listening on {}", path.display());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unix_socket_is_recreated_after_a_crash_and_removed_on_exit() {
    let (primary, node, folder) = (Server::start("primary").await, Node::start().await, folder());
    node.set_cluster(10, 1, primary.at, vec![]);
    let path = folder.join("orders.sock");
    let listen = format!("{}=orders,proxy-protocol", path.display());
    for _ in 0..2 {
        let proxy = Proxy::start(&[&node], &["--listen", &listen]);
        let mut client = routed_over_unix_socket(&path, "primary").await;
        assert_eq!(client.read_line().await, "primary heard PROXY UNKNOWN");
        assert_eq!(client.query("hello").await, "primary heard hello");
        drop(proxy);
    }
    let proxy = Proxy::start(&[&node], &["--listen", &listen]);
    routed_over_unix_socket(&path, "primary").await;
    proxy.signal(Signal::TERM);
    let until = Instant::now() + DEADLINE;
    while path.exists() {
        assert!(Instant::now() < until, "the socket file was not removed");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    std::fs::remove_dir_all(folder).unwrap();
}

/// Passes a socket as systemd does: as file descriptor 3, with `LISTEN_PID` naming the process that it is
/// for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn socket_activation_serves_clients_that_connected_before_the_start() {
    let (primary, node) = (Server::start("primary").await, Node::start().await);
    node.set_cluster(10, 1, primary.at, vec![]);
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = socket.local_addr().unwrap();
    let mut early = connect(at).await;
    let program = command(&[&node], &["--listen", "systemd:orders=orders"]);
    let mut shell = Command::new("sh");
    shell.args(["-c", "LISTEN_PID=$$ exec \"$0\" \"$@\" 3<&0 0</dev/null"]);
    shell.arg(program.get_program()).args(program.get_args());
    shell.envs([("LISTEN_FDS", "1"), ("LISTEN_FDNAMES", "orders")]).stdin(OwnedFd::from(socket));
    let _proxy = Proxy(shell.spawn().unwrap());
    assert_eq!(early.read_line().await, "primary");
    // The kernel lists timer 2 for a connection with keepalive, once its data is acknowledged.
    let has_keepalive = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[1].ends_with(&format!(":{:04X}", at.port())) && fields[5].starts_with("02:")
    };
    let until = Instant::now() + DEADLINE;
    while !std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(has_keepalive) {
        assert!(Instant::now() < until, "a client that connected before the proxy started has no keepalive");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_without_an_account_serves_no_protected_primary() {
    let (primary, node) = (Server::start("primary").await, Node::start().await);
    node.set_cluster(10, 1, primary.at, vec![]);
    let (at, unverified, http) = (free_address(), free_address(), free_address());
    let (listen, http_address) = (format!("{at}=orders"), http.to_string());
    let _proxy = Proxy::start(&[&node], &["--listen", &listen, "--http", &http_address, "--hold", "1s"]);
    let mut client = routed_to(at, "primary").await;
    node.protect();
    node.emit_event(11, "durability", None);
    wait_for_metric(http, "quorate_proxy_verifying", "1").await;
    assert_eq!(client.query("commit").await, "", "an answer was passed on without a reading");
    let refusal = connect(at).await.read_line().await;
    assert!(refusal.contains("cannot verify commits: the proxy has no database account"), "{refusal}");
    assert!(get(http, "/health/ready").await.starts_with("HTTP/1.1 503"));

    let mut second = command(&[&node], &["--listen", &format!("{unverified}=orders")]);
    let run = tokio::task::spawn_blocking(move || second.output()).await.unwrap().unwrap();
    let stderr = String::from_utf8_lossy(&run.stderr);
    assert!(
        !run.status.success() && stderr.contains("--password-file") && stderr.contains("verify=off"),
        "{stderr}"
    );
    let _second = Proxy::start(&[&node], &["--listen", &format!("{unverified}=orders,verify=off")]);
    assert_eq!(routed_to(unverified, "primary").await.query("commit").await, "primary heard commit");
}

#[test]
fn invalid_arguments_are_rejected_at_startup() {
    for (args, expected) in [
        (&["--listen", "nonsense"][..], "invalid listener `nonsense`: `=` is missing"),
        (&[], "no listeners are configured"),
        (&["--config", "/nonexistent"], "cannot read /nonexistent"),
        (&["--listen", "127.0.0.1:1=orders", "--password-file", "/nonexistent"], "cannot read /nonexistent"),
        (&["--listen", "systemd:x=orders"], "systemd passed no socket"),
        (&["--listen", "127.0.0.1:1=orders", "--hold", "10"], "has no unit"),
        (&["--listen", "127.0.0.1:1=orders", "--hold", "10ms"], "at least 1s"),
    ] {
        let run = command(&[], args).output().unwrap();
        let stderr = String::from_utf8_lossy(&run.stderr).into_owned();
        assert!(!run.status.success() && stderr.contains(expected), "{args:?}: {stderr}");
    }
}
