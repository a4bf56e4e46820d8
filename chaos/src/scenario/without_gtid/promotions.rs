//! Failovers and a switchover by binlog file and position. A wrong position shows as a difference between tables.

use super::without_gtid;
use crate::{
    flavor::Flavor,
    gather,
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use rand::{RngExt, seq::SliceRandom};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

pub fn shape(shape: &mut TopologySpec) {
    (shape.replicas, shape.second_tier_replicas) = (3, 0);
    shape
        .add_option_per_server("the clients' statements must give equal rows", |_| "--sysdate-is-now".into());
    shape.add_option_per_server("an applier must log both statements and rows", |_| {
        "--binlog-format=MIXED".into()
    });
}

pub async fn rounds(env: &mut TestEnv<'_>, count: usize) -> Result<()> {
    let is_mysql = env.topology.flavor == Flavor::Mysql;
    let grants: &[&str] = match is_mysql {
        true => &["GRANT SYSTEM_USER ON *.* TO quorate", "GRANT SESSION_VARIABLES_ADMIN ON *.* TO app, repl"],
        false => &["GRANT BINLOG ADMIN ON *.* TO app, repl"],
    };
    env.primary().admin(grants).await?;
    without_gtid(env).await?;
    for server in env.topology.servers.iter().filter(|_| is_mysql) {
        server.add_options("the cluster has no GTIDs", ["--gtid-mode=OFF"]);
    }
    let (code, plan) = env.group.run_json(&["plan", &env.primary().address()]).await?;
    ensure!(plan.contains("failover_by_position"), "a failover needs no policy (exit code {code}): {plan}");
    let keys = ["failover_by_position=true", "block_for_ms=1", "breaker_recoveries=1000"];
    env.group.json_with_retry(&[&["policy", "set"], &keys[..]].concat()).await?;
    wait::until("`status` to name the replicas that lack markers", RECOVER_WITHIN, async || {
        let (_, status) = env.group.run(&env.group.endpoints(), &["status"], 10).await.ok()?;
        status
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("may leave replicas stopped")
            .then_some(())
    })
    .await?;

    ensure_equal(env).await?;
    let since = env.mark_fault();
    env.confirm_fault();
    env.group.json_with_retry(&["switchover", &env.primary().address()]).await?;
    recovered(env, &[], since).await?;
    ensure_equal(env).await.context("after the switchover")?;

    env.group.json_with_retry(&["policy", "set", "binlog_marks_ms=500"]).await?;
    let mut rejoined = 0;
    for round in 0..count {
        rejoined += usize::from(fail_over(env, round).await.with_context(|| format!("failover {round}"))?);
    }
    env.record.reason = format!("{count} failovers, after which {rejoined} old primaries rejoined");
    Ok(())
}

/// Kills the primary, and makes the cluster whole again. Returns whether the old primary rejoined by itself.
async fn fail_over(env: &mut TestEnv<'_>, round: usize) -> Result<bool> {
    let old = env.primary();
    env.group.wait_settled(&old.address(), env.topology.servers.len()).await?;
    let mut replicas = env.topology.others(old.number);
    replicas.shuffle(&mut env.rng);
    set_format(env, ["ROW", "STATEMENT"][round % 2]).await?;
    // In every third round, the replica that is ahead can only be a donor.
    let rule = async |env: &TestEnv<'_>, rule| {
        env.group.json_with_retry(&["promotion-rule", &replicas[2].address(), rule]).await
    };
    rule(env, if round % 3 == 2 { "must-not" } else { "neutral" }).await?;
    for behind in &replicas[..2] {
        write_some(env).await?;
        behind.admin(&["STOP REPLICA IO_THREAD"]).await?;
        let rotated = env.rng.random_range(1..=env.topology.servers.len());
        env.topology.server(rotated).admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
    }
    write_some(env).await?;
    let since = env.mark_fault();
    old.kill().await?;
    recovered(env, &[old.number], since).await?;
    rule(env, "neutral").await?;

    let quarantines = async || {
        let events = env.group.events().await.unwrap_or_default();
        let of_old =
            events.iter().filter(|event| event["kind"] == "quarantined" && event["server"] == old.address());
        of_old.filter_map(|event| event["index"].as_u64()).max()
    };
    let before = quarantines().await;
    old.boot(env.run_dir).await?;
    let has_rejoined = wait::every(POLL_INTERVAL, "a rejoin or a quarantine", RECOVER_WITHIN, async || {
        let replicates = old.replica_status().await.is_some_and(|status| status.is_running());
        (replicates || quarantines().await > before).then_some(replicates)
    })
    .await?;
    if !has_rejoined {
        let donor = replicas.iter().find(|replica| replica.number != env.primary).context("no replica")?;
        rebuild(env, &old, donor).await?;
    }
    ensure_equal(env).await?;
    Ok(has_rejoined)
}

