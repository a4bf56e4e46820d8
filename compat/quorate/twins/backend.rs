//! The released trait `Backend`, and the functions that serve one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures::{future::BoxFuture, stream::BoxStream};
use quorate_api::{
    Limits, ListenError,
    backend::{
        self as living, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure,
        GroupChange, GroupView, LeaderChannel, LiveServer, ProblemView, RoleChange, SharedLiveServer,
    },
};
use quorate_authorization::{Rules, SharedRules};
use quorate_core::{
    agreement::DatedVerdict,
    plan::{
        readiness::{Probes, Readiness},
        reseed::Readings,
    },
    refusal::{Considered, Refusal},
    released::{Change, Step},
    replicated::{self, Outcome, State},
};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};
use quorate_proto::v1 as pb;
use quorate_web::metrics::{self, Gauge, Phases};
use quorate_wire::CertificateFiles;
use tokio::{net::TcpListener, sync::watch};
use tonic::service::{Interceptor, Routes};

use super::{Living, Outside};

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq)]
pub struct PlanView {
    pub old_primary: ServerId,
    pub candidate: Option<ServerId>,
    pub considered: Vec<Considered>,
    pub lost: Option<GtidSet>,
    pub stages: Vec<(String, Vec<Step>)>,
    pub refused_by: Vec<Refusal>,
    pub warnings: Vec<String>,
}

fn converted<T: Into<U>, U>(stages: Vec<(String, Vec<T>)>) -> Vec<(String, Vec<U>)> {
    stages.into_iter().map(|(title, steps)| (title, steps.into_iter().map(Into::into).collect())).collect()
}

impl From<PlanView> for living::PlanView {
    fn from(plan: PlanView) -> Self {
        let PlanView { old_primary, candidate, considered, lost, stages, refused_by, warnings } = plan;
        Self {
            old_primary,
            candidate,
            considered,
            lost,
            stages: converted(stages),
            refused_by,
            warnings,
            left_alone: Vec::new(),
        }
    }
}

impl From<living::PlanView> for PlanView {
    fn from(plan: living::PlanView) -> Self {
        let living::PlanView {
            old_primary, candidate, considered, lost, stages, refused_by, warnings, ..
        } = plan;
        Self { old_primary, candidate, considered, lost, stages: converted(stages), refused_by, warnings }
    }
}

/// Like [`super::Lend`], for a type that builds its living backend on demand.
pub trait LendBackend: Send + Sync + 'static {
    fn lend(&self) -> Arc<dyn living::Backend>;
}

impl LendBackend for Living<dyn living::Backend> {
    fn lend(&self) -> Arc<dyn living::Backend> {
        self.0.clone()
    }
}

