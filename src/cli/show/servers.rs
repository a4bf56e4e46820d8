//! Formats a cluster's servers as a table with column headings.

use super::{or_dash, style::Style, tree};
use quorate_proto::v1 as pb;

/// Formats one row per server. As in the tree, a replica is indented below its source.
pub fn table(members: &[pb::Member], paint: Style) -> String {
    let rows: Vec<Vec<String>> = members.iter().map(|member| row(member, paint)).collect();
    let has_notes = rows.iter().any(|row| row.last().is_some_and(|notes| !notes.is_empty()));
    let notes = if has_notes { "NOTES" } else { "" };
    super::table(&["SERVER", "ROLE", "DC", "LAG", "THREADS", "SEMI-SYNC", "GTID", "VERSION", notes], &rows)
}

fn row(member: &pb::Member, paint: Style) -> Vec<String> {
    // Values from an old probe may no longer be true.
    let live = member.live.as_ref().filter(|live| live.fresh);
    let probed = match live {
        Some(live) => {
            [lag(member, live, paint), threads(live, paint), semi_sync(live).to_owned(), gtid(live, paint)]
        }
        None => ["?"; 4].map(str::to_owned),
    };
    let role = match member.role() {
        pb::Role::Primary => paint.bold("primary"),
        pb::Role::Replica | pb::Role::Intermediate => "replica".to_owned(),
        pb::Role::Detached => paint.warn("detached"),
        pb::Role::Unspecified => "?".to_owned(),
    };
    let indent = "  ".repeat(member.depth.min(tree::DEPTH_MAX) as usize);
    // Distributions append long suffixes, as in 10.11.6-MariaDB-0+deb12u1-log.
    let version = member.version.split('-').next().unwrap_or_default();
    let mut cells = vec![format!("{indent}{}", member.address), role, or_dash(&member.datacenter).to_owned()];
    cells.extend(probed);
    cells.extend([or_dash(version).to_owned(), notes(member, live, paint).join(", ")]);
    cells
}

fn lag(member: &pb::Member, live: &pb::Live, paint: Style) -> String {
    match live.lag_s {
        _ if live.receiver.is_empty() => "-".to_owned(),
        Some(seconds) if member.status == "lag" => paint.warn(&format!("{seconds}s")),
        Some(seconds) => format!("{seconds}s"),
        None => "?".to_owned(),
    }
}

fn threads(live: &pb::Live, paint: Style) -> String {
    match (live.receiver.as_str(), live.applier_running) {
        ("", _) => "-".to_owned(),
        ("running", Some(true)) => paint.good("running"),
        ("stopped", Some(false)) => paint.bad("stopped"),
        ("running", Some(false)) => paint.bad("SQL stopped"),
        ("running", None) => "SQL ?".to_owned(),
        (io, Some(false)) => paint.bad(&format!("IO {io}, SQL stopped")),
        (io, _) => paint.bad(&format!("IO {io}")),
    }
}

fn semi_sync(live: &pb::Live) -> &'static str {
    match (live.semi_sync_source == Some(true), live.semi_sync_replica == Some(true)) {
        (true, true) => "both",
        (true, false) => "source",
        (false, true) => "replica",
        (false, false) => "off",
    }
}

fn gtid(live: &pb::Live, paint: Style) -> String {
    match (live.gtid_on, live.gtid_ahead.is_empty()) {
        (false, _) => "off".to_owned(),
        (true, true) => "on".to_owned(),
        (true, false) => paint.bad("errant"),
    }
}

/// Returns what is unusual about a server and has no column of its own.
fn notes(member: &pb::Member, live: Option<&pb::Live>, paint: Style) -> Vec<String> {
    let is_primary = member.role() == pb::Role::Primary;
    let mut notes = match live {
        None if member.status == "unchecked" => vec![paint.warn("has never responded")],
        None => vec![paint.bad("not responding")],
        Some(live) if is_primary && !live.writable => vec![paint.bad("read-only")],
        Some(live) if !is_primary && live.writable => vec![paint.warn("writable")],
        Some(_) => Vec::new(),
    };
    if let Some(live) = live.filter(|live| live.delay_s > 0) {
        notes.push(format!("delayed {}s", live.delay_s));
    }
    notes.extend(tree::extras(member, paint));
    notes
}
