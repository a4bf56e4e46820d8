//! Checks that the servers in service hold the primary's data.

use super::{Violation, liveness::running_candidate};
use crate::shops::{
    applications::{FILTERED_TABLE, LOCAL_WRITES_TABLE},
    snapshot::{Ledger, ServerState, Snapshot},
};
use std::collections::BTreeSet;

/// Requires equal tables on the primary and on every replica that is in service and replicates.
pub fn tables(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let reference = now.primary().filter(|primary| !ledger.is_held_for_lost_redo(primary));
    let Some(primary) = reference.and_then(|primary| primary.facts.as_ref()) else { return Vec::new() };
    let differences = |replica: &ServerState| {
        let facts =
            replica.facts.as_ref().filter(|_| now.is_in_service(replica) && now.follows_primary(replica))?;
        let is_compared = |table: &&String| {
            *table != LOCAL_WRITES_TABLE
                && (ledger.is_fed || !table.starts_with("west."))
                && !ledger.drifted_tables.contains(*table)
                && !ledger.inheritances.explains(replica.number, table)
                && !facts.channels.iter().any(|channel| channel.ignored_tables.contains(table))
        };
        let all: BTreeSet<&String> = primary.checksums.keys().chain(facts.checksums.keys()).collect();
        let differ = |table: &&String| primary.checksums.get(*table) != facts.checksums.get(*table);
        let tables: Vec<&str> =
            all.into_iter().filter(is_compared).filter(differ).map(String::as_str).collect();
        let text = format!("differs from the primary in {}", tables[..tables.len().min(4)].join(", "));
        (!tables.is_empty()).then(|| Violation::of(replica, "data/tables-differ", text))
    };
    now.replicas().filter_map(differences).collect()
}

/// Requires that a replica's local write reaches the primary only if that replica was promoted, or was its source.
pub fn local_writes_stay(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let Some(primary) = now.primary() else { return Vec::new() };
    let mut upstream: BTreeSet<usize> = ledger.primaries.iter().copied().chain([primary.number]).collect();
    for _ in &now.servers {
        let sources = ledger.edges.iter().filter(|(replica, _)| upstream.contains(replica));
        upstream.extend(sources.map(|(_, source)| *source).collect::<Vec<_>>());
    }
    let foreign = primary.facts.iter().flat_map(|facts| facts.local_writes_of.difference(&upstream));
    let violation = |origin| {
        let text = format!("is the primary, and has a row that was written only on server {origin}");
        Violation::of(primary, "data/local-write-spread", text)
    };
    foreign.map(violation).collect()
}

/// Requires that a replica with an errant row is promoted only with an operator's waiver.
pub fn errant_rows_need_a_waiver(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let before = &ledger.before_step;
    // A co-primary's writes are meant for the primary.
    let is_errant = |new: &&ServerState| {
        before.has_errant_row(new.number)
            && before.primary().is_some_and(|old| old.source() != Some(new.number))
    };
    let promoted =
        now.primary().filter(is_errant).filter(|_| !ledger.has_waived_loss && !ledger.is_promoted_by_hand);
    let text = "had a row that was written only on a replica, and was promoted without a waiver";
    Vec::from_iter(promoted.map(|new| Violation::of(new, "data/errant-row-promoted", text)))
}

/// Requires that a replica keeps the filters and the delay of its sources, unless the operator has moved it.
pub fn inheritances_stay(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let inheritances = &ledger.inheritances;
    let mut violations = Vec::new();
    for (number, expected) in &inheritances.expected {
        let (replica, found) = (now.server(*number), inheritances.of(*number));
        let has_changes = expected.tables.contains(FILTERED_TABLE)
            && !inheritances.released_tables.contains(FILTERED_TABLE)
            && replica.facts.as_ref().is_some_and(|facts| facts.has_filtered_changes);
        if has_changes || !expected.tables.is_subset(&found.tables) {
            let text = "gets a table that its source withheld, although no operator has moved it";
            violations.push(Violation::of(replica, "data/filter-bypassed", text));
        }
        if expected.is_delayed && !found.is_delayed {
            let text = "has lost the delay of its source, although no operator has moved it";
            violations.push(Violation::of(replica, "data/delay-lost", text));
        }
    }
    violations
}

pub fn one_writable_server(now: &Snapshot, _: &Ledger) -> Vec<Violation> {
    let is_writable = |server: &&ServerState| server.facts.as_ref().is_some_and(|facts| facts.is_writable);
    let strays = now.replicas().filter(|_| now.has_quorum && now.primary().is_some()).filter(is_writable);
    let strays =
        strays.filter(|it| running_candidate(now).is_none_or(|candidate| candidate.number != it.number));
    strays.map(|it| Violation::of(it, "data/second-writer", "is writable, but is not the primary")).collect()
}
