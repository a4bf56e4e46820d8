//! A fake backend without Raft or database servers. It holds the state behind a lock, and fails on demand.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::{StreamExt, stream::BoxStream};
use quorate_api::{
    self as api, ClientTls, Limits,
    backend::{
        Backend, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure, GroupChange,
        GroupErrorKind, GroupView, IdentityInterceptor, LeaderChannel, LiveServer, LogHealth, NodeRole,
        NodeView, PlanView, ProblemView, Program, RequestState, RoleChange, StateHash, UNKNOWN_AGE,
    },
};
use quorate_core::{
    agreement::DatedVerdict,
    analysis::Code,
    plan::{
        declared_primary::LastSeen,
        proxies::ProxyFault,
        readiness::{Probes, Readiness, assessment},
        reseed::Readings,
    },
    refusal::Refusal,
    replicated::{Change, Outcome, State},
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
use tokio::{net::TcpListener, sync::watch};
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint},
};

use super::world::{Log, cluster_id, dead, live, member, plan_view, problem, start, verdict};

/// A submitted change: its name, its author and its request id.
pub type Submission = (String, String, Option<String>);

pub struct Fake {
    pub id: u64,
    pub log: Arc<Mutex<Log>>,
    pub applied: watch::Sender<u64>,
    pub leader: watch::Sender<Option<u64>>,
    pub leader_channel: Mutex<Option<LeaderChannel>>,
    pub submitted: Mutex<Vec<Submission>>,
    /// The failures that the next fallible calls return, in order.
    pub failures: Mutex<VecDeque<Failure>>,
    pub plan: Mutex<Result<PlanView, Failure>>,
    pub discovered: Mutex<Result<(), Failure>>,
    pub calls: Mutex<u32>,
    /// The age of node 2's verdict.
    pub node_2_verdict_age_ms: Mutex<u64>,
    /// The name of the thread that last evaluated problems.
    pub problem_thread: Mutex<Option<String>>,
}

impl Fake {
    /// Returns node 1 as the leader.
    pub fn leading(log: Log) -> Arc<Self> {
        Self::new(1, Some(1), Arc::new(Mutex::new(log)))
    }

    pub fn new(id: u64, leader: Option<u64>, log: Arc<Mutex<Log>>) -> Arc<Self> {
        let index = log.lock().unwrap().index;
        Arc::new(Self {
            id,
            log,
            applied: watch::channel(index).0,
            leader: watch::channel(leader).0,
            leader_channel: Mutex::new(None),
            submitted: Mutex::default(),
            failures: Mutex::default(),
            plan: Mutex::new(Ok(plan_view())),
            discovered: Mutex::new(Ok(())),
            calls: Mutex::new(0),
            node_2_verdict_age_ms: Mutex::new(9_000),
            problem_thread: Mutex::default(),
        })
    }

    pub fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    /// Applies a change as if Quorate had made it automatically.
    pub fn apply(&self, change: Change) -> u64 {
        let mut log = self.log();
        let id = log.apply(change);
        self.applied.send_replace(log.index);
        id
    }

    pub fn fail_next(&self, failure: Failure) {
        self.failures.lock().unwrap().push_back(failure);
    }

    fn may_fail(&self) -> Result<(), Failure> {
        *self.calls.lock().unwrap() += 1;
        self.failures.lock().unwrap().pop_front().map_or(Ok(()), Err)
    }

    pub fn set_remote_leader(&self, leader: u64, address: SocketAddr) {
        *self.leader_channel.lock().unwrap() = Some(leader_channel_to(address));
        self.leader.send_replace(Some(leader));
    }

    /// Serves the node port with a gate that admits every caller, and returns its address.
    pub async fn serve_nodes(self: &Arc<Self>) -> SocketAddr {
        self.serve_gated(Ok).await
    }

