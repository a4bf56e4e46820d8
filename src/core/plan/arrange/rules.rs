//! Checks whether one server may replicate from another. A refusal names both servers, gives the relevant
//! numbers and says what would help.

use std::iter;

use super::{
    Edges, downtime,
    move_order::MoveOrder,
    position,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::mutant::{Mutant, is_injected};
use crate::{
    plan::{
        applied::{has_delayed_relay_log, is_applied, start_would_lose, stop_would_strand},
        compatibility,
        guard::{self, Hold},
        manual,
    },
    structure::Cluster,
};
use quorate_model::{
    binlog_export::ExportSelection,
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// The largest lag of a new source, in seconds, that a move waits for. The moved server receives nothing
/// meanwhile.
pub const CATCH_UP_S: u64 = 60;

/// Returns the transactions that `source` must have before the server with `facts` can replicate from it.
///
/// Transactions that the server wrote itself (a `FLUSH`, for example) are not required, and neither are those written
/// by an intermediate source between the server and the primary, such as its heartbeats. On MariaDB only the GTID
/// position counts, and a source accepts it only if such writes are in a domain of which that source has nothing.
pub fn required_on_source(cluster: &Cluster, facts: &ServerFacts, source: &ServerFacts) -> GtidSet {
    let first = facts.channels.first().and_then(|channel| cluster.source_of(channel));
    let between = iter::successors(first, |member| cluster.members.get(member.source.as_ref()?))
        .take(cluster.members.len())
        .take_while(|member| member.is_in_service() && cluster.primary.as_ref() != Some(&member.server));
    let writers = between
        .map(|member| &member.identity)
        .filter(|writer| !writer.matches_ignoring_uid(&source.identity));
    let all = facts.executed_or_received();
    let local = writers.map(|writer| all.written_by(writer));
    let local = local.filter(|set| cluster.flavor == Flavor::MySql || !shares_domain(set, &source.executed));
    local
        .chain([all.written_by(&facts.identity)])
        .fold(all.clone(), |rest, local| rest.subtract(&local))
        .position()
}

/// Returns whether two MariaDB sets have a domain in common, in which one of them must then come first.
fn shares_domain(one: &GtidSet, other: &GtidSet) -> bool {
    !one.at_or_before(other).is_empty() || !other.at_or_before(one).is_empty()
}

/// Returns the server's errant transactions: those that the primary lacks. The primary's own transactions are
/// excluded, because the primary may have been probed before it wrote them.
pub fn errant(facts: &ServerFacts, primary: &ServerFacts) -> GtidSet {
    let more = facts.executed_or_received().subtract(&primary.executed_or_received());
    more.subtract(&more.written_by(&primary.identity))
}

/// Returns the server's errant transactions, for reading them from its binlogs.
pub fn errant_selection(facts: &ServerFacts, primary: &ServerFacts) -> ExportSelection {
    let shared = facts.executed.intersection(&primary.executed_or_received());
    ExportSelection { wanted: errant(facts, primary), shared }
}

/// Like [`errant_selection`], and adds the transactions that a primary has lost, whatever their GTIDs stand for
/// there now.
pub fn unshared_selection(
    cluster: &Cluster,
    server: &ServerId,
    facts: &ServerFacts,
    primary: &ServerFacts,
) -> ExportSelection {
    let mut selection =
        errant_selection(if is_injected(Mutant::ErrantErasedUnsaved) { primary } else { facts }, primary);
    for loss in cluster.primary.iter().flat_map(|primary| cluster.history_losses_between(server, primary)) {
        let disputed = loss.disputed_on(facts);
        selection.wanted.merge(&disputed);
        // The record has only the loss that a node saw, so any later GTID of that writer may have been reused too.
        selection.wanted.merge(&facts.executed.of_origins_in(&disputed).subtract(&loss.kept));
        selection.shared = selection.shared.intersection(&loss.kept);
    }
    let is_apart =
        facts.channels.is_empty() || cluster.members.get(server).is_some_and(|it| !it.is_in_service());
    if let Some(evidence) = cluster.unconfirmed.get(server).filter(|_| is_apart) {
        // Transactions of other servers would show that it has been rebuilt since.
        let gained = evidence.gained(&facts.executed);
        let is_primary = cluster.primary.as_ref() == Some(server);
        if !is_primary && !gained.is_empty() && gained.written_by(&facts.identity) == gained {
            selection.wanted.merge(&gained);
            selection.shared = selection.shared.intersection(&evidence.shared);
        }
    }
    selection
}

/// Returns why a replica must not receive from `source` after a history loss.
pub(super) fn history_loss_obstacle(
    cluster: &Cluster,
    replica: &TopologyEntry<'_>,
    source: &ServerId,
) -> Option<String> {
    let held = guard::shares_history(cluster, (&replica.member.server, replica.facts), source);
    let Err(Hold::Disputed(Some(disputed))) = held else { return None };
    Some(format!(
        "it has {disputed}, and these GTIDs may stand for other transactions on that source (see the problem \
         HistoryRewritten)"
    ))
}

/// Checks that `replica` may replicate from `source` in the current topology.
pub fn check_move(
    topology: &ClusterTopology<'_>,
    replica: &TopologyEntry<'_>,
    source: &TopologyEntry<'_>,
) -> Result<(), String> {
    check_move_in_order(&MoveOrder::new(topology, &Edges::new()), replica, source)
}

/// Checks that `replica` may replicate from `source` once the earlier moves of the plan are done.
pub(super) fn check_move_in_order<'a>(
    order: &MoveOrder<'a>,
    replica: &TopologyEntry<'a>,
    source: &TopologyEntry<'a>,
) -> Result<(), String> {
    let topology = order.topology;
    let (replica_address, source_address) = (&replica.member.address, &source.member.address);
    if replica.member.server == source.member.server {
        return Err(format!("{replica_address} cannot replicate from itself"));
    }
    let replica_facts = facts_if_in_service(replica)
        .and_then(|replica_facts| Ok((replica_facts, facts_if_in_service(source)?)));
    let (replica_facts, upstream) = replica_facts
        .map_err(|why| format!("{replica_address} cannot be moved below {source_address}: {why}"))?;
    let checks = [
        replica_obstacle(order, replica, source, replica_facts),
        source_obstacle(order, replica, source, upstream),
        replica.cluster_channel().and_then(|channel| stop_would_strand(replica_facts, channel)),
        compatibility::check(replica_facts, binlog_author(topology, source).unwrap_or(upstream))
            .err()
            .map(|why| why.to_string()),
        lag_obstacle(topology, replica, source, replica_facts, upstream),
        purge_obstacle(replica_facts, upstream),
        history_loss_obstacle(topology.cluster, replica, &source.member.server),
        errant_obstacle(topology, replica, source, replica_facts, upstream),
    ];
    let obstacles: Vec<String> = checks.into_iter().flatten().collect();
    match obstacles.is_empty() {
        true => Ok(()),
        false => {
            Err(format!("{replica_address} cannot replicate from {source_address}: {}", obstacles.join("; ")))
        }
    }
}

pub(super) fn facts_if_in_service<'a>(entry: &TopologyEntry<'a>) -> Result<&'a ServerFacts, String> {
    let address = &entry.member.address;
    guard::in_service(entry.member).map_err(|hold| match hold {
        Hold::IdentityChanged(what) => {
            format!("a different server now runs at {address} ({what}); accept it with `quorate confirm {address}`")
        }
        Hold::NotRejoined => format!("{address} is a former primary that has not rejoined yet"),
        _ => format!("{address} is quarantined"),
    })?;
    entry.facts.ok_or_else(|| format!("{address} is unreachable"))
}

