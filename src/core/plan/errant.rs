//! Which transactions of a replica are not the cluster's, and whether a promotion may make them so. That needs an
//! operator's waiver, unless the replica's binlogs have shown that they change no rows or tables.

use std::collections::BTreeMap;

use crate::{
    mutant::{Mutant, is_injected},
    replicated::{Ending, State, divergence::Harm},
    structure::{Cluster, Member},
};
use quorate_model::{
    errant::HarmlessRun,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// Why a replica's errant transactions must not become the cluster's. It continues a sentence that names them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Objection {
    #[error("of which {0} may change rows or tables")]
    Data(GtidSet),
    #[error("of which {0} cannot be read from its binlogs")]
    Unreadable(GtidSet),
    #[error("which have not been examined yet")]
    Unexamined,
}

/// Returns a member's sources, nearest first, without the primary.
fn upstream<'a>(cluster: &'a Cluster, member: &Member) -> impl Iterator<Item = &'a Member> + use<'a> {
    let source_of = move |below: &Member| cluster.members.get(below.source.as_ref()?);
    // A ring has no end, so the walk is limited.
    std::iter::successors(source_of(member), move |below| source_of(below))
        .take(cluster.members.len())
        .take_while(|source| cluster.primary.as_ref() != Some(&source.server))
}

/// Returns the sets that a primary is known to have had. They are the cluster's, even if a later failover lost them.
/// `of_primary` is the last reading of the present one.
pub(crate) fn known<'a>(
    state: &'a State,
    cluster: &'a Cluster,
    of_primary: Option<&'a GtidSet>,
) -> impl Iterator<Item = &'a GtidSet> {
    let promotions = state.recoveries_of(&cluster.id).filter(|it| it.ending == Some(Ending::Succeeded));
    let promoted = promotions.filter_map(|it| Some(&it.decision.as_ref()?.must_hold));
    of_primary.into_iter().chain(state.shared_writes(&cluster.id)).chain(promoted)
}

/// Returns the transactions of a replica that are not [`known`], apart from the latest writes of the primary itself.
pub(crate) fn unshared(
    state: &State,
    cluster: &Cluster,
    facts: &ServerFacts,
    of_primary: Option<&GtidSet>,
) -> GtidSet {
    let mut rest = facts.executed_or_received();
    if let Some(primary) = cluster.primary_member() {
        rest = rest.subtract(&rest.written_by(&primary.identity));
    }
    for known in known(state, cluster, of_primary) {
        rest = rest.subtract(known);
        if rest.is_empty() {
            break;
        }
    }
    rest
}

/// Returns the errant transactions of a replica. `witnessed` returns the transactions that other replicas show to have
/// come through the primary, given their writer if that is a member.
pub(crate) fn of(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, &ServerFacts),
    of_primary: Option<&GtidSet>,
    witnessed: impl Fn(Option<&Member>) -> GtidSet,
) -> GtidSet {
    let mut errant = masked(state, cluster, member).intersection(&facts.executed);
    let rest = unshared(state, cluster, facts, of_primary);
    let Some(primary) = cluster.primary_member().filter(|_| !rest.is_empty()) else { return errant };
    if let Some(record) = state.errant_record(&cluster.id, &member.server) {
        errant.merge(&rest.of_origins_in(&record.seen));
    }
    let is_above =
        |writer: &Member, below: &Member| upstream(cluster, below).any(|it| it.server == writer.server);
    // A co-primary's writes are meant to reach the primary. Those of a server that is out of service may be the
    // cluster's: it was the primary, or the candidate of a failed promotion.
    let is_replica = |writer: &&Member| {
        !is_above(writer, primary)
            && (writer.server == member.server
                || writer.is_in_service()
                || is_above(writer, member) && state.unfinished_promotion(cluster, writer).is_none())
    };
    for writer in cluster.members.values().filter(is_replica) {
        let written = rest.written_by(&writer.identity);
        if !written.is_empty() {
            errant.merge(&written.subtract(&witnessed(Some(writer))));
        }
    }
    // A dump brings the GTIDs of a server that the primary has never heard of, unless it has lost its history.
    let of_primary =
        of_primary.filter(|known| !known.is_empty() && cluster.unresolved_history_loss().is_none());
    let is_comparable = cluster.flavor == Flavor::MySql && primary.channels == 0 && facts.channels.len() == 1;
    if let Some(known) = of_primary.filter(|_| is_comparable && state.outside_channel(&cluster.id).is_none())
    {
        let foreign = cluster.written_elsewhere(&rest).subtract(&facts.channels[0].received);
        errant.merge(&foreign.subtract(&foreign.of_origins_in(known)).subtract(&witnessed(None)));
    }
    errant
}

