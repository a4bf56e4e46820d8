//! Situations in which an automatic action would destroy something: a primary that has lost transactions, states that
//! a DBA has set by hand, and applications that write through `read_only`.

use std::{fs, process::Command};

use mysql_async::prelude::Queryable;
use quorate_model::server::Flavor;

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

const ROWS: &str = "SELECT COUNT(*) FROM app.t";

impl TestEnv {
    pub(super) fn discover(&self) {
        self.group.json(1, &["discover", &self.address(1), "--alias", "orders"]);
    }

    pub(super) fn adopt(&self) {
        self.discover();
        until("all members are healthy", || self.is_healthy());
    }

    pub(super) fn succeeds(&self, arguments: &[&str]) -> String {
        let output = self.group.at(1, arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {}{}", output.out, output.err);
        unwrapped(&format!("{}{}", output.out, output.err))
    }

    pub(super) fn is_refused(&self, arguments: &[&str], reason: &str) {
        let output = self.group.at(1, arguments);
        let text = unwrapped(&format!("{}{}", output.out, output.err));
        assert!(output.code != 0 && text.contains(reason), "{arguments:?}: {text}");
    }

    pub(super) fn has_problem(&self, code: &str) -> bool {
        self.group.at(1, &["problems", "--json"]).out.contains(code)
    }

    pub(super) fn has_primary(&self, n: usize) -> bool {
        self.group.json(1, &["clusters"])[0]["primary"] == self.address(n)
    }

    pub(super) async fn has_rows(&self, n: usize, rows: &str) {
        self.servers[n - 1].until("the rows arrive", ROWS, |count| count == Some(rows)).await;
    }

    async fn is_writable(&self, n: usize) -> bool {
        self.servers[n - 1].facts().await.writable()
    }

    async fn make_writable(&self, n: usize) {
        self.servers[n - 1].sql("SET GLOBAL read_only=OFF").await;
    }

    fn replica_statement(&self, text: &str) -> String {
        match self.servers[0].install.flavor {
            Flavor::MySql => text.to_owned(),
            Flavor::MariaDb => text.replace("REPLICA", "SLAVE"),
        }
    }
}

fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The primary comes back from an older copy of its disk, and reuses the GTIDs of what it lost.
pub async fn a_primary_with_lost_history_stays_a_problem(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    env.succeeds(&["recoveries-enabled", "off", "--why", "the test stops the primary"]);
    let data = env.servers[0].data();
    let older = data.with_extension("older");
    env.servers[0].freeze();
    assert!(Command::new("cp").arg("-a").args([&data, &older]).status().unwrap().success());
    env.servers[0].thaw();
    env.servers[0].sql(&"INSERT INTO app.t (v) VALUES (2);".repeat(5)).await;
    for replica in [2, 3] {
        env.has_rows(replica, "6").await;
    }
    env.servers[0].kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&older, &data).unwrap();
    env.servers[0].boot().await;

    until("the loss is noticed", || env.has_problem("HistoryRewritten"));
    env.succeeds(&["recoveries-enabled", "on"]);
    env.is_refused(&["replica", "start", &env.address(2)], "must not reconnect");
    assert!(!env.is_writable(1).await);

    env.make_writable(1).await;
    env.servers[0].sql(&"INSERT INTO app.t (v) VALUES (3);".repeat(20)).await;
    assert!(env.has_problem("HistoryRewritten"), "the numbers have caught up, but the data has not");
    env.is_refused(&["switchover", "orders", "--to", &env.address(2)], "HistoryRewritten");

    env.succeeds(&["confirm", &env.address(1)]);
    until("the holders are quarantined", || {
        !env.has_problem("HistoryRewritten") && env.has_problem("QuarantinedServer")
    });
    let kept = env.servers[1].value("SELECT COUNT(*) FROM app.t WHERE v = 2").await;
    assert_eq!(kept.as_deref(), Some("5"));
}

