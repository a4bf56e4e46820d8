//! Whether one server may replicate from another. A refusal is a sentence that names both, with its numbers, and what would help.

use std::iter;

use super::{
    Edges,
    fleet::{Fleet, Seat},
    position,
    way::Way,
};
use crate::{
    core::{
        plan::applied::{has_delayed_relay_log, is_applied, stop_would_strand},
        structure::{Cluster, MemberState},
    },
    model::{
        facts::{Channel, ServerFacts},
        gtid::GtidSet,
        server::Flavor,
    },
};

/// Longest lag of a source that a moved server waits for, seconds: it receives nothing meanwhile.
pub const CATCH_UP_S: u64 = 60;

/// What a source must have, or this server would ask it for what it cannot send. What the server wrote itself (a `FLUSH`) is asked
/// for by nobody; nor is, on MySQL, what came down from a replica between it and the primary. Of MariaDB's sets the position counts.
pub fn must_hold(cluster: &Cluster, facts: &ServerFacts, source: &ServerFacts) -> GtidSet {
    let first = facts
        .channels
        .first()
        .filter(|_| cluster.flavor == Flavor::MySql)
        .and_then(|channel| cluster.source_of(channel));
    let between = iter::successors(first, |member| cluster.members.get(member.source.as_ref()?))
        .take(cluster.members.len())
        .take_while(|member| {
            member.state == MemberState::Normal && cluster.primary.as_ref() != Some(&member.server)
        });
    let writers = between.map(|member| &member.identity).filter(|writer| !writer.is_alike(&source.identity));
    writers
        .chain([&facts.identity])
        .fold(facts.in_hand(), |all, writer| all.subtract(&all.written_by(writer)))
        .position()
}

/// What a server holds and the primary lacks. What the primary itself wrote may only be on its way to whoever looks.
pub fn errant(facts: &ServerFacts, primary: &ServerFacts) -> GtidSet {
    let more = facts.in_hand().subtract(&primary.in_hand());
    more.subtract(&more.written_by(&primary.identity))
}

/// Whether `replica` may be pointed at `source`.
pub fn may_follow(fleet: &Fleet<'_>, replica: &Seat<'_>, source: &Seat<'_>) -> Result<(), String> {
    may_follow_on(&Way::new(fleet, &Edges::new()), replica, source)
}

/// The same, when its turn has come on the way to a wished tree.
pub(super) fn may_follow_on<'a>(way: &Way<'a>, replica: &Seat<'a>, source: &Seat<'a>) -> Result<(), String> {
    let fleet = way.fleet;
    let (who, whom) = (&replica.member.address, &source.member.address);
    if replica.member.server == source.member.server {
        return Err(format!("{who} cannot replicate from itself"));
    }
    let below = in_service(replica).and_then(|below| Ok((below, in_service(source)?)));
    let (below, above) = below.map_err(|why| format!("{who} cannot be moved below {whom}: {why}"))?;
    let checks = [
        is_movable(way, replica, source, below),
        serves(way, source, above),
        replica.receives().and_then(|channel| stop_would_strand(below, channel)),
        suits(below, written_by(fleet, source).unwrap_or(above)),
        stands_still(fleet, replica, source, below, above),
        holds_what_is_needed(below, above),
        holds_nothing_more(fleet, replica, source, below, above),
    ];
    let wrong: Vec<String> = checks.into_iter().flatten().collect();
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(format!("{who} cannot replicate from {whom}: {}", wrong.join("; "))),
    }
}

fn in_service<'a>(seat: &Seat<'a>) -> Result<&'a ServerFacts, String> {
    let address = &seat.member.address;
    match (&seat.member.state, seat.facts) {
        (MemberState::Normal, Some(facts)) => Ok(facts),
        (MemberState::Normal, None) => Err(format!("{address} does not answer")),
        (MemberState::Changed { what }, _) => {
            Err(format!("another server answers at {address} ({what}); `quorate confirm {address}` binds it"))
        }
        (MemberState::Quarantined { .. }, _) => Err(format!("{address} is quarantined")),
        (MemberState::Replaced, _) => Err(format!("{address} was replaced as primary, and is not back yet")),
    }
}

