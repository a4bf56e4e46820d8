//! Chooses new sources for the replicas of dead intermediate sources: a sibling of the dead source, a server
//! upstream of it, or another orphaned replica.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    ClusterTopology, Edges, downtime, inheritance,
    move_order::MoveOrder,
    rules::{check_back_in_service, check_move_in_order},
    topology::TopologyEntry,
};
use crate::plan::{guard, manual};
use quorate_model::{address::Address, gtid::GtidSet, server::ServerId};

/// The planned moves of orphaned replicas.
#[derive(Debug, Default, PartialEq)]
pub struct OrphanMoves {
    /// The new source of each replica.
    pub edges: Edges,
    /// One reason for each replica that has no eligible source.
    pub left: Vec<String>,
}

/// How a possible new source is related to the dead source, in order of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    Sibling,
    Ancestor,
    OtherOrphan,
    /// A server further up, or one of its replicas. It is only considered when the nearest one is unsuitable.
    Distant,
}

/// Gives each reachable orphan the best source that it can replicate from.
///
/// Sources in the orphan's datacenter come first. Then a sibling of the dead source is preferred to a server
/// upstream of it, and that to an orphan which already has a new source. Ties go to the source with the
/// fewest replicas. Servers in downtime, and those that replicate through one, come after all others.
///
/// The most up-to-date orphan is placed first. That way only one stream crosses datacenters, and this orphan
/// can serve others that need transactions which every other server has purged.
pub fn plan(
    topology: &ClusterTopology<'_>,
    dead: &BTreeSet<ServerId>,
    datacenter_of: impl Fn(&Address) -> Option<String>,
) -> OrphanMoves {
    let mut moves = OrphanMoves::default();
    let mut added_replicas: BTreeMap<&ServerId, usize> = BTreeMap::new();
    let orphans =
        dead.iter().flat_map(|source| topology.replicas_of(source).map(move |entry| (source, entry)));
    let mut orphans: Vec<_> =
        orphans.filter(|(_, entry)| !dead.contains(&entry.member.server) && entry.facts.is_some()).collect();
    let empty_set = GtidSet::empty(topology.cluster.flavor);
    orphans.sort_by_cached_key(|(_, entry)| {
        Reverse(entry.facts.map(|facts| empty_set.count_missing(&facts.executed_or_received())))
    });
    // The orphans whose new source is not another orphan. Later orphans may replicate from them.
    let mut placed_outside: Vec<&TopologyEntry<'_>> = Vec::new();
    for (source, orphan) in orphans {
        if let Some(manual) = manual::recorded(topology.cluster, &orphan.member.server) {
            moves.left.push(format!("{} is left alone: {manual}", orphan.member.address));
            continue;
        }
        // If the servers upstream are dead or unknown too, fall back to the primary.
        let ancestor = living_ancestor(topology, source, dead).or(topology.cluster.primary.as_ref());
        let siblings = ancestor.into_iter().flat_map(|ancestor| topology.replicas_of(ancestor));
        let siblings = siblings
            .filter(|entry| !dead.contains(&entry.member.server))
            .map(|entry| (Relation::Sibling, entry));
        let top = ancestor
            .and_then(|ancestor| topology.entry(ancestor).ok())
            .map(|entry| (Relation::Ancestor, entry));
        let orphan_datacenter = datacenter_of(&orphan.member.address);
        let placed_orphans = placed_outside.iter().map(|entry| (Relation::OtherOrphan, *entry));
        let mut candidates: Vec<(Relation, &TopologyEntry<'_>)> =
            siblings.chain(top).chain(placed_orphans).collect();
        if let Some(ancestor) = ancestor.filter(|ancestor| is_unsuitable(topology, ancestor)) {
            // A former primary that has not rejoined has no source that would lead to its successor.
            let is_former_primary = topology.source_of(ancestor).is_none()
                && topology.entry(ancestor).is_ok_and(|entry| guard::in_service(entry.member).is_err());
            let successor = topology.cluster.primary.as_ref().filter(|_| is_former_primary);
            let further = downtime::ancestors(topology, ancestor)
                .chain(successor)
                .filter(|server| !dead.contains(server));
            let distant = further
                .flat_map(|server| topology.entry(server).into_iter().chain(topology.replicas_of(server)));
            let living = distant.filter(|entry| !dead.contains(&entry.member.server));
            candidates.extend(living.map(|entry| (Relation::Distant, entry)));
        }
        candidates.sort_by_cached_key(|(rank, entry)| {
            let server = &entry.member.server;
            let replica_count =
                topology.replicas_of(server).count() + added_replicas.get(server).copied().unwrap_or(0);
            let exposure = downtime::exposure(topology, server, |source| dead.contains(source));
            (
                exposure,
                datacenter_of(&entry.member.address) != orphan_datacenter,
                *rank,
                replica_count,
                server.clone(),
            )
        });
        let mut why = format!("no server upstream of {} is alive", topology.name(source));
        let order = MoveOrder::new(topology, &moves.edges);
        let check = |source: &TopologyEntry<'_>| {
            let (replica, mut edges) = (&orphan.member.server, moves.edges.clone());
            edges.insert(replica.clone(), source.member.server.clone());
            inheritance::check(topology, &edges, replica)
        };
        let chosen = candidates.into_iter().find(|(_, entry)| {
            let checked = check(entry).and_then(|()| check_move_in_order(&order, orphan, entry));
            checked.map_err(|refused| why = refused).is_ok()
        });
        match chosen {
            Some((relation, entry)) => {
                placed_outside.extend((relation != Relation::OtherOrphan).then_some(orphan));
                *added_replicas.entry(&entry.member.server).or_default() += 1;
                moves.edges.insert(orphan.member.server.clone(), entry.member.server.clone());
            }
            None => moves.left.push(why),
        }
    }
    moves
}

/// Returns whether a server is in downtime, or could not pass new transactions on.
fn is_unsuitable(topology: &ClusterTopology<'_>, server: &ServerId) -> bool {
    topology.in_downtime.contains(server)
        || topology.entry(server).is_ok_and(|entry| check_back_in_service(topology, entry).is_err())
}

/// Returns the nearest reachable server upstream of a dead source.
fn living_ancestor<'a>(
    topology: &ClusterTopology<'a>,
    source: &ServerId,
    dead: &BTreeSet<ServerId>,
) -> Option<&'a ServerId> {
    let mut at = topology.source_of(source)?;
    for _ in 0..topology.len() {
        if !dead.contains(at) && topology.entry(at).is_ok_and(|entry| entry.facts.is_some()) {
            return Some(at);
        }
        at = topology.source_of(at)?;
    }
    None
}
