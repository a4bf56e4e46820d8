//! Plans detaching replicas from their source.

use super::{Plan, rules, topology::ClusterTopology};
use crate::{
    refusal::Refusal,
    replicated::{Job, JobKind},
};
use quorate_model::server::ServerId;

/// Plans the jobs that remove the servers' replication channels. A server that has replicas is refused,
/// because they would stop receiving transactions.
pub fn plan(topology: &ClusterTopology<'_>, servers: &[ServerId]) -> Result<Plan, Refusal> {
    let (mut jobs, mut refusals) = (Vec::new(), Vec::new());
    for server in servers {
        let replica = topology.entry(server)?;
        let address = &replica.member.address;
        let Some(from) = replica.source else {
            // A replica without a channel is already detached.
            match replica.member.channels {
                0 if topology.cluster.primary.as_ref() != Some(server) => {}
                _ => refusals.push(format!("{address} does not replicate from a member of this cluster")),
            }
            continue;
        };
        if let Err(why) = rules::check_detach(replica) {
            refusals.push(why);
        }
        let downstream: Vec<String> =
            topology.replicas_of(server).map(|replica| replica.member.address.to_string()).collect();
        if !downstream.is_empty() {
            refusals.push(format!(
                "{address} has replicas ({}), which would stop receiving transactions; move them \
                 first with `quorate drain {address}`",
                downstream.join(", ")
            ));
        }
        let kind = JobKind::Leave { channel: replica.member.channel.clone(), from: from.clone() };
        jobs.push(Job { server: server.clone(), kind });
    }
    if !refusals.is_empty() {
        return Err(Refusal::CannotFollow { each: refusals });
    }
    let stages = if jobs.is_empty() { Vec::new() } else { vec![jobs] };
    Ok(Plan { stages, ..Plan::default() })
}
