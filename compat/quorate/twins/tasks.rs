//! The released shapes of a node's context and tasks, which hold the released ports.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use quorate_core::{
    analysis::{Verdict, observation::Observation, repairable::RepairableProblems},
    operation::{
        authorization::Authorization,
        sequence::{self, ActionResult, NextAction, SequenceContext},
    },
    plan::{choose::DecisionInputs, watermarks::Watermarks},
    released::{Change, Step},
    replicated::{Outcome, Recovery, State},
    step::StepEnd,
    structure::{Member, Target},
};
use quorate_daemon::{
    act::{
        driver::{
            self, RecoveryHandle, StepError,
            proxies::{self, Hold, Proxies},
        },
        fencer::Fencer,
        publisher::{self, SinkTransport},
    },
    actors,
    base::{
        context,
        group::{Group, SubmitError},
        ports::{self, BatchReceipt, Host, LeaderTimestamp, VerdictBatch, VerdictTime},
    },
    exchange::{peer, reporter},
    lead::leader::{self, LeaderHandle, ownership},
    observe::{
        discovery::{self, Discovery},
        observer::{self, ObserverEvent, ObserverHandle, Snapshots},
    },
    serve::backend,
};
use quorate_model::{
    facts::ServerFacts,
    ownership::OwnershipMarker,
    server::{ClusterId, ServerId},
};
use quorate_proto::node::v1::{self as pb, peer_server::Peer};
use quorate_raft::{Leadership, Raft};
use released_core::operation::sequence::Sequence;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::Instant,
};
use tonic::{Request, Response, Status};

use super::{
    Living,
    backend::LendBackend,
    log::{Log, living_log},
    peers::{Delegation, Peers, living_peers},
    servers::{Servers, living_servers},
};

/// All ports of one node.
#[derive(Clone)]
pub struct Ports {
    pub log: Arc<dyn Log>,
    pub peers: Arc<dyn Peers>,
    pub servers: Arc<dyn Servers>,
    pub host: Arc<dyn Host>,
}

impl From<Ports> for ports::Ports {
    fn from(Ports { log, peers, servers, host }: Ports) -> Self {
        Self { log: living_log(log), peers: living_peers(peers), servers: living_servers(servers), host }
    }
}

impl From<ports::Ports> for Ports {
    fn from(ports::Ports { log, peers, servers, host }: ports::Ports) -> Self {
        Self {
            log: Arc::new(Living(log)),
            peers: Arc::new(Living(peers)),
            servers: Arc::new(Living(servers)),
            host,
        }
    }
}

impl Ports {
    fn living(&self) -> ports::Ports {
        self.clone().into()
    }

    pub fn task(&self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        self.living().task(work)
    }

    pub fn start(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start(work)
    }

    pub fn start_on_fleet_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start_on_fleet_thread(work)
    }

    pub fn start_on_control_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start_on_control_thread(work)
    }

    pub fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let timer = self.host.sleep(limit);
        async move {
            tokio::select! {
                biased;
                output = work => Some(output),
                () = timer => None,
            }
        }
    }
}

/// The context that all tasks of a node share.
#[derive(Clone)]
pub struct NodeContext {
    pub ports: Ports,
    pub group: Arc<Group>,
    pub proxies: Arc<Proxies>,
    /// The parts that were never public.
    rest: context::NodeContext,
}

impl From<NodeContext> for context::NodeContext {
    fn from(NodeContext { ports, group, proxies, mut rest }: NodeContext) -> Self {
        (rest.ports, rest.group, rest.proxies) = (ports.into(), group, proxies);
        rest
    }
}

impl From<&NodeContext> for context::NodeContext {
    fn from(released: &NodeContext) -> Self {
        released.clone().into()
    }
}

impl From<context::NodeContext> for NodeContext {
    fn from(rest: context::NodeContext) -> Self {
        Self {
            ports: rest.ports.clone().into(),
            group: rest.group.clone(),
            proxies: rest.proxies.clone(),
            rest,
        }
    }
}

impl NodeContext {
    fn living(&self) -> context::NodeContext {
        self.into()
    }

    pub fn new(ports: Ports) -> Self {
        Self { ports: ports.clone(), ..context::NodeContext::new(ports.into()).into() }
    }

    pub fn node_id(&self) -> u64 {
        self.living().node_id()
    }

    pub fn offered_level(&self) -> u32 {
        self.living().offered_level()
    }

    pub fn leadership(&self) -> Leadership {
        self.living().leadership()
    }

    pub fn now_ms(&self) -> u64 {
        self.living().now_ms()
    }

    pub fn boottime_ms(&self) -> u64 {
        self.living().boottime_ms()
    }

    pub fn suspended_ms(&self) -> u64 {
        self.living().suspended_ms()
    }

