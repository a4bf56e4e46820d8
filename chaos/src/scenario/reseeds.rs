//! Reseeds under load, with CLONE on MySQL and the shipped `mariadb-backup` command on MariaDB.

mod automatic;
mod interrupted;
mod steps;

use self::steps::{add_errant_transaction, ensure_refused, ensure_restored, hosts, prepare, reseed};
use super::{Scenario, desired_state::acknowledges};
use crate::{
    client::Workload,
    flavor::Flavor,
    gather,
    my_cnf::because,
    proxy_app::run_file,
    record::Outcome,
    reseed::{CLONE_GRANT, CLONE_OPTION, CLONE_REASON, ids_in_binlog},
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::Duration;

const DDL_STALLS_CLONE: &str =
    "CLONE can deadlock with the donor's applier while DDL is replicated (docs/reference/reseed.md)";

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "reseed",
        "The primary dies with writes that no replica has, and is quarantined. They are exported and read back, \
         and the server is reseeded from a replica",
        |env| Box::pin(old_primary(env)),
    )
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "reseed-members",
        "With semi-sync, a delayed replica with purged errant transactions, a semi-sync replica and a new server \
         are reseeded. A source, the last semi-sync replica and a server with unknown data are refused",
        |env| Box::pin(members(env)),
    )
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .with_topology(|shape| {
        shape.enable_semi_sync();
        (shape.replicas, shape.second_tier_replicas) = (2, 1);
    }),
    Scenario::new(
        "reseed-interrupted",
        "The leader, the donor and the recipient each die in the middle of a copy",
        |env| Box::pin(interrupted::deaths(env)),
    )
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .with_topology(three_semi_sync_replicas),
    Scenario::new(
        "reseed-half-copied",
        "A server that is promoted after its reseed was requested keeps its data. A half-copied server gets no \
         readers and is not promoted, also after restarts and when the primary dies",
        |env| Box::pin(interrupted::half_copied(env)),
    )
    .with_variants(&["reseed_leaving_semi_sync:before"])
    .with_pause_points()
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .with_topology(three_semi_sync_replicas),
    Scenario::new("rewind", "A semi-sync primary crashes with a commit that no replica has, and undoes it", |env| Box::pin(automatic::rewinds(env)))
    .with_workload(Workload::SingleRows, "DDL cannot be rewound")
    .losing_nothing()
    .only_on(Flavor::Mariadb)
    .with_topology(automatic::shape_with_rows),
    Scenario::new("self-healing", "The semi-sync primary of three servers crashes twice, and no command is given",
        |env| Box::pin(automatic::crashes(env, 2)))
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .only_on(Flavor::Mysql)
    .with_topology(automatic::shape),
    Scenario::new("self-healing-frozen", "Like `self-healing`, on a MariaDB primary that freezes and resumes", |env| Box::pin(automatic::crashes(env, 2)))
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .with_two_writers()
    .only_on(Flavor::Mariadb)
    .with_topology(automatic::shape),
    Scenario::new("self-healing-20", "Like `self-healing`, with 20 crashes", |env| Box::pin(automatic::crashes(env, 20)))
    .with_reseeds()
    .with_workload(Workload::SingleRows, DDL_STALLS_CLONE)
    .losing_nothing()
    .only_on(Flavor::Mysql)
    .with_topology(automatic::shape),
];

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn three_semi_sync_replicas(shape: &mut TopologySpec) {
    shape.enable_semi_sync();
    (shape.replicas, shape.second_tier_replicas) = (3, 0);
}

/// Disconnects the primary's replicas, and returns once clients have committed writes that no replica has.
async fn strand_writes(env: &TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    primary.exec_unlogged(&["ALTER USER 'repl'@'%' ACCOUNT LOCK"]).await?;
    let mut root = primary.root(QUERY_TIMEOUT);
    for id in root.column("SELECT ID FROM information_schema.PROCESSLIST WHERE USER='repl'").await? {
        root.exec(&format!("KILL {id}")).await?;
    }
    let enough = env.client().count() + 20;
    wait::until("writes without replicas", RECOVER_WITHIN, async || {
        (env.client().count() > enough).then_some(())
    })
    .await
}

async fn old_primary(env: &mut TestEnv<'_>) -> Result<()> {
    prepare(env).await?;
    let (old, flavor) = (env.primary(), env.topology.flavor);
    let address = old.address();
    ensure_refused(env, &[&address], "is the primary").await?;
    if flavor == Flavor::Mysql {
        old.admin(&["CREATE TABLE app.legacy (id INT PRIMARY KEY) ENGINE=MyISAM"]).await?;
        env.client().pause_writes(true).await;
        env.topology.wait_equal(&old, &env.topology.others(1), RECOVER_WITHIN).await?;
        env.client().pause_writes(false).await;
        ensure_refused(env, &[&env.topology.server(3).address()], "app.legacy (MyISAM) would arrive empty")
            .await?;
        old.admin(&["DROP TABLE app.legacy"]).await?;
    }
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&old, &env.topology.others(1), RECOVER_WITHIN).await?;
    env.client().pause_writes(false).await;

    strand_writes(env).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    old.boot(env.run_dir).await?;
    wait::every(POLL_INTERVAL, "the old primary's quarantine", RECOVER_WITHIN, async || {
        env.is_quarantined(&old).await.then_some(())
    })
    .await?;

    let (on_old, on_new) = (gather::ids(&old).await?, gather::ids(&env.primary()).await?);
    let stranded: Vec<i64> = on_old.difference(&on_new).copied().collect();
    ensure!(stranded.len() >= 10, "only the rows {stranded:?} are missing on the new primary");
    let export = run_file(env, "errant.binlog");
    env.group.json(&["errant", &address, "--export", &export.display().to_string()]).await?;
    ensure_file_holds(flavor, &export, &stranded)?;

    let (code, output) = env.group.run_json(&["reseed", &address]).await?;
    ensure!(code == 2 && output.contains("--yes"), "a reseed without confirmation: {output}");
    ensure!(env.group.json(&["reseeds"]).await? == serde_json::json!([]), "a reseed has started unasked");
    let record = reseed(env, &old, &[]).await?;
    ensure!(record["donor"] != env.primary().address(), "the donor was the primary: {record}");
    let files = record["saved"].as_array().context("no list of files")?;
    ensure!(files.len() > env.voters / 2, "a minority of the nodes has saved the transactions: {record}");
    for file in files {
        ensure_file_holds(flavor, Path::new(file["path"].as_str().unwrap_or_default()), &stranded)?;
    }
    env.record.reason = format!("saved {} rows and reseeded in {} ms", stranded.len(), record["took_ms"]);
    Ok(())
}

