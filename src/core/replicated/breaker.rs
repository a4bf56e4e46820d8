//! The circuit breaker, which stops a runaway of automatic failovers, and its exception for a lost datacenter.
//!
//! The breaker counts the failovers that started within `breaker_window_ms`. A failover out of a datacenter is
//! not counted while that datacenter is recorded as lost. The leader and `apply` both decide that with
//! [`State::check_outage`]. Each failover still needs its own majority of verdicts (P2).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::state::State;
use crate::mutant::{Mutant, is_injected};
use crate::{
    agreement::majority,
    migrate::ApplyRule,
    refusal::Refusal,
    structure::{Cluster, Member},
};
use quorate_model::server::{ClusterId, ServerId};

/// How long a record of a lost datacenter exempts its failovers. The leader confirms the loss again if the
/// breaker needs that, so a datacenter that has returned is soon protected again.
pub(crate) const EXEMPT_FOR_MS: u64 = 60_000;
/// The maximum number of clusters whose servers stand for a datacenter.
const SAMPLE_CLUSTERS: usize = 32;
/// The share of those servers that must be unreachable. It is below 100, because one mislabelled server must
/// not keep a whole datacenter from failing over.
const LOST_PERCENT: usize = 90;

/// The record of a lost datacenter. It is kept for `breaker_window_ms` after its last confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The log time at which a majority last confirmed the loss.
    pub confirmed_ms: u64,
    /// Whether an operator has acknowledged all recoveries since. The outage then no longer counts towards
    /// `breaker_datacenters`.
    pub acknowledged: bool,
}

/// The servers that each node cannot reach, by node id.
pub type UnreachableServers = BTreeMap<u64, BTreeSet<ServerId>>;

/// The servers by which a datacenter is judged: primaries and replicas alike.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatacenterSample {
    /// The clusters that the servers belong to.
    pub clusters: Vec<ClusterId>,
    pub servers: BTreeSet<ServerId>,
}

impl DatacenterSample {
    /// Returns whether the datacenter is lost if these servers are unreachable. One server is no outage.
    pub fn is_lost(&self, is_unreachable: impl Fn(&ServerId) -> bool) -> bool {
        let unreachable = self.servers.iter().filter(|server| is_unreachable(server)).count();
        unreachable > 1 && unreachable * 100 >= self.servers.len() * LOST_PERCENT
    }

    /// Returns whether the datacenter is lost, counting the servers that a majority of the voters cannot reach.
    pub fn is_lost_for_majority(&self, state: &State, unreachable: &UnreachableServers) -> bool {
        self.is_lost(|server| {
            let reports = state.voters.keys().filter_map(|node| unreachable.get(node));
            reports.filter(|servers| servers.contains(server)).count() >= majority(state.voters.len())
        })
    }
}

impl State {
    /// Returns the number of automatic failovers that the circuit breaker allows within its window.
    pub fn breaker_limit(&self) -> u32 {
        let percent = if ApplyRule::FleetBreaker.holds_at(self.feature_level) {
            self.policy.breaker_allowances().0
        } else {
            0
        };
        let share = self.clusters.len() as u64 * u64::from(percent) / 100;
        self.policy.breaker_recoveries.max(u32::try_from(share).unwrap_or(u32::MAX))
    }

    /// Returns whether the breaker has reached its limit once `pending` more failovers have been counted.
    pub fn is_breaker_full(&self, pending: usize) -> bool {
        (self.starts.len() + pending) as u64 >= u64::from(self.breaker_limit())
            && !is_injected(Mutant::BreakerIgnored)
    }

    /// Returns the refusal if the circuit breaker prevents an automatic failover of a cluster.
    pub(super) fn breaker_refusal(&self, cluster: &Cluster) -> Option<Refusal> {
        (self.is_breaker_full(0) && !self.is_exempt_from_breaker(cluster)).then(|| Refusal::Breaker {
            count: self.starts.len() as u32,
            limit: self.breaker_limit(),
            window_s: self.policy.breaker_window_ms / 1_000,
        })
    }

