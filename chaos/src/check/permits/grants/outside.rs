//! Grants for moving the channel through which a primary is fed from outside its cluster.

use super::{Event, Evidence, Grant};
use crate::gather::general_log::is_changing;

/// The channel's name in the shops, as it appears in statements.
const CHANNEL: &str = "'west'";

/// Once the channel is on record, it may be removed from any server, and started on the published primary.
pub fn grants(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let Some(recorded) = events.iter().find(|e| e.text.ends_with(", outside the cluster")) else {
        return Vec::new();
    };
    let mut grants = vec![Grant {
        only: Some(|sql| consists_of(sql, &["STOP ", "RESET "])),
        ..Grant::any("the removal of the outside channel".into(), recorded.time_ms, f64::INFINITY)
    }];
    // The record's event names the primary only in its text.
    let number = |event: &Event| evidence.number(event.server.as_deref().or(event.text.split(' ').next())?);
    let later = events.iter().filter(|e| e.kind == "published");
    let mut terms = std::iter::once(recorded).chain(later).peekable();
    while let Some(began) = terms.next() {
        let to_ms = terms.peek().map_or(f64::INFINITY, |next| next.time_ms);
        grants.extend(number(began).map(|server| Grant {
            server: Some(server),
            only: Some(|sql| consists_of(sql, &["CHANGE ", "START "])),
            ..Grant::any("the start of the outside channel".into(), began.time_ms, to_ms)
        }));
    }
    grants
}

/// Returns whether every change in `sql` applies one of `verbs` to the channel, or sets MariaDB's position.
fn consists_of(sql: &str, verbs: &[&str]) -> bool {
    sql.split(';').map(str::trim).filter(|part| is_changing(part)).all(|part| {
        part.starts_with("SET GLOBAL gtid_slave_pos=")
            || part.contains(CHANNEL) && verbs.iter().any(|verb| part.starts_with(verb))
    })
}
