//! Merges the problems that this node observes with those that the other nodes report. A problem that only
//! one node observes is marked as such, because its cause may lie with that node.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::coop::consume_budget;

use crate::{
    backend::CheckFinding,
    convert::{
        cluster::{node_problem, problem},
        conditions::unmet_conditions,
        severity_name,
    },
    dispatcher::Dispatcher,
};
use quorate_core::{
    analysis::{Class, Code, node, rows},
    plan::{
        channels::{Channels, WriteObstacle},
        outage,
        readiness::assessment::Writes,
    },
    replicated::State,
};
use quorate_core::{
    plan::readiness::{Cause, Obstacle},
    refusal::Refusal,
};
use quorate_model::{address::Address, lag::LagBy, server::ClusterId};
use quorate_proto::v1 as pb;

/// The problem that a node reports until it has probed a server. It describes the node, so it is not taken
/// from other nodes.
const NODE_LOCAL_CODE: &str = "UnseenServer";
/// The problems of servers that do not respond.
const UNREACHABLE_CODES: [&str; 3] =
    ["UnreachableReplica", "DeadIntermediateSource", "DeadIntermediateSourceAndReplicas"];

/// The longest outage that is no problem while it is expected to end.
const WRITE_PAUSE_MS: u64 = 2_000;

/// The most unnamed replicas that are shown for one cluster.
const UNNAMED_MAX: usize = 20;

