//! A three-node group for the Byzantine-peer tests: node 1 is a real leader, node 2 is scripted, and node 3
//! is down.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{self, BoxFuture},
    stream::BoxStream,
};
use quorate_core::{
    analysis::{Class, Code, Evidence, Finding, PrimaryEvidence, ReplicaEvidence, Verdict},
    plan::sessions::{Listing, Selection},
    replicated::{Change, Outcome},
    step::{Coordinates, Step, StepEnd},
    structure::{Durability, Member, MemberState, Target},
};
use quorate_daemon::{
    actors::{self, Actors},
    base::ports::{
        Ports, Probe, Servers,
        copier::Copier,
        host::SystemHost,
        peers::{GrpcPeers, encode},
    },
    exchange::peer::service::PeerApi,
};
use quorate_executor::{OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::Examination,
    facts::ServerFacts,
    gtid::GtidSet,
    lag::LagSource,
    server::{ClusterId, Flavor, Identity, ServerId},
};
use quorate_probe::{Priority, ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_proto::node::v1::{
    self as pb, DelegateRequest, HelloRequest, MarksRequest, SubmitRequest, UrgentRequest,
    peer_client::PeerClient,
    peer_server::{Peer, PeerServer},
};
use quorate_raft::{Options, PeerChannel, Raft};
use quorate_session::{BinlogError, ReadError, SessionError};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};
use tonic::{Request, Response, Status, transport::server::TcpIncoming};

/// The time after which any wait fails the test.
pub const DEADLINE: Duration = Duration::from_secs(60);