    /// Serves the node port with a gate that rejects every caller as a removed node.
    pub async fn serve_nodes_rejecting_all(self: &Arc<Self>) -> SocketAddr {
        let removed = |_| Err(Status::failed_precondition("node 2 was removed from the group"));
        self.serve_gated(removed).await
    }

    async fn serve_gated(
        self: &Arc<Self>,
        gate: fn(Request<()>) -> Result<Request<()>, Status>,
    ) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let backend: Arc<dyn Backend> = self.clone();
        let routes = api::peer_routes(backend, gate);
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        tokio::spawn(tonic::transport::Server::builder().add_routes(routes).serve_with_incoming(incoming));
        address
    }

    /// Serves the client port and returns its address.
    pub async fn serve(self: &Arc<Self>) -> SocketAddr {
        self.serve_with(None).await
    }

    pub async fn serve_with(self: &Arc<Self>, tls: Option<ClientTls>) -> SocketAddr {
        self.serve_as(tls, Limits::default()).await
    }

    /// Serves the client port with the given limits.
    pub async fn serve_limited(self: &Arc<Self>, limits: Limits) -> SocketAddr {
        self.serve_as(None, limits).await
    }

    async fn serve_as(self: &Arc<Self>, tls: Option<ClientTls>, limits: Limits) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let backend: Arc<dyn Backend> = self.clone();
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(async move {
            let _until_the_runtime_ends = stop;
            api::serve(backend, listener, tls.as_ref(), limits, stopped, Default::default(), None)
                .await
                .unwrap();
        });
        address
    }
}

pub fn leader_channel_to(address: SocketAddr) -> LeaderChannel {
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
    LeaderChannel::new(channel, IdentityInterceptor::bare())
}

