//! The node's implementation of the API backend: reads, submissions, discovery, plans and group membership
//! changes.

mod assessment;
mod binding;
mod checking;
mod discovering;
mod group_health;
mod group_view;
mod membership;
mod outside;
mod problem_history;
mod problems;
mod reach;
mod readiness;
mod sharing;
mod upgrade;
mod warnings;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Interceptor;

use super::readings::{self, Line};
use crate::{
    act::{driver::proxies::Hold, publisher::store_health},
    base::context::NodeContext,
    lead::{
        leader::LeaderHandle,
        procedure::reseed::readings::read_for_request,
        role_changes::{RoleChanges, submit_failure},
    },
    observe::{
        discovery::Discovery,
        observer::{ObserverHandle, Snapshots},
    },
};
use quorate_api::backend::{
    Backend, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure, GroupChange,
    GroupErrorKind, GroupView, IdentityInterceptor, LeaderChannel, LiveServer, LogHealth, PlanView,
    ProblemView, RequestState, RoleChange, UNKNOWN_AGE,
};
use quorate_core::{
    agreement::DatedVerdict,
    analysis::Code,
    plan::{
        declared_primary::LastSeen,
        proxies::ProxyFault,
        readiness::{Probes, Readiness, assessment::Writes},
        reseed::Readings,
        watermarks,
    },
    refusal::Refusal,
    replicated::{Change, Outcome, State},
    structure::Cluster,
};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, Flavor, ServerId, Version},
};
use quorate_proto::v1 as pb;
use quorate_raft::{InitError, Raft, ReadError};

/// How long a status waits for the holders of a lock, which it can do without.
const LOCK_HOLDERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The [`Backend`] of a real node.
#[derive(Clone)]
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
    pub readings: Arc<readings::Readings>,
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
        let (at, what) = (address.clone(), format!("transactions {wanted}"));
        let read = self.shared(Line::Queries(address.clone()), what, async move |node| {
            node.context.ports.servers.read_transactions(&at, executed, wanted).await
        });
        read.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.export_in_turn(address, selection)
    }

    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure> {
        let (id, recipient) = (cluster.clone(), recipient.clone());
        self.shared(Line::Checks(id.clone()), format!("reseed {recipient}"), async move |node| {
            let (cluster, servers) = (node.cluster(&id)?, &node.context.ports.servers);
            let copier = servers.copier().ok_or(Failure::NotYet("a reseed"))?;
            let readings = read_for_request(&**servers, &copier, &cluster, &recipient).await;
            readings.map_err(|why| Failure::Refused(Refusal::Invalid(why)))
        })
        .await?
    }

    async fn read_for_rewind(&self, cluster: &ClusterId, server: &Address) -> Result<Readings, Failure> {
        let (id, server) = (cluster.clone(), server.clone());
        self.shared(Line::Checks(id.clone()), format!("rewind {server}"), async move |node| {
            let (cluster, servers) = (node.cluster(&id)?, &node.context.ports.servers);
            let copier = servers.copier().ok_or(Failure::NotYet("a rewind"))?;
            Ok(crate::lead::procedure::reseed::readings::read_for_rewind(
                &**servers, &copier, &cluster, &server,
            )
            .await)
        })
        .await?
    }

    async fn binlog_position(&self, address: &Address) -> Option<String> {
        // MySQL 8.2 renamed the statement.
        let member = self.raft.read(|state| Some(state.member_at(address)?.1.clone()))?;
        let is_renamed = member.identity.flavor == Flavor::MySql
            && member.version.parse::<Version>().ok()?.at_least((8, 2, 0));
        let sql = if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" };
        let read = self.shared(Line::Queries(address.clone()), sql.to_owned(), async move |node| {
            node.context.ports.servers.query(&member.address, sql).await
        });
        let row = read.await.ok()?.ok()?;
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
        let id = cluster.clone();
        let read = async move |node: Self| node.observer.facts_now(&node.context, &id).await;
        self.shared(Line::Probes(cluster.clone()), String::new(), read).await.unwrap_or_default()
    }

    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.local_problems(cluster)
    }

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.recent_local_problems(cluster)
    }

    fn unnamed_replicas(&self, cluster: &ClusterId) -> Vec<(Address, Address)> {
        self.list_unnamed_replicas(cluster)
    }

    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness> {
        self.local_readiness(cluster)
    }

    fn writes(&self, cluster: &ClusterId) -> (Writes, u64) {
        let wall_ms = self.context.ports.host.wall_ms();
        (self.assess(cluster, wall_ms), wall_ms)
    }

    async fn holdup(&self, server: &Address) -> quorate_core::plan::readiness::assessment::Holdup {
        let address = server.clone();
        let read = async move |node: Self| node.read_holdup(&address).await;
        let holders = self.shared(Line::Queries(server.clone()), "lock holders".to_owned(), read);
        self.context.within(LOCK_HOLDERS_TIMEOUT, holders).await.and_then(Result::ok).unwrap_or_default()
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
        let (line, what) = (Line::Checks(cluster.clone()), format!("credentials {name}"));
        self.shared(line, what, async move |node| node.try_credentials(&cluster, &name).await).await?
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

    async fn check_warnings(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
    ) -> Result<Vec<CheckFinding>, Failure> {
        let (id, only, what) = (cluster.clone(), server.cloned(), format!("warnings {server:?}"));
        self.shared(Line::Checks(id.clone()), what, async move |node| node.warnings(&id, only.as_ref()).await)
            .await
    }

    async fn unready_replicas(&self, cluster: &ClusterId) -> Result<Vec<String>, Failure> {
        let id = cluster.clone();
        let read = async move |node: Self| node.role_changes().unready_replicas(&id).await;
        self.shared(Line::Plans(cluster.clone()), "unready replicas".to_owned(), read).await?
    }

    async fn plan_in(&self, state: Arc<State>, request: &RoleChange) -> Result<PlanView, Failure> {
        let (request, what) = (request.clone(), format!("{request:?} in {state:p}"));
        self.shared(Line::Plans(request.cluster.clone()), what, async move |node| {
            Ok(node.role_changes().plan_in(Some(&state), &request).await?.0)
        })
        .await?
    }

    async fn plan(&self, request: &RoleChange) -> Result<PlanView, Failure> {
        let (request, what) = (request.clone(), format!("{request:?}"));
        self.shared(Line::Plans(request.cluster.clone()), what, async move |node| {
            node.plan_with_warnings(&request).await
        })
        .await?
    }

    async fn start(
        &self,
        request: &RoleChange,
        epoch: u64,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        self.start_in_turn(request, epoch, by, request_id).await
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
        // It goes on if the client leaves, and until then no other backup begins.
        let turn = self.readings.turn(Line::Backups).await?;
        let encoded = tokio::task::spawn_blocking(move || (encoder.backup(), drop(turn)).0).await;
        let encoded = encoded.map_err(|error| Failure::Internal(error.to_string()))?;
        let bytes = encoded.map_err(|error| Failure::Internal(error.to_string()))?;
        let chunks: Vec<Result<Vec<u8>, Failure>> = bytes.chunks(64 * 1024).map(|c| Ok(c.to_vec())).collect();
        Ok((index, futures::stream::iter(chunks).boxed()))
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