fn is_movable<'a>(
    way: &Way<'a>,
    replica: &Seat<'a>,
    source: &Seat<'a>,
    facts: &ServerFacts,
) -> Option<String> {
    if way.fleet.cluster.primary.as_ref() == Some(&replica.member.server) {
        return Some("it is the primary; `quorate switchover` makes another one".into());
    }
    if let Some(alliance) = &facts.alliance {
        return Some(format!("it is a member of {alliance}, which replicates by itself"));
    }
    match (facts.channels.len(), replica.source) {
        (0, _) if facts.writable() => Some(format!(
            "it replicates from nobody and takes clients' writes; `quorate read-only on {}` ends that",
            replica.member.address
        )),
        (0, _) => None,
        (1, None) => Some("its source is no member of this cluster".into()),
        (1, Some(_)) if replica.receives().is_some_and(|channel| !channel.by_gtid) => {
            position::hinders(way, replica, source, facts)
        }
        (1, Some(_)) => None,
        (many, _) => Some(format!("it has {many} sources, and several are never changed")),
    }
}

/// Whether a server may forget its source, and find back.
pub fn may_leave(replica: &Seat<'_>) -> Result<(), String> {
    let facts = in_service(replica)?;
    let address = &replica.member.address;
    match (&facts.channels[..], &facts.alliance) {
        _ if replica.member.is_binlog_server() => Err(format!(
            "{address} is a binlog server, which would forget its account, too; `quorate replica stop {address}` stops it"
        )),
        (_, Some(alliance)) => {
            Err(format!("{address} is a member of {alliance}, which replicates by itself"))
        }
        ([channel], _) if !channel.by_gtid => Err(format!(
            "{address} replicates by file and position, and would not find back; switch it to GTID first"
        )),
        ([channel], _) if channel.delay_s > CATCH_UP_S && !is_applied(facts, channel) => Err(format!(
            "{address} is delayed by {} s and must first apply all that it received; `quorate delay {address} 0s` lets it, and \
             `quorate replica stop {address}` stops it where it is",
            channel.delay_s
        )),
        ([channel], _) => {
            stop_would_strand(facts, channel).map_or(Ok(()), |why| Err(format!("{address}: {why}")))
        }
        (many, _) => Err(format!("{address} has {} sources, and only one is ever changed", many.len())),
    }
}

/// Whether a server that was out for work answers, and replicates where it is a replica.
pub fn is_back(fleet: &Fleet<'_>, seat: &Seat<'_>) -> Result<(), String> {
    in_service(seat)?;
    let is_primary = fleet.cluster.primary.as_ref() == Some(&seat.member.server);
    match is_primary || replicates(seat) {
        true => Ok(()),
        false => Err(format!("{} does not replicate yet", seat.member.address)),
    }
}

fn replicates(seat: &Seat<'_>) -> bool {
    seat.receives().is_some_and(Channel::replicates)
}

/// What a server needs to have replicas.
fn serves(way: &Way<'_>, source: &Seat<'_>, facts: &ServerFacts) -> Option<String> {
    let address = &source.member.address;
    if !facts.log_bin {
        return Some(format!("{address} writes no binlog (log_bin)"));
    }
    if way.fleet.cluster.primary.as_ref() == Some(&source.member.server) {
        return None;
    }
    if !facts.log_replica_updates {
        return Some(format!("{address} does not log what it applies (log_replica_updates)"));
    }
    if facts.writable() && way.fleet.closes_replicas && facts.alliance.is_none() {
        return Some(format!(
            "{address} takes clients' writes, which would spread; `quorate read-only on {address}` ends that"
        ));
    }
    // One whose source is dead receives again once it was moved itself, which comes first.
    let will = way.stage_of(&source.member.server).is_some()
        && source.receives().is_some_and(|channel| channel.applier_running);
    (!replicates(source) && !will).then(|| format!("{address} does not replicate itself"))
}

/// Whose binlogs a source serves: its own, but a binlog server those of the nearest server above it.
fn written_by<'a>(fleet: &Fleet<'a>, source: &Seat<'a>) -> Option<&'a ServerFacts> {
    let above = iter::successors(Some(source), |seat| fleet.seat(seat.source?).ok());
    above.take(fleet.len()).find(|seat| !seat.member.is_binlog_server())?.facts
}

