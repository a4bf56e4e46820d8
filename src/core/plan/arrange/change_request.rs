//! Turns an operator's request into the operation that carries it out.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClusterTopology, MoveRequest, Plan, ServerRequest, acks, acks::enough, detach, move_request, notes, plan,
    server_request,
};
use crate::{
    analysis::applier::ApplierSettings,
    plan::{acker_placement, catching_up, readiness::Probes},
    refusal::{EPOCH, Refusal},
    replicated::{Operation, State, command::StartOperation},
    structure::Cluster,
};
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
    text::count,
};

/// An operator's request, with server names resolved to IDs.
#[derive(Debug, Clone, PartialEq)]
pub enum ChangeRequest {
    /// Moves replicas.
    Edges(MoveRequest),
    /// Runs a command on one server.
    Tend(ServerId, ServerRequest),
    /// Detaches servers from their sources.
    Detach(Vec<ServerId>),
    /// Sets how many acknowledgements a commit waits for.
    SemiSync(u32),
    /// Sets how many acknowledgements a commit waits for, all from outside the primary's datacenter.
    SemiSyncAcrossDatacenters(u32),
}

/// The facts read from a cluster's servers to plan one request. Reading waits for unresponsive servers, so
/// the cluster may change meanwhile.
#[derive(Debug, Clone)]
pub struct ClusterReading {
    pub cluster: ClusterId,
    /// The primary epoch before the servers were read.
    epoch: u64,
    /// The structure generation before the servers were read.
    generation: u64,
    /// The log time before the servers were read. The facts may predate an operation that ended later.
    pub since_ms: u64,
    /// The facts of the servers that responded.
    pub facts: BTreeMap<ServerId, ServerFacts>,
    /// The servers that log transactions in another order than their source.
    reordering: BTreeSet<ServerId>,
}

impl ClusterReading {
    /// Starts a reading. Call this before any server is read.
    pub fn begin(cluster: &Cluster) -> Self {
        let Cluster { id, epoch, generation, .. } = cluster;
        Self {
            cluster: id.clone(),
            epoch: *epoch,
            generation: *generation,
            since_ms: u64::MAX,
            facts: BTreeMap::new(),
            reordering: BTreeSet::new(),
        }
    }

    /// Starts a reading that notices the operations which end during it.
    pub fn begin_now(state: &State, cluster: &ClusterId) -> Result<Self, Refusal> {
        Ok(Self { since_ms: state.log_time_ms, ..Self::begin(state.find_cluster(&cluster.0)?) })
    }

    /// Adds the settings that only an inspection shows.
    pub fn note_inspections(&mut self, probes: &Probes) {
        let reordering = probes.observations.iter().filter(|(_, seen)| {
            seen.access
                .as_ref()
                .is_some_and(|it| ApplierSettings::from_variables(&it.settings).reorders_commits)
        });
        self.reordering = reordering.map(|(server, _)| server.clone()).collect();
    }

    /// Returns whether no automatic repair of the cluster has run since the reading began.
    pub fn is_free_of_repairs(&self, state: &State) -> bool {
        state
            .active_operations(&self.cluster)
            .chain(self.overtaken_by(state))
            .all(|operation| !operation.each)
    }

    /// Returns the cluster's operations that ended while the servers were being read.
    pub fn overtaken_by<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Operation> {
        let ended_since =
            |operation: &&Operation| operation.ended_ms.is_some_and(|at_ms| at_ms > self.since_ms);
        state.operations.values().filter(|operation| operation.cluster == self.cluster).filter(ended_since)
    }

    fn topology<'a>(&'a self, state: &'a State) -> Result<ClusterTopology<'a>, Refusal> {
        let cluster = state.find_cluster(&self.cluster.0)?;
        if cluster.epoch != self.epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: self.epoch, now: cluster.epoch });
        }
        let mut topology = ClusterTopology::new(cluster, &self.facts).with_state(state);
        topology.reordering.extend(&self.reordering);
        topology.in_work.extend(self.overtaken_by(state).flat_map(Operation::changed_servers));
        // If the record changed during the reading, it may be newer than the facts.
        Ok(if cluster.generation == self.generation { topology.with_observed_sources() } else { topology })
    }
}

