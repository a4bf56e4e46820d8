//! What the reconciler may send without an operation: a few known statements, each only to a server in the
//! right role.

use super::{Event, Evidence, Grant, replaced_by_operator};
use crate::gather::general_log::is_changing;

/// A statement that was sent just before a change of primary may be logged just after it.
const IN_FLIGHT_MS: f64 = 1_000.0;
/// How long the stop of an IO thread can take if its source is silent.
const RESTART_MS: f64 = 3_000.0;

/// Returns the grants from the cluster's adoption on. Each change of primary moves those that depend on a role.
pub fn grants(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let Some(adopted) = events.iter().find(|event| event.kind == "discovered") else { return Vec::new() };
    let persist = Grant::any("the persisting of boot settings".into(), adopted.time_ms, f64::INFINITY);
    let mut grants = vec![Grant { only: Some(is_persisting_sides_off), ..persist }];
    let names_primary = |event: &&Event| {
        event.kind == "published"
            || (event.kind == "discovered" && event.text.contains(" is the primary"))
            || replaced_by_operator(event).is_some()
    };
    let changes = events.iter().filter(names_primary);
    let changes =
        changes.map(|event| (event.time_ms, event.server.as_deref().and_then(|at| evidence.number(at))));
    let primaries: Vec<(f64, Option<usize>)> =
        [(adopted.time_ms, Some(1))].into_iter().chain(changes).collect();
    for (at, (from_ms, primary)) in primaries.iter().enumerate() {
        let to_ms = primaries.get(at + 1).map_or(f64::INFINITY, |(next_ms, _)| next_ms + IN_FLIGHT_MS);
        for server in 1..=evidence.servers.len() {
            let (role, only): (&str, fn(&str) -> bool) = match Some(server) == *primary {
                true => ("primary", |sql| {
                    is_probe_write(sql)
                        || is_releasing_commits(sql)
                        || is_starting_scheduler(sql)
                        || is_fence_in_shutdown(sql)
                }),
                false => ("replica", is_disabling_source_side),
            };
            let grant =
                Grant::any(format!("the reconciling of server {server} as a {role}"), *from_ms, to_ms);
            grants.push(Grant { server: Some(server), only: Some(only), ..grant });
        }
    }
    grants.extend(reconnections(evidence));
    grants.extend(receiver_starts(evidence, events, &primaries));
    grants.extend(raised_limits(evidence, events));
    grants.extend(offline_modes(evidence, events));
    grants
}

/// Returns a grant for each time during which the log says that a server's `max_connections` is raised.
fn raised_limits(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let texts = ("its max_connections is raised", "is no longer raised");
    between_events(evidence, events, texts, ("a raised connection limit", is_setting_connection_limit))
}

/// Returns a grant for each time during which the log says that a former primary is kept offline.
fn offline_modes(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let texts = ("is kept in offline_mode", "is no longer kept in offline_mode");
    between_events(evidence, events, texts, ("a prepared XA transaction", is_setting_offline_mode))
}

/// Returns a grant from each event with the first text to the same server's next event with the second.
fn between_events(
    evidence: &Evidence,
    events: &[Event],
    (first, last): (&str, &str),
    (name, only): (&str, fn(&str) -> bool),
) -> Vec<Grant> {
    let grants = events.iter().filter(|event| event.text.contains(first)).filter_map(|start| {
        let is_end = |event: &&Event| {
            event.time_ms > start.time_ms && event.server == start.server && event.text.ends_with(last)
        };
        let to_ms = events.iter().find(is_end).map_or(f64::INFINITY, |end| end.time_ms);
        let grant = Grant::any(name.into(), start.time_ms, to_ms);
        let server = evidence.number(start.server.as_deref()?)?;
        Some(Grant { server: Some(server), only: Some(only), ..grant })
    });
    grants.collect()
}

/// Returns a grant for each start of a replica's threads while no recovery runs, whose stops it could undo.
fn receiver_starts(evidence: &Evidence, events: &[Event], primaries: &[(f64, Option<usize>)]) -> Vec<Grant> {
    let all = evidence.statements.as_deref().unwrap_or_default();
    let starts = all.iter().filter(|it| is_starting_receiver(&it.sql)).filter_map(|start| {
        let count =
            |kind: &str| events.iter().filter(|it| it.kind == kind && it.time_ms <= start.to_ms).count();
        let (_, primary) = primaries.iter().rfind(|(from_ms, _)| *from_ms <= start.to_ms)?;
        let is_allowed =
            *primary != Some(start.server) && count("recovery_started") == count("recovery_ended");
        let grant = Grant::any("the start of an IO thread".into(), start.from_ms, start.to_ms);
        is_allowed.then_some(Grant {
            server: Some(start.server),
            node: start.node,
            only: Some(is_starting_receiver),
            ..grant
        })
    });
    starts.collect()
}