fn replica_obstacle<'a>(
    order: &MoveOrder<'a>,
    replica: &TopologyEntry<'a>,
    source: &TopologyEntry<'a>,
    facts: &ServerFacts,
) -> Option<String> {
    if order.topology.cluster.primary.as_ref() == Some(&replica.member.server) {
        return Some("it is the primary; use `quorate switchover` to change the primary".into());
    }
    if let Some(replication_group) = &facts.replication_group {
        return Some(format!("it is a member of {replication_group}, which manages its own replication"));
    }
    match (facts.channels.len(), replica.source) {
        (0, _) if facts.writable() => Some(format!(
            "it has no source and is writable; run `quorate read-only on {}` first",
            replica.member.address
        )),
        (0, _) if !facts.gtid_on => {
            Some("it has neither a source nor GTIDs, so its position is unknown".into())
        }
        (0, _) => None,
        (1, None) => Some("its source is not a member of this cluster".into()),
        (1, Some(_)) if replica.cluster_channel().is_some_and(|channel| !channel.by_gtid) => {
            position::obstacle(order, replica, source)
        }
        (1, Some(_)) => None,
        (many, _) => Some(format!("it has {many} sources; Quorate does not change multi-source replicas")),
    }
}

/// Checks that a replica can be detached and later attached again.
pub fn check_detach(replica: &TopologyEntry<'_>) -> Result<(), String> {
    let facts = facts_if_in_service(replica)?;
    let address = &replica.member.address;
    match (&facts.channels[..], &facts.replication_group) {
        _ if replica.member.is_binlog_server() => Err(format!(
            "{address} is a binlog server, which would lose its replication account when detached; \
             use `quorate replica stop {address}` instead"
        )),
        (_, Some(replication_group)) => {
            Err(format!("{address} is a member of {replication_group}, which manages its own replication"))
        }
        ([channel], _) if !channel.by_gtid => Err(format!(
            "{address} replicates by file and position, so it could not be attached again; switch it \
             to GTID first (see `quorate explain NoReplicaByGtid`)"
        )),
        ([channel], _) if channel.delay_s > CATCH_UP_S && !is_applied(facts, channel) => Err(format!(
            "{address} is delayed by {} s and must first apply its relay log. Remove the delay with \
             `quorate delay {address} 0s`, or stop it where it is with `quorate replica stop \
             {address}`",
            channel.delay_s
        )),
        ([channel], _) if start_would_lose(facts.identity.flavor, facts, channel) => Err(format!(
            "{address} is stopped with unapplied relay log, which it cannot apply without its source. Run `quorate \
             replica start {address}` first"
        )),
        ([channel], _) => {
            stop_would_strand(facts, channel).map_or(Ok(()), |why| Err(format!("{address}: {why}")))
        }
        (many, _) => Err(format!(
            "{address} has {} sources; Quorate does not change multi-source replicas",
            many.len()
        )),
    }
}

