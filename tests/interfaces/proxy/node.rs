//! A fake node that serves scripted cluster states and events over the real gRPC API, so that a test controls
//! their order. The chaos scenarios `proxy-follows` and `proxy-without-nodes` test the proxy against real
//! groups.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use futures::{Stream, StreamExt as _, stream};
use quorate_proto::v1 as pb;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{BoxFuture, Service, http},
    server::{Grpc, NamedService},
};
use tonic_prost::ProstCodec;

/// The fake node's state: the current cluster and all events so far.
#[derive(Default)]
struct Script {
    cluster: Mutex<pb::Cluster>,
    partitioned: AtomicBool,
    /// The number of reads that failed because the node had no leader.
    leaderless_reads: watch::Sender<u64>,
    events: watch::Sender<Vec<pb::Event>>,
    /// The open streams of holds.
    hold_streams: watch::Sender<Vec<mpsc::UnboundedSender<pb::Hold>>>,
    /// The tickets that were confirmed.
    confirmed: watch::Sender<Vec<u64>>,
    /// The `authorization` header without which calls are refused.
    login: Mutex<Option<&'static str>>,
}

/// A running fake node. Dropping it stops the node and closes its streams.
pub struct Node {
    script: Arc<Script>,
    /// The address on which the node listens.
    pub at: SocketAddr,
    serving: JoinHandle<()>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Node {
    pub async fn start() -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap()).await
    }

    pub async fn start_at(at: SocketAddr) -> Self {
        let story = Arc::new(Script::default());
        let socket = tokio::net::TcpListener::bind(at).await.unwrap();
        let at = socket.local_addr().unwrap();
        let incoming = stream::unfold(socket, async |socket| {
            let next = socket.accept().await.map(|(stream, _)| stream);
            Some((next, socket))
        });
        let router = tonic::transport::Server::builder()
            .add_service(Topology(story.clone()))
            .add_service(Events(story.clone()));
        let serving = tokio::spawn(async move { router.serve_with_incoming(incoming).await.unwrap() });
        Self { script: story, at, serving }
    }

    /// Sets the cluster state that the node returns from now on.
    pub fn set_cluster(&self, index: u64, epoch: u64, primary: SocketAddr, mut members: Vec<pb::Member>) {
        members.push(pb::Member { role: pb::Role::Primary.into(), ..replica(primary, 0) });
        let (cluster, alias) = ("c-1".to_owned(), "orders".to_owned());
        let (primary, primary_epoch, log_index) = (primary.to_string(), epoch, index);
        let durability = Some(pb::Durability { verification: "not_needed".into(), ..Default::default() });
        *self.script.cluster.lock().unwrap() = pb::Cluster {
            cluster,
            alias,
            primary,
            primary_epoch,
            log_index,
            members,
            durability,
            ..Default::default()
        };
    }

    /// Puts the primary on record as protected by semi-sync.
    pub fn protect(&self) {
        self.script.cluster.lock().unwrap().durability.get_or_insert_default().verification =
            "required".into();
    }

    /// Partitions the node from its group, so that it can only serve stale reads.
    pub fn partition(&self) {
        self.script.partitioned.store(true, Relaxed);
    }

    /// Waits until the proxy's next consistent read fails on this node for lack of a leader.
    pub async fn wait_for_leaderless_read(&self) {
        let mut reads = self.script.leaderless_reads.subscribe();
        reads.borrow_and_update();
        tokio::time::timeout(super::DEADLINE, reads.changed())
            .await
            .expect("the proxy tries a consistent read")
            .unwrap();
    }

    /// Refuses calls that lack this `authorization` header.
    pub fn requires_login(&self, login: &'static str) {
        *self.script.login.lock().unwrap() = Some(login);
    }

    /// Asks the proxy to hold its clients for the switchover at this index, and waits for its confirmation.
    pub async fn request_hold(&self, index: u64, expires_in_ms: u64) {
        let hold = pb::Hold { cluster: "c-1".to_owned(), recovery: index, expires_in_ms, ticket: index };
        let (mut streams, mut confirmed) =
            (self.script.hold_streams.subscribe(), self.script.confirmed.subscribe());
        let confirmation = async {
            // The proxy subscribes a second time when it has learned the id of the cluster.
            while !confirmed.borrow_and_update().contains(&index) {
                for stream in streams.borrow_and_update().iter() {
                    let _ = stream.send(hold.clone());
                }
                tokio::select! {
                    _ = streams.changed() => {}
                    _ = confirmed.changed() => {}
                }
            }
        };
        tokio::time::timeout(super::DEADLINE, confirmation).await.expect("the proxy confirms the hold");
    }

    /// Sends an event to all watchers.
    pub fn emit_event(&self, index: u64, kind: &str, server: Option<SocketAddr>) {
        let server = server.map(|server| server.to_string()).unwrap_or_default();
        let (kind, cluster) = (kind.to_owned(), "c-1".to_owned());
        let event = pb::Event { index, kind, server, cluster, ..Default::default() };
        self.script.events.send_modify(|events| events.push(event));
    }
}

