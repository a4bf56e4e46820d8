//! Counts the servers that the leader reaches in each datacenter. Each pass over a cluster updates that
//! cluster's share, so the rules about the group never walk the fleet.

use std::collections::{BTreeMap, BTreeSet};

use crate::{plan::outage, replicated::State, structure::Cluster};
use quorate_model::server::{ClusterId, ServerId};

/// The number of servers in a datacenter, and how many of them the leader cannot reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Count {
    pub servers: usize,
    pub unreachable: usize,
}

#[derive(Debug, Default)]
pub(super) struct Datacenter {
    pub total: Count,
    /// The share of each cluster that has servers in the datacenter.
    pub clusters: BTreeMap<ClusterId, Count>,
}

/// The datacenters that have servers, by name.
#[derive(Debug, Default)]
pub(super) struct Datacenters(pub BTreeMap<String, Datacenter>);

impl Datacenters {
    /// Replaces the share of one cluster.
    pub fn update(&mut self, state: &State, cluster: &Cluster, unreachable: &BTreeSet<ServerId>) {
        self.forget(&cluster.id);
        for member in cluster.members.values() {
            let Some(name) = outage::datacenter_of(state, member) else { continue };
            let Datacenter { total, clusters } = self.0.entry(name).or_default();
            for count in [total, clusters.entry(cluster.id.clone()).or_default()] {
                count.servers += 1;
                count.unreachable += usize::from(unreachable.contains(&member.server));
            }
        }
    }

    /// Removes the share of one cluster.
    pub fn forget(&mut self, cluster: &ClusterId) {
        self.0.retain(|_, datacenter| {
            if let Some(share) = datacenter.clusters.remove(cluster) {
                datacenter.total.servers -= share.servers;
                datacenter.total.unreachable -= share.unreachable;
            }
            !datacenter.clusters.is_empty()
        });
    }
}