/// Checks that a drained server is reachable again and, unless it is the primary, replicating.
pub fn check_back_in_service(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
) -> Result<(), String> {
    facts_if_in_service(entry)?;
    let is_primary = topology.cluster.primary.as_ref() == Some(&entry.member.server);
    match is_primary || replicates(entry) {
        true => Ok(()),
        false => Err(format!("{} is not replicating yet", entry.member.address)),
    }
}

fn replicates(entry: &TopologyEntry<'_>) -> bool {
    entry.cluster_channel().is_some_and(Channel::replicates)
}

/// Returns why a server cannot act as a source.
fn source_obstacle(
    order: &MoveOrder<'_>,
    replica: &TopologyEntry<'_>,
    source: &TopologyEntry<'_>,
    facts: &ServerFacts,
) -> Option<String> {
    let address = &source.member.address;
    if !facts.log_bin {
        return Some(format!("{address} writes no binlog (log_bin)"));
    }
    if order.topology.cluster.primary.as_ref() == Some(&source.member.server) {
        return None;
    }
    if !facts.log_replica_updates {
        return Some(format!(
            "{address} does not write replicated transactions to its binlog (log_replica_updates)"
        ));
    }
    // A server that has always been a writable intermediate source stays so, as long as it takes no writes.
    let (cluster, server) = (order.topology.cluster, &source.member.server);
    let is_accepted = cluster.was_found_writable(server)
        && manual::recorded(cluster, server).is_none()
        && cluster.replicas_of(server).next().is_some();
    if facts.writable() && order.topology.closes_replicas && facts.replication_group.is_none() && !is_accepted
    {
        return Some(format!(
            "{address} is writable, and client writes on it would spread; run `quorate read-only on \
             {address}` first"
        ));
    }
    let upstream = iter::successors(Some(source), |entry| order.topology.entry(entry.source?).ok());
    let stays = |entry: &&TopologyEntry<'_>| {
        cluster.primary.as_ref() != Some(&entry.member.server)
            && order.stage_of(&entry.member.server).is_none()
    };
    let mut upstream = upstream.take(order.topology.len()).take_while(stays);
    if let Some(end) = upstream.clone().find(|entry| {
        matches!(
            guard::in_service(entry.member),
            Err(Hold::Quarantined(_) | Hold::Diverged(_) | Hold::NotRejoined)
        )
    }) {
        return Some(format!("{address} is below {}, which is out of service", end.member.address));
    }
    // The source would never catch up with a replica that does not depend on the stopped server.
    let holds_back = |entry: &&TopologyEntry<'_>| {
        let above = &entry.member.server;
        entry.cluster_channel().is_some_and(|it| it.receiver == Receiver::Stopped || !it.applier_running)
            && ![server, &replica.member.server].contains(&above)
            && downtime::ancestors(order.topology, &replica.member.server).all(|it| it != above)
    };
    if let Some(stopped) = upstream.find(holds_back) {
        return Some(format!("{address} is below {}, which is not replicating", stopped.member.address));
    }
    // A source whose own source is dead resumes receiving once it has been moved, which happens first.
    let will_replicate = order.stage_of(&source.member.server).is_some()
        && source.cluster_channel().is_some_and(|channel| channel.applier_running);
    (!replicates(source) && !will_replicate).then(|| format!("{address} is not replicating"))
}

