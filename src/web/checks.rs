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

/// One line for people and logs; load balancers look at the status.
type Answer = (StatusCode, String);

/// `/primary/CLUSTER/HOST:PORT`.
pub async fn primary(
    Extracted(inside): Extracted<Arc<Inside>>,
    Path((cluster, server)): Path<(String, String)>,
) -> Answer {
    if let Some(refused) = inside.without_leader() {
        return refused;
    }
    look(inside.node.as_ref(), |state| match find(state, &cluster, &server) {
        Ok((cluster, member)) => is_primary(cluster, member),
        Err(unknown) => unknown,
    })
}

/// `/replica/CLUSTER/HOST:PORT?max_lag=5s`.
pub async fn replica(
    Extracted(inside): Extracted<Arc<Inside>>,
    Path((cluster, server)): Path<(String, String)>,
    Query(pairs): Query<BTreeMap<String, String>>,
) -> Result<Answer, Refused> {
    let max_lag = match (pairs.len(), pairs.get("max_lag")) {
        (0, _) => None,
        (1, Some(text)) => {
            Some(duration(text).ok_or_else(|| Refused::invalid("`max_lag`: write 5s, or 2m"))?)
        }
        _ => return Err(Refused::invalid("a replica is asked for by `max_lag` only")),
    };
    if let Some(refused) = inside.without_leader() {
        return Ok(refused);
    }
    let node = inside.node.as_ref();
    let id = look(node, |state| find(state, &cluster, &server).map(|(cluster, _)| cluster.id.clone()));
    let seen = match id {
        Ok(id) => inside.seen.of(node, &id),
        Err(unknown) => return Ok(unknown),
    };
    Ok(look(node, |state| match find(state, &cluster, &server) {
        Ok((cluster, member)) => is_replica(state, cluster, member, seen.get(&member.server), max_lag),
        Err(unknown) => unknown,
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

fn find<'a>(state: &'a State, cluster: &str, server: &str) -> Result<(&'a Cluster, &'a Member), Answer> {
    let unknown = |text: String| (StatusCode::NOT_FOUND, text + "\n");
    let found = state.find_cluster(cluster).map_err(|refusal| unknown(refusal.to_string()))?;
    let address: Address = server.parse().map_err(|error| unknown(format!("{error}")))?;
    let member = found.members.values().find(|member| member.address == address);
    member.map(|member| (found, member)).ok_or_else(|| unknown(format!("{cluster} has no server {address}")))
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
    seen: Option<&Seen>,
    max_lag: Option<u64>,
) -> Answer {
    let Some(seen) = seen else { return no("not seen yet") };
    let age_max_ms = state.policy_of(&cluster.id).replica_probe_interval_ms.saturating_mul(INTERVALS);
    match (&seen.replicates, seen.lag_s) {
        _ if cluster.primary.as_ref() == Some(&member.server) => no("the primary"),
        _ if member.state != MemberState::Normal => no("set aside; `quorate topology` says why"),
        _ if state.downtimes.contains_key(&member.server) => no("in downtime"),
        _ if !seen.answers || seen.at.elapsed().as_millis() as u64 + seen.age_ms > age_max_ms => {
            no("does not answer")
        }
        (false, _) => no("does not replicate"),
        (true, None) => no("does not say how far behind it is"),
        (true, Some(lag)) if max_lag.is_some_and(|most| lag > most) => no(format!("{lag} s behind")),
        (true, Some(lag)) => yes(format!("a replica, {lag} s behind")),
    }
}

/// Whole seconds, the unit in which servers say how far behind they are: `5s`, `5`, `2m`.
fn duration(text: &str) -> Option<u64> {
    let (number, each) = match (text.strip_suffix('s'), text.strip_suffix('m')) {
        (Some(number), _) => (number, 1),
        (_, Some(number)) => (number, 60),
        _ => (text, 1),
    };
    number.parse::<u64>().ok()?.checked_mul(each)
}

/// What this node saw of a server.
#[derive(Debug, Clone)]
struct Seen {
    at: Instant,
    /// How old the reading was then.
    age_ms: u64,
    answers: bool,
    replicates: bool,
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
