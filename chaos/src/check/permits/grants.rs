//! Derives from the audit log which node may send which statements to which server, and when.

mod operations;
mod outside;
pub mod reconciler;
pub mod reseeds;

use super::{Event, Evidence, ROUNDING_MS, Statement};
use crate::gather::general_log::OWN_SESSION_COMMENT;
use serde_json::Value;
use std::collections::BTreeMap;

/// A permission derived from the audit log.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Description used in messages.
    pub name: String,
    /// Only this server; any when `None`.
    server: Option<usize>,
    /// Only this node; any when `None`.
    node: Option<u64>,
    /// Only such statements; all when `None`.
    only: Option<fn(&str) -> bool>,
    /// Whether the grant is for a step whose statement may arrive after the step ended.
    pub late: bool,
    /// Whether the grant is also for sessions that hold no node's session lock.
    pub without_lock: bool,
    from_ms: f64,
    to_ms: f64,
    /// Per server, the time at which the grant ends early, regardless of `to_ms`.
    revoked_at: BTreeMap<usize, f64>,
    /// Selects the statements that must all come from one node, if the audit log does not name that node.
    pub single_sender: Option<fn(&str) -> bool>,
}

impl Grant {
    /// Returns whether the statement's server and time fall within this grant.
    pub fn covers(&self, statement: &Statement) -> bool {
        let revoked_ms = self.revoked_at.get(&statement.server).copied().unwrap_or(f64::INFINITY);
        self.server.is_none_or(|server| server == statement.server)
            && statement.to_ms >= self.from_ms
            && statement.from_ms <= self.to_ms.min(revoked_ms) + ROUNDING_MS
    }

    /// Returns whether this grant authorizes the statement.
    pub fn allows(&self, statement: &Statement) -> bool {
        self.covers(statement)
            && self.node.is_none_or(|node| Some(node) == statement.node)
            && self.only.is_none_or(|fits| fits(&statement.sql))
    }

    fn any(name: String, from_ms: f64, to_ms: f64) -> Grant {
        Grant {
            name,
            server: None,
            node: None,
            only: None,
            late: false,
            without_lock: false,
            from_ms,
            to_ms,
            revoked_at: BTreeMap::new(),
            single_sender: None,
        }
    }
}

/// Returns whether every change in `sql` makes a server refuse writes, disables semi-sync or kills a session.
pub fn is_fence(sql: &str) -> bool {
    const FENCING: [&str; 3] =
        ["SET GLOBAL SUPER_READ_ONLY=ON", "SET GLOBAL READ_ONLY=ON", "SET GLOBAL OFFLINE_MODE=ON"];
    let is_part = |part: &str| {
        let part = part.trim().to_uppercase();
        let semi_sync_off = part.starts_with("SET GLOBAL RPL_SEMI_SYNC_") && part.ends_with("_ENABLED=OFF");
        FENCING.contains(&part.as_str()) || part.starts_with("KILL ") || semi_sync_off
    };
    sql.split(';').filter(|part| crate::gather::general_log::is_changing(part)).all(is_part)
}

/// Returns all grants that follow from the audit log.
pub fn grants(
    evidence: &Evidence,
    recoveries: &[Value],
    events: &[Event],
    statements: &[Statement],
) -> Vec<Grant> {
    let mut grants = Vec::new();
    for recovery in recoveries {
        grants.extend(recovery_grants(evidence, recovery, events, statements));
    }
    grants.extend(rejoin_grants(evidence, recoveries, events));
    grants.extend(canary_grants(evidence, events));
    grants.extend(operations::operations(events));
    grants.extend(reseeds::grants(evidence, events));
    grants.extend(outside::grants(evidence, events, statements));
    grants.extend(ownership_grant(events));
    grants.extend(reconciler::grants(evidence, events));
    grants.extend(self_demotion_grant(events));
    grants.extend(recoveries.iter().filter_map(|recovery| follow_up_grant(evidence, recovery, events)));
    grants.extend(recoveries.iter().filter_map(|recovery| demotion_grant(evidence, recovery, events)));
    grants.extend(events.iter().filter_map(|event| declared_primary_grant(evidence, event)));
    grants.extend(events.iter().filter_map(|event| leftover_receiver_grant(evidence, event, events)));
    grants
}