/// A DBA stops an applier ahead of a mistaken `DELETE`.
pub async fn a_stopped_applier_outlasts_a_switchover(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    env.servers[2].sql(&env.replica_statement("STOP REPLICA SQL_THREAD")).await;
    env.succeeds(&["downtime", &env.address(3), "--for", "1h", "--why", "rescuing rows"]);
    env.servers[0].sql("DELETE FROM app.t").await;
    let switchover = ["switchover", "orders", "--to", &env.address(2), "--dry-run"];
    until("the plan names the stopped replica", || {
        unwrapped(&env.group.at(1, &switchover).out).contains("keeps its present source")
    });
    env.succeeds(&switchover[..4]);
    assert!(!env.servers[2].facts().await.channels[0].applier_running);
    assert_eq!(env.servers[2].value(ROWS).await.as_deref(), Some("1"));

    env.servers[1].sql("INSERT INTO app.t (v) VALUES (2), (3)").await;
    env.succeeds(&["replica", "start", &env.address(3)]);
    env.has_rows(3, "2").await;
}

/// A replica that is writable when it is discovered may be another team's primary.
pub async fn a_server_that_was_found_writable_is_only_reported(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.make_writable(3).await;
    env.discover();
    until("it is reported", || {
        unwrapped(&env.group.at(1, &["problems"]).out).contains("so Quorate leaves it alone")
    });
    // By the time that the repair has reached another replica, it would have reached this one.
    env.make_writable(2).await;
    env.servers[1].until("it is made read-only", "SELECT @@read_only", |on| on == Some("1")).await;
    assert!(env.is_writable(3).await);
}

/// A DBA promotes a replica while the primary is dead and recoveries are off.
pub async fn an_operator_declares_the_primary(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    env.succeeds(&["recoveries-enabled", "off", "--why", "change freeze"]);
    let position = env.servers[0].facts().await.executed;
    while !env.servers[1].facts().await.executed.contains(&position) {
        tokio::task::yield_now().await;
    }
    env.servers[0].kill();
    let declare = ["set-primary", &env.address(2), "--yes"];
    env.is_refused(&declare, "it is not a primary");
    env.servers[1].sql(&env.replica_statement("STOP REPLICA; RESET REPLICA ALL")).await;
    env.make_writable(2).await;
    env.succeeds(&declare);
    assert!(env.has_primary(2));
    let recovery = &env.group.json(1, &["recoveries"])[0];
    assert_eq!((&recovery["state"], &recovery["new_primary"]), (&"succeeded".into(), &env.address(2).into()));
    env.succeeds(&["recoveries-enabled", "on"]);
    env.servers[1].sql("INSERT INTO app.t (v) VALUES (2)").await;
    env.has_rows(3, "2").await;
    env.servers[0].boot().await;
    env.has_rows(1, "2").await;
    assert!(env.is_writable(2).await && !env.is_writable(1).await);
}

/// On MariaDB, an account with ALL PRIVILEGES keeps writing during a switchover.
pub async fn a_switchover_never_hides_writes_behind_the_fence() {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(Flavor::MariaDb).await else { return };
    env.adopt();
    env.servers[0].sql("CREATE USER shop IDENTIFIED BY 'shop'; GRANT ALL ON *.* TO shop").await;
    let mut client = env.servers[0].connect("shop", "shop").await;
    let writer =
        tokio::spawn(
            async move { while client.query_drop("INSERT INTO app.t (v) VALUES (2)").await.is_ok() {} },
        );
    let check = unwrapped(&env.group.at(1, &["check", "orders"]).out);
    assert!(check.contains("can write through read_only:") && check.contains("shop"), "{check}");

    let switchover = env.group.at(1, &["switchover", "orders", "--to", &env.address(2)]);
    env.servers[0].kill_sessions_of("shop").await;
    writer.await.unwrap();
    let text = unwrapped(&format!("{}{}", switchover.out, switchover.err));
    if switchover.code == 0 {
        assert_eq!(env.servers[0].value(ROWS).await, env.servers[1].value(ROWS).await, "{text}");
    } else {
        assert!(text.contains("although it was read-only"), "{text}");
    }
}
