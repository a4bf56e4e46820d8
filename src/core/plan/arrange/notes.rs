//! Warnings that an operator should read before a plan runs: what it waits for and what it risks.

use super::{ClusterTopology, Edges, Plan, acks, inheritance, rules};
use crate::{
    plan::manual::{self, ManualState},
    replicated::{Job, JobKind},
    step::ServerCommand,
    structure::Durability,
};
use quorate_model::server::{Flavor, ServerId};

/// Returns the plan's warnings, one sentence each.
pub fn for_plan(topology: &ClusterTopology<'_>, plan: &Plan) -> Vec<String> {
    let jobs = plan.stages.iter().flatten();
    let mut notes: Vec<String> = jobs.filter_map(|job| for_job(topology, job)).collect();
    notes.extend(plan.stages.iter().flatten().filter_map(|job| override_note(topology, job)));
    let moves =
        plan.stages.iter().flatten().filter_map(|job| Some((job.server.clone(), job.source()?.clone())));
    let edges: Edges = moves.collect();
    notes.extend(edges.keys().filter_map(|replica| inheritance::loss(topology, &edges, replica)));
    notes.extend(fewer_ackers(topology, plan));
    notes.extend(after_restarts(topology, plan));
    notes.extend(plan.stages.iter().flatten().flat_map(|job| left_out_of_semi_sync(topology, job)));
    notes
}

/// Returns a warning for each replica that does not become a semi-sync replica because its applier is stopped.
fn left_out_of_semi_sync(topology: &ClusterTopology<'_>, job: &Job) -> Vec<String> {
    if !matches!(job.kind, JobKind::Tend { command: ServerCommand::WaitForAcks { acks: 1.. }, .. }) {
        return Vec::new();
    }
    let left_out = topology.replicas_of(&job.server).filter(|replica| acks::is_left_out(topology, replica));
    left_out
        .map(|replica| {
            format!(
                "{} will not acknowledge, because its SQL thread is stopped; start that, and repeat this command",
                replica.member.address
            )
        })
        .collect()
}

fn for_job(topology: &ClusterTopology<'_>, job: &Job) -> Option<String> {
    let server = topology.name(&job.server);
    match &job.kind {
        JobKind::Follow { to, .. } => catch_up_note(topology, &job.server, to),
        JobKind::Leave { .. } => {
            Some(format!("{server} will stop receiving transactions until you run `quorate attach {server}`"))
        }
        JobKind::Tend {
            command: ServerCommand::Replicate { channel, on: true } | ServerCommand::StartApplier { channel },
            ..
        } => failed_applier_note(topology, &job.server, channel)
            .or_else(|| dead_source_note(topology, &job.server)),
        JobKind::Tend { command, .. } => {
            for_command(topology, &job.server, command).map(|what| format!("{server}: {what}"))
        }
    }
}

/// Returns a warning if the applier that is about to be started has stopped with an error.
fn failed_applier_note(topology: &ClusterTopology<'_>, server: &ServerId, channel: &str) -> Option<String> {
    let channel = topology.entry(server).ok()?.facts?.channel(channel)?;
    let (code, _) = channel.applier_error.as_ref().filter(|_| !channel.applier_running)?;
    Some(format!(
        "the SQL thread of {} has stopped with error {code}, and will fail again unless the cause is fixed",
        topology.name(server)
    ))
}

/// Returns a warning if the receiver that is about to be started will not get through.
fn dead_source_note(topology: &ClusterTopology<'_>, server: &ServerId) -> Option<String> {
    let source = topology.entry(topology.source_of(server)?).ok().filter(|source| source.facts.is_none())?;
    Some(format!(
        "{} is unreachable, so {} receives nothing from it yet",
        source.member.address,
        topology.name(server)
    ))
}

/// Returns a warning if the job ends a state that an operator has set.
fn override_note(topology: &ClusterTopology<'_>, job: &Job) -> Option<String> {
    let server = topology.name(&job.server);
    match (&job.kind, manual::recorded(topology.cluster, &job.server)?) {
        (JobKind::Tend { .. }, _) | (_, ManualState::Delayed) => None,
        (_, ManualState::Stopped) => {
            Some(format!("an operator has stopped the replication of {server}; this starts it again"))
        }
        (_, ManualState::FoundWritable) => Some(format!("{server} is writable; a move makes it read-only")),
    }
}