/// Returns the grant for ending the sessions on a recovery's old primary, until that server is promoted again.
fn demotion_grant(evidence: &Evidence, recovery: &Value, events: &[Event]) -> Option<Grant> {
    let (id, old) = (recovery["id"].as_u64()?, recovery["old_primary"].as_str()?);
    let mut published =
        events.iter().filter(|e| e.kind == "published").skip_while(|e| e.recovery != Some(id));
    let from_ms = published.next()?.time_ms;
    let to_ms = published.find(|e| e.server.as_deref() == Some(old)).map_or(f64::INFINITY, |e| e.time_ms);
    Some(Grant {
        server: Some(evidence.number(old)?),
        only: Some(|sql| {
            let mut changes = sql.split(';').filter(|part| crate::gather::general_log::is_changing(part));
            changes.all(|part| part.trim().starts_with("KILL CONNECTION "))
        }),
        ..Grant::any(format!("the demotion by recovery {id}"), from_ms, to_ms)
    })
}

/// Returns the grant for removing the old channel of a primary that was named with `set-primary`.
fn declared_primary_grant(evidence: &Evidence, event: &Event) -> Option<Grant> {
    replaced_by_operator(event)?;
    Some(Grant {
        server: Some(evidence.number(event.server.as_deref()?)?),
        only: Some(is_channel_removal),
        ..Grant::any("the follow-up of set-primary".into(), event.time_ms, f64::INFINITY)
    })
}

/// Returns the grant for stopping the IO thread of that old channel, which a restart starts again. It ends with the next
/// change of primary.
fn leftover_receiver_grant(evidence: &Evidence, event: &Event, events: &[Event]) -> Option<Grant> {
    let removal = declared_primary_grant(evidence, event)?;
    let next = events
        .iter()
        .find(|e| e.kind == "published" && e.index > event.index && e.recovery != event.recovery);
    Some(Grant {
        only: Some(|sql| is_channel_removal(&sql.replace("IO_THREAD", ""))),
        to_ms: next.map_or(f64::INFINITY, |e| e.time_ms),
        ..removal
    })
}

/// Returns the grant for the leader's follow-up work on a new primary: enabling scheduled events, and
/// removing the old replication channel if a backup lock prevented that earlier.
fn follow_up_grant(evidence: &Evidence, recovery: &Value, events: &[Event]) -> Option<Grant> {
    let id = recovery["id"].as_u64().filter(|_| recovery["state"] == "succeeded")?;
    let ended = events.iter().find(|e| e.kind == "recovery_ended" && e.recovery == Some(id))?;
    let server = recovery["new_primary"].as_str().and_then(|address| evidence.number(address))?;
    Some(Grant {
        server: Some(server),
        only: Some(|sql| is_channel_removal(sql) || is_scheduled_event_change(sql)),
        ..Grant::any(format!("the follow-up of recovery {id}"), ended.time_ms, f64::INFINITY)
    })
}

/// Returns whether every change in `sql` stops or removes a whole channel. Stopping only the IO thread does
/// not count. An SQL thread inside an incomplete transaction is killed, or stopped with a timeout.
fn is_channel_removal(sql: &str) -> bool {
    const REMOVING: [&str; 6] =
        ["STOP REPLICA", "STOP SLAVE", "RESET REPLICA ALL", "RESET SLAVE", "KILL ", "SET GLOBAL RPL_STOP_"];
    let is_part = |part: &str| {
        let part = part.trim().to_uppercase();
        REMOVING.iter().any(|prefix| part.starts_with(prefix)) && !part.contains("IO_THREAD")
    };
    sql.split(';').filter(|part| crate::gather::general_log::is_changing(part)).all(is_part)
}