/// Returns the errant transactions of a former donor whose GTIDs a candidate has committed as empty transactions. GTID
/// sets no longer show that only the donor has their changes. A reseed, `quorate confirm` or its promotion ends that.
pub(crate) fn masked(state: &State, cluster: &Cluster, member: &Member) -> GtidSet {
    let mut masked = GtidSet::empty(cluster.flavor);
    let confirmed = state.confirmed.get(&member.server);
    for recovery in state.recoveries_of(&cluster.id).filter(|it| Some(&it.id) > confirmed) {
        let Some(decision) = &recovery.decision else { continue };
        if decision.candidate.server == member.server && recovery.ending == Some(Ending::Succeeded) {
            masked = GtidSet::empty(cluster.flavor);
            continue;
        }
        let as_donor = decision.special.catch_ups.iter().filter(|it| it.donor.server == member.server);
        as_donor.for_each(|catch_up| masked.merge(&catch_up.skipped));
    }
    masked
}

/// Returns the transactions of a replica that change no rows or tables, and those among them that change accounts. The
/// binlogs of their writer count as well as its own.
fn examined(state: &State, cluster: &Cluster, holder: &ServerId) -> (GtidSet, GtidSet) {
    let (mut harmless, mut accounts) = (GtidSet::empty(cluster.flavor), GtidSet::empty(cluster.flavor));
    for member in cluster.members.values() {
        let Some(record) = state.errant_record(&cluster.id, &member.server) else { continue };
        for (all, set) in [(&mut harmless, &record.harmless), (&mut accounts, &record.accounts)] {
            all.merge(&if member.server == *holder { set.clone() } else { set.written_by(&member.identity) });
        }
    }
    (harmless, accounts)
}

pub(crate) fn harmless(state: &State, cluster: &Cluster, holder: &ServerId) -> GtidSet {
    examined(state, cluster, holder).0
}

/// Removes from `errant` what members have written whose only errant transactions are heartbeats
/// (`analysis::heartbeats`). `beside_heartbeats` has the last other transaction of each member that writes heartbeats.
pub(crate) fn without_heartbeats(
    cluster: &Cluster,
    errant: &GtidSet,
    beside_heartbeats: &BTreeMap<ServerId, GtidSet>,
    of_primary: Option<&GtidSet>,
) -> GtidSet {
    let is_shared =
        |other: &GtidSet| other.is_empty() || of_primary.is_some_and(|known| known.contains(other));
    let writers = beside_heartbeats.iter().filter(|(_, other)| is_shared(other));
    let writers = writers.filter_map(|(server, _)| cluster.members.get(server));
    writers.fold(errant.clone(), |rest, writer| rest.subtract(&rest.written_by(&writer.identity)))
}

/// Returns why a replica with these errant transactions may be promoted only with a waiver.
pub(crate) fn objection(
    state: &State,
    cluster: &Cluster,
    holder: &ServerId,
    errant: &GtidSet,
) -> Option<Objection> {
    if errant.is_empty() || is_injected(Mutant::ErrantRowsPromoted) {
        return None;
    }
    let doubted = errant.subtract(&harmless(state, cluster, holder));
    let harm = state.errant_record(&cluster.id, holder).and_then(|record| record.harm.as_ref());
    (!doubted.is_empty()).then(|| match harm.filter(|it| !it.gtids().intersection(&doubted).is_empty()) {
        Some(Harm::Data(gtid)) => Objection::Data(gtid.clone()),
        Some(Harm::Unreadable(gtids)) => Objection::Unreadable(gtids.clone()),
        None => Objection::Unexamined,
    })
}

/// Returns which of a new primary's errant transactions its replicas must not run. On MySQL these are the account
/// statements. A MariaDB replica can only move its position, past whole runs.
pub(crate) fn to_skip(
    state: &State,
    cluster: &Cluster,
    holder: &ServerId,
    errant: &GtidSet,
) -> (GtidSet, Vec<HarmlessRun>) {
    let runs = state.errant_record(&cluster.id, holder).into_iter().flat_map(|record| &record.runs);
    let runs = runs.filter(|run| errant.contains(&run.last)).cloned().collect();
    (examined(state, cluster, holder).1.intersection(errant), runs)
}
