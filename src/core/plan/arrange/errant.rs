//! Plans the two ways to resolve errant transactions: committing empty transactions with the same GTIDs on
//! the primary, or removing the GTIDs from the server that has them. Neither undoes the rows that the
//! transactions changed.

use super::{
    rules,
    topology::{ClusterTopology, TopologyEntry},
};
use crate::{
    plan::guard,
    refusal::Refusal,
    replicated::{Job, JobKind},
    step::ServerCommand,
    structure::Member,
};
use quorate_model::{
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// The maximum number of empty transactions that one request commits.
const ADOPTED_MAX: u64 = 1_000;

/// Plans committing empty transactions with the errant GTIDs on the primary, so that these GTIDs are no
/// longer errant.
pub(crate) fn plan_adopt(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
) -> Result<Vec<Job>, Refusal> {
    let (primary, set) = primary_and_errant(topology, entry)?;
    check_origin(topology, entry, &set)?;
    match GtidSet::empty(Flavor::MySql).count_missing(&set) {
        0 => Ok(Vec::new()),
        number if number > ADOPTED_MAX => Err(Refusal::Invalid(format!(
            "{} has {number} transactions that the primary lacks, and at most {ADOPTED_MAX} can be \
             adopted; rebuild it from a backup",
            entry.member.address
        ))),
        _ => Ok(vec![Job {
            server: primary,
            kind: JobKind::Tend { command: ServerCommand::CommitEmpty { set }, back: None },
        }]),
    }
}

/// Refuses transactions whose GTIDs also matter elsewhere. A former primary that has written them, or a replica that got
/// them from it, would rejoin with other rows than the primary's. Those of another source would never be applied.
fn check_origin(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
    set: &GtidSet,
) -> Result<(), Refusal> {
    let (cluster, address) = (topology.cluster, &entry.member.address);
    let others = || cluster.members.values().filter(|it| it.server != entry.member.server);
    let writer = others().find(|it| !it.is_in_service() && !set.written_by(&it.identity).is_empty());
    let may_hold_them = |it: &&Member| {
        let facts = topology.entry(&it.server).ok().and_then(|other| other.facts);
        !it.is_quarantined() && facts.is_none_or(|facts| set.subtract(&facts.executed_or_received()) != *set)
    };
    let is_lost = guard::in_service(entry.member).is_err() && !set.is_empty();
    let has_other_source = topology.is_fed || entry.member.channels > 1;
    let why = if let Some(writer) = writer {
        format!("{} wrote them and is out of service, so decide about that server first", writer.address)
    } else if let Some(holder) = others().find(may_hold_them).filter(|_| is_lost) {
        format!(
            "{} may have them too, and would keep their rows unnoticed. Decide about that server first",
            holder.address
        )
    } else if has_other_source && !cluster.written_elsewhere(set).is_empty() {
        "they may come from a source outside the cluster, and would then be skipped".to_owned()
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid(format!("cannot adopt the transactions of {address} ({set}): {why}")))
}

/// Plans resetting the server's executed GTID set to one without the errant GTIDs. This deletes its binlogs.
/// "Rebuild" here refers to the GTID set only; no backup is restored and no data changes.
pub(crate) fn plan_rebuild(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
    channel: String,
) -> Result<Vec<Job>, Refusal> {
    let (server, address) = (&entry.member.server, &entry.member.address);
    let (_, set) = primary_and_errant(topology, entry)?;
    if set.is_empty() {
        return Ok(Vec::new());
    }
    let source = entry.source.and_then(|source| topology.entry(source).ok()?.facts);
    // Each entry is a condition that forbids the reset, with its reason. In the reasons, "it" is the server,
    // and "they" and "them" are its errant transactions.
    let checks = [
        (
            topology.primary().is_some_and(|primary| !primary.channels.is_empty()),
            "the primary itself replicates from a source, which may just have sent these transactions",
        ),
        (
            topology.replicas_of(server).next().is_some(),
            "its replicas need its binlogs; move them away with `quorate drain`",
        ),
        (
            entry
                .cluster_channel()
                .is_none_or(|found| !found.by_gtid || !found.replicates() || found.delay_s > 0),
            "it must be replicating by GTID and without a delay, so that its relay log is applied first",
        ),
        (
            source.is_none_or(|source_facts| {
                !set.subtract(&source_facts.executed_or_received()).contains(&set)
            }),
            "its source may have these transactions too, and would send them again; move it below the primary",
        ),
    ];
    if let Some((_, why)) = checks.iter().find(|(is_forbidden, _)| *is_forbidden) {
        return Err(Refusal::Invalid(format!("cannot remove {set} from {address}: {why}")));
    }
    // There is no rollback: a server whose GTID set was only partly restored must not be started.
    Ok(vec![Job {
        server: server.clone(),
        kind: JobKind::Tend { command: ServerCommand::RebuildWithout { channel, set }, back: None },
    }])
}

/// Returns the primary's ID and the server's errant transactions.
fn primary_and_errant(
    topology: &ClusterTopology<'_>,
    entry: &TopologyEntry<'_>,
) -> Result<(ServerId, GtidSet), Refusal> {
    let invalid = |why: String| Err(Refusal::Invalid(why));
    let address = &entry.member.address;
    let (Some(primary), Some(primary_facts), Some(facts)) =
        (&topology.cluster.primary, topology.primary(), entry.facts)
    else {
        return invalid(format!("{address} or the primary is unreachable"));
    };
    if topology.cluster.flavor == Flavor::MariaDb {
        return invalid(format!(
            "MariaDB does not track individual GTIDs, so errant transactions cannot be adopted or removed; rebuild \
             the server with `quorate reseed {address}`"
        ));
    }
    if !facts.gtid_on {
        return invalid(format!("gtid_mode is not ON on {address}, so its errant transactions are unknown"));
    }
    Ok((primary.clone(), rules::errant(facts, primary_facts)))
}
