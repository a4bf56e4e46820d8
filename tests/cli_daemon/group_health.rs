//! What the group says about its own nodes.

use std::{
    fs,
    net::TcpListener,
    time::{Duration, Instant},
};

use crate::node::{Group, quorate, until};

fn running() -> (Group, usize) {
    let group = Group::start(3, None);
    group.init();
    let leader = group.wait_for_leader();
    (group, leader)
}

#[test]
fn a_dead_leader_and_a_lost_quorum_are_problems_and_events() {
    let (mut group, old) = running();
    let other = old % 3 + 1;
    let shows =
        |group: &Group, args: &[&str], text: &str| until(text, || group.at(other, args).out.contains(text));
    let events = ["events", "--since", "1h", "--kind", "group"];
    group.nodes[old - 1].kill();
    shows(&group, &["problems"], "NodeDown");
    shows(&group, &events, &format!("node {old} does not respond"));
    assert_eq!(group.at(other, &["events", "--until", "1h"]).out, "");

    let third = other % 3 + 1;
    group.nodes[third - 1].signal("STOP");
    shows(&group, &["problems", "--stale"], "NoQuorum");
    // Only an outage that is longer than an election is recorded.
    let lost = Instant::now();
    until("the quorum has been lost for a while", || lost.elapsed() > Duration::from_secs(6));
    group.nodes[third - 1].signal("CONT");
    shows(&group, &events, "the group had no quorum");
}

#[test]
fn a_datacenter_that_is_configured_later_applies() {
    let (mut group, leader) = running();
    let node = &mut group.nodes[leader % 3];
    node.kill();
    let config = fs::read_to_string(node.config()).unwrap();
    let rest: Vec<&str> = config.lines().filter(|line| !line.starts_with("datacenter")).collect();
    fs::write(node.config(), format!("datacenter = \"far\"\n{}", rest.join("\n"))).unwrap();
    node.start();
    until("the datacenter is shown", || group.at(leader, &["nodes", "status"]).out.contains("far"));
}

#[test]
fn a_silent_first_endpoint_does_not_use_up_the_timeout() {
    let (group, leader) = running();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints =
        format!("{},127.0.0.1:{}", silent.local_addr().unwrap(), group.nodes[leader - 1].client_port);
    // A write whose connection goes silent has an unknown outcome, so it must never be sent there.
    let output = quorate(&["--endpoint", &endpoints, "--timeout", "6s", "policy", "set", "lag_s=11"]);
    assert_eq!(output.code, 0, "{}", output.err);
}
