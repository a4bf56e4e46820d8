//! Checks that every statement that changed a server was authorized by a log entry at that time and came from
//! an authorized node (P1). It compares the servers' general logs with the group's audit log.
//!
//! Statements are authorized by:
//! - A running recovery. Its owner may send anything, and every voter may fence the old primary. After a
//!   takeover, the previous owner's permission on a server ends with the new owner's first statement there,
//!   which kills the old sessions. Until then a step that began under a permit may still be running.
//! - A rejoin task for a server. Any node may act, from the publication or failure that created the task
//!   until the server has rejoined or becomes a candidate.
//! - A topology operation, such as moving a replica, from its start to its end.
//! - A reseed, on its recipient, from its start to its end.
//! - The adoption of a cluster that is fed from outside, for moving that channel (`grants/outside.rs`).
//! - The restart of a canary replica, by a single node.
//! - The adoption of the cluster, for the reconciler's own statements (`grants/reconciler.rs`).
//! - A step whose recorded outcome is *unknown*. Its statement may arrive late, after a partition or on a
//!   server that was frozen. This is reported as a note.
//!
//! A node that was frozen loses its permissions when it is resumed, unless it still owns the recovery.
//!
//! An event's time is when the leader stamped the command, shortly before it was committed.

mod grants;

use super::{
    Verdict,
    evidence::{Event, Evidence, Statement},
};
use grants::{
    Grant, grants, is_housekeeping,
    reconciler::{is_empty_write, is_persisting, is_probe_write},
};

/// Tolerance for event times, which are whole milliseconds.
const ROUNDING_MS: f64 = 1.0;

/// Returns whether `sql` is sent to every managed cluster, even when nothing is wrong.
pub fn is_routine(sql: &str) -> bool {
    is_housekeeping(sql) || is_probe_write(sql) || is_persisting(sql)
}

pub fn check(evidence: &Evidence) -> Verdict {
    let Some(statements) = &evidence.statements else {
        let note = "permits: switched off by `--evidence light`, which keeps no general logs";
        return Verdict { notes: vec![note.into()], ..Verdict::default() };
    };
    let (Some(recoveries), Some(events)) = (&evidence.recoveries, &evidence.events) else {
        return Verdict::unread("no node returned the recoveries and events");
    };
    let grants = grants(evidence, recoveries, events, statements);
    let mut verdict = Verdict::default();
    for statement in statements {
        verdict.violations.extend(find_violation(statement, &grants));
        verdict.notes.extend(late_arrival_note(statement, &grants));
    }
    verdict.violations.extend(multiple_senders(&grants, statements));
    verdict
}

/// Returns a note if the statement is allowed only because the outcome of its step is unknown.
fn late_arrival_note(statement: &Statement, grants: &[Grant]) -> Option<String> {
    let mut allowing = grants.iter().filter(|grant| grant.allows(statement));
    let late_grant = allowing.next().filter(|grant| grant.late)?;
    allowing.all(|grant| grant.late).then(|| {
        let Statement { server, sql, .. } = statement;
        format!(
            "a statement arrived late on server {server}, from {} ({}): {sql}",
            late_grant.name,
            time_of_day(statement)
        )
    })
}

fn find_violation(statement: &Statement, grants: &[Grant]) -> Option<String> {
    let Statement { server, node, sql, .. } = statement;
    // These writes may hang, so they have a session of their own, which does not hold a node's session lock.
    let is_identified = node.is_some() || is_probe_write(sql) || is_empty_write(sql);
    if grants.iter().any(|grant| (is_identified || grant.without_lock) && grant.allows(statement)) {
        return None;
    }
    let Some(node) = node else {
        return Some(format!(
            "server {server} received a statement from a session without a session lock: {sql}"
        ));
    };
    let active = grants.iter().filter(|grant| grant.covers(statement)).map(|grant| grant.name.clone());
    let active: Vec<String> = active.collect();
    Some(match active.is_empty() {
        true => {
            format!(
                "node {node} sent an unauthorized statement to server {server} ({}): {sql}",
                time_of_day(statement)
            )
        }
        false => format!(
            "node {node} sent server {server} a statement that the active grants do not allow it to \
             send ({}, {}): {sql}",
            time_of_day(statement),
            active.join(", ")
        ),
    })
}

/// Formats the time of a statement as a time of day, like the nodes' logs.
fn time_of_day(statement: &Statement) -> String {
    let day_ms = statement.from_ms.rem_euclid(86_400_000.0);
    let seconds = day_ms / 1000.0;
    let (hours, minutes) = ((seconds / 3600.0) as u64, (seconds / 60.0) as u64 % 60);
    format!("{hours:02}:{minutes:02}:{:06.3} UTC", seconds % 60.0)
}

