//! Keeps the set of watched servers and their probe settings in line with the replicated state. Only the
//! clusters that new entries have changed are read, each under its own short hold of the state's lock.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Observer, ObserverEvent, RESTART_GAP,
    cluster_watch::{ClusterWatch, SharedWatch},
    record::{Assignment, ClusterRecord, TopologyVersion},
};
use quorate_core::replicated::Changed;
use quorate_model::server::{ClusterId, ServerId};
use quorate_probe::ProbeTarget;

impl Observer {
    pub(super) fn follow_state(&mut self) {
        // Servers are dropped last, so that one which has moved to another cluster keeps its observations.
        let mut shrunk = BTreeSet::new();
        loop {
            for id in self.take_changed_clusters() {
                self.overtake_logged_sequence(&id);
                if self.follow_cluster(&id) {
                    shrunk.insert(id);
                }
            }
            if shrunk.is_empty()
                || Some(self.context.read(|state| state.last_change_index())) == self.followed_index
            {
                break;
            }
        }
        shrunk.iter().for_each(|id| self.drop_former_members(id));
    }

    /// Continues above a sequence number that an earlier process of this node has logged, and reports every verdict
    /// again. Such a number appears if the log was behind at the start and the wall clock had gone backwards. No
    /// verdict with a lower number counts.
    fn overtake_logged_sequence(&mut self, id: &ClusterId) {
        let node = self.context.node_id();
        let logged = self.context.read(|state| Some(state.verdicts.get(id)?.get(&node)?.sequence));
        if let Some(logged) = logged.filter(|logged| *logged > self.sequence) {
            self.first_sequence = logged.saturating_add(RESTART_GAP);
            self.sequence = self.first_sequence;
            self.watches.values().for_each(|watch| watch.lock().last_report = None);
        }
    }

    fn take_changed_clusters(&mut self) -> BTreeSet<ClusterId> {
        self.context.read(|state| {
            let before = self.followed_index.replace(state.last_change_index());
            match before.map_or(Changed::All, |index| state.changed_since(index)) {
                Changed::Clusters(ids) => ids,
                Changed::All => state.clusters.keys().chain(self.watches.keys()).cloned().collect(),
            }
        })
    }

    /// Brings the watch of one cluster up to date. Returns whether it has servers that are no longer members.
    fn follow_cluster(&mut self, id: &ClusterId) -> bool {
        let node = self.context.node_id();
        let read = self.context.read(|state| {
            let cluster = state.clusters.get(id)?;
            let assignments: Vec<_> =
                cluster.members.values().map(|member| Assignment::new(cluster, member, state)).collect();
            let record = ClusterRecord::new(cluster, state, node, &mut self.last_policies);
            Some((Arc::new(record), assignments, TopologyVersion::new(cluster, state)))
        });
        let Some((record, assignments, topology)) = read else { return true };
        let shared = self.watches.entry(id.clone()).or_insert_with(|| {
            self.watch_count += 1;
            let shared = SharedWatch::new(ClusterWatch::new(record.clone(), self.watch_count));
            self.views.insert(id.clone(), &shared);
            shared
        });
        let shared = shared.clone();
        self.update(&shared, |this, watch| {
            watch.set_record(record);
            assignments.into_iter().for_each(|assignment| this.watch(&shared, watch, assignment));
            watch.set_topology(topology, this.context.now_ms());
            watch.update_priorities();
            watch.servers.len() > watch.record.cluster.members.len()
        })
    }

    /// Starts or adjusts the watch of a server. An existing prober for the same address is kept.
    fn watch(&mut self, shared: &SharedWatch, watch: &mut ClusterWatch, assignment: Assignment) {
        let server = assignment.target.server.clone();
        if !watch.servers.contains_key(&server) {
            let before = self.watch_by_server.insert(server.clone(), shared.clone());
            // A server that has moved here from another cluster must not be watched twice.
            if let Some(mut moved) = before.and_then(|before| before.lock().take(&server)) {
                moved.0.probe.measure(watch.record.policy.lag_by.as_ref());
                watch.put(server.clone(), moved);
            }
        }
        let now_ms = self.context.now_ms();
        if watch
            .servers
            .get(&server)
            .is_some_and(|watched| watched.target.address == assignment.target.address)
        {
            return watch.adjust(assignment, now_ms);
        }
        let probed = ProbeTarget { server: Some(server), address: assignment.target.address.clone() };
        let mut probe = self.context.ports.servers.watch(probed, assignment.settings, self.probes.clone());
        probe.set_priority(assignment.priority);
        probe.measure(watch.record.policy.lag_by.as_ref());
        self.context.ports.servers.prepare(&assignment.target);
        watch.begin(assignment, probe, now_ms);
    }

    /// Stops watching the servers that have left a cluster, and the cluster itself if it no longer exists.
    fn drop_former_members(&mut self, id: &ClusterId) {
        let Some(shared) = self.watches.get(id).cloned() else { return };
        let exists = self.context.read(|state| state.clusters.contains_key(id));
        let mut watch = shared.lock();
        let has_left = |server: &&ServerId| !exists || !watch.record.cluster.members.contains_key(*server);
        for server in watch.servers.keys().filter(has_left).cloned().collect::<Vec<_>>() {
            watch.take(&server);
            self.watch_by_server.remove(&server);
            self.context.ports.servers.forget(&server);
        }
        if !exists {
            self.stop_withholding(&mut watch);
            if let Some(due_ms) = watch.due_ms.take() {
                self.due.remove(&(due_ms, watch.serial));
            }
            self.watches.remove(id);
            self.views.forget(id);
            self.send(ObserverEvent::Forgotten(id.clone()));
        }
    }
}
