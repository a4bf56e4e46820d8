//! Checks that semi-sync protects the writes of a shop with the recommended setup. A client's session, not Quorate, says
//! when it was on.

use super::{Violation, liveness::RESTART_DOUBT_MS};
use crate::shops::snapshot::{Ledger, ServerState, Snapshot};

/// Forbids the loss of a write that a server confirmed with semi-sync on.
pub fn nothing_confirmed_is_lost(_: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let lost = ledger.protected_losses;
    let text = format!("the primary lacks {lost} writes that were confirmed under semi-sync");
    (ledger.is_guaranteed() && lost > 0)
        .then(|| Violation::new("durability/lost", text))
        .into_iter()
        .collect()
}

/// Forbids that the primary becomes writable without semi-sync beside enough replicas that were healthy all along.
pub fn stays_protected(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let is_promised = ledger.is_recommended && !ledger.has_holds && !ledger.is_promoted_by_hand;
    let Some(wanted) = ledger.semi_sync.filter(|_| is_promised) else { return Vec::new() };
    let replicates = |replica: &ServerState, source: usize| {
        replica.is_full_copy() && replica.channel().is_some_and(|it| it.runs() && it.source == Some(source))
    };
    let was_undisturbed = |number: usize| {
        !ledger.disturbed_in_step.contains(&number)
            && !ledger.would_send_own_writes(number)
            && ledger.last_outage(number).is_none_or(|it| it.to_ms + RESTART_DOUBT_MS < ledger.step_began_ms)
    };
    let changes = ledger.protection.iter().zip(ledger.protection.iter().skip(1));
    let lapses = changes.filter(|(old, new)| old.is_on && !new.is_on && new.from_ms >= ledger.step_began_ms);
    let violations = lapses.filter_map(|(old, new)| {
        let could_acknowledge = |earlier: &&ServerState| {
            replicates(earlier, old.server)
                && replicates(now.server(earlier.number), new.server)
                && was_undisturbed(earlier.number)
                && ledger.may_acknowledge_for(earlier.number, new.server)
        };
        let replicas = ledger.before_step.servers.iter().filter(could_acknowledge);
        let replicas: Vec<String> = replicas.map(ToString::to_string).collect();
        let text =
            format!("took writes without semi-sync, although {} could acknowledge", replicas.join(" and "));
        (replicas.len() >= wanted.acks)
            .then(|| Violation::of(now.server(new.server), "durability/unprotected", text))
    });
    violations.collect()
}
