//! A cluster with accounts of its own: its adoption, the rotation of both accounts, and what `check` says meanwhile.

use std::fs;

use quorate_model::server::Flavor;
use serde_json::Value;

use crate::servers::{Install, Server, grants, one_at_a_time};
use test_support::node::{Group, Node, until};

const SET: &str = "[credentials.billing]\n\
    servers = { user_file = 'own.user', password_file = 'own.password' }\n\
    replication = { user_file = 'replica.user', password_file = 'replica.password' }\n";

async fn create_accounts(servers: &[Server], flavor: Flavor, name: &str) {
    let grants = grants(flavor).join("; ").replace("'quorate'@", &format!("'{name}'@"));
    let replica = format!("{name}_repl");
    servers[0].sql(&format!("CREATE USER {name} IDENTIFIED BY '{name}-pw'; {grants}")).await;
    servers[0]
        .sql(&format!(
            "CREATE USER {replica} IDENTIFIED BY '{name}-pw'; GRANT REPLICATION SLAVE ON *.* TO {replica}"
        ))
        .await;
    let granted = format!("SELECT Repl_slave_priv FROM mysql.user WHERE user='{replica}'");
    for server in servers {
        server.until("the accounts arrive", &granted, |value| value == Some("Y")).await;
    }
}

fn write_accounts(node: &Node, name: &str) {
    for (file, suffix) in
        [("own.user", ""), ("own.password", "-pw"), ("replica.user", "_repl"), ("replica.password", "-pw")]
    {
        fs::write(node.folder.join(file), format!("{name}{suffix}\n")).unwrap();
    }
}

fn define_set(node: &Node) {
    write_accounts(node, "first");
    fs::write(node.config(), fs::read_to_string(node.config()).unwrap() + SET).unwrap();
    node.signal("HUP");
    until("the set is loaded", || node.log().contains("the passwords were reloaded"));
}

fn findings(group: &Group) -> String {
    let report: Value = serde_json::from_str(&group.at(1, &["check", "bills", "--json"]).out).unwrap();
    report["findings"].to_string()
}

async fn own_accounts(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(install) = Install::find(flavor) else { return };
    let mut servers = [Server::start(&install, 1, &[]).await, Server::start(&install, 2, &[]).await];
    servers[1].replicate_from(&servers[0]).await;
    create_accounts(&servers, flavor, "first").await;
    create_accounts(&servers, flavor, "second").await;
    for server in &servers {
        server.sql("SET GLOBAL general_log_file='logins.log'; SET GLOBAL general_log=ON").await;
    }
    let group =
        Group::prepared(3, None, |node| node.environment.push(("QUORATE_LOG_FORMAT".into(), "json".into())));
    group.init();
    super::allow_failovers_without_semi_sync(&group);
    let late = group.wait_for_leader() % 3;
    let [first, second] = [0, 1].map(|n| servers[n].address().to_string());
    let discover = ["discover", &first, "--alias", "bills", "--credentials", "billing"];
    assert!(group.at(1, &discover).err.contains("[credentials.billing]"));
    group.nodes.iter().filter(|node| node.id != late + 1).for_each(define_set);
    group.json(1, &discover);
    assert_eq!(group.json(2, &["credentials"])[0]["credentials"], "billing");
    let shows = |text: &str| until(text, || findings(&group).contains(text));
    shows("has no `[credentials.billing]`");
    assert!(group.at(1, &["credentials", "bills", "billing"]).err.contains("[credentials.billing]"));
    define_set(&group.nodes[late]);
    let sessions = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='first'";
    servers[0].until("every node has logged in", sessions, |count| count >= Some("6")).await;

    servers[0].sql("ALTER USER first IDENTIFIED BY 'other'").await;
    shows("a new one fails");
    group.nodes.iter().for_each(|node| write_accounts(node, "second"));
    for server in &servers {
        server.until("the old account is no longer used", sessions, |count| count == Some("0")).await;
    }
    servers[0].sql("DROP USER first, first_repl").await;

    group
        .nodes
        .iter()
        .for_each(|node| fs::write(node.folder.join("replica.password"), "x".repeat(97)).unwrap());
    shows("the replication password is too long");
    until("a switchover is refused", || {
        group.at(1, &["switchover", "bills", "--dry-run", "--json"]).out.contains("too long")
    });
    group.nodes.iter().for_each(|node| write_accounts(node, "second"));
    until("the problems end", || group.json(1, &["problems"]) == Value::Array(vec![]));
    group.json(1, &["switchover", "bills", "--to", &second]);
    let dumps = "SELECT MAX(USER) FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
    servers[1].until("the old primary replicates", dumps, |user| user == Some("second_repl")).await;

    for server in &servers {
        let log = String::from_utf8_lossy(&fs::read(server.data().join("logins.log")).unwrap()).into_owned();
        let has_login = |user: &str| log.contains(&format!("Connect\t{user}@"));
        assert!(
            has_login("second") && !has_login("quorate") && !has_login("repl"),
            "only its own accounts are tried"
        );
    }
    assert!(group.at(1, &["credentials", "bills", "default", "--json"]).err.contains("LOGIN_FAILED"));
    until("a failover is possible", || group.json(1, &["problems"]) == Value::Array(vec![]));
    servers[1].kill();
    until("the cluster fails over", || group.json(1, &["clusters"])[0]["primary"] == first.as_str());

    let logs: String = group.nodes.iter().map(Node::log).collect();
    let lines: Vec<Value> = logs.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(lines.iter().any(|line| line["server"] == first.as_str()
        && line["cluster"].is_string()
        && line["recovery"].is_u64()));
    assert!(!logs.contains("Some(") && !logs.contains("-pw"), "{logs}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql() {
    own_accounts(Flavor::MySql).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    own_accounts(Flavor::MariaDb).await;
}
