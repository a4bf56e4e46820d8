//! Keeps the set of watched servers and their probe settings in line with the replicated state. This runs
//! after every applied entry, so it copies only what has changed.

use super::{
    Observer,
    cluster_watch::{Assignment, TopologyVersion},
};
use crate::{
    core::replicated::{Operation, State},
    model::{
        policy::Policy,
        server::{ClusterId, ServerId},
    },
    probe::ProbeTarget,
};

/// The differences between the replicated state and what the observer is watching.
#[derive(Default)]
struct StateChanges {
    /// Clusters whose policy changed, with the new policy.
    policies: Vec<(ClusterId, Policy)>,
    /// Members that are new or must be watched differently.
    assignments: Vec<Assignment>,
    /// Clusters that are new, have a new primary, or began or ended a recovery or an operation.
    topologies: Vec<(ClusterId, TopologyVersion)>,
    /// Servers that are no longer members.
    removed_servers: Vec<(ClusterId, ServerId)>,
    /// Clusters that no longer exist.
    removed_clusters: Vec<ClusterId>,
}

impl Observer {
    pub(super) fn follow_state(&mut self) {
        let changes = self.context.read(|state| self.diff_state(state));
        for (cluster, policy) in changes.policies {
            self.watches.entry(cluster).or_default().set_policy(policy);
        }
        changes.assignments.into_iter().for_each(|assignment| self.watch(assignment));
        changes
            .topologies
            .into_iter()
            .for_each(|(cluster, topology)| self.on_topology_changed(cluster, topology));
        for (cluster, server) in changes.removed_servers {
            self.stop_watching(&cluster, &server);
        }
        for cluster in changes.removed_clusters {
            self.forget(&cluster);
        }
        for id in self.clusters() {
            self.publish(&id);
        }
    }

    fn diff_state(&self, state: &State) -> StateChanges {
        let mut changes = StateChanges::default();
        let unfinished: Vec<&Operation> = state.operations.values().filter(|o| !o.course.ended()).collect();
        let rebuilds: Vec<&Operation> =
            state.operations.values().filter(|o| o.course.ended() && o.rebuilt_server().is_some()).collect();
        for (id, cluster) in &state.clusters {
            let cluster_watch = self.watches.get(id);
            let policy = state.policy_of(id);
            if cluster_watch.is_none_or(|cluster_watch| cluster_watch.policy != *policy) {
                changes.policies.push((id.clone(), policy.clone()));
            }
            let is_up_to_date = |member| {
                cluster_watch
                    .is_some_and(|cluster_watch| cluster_watch.is_watched_correctly(cluster, member, state))
            };
            let changed = cluster.members.values().filter(|member| !is_up_to_date(member));
            changes.assignments.extend(changed.map(|member| Assignment::new(cluster, member, state)));
            let topology = TopologyVersion::new(cluster, &unfinished, &rebuilds);
            if cluster_watch.and_then(|cluster_watch| cluster_watch.topology.as_ref()) != Some(&topology) {
                changes.topologies.push((id.clone(), topology));
            }
            let watched = cluster_watch.into_iter().flat_map(|cluster_watch| cluster_watch.servers.keys());
            let removed = watched.filter(|server| !cluster.members.contains_key(*server));
            changes.removed_servers.extend(removed.map(|server| (id.clone(), server.clone())));
        }
        let gone = self.watches.keys().filter(|id| !state.clusters.contains_key(*id));
        changes.removed_clusters.extend(gone.cloned());
        changes
    }

    /// Starts or adjusts the watch of a server. An existing prober for the same address is kept.
    fn watch(&mut self, assignment: Assignment) {
        self.move_to_cluster(&assignment);
        let now_ms = self.context.now_ms();
        let cluster_watch = self.watches.entry(assignment.cluster.clone()).or_default();
        let known = cluster_watch.servers.get(&assignment.target.server);
        if known.is_some_and(|watched| watched.target.address == assignment.target.address) {
            return cluster_watch.adjust(assignment, now_ms);
        }
        let (server, address) = (assignment.target.server.clone(), assignment.target.address.clone());
        let probed = ProbeTarget { server: Some(server.clone()), address };
        let mut probe = self.context.ports.servers.watch(probed, assignment.settings, self.probes.clone());
        probe.measure(cluster_watch.policy.lag_by.as_ref());
        self.context.ports.servers.prepare(&assignment.target);
        self.cluster_by_server.insert(server, assignment.cluster.clone());
        cluster_watch.begin(assignment, probe, now_ms);
    }

    /// Moves the watch of a server that now belongs to another cluster, so that it is not watched twice.
    fn move_to_cluster(&mut self, assignment: &Assignment) {
        let server = &assignment.target.server;
        let Some(current_cluster) = self
            .cluster_by_server
            .get_mut(server)
            .filter(|current_cluster| **current_cluster != assignment.cluster)
        else {
            return;
        };
        let moved =
            self.watches.get_mut(current_cluster).and_then(|cluster_watch| cluster_watch.take(server));
        *current_cluster = assignment.cluster.clone();
        if let Some(mut moved) = moved {
            let cluster_watch = self.watches.entry(assignment.cluster.clone()).or_default();
            moved.0.probe.measure(cluster_watch.policy.lag_by.as_ref());
            cluster_watch.put(server.clone(), moved);
        }
    }

    /// Handles a new primary or the end of a recovery or operation. The topology has just changed and earlier
    /// readings are outdated, so all servers are probed at once.
    fn on_topology_changed(&mut self, cluster: ClusterId, topology: TopologyVersion) {
        let cluster_watch = self.watches.entry(cluster).or_default();
        if cluster_watch.topology.as_ref().is_some_and(|before| topology.only_began_operations(before)) {
            return cluster_watch.topology = Some(topology);
        }
        // Treat a server whose GTID set was rebuilt like a restarted one: transactions that it has lost count
        // against it until it has caught up with the primary (P6).
        for (_, server) in
            cluster_watch.topology.iter().flat_map(|before| topology.rebuilt.difference(&before.rebuilt))
        {
            cluster_watch.servers.get_mut(server).into_iter().for_each(|watched| watched.watch.life = None);
        }
        cluster_watch.reprobe();
        (cluster_watch.topology, cluster_watch.topology_since_ms) = (Some(topology), self.context.now_ms());
    }

    /// Stops watching a server, unless it has moved to another cluster.
    fn stop_watching(&mut self, cluster: &ClusterId, server: &ServerId) {
        if self.watches.get_mut(cluster).and_then(|cluster_watch| cluster_watch.take(server)).is_some() {
            self.cluster_by_server.remove(server);
            self.context.ports.servers.forget(server);
        }
    }

    fn forget(&mut self, cluster: &ClusterId) {
        let servers: Vec<ServerId> = self
            .watches
            .get(cluster)
            .into_iter()
            .flat_map(|cluster_watch| cluster_watch.servers.keys())
            .cloned()
            .collect();
        servers.iter().for_each(|server| self.stop_watching(cluster, server));
        self.watches.remove(cluster);
        self.views.forget(cluster);
    }
}
