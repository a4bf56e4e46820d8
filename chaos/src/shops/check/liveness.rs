//! Checks that the cluster comes back without an operator wherever that is safe.

use super::{Violation, proof};
use crate::shops::snapshot::{Channel, Ledger, ServerState, Snapshot};

/// How long after its restart an acker cannot vouch for what it acknowledged before. The manual says 5 s and a
/// probe.
pub(super) const RESTART_DOUBT_MS: f64 = 8_000.0;

/// Requires writes if a reachable server may be the primary and has every acknowledged write, and Quorate can
/// prove that or need not.
pub fn writes_resume(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let is_wanted = now.has_quorum && !now.is_suspended() && ledger.read_only_since_ms.is_none();
    if now.writes_flow || !is_wanted || has_unreachable_writer(now) {
        return Vec::new();
    }
    let Some(primary) = now.primary() else {
        let is_whole = now.status.is_some() && ledger.remaining(now).all(|server| server.facts.is_some());
        let text = "every server responds, but Quorate names no primary";
        return is_whole.then(|| Violation::new("liveness/no-primary", text)).into_iter().collect();
    };
    let must_wait = || proof::may_be_missing(now, ledger, primary) || has_unread_ackers(now, ledger, primary);
    let has_no_successor = || must_wait() || complete_candidate(now, ledger).is_none();
    // A primary that may have lost commits from its tables must be replaced like one that is down.
    let is_held = ledger.is_held_for_lost_redo(primary);
    let violation = match primary.facts.as_ref().filter(|_| !is_held) {
        Some(facts) if !facts.has_every_write || lacks_ackers(now, ledger, primary) => None,
        Some(facts) if facts.is_writable => {
            Some(Violation::of(primary, "liveness/commits-hang", "is writable, but acknowledges no write"))
        }
        Some(_) if has_diverged_from_candidate(now, ledger) => None,
        Some(_) if has_trimmed(now, ledger, primary) && has_no_successor() => None,
        Some(_) => {
            Some(Violation::of(primary, "liveness/stays-read-only", "has every write, but stays read-only"))
        }
        None if (primary.is_down || is_held) && now.is_in_cooldown() => None,
        None if must_wait() || waits_for_locked_replica(now, ledger) => None,
        None if has_no_donor(now, ledger, primary) || has_lost_its_ackers(now) => None,
        None => complete_candidate(now, ledger).map(|replica| {
            let text = format!("has every write, but does not replace {primary}");
            Violation::of(replica, "liveness/not-promoted", text)
        }),
    };
    violation.into_iter().collect()
}

/// Returns a replica that may be promoted and has every acknowledged write.
pub(super) fn complete_candidate<'a>(now: &'a Snapshot, ledger: &Ledger) -> Option<&'a ServerState> {
    let has_every_write = |server: &ServerState| server.facts.as_ref().is_some_and(|it| it.has_every_write);
    now.replicas().find(|it| now.may_be_promoted(it, ledger) && has_every_write(it))
}

/// Returns whether an acker that can neither be promoted nor be a donor has received more than every candidate.
fn has_no_donor(now: &Snapshot, ledger: &Ledger, primary: &ServerState) -> bool {
    let direct = || now.replicas().filter(|it| it.source() == Some(primary.number));
    let received = |it: &ServerState| Some(it.channel()?.received.clone());
    let furthest = direct().filter(|it| now.may_be_promoted(it, ledger)).filter_map(received).max();
    direct().any(|it| {
        it.facts.as_ref().is_some_and(|facts| facts.acknowledges)
            && (ledger.would_send_own_writes(it.number) || ledger.lost_redo.contains(&it.number))
            && received(it) > furthest
    })
}

/// Returns whether the primary may have lost confirmed writes in a restart, as the shop has configured it to.
fn has_trimmed(now: &Snapshot, ledger: &Ledger, primary: &ServerState) -> bool {
    let mut problems = now.status.iter().flat_map(|status| &status.problems);
    let has_restarted = ledger.outages.iter().any(|it| it.server == primary.number && !it.is_pause);
    ledger.trims_confirmed_writes && has_restarted && problems.any(|it| it.code == "HistoryRewritten")
}

/// Returns whether a locked replica has received more of a failed primary than every candidate that is free and
/// no last resort.
pub(super) fn waits_for_locked_replica(now: &Snapshot, ledger: &Ledger) -> bool {
    let is_last_resort =
        |it: &ServerState| ledger.changed_locally.contains(&it.number) || now.is_in_downtime(it);
    let furthest = |is_locked: bool| {
        let replicas = now.replicas().filter(|it| ledger.locked.contains(&it.number) == is_locked);
        let candidates =
            replicas.filter(|it| now.may_be_promoted(it, ledger) && (is_locked || !is_last_resort(it)));
        candidates.filter_map(|it| Some(it.channel()?.received.clone())).max()
    };
    let has_free_candidate =
        now.replicas().any(|it| now.may_be_promoted(it, ledger) && !ledger.locked.contains(&it.number));
    has_free_candidate && furthest(true) > furthest(false)
}

