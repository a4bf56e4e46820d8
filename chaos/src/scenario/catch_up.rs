//! Failovers in which a replica must catch up first, and role changes with delayed replicas, errant
//! transactions and prepared XA transactions.

use super::Scenario;
use crate::{flavor::Flavor, pause, record::Outcome, test_env::TestEnv, wait};
use anyhow::{Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "catch-up",
        "Only a replica that should not be promoted has the last commits: the other one fetches them and is promoted",
        |env| Box::pin(catch_up(env)),
    )
    .with_variants(&["semi-sync, delayed", "must-not", "downtime", "semi-sync, must-not", "delayed"])
    .with_topology(|shape| shape.replicas = 2)
    .losing_nothing(),
    Scenario::new(
        "catch-up-leader-dies",
        "The leader dies while a delayed replica applies its relay log for the candidate",
        |env| Box::pin(catch_up(env)),
    )
    .with_variants(&["catch-up:after", "catch-up:before"])
    .with_topology(|shape| {
        shape.replicas = 2;
        shape.enable_semi_sync();
    })
    .with_pause_points(),
    Scenario::new(
        "delayed-replica",
        "A delayed replica is moved, stopped and started, blocks a purge of binlogs that it needs, \
         and is repointed promptly in a failover",
        |env| Box::pin(delayed_replica(env)),
    )
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "purged-errant",
        "The candidate has an errant FLUSH that is purged from its binlogs: the other replica can \
         still replicate from it",
        |env| Box::pin(purged_errant(env)),
    )
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "errant-everywhere",
        "Both replicas have created the same account, and one has changed rows: a switchover to that one is refused, \
         a failover promotes the other, and replication continues",
        |env| Box::pin(errant_everywhere(env)),
    )
    .with_topology(|shape| {
        shape.replicas = 2;
        shape.enable_semi_sync();
    }),
    Scenario::new(
        "refused-switchover",
        "A switchover is refused while an XA transaction is prepared, and while every replica is in downtime",
        |env| Box::pin(refused_switchover(env)),
    )
    .with_topology(|shape| shape.replicas = 2)
    .with_outcomes(&[Outcome::Nothing]),
];

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the number of rows with a negative key, which only these scenarios write, that a server has applied.
async fn marked_rows(env: &TestEnv<'_>, server: usize) -> Result<String> {
    let mut root = env.topology.server(server).root(TIMEOUT);
    Ok(root.value("SELECT COUNT(*) FROM app.writes WHERE id<0").await?.unwrap_or_default())
}

/// Checks that server 3 receives a new row from the primary and does not apply it.
async fn check_still_delayed(env: &TestEnv<'_>, row: i64) -> Result<()> {
    let before = marked_rows(env, 3).await?;
    env.primary().admin(&[&format!("INSERT INTO app.writes VALUES ({row}, 0)")]).await?;
    let acks_before = env.client().count();
    wait::until("further writes", TIMEOUT, async || (env.client().count() > acks_before + 20).then_some(()))
        .await?;
    ensure!(marked_rows(env, 3).await? == before, "the delayed replica has applied a row that is not due");
    Ok(())
}

/// Ends the delay of server 3, so that the servers can be compared at the end.
async fn end_delay(env: &TestEnv<'_>) -> Result<()> {
    env.group.json_with_retry(&["delay", &env.topology.server(3).address(), "0s"]).await.map(drop)
}

