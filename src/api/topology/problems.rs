//! Merges the problems that this node observes with those that the other nodes report. A problem that only
//! one node observes is marked as such, because its cause may lie with that node.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    api::{convert::cluster::problem, dispatcher::Dispatcher},
    core::{plan::outage, replicated::State},
    model::server::ClusterId,
    proto::v1 as pb,
};

/// The problem that a node reports until it has probed a server. It describes the node, so it is not taken
/// from other nodes.
const NODE_LOCAL_CODE: &str = "UnseenServer";
/// The problems of servers that do not respond.
const UNREACHABLE_CODES: [&str; 3] =
    ["UnreachableReplica", "DeadIntermediateSource", "DeadIntermediateSourceAndReplicas"];

/// Returns the problems of the cluster with this id, or of all clusters if it is empty, most severe first.
/// With `local_only`, the other nodes are not queried.
pub async fn collect(
    dispatcher: &Dispatcher,
    cluster: &str,
    local_only: bool,
) -> BTreeMap<String, Vec<pb::Problem>> {
    let others = match local_only {
        true => BTreeMap::new(),
        false => dispatcher.backend.problems_elsewhere(cluster).await,
    };
    let ids: Vec<ClusterId> = dispatcher.read_state(|state| {
        let wanted = |id: &&ClusterId| cluster.is_empty() || id.0 == cluster;
        state.clusters.keys().filter(wanted).cloned().collect()
    });
    let mut all = BTreeMap::new();
    for id in ids {
        let observed = dispatcher.backend.problems(&id);
        let local = dispatcher.read_state(|state| {
            let of = state.clusters.get(&id);
            of.map(|of| observed.iter().map(|observed| problem(of, observed)).collect::<Vec<_>>())
        });
        let Some(local) = local else { continue };
        let remote = others.iter().map(|(node, reported)| {
            let in_cluster = reported.iter().filter(|problem| problem.cluster == id.0);
            (*node, in_cluster.collect::<Vec<_>>())
        });
        let joined = merge(local, &remote.collect::<Vec<_>>());
        // A node that queries this one merges the raw problems itself, so they are not folded for it.
        let fold = !local_only && joined.len() > 1;
        let lost = if fold {
            dispatcher.read_state(|state| servers_in_lost_datacenters(state, &id))
        } else {
            BTreeMap::new()
        };
        all.insert(id.0.clone(), fold_outages(joined, &lost));
    }
    all
}

/// Returns the datacenter of each server that is in a lost datacenter, by address.
fn servers_in_lost_datacenters(state: &State, id: &ClusterId) -> BTreeMap<String, String> {
    let outages = outage::reported_lost(state);
    let members = state.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.values());
    let placed = members.filter_map(|m| Some((m.address.to_string(), outage::datacenter_of(state, m)?)));
    placed.filter(|(_, datacenter)| outages.contains(datacenter)).collect()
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