pub async fn connect(address: SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

#[tonic::async_trait]
impl Backend for Fake {
    fn node_id(&self) -> u64 {
        self.id
    }

    fn writes(&self, cluster: &ClusterId) -> (assessment::Writes, u64) {
        let has_failed = self
            .problems(cluster)
            .iter()
            .any(|problem| problem.code == quorate_core::analysis::Code::DeadPrimary);
        let way_out = assessment::WayOut {
            action: "Promote the best replica".into(),
            command: Some("quorate failover orders --waive loss".into()),
            cost: "confirmed writes that only unreachable servers have are lost".into(),
        };
        let outage = assessment::Outage {
            since_wall_ms: Some(1_800_000_000_000),
            reason: assessment::Reason::FailoverRefused,
            why: "primary db1:3306 does not respond".into(),
            waiting_for: None,
            ways_out: vec![way_out],
            locked: None,
            may_be_longer: false,
            stand_in: None,
        };
        (
            if has_failed { assessment::Writes::Down(outage) } else { assessment::Writes::Working },
            1_800_000_042_000,
        )
    }

    fn with_state(&self, read: &mut dyn FnMut(&State)) {
        read(&self.log().state);
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn leader(&self) -> watch::Receiver<Option<u64>> {
        self.leader.subscribe()
    }

    fn leader_channel(&self) -> Option<LeaderChannel> {
        self.leader_channel.lock().unwrap().clone()
    }

    async fn barrier(&self) -> Result<(), Failure> {
        let leader = *self.leader.borrow();
        if leader == Some(self.id) { Ok(()) } else { Err(Failure::NotLeader { leader }) }
    }

    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure> {
        self.may_fail()?;
        let name = change.name().to_owned();
        self.submitted.lock().unwrap().push((name, by.to_owned(), request_id.map(str::to_owned)));
        let mut log = self.log();
        let done = log.submit(change, by, request_id, self.id);
        self.applied.send_replace(log.index);
        Ok(done)
    }

    fn live(&self, _cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer> {
        live()
    }

    async fn facts(&self, _cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        live()
            .into_iter()
            .filter_map(|(server, live)| Some((server, Arc::unwrap_or_clone(live.facts?.0))))
            .collect()
    }

    fn problems(&self, _cluster: &ClusterId) -> Vec<ProblemView> {
        *self.problem_thread.lock().unwrap() = std::thread::current().name().map(str::to_owned);
        vec![problem()]
    }

    async fn dated_verdicts(&self, _cluster: &ClusterId) -> Vec<DatedVerdict> {
        let leads = *self.leader.borrow() == Some(self.id);
        let age = |ms| if leads { ms } else { UNKNOWN_AGE };
        vec![
            DatedVerdict { verdict: verdict(1, 2, dead()), age_ms: age(40) },
            DatedVerdict {
                verdict: verdict(2, 2, dead()),
                age_ms: age(*self.node_2_verdict_age_ms.lock().unwrap()),
            },
        ]
    }

    async fn discover(
        &self,
        request: DiscoveryRequest,
        credentials: Option<String>,
    ) -> Result<DiscoveryResult, Failure> {
        if credentials.is_some() {
            return Err(Refusal::Invalid("this node has no named credentials".into()).into());
        }
        self.may_fail()?;
        self.discovered.lock().unwrap().clone()?;
        let members = vec![member(1, None), member(2, Some(1))];
        let mut index = 0;
        if !request.dry_run {
            let change = super::world::adopt();
            index = self.submit(change, &request.by, request.request_id.as_deref()).await?.0;
        }
        Ok(DiscoveryResult {
            cluster: cluster_id(),
            alias: request.alias,
            adopted: true,
            primary: members.first().map(|m| m.server.clone()),
            members,
            durability: Default::default(),
            warnings: vec!["cdc@10.0.0.9 reads the binary log of db1:3306 and is no member".into()],
            index,
        })
    }

    async fn plan(&self, _request: &RoleChange) -> Result<PlanView, Failure> {
        self.plan.lock().unwrap().clone()
    }

    async fn start(
        &self,
        request: &RoleChange,
        _epoch: u64,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let mut wanted = start(request.kind);
        let cluster = self.log().state.clusters.get(&request.cluster).cloned();
        wanted.generation = cluster.map_or(1, |c| c.generation);
        let change = Change::StartRecovery(Box::new(wanted));
        match self.submit(change, by, request_id).await?.1 {
            Outcome::Done { id, .. } => Ok(id),
            Outcome::Refused(refusal) => Err(refusal.into()),
            Outcome::None => Err(Failure::Internal("no outcome".into())),
        }
    }

    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure> {
        self.may_fail()?;
        let mut view = self.group().await;
        view.nodes = nodes
            .into_iter()
            .map(|(id, address)| node(id, &address.to_string(), NodeRole::Follower))
            .collect();
        Ok(view)
    }

    async fn group(&self) -> GroupView {
        let leader = *self.leader.borrow();
        let role = |id| match leader {
            Some(leader) if leader == id => NodeRole::Leader,
            Some(_) => NodeRole::Follower,
            None => NodeRole::Unknown,
        };
        GroupView {
            group: "demo".into(),
            node: self.id,
            leader,
            term: 2,
            log_index: *self.applied.borrow(),
            initialised: true,
            wiped: None,
            nodes: (1..=3).map(|id| node(id, &format!("127.0.0.1:710{id}"), role(id))).collect(),
        }
    }

    async fn change_group(&self, change: GroupChange, _by: &str) -> Result<String, Failure> {
        self.may_fail()?;
        match change {
            GroupChange::Remove { id } if id > 3 => {
                let why = format!("there is no node {id}");
                Err(Failure::Group { trouble: GroupErrorKind::UnknownNode, why })
            }
            other => Ok(format!("{other:?}")),
        }
    }

    async fn backup(&self) -> Result<Backup, Failure> {
        let parts = [Ok(b"one ".to_vec()), Ok(b"two".to_vec())];
        Ok((42, futures::stream::iter(parts).boxed()))
    }

    fn request_state(&self) -> Arc<RequestState> {
        Arc::default()
    }

    fn log_now_ms(&self) -> Option<u64> {
        None
    }

    async fn read_transactions(
        &self,
        _: &Address,
        _: GtidSet,
        _: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        Err("this node cannot read binlogs".into())
    }

    fn export_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        Box::pin(futures::stream::iter([Err("this node cannot read binlogs".to_owned())]))
    }

    async fn read_for_reseed(&self, _: &ClusterId, _: &Address) -> Result<Readings, Failure> {
        Err(Failure::NotYet("a reseed"))
    }

    async fn read_for_rewind(&self, _: &ClusterId, _: &Address) -> Result<Readings, Failure> {
        Err(Failure::NotYet("a rewind"))
    }

    async fn binlog_position(&self, _: &Address) -> Option<String> {
        None
    }

    async fn check_warnings(
        &self,
        _: &ClusterId,
        _: Option<&ServerId>,
    ) -> Result<Vec<CheckFinding>, Failure> {
        Ok(Vec::new())
    }

    fn unnamed_replicas(&self, _: &ClusterId) -> Vec<(Address, Address)> {
        Vec::new()
    }

    async fn unready_replicas(&self, _: &ClusterId) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }

    fn proxy_faults(&self) -> Vec<ProxyFault> {
        Vec::new()
    }

    fn watch_holds(&self, _: Vec<String>, _: Vec<ProxyFault>) -> BoxStream<'static, pb::Hold> {
        Box::pin(futures::stream::empty())
    }

    fn confirm_hold(&self, _: u64) {}

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.problems(cluster)
    }

    fn readiness(&self, _: &ClusterId) -> Option<Readiness> {
        None
    }

    async fn holdup(&self, _: &Address) -> assessment::Holdup {
        assessment::Holdup::default()
    }

    async fn group_problems(&self) -> Vec<(Code, String)> {
        Vec::new()
    }

    fn probes(&self, _: &ClusterId) -> Option<Probes> {
        None
    }

    async fn last_seen(&self, _: &ClusterId) -> LastSeen {
        LastSeen::default()
    }

    fn log_health(&self) -> LogHealth {
        LogHealth::default()
    }

    fn node_problems(&self) -> Vec<ProblemView> {
        Vec::new()
    }

    async fn problems_elsewhere(&self, _: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        BTreeMap::new()
    }

    async fn members_elsewhere(&self, _: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        BTreeMap::new()
    }

    async fn node_report(&self) -> pb::NodeReport {
        pb::NodeReport::default()
    }

    async fn test_credentials(&self, _: ClusterId, _: String) -> Result<(), Failure> {
        Ok(())
    }

    async fn check(&self, _: &ClusterId, _: Option<&ServerId>, _: bool) -> Result<CheckReport, Failure> {
        Ok(CheckReport::default())
    }

    async fn plan_in(&self, _: Arc<State>, request: &RoleChange) -> Result<PlanView, Failure> {
        self.plan(request).await
    }

    async fn group_without_hashes(&self) -> GroupView {
        self.group().await
    }
}

fn node(id: u64, address: &str, role: NodeRole) -> NodeView {
    NodeView {
        id,
        address: address.into(),
        client_address: format!("127.0.0.1:720{id}"),
        role,
        voter: true,
        applied: Some(10),
        incarnation: format!("inc{id}"),
        program: Some(Program {
            version: "0.1.0".into(),
            feature_level: quorate_core::replicated::state::FEATURE_LEVEL,
            holds_upgrade: false,
            state: Some(StateHash { index: 10, hash: "5ca1ab1e".into() }),
        }),
        datacenter: String::new(),
        heard_ms: Some(3),
    }
}

/// Returns the refusal for a cluster that is in its cooldown.
pub fn blocked() -> Failure {
    Failure::Refused(Refusal::ClusterBlocked { recovery: 14, left_s: 1_790 })
}
