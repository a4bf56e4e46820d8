//! Translates an operator's move request into the requested source of each affected server.

use super::{
    Edges, downtime, inheritance, rules,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    plan::{applied::LAGGING_S, placement},
    refusal::Refusal,
    replicated::{Job, JobKind, OperationStatus, State},
};
use quorate_model::{server::ServerId, text::matches_wildcard};

/// A request to change the replication topology.
#[derive(Debug, Clone, PartialEq)]
pub enum MoveRequest {
    /// Makes `servers` replicate from `target`.
    Below { servers: Vec<ServerId>, target: ServerId },
    /// Makes the replicas of one server replicate from `target`.
    Replicas {
        /// The current source.
        of: ServerId,
        /// The new source.
        target: ServerId,
        /// Restricts the move to replicas whose address matches this pattern, in which `*` is a wildcard.
        matching: Option<String>,
    },
    /// Moves each server up one level, so that it replicates from its source's source.
    Up { servers: Vec<ServerId> },
    /// Makes the best replica of a server the source of that server's other replicas.
    Regroup {
        /// The server whose replicas are regrouped.
        of: ServerId,
    },
    /// Swaps a server with its source, which then replicates from the server.
    Swap { server: ServerId },
    /// Moves all replicas off these servers, normally to the servers' own sources.
    Drain { servers: Vec<ServerId> },
    /// Moves back the replicas that the last drain moved off these servers.
    Return { servers: Vec<ServerId> },
    /// Reconnects detached servers to their former sources.
    Attach { servers: Vec<ServerId> },
    /// Sets the source of each listed server explicitly.
    Tree { edges: Edges },
}

/// Returns the replicas that the last drain moved off `server`, except those that have been moved again
/// since.
fn moved_away<'a>(
    state: &'a State,
    topology: &'a ClusterTopology<'_>,
    server: &'a ServerId,
) -> impl Iterator<Item = &'a ServerId> {
    let mut newest = state.operations.values().rev();
    let last_drain = newest.find(|operation| {
        operation.drained.contains(server)
            && operation.status == OperationStatus::Done
            && operation.stages.iter().flatten().any(|job| job.source().is_some())
    });
    let jobs = last_drain.into_iter().flat_map(|operation| operation.stages.iter().flatten());
    let drain_id = last_drain.map_or(u64::MAX, |operation| operation.id);
    let moved_since = move |replica: &ServerId| {
        let later = state.operations.range(drain_id.saturating_add(1)..).map(|(_, operation)| operation);
        later
            .flat_map(|o| o.stages.iter().flatten())
            .any(|job| job.server == *replica && job.source().is_some())
    };
    let is_still_moved = move |job: &&Job| {
        job.involves_source(server)
            && topology.source_of(&job.server) == job.source()
            && !moved_since(&job.server)
    };
    jobs.filter(is_still_moved).map(|job| &job.server)
}

/// Returns the source that `server` had when it was last detached.
fn source_before_detach<'a>(
    state: &'a State,
    topology: &ClusterTopology<'_>,
    server: &ServerId,
) -> Result<&'a ServerId, Refusal> {
    let done = state.operations.values().rev().filter(|operation| operation.status == OperationStatus::Done);
    let mut former_sources =
        done.flat_map(|operation| operation.stages.iter().flatten()).filter_map(|job| match &job.kind {
            JobKind::Leave { from, .. } if job.server == *server => Some(from),
            _ => None,
        });
    former_sources.next().filter(|from| topology.entry(from).is_ok()).ok_or_else(|| {
        let name = topology.name(server);
        Refusal::Invalid(format!(
            "the former source of {name} is not on record; name one with `quorate move {name} \
             --below SOURCE`"
        ))
    })
}

/// Returns the nearest server upstream of `server` that is not being drained.
fn undrained_ancestor<'a>(
    topology: &ClusterTopology<'a>,
    server: &ServerId,
    drained: &[ServerId],
) -> Result<&'a ServerId, Refusal> {
    let mut at = source(topology, server)?;
    // The topology should have no loop; the limit guarantees termination if it has one.
    for _ in 0..topology.len() {
        if !drained.contains(at) {
            break;
        }
        at = source(topology, at)?;
    }
    Ok(at)
}

