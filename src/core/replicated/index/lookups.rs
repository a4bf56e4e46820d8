//! Lookups that use the indexes if the state has them, and scan otherwise.

use std::collections::{BTreeMap, BTreeSet};

use super::{RecordKind, Tables};
use crate::{
    replicated::{Decision, Ending, Operation, Recovery, State, observation::Observation, state::Cooldown},
    structure::{Cluster, Member, rejoin_tasks::RejoinTask},
};
use quorate_model::{
    address::Address,
    server::{ClusterId, ServerId},
};

impl State {
    /// Returns the cluster that a server belongs to.
    pub fn cluster_of(&self, server: &ServerId) -> Option<&Cluster> {
        match self.indexes.tables() {
            Some(tables) => self.clusters.get(tables.by_server.get(server)?),
            None => self.clusters.values().find(|c| c.members.contains_key(server)),
        }
    }

    /// Returns the member at an address, with its cluster.
    pub fn member_at(&self, address: &Address) -> Option<(&Cluster, &Member)> {
        let cluster = match self.indexes.tables() {
            Some(tables) => self.clusters.get(tables.by_address.get(address)?.first()?)?,
            None => self.clusters.values().find(|cluster| cluster.member_at(address).is_some())?,
        };
        Some((cluster, cluster.member_at(address)?))
    }

    /// Returns the members whose host name begins with `prefix`, sorted by cluster and server id.
    pub(in crate::replicated) fn members_by_host_prefix(&self, prefix: &str) -> Vec<(&Cluster, &Member)> {
        let clusters: Vec<&Cluster> = match self.indexes.tables() {
            Some(tables) => {
                let from = tables.by_address.range(Address { host: prefix.to_owned(), port: 0 }..);
                let matching = from.take_while(|(address, _)| address.host.starts_with(prefix));
                let ids: BTreeSet<&ClusterId> = matching.flat_map(|(_, ids)| ids).collect();
                ids.into_iter().filter_map(|id| self.clusters.get(id)).collect()
            }
            None => self.clusters.values().collect(),
        };
        let members = clusters.into_iter().flat_map(|c| c.members.values().map(move |member| (c, member)));
        members.filter(|(_, member)| member.address.host.starts_with(prefix)).collect()
    }

    /// Returns the cluster with this id or alias.
    pub fn cluster_named(&self, name: &str) -> Option<&Cluster> {
        self.clusters.get(&ClusterId(name.to_owned())).or_else(|| match self.indexes.tables() {
            Some(tables) => self.clusters.get(tables.by_alias.get(name)?),
            None => self.clusters.values().find(|cluster| cluster.alias.as_deref() == Some(name)),
        })
    }

