//! New places for the replicas of dead sources: below a sibling of the source, whoever stands above it, or one of their own.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{Edges, Fleet, downtime, fleet::Seat, rules::may_follow_on, way::Way};
use crate::model::{address::Address, gtid::GtidSet, server::ServerId};

/// Who goes where, and why some can go nowhere.
#[derive(Debug, Default, PartialEq)]
pub struct Rescue {
    /// Whom each is to follow.
    pub edges: Edges,
    /// A sentence for each who cannot follow anybody.
    pub left: Vec<String>,
}

/// What a place is to the dead source, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kin {
    Sibling,
    Above,
    Own,
    /// A server further up, or one of its replicas. It is only considered when the nearest one is in downtime.
    Distant,
}

/// Each replica that answers gets the best place that it can take by itself: in its datacenter first, then a sibling of its dead
/// source before whoever stood above that, before one of their own that has found a place; then the one with the fewest replicas.
/// The most complete is placed first: so one stream leaves a datacenter, and it serves those who need what all others have purged.
/// Servers in downtime, and those that replicate through one, come after all others.
pub fn plan(
    fleet: &Fleet<'_>,
    dead: &BTreeSet<ServerId>,
    datacenter_of: impl Fn(&Address) -> Option<String>,
) -> Rescue {
    let mut rescue = Rescue::default();
    let mut load: BTreeMap<&ServerId, usize> = BTreeMap::new();
    let orphans = dead.iter().flat_map(|source| fleet.replicas_of(source).map(move |seat| (source, seat)));
    let mut orphans: Vec<_> =
        orphans.filter(|(_, seat)| !dead.contains(&seat.member.server) && seat.facts.is_some()).collect();
    let nothing = GtidSet::empty(fleet.cluster.flavor);
    orphans.sort_by_cached_key(|(_, seat)| Reverse(seat.facts.map(|facts| nothing.lacks(&facts.in_hand()))));
    let mut placed_outside: Vec<&Seat<'_>> = Vec::new();
    for (source, orphan) in orphans {
        // What stood above may have died with it: the primary is there for everybody.
        let above = living_above(fleet, source, dead).or(fleet.cluster.primary.as_ref());
        let siblings = above.into_iter().flat_map(|above| fleet.replicas_of(above));
        let siblings =
            siblings.filter(|seat| !dead.contains(&seat.member.server)).map(|seat| (Kin::Sibling, seat));
        let top = above.and_then(|above| fleet.seat(above).ok()).map(|seat| (Kin::Above, seat));
        let home = datacenter_of(&orphan.member.address);
        let own = placed_outside.iter().map(|seat| (Kin::Own, *seat));
        let mut places: Vec<(Kin, &Seat<'_>)> = siblings.chain(top).chain(own).collect();
        if let Some(above) = above.filter(|above| fleet.in_downtime.contains(above)) {
            let further = downtime::ancestors(fleet, above).filter(|server| !dead.contains(server));
            let distant =
                further.flat_map(|server| fleet.seat(server).into_iter().chain(fleet.replicas_of(server)));
            let living = distant.filter(|seat| !dead.contains(&seat.member.server));
            places.extend(living.map(|seat| (Kin::Distant, seat)));
        }
        places.sort_by_cached_key(|(rank, seat)| {
            let server = &seat.member.server;
            let taken = fleet.replicas_of(server).count() + load.get(server).copied().unwrap_or(0);
            let exposure = downtime::exposure(fleet, server, |source| dead.contains(source));
            (exposure, datacenter_of(&seat.member.address) != home, *rank, taken, server.clone())
        });
        let mut why = format!("nobody who lives stands above {}", fleet.name(source));
        let way = Way::new(fleet, &rescue.edges);
        let place = places.into_iter().find(|(_, seat)| match may_follow_on(&way, orphan, seat) {
            Ok(()) => true,
            Err(refused) => {
                why = refused;
                false
            }
        });
        match place {
            Some((kin, seat)) => {
                placed_outside.extend((kin != Kin::Own).then_some(orphan));
                *load.entry(&seat.member.server).or_default() += 1;
                rescue.edges.insert(orphan.member.server.clone(), seat.member.server.clone());
            }
            None => rescue.left.push(why),
        }
    }
    rescue
}

/// The nearest source above a dead one that is not dead itself.
fn living_above<'a>(fleet: &Fleet<'a>, source: &ServerId, dead: &BTreeSet<ServerId>) -> Option<&'a ServerId> {
    let mut at = fleet.source_of(source)?;
    for _ in 0..fleet.len() {
        if !dead.contains(at) && fleet.seat(at).is_ok_and(|seat| seat.facts.is_some()) {
            return Some(at);
        }
        at = fleet.source_of(at)?;
    }
    None
}
