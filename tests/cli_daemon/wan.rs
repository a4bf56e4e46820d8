//! Checks that a group with the WAN timing profile forms, survives the loss of its leader, and keeps
//! acknowledged changes.

use std::fs;

use crate::node::{Group, until};

#[test]
fn a_group_with_the_wan_profile_survives_its_leader() {
    let mut group = Group::prepared(3, None, |node| {
        let text = fs::read_to_string(node.config()).unwrap();
        fs::write(node.config(), format!("profile = \"wan\"\n{text}")).unwrap();
    });
    group.init();
    let leader = group.wait_for_leader();
    until("a change is accepted", || group.at(leader, &["policy", "set", "lag_s=17"]).code == 0);
    group.nodes[leader - 1].kill();
    let other = leader % 3 + 1;
    until("another node is the leader", || {
        let output = group.at(other, &["nodes", "status", "--json", "--timeout", "5s"]);
        let status: serde_json::Value = serde_json::from_str(&output.out).unwrap_or_default();
        status["leader"].as_u64().is_some_and(|id| id as usize != leader)
    });
    until("a change is accepted", || group.at(other, &["policy", "set", "drain_deadline_ms=9000"]).code == 0);
    // A restarted node catches up without an operator's help.
    group.nodes[leader - 1].start();
    until("the restarted node has caught up", || {
        let output = group.at(leader, &["--stale", "policy", "get"]);
        output.out.contains("9000") && output.out.contains("17")
    });
}