pub async fn eventually<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let until = tokio::time::Instant::now() + DEADLINE;
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(tokio::time::Instant::now() < until, "DEADLINE MISSED: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Fake servers that return fixed facts when read. Their probes never report anything.
#[derive(Default)]
pub struct FakeServers(pub BTreeMap<Address, ServerFacts>);

struct IdleProbe;

impl Probe for IdleProbe {
    fn urgent(&self, _: Duration) -> oneshot::Receiver<ProbeEvent> {
        oneshot::channel().1
    }
    fn reprobe(&self) {}
    fn inventory_now(&self) {}
    fn set(&self, _: ProbeSettings) {}
    fn discard(&self) {}
    fn inventory_without_inspection(&self) {}
    fn inspect_now(&self) {}
    fn set_priority(&self, _: Priority) {}
    fn log_in_again(&self) {}
    fn hung_up_ago(&self) -> Option<Duration> {
        None
    }
    fn measure(&mut self, _: Option<&LagSource>) {}
}

impl Servers for FakeServers {
    fn watch(&self, _: ProbeTarget, _: ProbeSettings, _: mpsc::Sender<ProbeEvent>) -> Box<dyn Probe> {
        Box::new(IdleProbe)
    }
    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let facts = self.0.get(address).cloned().ok_or(ReadError::Session(SessionError::Refused));
        async move { facts }.boxed()
    }
    fn prepare(&self, _: &Target) {}
    fn forget(&self, _: &ServerId) {}
    fn drop_all(&self) {}
    fn drop_busy(&self) {}
    fn set_nodes(&self, _: Vec<u64>) {}
    fn open(&self, _: &Target, _: Duration) -> BoxFuture<'static, Result<tokio::time::Instant, OpenError>> {
        async { Err(OpenError::Closed) }.boxed()
    }
    fn run(&self, _: Permit, _: Step, _: Duration) -> BoxFuture<'static, StepEnd> {
        async { StepEnd::Refused { why: "no step is expected here".into() } }.boxed()
    }
    fn probe_health(&self) -> ProbeHealth {
        ProbeHealth::default()
    }
    fn read_all_channels(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        self.read(address)
    }
    fn has_credentials(&self, name: &str) -> bool {
        name == quorate_session::keyring::DEFAULT_SET
    }
    fn read_as<'a>(&'a self, _: &'a Address, _: &'a str) -> BoxFuture<'a, Option<Result<(), ReadError>>> {
        unreachable!()
    }
    fn inspect(&self, _: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>> {
        Box::pin(future::ready(Ok(None)))
    }
    fn read_transactions(
        &self,
        _: &Address,
        _: GtidSet,
        _: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>> {
        unreachable!()
    }
    fn examine_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>> {
        unreachable!()
    }
    fn export_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>> {
        unreachable!()
    }
    fn save_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
        _: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>> {
        unreachable!()
    }
    fn query<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>> {
        Box::pin(future::ready(Err(SessionError::Refused)))
    }
    fn list_binlogs<'a>(&'a self, _: &'a Address) -> BoxFuture<'a, Result<Vec<Coordinates>, BinlogError>> {
        Box::pin(future::ready(Err(SessionError::Refused.into())))
    }
    fn set_inherited(&self, _: &Target, _: GtidSet) {}
    fn complete(&self, _: &Address, _: &mut ServerFacts) {}
    fn note_response(&self, _: &ServerId, _: bool) {}
    fn open_for(
        &self,
        step: &Step,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<tokio::time::Instant, OpenError>> {
        self.open(&step.target, deadline)
    }
    fn copier(&self) -> Option<Arc<Copier>> {
        None
    }
    fn only_observed(&self) -> bool {
        false
    }
    fn has_stopped_resolving(&self, _: &Address) -> bool {
        false
    }
    fn end_sessions<'a>(
        &'a self,
        _: (&'a Permit, &'a Target),
        _: (&'a [String], &'a Selection),
        _: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>> {
        Box::pin(future::ready(Ok(None)))
    }
}

pub fn ports(raft: &Raft, fleet: FakeServers) -> Ports {
    Ports {
        log: Arc::new(raft.clone()),
        peers: Arc::new(GrpcPeers::new(raft.clone())),
        servers: Arc::new(fleet),
        host: Arc::new(SystemHost::new(Arc::default(), Arc::default())),
    }
}

/// The running group: node 1 (`one`) is a real leader, node 2 (`two`) is scripted, and node 3 is down.
pub struct Group {
    pub one: Raft,
    pub two: Raft,
    actors: Actors,
    pub byzantine: Arc<ByzantinePeer>,
    _folder: TempDir,
}

pub async fn open(folder: &TempDir, id: u64) -> (Raft, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = Options::new(id, "fuzz", folder.path().join(id.to_string()));
    options.node_addr = listener.local_addr().unwrap().to_string();
    options.free_bytes_min = 0;
    (Raft::open(options).await.unwrap(), listener)
}

impl Group {
    pub async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (one, at_one) = open(&folder, 1).await;
        let (two, at_two) = open(&folder, 2).await;
        let (three, at_three) = open(&folder, 3).await;
        let actors = actors::start(ports(&one, FakeServers::default()));
        let api = PeerApi { raft: one.clone(), peer_handler: actors.peer_handler.clone() };
        let router = tonic::transport::Server::builder()
            .add_service(one.grpc_service())
            .add_service(PeerServer::with_interceptor(api, one.gate()));
        tokio::spawn(router.serve_with_incoming(TcpIncoming::from(at_one)));
        let peer = Arc::new(ByzantinePeer {
            three: three.incarnation().to_owned(),
            two: two.incarnation().to_owned(),
            rounds: AtomicU64::new(0),
            sequence: AtomicU64::new(1),
        });
        let router = tonic::transport::Server::builder()
            .add_service(two.grpc_service())
            .add_service(PeerServer::from_arc(peer.clone()));
        tokio::spawn(router.serve_with_incoming(TcpIncoming::from(at_two)));
        let router = tonic::transport::Server::builder().add_service(three.grpc_service());
        let serving = tokio::spawn(router.serve_with_incoming(TcpIncoming::from(at_three)));
        let members = [&one, &two, &three].map(|raft| (raft.node_id(), raft.own_info()));
        one.init(BTreeMap::from(members)).await.unwrap();
        let leader = eventually("a leader is elected", || one.leadership().borrow().leader).await;
        if leader != 1 {
            let leading = if leader == 2 { &two } else { &three };
            leading.transfer_leader(1).await.unwrap();
        }
        eventually("node 1 leads", || one.leadership().borrow().is_leader.then_some(())).await;
        serving.abort();
        three.shutdown().await;
        let group = Self { one, two, actors, byzantine: peer, _folder: folder };
        group.adopt().await;
        group
    }

    async fn adopt(&self) {
        let member = |n: u32| Member {
            server: server(n),
            identity: identity(n),
            address: Address::new("127.0.0.1", n as u16),
            version: "9.7.4".into(),
            source: (n > 1).then(|| server(1)),
            channel: String::new(),
            channels: u32::from(n > 1),
            datacenter: None,
            state: MemberState::Normal,
        };
        let change = Change::AdoptCluster {
            cluster: ClusterId("c1".into()),
            alias: None,
            flavor: Flavor::MySql,
            primary: Some(server(1)),
            members: vec![member(1), member(2)],
            durability: Durability::Async,
        };
        let (_, outcome) = self.actors.context.group.submit(change, "test", None).await.unwrap();
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    }

    /// Returns a client that calls node 1's peer service as node 2.
    pub fn client(&self) -> PeerClient<PeerChannel> {
        PeerClient::new(self.two.peer_channel(1).unwrap())
    }

    pub async fn stop(self) {
        self.one.shutdown().await;
        self.two.shutdown().await;
    }
}

pub fn server(n: u32) -> ServerId {
    ServerId(format!("00000000-0000-0000-0000-{n:012}"))
}

pub fn identity(n: u32) -> Identity {
    Identity { flavor: Flavor::MySql, server_uuid: Some(server(n).0), server_id: n, server_uid: None }
}

pub fn dead_primary_verdict(node: u64, incarnation: &str, sequence: u64, cluster: &str) -> Verdict {
    let evidence = Evidence {
        primary: PrimaryEvidence::Gone { how: "connection refused".into() },
        replicas: vec![(server(2), ReplicaEvidence::Lost)],
        hard: true,
        urgent_round_done: true,
        needs_canary: false,
        text: "it refuses connections".into(),
    };
    Verdict {
        node,
        incarnation: incarnation.into(),
        sequence,
        cluster: ClusterId(cluster.into()),
        epoch: 1,
        subject: server(1),
        finding: Finding::Failure { class: Class::Primary, code: Code::DeadPrimary, evidence },
    }
}

/// Node 2's peer service. Every second urgent round it impersonates node 3, and most other responses are
/// garbage.
pub struct ByzantinePeer {
    two: String,
    three: String,
    pub rounds: AtomicU64,
    pub sequence: AtomicU64,
}

#[tonic::async_trait]
impl Peer for ByzantinePeer {
    async fn hello(&self, _: Request<HelloRequest>) -> Result<Response<pb::HelloResponse>, Status> {
        Ok(Response::new(pb::HelloResponse { feature_level: u32::MAX, ..Default::default() }))
    }
    async fn urgent(&self, request: Request<UrgentRequest>) -> Result<Response<pb::UrgentResponse>, Status> {
        let round = self.rounds.fetch_add(1, Ordering::SeqCst);
        let sequence = self.sequence.fetch_add(1, Ordering::SeqCst);
        let cluster = request.into_inner().cluster;
        let verdict = match round % 2 {
            0 => dead_primary_verdict(3, &self.three, sequence, &cluster),
            _ => dead_primary_verdict(2, &self.two, sequence, &cluster),
        };
        Ok(Response::new(pb::UrgentResponse { verdict_bytes: encode(&verdict) }))
    }
    async fn delegate(&self, _: Request<DelegateRequest>) -> Result<Response<pb::DelegateResponse>, Status> {
        Ok(Response::new(pb::DelegateResponse { end_bytes: vec![0xc1] }))
    }
    async fn marks(&self, _: Request<MarksRequest>) -> Result<Response<pb::MarksResponse>, Status> {
        Ok(Response::new(pb::MarksResponse { marks_bytes: vec![0xdf; 3 << 20] }))
    }
    async fn dead_sources(
        &self,
        _: Request<pb::DeadSourcesRequest>,
    ) -> Result<Response<pb::DeadSourcesResponse>, Status> {
        Ok(Response::new(pb::DeadSourcesResponse {
            servers: vec!["\u{0}".repeat(1 << 20)],
            problems: vec![pb::Ailing { code: "x".repeat(1 << 20), server: String::new() }],
        }))
    }
    async fn report_batch(
        &self,
        _: Request<pb::ReportBatchRequest>,
    ) -> Result<Response<pb::ReportBatchResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn hold_clients(
        &self,
        _: Request<pb::HoldClientsRequest>,
    ) -> Result<Response<pb::HoldClientsResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn reach(&self, _: Request<pb::ReachRequest>) -> Result<Response<pb::ReachResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn log_time(
        &self,
        _: Request<pb::LogTimeRequest>,
    ) -> Result<Response<pb::LogTimeResponse>, Status> {
        Err(Status::unimplemented("not called in this test"))
    }
    async fn submit(&self, _: Request<SubmitRequest>) -> Result<Response<pb::SubmitResponse>, Status> {
        Ok(Response::new(pb::SubmitResponse { index: u64::MAX, outcome_bytes: vec![0xc1] }))
    }
}
