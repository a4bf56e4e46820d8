//! The interface between the API and the node that it runs on. The daemon implements it, and the API's tests
//! use a fake.
//!
//! The API resolves names, formats refusals and forwards calls. `core` decides what is allowed, and the
//! implementation of this interface carries it out.

mod group;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::stream::BoxStream;
use tokio::sync::{Semaphore, watch};
use tonic::{
    Request, Status,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use quorate_core::{
    agreement::DatedVerdict,
    analysis::{
        Code,
        observation::{Observation, ProbeResult},
    },
    plan::{
        proxies::ProxyFault,
        readiness::{Probes, Readiness, assessment::Writes},
        reseed::Readings,
    },
    refusal::{Considered, Refusal},
    replicated::{Change, Outcome, RecoveryKind, State, recovery::Waiver},
    step::Step,
    structure::{Durability, Member},
};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    policy::Policy,
    server::{ClusterId, ServerId},
};
use quorate_proto::v1 as pb;

pub use self::group::{GroupChange, GroupView, LogHealth, NodeRole, NodeView, Program, StateHash};

/// The error of a backend call.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The request was refused, and nothing was changed.
    #[error("{0}")]
    Refused(Refusal),
    /// Nothing was done, because this node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<u64>,
    },
    /// Nothing was done, because a majority of the nodes is not reachable.
    #[error("no quorum: a majority of the nodes is not reachable")]
    NoQuorum,
    /// The change was proposed, and may take effect now, later or never.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// A part of the request took effect and the rest failed. The text says which, and what to do.
    #[error("{0}")]
    Incomplete(String),
    /// A database server cannot be used as requested.
    #[error("{address}: {why}")]
    Server {
        trouble: ServerErrorKind,
        address: Address,
        /// One sentence that says what was observed and what to do. It never contains a secret.
        why: String,
    },
    /// This node has run out of files or ports. Nothing was done, and no server is at fault.
    #[error("{0}")]
    Exhausted(String),
    /// Nothing was done, because too many requests wait for the same servers.
    #[error("too many different requests wait for these servers (limit: {0}); nothing was done, try again")]
    Overloaded(usize),
    /// The Raft group cannot be changed as requested.
    #[error("{why}")]
    Group {
        trouble: GroupErrorKind,
        /// One sentence that explains the error.
        why: String,
    },
    /// This version does not support the request.
    #[error("{0} is not supported by this version")]
    NotYet(&'static str),
    /// A bug in Quorate.
    #[error("{0}")]
    Internal(String),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The reason why a database server cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerErrorKind {
    /// The connection failed.
    Unreachable,
    /// The password is wrong, or a privilege is missing.
    LoginFailed,
    /// The peer is not a MySQL or MariaDB server, or its version is not supported.
    NotAServer,
    /// Two servers of one topology have the same `server_id` or `server_uuid`.
    DuplicateId,
    /// The servers form a replication loop.
    Loop,
}

/// The reason why the Raft group cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupErrorKind {
    /// `init` has already been run.
    AlreadyInitialised,
    /// `init` has not been run yet.
    NotInitialised,
    /// This node is no longer a member: it was removed, wiped or replaced.
    NotAMember,
    /// A node that the request names does not respond.
    Unreachable,
    /// The address belongs to a different node, or to a node of another group.
    OtherNode,
    /// The group has no such node.
    UnknownNode,
    /// The change would not be safe at the moment.
    Refused,
    /// Another membership change is in progress.
    Busy,
}

/// This node's latest probe results for one server.
#[derive(Debug, Clone, PartialEq)]
pub struct LiveServer {
    /// The facts from the last successful probe, and their age in milliseconds.
    pub facts: Option<(Arc<ServerFacts>, u64)>,
    /// The result of the last probe, and its age in milliseconds.
    pub last_attempt: Option<(ProbeResult, u64)>,
    /// The factor by which this node stretches the probe interval of replicas while it is overloaded.
    pub replica_interval_factor: u64,
    /// The result of the last inspection.
    pub access: Option<Arc<quorate_model::access::Access>>,
}

impl LiveServer {
    /// Returns an observation as it is at `now_ms`.
    pub fn new(observation: &Observation, now_ms: u64, replica_interval_factor: u64) -> Self {
        let age = |at_ms: u64| now_ms.saturating_sub(at_ms);
        Self {
            facts: observation.facts.clone().zip(observation.answered_ms.map(age)),
            last_attempt: observation.last_attempt.clone().map(|(at_ms, end)| (end, age(at_ms))),
            replica_interval_factor,
            access: observation.access.clone(),
        }
    }

