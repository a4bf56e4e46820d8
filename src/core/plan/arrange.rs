//! Plans topology changes: turns the requested source of each replica into stages of jobs, or into a refusal
//! that gives the reasons.
//!
//! No intermediate topology contains a replication loop (see `move_order`). Each of its edges belongs to
//! either the current or the requested topology, so only the requested edges need to be checked, which
//! [`rules`] does.
//!
//! A job's field `kind` is its kind: `Follow` repoints a replica, `Leave` detaches it, and `Tend` runs the
//! server command `command`, which the command `back` rolls back. An acker is a replica that sends semi-sync
//! acknowledgements to the primary.

pub mod acks;
pub mod change_request;
pub mod detach;
mod downtime;
mod errant;
mod inheritance;
mod move_order;
pub mod move_request;
pub mod notes;
pub mod orphans;
pub mod pair;
mod position;
mod purge;
pub mod rules;
pub mod server_request;
#[cfg(test)]
mod tests;
pub mod topology;

use std::collections::{BTreeMap, BTreeSet};

use self::move_order::MoveOrder;
pub use self::{
    move_request::MoveRequest,
    server_request::ServerRequest,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    refusal::Refusal,
    replicated::{Job, JobKind, command::StartOperation},
    structure::Cluster,
};
use quorate_model::server::ServerId;

/// The requested source of each server. Servers that are not listed keep their source.
pub type Edges = BTreeMap<ServerId, ServerId>;

/// The jobs that carry out a request. The plan is empty if nothing needs to change.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// The stages run one after another, and the jobs of a stage run in parallel.
    pub stages: Vec<Vec<Job>>,
    /// Servers that are not moved, but through which the moved servers will replicate.
    pub through: BTreeSet<ServerId>,
}

impl Plan {
    /// Converts the plan into an all-or-nothing operation that drains no server.
    pub fn into_operation(self, cluster: &Cluster, description: String) -> StartOperation {
        StartOperation {
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            description,
            stages: self.stages,
            through: self.through,
            drained: BTreeSet::new(),
            each: false,
            agreed: Vec::new(),
            across_datacenters: None,
        }
    }
}

/// Plans the moves that give each server its requested source.
pub fn plan(topology: &ClusterTopology<'_>, requested: &Edges) -> Result<Plan, Refusal> {
    let order = MoveOrder::new(topology, requested);
    let (mut plan, mut refusals) = (Plan::default(), Vec::new());
    for (server, to) in requested {
        let (replica, source) = (topology.entry(server)?, topology.entry(to)?);
        if replica.source == Some(to) {
            continue;
        }
        if let Err(reason) = rules::check_move_in_order(&order, replica, source) {
            refusals.push(reason);
            continue;
        }
        let Some(stage) = order.stage_of(server) else {
            // A server that is merely downstream of a loop adds no reason; the servers in the loop report it.
            if order.ancestors(server).any(|source| source == server) {
                let (server, to) = (topology.name(server), topology.name(to));
                refusals.push(format!(
                    "{server} cannot replicate from {to}, which would replicate from {server} \
                     (replication loop)"
                ));
            }
            continue;
        };
        if plan.stages.len() <= stage {
            plan.stages.resize(stage + 1, Vec::new());
        }
        plan.stages[stage].push(move_job(topology, server, to)?);
        let needed = order.ancestors(server).chain(position::reference_server(&order, replica, source));
        plan.through.extend(needed.filter(|other| order.stage_of(other).is_none()).cloned());
    }
    plan.through
        .extend(order.passed.iter().copied().filter(|other| order.stage_of(other).is_none()).cloned());
    if !refusals.is_empty() {
        return Err(Refusal::CannotFollow { each: refusals });
    }
    invariant!(plan.stages.iter().all(|jobs| !jobs.is_empty()), "a plan has an empty stage: {plan:?}");
    invariant!(!creates_loop(topology, &plan), "a stage ends with a replication loop: {plan:?}");
    Ok(plan)
}

/// Returns whether a moved server is in a replication loop at the end of its stage.
fn creates_loop(topology: &ClusterTopology<'_>, plan: &Plan) -> bool {
    let mut moved = BTreeMap::new();
    plan.stages.iter().any(|jobs| {
        moved.extend(jobs.iter().filter_map(|job| Some((&job.server, job.source()?))));
        let source_of = |server: &ServerId| moved.get(server).copied().or_else(|| topology.source_of(server));
        jobs.iter().any(|job| {
            let upstream = std::iter::successors(source_of(&job.server), |source| source_of(source));
            upstream.take(topology.len()).any(|source| *source == job.server)
        })
    })
}

fn move_job(topology: &ClusterTopology<'_>, server: &ServerId, to: &ServerId) -> Result<Job, Refusal> {
    let replica = topology.entry(server)?;
    // A replica whose source is outside the cluster has already been refused.
    let from = replica.source.cloned();
    let kind = JobKind::Follow { channel: replica.member.channel.clone(), from, to: to.clone() };
    Ok(Job { server: server.clone(), kind })
}