/// Version, binlog format, filters.
fn suits(below: &ServerFacts, above: &ServerFacts) -> Option<String> {
    let series = |facts: &ServerFacts| (facts.version.number.0, facts.version.number.1);
    if series(below) < series(above) && !below.version.is_binlog_server() {
        return Some(format!("it runs {}, an older series than {}", below.version, above.version));
    }
    let by_gtid = below.channels.iter().all(|channel| channel.by_gtid);
    if below.gtid_on != above.gtid_on || by_gtid && !above.gtid_on {
        return Some("GTID is off on one of them (gtid_mode)".into());
    }
    let width = |facts: &ServerFacts| {
        let format = facts.binlog_format.as_deref()?;
        ["STATEMENT", "MIXED", "ROW"].iter().position(|name| name.eq_ignore_ascii_case(format))
    };
    let logs = below.log_bin && below.log_replica_updates;
    if let (true, Some(narrow), Some(wide)) = (logs, width(below), width(above))
        && narrow < wide
    {
        let format = |facts: &ServerFacts| facts.binlog_format.clone().unwrap_or_default();
        return Some(format!("its binlog_format {} cannot hold {}", format(below), format(above)));
    }
    let filtered = |facts: &ServerFacts| facts.channels.iter().any(|channel| channel.filtered);
    let lacks = filtered(above) && !filtered(below);
    lacks.then(|| "that one leaves transactions out by its replication filters, and this one does not".into())
}

/// A moved server receives nothing until its new source holds what it holds.
fn stands_still(
    fleet: &Fleet<'_>,
    replica: &Seat<'_>,
    source: &Seat<'_>,
    below: &ServerFacts,
    above: &ServerFacts,
) -> Option<String> {
    let channel = source.receives()?;
    let own = replica.receives().map_or(0, |channel| channel.delay_s);
    if channel.delay_s > own {
        return Some(format!("that one is delayed by {} s on purpose, this one by {own} s", channel.delay_s));
    }
    let lag = channel.lag_s.filter(|lag| *lag > CATCH_UP_S.saturating_add(channel.delay_s))?;
    let lacks = above.executed.lacks(&must_hold(fleet.cluster, below, above));
    (lacks > 0).then(|| {
        format!("that one lags {lag} s and lacks {lacks} transactions; it would be waited for, for {CATCH_UP_S} s at most")
    })
}

fn holds_what_is_needed(below: &ServerFacts, above: &ServerFacts) -> Option<String> {
    let receives_again = below.channels.iter().any(|channel| has_delayed_relay_log(below, channel));
    let gone =
        above.has_purged_for(&if receives_again { below.executed.clone() } else { below.in_hand() })?;
    Some(format!("it needs {gone}, which that one has purged from its binlogs"))
}

/// What only one of the two holds, and the primary does not: it would never come, or would spread.
fn holds_nothing_more(
    fleet: &Fleet<'_>,
    replica: &Seat<'_>,
    source: &Seat<'_>,
    below: &ServerFacts,
    above: &ServerFacts,
) -> Option<String> {
    let primary = fleet.primary()?;
    let errant = |set: GtidSet, other: &ServerFacts| -> GtidSet {
        let rest = set.subtract(&other.in_hand()).subtract(&primary.in_hand());
        // The primary was read at another moment, and writes on.
        rest.subtract(&rest.written_by(&primary.identity))
    };
    // Who followed nobody may have been written on meanwhile: there what it wrote itself counts, too.
    let asked =
        if below.channels.is_empty() { below.in_hand() } else { must_hold(fleet.cluster, below, above) };
    let own = errant(asked, above);
    if !own.is_empty() {
        let address = &replica.member.address;
        return Some(format!("{address} holds {own}, which the primary lacks (`quorate errant {address}`)"));
    }
    let is_primary = fleet.cluster.primary.as_ref() == Some(&source.member.server);
    // What MariaDB has received is a place, which says nothing of what stands before it.
    let theirs = match above.identity.flavor {
        Flavor::MySql => errant(above.in_hand(), below),
        Flavor::MariaDb => errant(above.executed.clone(), below),
    };
    let spreads = !is_primary && !theirs.is_empty();
    spreads.then(|| {
        format!("{} holds {theirs}, which the primary lacks: it would spread", source.member.address)
    })
}