    /// Returns the interval at which this node currently probes the server.
    pub fn interval_ms(&self, policy: &Policy, is_primary: bool) -> u64 {
        match is_primary {
            true => policy.primary_probe_interval_ms,
            false => policy.replica_probe_interval_ms.saturating_mul(self.replica_interval_factor),
        }
    }
}

pub use quorate_core::report::problems::ProblemView;

/// The age that a follower reports for a verdict, because only the leader knows the real age.
pub const UNKNOWN_AGE: u64 = u64::MAX;

/// The names of the checks for current problems and for the size of the group.
pub const PROBLEMS_CHECK: &str = "problems";
pub const GROUP_CHECK: &str = "group";

/// A request to discover a replication topology.
#[derive(Debug, Clone, PartialEq)]
pub struct DiscoveryRequest {
    /// Any server of the topology.
    pub address: Address,
    /// The name to give a new cluster.
    pub alias: Option<String>,
    /// Report the result without committing it.
    pub dry_run: bool,
    /// Adopt the cluster even if its ownership marker names another Quorate group.
    pub take_over: bool,
    /// The caller, for the audit log.
    pub by: String,
    /// The client's request id.
    pub request_id: Option<String>,
}

/// The result of a discovery.
#[derive(Debug, Clone, PartialEq)]
pub struct DiscoveryResult {
    /// The cluster that was adopted, or that would be in a dry run.
    pub cluster: ClusterId,
    pub alias: Option<String>,
    /// Whether the cluster was unknown before.
    pub adopted: bool,
    /// The primary, if exactly one was found.
    pub primary: Option<ServerId>,
    pub members: Vec<Member>,
    /// The semi-sync that the servers have.
    pub durability: Durability,
    /// Findings that an operator should check.
    pub warnings: Vec<String>,
    /// The log index of the adoption or change, or 0 if nothing was committed.
    pub index: u64,
}

/// A request to plan or start a change of primary.
#[derive(Debug, Clone, PartialEq)]
pub struct RoleChange {
    /// `Failover` is valid only for plans, and shows what would happen if the primary died now.
    pub kind: RecoveryKind,
    pub cluster: ClusterId,
    /// The requested candidate.
    pub to: Option<ServerId>,
    /// The safety rules that the caller has explicitly waived.
    pub waived: Vec<Waiver>,
    /// Whether sessions that are writing may be killed.
    pub kill_writers: bool,
    /// The candidate of the plan that an operator has confirmed. It wins among equals, and overrides nothing.
    pub shown: Option<ServerId>,
}

/// The plan for a change of primary.
#[derive(Debug, Clone, PartialEq)]
pub struct PlanView {
    /// The primary epoch in which it was made.
    pub epoch: u64,
    pub old_primary: ServerId,
    /// The server that would be promoted.
    pub candidate: Option<ServerId>,
    /// Every member, with the reason why it was or was not chosen.
    pub considered: Vec<Considered>,
    /// The transactions that would be lost, as far as is known now.
    pub lost: Option<GtidSet>,
    /// The least number of them.
    pub lost_count: u64,
    pub risks: quorate_core::plan::preview::Risks,
    /// The stages in order. The steps of one stage run in parallel.
    pub stages: Vec<(String, Vec<Step>)>,
    /// The reasons why the change would be refused now.
    pub refused_by: Vec<Refusal>,
    pub warnings: Vec<String>,
    /// The replicas that would keep their source.
    pub left_alone: Vec<ServerId>,
}

/// The log index of a backup, and the stream of its bytes.
pub type Backup = (u64, BoxStream<'static, Result<Vec<u8>, Failure>>);

/// A connection to the leader's node port.
pub type LeaderChannel = InterceptedService<Channel, IdentityInterceptor>;

/// An interceptor that adds this node's identity to a forwarded call, so that the leader admits it.
#[derive(Clone)]
pub struct IdentityInterceptor(pub Arc<AddIdentity>);

/// A function that adds this node's identity to one call.
pub type AddIdentity = dyn Fn(Request<()>) -> Result<Request<()>, Status> + Send + Sync;

impl IdentityInterceptor {
    /// Returns an interceptor that adds nothing.
    pub fn bare() -> Self {
        Self(Arc::new(Ok))
    }
}

impl Interceptor for IdentityInterceptor {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        (self.0)(request)
    }
}

