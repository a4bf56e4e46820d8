//! Load balancer checks: whether a server is the primary of its cluster, or a replica with acceptable lag.
//! They are answered from memory (the replicated state and this node's latest probes), so a node can serve
//! thousands per second.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use axum::{
    extract::{Path, Query, State as Extracted},
    http::StatusCode,
    response::{AppendHeaders, IntoResponse as _, Response},
};

use super::{HttpState, error::HttpError};
use quorate_api::backend::{Backend, LiveServer, read_state};
use quorate_core::{
    analysis::observation::ProbeResult,
    replicated::State,
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    facts::Receiver,
    server::{ClusterId, ServerId},
};

/// How long the probe results of a cluster are cached.
const CACHE_TTL: Duration = Duration::from_millis(200);
/// A probe result is valid for this many probe intervals, which tolerates two missed probes.
const MAX_AGE_INTERVALS: u64 = 3;

/// The header with the primary epoch of the cluster. A load balancer ignores a node whose epoch is out of date.
const EPOCH_HEADER: &str = "quorate-epoch";

/// An HTTP status for the load balancer, and one line of text for operators and logs.
type CheckResponse = (StatusCode, String);

/// Handles `/primary/CLUSTER/HOST:PORT`.
pub async fn primary(
    Extracted(http): Extracted<Arc<HttpState>>,
    Path((cluster, server)): Path<(String, String)>,
    Query(pairs): Query<BTreeMap<String, String>>,
) -> Response {
    if !pairs.is_empty() {
        return HttpError::invalid("the primary check takes no parameters").into_response();
    }
    if let Some(refused) = http.without_leader() {
        return refused.into_response();
    }
    read_state(http.node.as_ref(), |state| {
        check(state, &cluster, &server, |cluster, member| is_primary(state, cluster, member))
    })
}

/// Handles `/replica/CLUSTER/HOST:PORT?max_lag=5s`.
pub async fn replica(
    Extracted(http): Extracted<Arc<HttpState>>,
    Path((cluster, server)): Path<(String, String)>,
    Query(pairs): Query<BTreeMap<String, String>>,
) -> Result<Response, HttpError> {
    let max_lag = match (pairs.len(), pairs.get("max_lag")) {
        (0, _) => None,
        (1, Some(text)) => Some(
            quorate_model::duration::parse_seconds(text)
                .map_err(|_| HttpError::invalid("`max_lag` must be a duration such as 5s or 2m"))?,
        ),
        _ => return Err(HttpError::invalid("the replica check takes only the parameter `max_lag`")),
    };
    if let Some(refused) = http.without_leader() {
        return Ok(refused.into_response());
    }
    let node = http.node.as_ref();
    let id = read_state(node, |state| state.find_cluster(&cluster).ok().map(|cluster| cluster.id.clone()));
    let statuses = id.map(|id| http.replica_cache.get(node, &id)).unwrap_or_default();
    Ok(read_state(node, |state| {
        check(state, &cluster, &server, |cluster, member| {
            is_replica(state, cluster, member, &statuses, max_lag)
        })
    }))
}

impl HttpState {
    /// Returns a failed check if this node knows no leader and is configured not to answer in that case. Such
    /// a node may be partitioned from the others, which may have replaced a primary in the meantime.
    fn without_leader(&self) -> Option<CheckResponse> {
        let leaderless = !self.answers_alone && self.node.leader().borrow().is_none();
        leaderless.then(|| fail("this node knows no leader and is configured to fail checks without one"))
    }
}

fn pass(text: impl Into<String>) -> CheckResponse {
    (StatusCode::OK, text.into() + "\n")
}

fn fail(text: impl Into<String>) -> CheckResponse {
    (StatusCode::SERVICE_UNAVAILABLE, text.into() + "\n")
}

/// Looks up the server and evaluates it with `judge`. The response has the epoch header if the cluster is
/// known.
fn check(
    state: &State,
    name: &str,
    server: &str,
    judge: impl FnOnce(&Cluster, &Member) -> CheckResponse,
) -> Response {
    let unknown = |text: String| (StatusCode::NOT_FOUND, text + "\n");
    let cluster = match state.find_cluster(name) {
        Ok(cluster) => cluster,
        Err(refusal) => return unknown(refusal.to_string()).into_response(),
    };
    let answer = match server.parse::<Address>() {
        Ok(address) => match cluster.members.values().find(|member| member.address == address) {
            Some(member) => judge(cluster, member),
            None => unknown(format!("{name} has no server {address}")),
        },
        Err(error) => unknown(error.to_string()),
    };
    (AppendHeaders([(EPOCH_HEADER, cluster.epoch)]), answer).into_response()
}

fn is_primary(state: &State, cluster: &Cluster, member: &Member) -> CheckResponse {
    if let Some(why) = state.primary_in_doubt(cluster) {
        return fail(why);
    }
    let epoch = cluster.epoch;
    match cluster.primary_member() {
        Some(primary) if primary.server == member.server => pass(format!("the primary, epoch {epoch}")),
        Some(primary) => fail(format!("the primary is {}, epoch {epoch}", primary.address)),
        None => fail("there is no primary"),
    }
}