async fn catch_up(env: &mut TestEnv<'_>) -> Result<()> {
    let (candidate, donor) = (env.topology.server(2), env.topology.server(3).address());
    let variant = env.record.variant.clone();
    let leader_dies = variant.starts_with("catch-up:");
    let is_delayed = leader_dies || variant.ends_with("delayed");
    if is_delayed {
        env.group.json_with_retry(&["delay", &donor, "1h"]).await?;
    } else if variant == "downtime" {
        env.group.json_with_retry(&["promotion-rule", &donor, "prefer"]).await?;
        env.group.json_with_retry(&["drain", &donor, "--for", "1h", "--why", "reboot"]).await?;
    } else {
        env.group.json_with_retry(&["promotion-rule", &donor, "must-not"]).await?;
    }
    candidate.admin(&[env.topology.flavor.stop_receiver()]).await?;
    let acks_before = env.client().count();
    wait::until("writes that the candidate lacks", TIMEOUT, async || {
        (env.client().count() > acks_before + 20).then_some(())
    })
    .await?;
    env.client().pause_writes(true).await;
    // Without semi-sync, the last writes are still on their way to the donor.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    if leader_dies {
        pause::wait_for_pause(env, &variant).await?.kill().await?;
        pause::release_pause(env)?;
    }
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    ensure!(env.primary == 2, "server {} was promoted", env.primary);
    if is_delayed {
        check_still_delayed(env, -1).await?;
        end_delay(env).await?;
    }
    Ok(())
}

async fn delayed_replica(env: &mut TestEnv<'_>) -> Result<()> {
    let [primary, sibling, delayed] = [1, 2, 3].map(|number| env.topology.server(number).address());
    env.group.json_with_retry(&["delay", &delayed, "1h"]).await?;
    let commands: [(&[&str], Option<usize>); 6] = [
        (&["move", &delayed, "--below", &sibling], Some(2)),
        (&["drain", &sibling, "--for", "10m", "--why", "work"], Some(1)),
        (&["return", &sibling], Some(2)),
        (&["move", &delayed, "--up"], Some(1)),
        (&["replica", "stop", &delayed], None),
        (&["replica", "start", &delayed], Some(1)),
    ];
    for ((command, source), row) in commands.into_iter().zip(1..) {
        check_still_delayed(env, -row).await?;
        env.group.json_with_retry(command).await?;
        if let Some(source) = source.map(|number| env.topology.server(number)) {
            env.topology.wait_follows(&env.topology.server(3), &source, TIMEOUT).await?;
        }
    }
    for (number, address) in [(1, &primary), (2, &sibling)] {
        let server = env.topology.server(number);
        server.admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
        check_still_delayed(env, -10 - number as i64).await?;
        let (code, output) =
            env.group.run_json(&["purge-logs", address, "--before", &newest_binlog(env, number)]).await?;
        ensure!(
            code != 0 && output.contains("not executed"),
            "the purge on {address} was not refused: {output}"
        );
    }
    // If only the delayed replica had received the last write, the failover would rightly make it apply its
    // relay log. The scenario `catch-up` tests that case.
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&env.primary(), &[env.topology.server(2)], TIMEOUT).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    ensure!(marked_rows(env, 3).await? == "0", "the delayed replica has applied rows that are not due");
    end_delay(env).await
}

fn newest_binlog(env: &TestEnv<'_>, server: usize) -> String {
    let newest = env.topology.server(server).binlogs().pop();
    newest.and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned())).unwrap_or_default()
}

async fn purged_errant(env: &mut TestEnv<'_>) -> Result<()> {
    let (candidate, other) = (env.topology.server(2), env.topology.server(3));
    env.group.json_with_retry(&["promotion-rule", &other.address(), "must-not"]).await?;
    match env.topology.flavor {
        Flavor::Mysql => candidate.admin(&["FLUSH PRIVILEGES"]).await?,
        // In the primary's domain it would stop the applier (`gtid_strict_mode`).
        Flavor::Mariadb => drop(candidate.hold(&["SET SESSION gtid_domain_id=7", "FLUSH PRIVILEGES"]).await?),
    }
    // What is purged before Quorate has read it does not count as harmless.
    let primary = env.primary().address();
    wait::every(Duration::from_millis(100), "the plan to accept the FLUSH", TIMEOUT, async || {
        let (_, plan) = env.group.run_json(&["plan", &primary]).await.ok()?;
        plan.contains("as a last resort").then_some(())
    })
    .await?;
    candidate.admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
    let purge = format!("PURGE BINARY LOGS TO '{}'", newest_binlog(env, 2));
    wait::every(Duration::from_millis(100), "the purge", TIMEOUT, async || {
        candidate.admin(&[&purge]).await.ok().filter(|()| candidate.binlogs().len() == 1)
    })
    .await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await
}

