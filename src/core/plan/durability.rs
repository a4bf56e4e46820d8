//! Determines from probed facts whether a cluster's semi-sync setup guarantees that a failover loses no
//! acknowledged write (promise P6). An acker is a replica that sends semi-sync acknowledgements to the
//! primary.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use crate::structure::desired::FOREVER_MS;
use crate::{
    mutant::{Mutant, is_injected},
    step::{Coordinates, position::order},
    structure::{Durability, Member},
};
use quorate_model::{
    facts::{Receiver, SemiSync, ServerFacts},
    server::ServerId,
};

/// Returns the cluster's observed durability. `facts` contains the servers that were read recently; the
/// result is `None` if it depends on any other server.
pub fn observed<'a>(
    primary: &ServerId,
    members: impl IntoIterator<Item = &'a Member>,
    facts: &BTreeMap<ServerId, Arc<ServerFacts>>,
) -> Option<Durability> {
    let semi = &facts.get(primary)?.semi_sync;
    let members: Vec<&Member> = members.into_iter().filter(|m| m.source.as_ref() == Some(primary)).collect();
    let replicas: Vec<&ServerId> = members.iter().map(|m| &m.server).collect();
    let acknowledges = |server: &&ServerId| facts.get(*server).is_some_and(|facts| has_replica_side(facts));
    // Sorted, so that the order in which the caller lists the members makes no difference.
    let ackers: BTreeSet<&ServerId> = replicas.iter().copied().filter(acknowledges).collect();
    let ackers: Vec<ServerId> = ackers.into_iter().cloned().collect();
    if semi.source_enabled != Some(true) {
        return Some(without_source_side(ackers.len()));
    }
    if !replicas.iter().all(|server| facts.contains_key(*server)) {
        return None;
    }
    let acks = semi.source_wait_for.unwrap_or(1);
    let unknown = (semi.source_clients.unwrap_or(0) as usize).saturating_sub(ackers.len());
    let binlog_server = members.iter().copied().find(|member| member.is_binlog_server() && unknown > 0);
    let why = weakness(semi)
        .or_else(|| (ackers.len() < acks as usize).then(|| too_few(acks, ackers.len())))
        .or_else(|| binlog_server.map(binlog_server_may_acknowledge));
    Some(why.map_or(Durability::SemiSync { acks, ackers }, |why| Durability::Unprotected { why }))
}

/// Returns whether a replica may acknowledge. Switching the replica side off takes effect only when its
/// receiver reconnects.
pub fn has_replica_side(facts: &ServerFacts) -> bool {
    let is_receiving = facts.channels.iter().any(|channel| channel.receiver == Receiver::Running);
    facts.semi_sync.replica_enabled == Some(true)
        || is_receiving && facts.semi_sync.replica_status == Some(true)
}

/// Returns the durability of a cluster whose primary has the source side off, and that has this many
/// semi-sync replicas.
pub fn without_source_side(ackers: usize) -> Durability {
    match ackers {
        0 => Durability::Async,
        n => Durability::Unprotected {
            why: format!("semi-sync is off on the primary, though {n} of its replicas would acknowledge"),
        },
    }
}

/// Returns why a primary with these settings may report a commit that no replica has; `None` if it never does.
pub fn weakness(semi: &SemiSync) -> Option<String> {
    if semi.source_enabled != Some(true) {
        return Some("semi-sync is off on the primary".into());
    }
    if semi.source_status != Some(true) {
        return Some("semi-sync on the primary has fallen back to asynchronous replication".into());
    }
    match semi.source_timeout_ms {
        Some(ms) if ms >= FOREVER_MS || is_injected(Mutant::SemiSyncTimeoutIgnored) => {}
        Some(ms) => {
            return Some(format!(
                "the semi-sync timeout is {ms} ms, after which the primary commits without an \
                 acknowledgement; set it to its maximum"
            ));
        }
        None => return Some("the semi-sync timeout is not known".into()),
    }
    (semi.source_wait_no_replica == Some(false)).then(|| {
        "wait_no_replica is off, so the primary commits without waiting while no semi-sync \
             replica is connected"
            .into()
    })
}