/// Returns a warning if the new source must first catch up with the moved server.
fn catch_up_note(topology: &ClusterTopology<'_>, server: &ServerId, to: &ServerId) -> Option<String> {
    let (replica, source) = (topology.entry(server).ok()?.facts?, topology.entry(to).ok()?.facts?);
    let lacks = source.executed.count_missing(&rules::required_on_source(topology.cluster, replica, source));
    (lacks > 0).then(|| {
        let (replica, source) = (topology.name(server), topology.name(to));
        format!(
            "{source} lacks {lacks} transactions that {replica} has; the move waits up to {} s for it \
             to catch up",
            rules::CATCH_UP_S
        )
    })
}

fn for_command(
    topology: &ClusterTopology<'_>,
    server: &ServerId,
    command: &ServerCommand,
) -> Option<&'static str> {
    let is_primary = topology.cluster.primary.as_ref() == Some(server);
    Some(match command {
        ServerCommand::ReadOnly { on: true } if is_primary => {
            "it is the primary, so clients cannot write anywhere until it is made writable again"
        }
        ServerCommand::Skip { .. } => {
            "the skipped transaction's changes will be missing on this server; compare its data with \
             the primary's, or rebuild it"
        }
        ServerCommand::CommitEmpty { .. } => {
            "the rows that the errant transactions changed are neither reverted nor copied to other servers"
        }
        ServerCommand::RebuildWithout { .. } => {
            "all its binlogs are deleted, and the rows that the errant transactions changed are not \
             reverted"
        }
        ServerCommand::PurgeLogs { .. } => {
            "the purged binlogs are no longer available for point-in-time recovery, or to a replica \
             that has been offline for a long time"
        }
        ServerCommand::WaitForAcks { acks: 0 } => "a failover may lose transactions that clients saw commit",
        ServerCommand::WaitForAcks { .. } => {
            "the semi-sync timeout is raised to its maximum (49 days), commits wait even while no replica is connected, and the \
             wait point becomes AFTER_SYNC. Commits hang whenever too few replicas acknowledge"
        }
        ServerCommand::Acknowledge { .. } => {
            "its IO thread is restarted to change the replica side of semi-sync"
        }
        _ => return None,
    })
}

/// Returns a note on what happens to the settings of `semi-sync on` when a server restarts.
fn after_restarts(topology: &ClusterTopology<'_>, plan: &Plan) -> Option<String> {
    let switches_on = |job: &Job| {
        matches!(job.kind, JobKind::Tend { command: ServerCommand::WaitForAcks { acks: 1.. }, .. })
    };
    let is_old = |server: &ServerId| {
        let facts = topology.entry(server).ok().and_then(|entry| entry.facts);
        facts.is_some_and(|facts| facts.identity.flavor.is_before_mysql_8(&facts.version))
    };
    let cannot_persist = match topology.cluster.flavor {
        Flavor::MySql => topology.cluster.members.keys().any(is_old).then_some("MySQL 5.7"),
        Flavor::MariaDb => Some("MariaDB"),
    };
    plan.stages.iter().flatten().any(switches_on).then(|| match cannot_persist {
        None => "read_only=ON, super_read_only=ON and the semi-sync settings are persisted for the next start of every \
                 member (SET PERSIST_ONLY), if Quorate's account has PERSIST_RO_VARIABLES_ADMIN. Semi-sync itself \
                 starts off, and Quorate enables it after each restart"
            .to_owned(),
        Some(name) => format!(
            "{name} cannot persist settings, so Quorate sets them again after each restart. Every member must start \
             read-only: `quorate check {}` gives the lines for my.cnf",
            topology.cluster.name()
        ),
    })
}

/// Returns a warning if the plan moves semi-sync replicas away from the primary.
fn fewer_ackers(topology: &ClusterTopology<'_>, plan: &Plan) -> Option<String> {
    let Durability::SemiSync { acks, ackers } = &topology.cluster.durability else { return None };
    let primary = topology.cluster.primary.as_ref()?;
    let current_count = ackers.iter().filter(|server| topology.source_of(server) == Some(primary)).count();
    let leaves_primary = |job: &&Job| {
        ackers.contains(&job.server)
            && topology.source_of(&job.server) == Some(primary)
            && matches!(&job.kind, JobKind::Follow { to, .. } if to != primary)
    };
    let leaving_count = plan.stages.iter().flatten().filter(leaves_primary).count();
    (leaving_count > 0).then(|| {
        format!(
            "{} of {current_count} semi-sync replicas remain, and each commit needs {acks} of them",
            current_count - leaving_count
        )
    })
}