/// Checks that a grant whose owner is not recorded (before a takeover) was used by only one node. Statements
/// that another grant allows are left out: their times are coarse, so the new owner's first ones may overlap
/// the previous owner's period.
fn multiple_senders(grants: &[Grant], statements: &[Statement]) -> Vec<String> {
    let unnamed = grants.iter().filter_map(|grant| Some((grant, grant.single_sender?)));
    let senders = unnamed.filter_map(|(grant, is_exclusive)| {
        let allowed_otherwise =
            |s: &&Statement| grants.iter().any(|other| other.single_sender.is_none() && other.allows(s));
        let is_under_grant =
            |s: &&Statement| grant.allows(s) && is_exclusive(&s.sql) && !allowed_otherwise(s);
        let mut nodes: Vec<u64> = statements.iter().filter(is_under_grant).filter_map(|s| s.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        (nodes.len() > 1).then(|| format!("nodes {nodes:?} all sent statements of {}", grant.name))
    });
    senders.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::{
        Thawed,
        samples::{A, B, C, event, statement},
    };
    use serde_json::json;

    /// Returns the sample failover with these statements.
    fn sent(statements: Vec<Statement>) -> Evidence {
        Evidence { statements: Some(statements), ..Evidence::failover() }
    }

    fn violation_count(evidence: &Evidence) -> usize {
        check(evidence).violations.len()
    }

    #[test]
    fn the_owner_may_send_from_the_entry_to_the_end() {
        let stop = "STOP REPLICA IO_THREAD FOR CHANNEL ''";
        let of_owner = |at| violation_count(&sent(vec![statement(2, 1, at, stop)]));
        assert_eq!((of_owner(1000.0), of_owner(1100.0), of_owner(1200.5)), (0, 0, 0));
        assert_eq!((of_owner(999.0), of_owner(1202.0)), (1, 1));
    }

    #[test]
    fn others_may_only_fence_the_old_primary() {
        let fence = "SET GLOBAL super_read_only=ON";
        assert_eq!(violation_count(&sent(vec![statement(1, 2, 1010.0, fence)])), 0);
        assert_eq!(violation_count(&sent(vec![statement(2, 2, 1010.0, fence)])), 1);
        assert_eq!(violation_count(&sent(vec![statement(1, 2, 1010.0, "SET GLOBAL read_only=OFF")])), 1);
    }

    #[test]
    fn only_the_node_that_the_record_names_may_unfence() {
        for (node, server, violations) in [(2, 1, 0), (3, 1, 1), (2, 2, 1)] {
            let mut evidence = sent(vec![statement(server, node, 1010.0, "SET GLOBAL read_only=OFF")]);
            evidence.recoveries.as_mut().unwrap()[0]["steps"] =
                json!([{"step": "unfence", "server": A, "node": 2, "outcome": "done"}]);
            assert_eq!(violation_count(&evidence), violations, "{node} {server}");
        }
    }

    #[test]
    fn a_session_without_a_lock_may_send_nothing() {
        let unmarked = Statement { node: None, ..statement(2, 1, 1100.0, "STOP REPLICA") };
        assert!(check(&sent(vec![unmarked])).violations[0].contains("without a session lock"));
    }

    #[test]
    fn a_rejoin_task_authorizes_until_the_rejoin() {
        let fence = "SET GLOBAL super_read_only=ON";
        let late = |at| {
            let mut evidence = sent(vec![statement(1, 3, at, fence)]);
            evidence.events.as_mut().unwrap().push(event(20, 5000.0, "rejoined", Some(A), Some(10)));
            violation_count(&evidence)
        };
        assert_eq!((late(1300.0), late(4999.0)), (0, 0));
        assert_eq!(late(5002.0), 1);
        // There is no rejoin task for another server.
        assert_eq!(violation_count(&sent(vec![statement(3, 3, 1300.0, fence)])), 1);
    }

    #[test]
    fn set_primary_authorizes_the_fence_of_the_old_primary_and_the_removal_of_the_new_ones_channel() {
        let text = format!("{C} is the primary, as an operator has declared; {B} will be fenced");
        let violations = |server, at, sql| {
            let mut evidence = sent(vec![statement(server, 3, at, sql)]);
            let declared = Event { text: text.clone(), ..event(20, 5000.0, "alert", Some(C), None) };
            evidence.events.as_mut().unwrap().push(declared);
            violation_count(&evidence)
        };
        let fence = |server, at| violations(server, at, "SET GLOBAL super_read_only=ON");
        assert_eq!((fence(2, 5010.0), fence(2, 4990.0), fence(3, 5010.0)), (0, 1, 1));
        let remove = |at| violations(3, at, "STOP REPLICA; RESET REPLICA ALL");
        assert_eq!((remove(5010.0), remove(4990.0)), (0, 1));
    }

    /// Returns the sample failover, taken over by node 2 at 1080 ms.
    fn taken_over(statements: Vec<Statement>) -> Evidence {
        let mut evidence = sent(statements);
        let taken = crate::check::evidence::Event {
            text: "node 2 took over recovery 10 in phase Decided".into(),
            ..event(12, 1080.0, "taken_over", None, Some(10))
        };
        evidence.events.as_mut().unwrap().insert(2, taken);
        evidence.recoveries.as_mut().unwrap()[0]["owner_node"] = json!(2);
        evidence
    }

    #[test]
    fn the_previous_owner_may_send_until_its_sessions_are_killed() {
        let stop = "STOP REPLICA";
        let successor = statement(2, 2, 1090.0, "KILL CONNECTION 7");
        let old = |at| violation_count(&taken_over(vec![successor.clone(), statement(2, 1, at, stop)]));
        assert_eq!((old(1070.0), old(1085.0)), (0, 0));
        assert_eq!(old(1095.0), 1);
        // The new owner's next statement is attributed to it, although its coarse time overlaps the first
        // one.
        let next = Statement { to_ms: 1100.0, ..statement(2, 2, 1090.0, "SET GLOBAL read_only=OFF") };
        assert_eq!(
            violation_count(&taken_over(vec![statement(2, 1, 1070.0, stop), successor.clone(), next])),
            0
        );
        // The new owner may send nothing before the takeover.
        assert_eq!(
            violation_count(&taken_over(vec![statement(2, 2, 1070.0, stop), statement(2, 1, 1060.0, stop)])),
            1
        );
    }

    #[test]
    fn a_resumed_node_may_send_only_if_it_owns_the_recovery() {
        let sent_at = |evidence: &mut Evidence, thawed_ms| {
            evidence.thawed = vec![Thawed { node: 1, at_ms: thawed_ms }];
            violation_count(evidence)
        };
        // The new owner has sent nothing to that server yet, so the previous owner's steps may still run
        // there.
        let mut evidence = taken_over(vec![statement(2, 1, 1150.0, "STOP REPLICA")]);
        assert_eq!(violation_count(&evidence), 0);
        assert_eq!(sent_at(&mut evidence, 1140.0), 1);
        // A node that is resumed before the takeover is still the owner.
        assert_eq!(sent_at(&mut evidence, 1050.0), 0);
        let mut owner = sent(vec![statement(2, 1, 1150.0, "STOP REPLICA")]);
        assert_eq!(sent_at(&mut owner, 1140.0), 0);
    }

    #[test]
    fn a_step_with_an_unknown_outcome_may_arrive_late() {
        let step =
            |outcome: &str| json!([{"step": "stop_receiver", "server": C, "node": 1, "outcome": outcome}]);
        let with = |outcome: &str, sql: &str, server| {
            let mut evidence = sent(vec![statement(server, 1, 9000.0, sql)]);
            evidence.recoveries.as_mut().unwrap()[0]["steps"] = step(outcome);
            check(&evidence)
        };
        let late = with("unknown: no answer", "STOP REPLICA IO_THREAD", 3);
        assert_eq!((late.violations.len(), late.notes.len()), (0, 1));
        assert_eq!(with("done", "STOP REPLICA IO_THREAD", 3).violations.len(), 1);
        assert_eq!(with("unknown: no answer", "SET GLOBAL read_only=OFF", 3).violations.len(), 1);
        assert_eq!(with("unknown: no answer", "STOP REPLICA IO_THREAD", 2).violations.len(), 1);
        // A statement that arrives during the recovery needs no note.
        let mut evidence = sent(vec![statement(3, 1, 1100.0, "STOP REPLICA")]);
        evidence.recoveries.as_mut().unwrap()[0]["steps"] = step("unknown: no answer");
        assert_eq!(check(&evidence), Verdict::default());
    }

    #[test]
    fn only_one_node_may_restart_a_canary() {
        let call = |nodes: &[u64]| {
            let restart = |node: &u64| statement(3, *node, 2010.0, "STOP REPLICA; START REPLICA");
            let mut evidence =
                Evidence { statements: Some(nodes.iter().map(restart).collect()), ..Evidence::quiet() };
            let started = event(7, 2000.0, "witness", Some("10.0.0.3:3306"), None);
            let finished = Event {
                text: "its receiver was restarted".into(),
                ..event(8, 2100.0, "witness", Some("10.0.0.3:3306"), None)
            };
            evidence.events = Some(vec![started, finished]);
            violation_count(&evidence)
        };
        assert_eq!((call(&[1]), call(&[1, 2])), (0, 1));
    }

    #[test]
    fn the_reconciler_may_send_only_its_own_statements_and_only_by_role() {
        let allowed = |statement: Statement| {
            let mut evidence = sent(vec![statement]);
            let events = evidence.events.as_mut().unwrap();
            events.insert(0, event(5, 100.0, "discovered", None, None));
            events.push(event(20, 1300.0, "rejoined", Some(A), Some(10)));
            violation_count(&evidence) == 0
        };
        // Server 1 is the primary at 500 ms, and server 2 at 5000 ms.
        let servers = |sql: &str, at_ms| [1, 2, 3].map(|server| allowed(statement(server, 3, at_ms, sql)));
        let probe = "INSERT INTO quorate.write_probe (id) SELECT 1 FROM DUAL WHERE @@global.read_only=0";
        assert_eq!(servers(probe, 50.0), [false; 3]);
        assert_eq!(
            (servers(probe, 500.0), servers(probe, 5000.0)),
            ([true, false, false], [false, true, false])
        );
        assert!(allowed(Statement { node: None, ..statement(1, 3, 500.0, probe) }));
        assert!(!allowed(Statement { node: None, ..statement(3, 3, 500.0, probe) }));
        assert_eq!(servers("SET GLOBAL rpl_semi_sync_source_enabled=OFF", 5000.0), [true, false, true]);
        assert_eq!(servers("SET PERSIST_ONLY super_read_only=ON", 5000.0), [true; 3]);
        assert_eq!(servers("SET PERSIST_ONLY rpl_semi_sync_replica_enabled=OFF", 5000.0), [true; 3]);
        for start in ["START REPLICA IO_THREAD FOR CHANNEL ''", "START REPLICA FOR CHANNEL ''"] {
            assert_eq!(servers(start, 5000.0), [true, false, true]);
            assert!(!allowed(statement(3, 3, 1100.0, start)), "another node's failover has stopped it");
        }
        let with_more = format!("{probe}; SET GLOBAL read_only=OFF");
        for sql in [
            "SET PERSIST_ONLY read_only=OFF",
            "SET PERSIST read_only=ON",
            "SET PERSIST_ONLY rpl_semi_sync_replica_enabled=ON",
            "SET GLOBAL read_only=OFF",
            "STOP REPLICA IO_THREAD",
            "START REPLICA SQL_THREAD",
            &with_more,
        ] {
            assert_eq!(servers(sql, 5000.0), [false; 3], "{sql}");
        }
    }

    #[test]
    fn a_reseed_may_change_only_its_recipient_and_only_while_it_runs() {
        let clone = |server, at_ms| {
            let sent =
                Statement { node: None, ..statement(server, 1, at_ms, "CLONE INSTANCE FROM 'q'@'a':1") };
            let reseed = |index, at_ms, text: &str| Event {
                text: format!("reseed 7: {text}: ..."),
                ..event(index, at_ms, "maintenance", Some(C), None)
            };
            let events = Some(vec![reseed(7, 2000.0, "started"), reseed(9, 3000.0, "cancelled")]);
            violation_count(&Evidence { statements: Some(vec![sent]), events, ..Evidence::quiet() })
        };
        assert_eq!([clone(3, 2500.0), clone(2, 2500.0), clone(3, 1900.0), clone(3, 3100.0)], [0, 1, 1, 1]);
    }

    #[test]
    fn the_check_is_skipped_without_general_logs() {
        let unread = Evidence { statements: None, ..Evidence::failover() };
        assert!(check(&unread).notes[0].contains("switched off"));
        assert!(check(&Evidence { events: None, ..Evidence::failover() }).unread.is_some());
    }

    #[test]
    fn a_failed_candidate_may_be_fenced_by_any_node() {
        let mut evidence = sent(vec![statement(2, 3, 3000.0, "SET GLOBAL super_read_only=ON")]);
        assert_eq!(violation_count(&evidence), 1);
        evidence.recoveries.as_mut().unwrap()[0]["state"] = json!("failed");
        evidence.events.as_mut().unwrap().retain(|e| e.kind != "published" && e.kind != "blocked");
        assert_eq!(violation_count(&evidence), 0);
        assert_eq!(evidence.number(B), Some(2));
    }
}