    pub fn was_suspended_since(&self, before_ms: u64) -> bool {
        self.living().was_suspended_since(before_ms)
    }

    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.living().sleep(duration)
    }

    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.living().read(reader)
    }

    pub fn task(&self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        self.living().task(work)
    }

    pub fn start(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start(work)
    }

    pub fn start_on_fleet_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start_on_fleet_thread(work)
    }

    pub fn start_on_control_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.living().start_on_control_thread(work)
    }

    pub fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        self.ports.within(limit, work)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `leadership`"]
    pub fn leads(&self) -> Leadership {
        self.leadership()
    }
}

/// The running tasks of a node.
#[derive(Clone)]
pub struct Actors {
    pub tools: NodeContext,
    pub observer: ObserverHandle,
    pub leader: LeaderHandle,
    pub discovery: Arc<Discovery>,
    pub answers: PeerHandler,
}

/// Starts all tasks of a node.
pub fn start(ports: Ports) -> Actors {
    let actors::Actors { context, observer, leader, discovery, .. } = actors::start(ports.into());
    let tools = NodeContext::from(context);
    let answers = PeerHandler { tools: tools.clone(), observer: observer.clone(), leader: leader.clone() };
    Actors { tools, observer, leader, discovery, answers }
}

/// Handles the requests of other nodes.
#[derive(Clone)]
pub struct PeerHandler {
    pub tools: NodeContext,
    pub observer: ObserverHandle,
    pub leader: LeaderHandle,
}

impl PeerHandler {
    fn living(&self) -> peer::PeerHandler {
        peer::PeerHandler {
            context: self.tools.living(),
            observer: self.observer.clone(),
            leader: self.leader.clone(),
        }
    }

    pub fn level(&self) -> u32 {
        self.living().level()
    }

    pub async fn report(&self, verdict: Verdict, time: Option<VerdictTime>) -> Option<LeaderTimestamp> {
        self.living().report(verdict, time).await
    }

    pub async fn report_batch(&self, node: u64, incarnation: &str, batch: VerdictBatch) -> BatchReceipt {
        self.living().report_batch(node, incarnation, batch).await
    }

    pub async fn urgent(&self, cluster: ClusterId, timeout_ms: u64) -> Option<Verdict> {
        self.living().urgent(cluster, timeout_ms).await
    }

    pub async fn delegate(&self, delegation: Delegation) -> StepEnd {
        self.living().delegate(delegation.into()).await
    }

    pub async fn watermarks(&self, cluster: ClusterId) -> Option<Watermarks> {
        self.living().watermarks(cluster).await
    }

    pub async fn repairable_problems(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        self.living().repairable_problems(cluster).await
    }

    pub async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<String>,
    ) -> Result<(u64, Outcome), SubmitError> {
        self.living().submit(change.into(), by, request_id).await
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `watermarks`"]
    pub async fn marks(&self, cluster: ClusterId) -> Option<Watermarks> {
        self.watermarks(cluster).await
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `repairable_problems`"]
    pub async fn ailing(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        self.repairable_problems(cluster).await
    }
}

/// The gRPC service for the other nodes.
pub struct PeerApi {
    pub raft: Raft,
    pub answers: PeerHandler,
}

impl PeerApi {
    fn living(&self) -> peer::service::PeerApi {
        peer::service::PeerApi { raft: self.raft.clone(), peer_handler: self.answers.living() }
    }
}

#[tonic::async_trait]
impl Peer for PeerApi {
    async fn hello(&self, request: Request<pb::HelloRequest>) -> Result<Response<pb::HelloResponse>, Status> {
        self.living().hello(request).await
    }

    async fn report(
        &self,
        request: Request<pb::ReportRequest>,
    ) -> Result<Response<pb::ReportResponse>, Status> {
        self.living().report(request).await
    }

    async fn report_batch(
        &self,
        request: Request<pb::ReportBatchRequest>,
    ) -> Result<Response<pb::ReportBatchResponse>, Status> {
        self.living().report_batch(request).await
    }

    async fn urgent(
        &self,
        request: Request<pb::UrgentRequest>,
    ) -> Result<Response<pb::UrgentResponse>, Status> {
        self.living().urgent(request).await
    }

    async fn delegate(
        &self,
        request: Request<pb::DelegateRequest>,
    ) -> Result<Response<pb::DelegateResponse>, Status> {
        self.living().delegate(request).await
    }

    async fn marks(&self, request: Request<pb::MarksRequest>) -> Result<Response<pb::MarksResponse>, Status> {
        self.living().marks(request).await
    }

    async fn dead_sources(
        &self,
        request: Request<pb::DeadSourcesRequest>,
    ) -> Result<Response<pb::DeadSourcesResponse>, Status> {
        self.living().dead_sources(request).await
    }

    async fn reach(&self, request: Request<pb::ReachRequest>) -> Result<Response<pb::ReachResponse>, Status> {
        self.living().reach(request).await
    }

    async fn log_time(
        &self,
        request: Request<pb::LogTimeRequest>,
    ) -> Result<Response<pb::LogTimeResponse>, Status> {
        self.living().log_time(request).await
    }

    async fn confirm(
        &self,
        request: Request<pb::ConfirmRequest>,
    ) -> Result<Response<pb::ConfirmResponse>, Status> {
        self.living().confirm(request).await
    }

    async fn hold_clients(
        &self,
        request: Request<pb::HoldClientsRequest>,
    ) -> Result<Response<pb::HoldClientsResponse>, Status> {
        self.living().hold_clients(request).await
    }

    async fn submit(
        &self,
        request: Request<pb::SubmitRequest>,
    ) -> Result<Response<pb::SubmitResponse>, Status> {
        self.living().submit(request).await
    }
}

/// A running node as the backend of the API.
pub struct NodeBackend {
    pub raft: Raft,
    pub tools: NodeContext,
    pub views: Snapshots,
    pub observer: ObserverHandle,
    pub leader: LeaderHandle,
    pub discovery: Arc<Discovery>,
    pub leads: watch::Receiver<Option<u64>>,
}

impl NodeBackend {
    fn living(&self) -> Arc<backend::NodeBackend> {
        Arc::new(backend::NodeBackend {
            raft: self.raft.clone(),
            context: self.tools.living(),
            views: self.views.clone(),
            observer: self.observer.clone(),
            leader: self.leader.clone(),
            discovery: self.discovery.clone(),
            leader_id: self.leads.clone(),
        })
    }

    pub async fn refresh_problems(self: Arc<Self>) {
        self.living().refresh_problems().await;
    }
}

impl LendBackend for NodeBackend {
    fn lend(&self) -> Arc<dyn quorate_api::backend::Backend> {
        self.living()
    }
}

/// Runs steps under one authorization.
#[derive(Clone)]
pub struct Driver {
    living: driver::Driver,
}

struct OutsideSequence<'a>(&'a mut dyn Sequence);