/// The clusters whose problems are collected.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    /// One cluster, which is evaluated now.
    Cluster(&'a ClusterId),
    /// The clusters of a list, for which a recent evaluation will do.
    List(&'a [ClusterId]),
}

/// Problems by cluster id. Clusters without problems are missing. The nodes' own problems have the empty id.
type ByCluster = BTreeMap<String, Vec<pb::Problem>>;

/// Returns the problems of each cluster, most severe first. With `local_only`, the other nodes are not
/// queried.
pub async fn collect(dispatcher: &Dispatcher, scope: Scope<'_>, local_only: bool) -> ByCluster {
    let (ids, filter) = match scope {
        Scope::Cluster(id) => (std::slice::from_ref(id), id.0.as_str()),
        Scope::List(ids) => (ids, ""),
    };
    let others = async {
        match local_only {
            true => BTreeMap::new(),
            false => dispatcher.backend.problems_elsewhere(filter).await,
        }
    };
    let local = local_problems(dispatcher, ids, matches!(scope, Scope::List(_)));
    let (others, mut local) = tokio::join!(biased; others, local);
    let others: Vec<(u64, BTreeMap<&str, Vec<&pb::Problem>>)> =
        others.iter().map(|(node, reported)| (*node, by_cluster(reported))).collect();
    let (mut all, mut outages) = (ByCluster::new(), None);
    let of_other_nodes =
        others.iter().filter_map(|(_, reported)| reported.get("")).flatten().copied().cloned();
    let of_nodes: Vec<pb::Problem> = match scope {
        Scope::Cluster(_) => Vec::new(),
        Scope::List(_) => {
            let followers = dispatcher.backend.log_health().followers_without_log.into_iter().map(lacks_log);
            let own = dispatcher.backend.node_problems();
            followers.chain(own.iter().map(node_problem)).chain(of_other_nodes).collect()
        }
    };
    all.extend((!of_nodes.is_empty()).then(|| (String::new(), of_nodes)));
    for id in ids {
        let remote: Vec<(u64, Vec<&pb::Problem>)> = others
            .iter()
            .map(|(node, reported)| (*node, reported.get(id.0.as_str()).cloned().unwrap_or_default()))
            .collect();
        let mut joined = merge(local.remove(&id.0).unwrap_or_default(), &remote);
        // Each node derives these for itself.
        joined.retain(|problem| node::LISTED.iter().all(|listed| listed.code.to_string() != problem.code));
        joined.extend(dispatcher.read_state(|state| channel_problems(state, id)).unwrap_or_default());
        joined.extend(unmeasured_lag(dispatcher, id));
        joined.extend(unnamed_replicas(dispatcher, id));
        joined.extend(offline_replicas(dispatcher, id));
        joined.extend(conditional_protection(dispatcher, id).unwrap_or_default());
        if !joined.iter().any(|problem| rank(&problem.severity) == 0) {
            joined.extend(writes_down(dispatcher, id));
        }
        joined.sort_by_key(|problem| rank(&problem.severity));
        // A node that queries this one merges the raw problems itself, so they are not folded for it.
        if !local_only && joined.len() > 1 {
            let lost = dispatcher.read_state(|state| {
                servers_in(outages.get_or_insert_with(|| outage::reported_lost(state)), state, id)
            });
            joined = fold_outages(joined, &lost);
        }
        if !joined.is_empty() {
            all.insert(id.0.clone(), joined);
        }
    }
    all
}

fn listed_problem(code: Code, text: String) -> pb::Problem {
    pb::Problem {
        code: code.to_string(),
        class: Class::None.name().to_owned(),
        severity: severity_name(rows::code_info(code).severity).to_owned(),
        text,
        repair: "nothing".to_owned(),
        ..pb::Problem::default()
    }
}

/// Returns the problems of the group that this node sees.
pub(super) async fn of_group(dispatcher: &Dispatcher) -> Vec<pb::Problem> {
    let nodes = vec![dispatcher.backend.node_id()];
    let convert = |(code, text)| pb::Problem { nodes: nodes.clone(), ..listed_problem(code, text) };
    dispatcher.backend.group_problems().await.into_iter().map(convert).collect()
}

/// Returns the problems that `check` repeats as warnings.
pub(super) async fn as_warnings(dispatcher: &Dispatcher, id: &ClusterId) -> Vec<CheckFinding> {
    let mut all = of_group(dispatcher).await;
    all.extend(dispatcher.backend.problems_elsewhere("").await.into_values().flatten());
    all.retain(|problem| problem.code == Code::CertificateExpires.to_string());
    let certificates = all.into_iter().map(|it| ("certificates", "renew it with `quorate certificate`", it));
    let lag = unmeasured_lag(dispatcher, id)
        .map(|it| ("lag", "correct policy `lag_by`, or grant what it reads", it));
    let unnamed = unnamed_replicas(dispatcher, id)
        .into_iter()
        .map(|it| ("replicas", "see `quorate explain UnnamedReplica`", it));
    let warning = |(check, mend, problem): (&str, &str, pb::Problem)| CheckFinding {
        check: check.into(),
        server: String::new(),
        text: problem.text,
        mend: mend.into(),
        nodes: problem.nodes.into_iter().collect(),
    };
    let obstacles = dispatcher.backend.readiness(id).into_iter().flat_map(|it| it.primary_loss.obstacles);
    let is_lasting = |it: &Obstacle| {
        !matches!(
            it.cause,
            Cause::NotProbed | Cause::VotersNotAsked | Cause::Refused(Refusal::RecoveryLockHeld { .. })
        )
    };
    let failover = obstacles.filter(is_lasting).map(|it| CheckFinding {
        check: "failover".into(),
        server: String::new(),
        text: format!("a failover would not happen now: {}", it.cause),
        mend: it.fix,
        nodes: [dispatcher.backend.node_id()].into(),
    });
    certificates.chain(lag).chain(unnamed).map(warning).chain(failover).collect()
}

fn of_primary(dispatcher: &Dispatcher, id: &ClusterId, code: Code, text: String) -> Option<pb::Problem> {
    dispatcher.read_state(|state| {
        let cluster = state.clusters.get(id)?;
        Some(pb::Problem {
            cluster: id.0.clone(),
            alias: cluster.alias.clone().unwrap_or_default(),
            server: cluster.primary_member().map(|primary| primary.address.to_string()).unwrap_or_default(),
            nodes: vec![dispatcher.backend.node_id()],
            ..listed_problem(code, text)
        })
    })
}

/// Returns the problem of a cluster whose writes have been down for longer than a switchover pauses them.
fn writes_down(dispatcher: &Dispatcher, id: &ClusterId) -> Option<pb::Problem> {
    let (Writes::Down(outage), wall_ms) = dispatcher.backend.writes(id) else { return None };
    let is_lasting =
        outage.since_wall_ms.is_some_and(|since| wall_ms.saturating_sub(since) >= WRITE_PAUSE_MS);
    let text =
        (is_lasting || outage.waiting_for.is_none()).then(|| format!("writes are down: {}", outage.why))?;
    of_primary(dispatcher, id, Code::WritesDown, text)
}

/// Returns the problem of a cluster in which the policy's measure of lag works on no replica.
fn unmeasured_lag(dispatcher: &Dispatcher, id: &ClusterId) -> Option<pb::Problem> {
    dispatcher.read_state(|state| state.policy_of(id).lag_by.as_ref().map(drop))?;
    let live = dispatcher.backend.live(id);
    let channels =
        live.values().filter_map(|server| server.facts.as_ref()).flat_map(|(facts, _)| &facts.channels);
    let failures = channels.map(|channel| match &channel.lag_by {
        LagBy::ServerSince(why) => Some(why),
        _ => None,
    });
    let why = failures.collect::<Option<Vec<_>>>()?.first().copied()?;
    let text = format!("policy `lag_by` works on no replica, so each one's own figure is used: {why}");
    of_primary(dispatcher, id, Code::LagNotMeasured, text)
}

/// Returns one problem for each replica that nothing is expected to have closed, and that is in `offline_mode`.
fn offline_replicas(dispatcher: &Dispatcher, id: &ClusterId) -> Vec<pb::Problem> {
    let mut live = dispatcher.backend.live(id);
    live.retain(|_, seen| seen.facts.as_ref().is_some_and(|(facts, _)| facts.offline_mode == Some(true)));
    let offline: Vec<String> = dispatcher.read_state(|state| {
        let cluster = state.clusters.get(id).filter(|cluster| cluster.active_recovery.is_none());
        let replicas = cluster.into_iter().flat_map(|cluster| {
            live.keys()
                .filter(|server| cluster.primary.as_ref() != Some(*server))
                .filter_map(|server| cluster.members.get(server))
        });
        let expected_open = replicas.filter(|it| {
            it.is_in_service()
                && !state.downtimes.contains_key(&it.server)
                && state.rejoin_task_of(&it.server).is_none()
        });
        expected_open.map(|member| member.address.to_string()).collect()
    });
    let describe = |server: String| {
        let text =
            format!("replica {server} has offline_mode=ON, so clients cannot log in and it gets no readers");
        Some(pb::Problem { server, ..of_primary(dispatcher, id, Code::OfflineReplica, text)? })
    };
    offline.into_iter().filter_map(describe).collect()
}

/// Returns one problem for each listed replica to which this node sends no password.
fn unnamed_replicas(dispatcher: &Dispatcher, id: &ClusterId) -> Vec<pb::Problem> {
    let describe = |(replica, source): (Address, Address)| {
        let text = format!(
            "{replica} replicates from {source}, but is not managed: no operator has named it, and the nodes have no CA \
             to verify it with, so it gets no password. If it is yours, run `quorate discover {replica}`"
        );
        Some(pb::Problem { server: String::new(), ..of_primary(dispatcher, id, Code::UnnamedReplica, text)? })
    };
    dispatcher.backend.unnamed_replicas(id).into_iter().take(UNNAMED_MAX).filter_map(describe).collect()
}

/// Returns one problem for each unmet condition of a semi-sync cluster.
fn conditional_protection(dispatcher: &Dispatcher, id: &ClusterId) -> Option<Vec<pb::Problem>> {
    dispatcher.read_state(|state| state.clusters.get(id)?.durability.ackers().first().map(drop))?;
    let (live, node) = (dispatcher.backend.live(id), dispatcher.backend.node_id());
    dispatcher.read_state(|state| {
        let cluster = state.clusters.get(id)?;
        let unmet = unmet_conditions(state, cluster, &live).into_iter().filter(|it| it.cause.is_problem());
        let problems = unmet.map(|condition| {
            let ((what, fix), servers) =
                (condition.cause.describe(cluster.flavor), condition.servers.join(", "));
            pb::Problem {
                cluster: id.0.clone(),
                alias: cluster.alias.clone().unwrap_or_default(),
                nodes: vec![node],
                ..listed_problem(Code::ConditionalProtection, format!("on {servers}, {what}. Fix: {fix}"))
            }
        });
        Some(problems.collect())
    })
}

fn lacks_log((node, evidence): (u64, String)) -> pb::Problem {
    pb::Problem { nodes: vec![node], ..listed_problem(Code::NodeLacksLog, format!("node {node} {evidence}")) }
}

/// Returns the problems that the records of a cluster's channels show.
fn channel_problems(state: &State, id: &ClusterId) -> Option<Vec<pb::Problem>> {
    let cluster = state.clusters.get(id)?;
    let primary = cluster.primary_member()?;
    let outside = state.outside_record(id).and_then(|channel| channel.trouble.clone());
    let suspended = match (Channels { state, cluster, inspected: &|_| None }).write_obstacle(primary) {
        Some(WriteObstacle::Replica(why)) => Some(format!("Quorate writes nothing to the cluster: {why}")),
        _ => None,
    };
    let found = [(Code::OutsideChannelDown, outside), (Code::OwnWritesSuspended, suspended)];
    let of_cluster = |(code, text): (Code, Option<String>)| {
        Some(pb::Problem {
            cluster: id.0.clone(),
            alias: cluster.alias.clone().unwrap_or_default(),
            server: primary.address.to_string(),
            nodes: state.voters.keys().copied().collect(),
            ..listed_problem(code, text?)
        })
    };
    Some(found.into_iter().filter_map(of_cluster).collect())
}

async fn local_problems(dispatcher: &Dispatcher, ids: &[ClusterId], accepts_recent: bool) -> ByCluster {
    let mut all = ByCluster::new();
    for id in ids {
        consume_budget().await;
        let observed = match accepts_recent {
            true => dispatcher.backend.recent_problems(id),
            false => dispatcher.backend.problems(id),
        };
        if observed.is_empty() {
            continue;
        }
        all.extend(dispatcher.read_state(|state| {
            let cluster = state.clusters.get(id)?;
            let converted: Vec<_> = observed.iter().map(|observed| problem(cluster, observed)).collect();
            Some((id.0.clone(), converted))
        }));
    }
    all
}

fn by_cluster(problems: &[pb::Problem]) -> BTreeMap<&str, Vec<&pb::Problem>> {
    let mut grouped: BTreeMap<&str, Vec<&pb::Problem>> = BTreeMap::new();
    for problem in problems {
        grouped.entry(&problem.cluster).or_default().push(problem);
    }
    grouped
}

/// Returns the datacenter of each server of a cluster that is in one of `datacenters`, by address.
fn servers_in(datacenters: &BTreeSet<String>, state: &State, id: &ClusterId) -> BTreeMap<String, String> {
    let members = state.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.values());
    let placed = members.filter_map(|m| Some((m, outage::datacenter_of(state, m)?)));
    let lost = placed.filter(|(_, datacenter)| datacenters.contains(datacenter));
    lost.map(|(member, datacenter)| (member.address.to_string(), datacenter)).collect()
}

