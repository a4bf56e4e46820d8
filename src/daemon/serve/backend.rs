//! The node's implementation of the API backend: reads, submissions, discovery, plans and group membership
//! changes.

mod assessment;
mod binding;
mod checking;
mod discovering;
mod group_health;
mod membership;
mod outside;
mod problem_history;
mod problems;
mod reach;
mod readiness;
mod upgrade;
mod warnings;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Interceptor;

use crate::{
    act::{driver::proxies::Hold, publisher::store_health},
    base::context::NodeContext,
    lead::{
        leader::LeaderHandle,
        procedure::reseed::readings,
        role_changes::{RoleChanges, submit_failure},
    },
    observe::{
        discovery::Discovery,
        observer::{ObserverHandle, Snapshots},
    },
};
use quorate_api::backend::{
    Backend, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure, GroupChange,
    GroupErrorKind, GroupView, IdentityInterceptor, LeaderChannel, LiveServer, LogHealth, NodeRole, NodeView,
    PlanView, ProblemView, Program, RequestState, RoleChange, StateHash, UNKNOWN_AGE,
};
use quorate_core::{
    agreement::DatedVerdict,
    analysis::Code,
    plan::{
        declared_primary::LastSeen,
        proxies::ProxyFault,
        readiness::{Probes, Readiness, assessment::Writes, outlook::Outlook},
        reseed::Readings,
        watermarks,
    },
    refusal::Refusal,
    replicated::{Change, Outcome, RecoveryKind, State},
    structure::Cluster,
};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, ServerId},
    upgrade::Release,
};
use quorate_proto::{
    node::v1::{HelloRequest, HelloResponse, peer_client::PeerClient},
    v1 as pb,
};
use quorate_raft::{InitError, PeerStatus, Raft, ReadError};

/// Timeout for asking another node for its version.
const HELLO_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for asking a node that has just responded for its state hash.
const STATE_HASH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time within which a leader with a quorum can confirm its leadership, even just after an election.
const CONFIRM_LEADER_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval between two attempts to confirm the leader.
const CONFIRM_LEADER_INTERVAL: Duration = Duration::from_millis(50);

/// The [`Backend`] of a real node.
pub struct NodeBackend {
    /// This node's Raft instance, used for membership, status, backups and the connection to the leader.
    pub raft: Raft,
    /// The context shared by the node's tasks.
    pub context: NodeContext,
    /// The observer's most recently published snapshots.
    pub views: Snapshots,
    pub observer: ObserverHandle,
    /// Handle to this node's leader task.
    pub leader: LeaderHandle,
    pub discovery: Arc<Discovery>,
    /// The current leader's id.
    pub leader_id: watch::Receiver<Option<u64>>,
}

impl NodeBackend {
    fn role_changes(&self) -> RoleChanges {
        RoleChanges {
            node: self.context.clone(),
            observer: self.observer.clone(),
            leader: self.leader.clone(),
        }
    }

    fn cluster(&self, id: &ClusterId) -> Result<Cluster, Failure> {
        let found = self.raft.read(|state| state.clusters.get(id).cloned());
        found.ok_or_else(|| {
            Failure::Refused(Refusal::Unknown { what: "cluster".into(), name: id.0.clone(), near: vec![] })
        })
    }

    /// Returns the leader if a quorum confirms it now. Without that check, a partitioned node would report
    /// its last leader forever.
    async fn confirmed_leader(&self) -> Option<u64> {
        let raft = &self.raft;
        if raft.membership().nodes.is_empty() {
            return None;
        }
        let confirmed = async {
            while raft.read_barrier().await.is_err() {
                tokio::time::sleep(CONFIRM_LEADER_INTERVAL).await;
            }
        };
        match tokio::time::timeout(CONFIRM_LEADER_TIMEOUT, confirmed).await {
            Ok(()) => raft.leadership().borrow().leader,
            // This node may hear a leader that it cannot call.
            Err(_) => raft.heard_leader(),
        }
    }