/// Returns the reason for a primary whose commits wait for more acknowledgements than there are ackers.
pub fn too_few(acks: u32, ackers: usize) -> String {
    format!("a commit waits for {acks} acknowledgements, but there are only {ackers} semi-sync replicas")
}

/// Returns the reason for an unknown acker that may be this binlog server. Later releases of MaxScale can
/// acknowledge without reporting it.
pub fn binlog_server_may_acknowledge(binlog_server: &Member) -> String {
    format!(
        "an unknown replica acknowledges commits, perhaps binlog server {}; switch its \
         rpl_semi_sync_slave_enabled off",
        binlog_server.address
    )
}

/// Returns the recorded ackers that are no longer observed as ackers. Writes that they acknowledged may exist
/// nowhere else, so they stay on record until the other ackers have caught up ([`all_caught_up`]).
pub fn leaving(before: &Durability, now: &Durability) -> Vec<ServerId> {
    let (Durability::SemiSync { ackers: before, .. }, Durability::SemiSync { ackers: now, .. }) =
        (before, now)
    else {
        return Vec::new();
    };
    before.iter().filter(|server| !now.contains(server)).cloned().collect()
}

/// Returns whether a server may acknowledge commits of `primary`: it replicates from it, and its replica side
/// is not known to be off.
pub fn acknowledges(facts: &ServerFacts, primary: &Member) -> bool {
    let receives = facts
        .channel_from(&primary.identity, &primary.address, "")
        .is_some_and(|channel| channel.receiver != Receiver::Stopped);
    receives && (facts.semi_sync.replica_enabled != Some(false) || has_replica_side(facts))
}

/// Returns whether the ackers have everything that the primary had executed. The primary must have been read
/// before them.
pub fn all_caught_up(primary: &ServerFacts, ackers: &[ServerFacts]) -> bool {
    let executed = primary.executed.position();
    ackers.iter().all(|acker| acker.executed_or_received().contains(&executed))
}

/// How far a primary had got at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Progress<'a> {
    pub facts: &'a ServerFacts,
    /// The end of its binlogs, which is needed only without GTIDs.
    pub binlog_end: Option<&'a Coordinates>,
}

