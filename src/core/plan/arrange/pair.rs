//! Plans co-primaries: the primary also replicates from one of its replicas. Only the primary is writable, so
//! nothing flows in that direction until the two swap roles.

use super::{
    Plan,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    refusal::Refusal,
    replicated::{Job, JobKind, State},
    step::{ServerCommand, SourceOptions},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// Plans pairing the primary with `server` (`on`), or ending that pairing. Returns the plan and its
/// description.
pub fn plan(
    state: &State,
    topology: &ClusterTopology<'_>,
    server: &ServerId,
    on: bool,
) -> Result<(Plan, String), Refusal> {
    let partner = topology.entry(server)?;
    let name = &partner.member.address;
    let refuse = |why: String| Err(Refusal::CannotFollow { each: vec![why] });
    let Some((primary, facts)) = topology.cluster.primary_member().zip(topology.primary()) else {
        return refuse(format!("the primary of {} is unknown or unreachable", topology.cluster.name()));
    };
    let pair_channel = facts.channels.iter().find(|channel| channel.is_from(&partner.member.identity, name));
    let (command, back, description) = match (on, pair_channel) {
        (true, Some(_)) => return Ok((Plan::default(), format!("pair {} with {name}", primary.address))),
        (true, None) => {
            if let Some(why) = obstacle(partner, &primary.server, facts) {
                return refuse(format!("{} cannot replicate from {name}: {why}", primary.address));
            }
            let options = SourceOptions::for_address(name, state.policy_of(&topology.cluster.id));
            let channel = primary.channel.clone();
            let back = ServerCommand::Unpair { channel: channel.clone() };
            (
                ServerCommand::Pair { channel, options },
                Some(back),
                format!("pair {} with {name}", primary.address),
            )
        }
        (false, Some(found)) => {
            let command = ServerCommand::Unpair { channel: found.name.clone() };
            (command, None, format!("unpair {} and {name}", primary.address))
        }
        // The pair exists only in the desired state and has no channel, for example while the co-primary is
        // down.
        (false, None)
            if topology.cluster.desired.partner_of(&primary.server) == Some(server)
                && facts.channels.is_empty() =>
        {
            (
                ServerCommand::Unpair { channel: String::new() },
                None,
                format!("unpair {} and {name}", primary.address),
            )
        }
        (false, None) => return refuse(format!("{} does not replicate from {name}", primary.address)),
    };
    let job = Job { server: primary.server.clone(), kind: JobKind::Tend { command, back } };
    Ok((Plan { stages: vec![vec![job]], ..Plan::default() }, description))
}

/// Returns why the primary may not replicate from `partner`.
fn obstacle(partner: &TopologyEntry<'_>, primary: &ServerId, primary_facts: &ServerFacts) -> Option<String> {
    let Some(facts) = partner.facts else { return Some("it is unreachable".into()) };
    let channel = partner.cluster_channel();
    let errant = || {
        let extra = facts.executed_or_received().subtract(&primary_facts.executed_or_received());
        let extra = extra.subtract(&extra.written_by(&primary_facts.identity));
        (!extra.is_empty()).then(|| format!("it has errant transactions ({extra}), which would spread"))
    };
    let checks = [
        (partner.member.is_binlog_server(), "it is a binlog server, which can never become the primary"),
        (partner.source != Some(primary), "it is not a direct replica of the primary"),
        (!primary_facts.channels.is_empty(), "the primary replicates from another server already"),
        (
            channel.is_none_or(|c| c.receiver != Receiver::Running || !c.applier_running),
            "its replication is not running",
        ),
        (
            !facts.log_bin || !facts.log_replica_updates,
            "it does not write replicated transactions to its binlog (log_replica_updates)",
        ),
        (facts.writable(), "it is writable"),
    ];
    let obstacle_found =
        checks.into_iter().find(|(obstacle_found, _)| *obstacle_found).map(|(_, why)| why.to_owned());
    obstacle_found.or_else(errant)
}