/// Returns whether every changing part of `sql` sets the status of a scheduled event or starts the scheduler.
fn is_scheduled_event_change(sql: &str) -> bool {
    let is_part = |part: &str| {
        let part = part.trim().to_uppercase();
        part == "SET GLOBAL EVENT_SCHEDULER=ON"
            || part.starts_with("ALTER DEFINER=")
                && part.contains(" EVENT ")
                && (part.ends_with(" ENABLE") || part.ends_with(" DISABLE"))
    };
    sql.split(';').filter(|part| crate::gather::general_log::is_changing(part)).all(is_part)
}

/// Returns the grant for maintaining ownership markers and killing the sessions of earlier leaders, from the
/// cluster's adoption on.
fn ownership_grant(events: &[Event]) -> Option<Grant> {
    let adopted = events.iter().find(|e| e.kind == "discovered")?;
    Some(Grant {
        only: Some(is_housekeeping),
        ..Grant::any("the ownership of the cluster".into(), adopted.time_ms, f64::INFINITY)
    })
}

/// Returns the grant that lets a node make a primary read-only while both are partitioned from the rest.
/// Policy enables this; the node cannot commit a log entry for it.
fn self_demotion_grant(events: &[Event]) -> Option<Grant> {
    let enabled = events.iter().find(|e| e.kind == "policy" && e.text.contains("demote_isolated_ms"))?;
    let name = "the demotion of isolated primaries".to_owned();
    Some(Grant { only: Some(is_fence), ..Grant::any(name, enabled.time_ms, f64::INFINITY) })
}

/// Returns whether every change in `sql` creates the `quorate` schema or its tables, creates or drops a
/// marker there, or kills one of Quorate's own sessions.
pub fn is_housekeeping(sql: &str) -> bool {
    const HOUSEKEEPING: [&str; 6] = [
        "CREATE TABLE IF NOT EXISTS QUORATE.WRITE_PROBE ",
        "DROP VIEW IF EXISTS QUORATE.`MARK_",
        "CREATE DATABASE IF NOT EXISTS QUORATE",
        "CREATE TABLE IF NOT EXISTS QUORATE.VERIFIED_WRITE",
        "CREATE TABLE IF NOT EXISTS QUORATE.`IN_CARE_OF_",
        "DROP TABLE IF EXISTS QUORATE.`IN_CARE_OF_",
    ];
    let is_part = |part: &str| {
        let part = part.trim();
        part.ends_with(OWN_SESSION_COMMENT)
            || HOUSEKEEPING.iter().any(|prefix| part.to_uppercase().starts_with(prefix))
    };
    sql.split(';').filter(|part| crate::gather::general_log::is_changing(part)).all(is_part)
}