/// The result of `quorate check`.
#[derive(Debug, Clone, Default)]
pub struct CheckReport {
    pub findings: Vec<CheckFinding>,
    /// The addresses of the servers that were checked.
    pub servers: Vec<String>,
    /// The nodes that ran the checks.
    pub nodes: Vec<u64>,
}

/// One finding of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFinding {
    /// The name of the check.
    pub check: String,
    /// The address of the server. Empty if the finding is about a node.
    pub server: String,
    /// A description of the problem.
    pub text: String,
    /// The suggested fix.
    pub mend: String,
    /// The nodes that reported the finding.
    pub nodes: BTreeSet<u64>,
}

pub(crate) const REHEARSALS_MAX: usize = 4;
pub(crate) const FLEET_LISTS_MAX: usize = 8;

/// What the requests on all ports of one node share.
pub struct RequestState {
    /// Held from planning an operation until it is committed, so that the next plan takes it into account. Two
    /// plans that each leave enough semi-sync replicas could leave none when combined.
    pub planning: tokio::sync::Mutex<()>,
    /// Held by each dry run of a drain, which has copies of the whole state.
    pub(crate) rehearsals: Semaphore,
    /// Held while a list of a large fleet is built.
    pub(crate) fleet_lists: Semaphore,
}

impl Default for RequestState {
    fn default() -> Self {
        Self {
            planning: Default::default(),
            rehearsals: Semaphore::new(REHEARSALS_MAX),
            fleet_lists: Semaphore::new(FLEET_LISTS_MAX),
        }
    }
}