/// Returns the facts of the server that wrote the binlogs which `source` serves: `source` itself or, for a
/// binlog server, the nearest regular server upstream.
fn binlog_author<'a>(topology: &ClusterTopology<'a>, source: &TopologyEntry<'a>) -> Option<&'a ServerFacts> {
    let upstream = iter::successors(Some(source), |entry| topology.entry(entry.source?).ok());
    upstream.take(topology.len()).find(|entry| !entry.member.is_binlog_server())?.facts
}

/// Returns why the move would stall the replica, which receives nothing until the new source has caught up
/// with it.
fn lag_obstacle(
    topology: &ClusterTopology<'_>,
    replica: &TopologyEntry<'_>,
    source: &TopologyEntry<'_>,
    replica_facts: &ServerFacts,
    upstream: &ServerFacts,
) -> Option<String> {
    let channel = source.cluster_channel()?;
    let replica_delay_s = replica.cluster_channel().map_or(0, |channel| channel.delay_s);
    let is_below_it =
        || downtime::ancestors(topology, &replica.member.server).any(|it| *it == source.member.server);
    if channel.delay_s > replica_delay_s && !is_below_it() {
        return Some(format!(
            "the new source is delayed by {} s, and the replica only by {replica_delay_s} s",
            channel.delay_s
        ));
    }
    let lag = channel.lag_s.filter(|lag| *lag > CATCH_UP_S.saturating_add(channel.delay_s))?;
    let lacks =
        upstream.executed.count_missing(&required_on_source(topology.cluster, replica_facts, upstream));
    (lacks > 0).then(|| {
        format!(
            "the new source is {lag} s behind and lacks {lacks} of the replica's transactions; a \
             move waits at most {CATCH_UP_S} s for it"
        )
    })
}

/// Returns the obstacle if the new source has purged transactions that the replica still needs.
fn purge_obstacle(replica_facts: &ServerFacts, upstream: &ServerFacts) -> Option<String> {
    let receives_again =
        replica_facts.channels.iter().any(|channel| has_delayed_relay_log(replica_facts, channel));
    let gone = upstream.has_purged_for(&if receives_again {
        replica_facts.executed.clone()
    } else {
        replica_facts.executed_or_received()
    })?;
    Some(format!("it needs {gone}, which the new source has purged from its binlogs"))
}

/// Returns the obstacle if one of the two servers has errant transactions that the other lacks. The new
/// source would never receive the replica's, and the source's would spread to the replica.
fn errant_obstacle(
    topology: &ClusterTopology<'_>,
    replica: &TopologyEntry<'_>,
    source: &TopologyEntry<'_>,
    replica_facts: &ServerFacts,
    upstream: &ServerFacts,
) -> Option<String> {
    let is_primary = topology.cluster.primary.as_ref() == Some(&source.member.server);
    let Some(primary) = topology.primary() else {
        let own = upstream.executed.written_by(&upstream.identity);
        let own = replica_facts.executed_or_received().lost_since(&own);
        return (!is_primary && !own.is_empty()).then(|| {
            format!(
                "{} has written {own}, which would spread to the replica, and the primary cannot be asked for them",
                source.member.address
            )
        });
    };
    let errant = |set: GtidSet, other: &ServerFacts| -> GtidSet {
        let rest = set.subtract(&other.executed_or_received()).subtract(&primary.executed_or_received());
        // The primary was probed at a different moment, and keeps writing.
        let rest = rest.subtract(&rest.written_by(&primary.identity));
        if topology.is_fed {
            rest.subtract(&topology.cluster.written_elsewhere(&rest).of_origins_in(&primary.executed))
        } else {
            rest
        }
    };
    // Clients may have written to a detached server, so its own transactions count too.
    let required = if replica_facts.channels.is_empty() {
        replica_facts.executed_or_received()
    } else {
        required_on_source(topology.cluster, replica_facts, upstream)
    };
    let replica_errant = errant(required, upstream);
    if !replica_errant.is_empty() {
        let address = &replica.member.address;
        return Some(format!(
            "{address} has errant transactions {replica_errant}, which the primary lacks (see `quorate errant \
             {address}`)"
        ));
    }
    // MariaDB's received set is only a position, which does not show what precedes it.
    let source_errant = match upstream.identity.flavor {
        Flavor::MySql => errant(upstream.executed_or_received(), replica_facts),
        Flavor::MariaDb => errant(upstream.executed.clone(), replica_facts),
    };
    let spreads = !is_primary && !source_errant.is_empty();
    spreads.then(|| {
        format!(
            "{} has errant transactions {source_errant}, which the primary lacks; they would spread to the replica",
            source.member.address
        )
    })
}