/// Returns whether `acker`, which was read later, holds all that the primary had. It can then stand in for replicas
/// that had stopped acknowledging by then.
pub(crate) fn can_stand_in(acker: &ServerFacts, primary: &Member, progress: Progress<'_>) -> bool {
    if progress.facts.gtid_on {
        return all_caught_up(progress.facts, std::slice::from_ref(acker));
    }
    // Until it has connected, a channel may show a position in the binlogs of another server.
    let channel = acker.channel_from(&primary.identity, &primary.address, "");
    let channel = channel.filter(|channel| channel.receiver == Receiver::Running);
    channel.zip(progress.binlog_end).is_some_and(|(channel, end)| order(&channel.read_position) >= order(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::server::Flavor;

    /// Returns the durability of a correctly configured primary with two ackers, after `change` is applied.
    fn durability_after(change: impl FnOnce(&mut BTreeMap<ServerId, ServerFacts>)) -> Option<Durability> {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let mut facts: BTreeMap<ServerId, ServerFacts> =
            (1..=3).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
        for (server, facts) in &mut facts {
            let source = *server == samples::id(1);
            facts.semi_sync.source_enabled = Some(source);
            facts.semi_sync.source_status = Some(source);
            facts.semi_sync.replica_enabled = Some(!source);
            facts.semi_sync.source_timeout_ms = Some(FOREVER_MS);
            facts.semi_sync.source_wait_no_replica = Some(true);
            facts.semi_sync.source_wait_for = Some(2);
        }
        change(&mut facts);
        let facts = facts.into_iter().map(|(server, facts)| (server, Arc::new(facts))).collect();
        observed(&samples::id(1), cluster.members.values(), &facts)
    }

    fn unprotected_reason(durability: Option<Durability>) -> String {
        match durability {
            Some(Durability::Unprotected { why }) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn leaving_returns_only_the_ackers_that_are_gone() {
        let semi = |ackers: &[u32]| Durability::SemiSync {
            acks: 1,
            ackers: ackers.iter().map(|n| samples::id(*n)).collect(),
        };
        assert_eq!(leaving(&semi(&[2, 3]), &semi(&[3, 4])), [samples::id(2)]);
        assert_eq!(leaving(&semi(&[2]), &Durability::Async), [], "asynchronous rules hold from now on");
        assert_eq!(semi(&[3, 4]).with_ackers([samples::id(2)]), semi(&[2, 3, 4]));
        assert_eq!(Durability::Async.with_ackers([samples::id(2)]), Durability::Async);
    }

    #[test]
    fn a_receiving_replica_with_semi_sync_enabled_may_acknowledge() {
        let primary = samples::member(Flavor::MySql, 1);
        let mut facts = samples::facts(Flavor::MySql, 2);
        for (receiver, switch, may) in [
            (Receiver::Running, Some(true), true),
            (Receiver::Connecting, Some(true), true),
            (Receiver::Running, None, true),
            (Receiver::Running, Some(false), false),
            (Receiver::Stopped, Some(true), false),
        ] {
            facts.channels[0].receiver = receiver;
            facts.semi_sync.replica_enabled = switch;
            assert_eq!(acknowledges(&facts, &primary), may, "{receiver:?} {switch:?}");
        }
        facts.channels.clear();
        assert!(!acknowledges(&facts, &primary));
    }

    #[test]
    fn ackers_are_caught_up_only_if_all_received_the_primarys_set() {
        let mut primary = samples::facts(Flavor::MySql, 1);
        let of = |to: u32| samples::set(&format!("00000000-0000-0000-0000-000000000001:1-{to}"));
        primary.executed = of(10);
        let acker = |n, to| {
            let mut facts = samples::facts(Flavor::MySql, n);
            facts.channels[0].received = of(to);
            facts
        };
        assert!(all_caught_up(&primary, &[acker(2, 10), acker(3, 12)]));
        assert!(!all_caught_up(&primary, &[acker(2, 10), acker(3, 9)]));
    }

    #[test]
    fn only_a_source_that_waits_for_ever_for_enough_ackers_protects() {
        let primary = samples::id(1);
        let ackers = vec![samples::id(2), samples::id(3)];
        assert_eq!(durability_after(|_| {}), Some(Durability::SemiSync { acks: 2, ackers }));
        let broken = |change: &dyn Fn(&mut ServerFacts)| {
            unprotected_reason(durability_after(|facts| {
                change(facts.get_mut(&primary).expect("the primary"))
            }))
        };
        assert!(broken(&|f| f.semi_sync.source_status = Some(false)).contains("fallen back"));
        assert!(broken(&|f| f.semi_sync.source_timeout_ms = Some(10_000)).contains("10000 ms"));
        assert!(broken(&|f| f.semi_sync.source_timeout_ms = None).contains("not known"));
        assert!(broken(&|f| f.semi_sync.source_wait_no_replica = Some(false)).contains("wait_no_replica"));
        assert!(broken(&|f| f.semi_sync.source_wait_for = Some(3)).contains("only 2 semi-sync replicas"));
        assert!(broken(&|f| f.semi_sync.source_enabled = Some(false)).contains("2 of its replicas"));
    }

    #[test]
    fn durability_is_unknown_if_a_server_was_not_read() {
        assert_eq!(durability_after(|facts| drop(facts.remove(&samples::id(1)))), None);
        assert_eq!(durability_after(|facts| drop(facts.remove(&samples::id(3)))), None);
    }

    #[test]
    fn without_semi_sync_anywhere_it_is_asynchronous() {
        let off = |facts: &mut BTreeMap<ServerId, ServerFacts>| {
            facts.values_mut().for_each(|f| f.semi_sync = Default::default());
        };
        assert_eq!(durability_after(off), Some(Durability::Async));
    }
}