/// What the API needs from a node.
#[tonic::async_trait]
pub trait Backend: Send + Sync + 'static {
    fn node_id(&self) -> u64;
    fn look(&self, see: &mut dyn FnMut(&State));
    fn log_now_ms(&self) -> Option<u64> {
        None
    }
    fn applied(&self) -> watch::Receiver<u64>;
    fn leader(&self) -> watch::Receiver<Option<u64>>;
    fn leader_channel(&self) -> Option<LeaderChannel>;
    async fn barrier(&self) -> Result<(), Failure>;
    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure>;
    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer>;
    fn shared_live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, SharedLiveServer> {
        self.live(cluster).into_iter().map(|(server, live)| (server, live.into())).collect()
    }
    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts>;
    async fn trail(
        &self,
        _address: &Address,
        _executed: GtidSet,
        _wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        Err("this node cannot read binlogs".into())
    }
    fn export_transactions(
        &self,
        _address: &Address,
        _selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        Box::pin(futures::stream::iter([Err("this node cannot read binlogs".to_owned())]))
    }
    async fn read_for_reseed(&self, _cluster: &ClusterId, _recipient: &Address) -> Result<Readings, Failure> {
        Err(Failure::NotYet("a reseed"))
    }
    async fn binlog_position(&self, _address: &Address) -> Option<String> {
        None
    }
    async fn check_warnings(&self, _cluster: &ClusterId, _server: Option<&ServerId>) -> Vec<CheckFinding> {
        Vec::new()
    }
    fn watch_holds(&self, _clusters: Vec<String>) -> BoxStream<'static, pb::Hold> {
        Box::pin(futures::stream::empty())
    }
    fn confirm_hold(&self, _ticket: u64) {}
    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView>;
    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.problems(cluster)
    }
    fn readiness(&self, _cluster: &ClusterId) -> Option<Readiness> {
        None
    }
    fn probes(&self, _cluster: &ClusterId) -> Option<Probes> {
        None
    }
    fn node_problems(&self) -> Vec<ProblemView> {
        Vec::new()
    }
    async fn problems_elsewhere(&self, _cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        BTreeMap::new()
    }
    async fn members_elsewhere(&self, _cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        BTreeMap::new()
    }
    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict>;
    async fn discover(&self, wish: DiscoveryRequest) -> Result<DiscoveryResult, Failure>;
    async fn check(
        &self,
        _cluster: &ClusterId,
        _server: Option<&ServerId>,
        _own: bool,
    ) -> Result<CheckReport, Failure> {
        Ok(CheckReport::default())
    }
    async fn plan(&self, wish: &RoleChange) -> Result<PlanView, Failure>;
    async fn start(&self, wish: &RoleChange, by: &str, request_id: Option<&str>) -> Result<u64, Failure>;
    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure>;
    async fn group(&self) -> GroupView;
    async fn group_without_hashes(&self) -> GroupView {
        self.group().await
    }
    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure>;
    async fn backup(&self) -> Result<Backup, Failure>;
    #[doc(hidden)]
    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Backend>> {
        None
    }
}

#[tonic::async_trait]
impl<T: LendBackend> Backend for T {
    fn node_id(&self) -> u64 {
        self.lend().node_id()
    }

    fn look(&self, see: &mut dyn FnMut(&State)) {
        self.lend().with_state(see)
    }

    fn log_now_ms(&self) -> Option<u64> {
        self.lend().log_now_ms()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.lend().applied()
    }

    fn leader(&self) -> watch::Receiver<Option<u64>> {
        self.lend().leader()
    }

    fn leader_channel(&self) -> Option<LeaderChannel> {
        self.lend().leader_channel()
    }

    async fn barrier(&self) -> Result<(), Failure> {
        self.lend().barrier().await
    }

    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure> {
        self.lend().submit(change.into(), by, request_id).await
    }

    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer> {
        self.lend().live(cluster)
    }

    fn shared_live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, SharedLiveServer> {
        self.lend().shared_live(cluster)
    }

    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        self.lend().facts(cluster).await
    }

    async fn trail(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        self.lend().read_transactions(address, executed, wanted).await
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.lend().export_transactions(address, selection)
    }

    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure> {
        self.lend().read_for_reseed(cluster, recipient).await
    }

    async fn binlog_position(&self, address: &Address) -> Option<String> {
        self.lend().binlog_position(address).await
    }

    async fn check_warnings(&self, cluster: &ClusterId, server: Option<&ServerId>) -> Vec<CheckFinding> {
        self.lend().check_warnings(cluster, server).await
    }

    fn watch_holds(&self, clusters: Vec<String>) -> BoxStream<'static, pb::Hold> {
        self.lend().watch_holds(clusters)
    }

    fn confirm_hold(&self, ticket: u64) {
        self.lend().confirm_hold(ticket)
    }

    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.lend().problems(cluster)
    }

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.lend().recent_problems(cluster)
    }

    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness> {
        self.lend().readiness(cluster)
    }

    fn probes(&self, cluster: &ClusterId) -> Option<Probes> {
        self.lend().probes(cluster)
    }

    fn node_problems(&self) -> Vec<ProblemView> {
        self.lend().node_problems()
    }

    async fn problems_elsewhere(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        self.lend().problems_elsewhere(cluster).await
    }

    async fn members_elsewhere(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        self.lend().members_elsewhere(cluster).await
    }

    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        self.lend().dated_verdicts(cluster).await
    }

    async fn discover(&self, wish: DiscoveryRequest) -> Result<DiscoveryResult, Failure> {
        self.lend().discover(wish).await
    }

    async fn check(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
        own: bool,
    ) -> Result<CheckReport, Failure> {
        self.lend().check(cluster, server, own).await
    }

    async fn plan(&self, wish: &RoleChange) -> Result<PlanView, Failure> {
        self.lend().plan(wish).await.map(Into::into)
    }

    async fn start(&self, wish: &RoleChange, by: &str, request_id: Option<&str>) -> Result<u64, Failure> {
        self.lend().start(wish, by, request_id).await
    }

    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure> {
        self.lend().init_group(nodes).await
    }

    async fn group(&self) -> GroupView {
        self.lend().group().await
    }

    async fn group_without_hashes(&self) -> GroupView {
        self.lend().group_without_hashes().await
    }

    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure> {
        self.lend().change_group(change, by).await
    }

    async fn backup(&self) -> Result<Backup, Failure> {
        self.lend().backup().await
    }

    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Backend>> {
        Some(self.lend())
    }
}

