//! What a change of the primary means for the clients of the old one, and the dry run of a drain.

use mysql_async::prelude::Queryable;
use quorate_model::server::Flavor;

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

const APP_SESSIONS: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='app'";

impl TestEnv {
    pub(super) fn switch_over(&self, to: usize) {
        until("the switchover succeeds", || {
            self.group.at(1, &["switchover", "orders", "--to", &self.address(to)]).code == 0
        });
    }

    fn has_event(&self, text: &str) -> bool {
        self.group
            .json_lines(1, &["events"])
            .iter()
            .any(|event| event["text"].as_str().unwrap().contains(text))
    }
}

pub async fn only_the_applications_sessions_are_ended(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    let old = &env.servers[0];
    old.sql("CREATE USER nightly_backup IDENTIFIED BY 'b'").await;
    let mut pool = [old.app().await, old.app().await];
    if flavor == Flavor::MariaDb {
        old.sql("CREATE USER shop IDENTIFIED BY 'shop'; GRANT ALL ON *.* TO shop; GRANT SELECT ON mysql.* TO quorate").await;
        pool[0] = old.connect("shop", "shop").await;
    }
    let mut spared =
        [old.connect("admin", "admin").await, old.connect("nightly_backup", "b").await, old.root().await];
    env.switch_over(2);
    pool[1].query_drop("BEGIN; SELECT * FROM app.t").await.unwrap();
    until("the sessions are ended", || {
        env.has_event(&format!("on the former primary {}: 2", env.address(1)))
    });
    for session in &mut pool {
        session.query_drop("SELECT 1").await.unwrap_err();
    }
    for session in &mut spared {
        session.query_drop("SELECT 1").await.unwrap();
    }

    env.succeeds(&["policy", "set", "end_sessions_after_ms=0"]);
    let check = env.group.at(1, &["check", "orders"]).out;
    assert!(check.contains("end_sessions_after_ms=3000"), "{check}");
}

/// Both servers log the end of a temporary table although they are read-only.
pub async fn a_temporary_table_leaves_no_errant_transaction(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    let old = &env.servers[0];
    old.sql("GRANT CREATE TEMPORARY TABLES ON app.* TO app").await;
    for server in env.servers.iter().filter(|_| flavor == Flavor::MySql) {
        server.sql("STOP REPLICA SQL_THREAD; SET GLOBAL binlog_format=STATEMENT").await;
    }
    for replica in env.servers[1..].iter().filter(|_| flavor == Flavor::MySql) {
        replica.sql("START REPLICA SQL_THREAD").await;
    }
    let mut session = old.app().await;
    session
        .query_drop("CREATE TEMPORARY TABLE app.scratch (n INT); INSERT INTO app.scratch VALUES (1)")
        .await
        .unwrap();
    env.switch_over(2);
    old.until("the session is ended", APP_SESSIONS, |count| count == Some("0")).await;
    let (of_old, of_new) = (old.facts().await, env.servers[1].facts().await);
    let own = of_old.executed.written_by(&of_old.identity);
    assert!(of_new.executed.contains(&own), "{own} is not part of {}", of_new.executed);
}

pub async fn a_drains_dry_run_fails_if_its_switchover_would(flavor: Flavor) {
    let _turn = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    env.adopt();
    let (primary, second, third) = (env.address(1), env.address(2), env.address(3));
    let drain = ["drain", "--for", "1h", "--why", "new disks", &primary, &second];
    let predicted = env.succeeds(&[&drain[..], &["--dry-run"]].concat());
    assert!(predicted.contains("would be in downtime for 1h"), "{predicted}");
    env.is_refused(&[&drain[..], &[&third, "--dry-run"]].concat(), "must_not");
    env.is_refused(&[&drain[..], &[&third]].concat(), "must_not");
    assert!(env.has_primary(1));
}
