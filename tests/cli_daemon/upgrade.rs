//! Tests holding the feature level and finishing an upgrade. The scenario `upgrade-rollback` does so with the
//! binaries of earlier releases.

use quorate_core::{migrate::OLDEST_LEVEL, replicated::state::FEATURE_LEVEL};
use quorate_raft::{Options, rebuild_unsafe};

use crate::node::{Group, until};

fn holding_group(count: usize) -> Group {
    let hold = ("QUORATE_HOLD_UPGRADE".to_owned(), "true".to_owned());
    let group = Group::prepared(count, None, |node| node.environment.push(hold.clone()));
    group.init();
    until("the new group has the level of its release", || has_upgrade(&group, 1, "finished", FEATURE_LEVEL));
    group
}

fn has_upgrade(group: &Group, n: usize, phase: &str, level: u32) -> bool {
    let output = group.at(n, &["nodes", "status", "--json"]);
    serde_json::from_str::<serde_json::Value>(&output.out)
        .is_ok_and(|status| status["upgrade"]["phase"] == phase && status["feature_level"] == level)
}

#[test]
fn a_new_group_is_not_held_at_the_first_level() {
    let group = holding_group(3);
    let finish = || group.at(2, &["nodes", "finish-upgrade"]);
    until("there is nothing to finish", || finish().out.contains("already finished"));
}

#[test]
fn a_held_level_rises_when_the_upgrade_is_finished_and_every_node_responds() {
    let mut group = holding_group(1);
    group.nodes[0].kill();
    let options = Options::new(1, "demo", group.nodes[0].folder.join("data"));
    let lower_level = rebuild_unsafe(&options, |state| {
        (state.feature_level, state.policy.unprotected_silence_ms) = (OLDEST_LEVEL, 0)
    });
    tokio::runtime::Runtime::new().unwrap().block_on(lower_level).unwrap();
    group.nodes[0].start();
    let member = format!("2={}", group.add_node());
    until("node 2 is a learner", || {
        let added = group.at(1, &["nodes", "add", &member]);
        added.code == 0 || added.err.contains("already")
    });
    until("the upgrade is held", || has_upgrade(&group, 1, "held", OLDEST_LEVEL));

    group.nodes[1].kill();
    let refused = group.at(1, &["nodes", "finish-upgrade"]);
    assert!(refused.code == 1 && refused.err.contains("node 2 did not respond"), "{}", refused.err);
    until("the upgrade is still held", || has_upgrade(&group, 1, "held", OLDEST_LEVEL));

    group.nodes[1].start();
    until("the upgrade can be finished", || group.at(1, &["nodes", "finish-upgrade"]).code == 0);
    until("the upgrade is finished", || has_upgrade(&group, 2, "finished", FEATURE_LEVEL));
    let events = group.at(1, &["events"]).out;
    assert!(
        events.contains("the upgrade has set the safe defaults: unprotected_silence_ms 0 -> 5000"),
        "{events}"
    );
}