async fn recovered(env: &mut TestEnv<'_>, gone: &[usize], since: Instant) -> Result<()> {
    env.await_recovery(gone, since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    Ok(())
}

async fn write_some(env: &mut TestEnv<'_>) -> Result<()> {
    let enough = env.client().count() + env.rng.random_range(1..60);
    wait::until("further writes", RECOVER_WITHIN, async || (env.client().count() >= enough).then_some(()))
        .await
}

/// Sets the format for the next primary's sessions, and waits until each replica has a marker of the present one.
async fn set_format(env: &TestEnv<'_>, format: &str) -> Result<()> {
    for replica in env.topology.others(env.primary) {
        let next = format!("SET GLOBAL init_connect='SET binlog_format={format}'");
        replica.admin(&[&next, "FLUSH LOCAL BINARY LOGS"]).await?;
        wait::every(POLL_INTERVAL, "a Pseudo-GTID marker", RECOVER_WITHIN, async || {
            String::from_utf8_lossy(&std::fs::read(replica.binlogs().last()?).ok()?)
                .contains("`mark_")
                .then_some(())
        })
        .await?;
    }
    Ok(())
}

/// Replaces a quarantined server by a cold copy of a replica, as an operator would.
async fn rebuild(env: &TestEnv<'_>, server: &Server, donor: &Server) -> Result<()> {
    super::wait_has_all_rows(env, donor).await?;
    server.preserve_binlogs()?;
    server.kill().await?;
    env.group.json_with_retry(&["forget", "--server", &server.address()]).await?;
    donor.shut_down().await?;
    server.restore_from(donor)?;
    tokio::try_join!(donor.boot(env.run_dir), server.boot(env.run_dir))?;
    env.topology.wait_follows(server, &env.primary(), RECOVER_WITHIN).await?;
    env.group.json_with_retry(&["discover", &server.address()]).await.map(drop)
}

/// Checks that every server has exactly the primary's rows, and still replicates by position.
async fn ensure_equal(env: &TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    env.client().pause_writes(true).await;
    for replica in env.topology.others(primary.number) {
        let checksum = async |server: &Server| {
            server.root(QUERY_TIMEOUT).named_rows("CHECKSUM TABLE app.writes").await.ok()
        };
        wait::every(
            POLL_INTERVAL,
            &format!("{replica} to have the primary's rows"),
            RECOVER_WITHIN,
            async || {
                let is_equal = checksum(&replica).await? == checksum(&primary).await?
                    && gather::row_counts(&replica).await.ok()? == gather::row_counts(&primary).await.ok()?
                    && gather::ddl_ids(&replica).await.ok()? == gather::ddl_ids(&primary).await.ok()?;
                is_equal.then_some(())
            },
        )
        .await?;
        let status = replica.root(QUERY_TIMEOUT).named_rows(env.topology.flavor.replica_status()).await?;
        let mode =
            status.first().and_then(|row| row.get("Using_Gtid").or(row.get("Auto_Position"))?.as_deref());
        ensure!(matches!(mode, Some("No" | "0")), "{replica} now replicates by GTID");
    }
    env.client().pause_writes(false).await;
    Ok(())
}
