//! Checks that with the default of `[servers] tls`, a replica gets no connection until an operator names it.

use std::fs;

use super::recorder::Recorder;
use crate::servers::{Install, PASSWORD, REPL_PASSWORD, Server, my_cnf::because, one_at_a_time};
use quorate_model::server::Flavor;
use test_support::node::{Group, free_port, require_eventually, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_reports_a_host_is_left_alone_until_it_is_named() {
    let _guard = one_at_a_time().await;
    let Some(install) = Install::find(Flavor::MariaDb) else { return };
    let primary = Server::start(&install, 1, &[]).await;
    let member = Server::start(&install, 3, &[]).await;
    member.replicate_from(&primary).await;
    let group = Group::with_passwords(1, PASSWORD, REPL_PASSWORD);
    assert!(!fs::read_to_string(group.nodes[0].config()).unwrap().contains("tls ="));
    group.init();
    until("the policy is set", || group.at(1, &["policy", "set", "inventory_interval_ms=1000"]).code == 0);
    group.json(1, &["discover", &primary.address().to_string(), "--alias", "orders"]);

    let port = free_port();
    let reported = because("a recorder stands in front of it", [format!("--report-port={port}")]);
    let stranger = Server::start(&install, 2, &reported).await;
    let recorder = Recorder::start(port, stranger.port).await;
    stranger.replicate_from(&primary).await;
    let address = format!("127.0.0.1:{port}");
    require_eventually("it is a problem", || {
        group.at(1, &["problems"]).out.contains(&format!("quorate discover {address}"))
    });
    for command in ["check", "plan", "topology"] {
        group.at(1, &[command, "orders"]);
    }
    group.at(1, &["switchover", "orders", "--to", &address, "--dry-run"]);
    assert_eq!(recorder.bytes(), [0_u8; 0], "a node has connected to it");

    group.json(1, &["discover", &address]);
    require_eventually("it is a member", || group.json(1, &["clusters"])[0]["members"] == 3);
    require_eventually("the problem is gone", || !group.at(1, &["problems"]).out.contains("UnnamedReplica"));
}
