//! Runs a Raft group in this process. Each node has its own directory and port, and the links between nodes
//! can be cut.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quorate_core::replicated::{Change, Command};
use quorate_raft::{Committed, NodeInfo, Options, Profile, ProposeError, Raft};
use quorate_wire::TlsIncoming;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::links::{LinkedService, Links};

/// Timeout for every wait.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Returns a command that only advances the log time.
pub fn command(at_ms: u64) -> Command {
    let by = "test".to_owned();
    Command { at_ms, wall_ms: 0, node: 1, term: 0, by, request_id: None, change: Change::Tick }
}

/// Waits for something that only takes longer on an overloaded machine. `scripts/test` may retry a failure.
pub async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, fact: impl FnMut() -> F) -> T {
    require_eventually(&format!("DEADLINE MISSED: {what}"), fact).await
}

/// Waits for something whose absence is a safety failure, such as a lost log entry. A failure is never retried.
pub async fn require_eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut fact: impl FnMut() -> F,
) -> T {
    let begun = std::time::Instant::now();
    loop {
        if let Some(value) = fact().await {
            return value;
        }
        assert!(begun.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// One running node.
pub struct Node {
    pub raft: Raft,
    server: JoinHandle<()>,
    stop: Option<oneshot::Sender<()>>,
    /// Closes the listener when it is dropped. Established connections stay open.
    listening: Option<oneshot::Sender<()>>,
}

impl Node {
    pub async fn stop(mut self) {
        self.raft.shutdown().await;
        drop(self.stop.take());
        self.server.abort();
    }
}

/// A group whose nodes can be stopped, started and cut off.
pub struct Group {
    pub folder: TempDir,
    pub links: Links,
    pub nodes: BTreeMap<u64, Node>,
    /// The IP address for nodes that have not been started before.
    pub host: IpAddr,
    addresses: BTreeMap<u64, SocketAddr>,
    tune: Box<dyn Fn(&mut Options) + Send + Sync>,
}

impl Group {
    /// Starts nodes 1 to `size` without initialising a group. `tune` adjusts each node's options.
    pub async fn open(size: u64, tune: impl Fn(&mut Options) + Send + Sync + 'static) -> Group {
        let folder = tempfile::tempdir().expect("tempdir");
        let mut group = Group {
            folder,
            links: Links::default(),
            nodes: BTreeMap::new(),
            host: Ipv4Addr::LOCALHOST.into(),
            addresses: BTreeMap::new(),
            tune: Box::new(tune),
        };
        for id in 1..=size {
            group.start(id).await;
        }
        group
    }

    /// Like [`Group::open`], but also initialises the group with all nodes as voters and waits for a leader.
    pub async fn running(size: u64, tune: impl Fn(&mut Options) + Send + Sync + 'static) -> Group {
        let group = Group::open(size, tune).await;
        group.nodes[&1].raft.init(group.members()).await.expect("init");
        group.leader().await;
        group
    }

    /// Starts a group with the profile `wan`, whose long timeouts do not expire under load. Moves the clock past
    /// the wait that precedes `init`, which needs a single-threaded runtime.
    pub async fn running_wan(size: u64, prepare: impl FnOnce(&Links)) -> Group {
        let group = Group::open(size, |options| options.profile = Profile::Wan).await;
        prepare(&group.links);
        tokio::time::pause();
        tokio::time::advance(Profile::Wan.response_timeout()).await;
        tokio::time::resume();
        group.nodes[&1].raft.init(group.members()).await.expect("init");
        group.leader().await;
        group
    }

    pub fn options(&self, id: u64) -> Options {
        let mut options = Options::new(id, "test", self.folder.path().join(format!("node{id}")));
        options.free_bytes_min = 0;
        if let Some(address) = self.addresses.get(&id) {
            options.node_addr = address.to_string();
            options.client_addr = format!("client{id}:1");
        }
        (self.tune)(&mut options);
        options
    }

    /// Starts node `id` on its directory, at the address it had before.
    pub async fn start(&mut self, id: u64) -> &Raft {
        let any = SocketAddr::from((self.host, 0));
        let wanted = self.addresses.get(&id).copied().unwrap_or(any);
        let listener =
            eventually("the port is free again", || async { TcpListener::bind(wanted).await.ok() }).await;
        self.addresses.insert(id, listener.local_addr().expect("address"));
        let raft = Raft::open(self.options(id)).await.expect("open");
        let (stop, stopped) = oneshot::channel::<()>();
        let service = LinkedService { inner: raft.grpc_service(), to: id, links: self.links.clone() };
        let router = Server::builder().add_service(service);
        let (listening, closed) = oneshot::channel::<()>();
        let incoming =
            TcpIncoming::from(listener).with_nodelay(Some(true)).take_until(closed).chain(stream::pending());
        let tls = raft.server_tls();
        let server = tokio::spawn(async move {
            let ended = async move { drop(stopped.await) };
            let served = match tls {
                Some(tls) => {
                    router.serve_with_incoming_shutdown(TlsIncoming::new(incoming, tls), ended).await
                }
                None => router.serve_with_incoming_shutdown(incoming, ended).await,
            };
            served.expect("serve");
        });
        self.nodes.insert(id, Node { raft, server, stop: Some(stop), listening: Some(listening) });
        &self.nodes[&id].raft
    }

    /// Makes node `id` refuse new connections while it keeps the established ones, as a firewall can.
    pub async fn refuse_new_connections(&mut self, id: u64) {
        self.nodes.get_mut(&id).expect("running").listening = None;
        eventually("the port is closed", || async { TcpStream::connect(self.addresses[&id]).await.err() })
            .await;
    }

    /// Makes node `id` listen on a new port when it is next started.
    pub fn forget_address(&mut self, id: u64) {
        self.addresses.remove(&id);
    }

    pub async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).expect("running").stop().await;
    }

    pub fn raft(&self, id: u64) -> &Raft {
        &self.nodes[&id].raft
    }

    pub fn members(&self) -> BTreeMap<u64, NodeInfo> {
        self.nodes.iter().map(|(id, node)| (*id, node.raft.own_info())).collect()
    }

    /// Waits for a leader that can pass a read barrier, which proves that it has a quorum, and returns its
    /// id.
    pub async fn leader(&self) -> u64 {
        eventually("there is a leader", || async {
            for (id, node) in &self.nodes {
                if node.raft.leadership().borrow().is_leader && node.raft.read_barrier().await.is_ok() {
                    return Some(*id);
                }
            }
            None
        })
        .await
    }

    /// Proposes a command to the current leader, and retries until it is committed.
    pub async fn commit(&self, at_ms: u64) -> Committed {
        eventually("a command is committed", || async {
            let leader = self.leader().await;
            match self.raft(leader).propose(command(at_ms)).await {
                Ok(committed) => Some(committed),
                Err(ProposeError::TooLarge { .. } | ProposeError::Encode { .. }) => {
                    panic!("the command is too large or cannot be encoded")
                }
                Err(_) => None,
            }
        })
        .await
    }

    /// Waits until node `id` has applied `index`.
    pub async fn applied(&self, id: u64, index: u64) {
        let mut applied = self.raft(id).applied();
        let reached = tokio::time::timeout(DEADLINE, applied.wait_for(|applied| *applied >= index)).await;
        assert!(matches!(reached, Ok(Ok(_))), "node {id} never applied {index}");
    }

    pub async fn stop_all(&mut self) {
        while let Some((_, node)) = self.nodes.pop_first() {
            node.stop().await;
        }
    }
}