/// Returns the requested sources and a human-readable description of the request.
pub fn edges(
    state: &State,
    topology: &ClusterTopology<'_>,
    request: &MoveRequest,
) -> Result<(Edges, String), Refusal> {
    match request {
        MoveRequest::Below { servers, target } => {
            let description = format!("move {} below {}", names(topology, servers), topology.name(target));
            Ok((all_below(servers, target), description))
        }
        MoveRequest::Replicas { of, target, matching } => replicas(topology, of, target, matching.as_deref()),
        MoveRequest::Up { servers } => {
            let each: Result<Edges, Refusal> = servers
                .iter()
                .map(|server| Ok((server.clone(), grandparent(topology, server)?.clone())))
                .collect();
            Ok((each?, format!("move {} up", names(topology, servers))))
        }
        MoveRequest::Regroup { of } => regroup(topology, of),
        MoveRequest::Swap { server } => {
            let above = grandparent(topology, server)?.clone();
            let source = source(topology, server)?.clone();
            let description =
                format!("swap {} with its source {}", topology.name(server), topology.name(&source));
            Ok((Edges::from([(server.clone(), above), (source, server.clone())]), description))
        }
        MoveRequest::Drain { servers } => {
            // A replica that the switchover could not reach or repoint is left to its rejoin task.
            let follows_later = |entry: &TopologyEntry<'_>| {
                // Such a task leaves a replica by position where it is, if it still replicates there.
                let stays = entry.cluster_channel().is_some_and(|it| !it.by_gtid && it.replicates());
                (entry.facts.is_none() || !stays && state.rejoin_task_of(&entry.member.server).is_some())
                    && placement::why_left_behind(state, topology.cluster, entry.member).is_some()
            };
            let all = servers
                .iter()
                .flat_map(|server| topology.replicas_of(server))
                .filter(|entry| !follows_later(entry))
                .map(|entry| &entry.member.server);
            let moved = all.filter(|replica| !servers.contains(replica));
            let edge = |replica: &ServerId| {
                let nearest = undrained_ancestor(topology, replica, servers)?;
                Ok((replica.clone(), downtime::source_after_drain(topology, replica, nearest, servers)))
            };
            let edges = moved.map(edge).collect::<Result<Edges, Refusal>>()?;
            // A host's shutdown starts a drain too, and then nobody reads the plan.
            let each: Vec<String> =
                edges.keys().filter_map(|it| inheritance::check(topology, &edges, it).err()).collect();
            if !each.is_empty() {
                return Err(Refusal::CannotFollow { each });
            }
            Ok((edges, format!("drain {} of replicas", names(topology, servers))))
        }
        MoveRequest::Return { servers } => {
            let mut edges = Edges::new();
            for server in servers {
                let entry = topology.entry(server)?;
                // The reconciler starts such a replica when its downtime ends.
                let in_service = match rules::facts_if_in_service(entry) {
                    Ok(facts) if state.starts_after_restart(server, facts) => Ok(()),
                    _ => rules::check_back_in_service(topology, entry),
                };
                in_service.map_err(|why| Refusal::CannotFollow { each: vec![why] })?;
                edges.extend(
                    moved_away(state, topology, server).map(|replica| (replica.clone(), server.clone())),
                );
            }
            Ok((edges, format!("return {} to service", names(topology, servers))))
        }
        MoveRequest::Attach { servers } => {
            let each: Result<Edges, Refusal> = servers
                .iter()
                .map(|server| {
                    let current = topology.source_of(server);
                    let to = current.map_or_else(|| source_before_detach(state, topology, server), Ok)?;
                    Ok((server.clone(), to.clone()))
                })
                .collect();
            Ok((each?, format!("attach {}", names(topology, servers))))
        }
        MoveRequest::Tree { edges } => {
            let moved = edges.iter().filter(|(server, to)| topology.source_of(server) != Some(to)).count();
            let servers = if moved == 1 { "server moves" } else { "servers move" };
            Ok((edges.clone(), format!("rearrange the topology: {moved} {servers}")))
        }
    }
}

fn all_below(servers: &[ServerId], target: &ServerId) -> Edges {
    servers.iter().map(|server| (server.clone(), target.clone())).collect()
}

