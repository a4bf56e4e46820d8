//! Checks for load balancers: whether a server is the primary of its cluster, or a replica that is close enough behind. Answered
//! from memory, by what the group last agreed on and what this node saw last: thousands a second.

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

use super::{Inside, refused::Refused};
use crate::{
    api::backend::{Backend, LiveServer, look},
    core::{
        analysis::observation::AttemptEnd,
        replicated::State,
        structure::{Cluster, Member, MemberState},
    },
    model::{
        address::Address,
        facts::Receiver,
        server::{ClusterId, ServerId},
    },
};

/// What is seen of a cluster's servers is taken anew after this.
const SEEN_FOR: Duration = Duration::from_millis(200);
/// A reading is good for as many intervals as it takes to miss two.
const INTERVALS: u64 = 3;

/// The header with the primary epoch of the cluster. A load balancer ignores a node whose epoch is out of date.
const EPOCH_HEADER: &str = "quorate-epoch";

/// One line for people and logs; load balancers look at the status.
type Answer = (StatusCode, String);

/// `/primary/CLUSTER/HOST:PORT`.
pub async fn primary(
    Extracted(inside): Extracted<Arc<Inside>>,
    Path((cluster, server)): Path<(String, String)>,
    Query(pairs): Query<BTreeMap<String, String>>,
) -> Response {
    if !pairs.is_empty() {
        return Refused::invalid("the check for the primary takes no parameters").into_response();
    }
    if let Some(refused) = inside.without_leader() {
        return refused.into_response();
    }
    look(inside.node.as_ref(), |state| check(state, &cluster, &server, is_primary))
}

/// `/replica/CLUSTER/HOST:PORT?max_lag=5s`.
pub async fn replica(
    Extracted(inside): Extracted<Arc<Inside>>,
    Path((cluster, server)): Path<(String, String)>,
    Query(pairs): Query<BTreeMap<String, String>>,
) -> Result<Response, Refused> {
    let max_lag = match (pairs.len(), pairs.get("max_lag")) {
        (0, _) => None,
        (1, Some(text)) => Some(
            crate::model::duration::parse_seconds(text)
                .map_err(|_| Refused::invalid("`max_lag` must be a duration such as 5s or 2m"))?,
        ),
        _ => return Err(Refused::invalid("a replica is asked for by `max_lag` only")),
    };
    if let Some(refused) = inside.without_leader() {
        return Ok(refused.into_response());
    }
    let node = inside.node.as_ref();
    let id = look(node, |state| state.find_cluster(&cluster).ok().map(|cluster| cluster.id.clone()));
    let seen = id.map(|id| inside.seen.of(node, &id)).unwrap_or_default();
    Ok(look(node, |state| {
        check(state, &cluster, &server, |cluster, member| is_replica(state, cluster, member, &seen, max_lag))
    }))
}

impl Inside {
    /// A node that knows no leader may be cut off from the others, which may have replaced a primary.
    fn without_leader(&self) -> Option<Answer> {
        let leaderless = !self.answers_alone && self.node.leader().borrow().is_none();
        leaderless.then(|| no("this node knows no leader, and is set to answer nothing then"))
    }
}

fn yes(text: impl Into<String>) -> Answer {
    (StatusCode::OK, text.into() + "\n")
}

fn no(text: impl Into<String>) -> Answer {
    (StatusCode::SERVICE_UNAVAILABLE, text.into() + "\n")
}

