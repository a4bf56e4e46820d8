//! What happens to nodes over the years: they move, come back from an older copy, and restart.

use std::{fs, process::Command};

use test_support::{
    node::{Group, Node, until},
    ports::free_port,
};

fn running() -> Group {
    let group = Group::start(3, None);
    group.init();
    group.wait_for_leader();
    group
}

/// Gives a stopped node another port, and returns its `ID=HOST:PORT`.
fn relocate(node: &mut Node) -> String {
    let (old, new) = (node.node_port, free_port());
    let text = fs::read_to_string(node.config()).unwrap().replace(&format!(":{old}\""), &format!(":{new}\""));
    fs::write(node.config(), text).unwrap();
    node.node_port = new;
    format!("{}=127.0.0.1:{new}", node.id)
}

fn wait_until_whole(group: &Group) {
    until("every node follows the leader at its present address", || {
        let status: serde_json::Value =
            serde_json::from_str(&group.at(1, &["nodes", "status", "--json"]).out).unwrap_or_default();
        group.nodes.iter().enumerate().all(|(at, node)| {
            let shown = &status["nodes"][at];
            shown["address"] == format!("127.0.0.1:{}", node.node_port)
                && (shown["role"] == "leader" || shown["role"] == "follower")
        })
    });
}

#[test]
fn a_moved_node_names_the_command_that_brings_it_back() {
    let mut group = running();
    group.nodes[2].kill();
    let moved = relocate(&mut group.nodes[2]);
    group.nodes[2].start();
    until("the node warns", || group.nodes[2].log().contains(&format!("quorate nodes replace 3 {moved}")));
    until("the address is changed", || group.at(1, &["nodes", "replace", "3", &moved]).code == 0);
    wait_until_whole(&group);
}

#[test]
fn a_group_whose_addresses_have_all_changed_comes_back() {
    let mut group = running();
    group.nodes.iter_mut().for_each(Node::kill);
    let moved: Vec<String> = group.nodes.iter_mut().map(relocate).collect();
    group.nodes.iter_mut().for_each(Node::start);
    for (id, moved) in [("2", &moved[1]), ("3", &moved[2])] {
        until("the address is changed", || {
            group.at(1, &["nodes", "replace", id, moved]).out.contains("now has")
        });
    }
    wait_until_whole(&group);
}

#[test]
fn a_follower_from_an_older_copy_is_a_lasting_problem() {
    let mut group = Group::prepared(3, None, |node| {
        // Only the leader that got the acknowledgement can notice the loss.
        fs::write(
            node.config(),
            format!("profile = \"wan\"\n{}", fs::read_to_string(node.config()).unwrap()),
        )
        .unwrap();
    });
    group.init();
    let leader = group.wait_for_leader();
    let at = leader % 3;
    let (data, copy) = (group.nodes[at].folder.join("data"), group.folder.path().join("copy"));
    group.nodes[at].kill();
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    group.nodes[at].start();
    group.json(leader, &["policy", "set", "lag_s=11"]);
    until("the follower has acknowledged the change", || {
        let status = group.json(leader, &["nodes", "status"]);
        status["nodes"][at]["applied"] == status["log_index"]
    });
    group.nodes[at].kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    group.nodes[at].start();
    let has_problem = || group.json(leader, &["problems"]).to_string().contains("NodeLacksLog");
    until("the loss is a problem", has_problem);
    for _ in 0..20 {
        assert!(has_problem());
        assert_eq!(group.json(leader, &["nodes", "status"])["nodes"][at]["role"], "unreachable");
    }
    let other = (6 - leader - (at + 1)).to_string();
    until("the follower knows", || group.nodes[at].log().contains("it no longer votes"));
    until("the leader hands over", || group.at(leader, &["nodes", "transfer-leader", &other]).code == 0);
    until("the next leader has the problem too", has_problem);
    let refused = group.at(leader, &["nodes", "remove", &other]);
    assert!(refused.err.contains("would lose its quorum"), "{}", refused.err);
}

/// Writes an entry, and returns how far the log time is behind the wall clock, in milliseconds.
fn log_time_offset(group: &Group, lag_s: u32) -> i64 {
    until("a change is made", || group.at(1, &["policy", "set", &format!("lag_s={lag_s}")]).code == 0);
    let events = group.json_lines(1, &["events", "-n", "1"]);
    events[0]["time_ms"].as_i64().unwrap() - events[0]["log_ms"].as_i64().unwrap()
}

#[test]
fn log_time_passes_across_a_change_of_leader_and_a_restart_of_all_nodes() {
    let mut group = running();
    let first = log_time_offset(&group, 11);
    let has_saved = |node: &Node| {
        let mut folders = fs::read_dir(node.folder.join("data")).unwrap();
        folders.any(|folder| folder.unwrap().path().join("log-time.json").exists())
    };
    until("every node has saved the time", || group.nodes.iter().all(has_saved));
    // The passing of time is what is tested.
    let quiet = || std::thread::sleep(std::time::Duration::from_secs(4));
    quiet();
    until("the leader hands over", || group.at(1, &["nodes", "transfer-leader"]).code == 0);
    let second = log_time_offset(&group, 12);
    group.nodes.iter_mut().for_each(Node::kill);
    quiet();
    group.nodes.iter_mut().for_each(Node::start);
    let third = log_time_offset(&group, 13);
    assert!((second - first).abs() < 3_000 && (third - second).abs() < 3_000, "{first} {second} {third}");
}
