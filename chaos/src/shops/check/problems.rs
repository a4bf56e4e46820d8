//! Checks that Quorate notices what is wrong, and invents nothing.

use super::Violation;
use crate::shops::snapshot::{Ledger, ServerState, Snapshot};

/// The longest pause, as of a virtual machine's snapshot, that should cost no data.
const SHORT_PAUSE_MS: f64 = 3_500.0;

/// Requires a problem that names each server which is down, out of service or stale.
pub fn nothing_unnoticed(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let Some(status) = now.status.as_ref().filter(|_| now.has_quorum) else { return Vec::new() };
    let is_primary_up = now.primary().is_some_and(|primary| primary.facts.is_some());
    let unnoticed = |server: &ServerState| {
        let state = match server.channel() {
            _ if server.is_down => "down",
            _ if server.facts.is_none() => return None,
            _ if !now.is_in_service(server) => "out-of-service",
            Some(channel) if channel.applier_failed => "broken",
            _ if is_primary_up && status.recovery.is_none() && !now.follows_primary(server) => "stale",
            _ => return None,
        };
        let is_named = status.problems.iter().any(|problem| {
            problem.server.as_ref() == Some(&server.address) || problem.text.contains(&server.address)
        });
        let text = format!("is {}, and no problem names it", state.replace('-', " "));
        (!is_named && !now.is_in_downtime(server))
            .then(|| Violation::of(server, format!("unnoticed/{state}"), text))
    };
    ledger.remaining(now).filter_map(unnoticed).collect()
}

/// Forbids a critical problem while every server is up and replicates, and writes flow.
pub fn nothing_invented(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let is_healthy = |server: &ServerState| {
        let is_errant = server.facts.as_ref().is_none_or(|facts| facts.has_errant_gtids == Some(true));
        !is_errant && now.follows_primary(server)
    };
    if !(now.writes_flow
        && now.has_quorum
        && ledger.lagging.is_empty()
        && ledger.remaining(now).all(is_healthy))
    {
        return Vec::new();
    }
    let has_candidate = now.replicas().any(|replica| now.may_be_promoted(replica, ledger));
    let critical =
        now.status.iter().flat_map(|status| &status.problems).filter(|it| it.severity == "critical");
    let invented = critical.filter(|problem| problem.code != "NobodyToPromote" || has_candidate);
    let text = |text: &str| format!("every server replicates and writes flow, but Quorate reports: {text}");
    invented
        .map(|problem| Violation::new(format!("invented/{}", problem.code), text(&problem.text)))
        .collect()
}

/// Forbids that a replica's heartbeats are reported as errant transactions.
pub fn no_errant_heartbeats(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    // A former primary may hold writes that its successor lacks.
    if ledger.heartbeat_writer.is_some_and(|writer| ledger.primaries.contains(&writer)) {
        return Vec::new();
    }
    let reported = |server: &ServerState| {
        server.facts.as_ref().filter(|facts| facts.has_only_heartbeats)?;
        let mut problems = now.status.as_ref()?.problems.iter();
        let problem =
            problems.find(|it| it.code == "ErrantReplica" && it.server.as_ref() == Some(&server.address))?;
        Some(Violation::of(
            server,
            "invented/errant",
            format!("has only heartbeats, but Quorate reports: {}", problem.text),
        ))
    };
    now.replicas().filter_map(reported).collect()
}

/// Forbids that a short pause of the primary costs acknowledged writes, or the server itself, unless semi-sync
/// protects the cluster and a second replica can keep it so.
pub fn no_needless_failover(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let before = &ledger.before_step;
    let needless = |old: &ServerState| {
        let has_spare_replica = before.replicas().filter(|replica| !replica.is_down).count() > 1;
        let waits = old.facts.as_ref().is_some_and(|facts| facts.acks_needed > 0);
        if waits && has_spare_replica && before.status.as_ref()?.durability.mode == "semi_sync" {
            return None;
        }
        let pause = ledger
            .last_outage(old.number)
            .filter(|it| it.is_pause && it.to_ms - it.from_ms <= SHORT_PAUSE_MS)?;
        let mut starts = now.events_about(old, "recovery_started");
        let failover = starts
            .find(|it| it.time_ms >= pause.from_ms.max(ledger.step_began_ms) && it.time_ms <= pause.to_ms)?;
        let cost = match ledger.losses.get(&failover.recovery?) {
            Some(lost) => format!("{lost} acknowledged writes are lost"),
            None if !now.is_in_service(now.server(old.number)) => "it is out of service".to_owned(),
            None => return None,
        };
        Some(Violation::of(old, "invented/failover", format!("paused for 3 s and was replaced; {cost}")))
    };
    before.primary().and_then(needless).into_iter().collect()
}
