//! Checks whether a replica that uses file and position can be moved. Its coordinates mean nothing on another
//! source, so the matching position must be found from another server's coordinates or from Pseudo-GTID
//! markers (see `operation::sequence::by_position`).

use super::{move_order::MoveOrder, topology::TopologyEntry};
use crate::plan::{guard, opening, rejoin::is_rejected};
use quorate_model::{facts::Channel, server::ServerId};

/// Returns the server whose coordinates translate the replica's position: the new source if it is the
/// replica's sibling, or the old source if it replicates from the new one.
pub(crate) fn reference_server<'a>(
    order: &MoveOrder<'a>,
    replica: &TopologyEntry<'a>,
    source: &TopologyEntry<'a>,
) -> Option<&'a ServerId> {
    // A delayed replica would need its whole delay to reach the reference server's position, and one that its source
    // has rejected would never reach it.
    replica
        .cluster_channel()
        .filter(|channel| !channel.by_gtid && channel.delay_s == 0 && !is_rejected(channel))?;
    let (old, new) = (replica.source?, &source.member.server);
    // The replica fetches from its old source up to that position, which would include errant transactions.
    guard::in_service(order.topology.entry(old).ok()?.member).ok()?;
    let can_translate = |(reference, its_source): &(&ServerId, &ServerId)| {
        let probed = order.topology.entry(reference).ok().and_then(|entry| entry.facts);
        probed.is_some_and(
            |probed| matches!(&probed.channels[..], [only] if !only.by_gtid && only.replicates()),
        ) && order.source_meanwhile(reference, &replica.member.server) == Some(*its_source)
    };
    [(new, old), (old, new)].into_iter().find(can_translate).map(|(reference, _)| reference)
}

/// Returns why the replica's position cannot be found on the new source, and how to fix that.
pub fn obstacle<'a>(
    order: &MoveOrder<'a>,
    replica: &TopologyEntry<'a>,
    source: &TopologyEntry<'a>,
) -> Option<String> {
    if source.member.is_binlog_server() {
        let why = "it replicates by file and position, and a binlog server supports only GTID; switch it \
             to GTID first (see `quorate explain NoReplicaByGtid`)";
        return Some(why.to_owned());
    }
    // It may hold writes that the primary has lost. Their GTIDs and their markers have been used again, and would match.
    let cluster = order.topology.cluster;
    if replica.cluster_channel().is_some_and(is_rejected)
        && replica.source == cluster.primary.as_ref()
        && opening::wrote_unsynced(cluster)
    {
        let why = "the primary has rejected its position and does not sync every commit, so this replica may hold \
             writes that the primary has lost; rebuild it";
        return Some(why.to_owned());
    }
    // The replicas that move below it in a swap would wait for it in vain.
    if replica.cluster_channel().is_some_and(is_rejected)
        && replica.source.is_some_and(|old| order.stage_of(old).is_some())
    {
        return Some("its source has rejected its position; move it alone first".to_owned());
    }
    if reference_server(order, replica, source).is_some() {
        return None;
    }
    if order.topology.marked {
        // A source that receives nothing may be at the replica's own position, which needs no marker.
        let is_unordered = order.topology.reordering.contains(&source.member.server)
            && source.cluster_channel().is_some_and(Channel::replicates);
        let why = "it replicates by file and position, and the new source logs transactions in any order. Set \
             replica_preserve_commit_order=ON there, or switch the replica to GTID";
        return is_unordered.then(|| why.to_owned());
    }
    let why = "it replicates by file and position, so it can only move one level up or below a sibling. \
         That also requires that it has no delay, that its source is in service, and that the server it \
         passes uses file and position too. Move it step by step, switch it to GTID, or enable Pseudo-GTID (`quorate \
         policy set binlog_marks_ms=5000`)";
    Some(why.to_owned())
}