#[tonic::async_trait]
impl living::Backend for Outside<dyn Backend> {
    fn node_id(&self) -> u64 {
        self.0.node_id()
    }

    fn with_state(&self, see: &mut dyn FnMut(&State)) {
        self.0.look(see)
    }

    fn log_now_ms(&self) -> Option<u64> {
        self.0.log_now_ms()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied()
    }

    fn leader(&self) -> watch::Receiver<Option<u64>> {
        self.0.leader()
    }

    fn leader_channel(&self) -> Option<LeaderChannel> {
        self.0.leader_channel()
    }

    async fn barrier(&self) -> Result<(), Failure> {
        self.0.barrier().await
    }

    async fn submit(
        &self,
        change: replicated::Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure> {
        self.0.submit(change.into(), by, request_id).await
    }

    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer> {
        self.0.live(cluster)
    }

    fn shared_live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, SharedLiveServer> {
        self.0.shared_live(cluster)
    }

    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        self.0.facts(cluster).await
    }

    async fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        self.0.trail(address, executed, wanted).await
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.0.export_transactions(address, selection)
    }

    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure> {
        self.0.read_for_reseed(cluster, recipient).await
    }

    async fn binlog_position(&self, address: &Address) -> Option<String> {
        self.0.binlog_position(address).await
    }

    async fn check_warnings(&self, cluster: &ClusterId, server: Option<&ServerId>) -> Vec<CheckFinding> {
        self.0.check_warnings(cluster, server).await
    }

    fn watch_holds(&self, clusters: Vec<String>) -> BoxStream<'static, pb::Hold> {
        self.0.watch_holds(clusters)
    }

    fn confirm_hold(&self, ticket: u64) {
        self.0.confirm_hold(ticket)
    }

    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.0.problems(cluster)
    }

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.0.recent_problems(cluster)
    }

    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness> {
        self.0.readiness(cluster)
    }

    fn probes(&self, cluster: &ClusterId) -> Option<Probes> {
        self.0.probes(cluster)
    }

    fn node_problems(&self) -> Vec<ProblemView> {
        self.0.node_problems()
    }

    async fn problems_elsewhere(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        self.0.problems_elsewhere(cluster).await
    }

    async fn members_elsewhere(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        self.0.members_elsewhere(cluster).await
    }

    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        self.0.dated_verdicts(cluster).await
    }

    async fn discover(&self, wish: DiscoveryRequest) -> Result<DiscoveryResult, Failure> {
        self.0.discover(wish).await
    }

    async fn check(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
        own: bool,
    ) -> Result<CheckReport, Failure> {
        self.0.check(cluster, server, own).await
    }

    async fn plan(&self, wish: &RoleChange) -> Result<living::PlanView, Failure> {
        self.0.plan(wish).await.map(Into::into)
    }

    async fn start(&self, wish: &RoleChange, by: &str, request_id: Option<&str>) -> Result<u64, Failure> {
        self.0.start(wish, by, request_id).await
    }

    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure> {
        self.0.init_group(nodes).await
    }

    async fn group(&self) -> GroupView {
        self.0.group().await
    }

    async fn group_without_hashes(&self) -> GroupView {
        self.0.group_without_hashes().await
    }

    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure> {
        self.0.change_group(change, by).await
    }

    async fn backup(&self) -> Result<Backup, Failure> {
        self.0.backup().await
    }
}