async fn errant_everywhere(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, changed) = (env.primary().address(), env.topology.server(2).address());
    let account = "/* backups */ create user 'saver'@'localhost'";
    for (number, statement) in [(2, account), (3, account), (2, "CREATE DATABASE errant")] {
        let domain = format!("SET SESSION gtid_domain_id={number}");
        let statements: &[&str] = match env.topology.flavor {
            Flavor::Mysql => &["SET GLOBAL super_read_only=OFF", statement, "SET GLOBAL super_read_only=ON"],
            Flavor::Mariadb => &[&domain, statement],
        };
        env.topology.server(number).admin(statements).await?;
    }
    wait::every(Duration::from_millis(100), "the plan to tell the two apart", TIMEOUT, async || {
        let (_, plan) = env.group.run_json(&["plan", &primary]).await.ok()?;
        (plan.contains("may change rows or tables") && plan.contains("as a last resort")).then_some(())
    })
    .await?;
    let (code, output) =
        env.group.run_json(&["switchover", &primary, "--to", &changed, "--kill-writers"]).await?;
    ensure!(code != 0 && output.contains("NO_SAFE_CANDIDATE"), "the switchover was not refused: {output}");
    // Only a MySQL replica with errant transactions can pass on the commits that it has acknowledged.
    env.client().pause_writes(true).await;
    env.primary().admin(&["INSERT INTO app.writes VALUES (-1, 0)"]).await?;
    wait::until("the last row", TIMEOUT, async || (marked_rows(env, 3).await.ok()? == "1").then_some(()))
        .await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    env.await_recovery(&[1, 2], since).await?;
    ensure!(env.primary == 3, "server {} was promoted", env.primary);
    env.primary().admin(&["INSERT INTO app.writes VALUES (-2, 0)"]).await?;
    wait::until("a row of the new primary", TIMEOUT, async || {
        (marked_rows(env, 2).await.ok()? == "2").then_some(())
    })
    .await
}

async fn refused_switchover(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let address = primary.address();
    let drain = ["drain", &address, "--for", "10m", "--why", "work"];
    drop(
        primary
            .hold(&[
                "XA START 'pay'",
                "INSERT INTO app.writes VALUES (-1, 0)",
                "XA END 'pay'",
                "XA PREPARE 'pay'",
            ])
            .await?,
    );
    env.mark_fault();
    env.confirm_fault();
    wait::every(Duration::from_millis(100), "the plan to name the transaction", TIMEOUT, async || {
        let (_, output) = env.group.run_json(&["switchover", &address, "--dry-run"]).await.ok()?;
        output.contains("--waive prepared-xa").then_some(())
    })
    .await?;
    for command in [&["switchover", &address][..], &drain] {
        let (code, output) = env.group.run_json(command).await?;
        ensure!(code != 0 && output.contains("PREPARED_XA"), "`{}` was not refused: {output}", command[0]);
    }
    let (_, output) =
        env.group.run_json(&["switchover", &address, "--dry-run", "--waive", "prepared-xa"]).await?;
    ensure!(!output.contains("PREPARED_XA"), "the waiver has no effect: {output}");
    primary.admin(&["XA ROLLBACK 'pay'"]).await?;

    for replica in env.topology.others(1) {
        env.group.json_with_retry(&["promotion-rule", &replica.address(), "prefer"]).await?;
        env.group.json_with_retry(&["drain", &replica.address(), "--for", "10m", "--why", "work"]).await?;
    }
    let (code, output) = env.group.run_json(&drain).await?;
    ensure!(
        code != 0 && output.contains("in downtime"),
        "the primary was drained to a server in downtime: {output}"
    );
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}