/// Returns the candidate of a recovery that has passed its point of no return without publishing.
fn unpublished_candidate(now: &Snapshot) -> Option<&ServerState> {
    let last = now.events.iter().rfind(|event| event.kind == "intent" || event.kind == "published");
    last.filter(|event| event.kind == "intent").and_then(|event| now.at(event.server.as_ref()?))
}

/// Returns the candidate of a recovery that is still running after its point of no return.
pub(super) fn running_candidate(now: &Snapshot) -> Option<&ServerState> {
    let last = now.events.iter().rfind(|event| event.kind == "intent" || event.kind == "recovery_ended");
    last.filter(|event| event.kind == "intent").and(unpublished_candidate(now))
}

/// Returns whether a candidate's commits wait for more replicas than are up, after its point of no return.
fn has_lost_its_ackers(now: &Snapshot) -> bool {
    unpublished_candidate(now).is_some_and(|candidate| {
        let others = now.replicas().filter(|it| it.number != candidate.number && !it.is_down);
        others.count() < candidate.facts.as_ref().map_or(0, |facts| facts.acks_needed)
    })
}

fn has_unreachable_writer(now: &Snapshot) -> bool {
    unpublished_candidate(now).is_some_and(|candidate| candidate.is_down)
}

/// Returns whether the primary and a failed candidate each have a write that the other lacks, and neither may be lost.
fn has_diverged_from_candidate(now: &Snapshot, ledger: &Ledger) -> bool {
    let facts = unpublished_candidate(now).and_then(|candidate| candidate.facts.as_ref());
    ledger.forbids_known_loss
        && (ledger.uses_positions || ledger.protection.last().is_none_or(|it| !it.is_on))
        && now.status.as_ref().is_some_and(|status| status.durability.acks == 0)
        && facts.is_some_and(|facts| facts.has_errant_gtids == Some(true) && !facts.has_every_write)
}

/// Returns whether too few replicas are left for the commits of a semi-sync primary.
fn lacks_ackers(now: &Snapshot, ledger: &Ledger, primary: &ServerState) -> bool {
    let Some(status) = &now.status else { return false };
    let may_acknowledge = |replica: &&ServerState| {
        replica.source() == Some(primary.number)
            && now.is_in_service(replica)
            && !now.is_in_downtime(replica)
            && !ledger.stopped.contains(&replica.number)
            && !ledger.lagging.contains(&replica.number)
            && !cannot_acknowledge(replica)
            && !ledger.is_too_close(replica.number, primary.number)
    };
    // A primary that has restarted has lost its setting.
    let to_restore = ledger.semi_sync.map_or(0, |wanted| wanted.acks).min(status.durability.acks);
    let needed = primary.facts.as_ref().map_or(0, |facts| facts.acks_needed).max(to_restore);
    now.replicas().filter(may_acknowledge).count() < needed
}

/// Returns whether enabling semi-sync would harm a replica: it has several sources, or MariaDB would delete the relay log
/// of its failed applier.
pub(super) fn cannot_acknowledge(replica: &ServerState) -> bool {
    replica.facts.as_ref().is_some_and(|it| !it.acknowledges && it.channels.len() > 1)
        || replica.channel().is_some_and(|it| it.applier_failed && it.options.contains_key("Using_Gtid"))
}

/// Returns whether so many ackers failed before a failover could read them that they alone may have acknowledged a
/// write. Only the harness knows then that another replica has everything.
fn has_unread_ackers(now: &Snapshot, ledger: &Ledger, primary: &ServerState) -> bool {
    let (Some(status), Some(failure)) = (&now.status, ledger.last_outage(primary.number)) else {
        return false;
    };
    let decision =
        now.events.iter().find(|event| event.kind == "decided" && event.time_ms >= failure.from_ms);
    let read_ms = decision.map_or(f64::INFINITY, |event| event.time_ms);
    let is_unread = |acker: &&ServerState| {
        let mut outages = ledger.outages.iter().filter(|outage| outage.server == acker.number);
        outages.any(|it| {
            it.from_ms < read_ms
                && it.to_ms + RESTART_DOUBT_MS > failure.from_ms
                && (acker.is_down || !it.is_pause)
        })
    };
    // `status` names no ackers of a cluster that fails over by position, so the servers' own settings count too.
    let before = &ledger.before_step;
    let has_just_rejoined = |server: &ServerState| {
        now.events_about(server, "rejoined").any(|it| it.time_ms + RESTART_DOUBT_MS > failure.from_ms)
    };
    let is_acker = |server: &&ServerState| {
        let earlier = before.servers.iter().find(|it| it.number == server.number);
        ledger.semi_sync.is_some() && status.durability.ackers.contains(&server.address)
            || status.durability.acks == 0
                && (ledger.acked_sources.get(&server.number) == Some(&primary.number)
                    || earlier.is_some_and(|it| it.source() == Some(primary.number) && has_just_rejoined(it)))
    };
    let acks = match status.durability.acks {
        0 => before.primary().and_then(|it| it.facts.as_ref()).map_or(0, |facts| facts.acks_needed),
        recorded => recorded,
    };
    acks > 0 && ledger.remaining(now).filter(is_acker).filter(is_unread).count() >= acks
}

