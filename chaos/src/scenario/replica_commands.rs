//! Operator commands that change a replica without moving it.

use super::{Scenario, planned, repairs::REPAIR_TIMEOUT};
use crate::{flavor::Flavor, record::Outcome, test_env::TestEnv, wait};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "errant-rebuilt",
        "An errant transaction is removed from a replica's GTID set under load, and the replica is \
         then promoted",
        |env| Box::pin(errant_rebuilt(env)),
    )
    .losing_nothing()
    .only_on(Flavor::Mysql),
    Scenario::new(
        "account-renewed",
        "The replication password is changed: a replica is given the new one, and never one that its \
         source rejects",
        |env| Box::pin(account_renewed(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing(),
    Scenario::new(
        "binlogs-purged",
        "A replica's binlogs are purged once the grant is given, and a server that needs them cannot \
         be moved below it",
        |env| Box::pin(binlogs_purged(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing(),
];

const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn errant_rebuilt(env: &mut TestEnv<'_>) -> Result<()> {
    let (replica, primary) = (env.topology.server(2), env.primary().address());
    let address = replica.address();
    replica.admin(&["FLUSH PRIVILEGES"]).await?;
    wait::every(POLL_INTERVAL, "the nodes to report the errant transaction", REPAIR_TIMEOUT, async || {
        env.group.json(&["problems"]).await.ok()?.to_string().contains("ErrantReplica").then_some(())
    })
    .await?;
    env.group.json_with_retry(&["errant", &address, "--rebuild"]).await?;
    let own = replica.root(REPAIR_TIMEOUT).value("SELECT LOCATE(@@server_uuid, @@gtid_executed)").await?;
    ensure!(own.as_deref() == Some("0"), "the replica still has an errant transaction");
    wait::every(POLL_INTERVAL, "the replica to be a candidate again", REPAIR_TIMEOUT, async || {
        env.group.json(&["switchover", &primary, "--to", &address, "--dry-run"]).await.ok()
    })
    .await?;
    env.mark_fault();
    env.confirm_fault();
    planned::switch_to(env, 2).await
}

async fn account_renewed(env: &mut TestEnv<'_>) -> Result<()> {
    let address = env.topology.server(2).address();
    let renew = ["replica", "renew-account", &address];
    env.primary().admin(&["ALTER USER 'repl'@'%' IDENTIFIED BY 'another one'"]).await?;
    env.mark_fault();
    env.confirm_fault();
    let (code, output) = env.group.run_json(&renew).await?;
    ensure!(
        code != 0 && output.contains("rejects the configured replication account"),
        "the replica was given the old password: {output}"
    );
    for node in &env.group.nodes {
        std::fs::write(node.log().with_file_name("replication.password"), "another one")?;
    }
    wait::every(POLL_INTERVAL, "the replica to be given the new password", REPAIR_TIMEOUT, async || {
        env.group.json(&renew).await.ok()
    })
    .await?;
    env.group.json_with_retry(&["replica", "restart", &address]).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}

async fn binlogs_purged(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, source) = (env.primary(), env.topology.server(2));
    let (address, late) = (source.address(), env.topology.server(3).address());
    env.group.json_with_retry(&["replica", "stop", &late]).await?;
    env.mark_fault();
    env.confirm_fault();
    let write_and_wait = async |statement: &str, table: &str| {
        primary.admin(&[statement, &format!("CREATE TABLE app.{table} (id INT PRIMARY KEY)")]).await?;
        wait::every(POLL_INTERVAL, "a new table to arrive", REPAIR_TIMEOUT, async || {
            source.root(REPAIR_TIMEOUT).value(&format!("SELECT COUNT(*) FROM app.{table}")).await.ok()
        })
        .await
    };
    write_and_wait("DO 0", "missed").await?;
    env.group.json_with_retry(&["flush-logs", &address]).await?;
    let newest = source.root(REPAIR_TIMEOUT).column("SHOW BINARY LOGS").await?.pop().context("no binlog")?;
    let purge = ["purge-logs", &address, "--before", &newest];
    let (code, output) = env.group.run_json(&purge).await?;
    ensure!(code != 0 && output.contains("BINLOG"), "the missing grant is not named: {output}");
    let grant = match env.topology.flavor {
        Flavor::Mysql => "GRANT BINLOG_ADMIN ON *.* TO 'quorate'@'%'",
        Flavor::Mariadb => "GRANT BINLOG ADMIN ON *.* TO 'quorate'@'%'",
    };
    write_and_wait(grant, "granted").await?;
    env.group.json_with_retry(&purge).await?;
    // MariaDB keeps a binlog until its transactions are flushed.
    wait::every(POLL_INTERVAL, "the move to be refused", REPAIR_TIMEOUT, async || {
        env.group.json_with_retry(&purge).await.ok()?;
        let (code, output) =
            env.group.run_json(&["move", &late, "--below", &address, "--dry-run"]).await.ok()?;
        (code != 0 && output.contains("has purged")).then_some(())
    })
    .await?;
    env.group.json_with_retry(&["replica", "start", &late]).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}
