//! The floor of the failover time: the servers' own SQL, sent over open sessions as soon as the primary's process is gone.
//!
//! Nothing is agreed, recorded, fenced or verified. The nodes only observe, so that the machine has the same load.

use super::Scenario;
use crate::{
    flavor::Flavor,
    record::Outcome,
    sql::{Db, NamedRow},
    test_env::TestEnv,
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use futures::future::try_join_all;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new("floor", "Like `kill-primary`, but the harness fails over with plain SQL", |env| {
        Box::pin(floor(env, false))
    })
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new("semi-sync-floor", "Like `floor`, with semi-sync", |env| Box::pin(floor(env, true)))
        .with_outcomes(&[Outcome::Nothing])
        .with_topology(TopologySpec::enable_semi_sync),
];

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

async fn floor(env: &mut TestEnv<'_>, has_semi_sync: bool) -> Result<()> {
    env.group.json(&["recoveries-enabled", "observe", "--why", "a benchmark"]).await?;
    let (old, mut replicas) = (env.primary(), env.topology.others(env.primary));
    let flavor = old.flavor();
    let mut sessions = try_join_all(replicas.iter().map(|server| server.hold(&["DO 1"]))).await?;
    let mut on_old = old.hold(&["DO 1"]).await?;

    let since = env.mark_fault();
    old.process().context("no process")?.kill()?;
    while on_old.exec("DO 1").await.is_ok() {}
    let gone_ms = since.elapsed().as_secs_f64() * 1e3;
    env.confirm_fault();

    let received = try_join_all(sessions.iter_mut().map(|db| stop_receiver(flavor, db))).await?;
    let best = (0..received.len()).max_by_key(|at| received[*at]).context("no replica")?;
    let (new, mut on_new) = (replicas.remove(best), sessions.remove(best));
    wait_applied(flavor, &mut on_new).await?;
    run(&mut on_new, &[flavor.stop_replica().into(), flavor.remove_channel("")]).await?;
    let point = [
        flavor.stop_replica().into(),
        flavor.change_source(&new.host.ip.to_string(), new.port, Duration::from_millis(500), ""),
        flavor.start_replica(""),
    ];
    if has_semi_sync {
        let variables = flavor.semi_sync_source_variables(1);
        let enable: Vec<String> = variables.iter().map(|it| format!("SET GLOBAL {it}")).collect();
        // The first commit waits for this replica to connect.
        tokio::try_join!(run(&mut on_new, &enable), run(&mut sessions[0], &point))?;
    }
    on_new.exec("SET GLOBAL read_only=OFF").await?;
    let write = wait::until("a client write on another server", TIMEOUT, async || {
        env.client().first_elsewhere(old.number, since)
    })
    .await?;
    try_join_all(sessions.iter_mut().skip(has_semi_sync.into()).map(|db| run(db, &point))).await?;

    env.primary = new.number;
    env.record.first_write_ms = Some(write.at.duration_since(since).as_secs_f64() * 1e3);
    env.record.reason = format!("the process closed its connections after {gone_ms:.0} ms");
    env.record.outcome = Outcome::Nothing;
    Ok(())
}

async fn run(db: &mut Db, statements: &[String]) -> Result<()> {
    for statement in statements {
        db.exec(statement).await?;
    }
    Ok(())
}

/// Returns the offsets in the source's binlog that the replica has received and applied.
async fn offsets(flavor: Flavor, db: &mut Db) -> Result<(u64, u64)> {
    let rows = db.named_rows(flavor.replica_status()).await?;
    let offset = |row: &NamedRow, verb: &str| {
        let cell = ["Source", "Master"].iter().find_map(|word| row.get(&format!("{verb}_{word}_Log_Pos")))?;
        cell.as_ref()?.parse().ok()
    };
    rows.first().and_then(|row| offset(row, "Read").zip(offset(row, "Exec"))).context("it is no replica")
}

async fn stop_receiver(flavor: Flavor, db: &mut Db) -> Result<u64> {
    db.exec(flavor.stop_receiver()).await?;
    Ok(offsets(flavor, db).await?.0)
}

async fn wait_applied(flavor: Flavor, db: &mut Db) -> Result<()> {
    // MySQL's parallel applier updates its offset only at checkpoints.
    const HAS_APPLIED: &str = "SELECT GTID_SUBSET(RECEIVED_TRANSACTION_SET, @@global.gtid_executed) \
        FROM performance_schema.replication_connection_status";
    wait::every(POLL_INTERVAL, "the relay log to be applied", TIMEOUT, async || {
        let is_applied = match flavor {
            Flavor::Mysql => db.value(HAS_APPLIED).await.ok()?.is_some_and(|it| it == "1"),
            Flavor::Mariadb => offsets(flavor, db).await.is_ok_and(|(received, applied)| received == applied),
        };
        is_applied.then_some(())
    })
    .await
}