/// Requires that an application's pool writes again when other clients do.
pub fn pools_follow(now: &Snapshot, _: &Ledger) -> Vec<Violation> {
    let is_stuck = now.writes_flow && now.pool_writes == Some(false);
    let text = "the primary takes writes, but a connection pool still fails on another server";
    is_stuck.then(|| Violation::new("liveness/pool-stuck", text)).into_iter().collect()
}

/// Requires that a running server replicates, unless the story or its own data gives a reason.
pub fn replicas_follow(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    if !now.writes_flow || !now.has_quorum || now.is_suspended() {
        return Vec::new();
    }
    let is_stranded = |replica: &&ServerState| {
        let Some(facts) = &replica.facts else { return false };
        let number = replica.number;
        // Without GTIDs, only a primary can have written what the others lack. It must then be quarantined.
        let is_quarantined = now.member(replica).is_some_and(|member| member.state == "quarantined");
        // The heartbeats of its source are no reason to strand a replica.
        let has_foreign_heartbeats = facts.has_only_heartbeats
            && ledger.heartbeat_writer.is_some_and(|it| it != number && !ledger.primaries.contains(&it));
        let may_be_ahead = !has_foreign_heartbeats
            && !ledger.must_be_rewound(replica)
            && facts.has_errant_gtids.unwrap_or(ledger.primaries.contains(&number) && is_quarantined);
        let has_received_more = facts.has_received_more && !has_foreign_heartbeats;
        let has_restarted = ledger.outages.iter().any(|it| it.server == number && !it.is_pause);
        let is_unproven = ledger.lost_redo.contains(&number)
            || has_restarted && ledger.discard_relay_logs.contains(&number);
        let is_heir = ledger.inheritances.expected.contains_key(&number);
        let source = replica.source().map(|source| now.server(source));
        let waits_for_source = source.is_some_and(|source| {
            let is_broken = source.facts.is_some() && !now.follows_primary(source);
            is_broken || now.is_in_downtime(source) || source.is_down && (now.is_in_cooldown() || is_heir)
        });
        let is_excused = may_be_ahead
            || (!facts.logs_updates && facts.has_received_more)
            || has_failed_after_crash(replica, ledger)
            || (ledger.had_to_promote_row_format
                && facts.logs_only_statements
                && (replica.channel().is_some_and(|it| it.applier_failed)
                    || source.is_some_and(|it| it.is_down)))
            || (!now.is_in_service(replica)
                && (is_unproven || has_received_more || now.requests.adopted.contains(&number)))
            || waits_for_source
            || now.is_in_downtime(replica)
            || [&ledger.stopped, &ledger.lagging, &ledger.unmatchable].iter().any(|it| it.contains(&number))
            || (ledger.locked.contains(&number)
                && source.is_some_and(|it| ledger.primaries.contains(&it.number)))
            || (!ledger.changed_locally.is_empty() && replica.channel().is_some_and(|it| it.applier_failed))
            || ledger.changed_locally.contains(&number);
        !now.follows_primary(replica) && !is_excused
    };
    let violation = |replica: &ServerState| {
        let (kind, state) = match replica.channel() {
            _ if !now.is_in_service(replica) => ("out-of-service", "it is out of service".to_owned()),
            None => ("no-source", "it has no source".to_owned()),
            Some(channel) if channel.applier_failed => ("applier-failed", channel.error.clone()),
            Some(channel) => {
                let source = channel.source.unwrap_or_default();
                ("left-behind", format!("its source is server {source}. {}", channel.error))
            }
        };
        let extra = if ledger.must_be_rewound(replica) { "only rows" } else { "nothing" };
        let text = format!("has {extra} that the primary lacks, but does not replicate: {}", state.trim());
        Violation::of(replica, format!("liveness/replica-{kind}"), text)
    };
    now.replicas().filter(is_stranded).map(violation).collect()
}

/// Returns whether an applier has failed after a restart, which costs it its temporary tables, and on MariaDB can cost
/// it its position.
fn has_failed_after_crash(replica: &ServerState, ledger: &Ledger) -> bool {
    let has_crashed = ledger.outages.iter().any(|it| it.server == replica.number && !it.is_pause);
    let has_lost_state = |channel: &Channel| {
        channel.options.get("Using_Gtid").is_some_and(|mode| mode == "No")
            || ledger.has_temporary_tables && channel.error.contains("'app.scratch' doesn't exist")
    };
    has_crashed && replica.channel().is_some_and(|channel| channel.applier_failed && has_lost_state(channel))
}