pub(crate) fn living_backend(port: Arc<dyn Backend>) -> Arc<dyn living::Backend> {
    port.clone().as_living().unwrap_or_else(|| Arc::new(Outside(port)))
}

/// Calls `reader` with the applied state and returns its result.
pub fn read_state<T>(backend: &dyn Backend, reader: impl FnOnce(&State) -> T) -> T {
    let (mut reader, mut result) = (Some(reader), None);
    backend.look(&mut |state| result = reader.take().map(|reader| reader(state)));
    result.expect("`Backend::look` calls its reader")
}

/// A server that runs beside the client port.
pub type ExtraServer = Box<dyn FnOnce(Arc<dyn Backend>, Routes) -> BoxFuture<'static, ()> + Send>;

/// Serves the API on the client port until `stop` is set.
pub async fn serve(
    backend: Arc<dyn Backend>,
    listener: TcpListener,
    tls: Option<&CertificateFiles>,
    limits: Limits,
    stop: watch::Receiver<bool>,
    rules: Rules,
    beside: Option<ExtraServer>,
) -> Result<(), ListenError> {
    serve_reloadable(backend, listener, tls, limits, stop, SharedRules::new(rules), beside).await
}

/// Like [`serve`], with rules that can be replaced meanwhile.
pub async fn serve_reloadable(
    backend: Arc<dyn Backend>,
    listener: TcpListener,
    tls: Option<&CertificateFiles>,
    limits: Limits,
    stop: watch::Receiver<bool>,
    rules: SharedRules,
    beside: Option<ExtraServer>,
) -> Result<(), ListenError> {
    let beside = beside.map(|beside| -> quorate_api::ExtraServer {
        Box::new(|node, api| beside(Arc::new(Living(node)), api))
    });
    quorate_api::serve_reloadable(living_backend(backend), listener, tls, limits, stop, rules, beside).await
}

/// Returns the API as it is served to the other nodes.
pub fn peer_routes<G>(backend: Arc<dyn Backend>, gate: G) -> Routes
where
    G: Interceptor + Clone + Send + Sync + 'static,
{
    quorate_api::peer_routes(living_backend(backend), gate)
}

/// Records the failovers that observe mode would have run.
pub async fn observe_mode(backend: Arc<dyn Backend>, is_observe_only: bool) {
    quorate_daemon::serve::observe_mode::observe(living_backend(backend), is_observe_only).await;
}

/// Feeds the node's events to the metrics.
pub async fn follow(backend: Arc<dyn Backend>, phases: Arc<Mutex<Phases>>) {
    metrics::follow(living_backend(backend), phases).await;
}

/// The HTTP port.
pub struct Port {
    pub listener: std::net::TcpListener,
    pub tls: Option<CertificateFiles>,
    pub connections: usize,
    pub names: Vec<String>,
    pub answers_alone: bool,
    pub changes_by_get: bool,
    pub gauge: Gauge,
}

impl Port {
    pub async fn serve(self, node: Arc<dyn Backend>, api: Routes) -> anyhow::Result<()> {
        let Self { listener, tls, connections, names, answers_alone, changes_by_get, gauge } = self;
        let port =
            quorate_web::Port { listener, tls, connections, names, answers_alone, changes_by_get, gauge };
        port.serve(living_backend(node), api).await
    }
}
