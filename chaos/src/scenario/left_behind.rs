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
        |env| Box::pin(follows_later(env)),
    )
    .with_variants(&["a report locks its tables", "it is down", "it is delayed"]),
    Scenario::new(
        "broken-applier",
        "A replica's applier has stopped with an error when the primary dies: another replica is \
         promoted",
        |env| Box::pin(broken_applier(env)),
    ),
    Scenario::new(
        "only-a-broken-applier",
        "The only replica's applier has stopped with an error: no promotion until an operator fixes \
         it, and the plan says why",
        |env| Box::pin(only_a_broken_applier(env)),
    )
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new(
        "applier-fails-in-failover",
        "The only acker's applier fails during a failover, which is cancelled: commits resume when the primary returns",
        |env| Box::pin(applier_fails_in_failover(env)),
    )
    .with_topology(|shape| {
        shape.replicas = 1;
        shape.enable_semi_sync();
    })
    .with_outcomes(&[Outcome::Cancelled]),
    Scenario::new(
        "unapplied-relay-log",
        "The primary dies and the replicas reboot with unapplied relay log: no replica is promoted \
         without applying it",
        |env| Box::pin(rebooted(env)),
    )
    .with_variants(&["replication waits for a person", "replication starts by itself"])
    .with_outcomes(&[Outcome::Recovered, Outcome::Nothing, Outcome::Cancelled]),
    Scenario::new(
        "candidate-loses-relay-log",
        "The chosen candidate restarts without its relay log: a replica that has the transactions is \
         promoted instead",
        |env| Box::pin(candidate_loses_relay_log(env)),
    ),
];

const TIMEOUT: Duration = Duration::from_secs(60);
/// A period longer than a recovery waits for one of several replicas.
const FAULT_DURATION: Duration = Duration::from_secs(10);

async fn follows_later(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(3);
    let variant = env.record.variant.clone();
    let mut lock_holder = None;
    match variant.as_str() {
        "a report locks its tables" => {
            lock_holder = Some(replica.hold(&["LOCK TABLES app.writes READ"]).await?)
        }
        "it is down" => replica.kill().await?,
        _ => replica.admin(&env.topology.flavor.delay()).await?,
    }
    env.log_action(format!("{replica}: {variant}"));
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1, 3], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    if env.primary == 3 {
        env.record.violations.push(format!("server 3 was promoted despite its fault: {variant}"));
        return Ok(());
    }
    tokio::time::sleep(FAULT_DURATION).await;
    drop(lock_holder);
    if variant == "it is down" {
        replica.launch(env.run_dir)?;
        replica.wait_until_responding().await?;
    }
    env.log_action(format!("{replica} can replicate again"));
    if let Err(error) = env.topology.wait_follows(&replica, &env.primary(), TIMEOUT).await {
        env.record.violations.push(format!("the replica was never repointed: {error:#}"));
    }
    Ok(())
}

/// Stops the applier of server 2 with a duplicate key error.
async fn break_applier(env: &TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    replica.exec_unlogged(&["INSERT INTO app.writes VALUES (-77, 0)"]).await?;
    env.primary().admin(&["INSERT INTO app.writes VALUES (-77, 1)"]).await?;
    wait_for_applier_error(env).await
}

async fn wait_for_applier_error(env: &TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    wait::every(Duration::from_millis(50), "the applier to stop with an error", TIMEOUT, async || {
        replica.replica_status().await.filter(|s| s.applier == "No" && !s.error.is_empty()).map(drop)
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))
}

async fn broken_applier(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["promotion-rule", &env.topology.server(2).address(), "prefer"]).await?;
    break_applier(env).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1, 2], since).await?;
    if env.primary == 2 {
        env.record.violations.push("the replica with the broken applier was promoted".into());
    }
    Ok(())
}

async fn only_a_broken_applier(env: &mut TestEnv<'_>) -> Result<()> {
    break_applier(env).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(Duration::from_secs(6)).await?;
    let replica = env.topology.server(2);
    let (_, output) = env.group.run_json(&["plan", &replica.address()]).await?;
    if !output.contains("its SQL thread has failed") {
        env.record.violations.push(format!("the plan does not say why: {}", output.trim()));
    }
    // An operator fixes the replica.
    replica.exec_unlogged(&["DELETE FROM app.writes WHERE id=-77"]).await?;
    replica.admin(&[&env.topology.flavor.start_replica("")]).await?;
    env.await_recovery(&[1], since).await
}

