//! Keeps servers in downtime from becoming new sources.

use std::iter;

use super::{ClusterTopology, TopologyEntry, rules};
use quorate_model::server::ServerId;

/// How a possible source is affected by downtime, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DowntimeExposure {
    None,
    /// The server replicates through another replica that is in downtime.
    Upstream,
    Itself,
}

/// Returns how `server` is affected by downtime. An upstream server for which `is_bypassed` holds does not
/// count, because the plan moves its replicas away.
pub(super) fn exposure(
    topology: &ClusterTopology<'_>,
    server: &ServerId,
    is_bypassed: impl Fn(&ServerId) -> bool,
) -> DowntimeExposure {
    let counts =
        |source: &&ServerId| topology.cluster.primary.as_ref() != Some(source) && !is_bypassed(source);
    if topology.in_downtime.contains(server) {
        DowntimeExposure::Itself
    } else if ancestors(topology, server).filter(counts).any(|source| topology.in_downtime.contains(source)) {
        DowntimeExposure::Upstream
    } else {
        DowntimeExposure::None
    }
}

/// Returns the servers through which `server` replicates, nearest first.
pub(super) fn ancestors<'a>(
    topology: &ClusterTopology<'a>,
    server: &ServerId,
) -> impl Iterator<Item = &'a ServerId> {
    iter::successors(topology.source_of(server), |source| topology.source_of(source)).take(topology.len())
}

/// Returns the new source of a replica whose source is drained. That is `nearest`, unless `nearest` is in
/// downtime and there is an alternative that is not: a server further upstream, or a replica of such a
/// server.
pub(super) fn source_after_drain(
    topology: &ClusterTopology<'_>,
    replica: &ServerId,
    nearest: &ServerId,
    drained: &[ServerId],
) -> ServerId {
    let Some(entry) = topology.entry(replica).ok().filter(|_| topology.in_downtime.contains(nearest)) else {
        return nearest.clone();
    };
    let above: Vec<&ServerId> =
        ancestors(topology, replica).filter(|source| !drained.contains(source)).collect();
    let beside = above.iter().flat_map(|source| topology.replicas_of(source));
    let candidates = above.iter().filter_map(|source| topology.entry(source).ok()).chain(beside);
    let is_eligible = |source: &&TopologyEntry<'_>| {
        let server = &source.member.server;
        !drained.contains(server)
            && !topology.in_downtime.contains(server)
            && rules::check_move(topology, entry, source).is_ok()
    };
    let best = candidates
        .filter(is_eligible)
        .min_by_key(|source| exposure(topology, &source.member.server, |server| drained.contains(server)));
    best.map_or(nearest, |source| &source.member.server).clone()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::{
        plan::arrange::{Edges, MoveRequest, move_request, orphans, plan},
        replicated::{Ending, Recovery, State},
        samples::{self, id},
        structure::Suspension,
    };
    use quorate_model::server::Flavor;

    /// Plans in a cluster in which server `n` replicates from `sources[n - 2]` and the servers `downtimes`
    /// are in downtime. Returns the numbers of the new sources.
    fn new_sources(
        sources: &[u32],
        downtimes: &[u32],
        edges: impl Fn(&State, &ClusterTopology<'_>) -> Edges,
    ) -> Vec<u32> {
        let mut cluster = samples::cluster(Flavor::MySql, sources.len() as u32 + 1);
        let mut facts = BTreeMap::from([(id(1), samples::facts(Flavor::MySql, 1))]);
        for (n, source) in (2..).zip(sources) {
            cluster.members.get_mut(&id(n)).unwrap().source = Some(id(*source));
            let replica = facts.entry(id(n)).or_insert(samples::facts(Flavor::MySql, n));
            replica.channels = vec![samples::channel(Flavor::MySql, *source)];
        }
        let suspension = Suspension { by: String::new(), why: String::new(), until_ms: u64::MAX };
        let downtimes = downtimes.iter().map(|n| (id(*n), suspension.clone())).collect();
        let state = State { downtimes, ..samples::state() };
        let topology = ClusterTopology::new(&cluster, &facts).with_state(&state);
        let edges = edges(&state, &topology);
        assert!(plan(&topology, &edges).is_ok());
        edges.values().map(|source| cluster.members[source].identity.server_id).collect()
    }

    #[test]
    fn replicas_of_a_dead_source_avoid_servers_in_downtime() {
        let relocated = |sources: &[u32], downtimes: &[u32]| {
            new_sources(sources, downtimes, |_, topology| {
                orphans::plan(topology, &BTreeSet::from([id(3)]), |_| None).edges
            })
        };
        assert_eq!(relocated(&[1, 1, 3], &[]), [2]);
        assert_eq!(relocated(&[1, 1, 3], &[2]), [1], "not the sibling");
        assert_eq!(relocated(&[1, 2, 3, 2], &[2]), [1], "neither the server above nor its other replica");
        // No eligible server is outside downtime, so one in downtime is used.
        assert_eq!(relocated(&[1, 1, 3], &[1, 2, 3]), [2], "no other server will do");
    }

    #[test]
    fn a_drain_passes_over_a_dead_replica_only_if_it_will_be_repointed_on_its_return() {
        for was_left_behind in [false, true] {
            let mut cluster = samples::cluster(Flavor::MySql, 3);
            cluster.epoch = 2;
            cluster.members.get_mut(&id(3)).unwrap().source = Some(id(2));
            let facts = (1..=2).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
            let switchover = Recovery {
                id: 5,
                old_primary: samples::member(Flavor::MySql, 2).target(),
                ending: Some(Ending::Succeeded),
                left_behind: was_left_behind.then(|| (id(3), "down".to_owned())).into_iter().collect(),
                ..samples::recovery(Flavor::MySql)
            };
            let clusters = [(cluster.id.clone(), cluster.clone())].into();
            let state = State { clusters, recoveries: [(5, switchover)].into(), ..samples::state() };
            let topology = ClusterTopology::new(&cluster, &facts).with_state(&state);
            let drain = MoveRequest::Drain { servers: vec![id(2)] };
            assert_eq!(move_request::edges(&state, &topology, &drain).unwrap().0.is_empty(), was_left_behind);
        }
    }

    #[test]
    fn drain_and_regroup_avoid_servers_in_downtime() {
        let sources_after = |sources: &[u32], downtimes: &[u32], request: MoveRequest| {
            new_sources(sources, downtimes, |state, topology| {
                move_request::edges(state, topology, &request).unwrap().0
            })
        };
        let drain = || MoveRequest::Drain { servers: vec![id(3)] };
        assert_eq!(sources_after(&[1, 2, 3], &[3], drain()), [2]);
        assert_eq!(sources_after(&[1, 2, 3], &[2, 3], drain()), [1]);
        assert_eq!(sources_after(&[1, 1, 3], &[1, 3], drain()), [2]);
        // No eligible server is outside downtime, so one in downtime is used.
        assert_eq!(sources_after(&[1, 2, 3], &[1, 2, 3], drain()), [2], "no other server will do");
        assert_eq!(sources_after(&[1, 1], &[], MoveRequest::Regroup { of: id(1) }), [2]);
        assert_eq!(sources_after(&[1, 1], &[2], MoveRequest::Regroup { of: id(1) }), [3]);
    }
}
