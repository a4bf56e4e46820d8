//! Runs the real daemon without any database servers. The tests cover creating a group, requests to any node,
//! restarts, disaster recovery, and the errors of a failed start.
#![allow(clippy::unwrap_used)] // tests fail by panicking

mod bad_input;
mod disaster_recovery;
mod disk_full;
mod flags;
mod formation;
mod group_health;
mod hangs;
mod renewal;
mod startup;
mod systemd;
mod tls;
mod unattended;
mod upgrade;
mod wan;

use std::os::unix::fs::PermissionsExt as _;
use test_support::certificates;
use test_support::node;

use node::{Group, until};
use quorate_core::replicated::state::FEATURE_LEVEL;

#[test]
fn a_group_is_made_once_and_any_node_answers() {
    let group = Group::start(3, None);
    let before = group.at(1, &["clusters"]);
    assert_eq!(before.code, 4, "{}", before.err);
    assert!(before.err.contains("is not in a group yet"), "{}", before.err);
    let status = group.at(1, &["nodes", "status"]);
    assert!(status.out.contains("is not initialised"), "{} {}", status.out, status.err);
    assert_eq!(status.code, 4);

    let created = group.init();
    assert_eq!(
        group.json(1, &["nodes", "status"])["feature_level"],
        FEATURE_LEVEL,
        "as soon as `init` returns"
    );
    assert_eq!((created["group"].as_str(), created["nodes"].as_array().unwrap().len()), (Some("demo"), 3));
    group.wait_for_leader();
    let again = group.at(2, &group.init_args());
    assert_eq!(again.code, 1, "{}", again.err);
    assert!(again.err.contains("already") && again.err.contains("nodes add"), "{}", again.err);

    until("node 2 knows the version of every node", || {
        let status = group.json(2, &["nodes", "status"]);
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().all(|n| n["version"] == env!("CARGO_PKG_VERSION") && n["feature_level"] == FEATURE_LEVEL)
    });

    // A change made through any node is immediately visible through another.
    for (n, lag) in [(1, "11"), (2, "12"), (3, "13")] {
        let set = group.at(n, &["policy", "set", &format!("lag_s={lag}")]);
        assert_eq!(set.code, 0, "node {n}: {}", set.err);
        let other = n % 3 + 1;
        let read = group.json(other, &["policy", "get"]);
        assert_eq!(read["settings"]["lag_s"].to_string(), lag, "set at {n}, read at {other}");
    }
    for n in 1..=3 {
        let file = group.folder.path().join(format!("backup{n}"));
        until("a backup is taken through any node", || {
            group.at(n, &["nodes", "backup", file.to_str().unwrap()]).code == 0
        });
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    let one = group.json(1, &["policy", "get", "lag_s"]);
    assert_eq!(one["settings"], serde_json::json!({"lag_s": 13}));
    let events = group.json_lines(3, &["events"]);
    let policy = events.iter().filter(|e| e["kind"] == "policy").count();
    assert_eq!(policy, 3);
    assert!(events.iter().all(|e| e["by"] == "anna" || e["kind"] != "policy"), "{events:?}");
}

#[test]
fn a_group_outlives_a_lost_node_and_a_restart_of_all() {
    let mut group = Group::start(3, None);
    group.init();
    let leader = group.wait_for_leader();
    group.nodes[leader - 1].kill();
    let others: Vec<usize> = (1..=3).filter(|n| *n != leader).collect();
    until("a change is accepted without the lost node", || {
        group.at(others[0], &["policy", "set", "lag_s=20"]).code == 0
    });
    // A follower learns of the commit only after the leader has answered.
    until("the last node has applied the change", || {
        group.at(others[1], &["policy", "get", "lag_s", "--stale"]).out.contains("20")
    });
    group.nodes[others[0] - 1].kill();
    let alone = group.at(others[1], &["policy", "set", "lag_s=21"]);
    assert_eq!(alone.code, 4, "{}", alone.err);
    let status = group.at(others[1], &["nodes", "status"]);
    assert!(status.code == 4 && status.out.contains("no leader"), "{} {}", status.out, status.err);
    let stale = group.at(others[1], &["policy", "get", "lag_s", "--stale"]);
    assert!(stale.out.contains("20"), "{} {}", stale.out, stale.err);
    group.nodes[others[1] - 1].kill();
    for node in &mut group.nodes {
        node.start();
    }
    group.wait_for_leader();
    let read = group.json(1, &["policy", "get"]);
    assert_eq!(read["settings"]["lag_s"], 20);
}

#[test]
fn the_office_is_handed_over_and_members_come_and_go() {
    let mut group = Group::start(3, None);
    group.init();
    let leader = group.wait_for_leader();
    let next = leader % 3 + 1;
    let moved = group.at(leader, &["nodes", "transfer-leader", &next.to_string()]);
    assert_eq!(moved.code, 0, "{}", moved.err);
    until("the leadership is transferred", || group.leader() == Some(next));
    let address = group.add_node();
    let added = group.at(1, &["nodes", "add", &format!("4={address}")]);
    assert_eq!(added.code, 0, "{}", added.err);
    let votes = group.at(2, &["nodes", "make-voter", "4"]);
    assert_eq!(votes.code, 0, "a new learner can be made a voter at once: {}", votes.err);
    let gone = group.at(2, &["nodes", "remove", "1"]);
    assert_eq!(gone.code, 0, "{}", gone.err);
    let status = group.json(4, &["nodes", "status"]);
    let ids: Vec<u64> =
        status["nodes"].as_array().unwrap().iter().map(|n| n["id"].as_u64().unwrap()).collect();
    assert_eq!(ids, [2, 3, 4]);
    let unknown = group.at(2, &["nodes", "remove", "9"]);
    assert_eq!(unknown.code, 1, "{}", unknown.err);
    let absent = group.at(2, &["nodes", "add", "9=127.0.0.1:1"]);
    assert!(absent.err.contains("start it") && !absent.err.contains("create"), "{}", absent.err);
    let events = group.json_lines(2, &["events", "--kind", "group"]);
    for action in [
        "transfer the leadership",
        "add node 4",
        "make node 4 a voter",
        "remove node 1",
        "node 9 did not succeed",
    ] {
        let is_audited =
            events.iter().any(|e| e["by"] == "anna" && e["text"].as_str().unwrap().contains(action));
        assert!(is_audited, "{action}: {events:?}");
    }

    // The removed node is still running, and can only try to forward the request to the leader.
    let response = group.at(1, &["clusters", "--json"]);
    assert_eq!(response.code, 4, "{}", response.err);
    assert!(
        ["NOT_A_MEMBER", "NO_LEADER"].iter().any(|reason| response.err.contains(reason)),
        "{}",
        response.err
    );
}