/// The node's functions that the API uses. The implementation must put a timeout on every call.
#[tonic::async_trait]
pub trait Backend: Send + Sync + 'static {
    fn node_id(&self) -> u64;

    /// Returns the state that the node's requests share. It is called once for each port.
    fn request_state(&self) -> Arc<RequestState>;

    /// Calls `see` once with the state that this node has applied. The closure must be short and must not
    /// block.
    fn with_state(&self, see: &mut dyn FnMut(&State));

    /// Returns the current log time, if this node knows it. The state's own log time advances only with log
    /// entries.
    fn log_now_ms(&self) -> Option<u64>;

    /// Returns the latest log index that this node has applied. Once an index is visible here, `look` shows
    /// its effects.
    fn applied(&self) -> watch::Receiver<u64>;

    /// Returns the leader, as far as this node knows.
    fn leader(&self) -> watch::Receiver<Option<u64>>;

    /// Returns a channel to the leader's node port, which serves the same services to other nodes. Returns
    /// `None` if no leader is known or this node is the leader.
    fn leader_channel(&self) -> Option<LeaderChannel>;

    /// Waits until a majority has confirmed this node's leadership and this node has applied everything that
    /// was acknowledged before the call.
    async fn barrier(&self) -> Result<(), Failure>;

    /// Proposes a change and waits until it is applied. Returns its log index and the result of `apply`. A
    /// refusal is returned as an [`Outcome`], not as a [`Failure`].
    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure>;

    /// Returns this node's latest probe results for each member.
    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer>;

    /// Queries every member now, and returns the facts of those that respond.
    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts>;

    /// Reads the transactions in `wanted` from a server's binlogs. `executed` is the server's executed GTID
    /// set; on MariaDB, only its part before the wanted transactions.
    async fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String>;

    /// Returns the selected transactions from a server's binlogs, as the parts of a binlog file.
    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>>;

    /// Reads the members of a cluster and the server at `recipient`, for the plan of a reseed.
    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure>;

    /// Reads the members of a cluster and the tail of one of them, for the plan of a rewind.
    async fn read_for_rewind(&self, cluster: &ClusterId, server: &Address) -> Result<Readings, Failure>;

    /// Returns the end of a server's binlog as `FILE:POSITION`, if it can be read.
    async fn binlog_position(&self, address: &Address) -> Option<String>;

    /// Returns the warnings of `check` about a cluster, or about one server of it.
    async fn check_warnings(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
    ) -> Result<Vec<CheckFinding>, Failure>;

    /// Returns a sentence for each replica that receives nothing, or on which a lock blocks writes.
    async fn unready_replicas(&self, cluster: &ClusterId) -> Result<Vec<String>, Failure>;

    /// Registers a proxy of these clusters, and its faults, until the stream is dropped.
    fn watch_holds(&self, clusters: Vec<String>, faults: Vec<ProxyFault>) -> BoxStream<'static, pb::Hold>;

    /// Returns the faults that the proxies of all nodes report.
    fn proxy_faults(&self) -> Vec<ProxyFault>;

    /// Records that a proxy holds its clients.
    fn confirm_hold(&self, ticket: u64);

    /// Returns the problems that this node observes in a cluster.
    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView>;

    /// Returns a cluster's problems for a reader of many clusters. In a large fleet, they may come from a
    /// recent evaluation if no server of the cluster has changed its status since.
    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView>;

    /// Returns the replicas that a cluster's members list, and to which this node may not log in, each with its source.
    fn unnamed_replicas(&self, cluster: &ClusterId) -> Vec<(Address, Address)>;

    /// Returns whether a cluster's primary would be replaced if it failed now. In a large fleet, the answer is as
    /// recent as the problems that were last returned for the cluster.
    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness>;

    /// Returns whether a cluster takes writes, and the present time in Unix milliseconds.
    fn writes(&self, cluster: &ClusterId) -> (Writes, u64);

    /// Reads what holds up a server's SQL thread or its commits.
    async fn holdup(&self, server: &Address) -> quorate_core::plan::readiness::assessment::Holdup;

    /// Returns the problems of the group that this node sees, such as a dead node.
    async fn group_problems(&self) -> Vec<(Code, String)>;

    /// Returns this node's inputs for evaluating a cluster's readiness after a planned change.
    fn probes(&self, cluster: &ClusterId) -> Option<Probes>;

    /// Returns what the nodes have last seen of a cluster's servers, including those that no longer respond.
    async fn last_seen(&self, cluster: &ClusterId) -> quorate_core::plan::declared_primary::LastSeen;

    /// Returns whether this node and its followers hold the log.
    fn log_health(&self) -> LogHealth;

    /// Returns the problems of this node itself, which belong to no cluster.
    fn node_problems(&self) -> Vec<ProblemView>;

    /// Returns the problems that each of the other nodes observes in the cluster with this id, or in all
    /// clusters if the id is empty. Nodes that do not respond in time are left out.
    async fn problems_elsewhere(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>>;

    /// Returns each other node's view of the members of a cluster. Nodes that do not respond in time are left
    /// out.
    async fn members_elsewhere(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>>;

    /// Returns each node's latest verdict with its age on the leader. A follower returns the verdicts in the
    /// log, each with [`UNKNOWN_AGE`].
    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict>;

    /// Returns this node's configuration, without secrets, and its metrics.
    async fn node_report(&self) -> pb::NodeReport;

    /// Discovers a whole replication topology and commits it. `credentials` names the set to log in with.
    async fn discover(
        &self,
        request: DiscoveryRequest,
        credentials: Option<String>,
    ) -> Result<DiscoveryResult, Failure>;

    /// Tests whether a cluster's servers accept a set of credentials.
    async fn test_credentials(&self, cluster: ClusterId, name: String) -> Result<(), Failure>;

    /// Checks the prerequisites of a failover on one server or on the whole cluster. With `own`, only this
    /// node runs the checks.
    async fn check(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
        own: bool,
    ) -> Result<CheckReport, Failure>;

    /// Plans a change of primary. This may read servers, but changes nothing.
    async fn plan(&self, request: &RoleChange) -> Result<PlanView, Failure>;

    /// Plans a change of primary as if the replicated state were `state`.
    async fn plan_in(&self, state: Arc<State>, request: &RoleChange) -> Result<PlanView, Failure>;

    /// Starts a change of primary, unless the primary epoch is no longer `epoch`. Returns the id of the recovery record once the start is committed.
    async fn start(
        &self,
        request: &RoleChange,
        epoch: u64,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure>;

    /// Creates a new Raft group from these nodes.
    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure>;

    /// Returns this node's view of the group.
    async fn group(&self) -> GroupView;

    /// Returns this node's view of the group, in which the nodes' state hashes may be missing.
    async fn group_without_hashes(&self) -> GroupView;

    /// Changes the group's membership or leader, and returns a human-readable description of what was done.
    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure>;

    /// Returns a backup of the current replicated state.
    async fn backup(&self) -> Result<Backup, Failure>;
}

/// Returns the result of `read` on the state that this node has applied.
pub fn read_state<T>(backend: &dyn Backend, read: impl FnOnce(&State) -> T) -> T {
    let mut read = Some(read);
    let mut result = None;
    backend.with_state(&mut |state| {
        if let Some(read) = read.take() {
            result = Some(read(state));
        }
    });
    result.expect("`Backend::with_state` calls its closure before it returns")
}
