//! Grants for moving the channel through which a primary is fed from outside its cluster.

use super::{Event, Evidence, Grant, Statement};
use crate::gather::general_log::is_changing;

/// The channel's name in the shops, as it appears in statements.
const CHANNEL: &str = "'outside'";
const REPLICA_SIDE_OFF: [&str; 2] =
    ["SET GLOBAL rpl_semi_sync_replica_enabled=OFF", "SET GLOBAL rpl_semi_sync_slave_enabled=OFF"];
const SOURCE_SIDE_ON: [&str; 2] =
    ["SET GLOBAL rpl_semi_sync_source_enabled=ON", "SET GLOBAL rpl_semi_sync_master_enabled=ON"];
const POSITION_OF_BINLOG: &str = "SET GLOBAL gtid_slave_pos=@@GLOBAL.gtid_binlog_pos";

/// In a cluster that has the channel, it may be removed from any server, and started on the published primary.
pub fn grants(evidence: &Evidence, events: &[Event], statements: &[Statement]) -> Vec<Grant> {
    let has_channel = statements.iter().any(|statement| statement.sql.contains(CHANNEL));
    let Some(adopted) = events.iter().find(|e| e.kind == "discovered").filter(|_| has_channel) else {
        return Vec::new();
    };
    let mut grants = vec![Grant {
        only: Some(|sql| consists_of(sql, &["STOP ", "RESET "])),
        ..Grant::any("the removal of the outside channel".into(), adopted.time_ms, f64::INFINITY)
    }];
    let number = |event: &Event| event.server.as_deref().map_or(Some(1), |address| evidence.number(address));
    let starts = events.iter().filter(|e| e.kind == "recovery_started");
    grants.extend(starts.filter_map(|started| fence_grant(events, number(started)?, started)));
    let later = events.iter().filter(|e| e.kind == "published");
    let mut terms = std::iter::once(adopted).chain(later).peekable();
    while let Some(began) = terms.next() {
        let to_ms = terms.peek().map_or(f64::INFINITY, |next| next.time_ms);
        grants.extend(number(began).map(|server| Grant {
            server: Some(server),
            only: Some(|sql| {
                let mut rest = sql.split(';').filter(|part| !REPLICA_SIDE_OFF.contains(&part.trim()));
                rest.all(|part| consists_of(part, &["CHANGE ", "START "]))
            }),
            ..Grant::any("the start of the outside channel".into(), began.time_ms, to_ms)
        }));
    }
    grants
}

/// Returns the grant for the end of any node's fence, which has switched semi-sync off to stop the channel, and
/// leaves MariaDB at the position of its own binlog.
fn fence_grant(events: &[Event], old_primary: usize, started: &Event) -> Option<Grant> {
    let is_end = |e: &&Event| e.kind == "published" || e.kind == "recovery_ended";
    let ended = events.iter().filter(is_end).find(|e| e.recovery == started.recovery)?;
    Some(Grant {
        server: Some(old_primary),
        only: Some(|sql| {
            let mut changes = sql.split(';').map(str::trim).filter(|part| is_changing(part));
            changes.all(|part| SOURCE_SIDE_ON.contains(&part) || part == POSITION_OF_BINLOG)
        }),
        ..Grant::any("the fence of the outside channel".into(), started.time_ms, ended.time_ms)
    })
}

/// Returns whether every change in `sql` applies one of `verbs` to the channel, or sets MariaDB's position.
fn consists_of(sql: &str, verbs: &[&str]) -> bool {
    sql.split(';').map(str::trim).filter(|part| is_changing(part)).all(|part| {
        // MySQL names the channel after the password, where the evidence is cut off.
        let is_named = part.contains(CHANNEL) || part.ends_with("SOURCE_");
        part.starts_with("SET GLOBAL gtid_slave_pos=")
            || is_named && verbs.iter().any(|verb| part.starts_with(verb))
    })
}