    /// Returns whether a cluster's primary is in a datacenter whose loss was confirmed recently.
    pub fn is_exempt_from_breaker(&self, cluster: &Cluster) -> bool {
        let primary = cluster.primary_member().filter(|_| !self.outages.is_empty());
        let outage = primary.and_then(|primary| self.outages.get(&self.datacenter_of_member(primary)?));
        outage.is_some_and(|outage| self.log_time_ms < outage.confirmed_ms.saturating_add(EXEMPT_FOR_MS))
            && self.policy.breaker_allowances().1 > 0
    }

    /// Returns the datacenter that policy assigns to a member, or else the one recorded at its discovery.
    pub fn datacenter_of_member(&self, member: &Member) -> Option<String> {
        self.datacenter_of(&member.address).or_else(|| member.datacenter.clone())
    }

    /// Returns how long the record of an outage is kept after its last confirmation.
    pub(super) fn outage_kept_ms(&self) -> u64 {
        self.policy.breaker_window_ms.max(EXEMPT_FOR_MS)
    }

    /// Returns whether the loss of this datacenter may be recorded. Only `breaker_datacenters` of them may be
    /// lost within the window: more losses suggest a fault of the network or of the nodes themselves.
    pub fn may_record_outage(&self, datacenter: &str) -> bool {
        let allowed = self.policy.breaker_allowances().1 as usize;
        let counted = self.outages.values().filter(|outage| !outage.acknowledged).count();
        ApplyRule::FleetBreaker.holds_at(self.feature_level)
            && allowed > 0
            && (counted < allowed || self.outages.contains_key(datacenter))
    }

    /// Returns all servers that a sample of the clusters has in a datacenter. The clusters are ordered by a
    /// hash, so that no naming scheme biases the sample. The cost grows with the fleet.
    pub fn datacenter_sample(&self, datacenter: &str) -> DatacenterSample {
        let mut clusters: Vec<&Cluster> = self.clusters.values().collect();
        clusters.sort_by_cached_key(|cluster| Sha256::digest(cluster.id.0.as_bytes()).to_vec());
        let mut sample = DatacenterSample::default();
        for cluster in clusters {
            let is_there =
                |member: &&Member| self.datacenter_of_member(member).as_deref() == Some(datacenter);
            let before = sample.servers.len();
            sample.servers.extend(cluster.members.values().filter(is_there).map(|m| m.server.clone()));
            if sample.servers.len() > before {
                sample.clusters.push(cluster.id.clone());
            }
            if sample.clusters.len() == SAMPLE_CLUSTERS {
                break;
            }
        }
        sample
    }

    /// Checks that the loss of a datacenter may be recorded and that the voters' reports show it.
    pub fn check_outage(&self, datacenter: &str, unreachable: &UnreachableServers) -> Result<(), Refusal> {
        if !self.may_record_outage(datacenter) {
            return Err(Refusal::Invalid(format!(
                "policy `breaker_datacenters` does not exempt datacenter {datacenter} from the circuit breaker"
            )));
        }
        match self.datacenter_sample(datacenter).is_lost_for_majority(self, unreachable) {
            true => Ok(()),
            false => Err(Refusal::Invalid(format!(
                "no majority of the nodes reports the servers of datacenter {datacenter} as unreachable"
            ))),
        }
    }

    /// Returns whether a server in datacenter `own` is a worse place for the new primary than others, given the
    /// old primary's datacenter. The same datacenter is preferred, unless it is lost.
    pub(crate) fn is_datacenter_avoided(&self, own: Option<&String>, old: Option<&String>) -> bool {
        let is_lost = |name: Option<&String>| name.is_some_and(|name| self.outages.contains_key(name));
        is_lost(own) || own != old && !is_lost(old)
    }
}
