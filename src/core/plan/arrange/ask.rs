//! What people ask for, as edges.

use super::{
    Edges, downtime,
    fleet::{Fleet, Seat},
    rules,
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Course, Deed, Job, State},
    },
    model::{server::ServerId, words::is_like},
};

/// A wish in people's terms.
#[derive(Debug, Clone, PartialEq)]
pub enum Ask {
    /// These below that one.
    Below {
        /// Who.
        servers: Vec<ServerId>,
        /// Their new source.
        target: ServerId,
    },
    /// The replicas of one server below another one.
    Replicas {
        /// Whose.
        of: ServerId,
        /// Their new source.
        target: ServerId,
        /// Only those whose address is like this; `*` stands for anything.
        matching: Option<String>,
    },
    /// These beside their sources.
    Up {
        /// Who.
        servers: Vec<ServerId>,
    },
    /// The best replica of a server above the others.
    Regroup {
        /// Whose.
        of: ServerId,
    },
    /// A server in the place of its source, and that below it.
    Swap {
        /// Who.
        server: ServerId,
    },
    /// Nobody below these servers: their replicas go beside them.
    Drain {
        /// Who.
        servers: Vec<ServerId>,
    },
    /// Those who were moved away from these servers for that come back.
    Return {
        /// Who.
        servers: Vec<ServerId>,
    },
    /// Replicate again, after it was detached.
    Attach {
        /// Who.
        servers: Vec<ServerId>,
    },
    /// Any tree.
    Tree {
        /// Its edges.
        edges: Edges,
    },
}

/// Who was moved away from a server when it was drained last; those who were moved again since, to wherever, are left out.
fn moved_away<'a>(
    state: &'a State,
    fleet: &'a Fleet<'_>,
    server: &'a ServerId,
) -> impl Iterator<Item = &'a ServerId> {
    let mut newest = state.operations.values().rev();
    let drained =
        newest.find(|operation| operation.drained.contains(server) && operation.course == Course::Done);
    let jobs = drained.into_iter().flat_map(|operation| operation.stages.iter().flatten());
    let since = drained.map_or(u64::MAX, |operation| operation.id);
    let moved_since = move |replica: &ServerId| {
        let later = state.operations.range(since.saturating_add(1)..).map(|(_, operation)| operation);
        later
            .flat_map(|o| o.stages.iter().flatten())
            .any(|job| job.server == *replica && job.source().is_some())
    };
    let stays = move |job: &&Job| {
        job.touches(server) && fleet.source_of(&job.server) == job.source() && !moved_since(&job.server)
    };
    jobs.filter(stays).map(|job| &job.server)
}

/// Whom a server followed when it was detached last.
fn left<'a>(state: &'a State, fleet: &Fleet<'_>, server: &ServerId) -> Result<&'a ServerId, Refusal> {
    let done = state.operations.values().rev().filter(|operation| operation.course == Course::Done);
    let mut left =
        done.flat_map(|operation| operation.stages.iter().flatten()).filter_map(|job| match &job.deed {
            Deed::Leave { from, .. } if job.server == *server => Some(from),
            _ => None,
        });
    left.next().filter(|from| fleet.seat(from).is_ok()).ok_or_else(|| {
        let name = fleet.name(server);
        Refusal::Invalid(format!(
            "whom {name} followed is not on record; `quorate move {name} --below ...` says it"
        ))
    })
}

/// The nearest server above these, outside of them.
fn above<'a>(fleet: &Fleet<'a>, server: &ServerId, drained: &[ServerId]) -> Result<&'a ServerId, Refusal> {
    let mut at = source(fleet, server)?;
    // Nobody stands in a ring, and if so not for ever.
    for _ in 0..fleet.len() {
        if !drained.contains(at) {
            break;
        }
        at = source(fleet, at)?;
    }
    Ok(at)
}

/// The edges of a wish, and the wish in words.
pub fn edges(state: &State, fleet: &Fleet<'_>, ask: &Ask) -> Result<(Edges, String), Refusal> {
    match ask {
        Ask::Below { servers, target } => {
            let words = format!("move {} below {}", names(fleet, servers), fleet.name(target));
            Ok((all_below(servers, target), words))
        }
        Ask::Replicas { of, target, matching } => replicas(fleet, of, target, matching.as_deref()),
        Ask::Up { servers } => {
            let each: Result<Edges, Refusal> = servers
                .iter()
                .map(|server| Ok((server.clone(), grandparent(fleet, server)?.clone())))
                .collect();
            Ok((each?, format!("move {} up", names(fleet, servers))))
        }
        Ask::Regroup { of } => regroup(fleet, of),
        Ask::Swap { server } => {
            let above = grandparent(fleet, server)?.clone();
            let source = source(fleet, server)?.clone();
            let words = format!("swap {} with its source {}", fleet.name(server), fleet.name(&source));
            Ok((Edges::from([(server.clone(), above), (source, server.clone())]), words))
        }
        Ask::Drain { servers } => {
            let all =
                servers.iter().flat_map(|server| fleet.replicas_of(server)).map(|seat| &seat.member.server);
            let moved = all.filter(|replica| !servers.contains(replica));
            let edge = |replica: &ServerId| {
                let nearest = above(fleet, replica, servers)?;
                Ok((replica.clone(), downtime::source_after_drain(fleet, replica, nearest, servers)))
            };
            let edges: Result<Edges, Refusal> = moved.map(edge).collect();
            Ok((edges?, format!("drain {} of replicas", names(fleet, servers))))
        }
        Ask::Return { servers } => {
            let mut edges = Edges::new();
            for server in servers {
                let back = rules::is_back(fleet, fleet.seat(server)?);
                back.map_err(|why| Refusal::CannotFollow { each: vec![why] })?;
                edges.extend(
                    moved_away(state, fleet, server).map(|replica| (replica.clone(), server.clone())),
                );
            }
            Ok((edges, format!("return {} to its replicas", names(fleet, servers))))
        }
        Ask::Attach { servers } => {
            let each: Result<Edges, Refusal> = servers
                .iter()
                .map(|server| {
                    let now = fleet.source_of(server);
                    let to = now.map_or_else(|| left(state, fleet, server), Ok)?;
                    Ok((server.clone(), to.clone()))
                })
                .collect();
            Ok((each?, format!("attach {}", names(fleet, servers))))
        }
        Ask::Tree { edges } => {
            let moved = edges.iter().filter(|(server, to)| fleet.source_of(server) != Some(to)).count();
            let servers = if moved == 1 { "server moves" } else { "servers move" };
            Ok((edges.clone(), format!("arrange the tree: {moved} {servers}")))
        }
    }
}

