//! An operator rewinds an errant replica, which can then be promoted at once. With the grants for that, `check` also sees MEMORY
//! tables.

use quorate_model::server::Flavor;

use crate::{
    client::TestEnv,
    servers::{my_cnf::because, one_at_a_time},
};
use test_support::node::until;

const ROWS: &str = "SELECT GROUP_CONCAT(v ORDER BY v) FROM app.t";

async fn an_errant_replica_is_rewound_and_promoted(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let options = because("a rewind undoes row events", ["--binlog-format=ROW"]);
    let Some(env) = TestEnv::start_with(flavor, &options).await else { return };
    let (primary, replica, address) = (&env.servers[0], &env.servers[1], env.address(2));
    env.adopt();
    env.is_refused(&["rewind", &address, "--dry-run"], "needs no rewind");
    env.is_refused(&["rewind", &env.address(1), "--dry-run"], "is the primary");
    let (write, grants) = match flavor {
        Flavor::MySql => (
            "SET GLOBAL super_read_only=OFF; INSERT INTO app.t (id, v) VALUES (900, 9); SET GLOBAL super_read_only=ON",
            "BINLOG_ADMIN, REFERENCES",
        ),
        Flavor::MariaDb => (
            "SET gtid_domain_id=7; INSERT INTO app.t (id, v) VALUES (900, 9)",
            "BINLOG REPLAY, BINLOG ADMIN, REFERENCES",
        ),
    };
    replica.sql(write).await;
    env.is_refused(&["rewind", &address, "--dry-run"], "REFERENCES ON *.*");
    assert!(env.group.at(1, &["check", "orders"]).out.contains("`rewind` is unavailable"));
    for server in &env.servers {
        let unlogged = format!("SET sql_log_bin=0; GRANT {grants} ON *.* TO quorate");
        let is_closed = flavor == Flavor::MySql && server.number > 1;
        let sql = format!("SET GLOBAL super_read_only=OFF; {unlogged}; SET GLOBAL super_read_only=ON");
        server.sql(if is_closed { &sql } else { &unlogged }).await;
    }
    // This comes after the errant transaction, so it is undone too, and fetched again.
    primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
    replica.until("it has the row", ROWS, |rows| rows == Some("1,2,9")).await;
    let plan = env.group.json(1, &["rewind", &address, "--dry-run"]);
    assert_eq!(
        (&plan["tables"][0]["name"], &plan["tables"][0]["inserted"]),
        (&"app.t".into(), &2.into()),
        "{plan}"
    );

    let done = env.group.json(1, &["rewind", &address, "--yes"]);
    assert_eq!((&done["status"], &done["saved"][1]["transactions"]), (&"done".into(), &1.into()), "{done}");
    assert_eq!(replica.value(ROWS).await.as_deref(), Some("1,2"));
    assert_eq!(replica.value("SHOW TABLES FROM quorate LIKE 'rewound'").await, None);
    env.succeeds(&["switchover", "orders", "--to", &address]);
    replica.sql("INSERT INTO app.t (v) VALUES (3)").await;
    until("all members are healthy", || env.is_healthy());
    replica.sql("CREATE TABLE app.cache (id INT) ENGINE=MEMORY").await;
    assert!(env.group.at(1, &["check", "orders"]).out.contains("MEMORY tables (app.cache)"));
    if flavor == Flavor::MySql {
        primary.sql("SET GLOBAL offline_mode=ON").await;
        until("the closed replica is a problem", || env.has_problem("OfflineReplica"));
    }
    primary.until("it follows", ROWS, |rows| rows == Some("1,2,3")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql() {
    an_errant_replica_is_rewound_and_promoted(Flavor::MySql).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    an_errant_replica_is_rewound_and_promoted(Flavor::MariaDb).await;
}