/// Folds the problems of servers that are unreachable because their datacenter is lost into one problem per
/// datacenter.
fn fold_outages(all: Vec<pb::Problem>, lost: &BTreeMap<String, String>) -> Vec<pb::Problem> {
    let mut by_datacenter: BTreeMap<&str, Vec<pb::Problem>> = BTreeMap::new();
    let mut rest = Vec::new();
    for problem in all {
        match lost.get(&problem.server).filter(|_| UNREACHABLE_CODES.contains(&problem.code.as_str())) {
            Some(datacenter) => by_datacenter.entry(datacenter).or_default().push(problem),
            None => rest.push(problem),
        }
    }
    for (datacenter, mut problems) in by_datacenter {
        let servers = outage::unreachable_text(problems.iter().map(|problem| problem.server.clone()));
        let nodes: BTreeSet<u64> = problems.iter().flat_map(|problem| &problem.nodes).copied().collect();
        let Some(first) = problems.first_mut() else { continue };
        let text = format!("datacenter {datacenter} is lost: {servers}");
        rest.push(pb::Problem {
            server: String::new(),
            text,
            nodes: nodes.into_iter().collect(),
            ..std::mem::take(first)
        });
    }
    rest.sort_by_key(|problem| (rank(&problem.severity), problem.code.clone(), problem.server.clone()));
    rest
}

