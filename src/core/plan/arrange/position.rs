//! File and position mean nothing on another source. Whether the same place will be found there: by coordinates, or by marks in the
//! binlogs (`operation::sequence::by_position` says how).

use super::{fleet::Seat, way::Way};
use crate::model::{facts::ServerFacts, server::ServerId};

/// Who can tell the coordinates: the new source where it stands beside the replica, the old one where it follows the new.
pub fn guide<'a>(way: &Way<'a>, replica: &Seat<'a>, source: &Seat<'a>) -> Option<&'a ServerId> {
    // A delayed one would take its delay to come to the guide's place.
    replica.receives().filter(|channel| !channel.by_gtid && channel.delay_s == 0)?;
    let (old, new) = (replica.source?, &source.member.server);
    let tells = |(guide, above): &(&ServerId, &ServerId)| {
        let said = way.fleet.seat(guide).ok().and_then(|seat| seat.facts);
        said.is_some_and(|said| matches!(&said.channels[..], [only] if !only.by_gtid && only.replicates()))
            && way.source_meanwhile(guide, &replica.member.server) == Some(*above)
    };
    [(new, old), (old, new)].into_iter().find(tells).map(|(guide, _)| guide)
}

/// Why no place would be found, and what would make one.
pub fn hinders<'a>(
    way: &Way<'a>,
    replica: &Seat<'a>,
    source: &Seat<'a>,
    facts: &ServerFacts,
) -> Option<String> {
    if source.member.is_binlog_server() {
        let why = "it replicates by file and position, and a binlog server serves by GTID only: switch it first (CHANGE MASTER TO \
                   MASTER_USE_GTID=slave_pos)";
        return Some(why.to_owned());
    }
    let logs = facts.log_bin && facts.log_replica_updates;
    if way.fleet.marked && logs || guide(way, replica, source).is_some() {
        return None;
    }
    let marks = match logs {
        true => "let primaries write marks (`quorate policy set binlog_marks_ms=5000`)",
        false => {
            "let it log what it applies (log_replica_updates), so that it has marks (policy binlog_marks_ms)"
        }
    };
    Some(format!(
        "it replicates by file and position, which lead only one step up or below a sibling, without a delay, past a server that \
         replicates so too: go there step by step, switch it to GTID, or {marks}"
    ))
}