    /// Returns this node's view of the group.
    async fn group_view(&self, with_hashes: bool) -> GroupView {
        let raft = &self.raft;
        let me = raft.node_id();
        let members = raft.membership().nodes;
        let (versions, leader) =
            tokio::join!(self.node_versions(members.keys().copied(), with_hashes), self.confirmed_leader());
        let status = raft.status();
        let nodes = status
            .membership
            .nodes
            .iter()
            .map(|(id, info)| {
                let mut peer = status.peers.get(id).cloned().unwrap_or_default();
                if *id == me && raft.is_behind() {
                    peer.lacks_log = raft.doubt_about_log().map(str::to_owned);
                }
                let voter = status.membership.voters.contains(id);
                let applied = if *id == me { status.applied } else { peer.matched };
                NodeView {
                    id: *id,
                    address: info.node_addr.clone(),
                    client_address: info.client_addr.clone(),
                    role: role(*id, voter, &peer, leader, me),
                    voter,
                    applied,
                    incarnation: info.incarnation.clone(),
                    program: versions.get(id).cloned(),
                    datacenter: info.datacenter.clone().unwrap_or_default(),
                    heard_ms: peer.answered.map(|age| age.as_millis() as u64),
                }
            })
            .collect::<Vec<_>>();
        GroupView {
            group: raft.group().to_owned(),
            node: me,
            leader,
            term: status.leadership.term,
            log_index: status.last_log.unwrap_or(0),
            initialised: !nodes.is_empty(),
            wiped: raft.wiped().map(ToString::to_string),
            nodes,
        }
    }

    /// Returns the version and feature level of each of `nodes` that responds in time, and optionally its state
    /// hash.
    async fn node_versions(
        &self,
        nodes: impl Iterator<Item = u64>,
        with_hashes: bool,
    ) -> BTreeMap<u64, Program> {
        let raft = &self.raft;
        let program = |Release { version, level, holds }, state| Program {
            version,
            feature_level: level,
            holds_upgrade: holds,
            state,
        };
        let query = async |node: u64| {
            if node == raft.node_id() {
                let hash = if with_hashes { raft.state_hash().await } else { None };
                let state = hash.map(|(index, hash)| StateHash { index, hash });
                return Some((node, program(self.context.own_release(), state)));
            }
            let peer = PeerClient::new(raft.peer_channel(node).ok()?);
            let greet = |with_state, timeout| {
                let (mut peer, request) =
                    (peer.clone(), HelloRequest { with_state, ..HelloRequest::default() });
                async move {
                    Some(tokio::time::timeout(timeout, peer.hello(request)).await.ok()?.ok()?.into_inner())
                }
            };
            // Hashing a large state takes longer than a caller should wait for a node that is down.
            let mut hello = greet(false, HELLO_TIMEOUT).await?;
            if with_hashes && let Some(with_hash) = greet(true, STATE_HASH_TIMEOUT).await {
                hello = with_hash;
            }
            let release = crate::base::ports::peers::release_of(&hello);
            let HelloResponse { state_hash: hash, state_index: index, .. } = hello;
            let state = (!hash.is_empty()).then_some(StateHash { index, hash });
            Some((node, program(release, state)))
        };
        futures::future::join_all(nodes.map(query)).await.into_iter().flatten().collect()
    }
}

#[tonic::async_trait]
impl Backend for NodeBackend {
    fn node_id(&self) -> u64 {
        self.raft.node_id()
    }

    fn request_state(&self) -> Arc<RequestState> {
        self.context.requests.clone()
    }

    /// Calls `reader` with the applied state.
    fn with_state(&self, reader: &mut dyn FnMut(&State)) {
        self.raft.read(|state| reader(state));
    }

    fn log_now_ms(&self) -> Option<u64> {
        let term = self.raft.leadership().borrow().term;
        self.context.group.log_now_ms(term)
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.raft.applied()
    }

    fn leader(&self) -> watch::Receiver<Option<u64>> {
        self.leader_id.clone()
    }

