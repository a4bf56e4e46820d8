//! What an operator is told while writes are down, and whether the way out works.

use mysql_async::prelude::Queryable;
use quorate_model::server::Flavor;
use serde_json::Value;

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

impl TestEnv {
    async fn protected(flavor: Flavor) -> Option<Self> {
        let env = Self::start(flavor).await?;
        env.adopt();
        until("semi-sync is on", || env.group.at(1, &["semi-sync", "on", "orders"]).code == 0);
        until("the cluster is ready", || env.status()["readiness"]["ready"] == true);
        Some(env)
    }

    fn status(&self) -> Value {
        let status: Value =
            serde_json::from_str(&self.group.at(1, &["status", "--json"]).out).unwrap_or_default();
        status["clusters"][0].clone()
    }

    fn wait_for_assessment(&self, key: &str, value: &str) {
        until(value, || self.status()["assessment"][key] == value);
    }
}

pub async fn a_refused_failover_is_one_state_with_a_way_out(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::protected(flavor).await else { return };
    env.servers[2].freeze();
    until("the replica is missed", || env.status()["readiness"]["ready"] == false);
    env.servers[0].kill();
    env.wait_for_assessment("reason", "FAILOVER_REFUSED");
    let text = env.group.at(1, &["status"]).out;
    assert!(text.starts_with("writes: DOWN in orders for "), "{text}");
    assert!(text.lines().all(|line| !line.ends_with("running")), "{text}");
    let command =
        text.lines().find_map(|line| line.trim().strip_prefix("quorate failover orders ")).expect(&text);
    assert_eq!(command, "--waive loss");
    env.succeeds(&["failover", "orders", "--waive", "loss"]);
    env.wait_for_assessment("writes", "working");
}

pub async fn a_waiting_failover_names_the_lock(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(mut env) = TestEnv::protected(flavor).await else { return };
    let mut backups = Vec::new();
    for replica in &env.servers[1..] {
        backups.push(replica.root().await);
        backups.last_mut().unwrap().query_drop("LOCK TABLES app.t READ").await.unwrap();
    }
    env.servers[0].sql("INSERT INTO app.t (v) VALUES (2)").await;
    until("explain names the obstacle", || {
        env.group.at(1, &["explain", "orders"]).out.contains("APPLIERS_BLOCKED")
    });
    env.servers[0].kill();
    env.wait_for_assessment("reason", "FAILOVER_WAITS");
    until("the session is named", || {
        let why = env.status()["assessment"]["why"].to_string();
        backups.iter().any(|session| why.contains(&format!(" {} (admin@", session.id())))
    });
    for session in backups {
        session.disconnect().await.unwrap();
    }
    env.wait_for_assessment("writes", "working");
}

pub async fn check_names_risky_tables_and_a_failing_lag_query(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    env.servers[0]
        .sql("GRANT REFERENCES ON *.* TO quorate; CREATE TABLE app.cache (n INT) ENGINE=MEMORY")
        .await;
    env.succeeds(&["policy", "set", r#"lag_by={"table": "missing.heartbeat"}"#]);
    until("the lag query is a problem", || env.group.at(1, &["problems"]).out.contains("LagNotMeasured"));
    let check = env.group.at(1, &["check", "orders"]).out;
    assert_eq!(check.matches(": app.cache").count(), 2, "{check}");
    assert!(check.contains("works on no replica"), "{check}");
}

pub async fn commits_that_hang_are_named_and_can_be_ended(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::protected(flavor).await else { return };
    let primary = &env.servers[0];
    let mut backup = primary.root().await;
    backup.query_drop("FLUSH TABLES WITH READ LOCK").await.unwrap();
    let mut app = primary.app().await;
    let insert = tokio::spawn(async move { app.query_drop("INSERT INTO app.t (v) VALUES (2)").await });
    env.wait_for_assessment("reason", "COMMITS_HANG");
    backup.disconnect().await.unwrap();
    insert.await.unwrap().unwrap();
    env.wait_for_assessment("writes", "working");

    primary.sql("SET sql_log_bin=0; ALTER USER repl ACCOUNT LOCK").await;
    primary.kill_sessions_of("repl").await;
    until("an operator is needed", || {
        env.group.at(1, &["status"]).out.contains("quorate semi-sync off orders")
    });
    env.succeeds(&["semi-sync", "off", "orders"]);
    primary.app().await.query_drop("INSERT INTO app.t (v) VALUES (3)").await.unwrap();
}
