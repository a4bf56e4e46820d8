//! Quorate leaves each server as its shop has configured it.

use mysql_async::prelude::Queryable;
use quorate_model::server::Flavor;

use crate::{
    client::TestEnv,
    servers::{Install, REPL_PASSWORD, Server, one_at_a_time},
};
use test_support::node::until;

const OPTIONS: &str = "SELECT CONCAT_WS(' ', CHANNEL_NAME, SSL_ALLOWED, CONNECTION_RETRY_INTERVAL, CONNECTION_RETRY_COUNT, \
    COMPRESSION_ALGORITHM, PRIVILEGE_CHECKS_USER, REQUIRE_ROW_FORMAT, REQUIRE_TABLE_PRIMARY_KEY_CHECK, NETWORK_INTERFACE) \
    FROM performance_schema.replication_connection_configuration \
    JOIN performance_schema.replication_applier_configuration USING (CHANNEL_NAME)";
const OWN_TABLES: &str = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate'";
const ROWS: &str = "SELECT COUNT(*) FROM app.t";

/// Returns the statements that create and start a channel with these further options.
fn channel(flavor: Flavor, name: &str, source: &Server, options: &str) -> String {
    let login = format!(
        "SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='repl', SOURCE_PASSWORD='{REPL_PASSWORD}'{options}",
        source.address().port
    );
    match flavor {
        Flavor::MySql => format!(
            "CHANGE REPLICATION SOURCE TO {login}, SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1 FOR CHANNEL '{name}'; \
             START REPLICA FOR CHANNEL '{name}'"
        ),
        Flavor::MariaDb => format!(
            "CHANGE MASTER '{name}' TO {}, MASTER_USE_GTID=slave_pos; START SLAVE '{name}'",
            login.replace("SOURCE", "MASTER")
        ),
    }
}

async fn create_restricted_account(env: &TestEnv) {
    let account = "CREATE USER applier@localhost; GRANT REPLICATION_APPLIER, SESSION_VARIABLES_ADMIN ON *.* TO \
                   applier@localhost; GRANT ALL ON app.* TO applier@localhost";
    env.servers[0].sql(account).await;
    for replica in &env.servers[1..] {
        let grants = "SELECT COUNT(*) FROM mysql.db WHERE User='applier'";
        replica.until("the account arrives", grants, |n| n == Some("1")).await;
    }
}

pub async fn a_waiting_commit_is_not_released_at_the_cost_of_an_applier() {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(Flavor::MySql).await else { return };
    create_restricted_account(&env).await;
    let restrict = "CHANGE REPLICATION SOURCE TO PRIVILEGE_CHECKS_USER='applier'@'localhost'";
    env.servers[2].sql(&format!("STOP REPLICA; {restrict}; START REPLICA")).await;
    env.adopt();
    env.succeeds(&["semi-sync", "on", "orders"]);
    env.succeeds(&["recoveries-enabled", "observe", "--why", "test"]);
    let acknowledge = async |on: bool| {
        for replica in &env.servers[1..] {
            let switch = format!("SET GLOBAL rpl_semi_sync_replica_enabled={on}");
            replica.sql(&format!("STOP REPLICA IO_THREAD; {switch}; START REPLICA IO_THREAD")).await;
        }
    };
    acknowledge(false).await;
    let mut session = env.servers[0].app().await;
    let waiting = tokio::spawn(async move { session.query_drop("INSERT INTO app.t (v) VALUES (2)").await });
    env.has_rows(2, "2").await;
    env.has_rows(3, "2").await;
    acknowledge(true).await;
    env.succeeds(&["recoveries-enabled", "on"]);
    until("the release is attempted", || {
        waiting.is_finished()
            || env.succeeds(&["events", "--from", "0"]).contains("cannot release waiting commits")
    });
    assert!(!waiting.is_finished(), "Quorate has written to the primary");
    env.servers[0].sql("INSERT INTO app.t (v) VALUES (3)").await;
    waiting.await.unwrap().unwrap();
    env.has_rows(3, "3").await;
}

