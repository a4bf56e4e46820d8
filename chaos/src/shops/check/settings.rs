//! Checks that each server and channel keeps the options that the shop gave it.

use super::Violation;
use crate::{
    check::evidence::Event,
    shops::snapshot::{Ledger, Options, ServerState, Snapshot},
};

/// Prefixes of the variables that follow from a server's role or its progress.
const CHANGING_VARIABLES: [&str; 12] = [
    "read_only",
    "super_read_only",
    "rpl_semi_sync_",
    "gtid_executed",
    "gtid_purged",
    "gtid_owned",
    "gtid_binlog_",
    "gtid_current_pos",
    "gtid_slave_pos",
    "innodb_buffer_pool_",
    "server_uid",
    "server_uuid",
];
/// The option that belongs to a host, so that a server cannot take it from its siblings.
const HOST_OPTION: &str = "Bind";
/// The option that Quorate's policy sets, with the servers' default that it replaces and the policy's.
const POLICY_CHANGE: (&str, &str, &str) = ("Connect_Retry", "60", "1");
/// The ways to say that a channel uses GTIDs.
const BY_GTID: [(&str, &str); 2] = [("Auto_Position", "1"), ("Using_Gtid", "Slave_Pos")];
/// How long a write that was sent before `read-only on` returned may still arrive.
const IN_FLIGHT_MS: f64 = 100.0;

fn changes<'a>(given: &'a Options, found: &'a Options) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
    let change = |(name, value): (&'a String, &'a String)| {
        found.get(name).filter(|now| *now != value).map(|now| (name.as_str(), value.as_str(), now.as_str()))
    };
    given.iter().filter_map(change)
}

fn describe<'a>(changes: impl Iterator<Item = (&'a str, &'a str, &'a str)>) -> Option<String> {
    let all: Vec<String> =
        changes.map(|(name, given, now)| format!("{name}='{now}' instead of '{given}'")).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

pub fn variables(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let changed = |server: &ServerState| {
        let found = &server.facts.as_ref().filter(|_| now.is_in_service(server))?.variables;
        let changes = changes(&ledger.given.get(&server.number)?.variables, found);
        let text =
            describe(changes.filter(|(name, ..)| !CHANGING_VARIABLES.iter().any(|it| name.starts_with(it))))?;
        Some(Violation::of(server, "settings/variable", format!("has {text}")))
    };
    now.servers.iter().filter_map(changed).collect()
}

/// Compares each running channel with the one that the server had. A server that had none must have the options on
/// which its siblings agreed.
pub fn channels(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let mut given = ledger.given.values().filter_map(|given| given.channel.as_ref());
    let mut shared = given.next().cloned().unwrap_or_default();
    given.for_each(|other| shared.retain(|name, value| other.get(name) == Some(value)));
    shared
        .retain(|name, _| name != HOST_OPTION && !name.ends_with("Delay") && !name.starts_with("Replicate_"));
    let changed = |server: &ServerState| {
        let found = &server.channel().filter(|channel| channel.runs())?.options;
        let given = ledger.given.get(&server.number)?.channel.as_ref().unwrap_or(&shared);
        let may_lack_position = ledger.trims_binlogs || ledger.has_restricted_applier;
        let is_reported =
            now.events_about(server, "alert").any(|it| it.text.contains("now replicates by GTID"));
        // Only MySQL's channels have this option.
        let has_mysql_sources = found.contains_key("Auto_Position")
            && server.facts.as_ref().is_some_and(|facts| facts.channels.len() > 1);
        let is_failover = |it: &Event| it.kind == "recovery_started" && !it.text.starts_with("switchover");
        let may_use_gtids = has_mysql_sources && now.events.iter().any(is_failover)
            || ledger.has_forgotten_position && now.events.iter().any(|it| it.kind == "decided")
            || may_lack_position && is_reported
            || ledger.switched_to_gtids.contains(&server.number);
        let is_expected = |change @ (name, _, now)| {
            change == POLICY_CHANGE || may_use_gtids && BY_GTID.contains(&(name, now))
        };
        let text = describe(changes(given, found).filter(|change| !is_expected(*change)))?;
        Some(Violation::of(server, "settings/channel", format!("replicates with {text}")))
    };
    now.servers.iter().filter_map(changed).collect()
}

/// Requires that the primary, and no other server, replicates from the outside source.
pub fn outside_channel(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let misplaced = |server: &ServerState| {
        let mut channels = server.facts.as_ref().filter(|_| ledger.is_fed && now.has_quorum)?.channels.iter();
        let runs = channels.any(|channel| channel.source.is_none() && channel.runs());
        let mut problems = now.status.iter().flat_map(|status| &status.problems);
        let is_waiting =
            now.servers.iter().any(|it| it.is_down) && problems.any(|it| it.code == "OutsideChannelDown");
        let text = match now.is_primary(server) {
            true if !runs && now.writes_flow && !is_waiting => "is the primary, and is not fed from outside",
            false if runs && now.primary().is_some() => "is fed from outside, and is not the primary",
            _ => return None,
        };
        Some(Violation::of(server, "settings/outside-channel", text))
    };
    now.servers.iter().filter_map(misplaced).collect()
}

/// Requires that a replica still receives from its source in another cluster.
pub fn second_sources(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let broken = |server: &ServerState| {
        let facts = server.facts.as_ref().filter(|_| !ledger.multi_source_ackers.contains(&server.number))?;
        let mut channels = facts.channels.iter().filter(|_| facts.channels.len() > 1);
        let failed = channels.find(|channel| channel.source.is_none() && channel.receiver_failed)?;
        let text = format!("no longer receives from its second source: {}", failed.error);
        Some(Violation::of(server, "settings/second-source", text))
    };
    now.servers.iter().filter_map(broken).collect()
}

/// Requires what belongs to the role of the primary: the operator's `read-only on`, the scheduled events, and no
/// source that the operator did not give it.
pub fn roles(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let Some((primary, facts)) = now.primary().and_then(|it| Some((it, it.facts.as_ref()?))) else {
        return Vec::new();
    };
    let mut violations = Vec::new();
    if ledger.read_only_since_ms.is_some_and(|since| now.last_write_ms > since + IN_FLIGHT_MS) {
        let text = "a client's write succeeded although the operator had made the primary read-only";
        violations.push(Violation::new("settings/read-only", text));
    }
    if !now.writes_flow || !now.has_quorum {
        return violations;
    }
    if let Some(source) = primary.source().filter(|_| !ledger.is_paired) {
        let text = format!("is the primary, and still has a channel from server {source}");
        violations.push(Violation::of(primary, "settings/primary-has-source", text));
    }
    let mut problems = now.status.iter().flat_map(|status| &status.problems);
    if facts.running_events != ledger.given_events && !problems.any(|it| it.code == "ScheduledEventsUnknown")
    {
        let text =
            format!("is the primary, and runs {} of {} events", facts.running_events, ledger.given_events);
        violations.push(Violation::of(primary, "settings/events", text));
    }
    violations
}