/// Returns the distinct codes of a cluster's problems.
pub fn codes(problems: &[pb::Problem]) -> Vec<String> {
    let mut codes: Vec<String> = Vec::new();
    for problem in problems {
        if !codes.contains(&problem.code) {
            codes.push(problem.code.clone());
        }
    }
    codes
}

fn merge(mut all: Vec<pb::Problem>, others: &[(u64, Vec<&pb::Problem>)]) -> Vec<pb::Problem> {
    for (node, reported) in others {
        for problem in reported {
            match all.iter_mut().find(|p| p.code == problem.code && p.server == problem.server) {
                Some(known) if known.nodes.contains(node) => {}
                Some(known) => known.nodes.push(*node),
                None if problem.code == NODE_LOCAL_CODE => {}
                None => all.push(pb::Problem { nodes: vec![*node], ..(*problem).clone() }),
            }
        }
    }
    for problem in &mut all {
        problem.nodes.sort_unstable();
        if let ([node], false, true) =
            (&problem.nodes[..], others.is_empty(), problem.code != NODE_LOCAL_CODE)
        {
            problem.text.push_str(&format!(" (only node {node} sees this)"));
        }
    }
    all.sort_by_key(|problem| (rank(&problem.severity), problem.code.clone(), problem.server.clone()));
    all
}