fn all_below(servers: &[ServerId], target: &ServerId) -> Edges {
    servers.iter().map(|server| (server.clone(), target.clone())).collect()
}

/// Their addresses, for a sentence.
pub fn names(fleet: &Fleet<'_>, servers: &[ServerId]) -> String {
    const SHOWN: usize = 5;
    let mut names: Vec<String> = servers.iter().take(SHOWN).map(|server| fleet.name(server)).collect();
    if servers.len() > SHOWN {
        names.push(format!("{} more", servers.len() - SHOWN));
    }
    names.join(", ")
}

fn source<'a>(fleet: &Fleet<'a>, server: &ServerId) -> Result<&'a ServerId, Refusal> {
    let name = fleet.name(server);
    fleet.source_of(server).ok_or_else(|| Refusal::CannotFollow {
        each: vec![format!("{name} replicates from no member of this cluster")],
    })
}

fn grandparent<'a>(fleet: &Fleet<'a>, server: &ServerId) -> Result<&'a ServerId, Refusal> {
    let above = source(fleet, server)?;
    fleet.source_of(above).ok_or_else(|| {
        let (server, above) = (fleet.name(server), fleet.name(above));
        let why = format!(
            "{server} replicates from {above}, above which there is nobody; `quorate switchover {above} --to {server}` makes it the \
             primary"
        );
        Refusal::CannotFollow { each: vec![why] }
    })
}

fn replicas(
    fleet: &Fleet<'_>,
    of: &ServerId,
    target: &ServerId,
    matching: Option<&str>,
) -> Result<(Edges, String), Refusal> {
    let wanted = |seat: &&Seat<'_>| {
        let address = seat.member.address.to_string();
        seat.member.server != *target && matching.is_none_or(|pattern| is_like(&address, pattern))
    };
    let servers: Vec<ServerId> =
        fleet.replicas_of(of).filter(wanted).map(|seat| seat.member.server.clone()).collect();
    let (of, like) = (fleet.name(of), matching.map(|m| format!(" like `{m}`")).unwrap_or_default());
    if servers.is_empty() {
        return Err(Refusal::Invalid(format!("{of} has no other replicas{like}")));
    }
    let words = format!("move {} replicas of {of}{like} below {}", servers.len(), fleet.name(target));
    Ok((all_below(&servers, target), words))
}

/// The one that all others can follow; of several one that is not in downtime, then the one that has most replicas, then the most complete.
fn regroup(fleet: &Fleet<'_>, of: &ServerId) -> Result<(Edges, String), Refusal> {
    let replicas: Vec<&Seat<'_>> = fleet.replicas_of(of).collect();
    let name = fleet.name(of);
    if replicas.len() < 2 {
        return Err(Refusal::Invalid(format!(
            "{name} has {} replicas: there is nothing to group",
            replicas.len()
        )));
    }
    let refused = |best: &Seat<'_>| -> Vec<String> {
        let others = replicas.iter().filter(|seat| seat.member.server != best.member.server);
        others.filter_map(|seat| rules::may_follow(fleet, seat, best).err()).collect()
    };
    let rank = |seat: &Seat<'_>| {
        let missing = match (fleet.primary(), seat.facts) {
            (Some(primary), Some(facts)) => facts.executed.lacks(&primary.executed),
            _ => u64::MAX,
        };
        let server = &seat.member.server;
        let in_downtime = fleet.in_downtime.contains(server);
        (refused(seat).len(), in_downtime, usize::MAX - fleet.replicas_of(server).count(), missing)
    };
    let best = replicas.iter().min_by_key(|seat| rank(seat)).map(|seat| &seat.member.server);
    let Some(best) = best else { return Err(Refusal::Invalid(format!("{name} has no replicas"))) };
    let others = replicas.iter().map(|seat| seat.member.server.clone()).filter(|server| server != best);
    let others: Vec<ServerId> = others.collect();
    let words = format!("regroup the replicas of {name} below {}", fleet.name(best));
    Ok((all_below(&others, best), words))
}