/// Formats the servers' addresses as a short list for a message.
pub fn names(topology: &ClusterTopology<'_>, servers: &[ServerId]) -> String {
    const SHOWN: usize = 5;
    let mut names: Vec<String> = servers.iter().take(SHOWN).map(|server| topology.name(server)).collect();
    if servers.len() > SHOWN {
        names.push(format!("{} more", servers.len() - SHOWN));
    }
    names.join(", ")
}

fn source<'a>(topology: &ClusterTopology<'a>, server: &ServerId) -> Result<&'a ServerId, Refusal> {
    let name = topology.name(server);
    topology.source_of(server).ok_or_else(|| Refusal::CannotFollow {
        each: vec![format!("{name} does not replicate from a member of this cluster")],
    })
}

fn grandparent<'a>(topology: &ClusterTopology<'a>, server: &ServerId) -> Result<&'a ServerId, Refusal> {
    let above = source(topology, server)?;
    topology.source_of(above).ok_or_else(|| {
        let (server, above) = (topology.name(server), topology.name(above));
        let why = format!(
            "{server} cannot move up: its source {above} is at the top of the topology. To make it \
             the primary, run `quorate switchover {above} --to {server}`"
        );
        Refusal::CannotFollow { each: vec![why] }
    })
}

fn replicas(
    topology: &ClusterTopology<'_>,
    of: &ServerId,
    target: &ServerId,
    matching: Option<&str>,
) -> Result<(Edges, String), Refusal> {
    let wanted = |entry: &&TopologyEntry<'_>| {
        let address = entry.member.address.to_string();
        entry.member.server != *target
            && matching.is_none_or(|pattern| matches_wildcard(&address, &pattern.to_ascii_lowercase()))
    };
    let servers: Vec<ServerId> =
        topology.replicas_of(of).filter(wanted).map(|entry| entry.member.server.clone()).collect();
    let (of, pattern_text) =
        (topology.name(of), matching.map(|m| format!(" matching `{m}`")).unwrap_or_default());
    if servers.is_empty() {
        return Err(Refusal::Invalid(format!("{of} has no other replicas{pattern_text}")));
    }
    let description =
        format!("move {} replica(s) of {of}{pattern_text} below {}", servers.len(), topology.name(target));
    Ok((all_below(&servers, target), description))
}

/// Makes one replica the source of its siblings. Prefers the replica that the most siblings can replicate
/// from, then one that is not in downtime, then the one with the most replicas, then the most up to date.
fn regroup(topology: &ClusterTopology<'_>, of: &ServerId) -> Result<(Edges, String), Refusal> {
    let replicas: Vec<&TopologyEntry<'_>> = topology.replicas_of(of).collect();
    let name = topology.name(of);
    if replicas.len() < 2 {
        return Err(Refusal::Invalid(format!(
            "{name} has {} replica(s); regrouping needs at least two",
            replicas.len()
        )));
    }
    let refused = |best: &TopologyEntry<'_>| -> Vec<String> {
        let others = replicas.iter().filter(|entry| entry.member.server != best.member.server);
        others.filter_map(|entry| rules::check_move(topology, entry, best).err()).collect()
    };
    let rank = |entry: &TopologyEntry<'_>| {
        let missing = match (topology.primary(), entry.facts) {
            // Transactions in flight would make the choice differ from that of its dry run.
            _ if entry.cluster_channel().and_then(|it| it.lag_s).is_some_and(|lag| lag < LAGGING_S) => 0,
            (Some(primary), Some(facts)) => facts.executed.count_missing(&primary.executed),
            _ => u64::MAX,
        };
        let server = &entry.member.server;
        let in_downtime = topology.in_downtime.contains(server);
        (refused(entry).len(), in_downtime, usize::MAX - topology.replicas_of(server).count(), missing)
    };
    let best = replicas.iter().min_by_key(|entry| rank(entry)).map(|entry| &entry.member.server);
    let Some(best) = best else { return Err(Refusal::Invalid(format!("{name} has no replicas"))) };
    let others = replicas.iter().map(|entry| entry.member.server.clone()).filter(|server| server != best);
    let others: Vec<ServerId> = others.collect();
    let description = format!("regroup the replicas of {name} below {}", topology.name(best));
    Ok((all_below(&others, best), description))
}