/// Returns the sort key of a severity. The most severe comes first.
pub fn rank(severity: &str) -> usize {
    ["critical", "warning", "info"].iter().position(|name| *name == severity).unwrap_or(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_problem(code: &str, server: &str, severity: &str, node: u64) -> pb::Problem {
        pb::Problem {
            code: code.into(),
            server: server.into(),
            severity: severity.into(),
            nodes: vec![node],
            text: "description".into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_problem_that_only_one_node_observes_is_marked() {
        let local = vec![
            sample_problem("UnreachableReplica", "db2:3306", "warning", 1),
            sample_problem("LaggingReplica", "db3:3306", "warning", 1),
        ];
        let (same, own) = (
            sample_problem("LaggingReplica", "db3:3306", "warning", 2),
            sample_problem("UnreachablePrimary", "db1:3306", "critical", 2),
        );
        let young = sample_problem(NODE_LOCAL_CODE, "db2:3306", "info", 3);
        let all = merge(local.clone(), &[(2, vec![&same, &own]), (3, vec![&young])]);
        let merged: Vec<(&str, &[u64], &str)> =
            all.iter().map(|p| (p.code.as_str(), &p.nodes[..], p.text.as_str())).collect();
        assert_eq!(
            merged,
            [
                ("UnreachablePrimary", &[2][..], "description (only node 2 sees this)"),
                ("LaggingReplica", &[1, 2], "description"),
                ("UnreachableReplica", &[1], "description (only node 1 sees this)"),
            ]
        );
        let gone = |server: &str| (server.to_owned(), "dc2".to_owned());
        let lost = [gone("db2:3306"), gone("db3:3306"), gone("db4:3306")].into();
        let fourth = sample_problem("UnreachableReplica", "db4:3306", "warning", 1);
        let folded = fold_outages(all.into_iter().chain([fourth]).collect(), &lost);
        let texts: Vec<&str> = folded.iter().map(|problem| problem.text.as_str()).collect();
        assert_eq!(texts.len(), 3, "{texts:?}");
        assert!(texts.contains(&"datacenter dc2 is lost: db2:3306, db4:3306 do not answer"), "{texts:?}");
        // If no other node responded, there is nothing to compare with.
        assert!(merge(local, &[]).iter().all(|p| p.text == "description"));
    }
}
