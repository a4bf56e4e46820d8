//! Whether a cluster's semi-sync is what P6 means by it, from observations of its primary and replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use crate::core::structure::desired::FOREVER_MS;
use crate::{
    core::structure::{Durability, Member},
    mistake::{Mistake, planted},
    model::{
        facts::{Receiver, SemiSync, ServerFacts},
        server::ServerId,
    },
};

/// Durability as it is observed of a cluster with this primary and these members. `facts` of all of them that were read
/// lately; nothing is concluded about the others.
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
    let relay = members.iter().copied().find(|member| member.is_binlog_server() && unknown > 0);
    let why = weakness(semi)
        .or_else(|| (ackers.len() < acks as usize).then(|| too_few(acks, ackers.len())))
        .or_else(|| relay.map(binlog_server_may_acknowledge));
    Some(why.map_or(Durability::SemiSync { acks, ackers }, |why| Durability::Unprotected { why }))
}

/// Returns whether a replica may acknowledge. Switching the replica side off takes effect only when its receiver reconnects.
pub fn has_replica_side(facts: &ServerFacts) -> bool {
    let is_receiving = facts.channels.iter().any(|channel| channel.receiver == Receiver::Running);
    facts.semi_sync.replica_enabled == Some(true)
        || is_receiving && facts.semi_sync.replica_status == Some(true)
}

/// Returns the durability of a cluster whose primary has the source side off, and that has this many semi-sync replicas.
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
        return Some("the semi-sync source has fallen back to asynchronous".into());
    }
    match semi.source_timeout_ms {
        Some(ms) if ms >= FOREVER_MS || planted(Mistake::SemiSyncTimeoutIgnored) => {}
        Some(ms) => {
            return Some(format!(
                "the semi-sync time-out is {ms} ms: the source gives up waiting and acknowledges; set it to its maximum"
            ));
        }
        None => return Some("the semi-sync time-out is not known".into()),
    }
    (semi.source_wait_no_replica == Some(false))
        .then(|| "wait_no_replica is off: with no acker connected the source acknowledges at once".into())
}

/// Says that a commit waits for more acknowledgements than there are ackers.
pub fn too_few(acks: u32, ackers: usize) -> String {
    format!("a commit waits for {acks} acknowledgements and {ackers} ackers are there")
}

/// Says that an unknown acker may be this binlog server. Later releases of MaxScale can acknowledge, and do not show it.
pub fn binlog_server_may_acknowledge(relay: &Member) -> String {
    format!(
        "more acknowledge than are known to, perhaps binlog server {}: switch its rpl_semi_sync_slave_enabled off",
        relay.address
    )
}

/// Who is on record as an acker and would not be by what is observed now. What they acknowledged before may be nowhere else: they
/// stay on record until the others hold it ([`hold_all`]).
pub fn leaving(before: &Durability, now: &Durability) -> Vec<ServerId> {
    let (Durability::SemiSync { ackers: before, .. }, Durability::SemiSync { ackers: now, .. }) =
        (before, now)
    else {
        return Vec::new();
    };
    before.iter().filter(|server| !now.contains(server)).cloned().collect()
}

/// Whether a server may acknowledge what `primary` commits, by its facts: it receives from it, and its switch is on.
pub fn acknowledges(facts: &ServerFacts, primary: &Member) -> bool {
    let receives = facts
        .channel_from(&primary.identity, &primary.address, "")
        .is_some_and(|channel| channel.receiver != Receiver::Stopped);
    receives && (facts.semi_sync.replica_enabled != Some(false) || has_replica_side(facts))
}

/// Whether these hold all that the primary had executed when it was read, before them.
pub fn hold_all(primary: &ServerFacts, ackers: &[ServerFacts]) -> bool {
    let executed = primary.executed.position();
    ackers.iter().all(|acker| acker.in_hand().contains(&executed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{core::samples, model::server::Flavor};

    /// A primary in semi-sync as it should be, with two ackers; `change` breaks something.
    fn judged(change: impl FnOnce(&mut BTreeMap<ServerId, ServerFacts>)) -> Option<Durability> {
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

    fn why(judged: Option<Durability>) -> String {
        match judged {
            Some(Durability::Unprotected { why }) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_acker_that_leaves_is_told_from_one_that_stays() {
        let semi = |ackers: &[u32]| Durability::SemiSync {
            acks: 1,
            ackers: ackers.iter().map(|n| samples::id(*n)).collect(),
        };
        assert_eq!(leaving(&semi(&[2, 3]), &semi(&[3, 4])), [samples::id(2)]);
        assert_eq!(leaving(&semi(&[2]), &Durability::Async), [], "asynchronous rules hold from now on");
        assert_eq!(semi(&[3, 4]).with([samples::id(2)]), semi(&[2, 3, 4]));
        assert_eq!(Durability::Async.with([samples::id(2)]), Durability::Async);
    }

    #[test]
    fn whoever_receives_with_its_switch_on_may_acknowledge() {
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
    fn the_others_hold_what_the_primary_had_when_it_was_read() {
        let mut primary = samples::facts(Flavor::MySql, 1);
        let of = |to: u32| samples::set(&format!("00000000-0000-0000-0000-000000000001:1-{to}"));
        primary.executed = of(10);
        let acker = |n, to| {
            let mut facts = samples::facts(Flavor::MySql, n);
            facts.channels[0].received = of(to);
            facts
        };
        assert!(hold_all(&primary, &[acker(2, 10), acker(3, 12)]));
        assert!(!hold_all(&primary, &[acker(2, 10), acker(3, 9)]));
    }

    #[test]
    fn only_a_source_that_waits_for_ever_for_enough_ackers_protects() {
        let primary = samples::id(1);
        let ackers = vec![samples::id(2), samples::id(3)];
        assert_eq!(judged(|_| {}), Some(Durability::SemiSync { acks: 2, ackers }));
        let broken = |change: &dyn Fn(&mut ServerFacts)| {
            why(judged(|facts| change(facts.get_mut(&primary).expect("the primary"))))
        };
        assert!(broken(&|f| f.semi_sync.source_status = Some(false)).contains("fallen back"));
        assert!(broken(&|f| f.semi_sync.source_timeout_ms = Some(10_000)).contains("10000 ms"));
        assert!(broken(&|f| f.semi_sync.source_timeout_ms = None).contains("not known"));
        assert!(broken(&|f| f.semi_sync.source_wait_no_replica = Some(false)).contains("wait_no_replica"));
        assert!(broken(&|f| f.semi_sync.source_wait_for = Some(3)).contains("2 ackers are there"));
        assert!(broken(&|f| f.semi_sync.source_enabled = Some(false)).contains("2 of its replicas"));
    }

    #[test]
    fn nothing_is_concluded_about_whoever_was_not_read() {
        assert_eq!(judged(|facts| drop(facts.remove(&samples::id(1)))), None);
        assert_eq!(judged(|facts| drop(facts.remove(&samples::id(3)))), None);
    }

    #[test]
    fn without_semi_sync_anywhere_it_is_asynchronous() {
        let off = |facts: &mut BTreeMap<ServerId, ServerFacts>| {
            facts.values_mut().for_each(|f| f.semi_sync = Default::default());
        };
        assert_eq!(judged(off), Some(Durability::Async));
    }
}