/// Returns a replica with this lag, as the API reports it.
pub fn replica(at: SocketAddr, lag_s: u64) -> pb::Member {
    let live = pb::Live { lag_s: Some(lag_s), fresh: true, ..Default::default() };
    let status = if lag_s > 10 { "lag" } else { "ok" };
    let (role, state) = (pb::Role::Replica.into(), pb::MemberState::Normal.into());
    let (address, status) = (at.to_string(), status.to_owned());
    pb::Member { address, role, state, status, live: Some(live), ..Default::default() }
}

/// Defines a gRPC service by name only, so that the fake need not implement every method of the generated
/// trait.
macro_rules! service {
    ($name:ident, $path:literal) => {
        #[derive(Clone)]
        struct $name(Arc<Script>);

        impl NamedService for $name {
            const NAME: &'static str = $path;
        }

        impl Service<http::Request<Body>> for $name {
            type Response = http::Response<Body>;
            type Error = Infallible;
            type Future = BoxFuture<Self::Response, Infallible>;

            fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
                Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<Body>) -> Self::Future {
                let service = self.clone();
                Box::pin(async move { Ok(respond(service.0, request).await) })
            }
        }
    };
}

service!(Topology, "quorate.v1.Topology");
service!(Events, "quorate.v1.Events");

async fn respond(story: Arc<Script>, request: http::Request<Body>) -> http::Response<Body> {
    let login = *story.login.lock().unwrap();
    if login.is_some_and(|login| request.headers().get("authorization").is_none_or(|sent| sent != login)) {
        return Status::unauthenticated("a login is needed").into_http();
    }
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    match method.as_str() {
        "GetCluster" => Grpc::new(ProstCodec::default()).unary(Topology(story), request).await,
        "WatchEvents" => Grpc::new(ProstCodec::default()).server_streaming(Events(story), request).await,
        "WatchHolds" => Grpc::new(ProstCodec::default()).server_streaming(Holds(story), request).await,
        "ConfirmHold" => Grpc::new(ProstCodec::default()).unary(Confirmations(story), request).await,
        _ => Status::unimplemented(method).into_http(),
    }
}

struct Holds(Arc<Script>);

impl Service<Request<pb::WatchHoldsRequest>> for Holds {
    type Response = Response<stream::BoxStream<'static, Result<pb::Hold, Status>>>;
    type Error = Status;
    type Future = std::future::Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<pb::WatchHoldsRequest>) -> Self::Future {
        let (sender, mut holds) = mpsc::unbounded_channel();
        self.0.hold_streams.send_modify(|streams| streams.push(sender));
        let holds = stream::poll_fn(move |context| holds.poll_recv(context));
        std::future::ready(Ok(Response::new(holds.map(Ok).boxed())))
    }
}

struct Confirmations(Arc<Script>);

impl Service<Request<pb::ConfirmHoldRequest>> for Confirmations {
    type Response = Response<pb::ConfirmHoldResponse>;
    type Error = Status;
    type Future = std::future::Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<pb::ConfirmHoldRequest>) -> Self::Future {
        self.0.confirmed.send_modify(|tickets| tickets.push(request.get_ref().ticket));
        std::future::ready(Ok(Response::new(pb::ConfirmHoldResponse {})))
    }
}

impl Service<Request<pb::GetClusterRequest>> for Topology {
    type Response = Response<pb::Cluster>;
    type Error = Status;
    type Future = std::future::Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<pb::GetClusterRequest>) -> Self::Future {
        let cluster = self.0.cluster.lock().unwrap().clone();
        let pb::GetClusterRequest { cluster: name, stale } = request.get_ref();
        std::future::ready(match [&cluster.alias, &cluster.cluster].contains(&name) {
            true if !stale && self.0.partitioned.load(Relaxed) => {
                self.0.leaderless_reads.send_modify(|times| *times += 1);
                Err(Status::unavailable("no leader"))
            }
            true => Ok(Response::new(cluster)),
            false => Err(Status::not_found("there is no such cluster")),
        })
    }
}

type Batches = std::pin::Pin<Box<dyn Stream<Item = Result<pb::EventBatch, Status>> + Send>>;

impl Service<Request<pb::WatchEventsRequest>> for Events {
    type Response = Response<Batches>;
    type Error = Status;
    type Future = std::future::Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<pb::WatchEventsRequest>) -> Self::Future {
        let mut log = self.0.events.subscribe();
        let from = log.borrow_and_update().len();
        let batches = stream::unfold((log, from), async |(mut log, from)| {
            log.changed().await.ok()?;
            let events = log.borrow_and_update()[from..].to_vec();
            let next = from + events.len();
            Some((Ok(pb::EventBatch { events, next_index: 0 }), (log, next)))
        });
        std::future::ready(Ok(Response::new(batches.boxed())))
    }
}