fn recovery_grants(
    evidence: &Evidence,
    recovery: &Value,
    events: &[Event],
    statements: &[Statement],
) -> Vec<Grant> {
    let Some(id) = recovery["id"].as_u64() else { return Vec::new() };
    let events_of_kind = |kind: &str| {
        let of_this_recovery = move |e: &&Event| e.recovery == Some(id);
        let kind = kind.to_owned();
        events.iter().filter(of_this_recovery).filter(move |e| e.kind == kind)
    };
    let Some(started) = events_of_kind("recovery_started").next().map(|e| e.time_ms) else {
        return Vec::new();
    };
    let ended = events_of_kind("recovery_ended").next().map_or(f64::INFINITY, |e| e.time_ms);
    let old_primary = recovery["old_primary"].as_str().and_then(|address| evidence.number(address));
    let fence = Grant {
        server: old_primary,
        only: Some(is_fence),
        ..Grant::any(format!("recovery {id}"), started, ended)
    };
    // A recovery that failed before publishing leaves the old primary fenced, or about to be fenced.
    let fence = match recovery["state"] == "failed" {
        true => Grant { to_ms: f64::INFINITY, ..fence },
        false => fence,
    };
    let takeovers: Vec<(f64, Option<u64>)> =
        events_of_kind("taken_over").map(|e| (e.time_ms, successor(&e.text))).collect();
    let mut grants = vec![fence];
    grants.extend(unknown_steps(evidence, recovery, id, started));
    // The write that releases the candidate's test write has a session of its own, which names no node.
    grants.extend(events_of_kind("intent").filter_map(|intent| {
        Some(Grant {
            server: Some(evidence.number(intent.server.as_deref()?)?),
            only: Some(|sql| sql.trim().starts_with("DROP VIEW IF EXISTS quorate.release_commits_")),
            ..Grant::any(format!("the test write of recovery {id}"), intent.time_ms, ended)
        })
    }));
    // A rollback may ask another node to unfence the old primary, and then records that node.
    let unfences =
        recovery["steps"].as_array().into_iter().flatten().filter(|step| step["step"] == "unfence");
    grants.extend(unfences.filter_map(|step| step["node"].as_u64()).map(|node| {
        let name = format!("the unfence of recovery {id}");
        Grant { server: old_primary, node: Some(node), ..Grant::any(name, started, ended) }
    }));
    for owner in 0..=takeovers.len() {
        let from = if owner == 0 { started } else { takeovers[owner - 1].0 };
        let node = match owner {
            0 if takeovers.is_empty() => recovery["owner_node"].as_u64(),
            0 => None,
            _ => takeovers[owner - 1].1,
        };
        let revocations = match takeovers.get(owner) {
            Some((at, Some(successor))) => {
                revocation_times(evidence, node, *at, &first_statement_times(*successor, *at, statements))
            }
            _ => BTreeMap::new(),
        };
        grants.push(Grant {
            node,
            revoked_at: revocations,
            single_sender: (owner == 0 && node.is_none()).then_some(|sql| !is_fence(sql)),
            ..Grant::any(format!("recovery {id}"), from, ended)
        });
    }
    grants
}

/// Returns grants for steps with an unknown outcome, whose statements may still arrive later.
fn unknown_steps(evidence: &Evidence, recovery: &Value, id: u64, started: f64) -> Vec<Grant> {
    let steps = recovery["steps"].as_array().into_iter().flatten();
    let unknown = steps.filter(|step| step["outcome"].as_str().is_some_and(|o| o.starts_with("unknown")));
    let grant = |step: &Value| {
        let name = step["step"].as_str().unwrap_or_default();
        Grant {
            server: step["server"].as_str().and_then(|address| evidence.number(address)),
            node: step["node"].as_u64(),
            only: Some(statements_of(name)),
            late: true,
            ..Grant::any(format!("{name} of recovery {id}, whose outcome is unknown"), started, f64::INFINITY)
        }
    };
    unknown.map(grant).collect()
}

/// Returns a predicate for the statements that belong to the named step.
fn statements_of(step: &str) -> fn(&str) -> bool {
    match step {
        "stop_receiver" => |sql| ["STOP ", "KILL "].iter().any(|verb| sql.to_uppercase().starts_with(verb)),
        "start_receiver" => |sql| sql.to_uppercase().starts_with("START "),
        "fence" | "make_read_only" | "kill_predecessors" | "kill_writers" => is_fence,
        "make_writable" | "unfence" => |sql| sql.to_uppercase().contains("READ_ONLY=OFF"),
        "promote" => |_| true,
        _ => |sql| !sql.to_uppercase().contains("READ_ONLY=OFF"),
    }
}

