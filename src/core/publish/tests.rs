//! Tests of the event payload, the hook variables and the selection of events.

use std::collections::BTreeMap;

use super::{orchestrator::HookVariables, *};
use crate::{
    replicated::{EventKind, recovery::Revoked},
    samples,
};
use quorate_model::server::Flavor;

/// Returns the state and the event after a failover from `db1` to `db2` in a cluster of three.
fn state_after_failover() -> (State, AuditEntry) {
    let mut state = samples::state();
    let mut cluster = samples::cluster(Flavor::MySql, 3);
    cluster.alias = Some("orders".into());
    let target = |n| samples::member(Flavor::MySql, n).target();
    let revoked = |n| Revoked { target: target(n), channel: String::new() };
    let recovery = Recovery {
        id: 40,
        code: Some(crate::analysis::Code::DeadPrimaryAndSomeReplicas),
        phase: Phase::Published,
        revoked: vec![revoked(2), revoked(3)],
        left_behind: vec![(samples::id(3), "unreachable".into())],
        decision: Some(samples::decision(2)),
        ..samples::recovery(Flavor::MySql)
    };
    let entry = AuditEntry {
        subject: None,
        index: 42,
        part: 1,
        at_ms: 5,
        wall_ms: 1_700_000_000_000,
        kind: EventKind::Published,
        cluster: Some(cluster.id.clone()),
        server: Some("db2:3306".into()),
        recovery: Some(40),
        by: "quorate".into(),
        text: "db2:3306 is the primary and accepts writes".into(),
    };
    state.clusters.insert(cluster.id.clone(), cluster);
    state.recoveries.insert(40, recovery);
    (state, entry)
}

#[test]
fn an_event_names_the_old_and_the_new_primary() {
    let (state, entry) = state_after_failover();
    let event = serde_json::to_value(Event::from_entry(&state, &entry)).unwrap();
    let expected = serde_json::json!({
        "key": "42.1", "kind": "published", "time_ms": 1_700_000_000_000_u64, "cluster": "c", "alias": "orders",
        "server": "db2:3306", "by": "quorate", "text": "cluster orders: db2:3306 is the primary and accepts writes",
        "recovery": {
            "id": 40, "kind": "failover", "state": "running", "code": "DeadPrimaryAndSomeReplicas", "epoch": 2,
            "old_primary": "db1:3306", "new_primary": "db2:3306", "lost": "", "left_behind": ["db3:3306"], "reason": "",
        },
    });
    assert_eq!(event, expected);
}

#[test]
fn hooks_get_orchestrators_variables_and_placeholders() {
    let (state, entry) = state_after_failover();
    let variables = HookVariables::from_entry(&state, &entry);
    let environment: BTreeMap<&str, &str> = variables.environment().collect();
    for (name, value) in [
        ("ORC_FAILURE_TYPE", "DeadMasterAndSomeReplicas"),
        ("ORC_FAILED_HOST", "db1"),
        ("ORC_FAILED_PORT", "3306"),
        ("ORC_FAILURE_CLUSTER_ALIAS", "orders"),
        ("ORC_SUCCESSOR_HOST", "db2"),
        ("ORC_SUCCESSOR_PORT", "3306"),
        ("ORC_IS_SUCCESSFUL", "true"),
        ("ORC_COUNT_REPLICAS", "2"),
        ("ORC_REPLICA_HOSTS", "db2:3306,db3:3306"),
        ("ORC_LOST_REPLICAS", "db3:3306"),
        ("ORC_COMMAND", ""),
        ("QUORATE_KEY", "42.1"),
    ] {
        assert_eq!(environment.get(name), Some(&value), "{name}");
    }
    let plain = |value: &str| value.to_owned();
    assert_eq!(variables.fill("{failedHost}->{successorHost} {x} {", plain), "db1->db2 {x} {");
    // Braces that do not enclose a known name, such as those of JSON, are kept.
    let quoted = |value: &str| format!("<{value}>");
    assert_eq!(variables.fill(r#"{"a": "{slaveHosts}"}"#, quoted), r#"{"a": "<db2:3306,db3:3306>"}"#);
}

#[test]
fn an_unknown_event_kind_is_refused_with_a_suggestion() {
    let sink = |kind: &str| {
        let sink = serde_json::json!({"to": {"command": "x"}, "events": [kind]});
        BTreeMap::from([("pager".to_owned(), serde_json::from_value::<Sink>(sink).unwrap())])
    };
    assert_eq!(check(&sink("recovery_ended")), Ok(()));
    let message = check(&sink("publishd")).unwrap_err();
    assert!(message.contains("`publishd` for sink `pager`") && message.contains("published"), "{message}");
}

fn sink(json: serde_json::Value) -> Sink {
    serde_json::from_value(json).unwrap()
}

#[test]
fn events_are_selected_by_kind_and_outcome() {
    let (mut state, mut entry) = state_after_failover();
    entry.kind = EventKind::RecoveryEnded;
    for (ending, kinds, outcome, is_selected) in [
        (Ending::Succeeded, "failover", "succeeded", true),
        (Ending::Succeeded, "failover", "failed", false),
        (Ending::Succeeded, "switchover", "succeeded", false),
        (Ending::Cancelled, "failover", "failed", true),
        (Ending::Failed, "failover", "succeeded", false),
    ] {
        state.recoveries.get_mut(&40).unwrap().ending = Some(ending);
        let selection = serde_json::json!({"to": {"command": "x"}, "events": ["recovery_ended"], "kinds": [kinds], "outcome": outcome});
        assert_eq!(state.sink_selects(&sink(selection), &entry), is_selected, "{ending:?} {kinds} {outcome}");
    }
}

#[test]
fn a_selection_that_never_matches_is_refused() {
    for selection in [
        serde_json::json!({"to": {"command": "x"}, "outcome": "failed"}),
        serde_json::json!({"to": {"command": "x"}, "kinds": ["detection"]}),
        serde_json::json!({"to": {"store": "x"}, "kinds": ["failover"]}),
        serde_json::json!({"to": {"hooks": [{"command": "x", "events": ["alert"]}]}}),
    ] {
        assert!(check(&[("a".to_owned(), sink(selection.clone()))].into()).is_err(), "{selection}");
    }
}

#[test]
fn a_newer_primary_supersedes_what_is_retried() {
    let (mut state, entry) = state_after_failover();
    state.audit.push_back(entry.clone());
    let retried =
        Recipient { sink: sink(serde_json::json!({"to": {"command": "x"}})), on_failure: OnFailure::Retry };
    let once = Recipient { on_failure: OnFailure::Continue, ..retried.clone() };
    // Returns whether the event is superseded for: [a retried sink before its first attempt, a retried sink
    // after a failed attempt, a hook that is never retried].
    let superseded = |state: &State| {
        [(&retried, false), (&retried, true), (&once, false)]
            .map(|(recipient, has_failed)| is_superseded(state, recipient, entry.id(), has_failed))
    };
    // The event's own failover started epoch 2, so the event is current.
    state.clusters.values_mut().for_each(|cluster| cluster.epoch = 2);
    assert_eq!(superseded(&state), [false, false, false]);
    // A later failover started epoch 3. Only a delivery that has already failed is dropped.
    state.clusters.values_mut().for_each(|cluster| cluster.epoch = 3);
    assert_eq!(superseded(&state), [false, true, false]);
    // The later failover has its own event, which also replaces the first attempt.
    state.audit.push_back(AuditEntry { index: 50, recovery: Some(48), ..entry.clone() });
    assert_eq!(superseded(&state), [true, true, false]);
}