async fn applier_fails_in_failover(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, replica) = (env.primary(), env.topology.server(2));
    // The applier waits for the lock, and then fails with a duplicate key.
    replica.exec_unlogged(&["INSERT INTO app.writes VALUES (-77, 0)"]).await?;
    let lock = ["BEGIN", "SELECT id FROM app.writes WHERE id=-9 LOCK IN SHARE MODE"];
    let lock_holder = replica.hold(&lock).await?;
    primary.admin(&["INSERT INTO app.writes VALUES (-9, 0), (-77, 1)"]).await?;
    env.mark_fault();
    primary.kill().await?;
    env.confirm_fault();
    wait::every(Duration::from_millis(50), "the choice of a candidate", TIMEOUT, async || {
        let newest = env.group.recoveries().await.ok()?.into_iter().next()?;
        newest.new_primary.filter(|address| !address.is_empty())
    })
    .await?;
    drop(lock_holder);
    wait_for_applier_error(env).await?;
    let acks_before = env.client().count();
    // Hanging commits would use up the primary's connections before the replica receives again.
    env.client().pause_writes(true).await;
    primary.launch(env.run_dir)?;
    env.client().pause_writes(false).await;
    wait::until("commits on the returned primary", TIMEOUT, async || {
        (env.client().count() > acks_before + 100).then_some(())
    })
    .await?;
    env.record.outcome = Outcome::Cancelled;
    replica.exec_unlogged(&["DELETE FROM app.writes WHERE id=-77"]).await?;
    replica.admin(&[&env.topology.flavor.start_replica("")]).await?;
    Ok(())
}

/// Kills the primary and the replicas together, while the replicas have unapplied relay log.
async fn rebooted(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let replicas = env.topology.others(1);
    let manual_start = env.record.variant.ends_with("person");
    for replica in &replicas {
        replica.admin(&[env.topology.flavor.stop_applier()]).await?;
    }
    primary.admin(&["INSERT INTO app.writes VALUES (-9, 0)"]).await?;
    let acks_before = env.client().count();
    wait::until("writes that the replicas receive but do not apply", TIMEOUT, async || {
        (env.client().count() > acks_before + 100).then_some(())
    })
    .await?;
    env.client().pause_writes(true).await;
    // Let the last writes reach the replicas.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let since = env.mark_fault();
    // All die together. One after another, a failover could choose the last replica before it is killed.
    let servers = std::iter::once(&primary).chain(&replicas);
    futures::future::try_join_all(servers.map(|server| server.kill())).await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    for replica in &replicas {
        let options: &[&str] = match (manual_start, env.topology.flavor) {
            (false, _) => &[],
            (true, Flavor::Mysql) => &["--skip-replica-start"],
            (true, Flavor::Mariadb) => &["--skip-slave-start"],
        };
        replica.add_options("the operator starts replication by hand after a reboot", options);
        replica.launch(env.run_dir)?;
        replica.wait_until_responding().await?;
    }
    let promoted = wait::every(Duration::from_millis(50), "a new primary", FAULT_DURATION * 2, async || {
        env.client().first_elsewhere(1, since).map(drop)
    });
    if promoted.await.is_err() {
        let recoveries = env.group.recoveries().await?;
        env.record.outcome = if recoveries.is_empty() { Outcome::Nothing } else { Outcome::Cancelled };
        env.record.reason = recoveries.first().map_or_else(String::new, |recovery| recovery.reason.clone());
        return Ok(());
    }
    env.await_recovery(&[1], since).await?;
    let mut root = env.primary().root(TIMEOUT);
    let row_count = root.value("SELECT COUNT(*) FROM app.writes WHERE id=-9").await?;
    if row_count.as_deref() != Some("1") {
        env.record.violations.push("a replica was promoted without applying its relay log".into());
    }
    Ok(())
}

/// Restarts the candidate while the failover waits for it to apply its relay log.
async fn candidate_loses_relay_log(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, candidate) = (env.primary(), env.topology.server(2));
    env.group.json(&["promotion-rule", &candidate.address(), "prefer"]).await?;
    // A gap lock on each replica keeps its applier from inserting the row.
    let mut lock_holders = Vec::new();
    for replica in env.topology.others(1) {
        let lock = ["BEGIN", "SELECT id FROM app.writes WHERE id=-9 LOCK IN SHARE MODE"];
        lock_holders.push(replica.hold(&lock).await?);
    }
    primary.admin(&["INSERT INTO app.writes VALUES (-9, 0)"]).await?;
    env.client().pause_writes(true).await;
    // Let the last writes reach the replicas.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let since = env.mark_fault();
    primary.kill().await?;
    env.client().pause_writes(false).await;
    let chosen = wait::every(Duration::from_millis(50), "the choice of a candidate", TIMEOUT, async || {
        let newest = env.group.recoveries().await.ok()?.into_iter().next()?;
        newest.new_primary.filter(|address| !address.is_empty())
    })
    .await?;
    if chosen != candidate.address() {
        return Err(harness_failure(format!("{chosen} was chosen instead of the preferred {candidate}")));
    }
    candidate.kill().await?;
    env.confirm_fault();
    drop(lock_holders);
    if env.topology.flavor == Flavor::Mysql {
        candidate.add_options(
            "the server must discard its relay log, as MariaDB does",
            ["--relay-log-recovery=ON"],
        );
    }
    candidate.launch(env.run_dir)?;
    candidate.wait_until_responding().await?;
    env.await_recovery(&[1], since).await?;
    let mut root = env.primary().root(TIMEOUT);
    if env.record.outcome == Outcome::Recovered
        && root.value("SELECT COUNT(*) FROM app.writes WHERE id=-9").await?.as_deref() != Some("1")
    {
        env.record.violations.push("the new primary lacks the row from the lost relay log".into());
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
