//! Replicas that cannot be repointed during a failover. They must replicate from the new primary as soon as
//! they can.

use super::Scenario;
use crate::{flavor::Flavor, harness_error::harness_failure, record::Outcome, test_env::TestEnv, wait};
use anyhow::Result;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "left-behind",
        "A replica is blocked, delayed or down when the primary is replaced: it is repointed as soon \
         as possible",
        |stage| Box::pin(follows_later(stage)),
    )
    .with_variants(&["a report locks its tables", "it is down", "it is delayed"]),
    Scenario::new(
        "broken-applier",
        "A replica's applier has stopped with an error when the primary dies: another replica is \
         promoted",
        |stage| Box::pin(broken_applier(stage)),
    ),
    Scenario::new(
        "only-a-broken-applier",
        "The only replica's applier has stopped with an error: no promotion until an operator fixes \
         it, and the plan says why",
        |stage| Box::pin(only_a_broken_applier(stage)),
    )
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new(
        "unapplied-relay-log",
        "The primary dies and the replicas reboot with unapplied relay log: no replica is promoted \
         without applying it",
        |stage| Box::pin(rebooted(stage)),
    )
    .with_variants(&["replication waits for a person", "replication starts by itself"])
    .with_outcomes(&[Outcome::Recovered, Outcome::Nothing, Outcome::Cancelled]),
];

const TIMEOUT: Duration = Duration::from_secs(60);
/// A period longer than a recovery waits for one of several replicas.
const FAULT_DURATION: Duration = Duration::from_secs(10);

async fn follows_later(stage: &mut TestEnv<'_>) -> Result<()> {
    let late = stage.topology.server(3);
    let variant = stage.record.variant.clone();
    let mut report = None;
    match variant.as_str() {
        "a report locks its tables" => report = Some(late.hold(&["LOCK TABLES app.writes READ"]).await?),
        "it is down" => late.kill().await?,
        _ => late.admin(&stage.topology.flavor.delay()).await?,
    }
    stage.log_action(format!("{late}: {variant}"));
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 3], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    if stage.primary == 3 {
        stage.record.violations.push(format!("server 3 was promoted despite its fault: {variant}"));
        return Ok(());
    }
    tokio::time::sleep(FAULT_DURATION).await;
    drop(report);
    if variant == "it is down" {
        late.launch_read_only(stage.run_dir)?;
        late.wait_answer().await?;
    }
    stage.log_action(format!("{late} can replicate again"));
    if let Err(error) = stage.topology.wait_follows(&late, &stage.primary(), TIMEOUT).await {
        stage.record.violations.push(format!("the replica was never repointed: {error:#}"));
    }
    Ok(())
}

/// Stops the applier of server 2 with a duplicate key error.
async fn break_applier(stage: &TestEnv<'_>) -> Result<()> {
    let replica = stage.topology.server(2);
    replica.locally(&["INSERT INTO app.writes VALUES (-77, 0)"]).await?;
    stage.primary().admin(&["INSERT INTO app.writes VALUES (-77, 1)"]).await?;
    wait::every(Duration::from_millis(50), "the applier to stop with an error", TIMEOUT, async || {
        replica.replica_status().await.filter(|s| s.applier == "No" && !s.error.is_empty()).map(drop)
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))
}

async fn broken_applier(stage: &mut TestEnv<'_>) -> Result<()> {
    stage.group.json(&["promotion-rule", &stage.topology.server(2).address(), "prefer"]).await?;
    break_applier(stage).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 2], since).await?;
    if stage.primary == 2 {
        stage.record.violations.push("the replica with the broken applier was promoted".into());
    }
    Ok(())
}

async fn only_a_broken_applier(stage: &mut TestEnv<'_>) -> Result<()> {
    break_applier(stage).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_nothing(Duration::from_secs(6)).await?;
    let replica = stage.topology.server(2);
    let (_, output) = stage.group.run_json(&["plan", &replica.address()]).await?;
    if !output.contains("its SQL thread has failed") {
        stage.record.violations.push(format!("the plan does not say why: {}", output.trim()));
    }
    // An operator fixes the replica.
    replica.locally(&["DELETE FROM app.writes WHERE id=-77"]).await?;
    replica.admin(&[&stage.topology.flavor.start_replica("")]).await?;
    stage.await_recovery(&[1], since).await
}

/// Kills the primary and the replicas together, while the replicas have unapplied relay log.
async fn rebooted(stage: &mut TestEnv<'_>) -> Result<()> {
    let primary = stage.primary();
    let replicas = stage.topology.others(1);
    let manual_start = stage.record.variant.ends_with("person");
    for replica in &replicas {
        replica.admin(&[stage.topology.flavor.stop_applier()]).await?;
    }
    primary.admin(&["INSERT INTO app.writes VALUES (-9, 0)"]).await?;
    let seen = stage.client().count();
    wait::until("writes that the replicas receive but do not apply", TIMEOUT, async || {
        (stage.client().count() > seen + 100).then_some(())
    })
    .await?;
    stage.client().rest(true);
    // Let the last writes reach the replicas.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let since = stage.mark_fault();
    primary.kill().await?;
    for replica in &replicas {
        replica.kill().await?;
    }
    stage.fault_is_in_place();
    stage.client().rest(false);
    for replica in &replicas {
        let options: &[&str] = match (manual_start, stage.topology.flavor) {
            (false, _) => &[],
            (true, Flavor::Mysql) => &["--skip-replica-start"],
            (true, Flavor::Mariadb) => &["--skip-slave-start"],
        };
        replica.add_options(options);
        replica.launch_read_only(stage.run_dir)?;
        replica.wait_answer().await?;
    }
    let promoted = wait::every(Duration::from_millis(50), "a new primary", FAULT_DURATION * 2, async || {
        stage.client().first_elsewhere(1, since).map(drop)
    });
    if promoted.await.is_err() {
        let recoveries = stage.group.recoveries().await?;
        stage.record.outcome = if recoveries.is_empty() { Outcome::Nothing } else { Outcome::Cancelled };
        stage.record.reason = recoveries.first().map_or_else(String::new, |recovery| recovery.reason.clone());
        return Ok(());
    }
    stage.await_recovery(&[1], since).await?;
    let mut root = stage.primary().root(TIMEOUT);
    let row_count = root.value("SELECT COUNT(*) FROM app.writes WHERE id=-9").await?;
    if row_count.as_deref() != Some("1") {
        stage.record.violations.push("a replica was promoted without applying its relay log".into());
    }
    Ok(())
}

impl Flavor {
    /// Returns the statements that delay the applier by 15 s.
    fn delay(self) -> [&'static str; 3] {
        match self {
            Flavor::Mysql => [
                "STOP REPLICA SQL_THREAD",
                "CHANGE REPLICATION SOURCE TO SOURCE_DELAY=15",
                "START REPLICA SQL_THREAD",
            ],
            Flavor::Mariadb => ["STOP SLAVE", "CHANGE MASTER TO MASTER_DELAY=15", "START SLAVE"],
        }
    }
}
