//! Checks the CLI's errors for topologies that cannot be adopted and for unknown names, against real servers.

use std::fs;

use serde_json::Value;

use crate::servers::{Install, PASSWORD, REPL_PASSWORD, Server, one_at_a_time};
use quorate_model::server::Flavor;
use test_support::node::{Group, until};

/// Starts a group of one node that manages no cluster.
fn single_node_group() -> Group {
    let group = Group::with_passwords(1, PASSWORD, REPL_PASSWORD);
    group.init();
    group.wait_for_leader();
    group
}

/// Asserts that discovery fails with `reason`, that its message contains all `fragments`, and that no cluster
/// is adopted.
fn assert_discovery_refused(group: &Group, seed: &Server, reason: &str, fragments: &[&str]) {
    let output = group.at(1, &["discover", &seed.address().to_string(), "--json"]);
    let error: Value =
        serde_json::from_str(&output.err).unwrap_or_else(|_| panic!("{}{}", output.out, output.err));
    assert_eq!((output.code, &error["error"]["reason"]), (1, &reason.into()), "{error}");
    let text = error["error"]["text"].as_str().unwrap();
    eprintln!("{reason}: {text}");
    for fragment in fragments {
        assert!(text.contains(fragment), "{text}\nlacks {fragment}");
    }
    assert_eq!(group.json(1, &["clusters"]), Value::Array(vec![]), "a refused discovery must adopt nothing");
}

/// Points `replica` at `source` without waiting for a connection, which may be impossible in these
/// topologies.
async fn point(replica: &Server, source: &Server) {
    let port = source.port;
    let sql = match replica.install.flavor {
        Flavor::MySql => format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='repl', \
             SOURCE_PASSWORD='{REPL_PASSWORD}', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1; START REPLICA"
        ),
        Flavor::MariaDb => format!(
            "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={port}, MASTER_USER='repl', \
             MASTER_PASSWORD='{REPL_PASSWORD}', MASTER_USE_GTID=slave_pos; START SLAVE"
        ),
    };
    replica.sql(&sql).await;
}

async fn reset_replication(replica: &Server) {
    let noun = if replica.install.flavor == Flavor::MySql { "REPLICA" } else { "SLAVE" };
    replica.sql(&format!("STOP {noun}; RESET {noun} ALL")).await;
}

pub async fn bad_topologies(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let group = single_node_group();
    let one = Server::start(&install, 1, &[]).await;
    let here = one.address().to_string();
    one.sql("SET GLOBAL read_only=ON").await;
    assert_discovery_refused(
        &group,
        &one,
        "INVALID_ARGUMENT",
        &[&here, "has no source and no replicas", "make it writable"],
    );
    one.sql("SET GLOBAL read_only=OFF").await;
    assert_eq!(group.json(1, &["discover", &here, "--dry-run"])["primary"], here.as_str());

    let grant = if flavor == Flavor::MySql { "REPLICATION CLIENT" } else { "SLAVE MONITOR" };
    // On MySQL 5.7 the account has SUPER, which includes that grant.
    let held = if install.is_mysql_5_7() { "REPLICATION CLIENT, SUPER" } else { grant };
    one.sql(&format!("SET sql_log_bin=0; REVOKE {held} ON *.* FROM 'quorate'@'%'")).await;
    assert_discovery_refused(&group, &one, "LOGIN_FAILED", &[&here, &format!("GRANT {grant} ON *.* TO")]);
    one.sql(&format!("SET sql_log_bin=0; GRANT {held} ON *.* TO 'quorate'@'%'")).await;

    // A second server with server_id 1. Its replication cannot start, but the channel exists.
    let mut twin = Server::start(&install, 1, &[]).await;
    let there = twin.address().to_string();
    point(&twin, &one).await;
    assert_discovery_refused(
        &group,
        &twin,
        "DUPLICATE_SERVER_ID",
        &["server_id 1 ", &here, &there, "Change it on one of them"],
    );

    twin.sql("SET GLOBAL server_id=2").await;
    if flavor == Flavor::MySql {
        reset_replication(&twin).await;
        twin.kill();
        fs::copy(one.data().join("auto.cnf"), twin.data().join("auto.cnf")).unwrap();
        twin.boot().await;
        twin.sql("SET GLOBAL server_id=2").await;
        point(&twin, &one).await;
        assert_discovery_refused(&group, &twin, "DUPLICATE_SERVER_ID", &["server_uuid ", &here, &there]);
        reset_replication(&twin).await;
        twin.kill();
        fs::remove_file(twin.data().join("auto.cnf")).unwrap();
        twin.boot().await;
        twin.sql("SET GLOBAL server_id=2").await;
        point(&twin, &one).await;
    }

    // With only one writable server, a loop of two would be adopted as a co-primary pair.
    twin.sql("SET GLOBAL read_only=OFF").await;
    point(&one, &twin).await;
    assert_discovery_refused(&group, &one, "REPLICATION_LOOP", &["form a replication loop", &here, &there]);
    reset_replication(&one).await;
    reset_replication(&twin).await;
    unknown_names(&group, &one, &twin).await;
}

/// Checks that unknown names get a suggestion, and that discovering an adopted cluster again does not change
/// it.
async fn unknown_names(group: &Group, one: &Server, two: &Server) {
    two.replicate_from(one).await;
    group.json(1, &["discover", &two.address().to_string(), "--alias", "orders"]);
    let member = one.address().to_string();
    let digits = (0..10).map(|digit| format!("{}{digit}", &member[..member.len() - 1]));
    let similar = digits
        .into_iter()
        .find(|similar| *similar != member && *similar != two.address().to_string())
        .unwrap();
    for (args, expected) in [
        (vec!["topology", "ordres"], "did you mean orders"),
        (vec!["switchover", "ordres"], "did you mean orders"),
        (vec!["switchover", "orders", "--to", &similar], &member),
        (vec!["forget", "--server", &similar], &member),
        (vec!["promotion-rule", &similar, "must_not"], &member),
        (vec!["recovery", "77"], "77"),
    ] {
        let output = group.at(1, &args);
        eprintln!("{args:?}: {}", output.err.trim());
        assert_eq!(output.code, 1, "{args:?}: {}{}", output.out, output.err);
        assert!(output.err.contains(expected), "{args:?}: {}\nlacks {expected}", output.err);
    }
    let rediscovered = group.at(1, &["discover", &member, "--alias", "other"]);
    assert_eq!(rediscovered.code, 0, "{}", rediscovered.err);
    let shown = [rediscovered.out, rediscovered.err].concat();
    assert!(shown.contains("keeps the name orders; rename it with `quorate alias orders other`"), "{shown}");
    assert_eq!(group.json(1, &["clusters"]).as_array().unwrap().len(), 1, "the cluster is adopted only once");
    until("both members are healthy", || {
        let tree = group.json(1, &["topology", "orders"]).to_string();
        tree.matches("\"status\":\"ok\"").count() == 2
    });
}
