//! Two ways to be rid of transactions that one server holds alone: the cluster learns their names, or the server forgets them. What they
//! wrote stays where it is.

use super::{
    fleet::{Fleet, Seat},
    rules,
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job},
        step::Chore,
    },
    model::{
        gtid::GtidSet,
        server::{Flavor, ServerId},
    },
};

/// Most transactions that are made known at once.
const ADOPTED_MAX: u64 = 1_000;

/// Under the same names the primary commits empty transactions: no server asks for them any more.
pub fn adopted(fleet: &Fleet<'_>, seat: &Seat<'_>) -> Result<Vec<Job>, Refusal> {
    let (primary, set) = held_alone(fleet, seat)?;
    match GtidSet::empty(Flavor::MySql).lacks(&set) {
        0 => Ok(Vec::new()),
        number if number > ADOPTED_MAX => Err(Refusal::Invalid(format!(
            "{} holds {number} transactions that the primary lacks ({ADOPTED_MAX} are made known at most): build it anew",
            seat.member.address
        ))),
        _ => Ok(vec![Job {
            server: primary,
            deed: Deed::Tend { chore: Chore::CommitEmpty { set }, back: None },
        }]),
    }
}

/// The server's set is made anew without them, which costs its binlogs.
pub fn rebuilt(fleet: &Fleet<'_>, seat: &Seat<'_>, channel: String) -> Result<Vec<Job>, Refusal> {
    let (server, address) = (&seat.member.server, &seat.member.address);
    let (_, set) = held_alone(fleet, seat)?;
    if set.is_empty() {
        return Ok(Vec::new());
    }
    let source = seat.source.and_then(|source| fleet.seat(source).ok()?.facts);
    let checks = [
        (
            fleet.primary().is_some_and(|primary| !primary.channels.is_empty()),
            "the primary has a source, from which they may have come a moment ago",
        ),
        (
            fleet.replicas_of(server).next().is_some(),
            "its replicas need its binlogs; `quorate drain` moves them away",
        ),
        (
            seat.receives().is_none_or(|found| !found.by_gtid || !found.replicates() || found.delay_s > 0),
            "it must replicate by GTID and without a delay, so that all is applied first",
        ),
        (
            source.is_none_or(|above| !set.subtract(&above.in_hand()).contains(&set)),
            "its source may hold them too, and would send them again; move it below the primary",
        ),
    ];
    if let Some((_, why)) = checks.iter().find(|(wrong, _)| *wrong) {
        return Err(Refusal::Invalid(format!("{address} cannot forget {set}: {why}")));
    }
    // Nothing takes it back: one whose set is not whole must not be started.
    Ok(vec![Job {
        server: server.clone(),
        deed: Deed::Tend { chore: Chore::RebuildWithout { channel, set }, back: None },
    }])
}

/// The primary, and what it lacks.
fn held_alone(fleet: &Fleet<'_>, seat: &Seat<'_>) -> Result<(ServerId, GtidSet), Refusal> {
    let invalid = |why: String| Err(Refusal::Invalid(why));
    let address = &seat.member.address;
    let (Some(primary), Some(of_primary), Some(facts)) =
        (&fleet.cluster.primary, fleet.primary(), seat.facts)
    else {
        return invalid(format!("{address} or the primary does not answer"));
    };
    if fleet.cluster.flavor == Flavor::MariaDb {
        return invalid(format!(
            "MariaDB keeps no names of single transactions: build {address} anew from a backup of the primary"
        ));
    }
    Ok((primary.clone(), rules::errant(facts, of_primary)))
}
