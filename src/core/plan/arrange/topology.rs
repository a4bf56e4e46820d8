//! The planner's view of a cluster: each member's source, combined with its latest probed facts.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    plan::{acker_placement, guard},
    refusal::Refusal,
    replicated::{Operation, State},
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, ServerFacts},
    policy::{OnWritableReplica, PromotionRule},
    server::{Flavor, ServerId},
};

/// One server in the replication topology.
#[derive(Debug)]
pub struct TopologyEntry<'a> {
    /// The server's record in the replicated state.
    pub member: &'a Member,
    /// The probed facts, or `None` if the server is unreachable.
    pub facts: Option<&'a ServerFacts>,
    /// The server's source, if that is a member of the cluster.
    pub source: Option<&'a ServerId>,
}

impl TopologyEntry<'_> {
    /// Returns the replication channel that connects the server to this cluster.
    pub fn cluster_channel(&self) -> Option<&Channel> {
        self.facts?.channels.iter().find(|channel| channel.name == self.member.channel)
    }
}

/// The replication topology of one cluster.
#[derive(Debug)]
pub struct ClusterTopology<'a> {
    /// The cluster's record in the replicated state.
    pub cluster: &'a Cluster,
    entries: BTreeMap<&'a ServerId, TopologyEntry<'a>>,
    pub(super) state: Option<&'a State>,
    /// Whether the binlogs contain Pseudo-GTID markers, by which replicas without GTIDs can be moved.
    pub marked: bool,
    /// Whether policy makes writable replicas read-only. Such a replica may be quarantined for its writes, so
    /// it is not a safe source.
    pub closes_replicas: bool,
    /// Servers that other operations are changing. No plan relies on their acknowledgements.
    pub in_work: BTreeSet<&'a ServerId>,
    /// Servers in downtime. They become a new source only if no other server is eligible.
    pub in_downtime: BTreeSet<&'a ServerId>,
    /// If only replicas outside the primary's datacenter acknowledge: the servers that may be inside it.
    local: Option<BTreeSet<&'a ServerId>>,
    /// Servers with the rule `must-not`.
    never_promoted: BTreeSet<&'a ServerId>,
    /// Whether the primary has an outside channel.
    pub(super) is_fed: bool,
    /// Servers that are known to log transactions in another order than their source.
    pub(super) reordering: BTreeSet<&'a ServerId>,
    /// Replicas that look connected, but have stopped receiving.
    pub(crate) stalled: BTreeSet<&'a ServerId>,
}