fn is_replica(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    servers: &BTreeMap<ServerId, ReplicaStatus>,
    max_lag: Option<u64>,
) -> CheckResponse {
    let Some(status) = servers.get(&member.server) else { return fail("not probed yet") };
    let is_reachable = |status: &ReplicaStatus| {
        status.reachable
            && status.age_ms.saturating_add(status.cached_at.elapsed().as_millis() as u64)
                <= status.age_max_ms
    };
    // A replica whose source has stopped or is lagging reports no lag itself, so check its intermediate
    // sources too.
    let source_of = |member: &Member| {
        let source = member.source.as_ref().filter(|source| cluster.primary.as_ref() != Some(*source))?;
        cluster.members.get(source)
    };
    let sources =
        std::iter::successors(source_of(member), |member| source_of(member)).take(cluster.members.len());
    let sources: Vec<(&Member, Option<&ReplicaStatus>)> =
        sources.map(|source| (source, servers.get(&source.server))).collect();
    let stopped = sources
        .iter()
        .find(|(_, status)| !status.is_some_and(|status| is_reachable(status) && status.replicates));
    let lag_s = status
        .lag_s
        .map(|own_lag| sources.iter().filter_map(|(_, status)| (*status)?.lag_s).fold(own_lag, u64::max));
    match (stopped, lag_s) {
        _ if cluster.primary.as_ref() == Some(&member.server) => fail("the primary"),
        _ if !member.is_in_service() => {
            fail("quarantined, replaced or its identity changed; see `quorate topology`")
        }
        _ if state.downtimes.contains_key(&member.server) => fail("in downtime"),
        _ if !is_reachable(status) => fail("unreachable"),
        _ if !status.replicates => fail("not replicating"),
        _ if status.is_offline => fail("in offline_mode"),
        _ if status.connections_exhausted => fail("all of its max_connections are in use"),
        (Some((source, _)), _) => fail(format!("its source {} is not replicating", source.address)),
        (None, None) => fail("replication lag is unknown"),
        (None, Some(lag)) if max_lag.is_some_and(|max| lag > max) => fail(format!("{lag} s behind")),
        (None, Some(lag)) => pass(format!("a replica, {lag} s behind")),
    }
}

/// This node's latest probe result for a server.
#[derive(Debug, Clone)]
struct ReplicaStatus {
    cached_at: Instant,
    /// Age of the probe result when it was cached.
    age_ms: u64,
    /// Age up to which the probe result is valid.
    age_max_ms: u64,
    reachable: bool,
    replicates: bool,
    connections_exhausted: bool,
    is_offline: bool,
    lag_s: Option<u64>,
}

/// Cached probe results of the clusters for which replica checks were requested.
#[derive(Default)]
pub struct ReplicaCache(Mutex<HashMap<ClusterId, (Instant, Servers)>>);

type Servers = Arc<BTreeMap<ServerId, ReplicaStatus>>;

impl ReplicaCache {
    fn get(&self, node: &dyn Backend, cluster: &ClusterId) -> Servers {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, seen)) = cache.get(cluster).filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            return seen.clone();
        }
        let live = node.live(cluster);
        let seen: Servers = Arc::new(read_state(node, |state| {
            let members = state.clusters.get(cluster);
            let entry = |(server, live): (&ServerId, &LiveServer)| {
                let cluster = members?;
                Some((server.clone(), replica_status(state, cluster, cluster.members.get(server)?, live)))
            };
            live.iter().filter_map(entry).collect()
        }));
        cache.insert(cluster.clone(), (Instant::now(), seen.clone()));
        seen
    }
}

fn replica_status(state: &State, cluster: &Cluster, member: &Member, live: &LiveServer) -> ReplicaStatus {
    let (facts, age_ms) = live.facts.as_ref().map_or((None, u64::MAX), |(facts, age)| (Some(facts), *age));
    let channel = facts.and_then(|facts| cluster.channel_of(member, facts));
    ReplicaStatus {
        cached_at: Instant::now(),
        age_ms,
        age_max_ms: live.interval_ms(state.policy_of(&cluster.id), false).saturating_mul(MAX_AGE_INTERVALS),
        reachable: live.last_attempt.as_ref().is_none_or(|(end, _)| *end == ProbeResult::Answered),
        replicates: channel.is_some_and(|c| c.receiver == Receiver::Running && c.applier_running),
        connections_exhausted: facts
            .and_then(|facts| facts.connections)
            .is_some_and(|(open, max)| open >= max),
        is_offline: facts.is_some_and(|facts| facts.offline_mode == Some(true)),
        lag_s: channel.and_then(|c| c.lag_s),
    }
}

/// Handles `/health/live`, which succeeds whenever the process is running.
pub async fn live() -> CheckResponse {
    pass("alive")
}

/// Handles `/health/ready`, which succeeds if this node knows a leader and holds the log.
pub async fn ready(Extracted(state): Extracted<Arc<HttpState>>) -> CheckResponse {
    let leader = *state.node.leader().borrow();
    match (leader, state.node.log_health().doubt) {
        (Some(leader), None) => pass(format!("node {leader} is the leader")),
        (Some(_), Some(doubt)) => fail(doubt),
        (None, _) => fail("this node knows no leader"),
    }
}

/// Handles `/health/leader`, which succeeds if this node is the leader.
pub async fn leader(Extracted(state): Extracted<Arc<HttpState>>) -> CheckResponse {
    match *state.node.leader().borrow() {
        Some(leader) if leader == state.node.node_id() => pass("this node is the leader"),
        Some(leader) => fail(format!("node {leader} is the leader")),
        None => fail("this node knows no leader"),
    }
}