/// Returns a grant for each stop of an IO thread that the same node starts again at once, with nothing else between.
fn reconnections(evidence: &Evidence) -> impl Iterator<Item = Grant> {
    let all = evidence.statements.as_deref().unwrap_or_default();
    let stops = all.iter().enumerate().filter(|(_, it)| it.sql.contains("STOP ") && is_reconnecting(&it.sql));
    stops.filter_map(|(at, stop)| {
        let following = all[at..].iter().filter(|it| (it.server, it.node) == (stop.server, stop.node));
        let start = following
            .take_while(|it| is_reconnecting(&it.sql) && it.from_ms < stop.to_ms + RESTART_MS)
            .find(|it| it.sql.contains("START "))?;
        let grant = Grant::any("the restart of an IO thread".into(), stop.from_ms, start.to_ms);
        Some(Grant { server: Some(stop.server), node: stop.node, only: Some(is_reconnecting), ..grant })
    })
}

/// Returns whether every part of `sql` that changes a server passes `test`, which is given the part in upper
/// case.
fn all_changes(sql: &str, test: impl Fn(&str) -> bool) -> bool {
    sql.split(';').filter(|part| is_changing(part)).all(|part| test(&part.trim().to_uppercase()))
}

/// Returns whether `sql` only writes the probe row on an idle primary, or creates its table.
pub fn is_probe_write(sql: &str) -> bool {
    all_changes(sql, |part| {
        part == "CREATE DATABASE IF NOT EXISTS QUORATE"
            || part.starts_with("CREATE TABLE IF NOT EXISTS QUORATE.WRITE_PROBE ")
            || (part.starts_with("INSERT INTO QUORATE.WRITE_PROBE ") && part.contains("@@GLOBAL.READ_ONLY"))
    })
}

/// Returns whether `sql` only persists read-only or semi-sync for the next start, and leaves the running
/// server as it is.
pub fn is_persisting(sql: &str) -> bool {
    all_changes(sql, |part| {
        part.strip_prefix("SET PERSIST_ONLY ").is_some_and(|setting| {
            ["READ_ONLY=ON", "SUPER_READ_ONLY=ON"].contains(&setting) || setting.starts_with("RPL_SEMI_SYNC_")
        })
    })
}

/// Returns whether `sql` only persists settings, and lets neither side of semi-sync start enabled.
fn is_persisting_sides_off(sql: &str) -> bool {
    is_persisting(sql) && all_changes(sql, |part| !part.contains("_ENABLED=") || part.ends_with("=OFF"))
}

/// Returns whether `sql` only drops a view that never exists, as a Pseudo-GTID marker or to release waiting commits.
pub fn is_empty_write(sql: &str) -> bool {
    all_changes(sql, |part| part.starts_with("DROP VIEW IF EXISTS QUORATE."))
}

fn is_releasing_commits(sql: &str) -> bool {
    all_changes(sql, |part| {
        part.starts_with("DROP VIEW IF EXISTS QUORATE.RELEASE_COMMITS") || part.starts_with("KILL QUERY ID ")
    })
}

/// Returns whether `sql` only restarts an IO thread. MySQL logs each statement of a batch separately.
fn is_reconnecting(sql: &str) -> bool {
    all_changes(sql, |part| {
        part.contains(" IO_THREAD")
            || part.starts_with("SET GLOBAL SLAVE_NET_TIMEOUT=")
            || part.starts_with("SET GLOBAL RPL_SEMI_SYNC_SLAVE_KILL_CONN_TIMEOUT=")
    })
}

/// Returns whether `sql` only starts the IO thread, or both threads as after a restart.
fn is_starting_receiver(sql: &str) -> bool {
    let starts_both = |part: &str| part.starts_with("START ") && !part.contains(" SQL_THREAD");
    sql.contains("START ")
        && !sql.contains("STOP ")
        && all_changes(sql, |part| starts_both(part) || is_reconnecting(part))
}

fn is_setting_offline_mode(sql: &str) -> bool {
    all_changes(sql, |part| {
        part.starts_with("SET GLOBAL OFFLINE_MODE=")
            || ["SET PERSIST OFFLINE_MODE=ON", "RESET PERSIST IF EXISTS OFFLINE_MODE"].contains(&part)
    })
}

fn is_setting_connection_limit(sql: &str) -> bool {
    all_changes(sql, |part| part.starts_with("SET GLOBAL MAX_CONNECTIONS="))
}

/// Returns whether `sql` is the fence that has an effect only in a session that a shutdown has killed.
fn is_fence_in_shutdown(sql: &str) -> bool {
    all_changes(sql, |part| {
        part.starts_with("SET GLOBAL SUPER_READ_ONLY=(~0 + IF(SLEEP(0.001)=1 AND ")
            && part.ends_with(",0,1) > 0), GLOBAL OFFLINE_MODE=ON")
    })
}

fn is_starting_scheduler(sql: &str) -> bool {
    all_changes(sql, |part| part == "SET GLOBAL EVENT_SCHEDULER=ON")
}

fn is_disabling_source_side(sql: &str) -> bool {
    const DISABLING: [&str; 2] =
        ["SET GLOBAL RPL_SEMI_SYNC_SOURCE_ENABLED=OFF", "SET GLOBAL RPL_SEMI_SYNC_MASTER_ENABLED=OFF"];
    all_changes(sql, |part| DISABLING.contains(&part))
}
