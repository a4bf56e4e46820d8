//! Checks that the writes are back when the hosts are. Nothing that Quorate reports excuses an outage here.

use super::{Violation, liveness::cannot_acknowledge};
use crate::shops::snapshot::{Ledger, ServerState, Snapshot};

pub const NO_WRITES: &str = "liveness/hosts-are-back";

/// Requires writes in a shop with the recommended setup, once no fault is left and the operator holds nothing.
pub fn writes_are_back(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let is_promised = ledger.is_recommended && ledger.semi_sync.is_some() && !ledger.has_holds;
    if !is_promised || !now.is_everything_back || now.has_recent_write || has_too_few_replicas(now, ledger) {
        return Vec::new();
    }
    let states: Vec<String> = ledger.remaining(now).map(describe).collect();
    vec![Violation::new(
        NO_WRITES,
        format!("every host is back, but no client can commit: {}", states.join("; ")),
    )]
}

/// Returns whether the last primary had semi-sync, and too many of its replicas need a repair by an operator.
fn has_too_few_replicas(now: &Snapshot, ledger: &Ledger) -> bool {
    let (Some(wanted), Some(last)) = (ledger.semi_sync, ledger.protection.last()) else { return false };
    let needs_rebuild = |server: &ServerState| {
        let is_errant = server.facts.as_ref().is_some_and(|facts| facts.has_errant_gtids == Some(true));
        is_errant
            && server.channel().is_none()
            && ledger.primaries.contains(&server.number)
            && !ledger.must_be_rewound(server)
    };
    let is_broken = |server: &ServerState| {
        server.number != last.server && (cannot_acknowledge(server) || needs_rebuild(server))
    };
    let is_usable = |replica: &&ServerState| {
        ledger.may_acknowledge_for(replica.number, last.server)
            && !is_broken(replica)
            && !ledger.inheritances.expected.contains_key(&replica.number)
            && !replica.source().is_some_and(|source| is_broken(now.server(source)))
    };
    last.is_on && ledger.remaining(now).filter(is_usable).count() < wanted.acks
}

fn describe(server: &ServerState) -> String {
    let Some(facts) = &server.facts else { return format!("{server} cannot be read") };
    let mode = if facts.is_writable { "writable" } else { "read-only" };
    match server.channel().filter(|channel| !channel.runs()) {
        Some(channel) if channel.error.is_empty() => format!("{server} is {mode} and does not replicate"),
        Some(channel) => format!("{server} is {mode} and does not replicate ({})", channel.error),
        None => format!("{server} is {mode}"),
    }
}