pub async fn channels_keep_their_options_and_restricted_appliers_keep_running() {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::start(Flavor::MySql).await else { return };
    create_restricted_account(&env).await;
    for (at, replica) in env.servers.iter().enumerate().skip(1) {
        let options = format!(
            ", SOURCE_SSL=0, SOURCE_CONNECT_RETRY=2, SOURCE_RETRY_COUNT=77, SOURCE_COMPRESSION_ALGORITHMS='zstd', \
             PRIVILEGE_CHECKS_USER='applier'@'localhost', REQUIRE_ROW_FORMAT=1, REQUIRE_TABLE_PRIMARY_KEY_CHECK=ON, \
             SOURCE_BIND='127.0.0.{}'",
            at + 1
        );
        replica.sql("STOP REPLICA; RESET REPLICA ALL").await;
        replica.sql(&channel(Flavor::MySql, "main", &env.servers[0], &options)).await;
    }
    let before = env.servers[1].value(OPTIONS).await.unwrap();
    env.adopt();
    until("the missing grant is a problem", || {
        env.has_problem("GRANT ALL ON quorate.* TO 'applier'@'localhost'")
    });
    let plan = env.succeeds(&["switchover", "orders", "--to", &env.address(2), "--dry-run"]);
    assert!(plan.contains("does not get SOURCE_BIND"), "{plan}");
    env.switch_over(2);
    until("all members are healthy", || env.is_healthy());
    assert_eq!(env.servers[0].value(OPTIONS).await.unwrap(), before.replace("127.0.0.2", ""));

    // Only the log remembers the options now.
    env.group.nodes.iter_mut().for_each(test_support::node::Node::kill);
    env.group.nodes.iter_mut().for_each(test_support::node::Node::start);
    env.switch_over(1);
    until("all members are healthy", || env.is_healthy());
    assert_eq!(env.servers[1].value(OPTIONS).await.unwrap(), before);
    env.servers[0].until("the primary has the marker", OWN_TABLES, |count| count == Some("1")).await;
    assert_eq!(env.servers[2].value(OWN_TABLES).await.as_deref(), Some("0"));

    for server in &env.servers {
        let is_replica = server.facts().await.read_only;
        let grants = "GRANT ALL ON quorate.* TO applier@localhost; GRANT SELECT ON mysql.db TO quorate";
        let sql = format!(
            "SET GLOBAL super_read_only=0; SET sql_log_bin=0; {grants}; SET GLOBAL super_read_only={is_replica}"
        );
        server.sql(&sql).await;
    }
    env.succeeds(&["discover", &env.address(1)]);
    env.servers[2].until("the table of probe writes arrives", OWN_TABLES, |count| count == Some("1")).await;
    until("the problem ends", || !env.has_problem("OwnWritesSuspended"));
}

pub async fn a_replica_that_ignores_the_schema_keeps_running() {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(Flavor::MariaDb).await else { return };
    env.servers[2].sql("STOP SLAVE; SET GLOBAL replicate_ignore_db='quorate'; START SLAVE").await;
    env.adopt();
    until("the filter is a problem", || env.has_problem("replicate_wild_ignore_table"));
    env.switch_over(2);
    env.servers[1].sql("INSERT INTO app.t (v) VALUES (2)").await;
    env.has_rows(3, "2").await;
}

pub async fn a_restarted_servers_settings_are_read_again() {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::start(Flavor::MariaDb).await else { return };
    env.servers[2].sql("SET GLOBAL sync_binlog=0").await;
    env.succeeds(&["policy", "set", "inventory_interval_ms=3600000"]);
    env.adopt();
    env.succeeds(&["semi-sync", "on", "orders"]);
    let is_reported = |env: &TestEnv| env.group.at(1, &["check", "orders"]).out.contains("sync_binlog is 0");
    assert!(is_reported(&env));
    env.servers[2].kill();
    until("the replica is missed", || !env.is_healthy());
    env.servers[2].boot().await;
    let acknowledges = "SELECT @@rpl_semi_sync_slave_enabled";
    env.servers[2].until("the replica is back in its role", acknowledges, |on| on == Some("1")).await;
    // A check that finds something refreshes the inventory, so only the first one counts.
    assert!(!is_reported(&env));
}

