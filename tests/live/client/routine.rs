//! Routine work beside a replica that is behind: cancelling an operation, draining and returning, and planning a switchover.

use mysql_async::prelude::Queryable as _;
use quorate_model::server::Flavor;

use crate::{client::TestEnv, servers::one_at_a_time};
use test_support::node::until;

async fn routine_work(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    let (primary, current, behind) = (&env.servers[0], env.address(2), env.address(3));
    env.adopt();
    env.succeeds(&["policy", "set", "lag_s=1"]);
    let mut report = env.servers[2].root().await;
    report.query_drop("LOCK TABLES app.t READ").await.unwrap();
    primary.sql("INSERT INTO app.t (v) VALUES (2)").await;
    until("the replica lags", || env.has_problem("LaggingReplica"));

    // This waits a minute for the relay log to be applied.
    let id = env.group.json(1, &["detach", &behind, "--no-wait"])["id"].to_string();
    let cancelled = env.group.at(1, &["operations", "--cancel", &id, "--json"]);
    assert!(cancelled.out.contains("an operator has cancelled it"), "{}{}", cancelled.out, cancelled.err);
    env.is_refused(&["operations", "--cancel", &id], "has already ended");

    let drain = |server| ["drain", server, "--for", "1h", "--why", "upgrade"];
    until("the only current replica is kept", || {
        env.group.at(1, &[&drain(&current)[..], &["--dry-run"]].concat()).err.contains("only current replica")
    });
    env.succeeds(&drain(&behind));
    env.is_refused(&["return", &behind], "has applied nothing for");
    drop(report);
    env.succeeds(&["return", &behind]);
    assert_eq!(env.servers[2].value("SELECT COUNT(*) FROM app.t").await.as_deref(), Some("2"));

    primary.sql("CREATE TABLE app._t_gho LIKE app.t; INSERT INTO app._t_gho SELECT * FROM app.t").await;
    let plan = env.group.at(1, &["switchover", "orders", "--dry-run", "--json"]).out;
    assert!(plan.contains("app._t_gho, named as gh-ost") && !plan.contains("pt-online"), "{plan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql() {
    routine_work(Flavor::MySql).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    routine_work(Flavor::MariaDb).await;
}