/// Plans the request, and returns the operation with its warnings. The operation has no stages if nothing
/// needs to change.
pub fn start(
    state: &State,
    reading: &ClusterReading,
    request: &ChangeRequest,
) -> Result<(StartOperation, Vec<String>), Refusal> {
    let mut topology = reading.topology(state)?;
    let across_datacenters = requested_mode(state, topology.cluster, request)?;
    if let Some(across_datacenters) = across_datacenters {
        topology = topology.with_mode(state, across_datacenters);
    }
    let drained = match request {
        ChangeRequest::Edges(MoveRequest::Drain { servers }) => servers.as_slice(),
        _ => &[],
    };
    if topology.cluster.primary.as_ref().is_some_and(|primary| drained.contains(primary)) {
        // The primary itself cannot be drained. The client asks anyway, to learn before its switchover
        // whether enough ackers stay.
        enough::check(state, &topology, &mut Plan::default(), drained)?;
    }
    catching_up::check_drain(state, &topology, drained)?;
    let (mut plan, description) = plan_request(state, &topology, request)?;
    match request {
        ChangeRequest::SemiSync(acks) | ChangeRequest::SemiSyncAcrossDatacenters(acks) => {
            enough::check_raise(state, &topology, &mut plan, *acks)?
        }
        _ => enough::check(state, &topology, &mut plan, drained)?,
    }
    enough::release_drained(state, &topology, &mut plan, drained);
    if let ChangeRequest::Edges(MoveRequest::Return { servers }) = request {
        enough::restore(state, &topology, &mut plan, servers);
    }
    let drained: BTreeSet<ServerId> = drained.iter().cloned().collect();
    let mut notes = notes::for_plan(&topology, &plan);
    notes.extend(advice(state, topology.cluster, request));
    let operation = plan.into_operation(topology.cluster, description);
    Ok((StartOperation { drained, across_datacenters, ..operation }, notes))
}

/// Returns the recommendation that is shown with a request, whether or not it is a dry run.
pub fn advice(state: &State, cluster: &Cluster, request: &ChangeRequest) -> Option<String> {
    let ChangeRequest::SemiSync(acks @ 1..) = request else { return None };
    acker_placement::advice(state, cluster, *acks).map(|(what, fix)| format!("{what}. Recommended: {fix}"))
}

/// Returns whether only replicas outside the primary's datacenter are to acknowledge, if the request sets that.
fn requested_mode(
    state: &State,
    cluster: &Cluster,
    request: &ChangeRequest,
) -> Result<Option<bool>, Refusal> {
    let is_unplaced = |primary| state.datacenter_of_member(primary).is_none();
    match request {
        ChangeRequest::SemiSyncAcrossDatacenters(0) => {
            Err(Refusal::Invalid("semi-sync across datacenters needs at least one acknowledgement".into()))
        }
        ChangeRequest::SemiSyncAcrossDatacenters(_) if cluster.primary_member().is_some_and(is_unplaced) => {
            Err(Refusal::Invalid(format!(
                "the datacenter of the primary of {} is not known; set the policy `datacenters` or \
                 `datacenter_query` first",
                cluster.name()
            )))
        }
        ChangeRequest::SemiSyncAcrossDatacenters(_) => Ok(Some(true)),
        ChangeRequest::SemiSync(1..) if cluster.desired.across_datacenters => Ok(Some(false)),
        _ => Ok(None),
    }
}

fn plan_request(
    state: &State,
    topology: &ClusterTopology<'_>,
    request: &ChangeRequest,
) -> Result<(Plan, String), Refusal> {
    Ok(match request {
        ChangeRequest::Edges(moves) => {
            let (edges, description) = move_request::edges(state, topology, moves)?;
            (plan(topology, &edges)?, description)
        }
        ChangeRequest::Tend(server, server_command) => {
            server_request::plan(state, topology, server, server_command)?
        }
        ChangeRequest::Detach(servers) => {
            (detach::plan(topology, servers)?, format!("detach {}", move_request::names(topology, servers)))
        }
        ChangeRequest::SemiSync(0) => (acks::plan(topology, 0)?, "switch semi-sync off".to_owned()),
        ChangeRequest::SemiSync(acks) => {
            (acks::plan(topology, *acks)?, format!("semi-sync with {}", count(acks, "acknowledgement")))
        }
        ChangeRequest::SemiSyncAcrossDatacenters(acks) => (
            acks::plan(topology, *acks)?,
            format!("semi-sync with {} from other datacenters", count(acks, "acknowledgement")),
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    /// Servers 2 to 4 reported the primary as their source; then `meanwhile` changes the record. Returns the
    /// number of planned stages.
    fn planned_stages(meanwhile: fn(&mut Cluster)) -> Result<usize, Refusal> {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        let facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
        let reading = ClusterReading { facts, ..ClusterReading::begin(&cluster) };
        meanwhile(&mut cluster);
        let state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() };
        let request = ChangeRequest::Edges(MoveRequest::Below { servers: vec![id(3)], target: id(2) });
        Ok(start(&state, &reading, &request)?.0.stages.len())
    }

    #[test]
    fn facts_older_than_a_change_of_the_record_do_not_override_it() {
        fn moved(cluster: &mut Cluster) {
            cluster.members.get_mut(&id(3)).unwrap().source = Some(id(2));
        }
        assert_eq!(planned_stages(moved), Ok(1), "the record is stale: the server was moved back manually");
        let since = planned_stages(|cluster| {
            moved(cluster);
            cluster.generation += 1;
        });
        assert_eq!(since, Ok(0), "the server was moved during the reading");
        assert!(matches!(planned_stages(|cluster| cluster.epoch += 1), Err(Refusal::Outdated { .. })));
    }
}