pub async fn the_outside_channel_follows_the_primary(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::start(flavor).await else { return };
    let outside = Server::start(&Install::find(flavor).unwrap(), 4, &[]).await;
    let domain = if flavor == Flavor::MariaDb { "SET GLOBAL gtid_domain_id=7;" } else { "" };
    outside.sql(&format!("{domain} SET sql_log_bin=0; DROP USER quorate")).await;
    outside.sql("CREATE TABLE app.fed (id INT AUTO_INCREMENT PRIMARY KEY)").await;
    env.servers[0].sql(&channel(flavor, "legacy", &outside, "")).await;
    let fed = async |env: &TestEnv, to: usize, rows: &str| {
        outside.sql("INSERT INTO app.fed VALUES ()").await;
        let exists = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_NAME='fed'";
        env.servers[to - 1].until("the table arrives", exists, |count| count == Some("1")).await;
        env.servers[to - 1]
            .until("the row arrives", "SELECT COUNT(*) FROM app.fed", |count| count == Some(rows))
            .await;
    };
    fed(&env, 3, "1").await;
    env.adopt();
    env.succeeds(&["semi-sync", "on", "orders"]);

    env.switch_over(2);
    fed(&env, 1, "2").await;
    assert_eq!(env.servers[1].facts().await.semi_sync.replica_enabled, Some(false));
    env.succeeds(&["semi-sync", "off", "orders"]);
    assert_eq!(env.servers[0].facts().await.channels.len(), 1);

    until("all members are healthy", || env.is_healthy());
    env.succeeds(&["ack", "--all", "--comment", "test"]);
    env.servers[1].kill();
    until("the primary is replaced", || !env.has_primary(2));
    fed(&env, 3, "3").await;
    env.servers[1].boot().await;
    until("all members are healthy", || env.is_healthy());
    fed(&env, 2, "4").await;
    let mut holders = 0;
    for server in &env.servers {
        holders += usize::from(server.facts().await.channel("legacy").is_some());
    }
    assert_eq!(holders, 1);
    assert!(!env.has_problem("OutsideChannelDown"));
}

/// The first crash is followed by a failover. After the second, the primary is back before one is allowed.
pub async fn a_primary_that_trims_its_binlog_rejoins() {
    let _turn = one_at_a_time().await;
    let options = crate::servers::my_cnf::because(
        "the server is to trim its binlog",
        ["--init-rpl-role=SLAVE", "--gtid-strict-mode=OFF"],
    );
    let Some(mut env) = TestEnv::start_with(Flavor::MariaDb, &options).await else { return };
    env.adopt();
    env.succeeds(&["semi-sync", "on", "orders"]);
    for is_back_first in [false, true] {
        until("a failover is safe", || env.group.at(1, &["plan", "orders"]).code == 0);
        let old = (1..=3).find(|n| env.has_primary(*n)).unwrap();
        env.succeeds(&["recoveries-enabled", if is_back_first { "off" } else { "on" }, "--why", "test"]);
        let before: u64 = env.servers[old - 1].value(ROWS).await.unwrap().parse().unwrap();
        let mut writers = Vec::new();
        for _ in 0..4 {
            let mut session = env.servers[old - 1].app().await;
            writers.push(tokio::spawn(async move {
                let mut confirmed = 0;
                while session.query_drop("INSERT INTO app.t (v) VALUES (1)").await.is_ok() {
                    confirmed += 1;
                }
                confirmed
            }));
        }
        let has_many = |count: Option<&str>| count.unwrap().parse::<u64>().unwrap() > before + 200;
        env.servers[old - 1].until("clients write", ROWS, has_many).await;
        env.servers[old - 1].kill();
        let confirmed: u64 = futures::future::try_join_all(writers).await.unwrap().iter().sum();
        if !is_back_first {
            until("the primary is replaced", || !env.has_primary(old));
        }
        env.servers[old - 1].boot().await;
        env.succeeds(&["recoveries-enabled", "on"]);
        let is_writable = |n: &usize| env.has_primary(*n) && !env.has_problem("ReadOnlyPrimary");
        until("the cluster is whole", || env.is_healthy() && (1..=3).any(|n| is_writable(&n)));
        let new = (1..=3).find(is_writable).unwrap();
        let rows = env.servers[new - 1].value(ROWS).await.unwrap();
        assert!(rows.parse::<u64>().unwrap() >= before + confirmed);
        env.has_rows(old, &rows).await;
        env.group.at(1, &["ack", "--all", "--comment", "test"]);
    }
}