    fn leader_channel(&self) -> Option<LeaderChannel> {
        let raft = &self.raft;
        let leader = raft.leadership().borrow().leader.filter(|l| *l != raft.node_id())?;
        let (channel, interceptor) = raft.peer_parts(leader).ok()?;
        // Each call carries this node's identity, which the leader's gate checks.
        let with_identity = IdentityInterceptor(Arc::new(move |request| interceptor.clone().call(request)));
        Some(LeaderChannel::new(channel, with_identity))
    }

    async fn barrier(&self) -> Result<(), Failure> {
        let raft = &self.raft;
        let leadership = *raft.leadership().borrow();
        if !leadership.is_leader {
            return Err(Failure::NotLeader { leader: leadership.leader });
        }
        match raft.read_barrier().await {
            Ok(_) => {
                self.context.group.await_level().await;
                Ok(())
            }
            Err(ReadError::NoLeader | ReadError::LeaderUnreachable { .. }) => {
                Err(Failure::NotLeader { leader: raft.leadership().borrow().leader })
            }
            Err(_) => Err(Failure::NoQuorum),
        }
    }

    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure> {
        match &change {
            Change::ConfirmMember { cluster, server } => {
                self.raft.read(|state| state.confirm_refusal(server)).map_or(Ok(()), Err)?;
                self.rebind_identity(cluster, server, by).await?;
            }
            // A cluster with a running reseed cannot be forgotten, so it keeps its marker.
            Change::ForgetCluster { cluster }
                if self
                    .raft
                    .read(|state| state.running_reseeds().all(|reseed| reseed.cluster != *cluster)) =>
            {
                self.remove_ownership_marker(cluster).await;
            }
            _ => {}
        }
        let submitted = self.context.group.submit(change, by, request_id.map(str::to_owned)).await;
        submitted.map_err(submit_failure)
    }

    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer> {
        let now = self.context.now_ms();
        let replica_interval_factor =
            self.context.ports.servers.probe_health().replica_interval_factor.into();
        let live = |observation: &_| LiveServer::new(observation, now, replica_interval_factor);
        let servers = self.views.with_observations(cluster, |observations| {
            observations.iter().map(|(server, observation)| (server.clone(), live(observation))).collect()
        });
        servers.unwrap_or_default()
    }