impl<'a> ClusterTopology<'a> {
    /// Builds the topology from the cluster's record and the facts of the reachable servers. Sources are
    /// taken from the record, because the facts may predate the last move.
    pub fn new(cluster: &'a Cluster, facts: &'a BTreeMap<ServerId, ServerFacts>) -> Self {
        let entry = |member: &'a Member| {
            let source = member.source.as_ref().filter(|_| cluster.primary.as_ref() != Some(&member.server));
            (&member.server, TopologyEntry { member, facts: facts.get(&member.server), source })
        };
        Self {
            cluster,
            entries: cluster.members.values().map(entry).collect(),
            state: None,
            marked: false,
            closes_replicas: false,
            in_work: BTreeSet::new(),
            in_downtime: BTreeSet::new(),
            local: None,
            never_promoted: BTreeSet::new(),
            is_fed: false,
            reordering: BTreeSet::new(),
            stalled: BTreeSet::new(),
        }
    }

    /// Takes each server's source from its facts instead of the record. Use this when the facts were read for
    /// the current request: the record learns of a manual move only about a second later.
    pub fn with_observed_sources(mut self) -> Self {
        for entry in self.entries.values_mut().filter(|entry| entry.source.is_some()) {
            let source = entry.cluster_channel().and_then(|channel| self.cluster.source_of(channel));
            entry.source = source.map(|member| &member.server).or(entry.source);
        }
        self
    }

    /// Adds the cluster's policy, downtimes and running operations.
    pub fn with_state(self, state: &'a State) -> Self {
        let running = state.active_operations(&self.cluster.id);
        let members = self.cluster.members.keys();
        let policy = state.policy_of(&self.cluster.id);
        let across_datacenters = self.cluster.desired.across_datacenters;
        Self {
            never_promoted: members
                .clone()
                .filter(|server| {
                    state.rule_of(server) == PromotionRule::MustNot
                        || state.has_diverged(&self.cluster.id, server)
                })
                .collect(),
            in_downtime: members.filter(|server| state.downtimes.contains_key(*server)).collect(),
            is_fed: state.outside_channel(&self.cluster.id).is_some(),
            state: Some(state),
            marked: state.has_markers(self.cluster),
            closes_replicas: policy.on_writable_replica == OnWritableReplica::Close,
            in_work: running.flat_map(Operation::changed_servers).collect(),
            ..self.with_mode(state, across_datacenters)
        }
    }

    /// Sets whether only replicas outside the primary's datacenter acknowledge.
    pub(crate) fn with_mode(self, state: &State, across_datacenters: bool) -> Self {
        let (cluster, primary) = (self.cluster, self.cluster.primary_member());
        let is_local = |member: &&Member| {
            primary.is_some_and(|primary| acker_placement::may_be_local(state, primary, member))
        };
        let local = || cluster.members.values().filter(is_local).map(|member| &member.server).collect();
        Self { local: across_datacenters.then(local), ..self }
    }

    /// Returns whether only replicas outside the primary's datacenter acknowledge.
    pub(crate) fn is_across_datacenters(&self) -> bool {
        self.local.is_some()
    }

    /// Returns whether the server must not acknowledge, because it may be in the primary's datacenter.
    pub(crate) fn is_too_close(&self, server: &ServerId) -> bool {
        self.local.as_ref().is_some_and(|local| local.contains(server))
    }

    /// Returns whether a replica has errant transactions, which a MariaDB donor cannot leave out.
    fn would_send_own_writes(&self, replica: &TopologyEntry<'_>) -> bool {
        let primary = self.cluster.primary.as_ref().and_then(|primary| self.entries.get(primary)?.facts);
        self.cluster.flavor == Flavor::MariaDb
            && replica.facts.zip(primary).is_some_and(|(own, primary)| {
                !primary.executed.contains(&own.executed.written_by(&own.identity))
            })
    }

    /// Returns whether no failover could use a replica's copy of a commit, although it could use that of another
    /// direct replica. Such a replica acknowledges only as a last resort.
    pub(crate) fn is_dead_end(&self, replica: &TopologyEntry<'_>) -> bool {
        // A failover does not read a server with several sources.
        let is_usable = |entry: &TopologyEntry<'_>| {
            entry.member.channels <= 1
                && entry.facts.is_none_or(guard::passes_everything_on)
                && !(self.never_promoted.contains(&entry.member.server) && self.would_send_own_writes(entry))
        };
        let is_better = |other: &&TopologyEntry<'_>| {
            guard::in_service(other.member).is_ok()
                && !other.member.is_binlog_server()
                && !self.is_too_close(&other.member.server)
                && is_usable(other)
        };
        !is_usable(replica)
            && self
                .cluster
                .primary
                .iter()
                .flat_map(|primary| self.replicas_of(primary))
                .any(|other| is_better(&other))
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the server's entry, or a refusal if the server is not a member.
    pub fn entry(&self, server: &ServerId) -> Result<&TopologyEntry<'a>, Refusal> {
        self.entries.get(server).ok_or_else(|| Refusal::Unknown {
            what: "server".into(),
            name: server.0.clone(),
            near: Vec::new(),
        })
    }

    pub fn source_of(&self, server: &ServerId) -> Option<&'a ServerId> {
        self.entries.get(server)?.source
    }

    /// Returns the server's direct replicas.
    pub fn replicas_of<'b>(&'b self, server: &'b ServerId) -> impl Iterator<Item = &'b TopologyEntry<'a>> {
        self.entries.values().filter(move |entry| entry.source == Some(server))
    }

    /// Returns the server's address, or its ID if it is not a member.
    pub fn name(&self, server: &ServerId) -> String {
        self.entries.get(server).map_or_else(|| server.0.clone(), |entry| entry.member.address.to_string())
    }

    /// Returns the primary's facts, if it is reachable.
    pub fn primary(&self) -> Option<&'a ServerFacts> {
        self.entries.get(self.cluster.primary.as_ref()?)?.facts
    }

    /// Returns whether the server has the replica side of semi-sync enabled.
    pub fn acknowledges(&self, server: &ServerId) -> bool {
        let facts = self.entries.get(server).and_then(|entry| entry.facts);
        facts.is_some_and(|facts| facts.semi_sync.replica_enabled == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::gtid::GtidSet;

    #[test]
    fn a_mariadb_replica_that_is_neither_a_candidate_nor_a_donor_is_a_dead_end() {
        let (cluster, id) =
            (samples::cluster(Flavor::MariaDb, 3), |n| samples::member(Flavor::MariaDb, n).server);
        let replica = id(3);
        for (written, must_not, expected) in
            [("5-3-1", true, true), ("5-3-1", false, false), ("", true, false)]
        {
            let mut facts: BTreeMap<_, _> =
                (1..=3).map(|n| (id(n), samples::facts(Flavor::MariaDb, n))).collect();
            facts
                .get_mut(&replica)
                .unwrap()
                .executed
                .merge(&GtidSet::parse(Flavor::MariaDb, written).unwrap());
            let mut topology = ClusterTopology::new(&cluster, &facts);
            topology.never_promoted.extend(must_not.then_some(&replica));
            assert_eq!(
                topology.is_dead_end(topology.entry(&replica).unwrap()),
                expected,
                "{written} {must_not}"
            );
        }
    }
}