    /// Returns the recoveries of a cluster, oldest first.
    pub fn recoveries_of<'a>(&'a self, cluster: &ClusterId) -> impl DoubleEndedIterator<Item = &'a Recovery> {
        self.records_of(RecordKind::Recovery, &self.recoveries, cluster, |recovery| &recovery.cluster)
    }

    /// Returns the decision of a cluster's last successful promotion, if that promoted `primary`.
    pub(crate) fn promotion_of(&self, cluster: &ClusterId, primary: &ServerId) -> Option<&Decision> {
        let last =
            self.recoveries_of(cluster).rfind(|recovery| recovery.ending == Some(Ending::Succeeded))?;
        last.decision.as_ref().filter(|decision| decision.candidate.server == *primary)
    }

    /// Returns the operations of a cluster, oldest first.
    pub fn operations_of<'a>(
        &'a self,
        cluster: &ClusterId,
    ) -> impl DoubleEndedIterator<Item = &'a Operation> {
        self.records_of(RecordKind::Operation, &self.operations, cluster, |operation| &operation.cluster)
    }

    /// Returns the rejoin tasks of a cluster, oldest first.
    pub fn rejoin_tasks_of<'a>(
        &'a self,
        cluster: &ClusterId,
    ) -> impl DoubleEndedIterator<Item = &'a RejoinTask> {
        self.records_of(RecordKind::RejoinTask, &self.rejoin_tasks, cluster, |task| &task.cluster)
    }

    /// Returns the cooldowns of a cluster, oldest first, including those that were lifted.
    pub fn cooldowns_of<'a>(&'a self, cluster: &ClusterId) -> impl DoubleEndedIterator<Item = &'a Cooldown> {
        self.records_of(RecordKind::Cooldown, &self.cooldowns, cluster, |cooldown| &cooldown.cluster)
    }

    /// Returns the failures of a cluster that were seen in observe mode, oldest first.
    pub fn observations_of<'a>(
        &'a self,
        cluster: &ClusterId,
    ) -> impl DoubleEndedIterator<Item = &'a Observation> {
        self.records_of(RecordKind::Observation, &self.observations, cluster, |known| &known.seen.cluster)
    }

    fn records_of<'a, T>(
        &'a self,
        kind: RecordKind,
        stored: &'a BTreeMap<u64, T>,
        cluster: &ClusterId,
        cluster_of: fn(&T) -> &ClusterId,
    ) -> impl DoubleEndedIterator<Item = &'a T> {
        let tables = self.indexes.tables();
        let ids = tables.and_then(|tables| tables.ids(kind, cluster)).into_iter().flatten();
        let all = tables.is_none().then(|| stored.values()).into_iter().flatten();
        ids.filter_map(move |id| stored.get(id))
            .chain(all.filter(move |record| cluster_of(record) == cluster))
    }

    /// Returns the rejoin task of a server, if it has one.
    pub fn rejoin_task_of(&self, server: &ServerId) -> Option<&RejoinTask> {
        let is_for_server = |task: &&RejoinTask| &task.target.server == server;
        match self.indexes.tables() {
            Some(tables) => self.rejoin_tasks_of(tables.by_server.get(server)?).find(is_for_server),
            None => self.rejoin_tasks.values().find(is_for_server),
        }
    }

    /// Returns the recoveries that hold a recovery lock, sorted by cluster.
    pub fn running_recoveries(&self) -> impl Iterator<Item = &Recovery> {
        let clusters = self.listed_clusters(|tables| &tables.recovering);
        clusters.filter_map(|cluster| self.recoveries.get(&cluster.active_recovery?))
    }

    /// Returns the clusters for which the delivery of an event has failed.
    pub fn clusters_with_delivery_failures(&self) -> impl Iterator<Item = &Cluster> {
        self.listed_clusters(|tables| &tables.undelivered)
            .filter(|cluster| !cluster.delivery_failures.is_empty())
    }

    /// Returns the clusters in one of the indexes' lists, or all clusters without indexes.
    fn listed_clusters(&self, list: fn(&Tables) -> &BTreeSet<ClusterId>) -> impl Iterator<Item = &Cluster> {
        let listed = self.indexes.tables().map(list);
        let all = listed.is_none().then(|| self.clusters.values()).into_iter().flatten();
        listed.into_iter().flatten().filter_map(|id| self.clusters.get(id)).chain(all)
    }

    /// Returns the clusters in which something may have expired.
    pub(in crate::replicated) fn clusters_with_expiries(&self) -> Vec<ClusterId> {
        match self.indexes.tables() {
            Some(tables) => {
                let due = tables.expiries.iter().take_while(|(at_ms, _)| *at_ms <= self.log_time_ms);
                due.map(|(_, id)| id.clone()).collect()
            }
            None => self.clusters.keys().cloned().collect(),
        }
    }

    /// Returns the log time of the next expiry in any cluster.
    pub(in crate::replicated) fn next_cluster_expiry(&self) -> Option<u64> {
        match self.indexes.tables() {
            Some(tables) => tables.expiries.first().map(|(at_ms, _)| *at_ms),
            None => {
                self.clusters.values().filter_map(|c| self.next_expiry_of(c, self.cooldowns_of(&c.id))).min()
            }
        }
    }

    /// Returns the log time at which the next cooldown, suspension, rule or backoff of a cluster expires.
    pub(super) fn next_expiry_of<'a>(
        &self,
        cluster: &Cluster,
        cooldowns: impl Iterator<Item = &'a Cooldown>,
    ) -> Option<u64> {
        let cooldowns = cooldowns.filter(|cooldown| cooldown.lifted.is_none()).map(|c| c.until_ms);
        let of_members = cluster.members.keys().flat_map(|server| {
            [
                self.downtimes.get(server).map(|downtime| downtime.until_ms),
                self.locks.get(server).map(|lock| lock.pause.until_ms),
                self.rules.get(server).and_then(|rule| rule.until_ms),
            ]
        });
        let maintenance = self.maintenance.get(&cluster.id).map(|window| window.until_ms);
        let backoff = Some(cluster.retry_not_before_ms).filter(|at_ms| *at_ms > self.log_time_ms);
        cooldowns.chain(of_members.flatten()).chain(maintenance).chain(backoff).min()
    }
}
