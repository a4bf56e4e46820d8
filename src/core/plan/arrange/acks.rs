//! Plans switching semi-sync on or off for a whole cluster. The replicas are switched on before the primary
//! starts to wait for them; switching off uses the reverse order. Replicas that are too close to the primary, or
//! whose copy of a commit no failover could use, are switched off last.

pub mod enough;

use super::{
    Plan,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    plan::{
        ackers::{self, Choice, Replica},
        guard,
    },
    refusal::Refusal,
    replicated::{Job, JobKind},
    step::ServerCommand,
    structure::desired::SemiSyncGoal,
};
use quorate_model::{server::Flavor, text::count};

/// Plans the jobs that make commits wait for `acks` acknowledgements. Zero switches semi-sync off.
pub fn plan(topology: &ClusterTopology<'_>, acks: u32) -> Result<Plan, Refusal> {
    let invalid = |why: String| Err(Refusal::Invalid(why));
    let name = topology.cluster.name();
    let Some((primary, facts)) = topology.cluster.primary_member().zip(topology.primary()) else {
        return invalid(format!("the primary of {name} is unknown or unreachable"));
    };
    let direct = topology.replicas_of(&primary.server).filter(|replica| may_acknowledge(replica));
    let direct = direct.filter(|replica| !is_left_out(topology, replica));
    let replicas =
        direct.map(|entry| enough::replica(topology, entry, topology.acknowledges(&entry.member.server)));
    let Choice { enable: replicas, disable: local, .. } =
        ackers::requested(replicas.collect(), acks as usize);
    if replicas.len() < acks as usize {
        let available = replicas.len();
        let location = if topology.is_across_datacenters() { " outside its datacenter" } else { "" };
        return invalid(format!(
            "commits on {} would wait for {}, but only {}{location} can acknowledge",
            primary.address,
            count(acks, "acknowledgement"),
            count(available, "replica")
        ));
    }
    if topology.cluster.flavor == Flavor::MariaDb && acks > 1 {
        return invalid(format!("MariaDB waits for one acknowledgement and cannot wait for {acks}"));
    }
    let on = acks > 0;
    let switch = |replicas: Vec<Replica<'_>>, on: bool| -> Vec<Job> {
        let needs_change = |replica: &Replica<'_>| {
            let server = &replica.member.server;
            // A drained replica acknowledges again when it returns.
            let is_drained = topology.in_downtime.contains(server)
                && topology.cluster.desired.ackers.get(server) == Some(&true);
            replica.acknowledges != on && !(on && is_drained)
        };
        let job = |replica: Replica<'_>| {
            let command = |on| ServerCommand::Acknowledge { channel: replica.member.channel.clone(), on };
            Job {
                server: replica.member.server.clone(),
                kind: JobKind::Tend { command: command(on), back: Some(command(!on)) },
            }
        };
        replicas.into_iter().filter(needs_change).map(job).collect()
    };
    let (replicas, local) = (switch(replicas, on), switch(local, false));
    let semi = &facts.semi_sync;
    let current_acks = if semi.source_enabled == Some(true) { semi.source_wait_for.unwrap_or(1) } else { 0 };
    let command = ServerCommand::WaitForAcks { acks };
    let kind = JobKind::Tend { command, back: Some(ServerCommand::WaitForAcks { acks: current_acks }) };
    let source = Job { server: primary.server.clone(), kind };
    // The job also records the request as the desired state, so it runs whenever that differs.
    let goal = if on { SemiSyncGoal::On { acks } } else { SemiSyncGoal::Off };
    let is_set = goal.is_met_by(semi) && !(on && semi.source_after_sync == Some(false));
    let desired = &topology.cluster.desired;
    let is_desired = desired.semi_sync == goal
        && desired.across_datacenters == topology.is_across_datacenters()
        || !on && desired.semi_sync.acks().is_none();
    let source = if is_set && is_desired { Vec::new() } else { vec![source] };
    let stages = if on { [replicas, source, local] } else { [source, replicas, local] };
    Ok(Plan { stages: stages.into_iter().filter(|jobs| !jobs.is_empty()).collect(), ..Plan::default() })
}

/// Returns whether a replica cannot be switched on. That restarts its receiver, which on MariaDB is safe only while its
/// applier runs.
pub(super) fn is_left_out(topology: &ClusterTopology<'_>, replica: &TopologyEntry<'_>) -> bool {
    topology.cluster.flavor == Flavor::MariaDb
        && replica.cluster_channel().is_some_and(|channel| !channel.applier_running)
        && !topology.acknowledges(&replica.member.server)
}

fn may_acknowledge(replica: &TopologyEntry<'_>) -> bool {
    guard::in_service(replica.member).is_ok()
        && replica.cluster_channel().is_some()
        && !replica.member.is_binlog_server()
}