fn ensure_file_holds(flavor: Flavor, file: &Path, expected: &[i64]) -> Result<()> {
    let mut ids = ids_in_binlog(flavor, file)?;
    ids.sort_unstable();
    ensure!(ids == expected, "{} has the rows {ids:?}, not {expected:?}", file.display());
    Ok(())
}

async fn members(env: &mut TestEnv<'_>) -> Result<()> {
    prepare(env).await?;
    env.mark_fault();
    env.confirm_fault();
    let [source, acker, delayed] = [2, 3, 4].map(|number| env.topology.server(number));
    ensure_refused(env, &[&source.address()], "has replicas").await?;

    env.group.json(&["replica", "stop", &source.address()]).await?;
    ensure_refused(env, &[&acker.address()], "0 would be left without").await?;
    env.group.json(&["replica", "start", &source.address()]).await?;
    reseed_delayed(env, &delayed).await?;

    let record = reseed(env, &acker, &["--from", &source.address()]).await?;
    ensure!(record["donor"] == source.address() && record["errant"].is_null(), "{record}");
    wait::every(POLL_INTERVAL, "the reseeded replica to acknowledge again", RECOVER_WITHIN, async || {
        acknowledges(&acker).await?.then_some(())
    })
    .await?;

    provision(env).await?;
    env.group.wait_durability("semi_sync").await?;
    ensure!(env.group.recoveries().await?.is_empty(), "a reseed has caused a recovery");
    env.record.outcome = Outcome::Recovered;
    Ok(())
}

/// Reseeds a delayed replica whose errant transaction is no longer in its binlogs.
async fn reseed_delayed(env: &TestEnv<'_>, delayed: &Server) -> Result<()> {
    let address = delayed.address();
    env.group.json(&["delay", &address, "1h"]).await?;
    add_errant_transaction(delayed).await?;
    delayed.admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
    // MariaDB keeps a binlog until its transactions are durable in InnoDB.
    wait::every(POLL_INTERVAL, "the old binlogs to be purged", RECOVER_WITHIN, async || {
        let newest = delayed.binlogs().pop()?;
        delayed.admin(&[&format!("PURGE BINARY LOGS TO '{}'", newest.file_name()?.display())]).await.ok()?;
        (delayed.binlogs().len() == 1).then_some(())
    })
    .await?;
    // MariaDB does not report what it has purged, so there the reseed starts, and fails before the copy.
    let (code, output) = env.group.run_json(&["reseed", &address, "--yes"]).await?;
    ensure!(code == 1 && output.contains("--discard-unsaved"), "exit code {code}: {output}");
    delayed.admin(&["USE errant"]).await.context("the refused reseed has destroyed data")?;

    let arguments = ["reseed", &address, "--discard-unsaved", "--yes"];
    let record = hosts(env)?.supervise(env, delayed, env.group.json(&arguments)).await?;
    ensure!(record["status"] == "done" && record["unsaved"].is_string(), "{record}");
    let status = delayed.root(QUERY_TIMEOUT).named_rows(env.topology.flavor.replica_status()).await?;
    let delay = status.first().and_then(|row| row.get("SQL_Delay")?.clone());
    ensure!(delay.as_deref() == Some("3600"), "the delay of {delayed} is now {delay:?}");
    // An operation holds the server while it enables semi-sync again.
    wait::every(POLL_INTERVAL, "the delay to be removed", RECOVER_WITHIN, async || {
        env.group.json(&["delay", &address, "0s"]).await.ok().map(drop)
    })
    .await?;
    ensure_restored(env, delayed).await
}

/// Adds a new server to the cluster, as a copy of the primary.
async fn provision(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, number) = (env.primary(), env.topology.servers.len() + 1);
    let (options, grant) = match env.topology.flavor {
        Flavor::Mysql => (because(CLONE_REASON, [CLONE_OPTION]), CLONE_GRANT),
        Flavor::Mariadb => (Vec::new(), "GRANT REFERENCES ON *.* TO 'quorate'@'%'"),
    };
    let new = primary.start_standalone(env.run_dir, env.net, number, options).await?;
    hosts(env)?.write_login(&new)?;
    new.exec_unlogged(&[grant]).await?;
    ensure_refused(env, &[&new.address(), "--cluster", &primary.address()], "app.writes; drop them").await?;
    new.exec_unlogged(&["DROP DATABASE app"]).await?;
    env.topology.servers.push(new.clone());
    let record = reseed(env, &new, &["--from", &primary.address()]).await?;
    ensure!(record["new_server"] == true && record["donor"] == primary.address(), "{record}");
    Ok(())
}