impl sequence::Sequence for OutsideSequence<'_> {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        self.0.next(last, context).map(Into::into)
    }
}

impl Driver {
    pub fn new(context: &NodeContext, term: u64, authorization: Authorization) -> Self {
        Self { living: driver::Driver::new(&context.living(), term, authorization) }
    }

    pub fn is_authorized(&self) -> bool {
        self.living.is_authorized()
    }

    pub async fn run(&self, sequence: &mut dyn Sequence) -> Result<String, StepError> {
        self.living.run(&mut OutsideSequence(sequence)).await
    }

    pub async fn commit(&self, change: Change) -> Result<(), String> {
        self.living.commit(change.into()).await
    }

    pub async fn step(&self, step: Step, timeout: Duration) -> Result<StepEnd, StepError> {
        self.living.step(step.into(), timeout).await
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `is_authorized`"]
    pub fn stands(&self) -> bool {
        self.is_authorized()
    }
}

pub fn drive(
    context: NodeContext,
    recovery: Recovery,
    confirmed: (u64, Instant),
    inputs: DecisionInputs,
    is_resumed: bool,
) -> RecoveryHandle {
    driver::drive(context.into(), recovery, confirmed, inputs, is_resumed)
}

pub async fn demote(context: &NodeContext, primary: Target) -> Result<StepEnd, String> {
    driver::demote(&context.living(), primary).await
}

pub async fn hold_local_proxies(context: &NodeContext, hold: &Hold) -> bool {
    proxies::hold_local_proxies(&context.living(), hold).await
}

pub fn lead(context: NodeContext, observer: ObserverHandle, discovery: Arc<Discovery>) -> LeaderHandle {
    leader::lead(context.into(), observer, discovery)
}

pub async fn write_marker(
    context: &NodeContext,
    primary: &Member,
    marker: Option<OwnershipMarker>,
    instead_of: Vec<OwnershipMarker>,
) -> Result<(), String> {
    ownership::write_marker(&context.living(), primary, marker, instead_of).await
}

pub fn observe(context: NodeContext, events: mpsc::Sender<ObserverEvent>) -> ObserverHandle {
    observer::observe(context.into(), events)
}

pub fn add_inherited_gtids(
    context: &NodeContext,
    cluster: &ClusterId,
    observations: &BTreeMap<ServerId, Observation>,
    server: &ServerId,
    facts: &mut ServerFacts,
) {
    discovery::add_inherited_gtids(&context.living(), cluster, observations, server, facts);
}

pub fn publish(context: NodeContext, transport: Arc<dyn SinkTransport>) {
    publisher::publish(context.into(), transport);
}

pub fn report(
    context: NodeContext,
    leader: LeaderHandle,
    fencer: Fencer,
    events: mpsc::Receiver<ObserverEvent>,
) {
    reporter::report(context.into(), leader, fencer, events);
}