/// Returns, per server, when the permission of the previous owner `node` ends after a takeover at `at_ms`. If
/// that node was frozen during the takeover, it ends everywhere when the node is resumed.
fn revocation_times(
    evidence: &Evidence,
    node: Option<u64>,
    at_ms: f64,
    cleared: &BTreeMap<usize, f64>,
) -> BTreeMap<usize, f64> {
    let resumed =
        evidence.thawed.iter().filter(|t| node.is_none_or(|node| node == t.node) && t.at_ms >= at_ms);
    let thawed = resumed.map(|t| t.at_ms).fold(f64::INFINITY, f64::min);
    let servers = 1..=evidence.servers.len();
    let at = |server: usize| cleared.get(&server).copied().unwrap_or(f64::INFINITY).min(thawed);
    servers.map(|server| (server, at(server))).collect()
}

/// Parses the new owner from an event such as `node 2 took over recovery 10 in phase Decided`.
fn successor(text: &str) -> Option<u64> {
    text.strip_prefix("node ")?.split(' ').next()?.parse().ok()
}

/// Returns, per server, when the node that took over at `at_ms` sent its first statement there.
fn first_statement_times(successor: u64, at_ms: f64, statements: &[Statement]) -> BTreeMap<usize, f64> {
    let mut cleared: BTreeMap<usize, f64> = BTreeMap::new();
    for statement in statements.iter().filter(|s| s.node == Some(successor) && s.from_ms >= at_ms) {
        let first = cleared.entry(statement.server).or_insert(f64::INFINITY);
        *first = first.min(statement.to_ms);
    }
    cleared
}

/// Returns the old primary's address, if the event records a `set-primary`.
fn replaced_by_operator(event: &Event) -> Option<&str> {
    event.text.split_once(" is the primary, as an operator has declared; ")?.1.split(' ').next()
}

/// Returns grants for rejoin tasks. Such a task is created for the old primary by a failover's publication and by
/// `set-primary`, for a candidate that a failed recovery may have made writable, and for a server that is writable
/// alongside the primary or was left behind.
fn rejoin_grants(evidence: &Evidence, recoveries: &[Value], events: &[Event]) -> Vec<Grant> {
    let mut grants = Vec::new();
    for (at, event) in events.iter().enumerate() {
        let record = recoveries.iter().find(|r| r["id"].as_u64() == event.recovery);
        let target = match event.kind.as_str() {
            "ordered" => event.server.as_deref(),
            "alert" => replaced_by_operator(event),
            "published" => {
                record.filter(|r| r["kind"] != "switchover").and_then(|r| r["old_primary"].as_str())
            }
            "recovery_ended" => {
                record.filter(|r| r["state"] == "failed").and_then(|r| r["new_primary"].as_str())
            }
            _ => None,
        };
        let Some((address, number)) = target.and_then(|a| Some((a, evidence.number(a)?))) else { continue };
        let of_server = |e: &&Event| e.server.as_deref() == Some(address);
        let ended = events[at + 1..].iter().filter(of_server);
        let ended =
            ended.filter(|e| matches!(e.kind.as_str(), "rejoined" | "decided")).map(|e| e.time_ms).next();
        let name = format!("the rejoin task for server {number}");
        let to_ms = ended.unwrap_or(f64::INFINITY);
        grants.push(Grant { server: Some(number), ..Grant::any(name, event.time_ms, to_ms) });
    }
    grants
}

/// Returns grants for restarts of canary replicas. Events of kind `witness` mark both the start and the end
/// of a restart, and do not name the node.
fn canary_grants(evidence: &Evidence, events: &[Event]) -> Vec<Grant> {
    let mut canary_events = events.iter().filter(|e| e.kind == "witness");
    let mut grants = Vec::new();
    while let Some(start) = canary_events.next() {
        let end_ms = canary_events.next().map_or(f64::INFINITY, |e| e.time_ms);
        let server = start.server.as_deref().and_then(|address| evidence.number(address));
        let name = format!("the canary restart at log index {}", start.index);
        grants.push(Grant {
            server,
            // A new leader only makes sure that the IO thread runs.
            single_sender: Some(|sql| sql.to_uppercase().contains("STOP ")),
            ..Grant::any(name, start.time_ms, end_ms)
        });
    }
    grants
}