    /// Reads the transactions of `wanted` from the server's binlogs.
    async fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        let transactions = self.context.ports.servers.read_transactions(address, executed, wanted).await;
        transactions.map_err(|error| error.to_string())
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        let parts = self.context.ports.servers.export_transactions(address, selection);
        parts.map(|part| part.map_err(|error| error.to_string())).boxed()
    }

    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure> {
        let (cluster, servers) = (self.cluster(cluster)?, &self.context.ports.servers);
        let copier = servers.copier().ok_or(Failure::NotYet("a reseed"))?;
        let readings = readings::read_for_request(&**servers, &copier, &cluster, recipient).await;
        readings.map_err(|why| Failure::Refused(Refusal::Invalid(why)))
    }

    async fn binlog_position(&self, address: &Address) -> Option<String> {
        let servers = &self.context.ports.servers;
        // MySQL 8.2 renamed the statement; MariaDB and older versions of MySQL know only the old name.
        let row = match servers.query(address, "SHOW BINARY LOG STATUS").await {
            Ok(row) => row,
            Err(_) => servers.query(address, "SHOW MASTER STATUS").await.ok()?,
        };
        Some(format!("{}:{}", row.first()?.as_ref()?, row.get(1)?.as_ref()?))
    }

    fn watch_holds(&self, clusters: Vec<String>, faults: Vec<ProxyFault>) -> BoxStream<'static, pb::Hold> {
        let message = |(ticket, hold): (u64, Hold)| pb::Hold {
            cluster: hold.cluster.0,
            recovery: hold.recovery,
            expires_in_ms: hold.expires_in_ms,
            ticket,
        };
        ReceiverStream::new(self.context.proxies.subscribe(clusters, faults)).map(message).boxed()
    }

    fn proxy_faults(&self) -> Vec<ProxyFault> {
        self.context.proxies.faults().into_iter().collect()
    }

    fn confirm_hold(&self, ticket: u64) {
        self.context.proxies.confirm(ticket);
    }

    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        self.observer.facts_now(&self.context, cluster).await
    }

    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.local_problems(cluster)
    }

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.recent_local_problems(cluster)
    }

    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness> {
        self.local_readiness(cluster)
    }

    fn writes(&self, cluster: &ClusterId) -> (Writes, u64) {
        let wall_ms = self.context.ports.host.wall_ms();
        (self.assess(cluster, wall_ms), wall_ms)
    }

    async fn lock_holders(&self, server: &Address) -> Option<String> {
        self.describe_lock_holders(server).await
    }

    async fn group_problems(&self) -> Vec<(Code, String)> {
        self.local_group_problems().await
    }

    fn probes(&self, cluster: &ClusterId) -> Option<Probes> {
        Some(self.local_probes(cluster))
    }

    async fn last_seen(&self, cluster: &ClusterId) -> LastSeen {
        let of_peers = crate::base::watermarks::fetch_from_peers(&self.context, cluster).await;
        let snapshot = self.observer.snapshot(cluster.clone()).await.unwrap_or_default();
        let mut watermarks = snapshot.sets.marks.clone();
        of_peers.into_iter().for_each(|others| watermarks::merge(&mut watermarks, others));
        let facts = snapshot
            .observations
            .iter()
            .filter_map(|(server, seen)| Some((server.clone(), seen.facts.as_deref()?.clone())));
        LastSeen { facts: facts.collect(), watermarks }
    }

    fn log_health(&self) -> LogHealth {
        let raft = &self.raft;
        LogHealth {
            leader: raft.heard_leader(),
            is_leader_silent: raft.heard_leader().is_none(),
            doubt: raft.doubt_about_log(),
            followers_without_log: raft.followers_without_log(),
        }
    }

    fn node_problems(&self) -> Vec<ProblemView> {
        let mut problems = crate::observe::node_health::problems(&self.context);
        problems.extend(store_health::problems(&self.context, &self.cut_off_nodes()));
        problems
    }

    async fn problems_elsewhere(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        self.remote_problems(cluster).await
    }

    async fn members_elsewhere(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        self.remote_members(cluster).await
    }

    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        let raft = &self.raft;
        if raft.leadership().borrow().is_leader {
            return self.leader.evidence(cluster).await;
        }
        raft.read(|state| {
            let of_cluster = state.verdicts.get(cluster).into_iter().flat_map(BTreeMap::values);
            of_cluster.map(|v| DatedVerdict { verdict: v.clone(), age_ms: UNKNOWN_AGE }).collect()
        })
    }

    async fn discover(
        &self,
        request: DiscoveryRequest,
        credentials: Option<String>,
    ) -> Result<DiscoveryResult, Failure> {
        self.discover_now(request, credentials.as_deref()).await
    }

    async fn node_report(&self) -> pb::NodeReport {
        let Some((config, gauge)) = self.context.ports.host.report_sources() else {
            return pb::NodeReport::default();
        };
        pb::NodeReport {
            credentials: config.accounts().map(|(name, ..)| name.to_owned()).collect(),
            configuration: config.without_secrets(),
            metrics: quorate_web::metrics::collect(self, gauge).await.into_text(),
        }
    }

    async fn test_credentials(&self, cluster: ClusterId, name: String) -> Result<(), Failure> {
        self.try_credentials(&cluster, &name).await
    }

    async fn check(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
        is_local_only: bool,
    ) -> Result<CheckReport, Failure> {
        let mut report = self.check_now(cluster, server, is_local_only).await?;
        report.findings.extend(self.proxy_findings(cluster, server).into_iter().filter(|_| !is_local_only));
        Ok(report)
    }

    async fn check_warnings(&self, cluster: &ClusterId, server: Option<&ServerId>) -> Vec<CheckFinding> {
        self.warnings(cluster, server).await
    }

    async fn unready_replicas(&self, cluster: &ClusterId) -> Result<Vec<String>, Failure> {
        self.role_changes().unready_replicas(cluster).await
    }

    async fn plan_in(&self, state: Arc<State>, request: &RoleChange) -> Result<PlanView, Failure> {
        Ok(self.role_changes().plan_in(Some(&state), request).await?.0)
    }

    async fn plan(&self, request: &RoleChange) -> Result<PlanView, Failure> {
        let (mut plan, decision) = self.role_changes().plan(request).await?;
        plan.warnings.extend(checking::recovery_obstacles(&self.local_problems(&request.cluster)));
        if let (RecoveryKind::Switchover, Some(decision)) = (request.kind, decision) {
            let probes = self.local_probes(&request.cluster);
            if let Some(mut outlook) = self.raft.read(|state| Outlook::new(state, &request.cluster, probes)) {
                outlook.switch_over(&decision);
                plan.warnings.extend(outlook.warnings());
            }
        }
        Ok(plan)
    }

    async fn start(&self, request: &RoleChange, by: &str, request_id: Option<&str>) -> Result<u64, Failure> {
        self.role_changes().start(request, None, by, request_id).await
    }

    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure> {
        let raft = &self.raft;
        // Check this before contacting other nodes, so that a second init is reported as such even if some of
        // them are down.
        if !raft.membership().nodes.is_empty() {
            return Err(init_failure(InitError::AlreadyInitialised { node: raft.node_id() }));
        }
        let mut members = BTreeMap::new();
        for (id, address) in nodes {
            let info = match id == raft.node_id() {
                true => raft.own_info(),
                false => raft.identify(id, &address.to_string()).await.map_err(init_failure)?.info,
            };
            members.insert(id, quorate_raft::NodeInfo { node_addr: address.to_string(), ..info });
        }
        raft.init(members).await.map_err(init_failure)?;
        self.context.group.await_level().await;
        Ok(self.group().await)
    }

    async fn group(&self) -> GroupView {
        self.group_view(true).await
    }

    async fn group_without_hashes(&self) -> GroupView {
        self.group_view(false).await
    }

    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure> {
        self.change_group_audited(change, by).await
    }

    async fn backup(&self) -> Result<Backup, Failure> {
        self.barrier().await?;
        let raft = &self.raft;
        let index = *raft.applied().borrow();
        // Encoding takes time in proportion to the fleet.
        let encoder = raft.clone();
        let encoded = tokio::task::spawn_blocking(move || encoder.backup()).await;
        let encoded = encoded.map_err(|error| Failure::Internal(error.to_string()))?;
        let bytes = encoded.map_err(|error| Failure::Internal(error.to_string()))?;
        let chunks: Vec<Result<Vec<u8>, Failure>> = bytes.chunks(64 * 1024).map(|c| Ok(c.to_vec())).collect();
        Ok((index, futures::stream::iter(chunks).boxed()))
    }
}

fn role(id: u64, voter: bool, peer: &PeerStatus, leader: Option<u64>, me: u64) -> NodeRole {
    if leader == Some(id) {
        return NodeRole::Leader;
    }
    if peer.is_failing() {
        return NodeRole::Unreachable;
    }
    match (id == me || peer.answered.is_some(), voter) {
        (false, _) => NodeRole::Unknown,
        (true, true) => NodeRole::Follower,
        (true, false) => NodeRole::Learner,
    }
}

fn init_failure(error: InitError) -> Failure {
    let kind = match &error {
        InitError::AlreadyInitialised { .. } => GroupErrorKind::AlreadyInitialised,
        InitError::Unreachable { .. } => GroupErrorKind::Unreachable,
        InitError::OtherNode { .. } | InitError::NotThisNode { .. } => GroupErrorKind::OtherNode,
        InitError::Failed { .. } => GroupErrorKind::Refused,
    };
    Failure::Group { trouble: kind, why: error.to_string() }
}
