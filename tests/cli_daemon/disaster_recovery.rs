//! Tests disaster recovery: after the majority is lost for good, one survivor or a backup becomes a new
//! group.

use std::fs;

use crate::node::{Group, quorate, until};

/// Asserts that the new group works, has kept its policy, and has automatic recoveries off until an operator
/// enables them.
fn assert_new_group_works(group: &Group, n: usize, lag: u64) {
    until("the node is the leader of the new group", || group.at(n, &["clusters"]).code == 0);
    let policy = group.json(n, &["policy", "get"]);
    assert_eq!(policy["settings"]["lag_s"], lag);
    let settings = group.json(n, &["settings"]);
    assert_eq!(settings["recoveries"]["enabled"], false, "{settings}");
    let enabled = group.at(n, &["recoveries-enabled", "on"]);
    assert_eq!(enabled.code, 0, "{}", enabled.err);
}

#[test]
fn a_survivor_is_rebuilt_only_with_the_word_unsafe_and_only_stopped() {
    let mut group = Group::start(3, None);
    group.init();
    group.wait_for_leader();
    until("the policy is set", || group.at(1, &["policy", "set", "lag_s=33"]).code == 0);
    until("node 2 has the new policy", || {
        group.at(2, &["policy", "get", "lag_s", "--stale"]).out.contains("33")
    });
    let config = group.nodes[1].config();
    let running = quorate(&["nodes", "rebuild", "--unsafe", "--config", &config]);
    assert_eq!(running.code, 1, "a running node is not rebuilt: {}", running.out);
    for node in &mut group.nodes {
        node.kill();
    }
    let without_flag = quorate(&["nodes", "rebuild", "--config", &config]);
    assert_eq!(without_flag.code, 2, "{}", without_flag.err);
    let rebuilt = quorate(&["nodes", "rebuild", "--unsafe", "--config", &config, "--json"]);
    assert_eq!(rebuilt.code, 0, "{}", rebuilt.err);
    let rebuilt: serde_json::Value = serde_json::from_str(&rebuilt.out).unwrap();
    assert_eq!(rebuilt["generation"], 2, "{rebuilt}");
    group.nodes[1].start();
    assert_new_group_works(&group, 2, 33);
    // A lost node that comes back must not join the new group.
    group.nodes[0].start();
    let status = group.json(2, &["nodes", "status"]);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 1, "{status}");
}

#[test]
fn a_backup_becomes_a_group() {
    let mut group = Group::start(1, None);
    group.init();
    group.wait_for_leader();
    until("the policy is set", || group.at(1, &["policy", "set", "lag_s=44"]).code == 0);
    let backup = group.folder.path().join("backup");
    let backup = backup.to_str().unwrap();
    let output = group.at(1, &["nodes", "backup", backup]);
    assert_eq!(output.code, 0, "{}", output.err);
    assert!(
        !fs::read(backup).unwrap().windows(11).any(|w| w == b"canary-5b1d"),
        "a password is in the backup"
    );
    group.add_node();
    let config = group.nodes[1].config();
    let running = quorate(&["nodes", "restore", "--config", &config, backup]);
    assert_eq!(running.code, 1, "a running node is not restored: {}", running.out);
    group.nodes[1].kill();
    let used = quorate(&["nodes", "restore", "--config", &group.nodes[0].config(), backup]);
    assert_eq!(used.code, 1, "a used directory is not overwritten: {}", used.out);
    fs::remove_dir_all(group.nodes[1].folder.join("data")).unwrap();
    let broken = group.folder.path().join("broken");
    fs::write(&broken, "nonsense").unwrap();
    let output = quorate(&["nodes", "restore", "--config", &config, broken.to_str().unwrap()]);
    assert_eq!(output.code, 1, "{}", output.out);
    assert!(output.err.contains("broken was not restored"), "{}", output.err);
    let output = quorate(&["nodes", "restore", "--config", &config, backup]);
    assert_eq!(output.code, 0, "{}", output.err);
    group.nodes[1].start();
    assert_new_group_works(&group, 2, 44);
}
