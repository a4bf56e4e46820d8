//! Grants for reseeds. The leader may change the recipient, and no other server, from a reseed's start to its
//! end.

use super::{Event, Evidence, Grant, OWN_SESSION_COMMENT, is_fence};

/// Returns whether `sql` belongs to a CLONE, whose session holds a lock of its own instead of a node's.
fn is_clone(sql: &str) -> bool {
    const PREFIXES: [&str; 7] = [
        "SET PERSIST RPL_SEMI_SYNC_",
        "SET PERSIST_ONLY SKIP_REPLICA_START=ON",
        "SET PERSIST READ_ONLY=ON",
        "SET PERSIST EVENT_SCHEDULER=OFF",
        "SET GLOBAL CLONE_VALID_DONOR_LIST=",
        "SET GLOBAL SUPER_READ_ONLY=OFF",
        "CLONE INSTANCE FROM ",
    ];
    sql.split(';').all(|part| PREFIXES.iter().any(|prefix| part.trim().to_uppercase().starts_with(prefix)))
}

/// Returns the grants of each reseed in `events`. A reseed's id is the log index of its start. After a reseed
/// that did not succeed, any node may fence the recipient, and the leader may rejoin one that kept its data.
pub fn grants(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let mut grants = Vec::new();
    for start in events {
        let name = format!("reseed {}", start.index);
        let says = |event: &Event, word: &str| event.text.starts_with(&format!("{name}: {word}: "));
        let server = start.server.as_deref().and_then(|address| evidence.number(address));
        if !says(start, "started") || server.is_none() {
            continue;
        }
        let end =
            events.iter().find(|event| ["done", "failed", "cancelled"].iter().any(|word| says(event, word)));
        let end_ms = end.map_or(f64::INFINITY, |end| end.time_ms);
        let during = Grant::any(name.clone(), start.time_ms, end_ms);
        grants.extend([
            Grant { server, only: Some(is_clone), without_lock: true, ..during.clone() },
            // A recipient that stops a CLONE kills its own session on the donor.
            Grant {
                only: Some(|sql| sql.ends_with(OWN_SESSION_COMMENT)),
                without_lock: true,
                ..during.clone()
            },
            Grant { server, ..during },
        ]);
        let was_isolated =
            events.iter().any(|e| e.kind == "quarantined" && e.text.starts_with(&format!("{name}: ")));
        if was_isolated && end.is_some_and(|end| !says(end, "done")) {
            let quarantine = Grant::any(format!("the quarantine after {name}"), end_ms, f64::INFINITY);
            if end.is_some_and(|end| end.text.contains("will be pointed at the primary again")) {
                let rejoined = events.iter().find(|event| {
                    event.kind == "rejoined" && event.server == start.server && event.time_ms >= end_ms
                });
                let to_ms = rejoined.map_or(f64::INFINITY, |event| event.time_ms);
                grants
                    .push(Grant { server, ..Grant::any(format!("the rejoin after {name}"), end_ms, to_ms) });
            }
            grants.push(Grant { server, only: Some(is_fence), ..quarantine });
        }
    }
    grants
}