/// Finds the server and judges it. The response has the epoch header if the cluster is known.
fn check(
    state: &State,
    name: &str,
    server: &str,
    judge: impl FnOnce(&Cluster, &Member) -> Answer,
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

fn is_primary(cluster: &Cluster, member: &Member) -> Answer {
    let epoch = cluster.epoch;
    match cluster.primary_member() {
        Some(primary) if primary.server == member.server => yes(format!("the primary, epoch {epoch}")),
        Some(primary) => no(format!("the primary is {}, epoch {epoch}", primary.address)),
        None => no("there is no primary"),
    }
}

fn is_replica(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    servers: &BTreeMap<ServerId, Seen>,
    max_lag: Option<u64>,
) -> Answer {
    let Some(seen) = servers.get(&member.server) else { return no("not seen yet") };
    let age_max_ms = state.policy_of(&cluster.id).replica_probe_interval_ms.saturating_mul(INTERVALS);
    let answers = |seen: &Seen| {
        seen.answers && seen.age_ms.saturating_add(seen.at.elapsed().as_millis() as u64) <= age_max_ms
    };
    // Below a source that has stopped or lags, a replica reports no lag of its own.
    let source_of = |member: &Member| {
        let source = member.source.as_ref().filter(|source| cluster.primary.as_ref() != Some(*source))?;
        cluster.members.get(source)
    };
    let sources =
        std::iter::successors(source_of(member), |member| source_of(member)).take(cluster.members.len());
    let sources: Vec<(&Member, Option<&Seen>)> =
        sources.map(|source| (source, servers.get(&source.server))).collect();
    let stopped = sources.iter().find(|(_, seen)| !seen.is_some_and(|seen| answers(seen) && seen.replicates));
    let lag_s =
        seen.lag_s.map(|own| sources.iter().filter_map(|(_, seen)| (*seen)?.lag_s).fold(own, u64::max));
    match (stopped, lag_s) {
        _ if cluster.primary.as_ref() == Some(&member.server) => no("the primary"),
        _ if member.state != MemberState::Normal => no("set aside; `quorate topology` says why"),
        _ if state.downtimes.contains_key(&member.server) => no("in downtime"),
        _ if !answers(seen) => no("does not answer"),
        _ if !seen.replicates => no("does not replicate"),
        _ if seen.full => no("all of its max_connections are in use"),
        (Some((source, _)), _) => no(format!("its source {} does not replicate", source.address)),
        (None, None) => no("does not say how far behind it is"),
        (None, Some(lag)) if max_lag.is_some_and(|most| lag > most) => no(format!("{lag} s behind")),
        (None, Some(lag)) => yes(format!("a replica, {lag} s behind")),
    }
}

/// What this node saw of a server.
#[derive(Debug, Clone)]
struct Seen {
    at: Instant,
    /// How old the reading was then.
    age_ms: u64,
    answers: bool,
    replicates: bool,
    full: bool,
    lag_s: Option<u64>,
}

/// What was seen of each cluster that is asked for.
#[derive(Default)]
pub struct Sight(Mutex<HashMap<ClusterId, (Instant, Servers)>>);

type Servers = Arc<BTreeMap<ServerId, Seen>>;

impl Sight {
    fn of(&self, node: &dyn Backend, cluster: &ClusterId) -> Servers {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, seen)) = known.get(cluster).filter(|(at, _)| at.elapsed() < SEEN_FOR) {
            return seen.clone();
        }
        let live = node.live(cluster);
        let seen: Servers = Arc::new(look(node, |state| {
            let members = state.clusters.get(cluster);
            let one = |(server, live): (&ServerId, &LiveServer)| {
                let cluster = members?;
                Some((server.clone(), seen(cluster, cluster.members.get(server)?, live)))
            };
            live.iter().filter_map(one).collect()
        }));
        known.insert(cluster.clone(), (Instant::now(), seen.clone()));
        seen
    }
}

fn seen(cluster: &Cluster, member: &Member, live: &LiveServer) -> Seen {
    let (facts, age_ms) = live.facts.as_ref().map_or((None, u64::MAX), |(facts, age)| (Some(facts), *age));
    let channel = facts.and_then(|facts| cluster.channel_of(member, facts));
    Seen {
        at: Instant::now(),
        age_ms,
        answers: live.last_attempt.as_ref().is_none_or(|(end, _)| *end == AttemptEnd::Answered),
        replicates: channel.is_some_and(|c| c.receiver == Receiver::Running && c.applier_running),
        full: facts.and_then(|facts| facts.connections).is_some_and(|(open, max)| open >= max),
        lag_s: channel.and_then(|c| c.lag_s),
    }
}

/// `/health/live`: the program runs.
pub async fn live() -> Answer {
    yes("alive")
}

/// `/health/ready`: it can answer everything.
pub async fn ready(Extracted(inside): Extracted<Arc<Inside>>) -> Answer {
    match *inside.node.leader().borrow() {
        Some(leader) => yes(format!("node {leader} leads")),
        None => no("this node knows no leader"),
    }
}

/// `/health/leader`: this node leads.
pub async fn leader(Extracted(inside): Extracted<Arc<Inside>>) -> Answer {
    match *inside.node.leader().borrow() {
        Some(leader) if leader == inside.node.node_id() => yes("this node leads"),
        Some(leader) => no(format!("node {leader} leads")),
        None => no("this node knows no leader"),
    }
}
