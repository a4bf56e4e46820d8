//! The primary dies while its replicas have problems. These scenarios check which replica is promoted, and
//! which must not be.

use super::{
    Scenario,
    no_proof::{assert_failover_waits, wait_until_unproven},
};
use crate::{
    flavor::Flavor, harness_error::harness_failure, record::Outcome, server::Server, test_env::TestEnv,
    topology::TopologySpec, wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "another-server",
        "N16: a different server answers at a replica's address when the primary dies",
        |env| Box::pin(another_server(env)),
    ),
    Scenario::new(
        "all-behind",
        "D1: the primary dies while all replicas have unapplied relay log: none is promoted before \
         applying it",
        |env| Box::pin(all_behind(env)),
    ),
    Scenario::new("applier-stopped", "D2: the preferred candidate's applier was stopped", |env| {
        Box::pin(applier_stopped(env))
    }),
    Scenario::new(
        "received-ahead",
        "D3: the replica that received the most must be promoted, although others have applied more",
        |env| Box::pin(received_ahead(env)),
    ),
    Scenario::new("errant-candidate", "D4: the preferred candidate holds an errant transaction", |env| {
        Box::pin(errant_candidate(env))
    }),
    Scenario::new(
        "degraded-semi-sync",
        "D5: semi-sync times out and falls back to asynchronous replication just before the primary dies: \
         it is replaced only when an operator accepts the loss",
        |env| Box::pin(degraded_semi_sync(env)),
    )
    .with_topology(TopologySpec::enable_semi_sync),
    Scenario::new(
        "acker-restarts",
        "D12: an acker restarts and the primary dies: the failover does not rely on the acker unless \
         it was seen to catch up",
        |env| Box::pin(acker_restarts(env)),
    )
    .with_variants(&["with the primary", "and is caught up"])
    .with_topology(TopologySpec::enable_semi_sync),
    Scenario::new("intermediate-too", "D6: an intermediate source dies with the primary", |env| {
        Box::pin(intermediate_too(env))
    })
    .with_topology(|shape| shape.second_tier_replicas = shape.second_tier_replicas.max(1)),
    Scenario::new("most-replicas-dead", "D7: most replicas are dead when the primary dies", |env| {
        Box::pin(most_replicas_dead(env))
    }),
    Scenario::new("there-and-back", "D9: two servers fail over to each other in turn", |env| {
        Box::pin(there_and_back(env))
    })
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new("stop-hangs", "D10: the preferred candidate's receiver cannot be stopped", |env| {
        Box::pin(stop_hangs(env))
    }),
    Scenario::new(
        "drain-hangs",
        "D10: the preferred candidate cannot apply its relay log, and policy picks the next candidate",
        |env| Box::pin(drain_hangs(env)),
    ),
    Scenario::new("filtered-candidate", "D13: the preferred candidate has replication filters", |env| {
        Box::pin(filtered_candidate(env))
    }),
];

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long the appliers are blocked before the primary dies, and again afterwards.
const APPLIER_BLOCKED_FOR: Duration = Duration::from_secs(4);

/// Kills the primary and returns the time of the fault.
async fn kill_primary(env: &mut TestEnv<'_>) -> Result<Instant> {
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    Ok(since)
}

/// Gives a server the promotion rule `prefer`.
async fn prefer(env: &TestEnv<'_>, server: &Server) -> Result<()> {
    env.group.json(&["promotion-rule", &server.address(), "prefer"]).await.map(drop)
}

fn check_not_promoted(env: &mut TestEnv<'_>, number: usize, why: &str) {
    if env.record.outcome == Outcome::Recovered && env.primary == number {
        env.record.violations.push(format!("server {number} was promoted although {why}"));
    }
}

/// D1: every replica receives all transactions but applies none for a while. None may take writes before it
/// has caught up.
pub async fn all_behind(env: &mut TestEnv<'_>) -> Result<()> {
    let replicas = env.topology.others(1);
    let mut locks = Vec::new();
    for replica in &replicas {
        locks.push(hold_applier(replica).await?);
    }
    tokio::time::sleep(APPLIER_BLOCKED_FOR).await;
    let since = kill_primary(env).await?;
    env.assert_no_recovery_for(APPLIER_BLOCKED_FOR).await?;
    for mut lock in locks {
        lock.exec("UNLOCK TABLES").await?;
    }
    env.await_recovery(&[1], since).await
}

/// D2: an operator has stopped the preferred candidate's applier.
pub async fn applier_stopped(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    prefer(env, &replica).await?;
    replica.admin(&[env.topology.flavor.stop_applier()]).await?;
    wait_status(&replica, "the applier to stop", |status| status.applier == "No").await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1, 2], since).await
}

/// D3: one replica has received everything but applied less than the others, which have received less. That
/// replica must be promoted.
pub async fn received_ahead(env: &mut TestEnv<'_>) -> Result<()> {
    let complete = env.topology.server(3);
    let mut lock = hold_applier(&complete).await?;
    for replica in env.topology.others(1).iter().filter(|replica| replica.number != 3) {
        replica.admin(&[env.topology.flavor.stop_receiver()]).await?;
        wait_status(replica, "the receiver to stop", |status| status.receiver == "No").await?;
    }
    let seen = env.client().count();
    wait::until("writes that one replica receives", TIMEOUT, async || {
        (env.client().count() > seen + 100).then_some(())
    })
    .await?;
    let since = kill_primary(env).await?;
    env.assert_no_recovery_for(Duration::from_secs(2)).await?;
    lock.exec("UNLOCK TABLES").await?;
    env.await_recovery(&[1], since).await?;
    let promoted = env.primary;
    if env.record.outcome == Outcome::Recovered && promoted != 3 {
        env.record
            .violations
            .push(format!("server {promoted} was promoted although server 3 had received more"));
    }
    Ok(())
}

/// D4: the preferred candidate has an errant transaction.
pub async fn errant_candidate(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    prefer(env, &replica).await?;
    replica.admin(env.topology.flavor.write_errant()).await?;
    let query = "SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name = 'errant'";
    wait_value(&replica, query, "1").await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1, 2], since).await?;
    check_not_promoted(env, 2, "it held an errant transaction");
    Ok(())
}

/// D5: semi-sync times out shortly before the primary dies, so that no replica has the last acknowledged
/// writes.
pub async fn degraded_semi_sync(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let flavor = env.topology.flavor;
    primary.admin(&[flavor.shorten_semi_sync_timeout()]).await?;
    for replica in env.topology.others(1) {
        replica.admin(&[flavor.stop_receiver()]).await?;
    }
    let what = "the primary to fall back to asynchronous replication";
    let mut db = primary.root(TIMEOUT);
    wait::every(Duration::from_millis(50), what, TIMEOUT, async || {
        let rows = db.named_rows(flavor.semi_sync_status()).await.ok()?;
        (rows.first()?.get("Value")?.as_deref()? == "OFF").then_some(())
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))?;
    let (seen, now) = (env.client().count(), Instant::now());
    wait::until("writes that no replica has", TIMEOUT, async || {
        (env.client().count() > seen + 20).then_some(())
    })
    .await?;
    env.log_action(format!("unprotected for {} ms", now.elapsed().as_millis()));
    wait_until_unproven(env).await?;
    let since = kill_primary(env).await?;
    assert_failover_waits(env).await?;
    // From here on, only the guarantees of asynchronous replication are checked.
    env.semi_sync = false;
    env.group.json_with_retry(&["failover", &primary.address(), "--waive", "loss"]).await?;
    env.await_recovery(&[1], since).await
}

/// D12: kills and restarts an acker. After a power loss it would have lost relay log that was not yet synced.
/// A failover must therefore not rely on it until it has been seen to catch up, unless an operator waives
/// that check.
pub async fn acker_restarts(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, acker) = (env.primary(), env.topology.server(3));
    let address = primary.address();
    if env.record.variant == "and is caught up" {
        restart(env, &acker).await?;
        env.group.wait_ackers_known(&address).await?;
        let since = kill_primary(env).await?;
        return env.await_recovery(&[1], since).await;
    }
    let since = kill_primary(env).await?;
    // The acker's relay log is intact here, but the group cannot tell a killed process from a power loss.
    restart(env, &acker).await?;
    let refused = wait::every(
        Duration::from_millis(100),
        "the group to report why it promotes no replica",
        TIMEOUT,
        async || {
            let recoveries = env.group.recoveries().await.ok()?;
            let recovery = recoveries.into_iter().find(|r| r.reason.contains("since it was started"))?;
            (recovery.state == "cancelled").then_some(recovery.reason)
        },
    )
    .await;
    match refused {
        Ok(why) => env.log_action(why),
        Err(error) => env.record.violations.push(format!("{error:#}")),
    }
    if let Some(change) = env.watch().first_writable_elsewhere(primary.number, since) {
        env.record.violations.push(format!(
            "server {} was promoted although the restarted acker may have lost writes",
            change.server
        ));
    }
    // The automatic attempts go on, and must not turn this command away.
    env.group.json(&["failover", address.as_str(), "--waive", "loss"]).await?;
    env.await_recovery(&[1], since).await
}

/// Kills a replica and restarts it, as a supervisor would.
async fn restart(env: &TestEnv<'_>, server: &Server) -> Result<()> {
    server.kill().await?;
    server.launch(env.run_dir)?;
    server.wait_until_responding().await
}

/// D6: an intermediate source dies together with the primary.
pub async fn intermediate_too(env: &mut TestEnv<'_>) -> Result<()> {
    let middle = env.topology.server(2);
    let since = env.mark_fault();
    let primary = env.primary();
    primary.signal(Signal::KILL)?;
    middle.kill().await?;
    primary.kill().await.ok();
    env.confirm_fault();
    // The second-tier replicas are not candidates, and this scenario does not check whether they are
    // repointed.
    let below: Vec<usize> = env.topology.servers.iter().skip(4).map(|server| server.number).collect();
    let gone: Vec<usize> = [1, 2].into_iter().chain(below).collect();
    env.await_recovery(&gone, since).await
}

/// D7: most replicas are dead when the primary dies.
pub async fn most_replicas_dead(env: &mut TestEnv<'_>) -> Result<()> {
    for number in [2, 3] {
        env.topology.server(number).kill().await?;
    }
    // Give the group time to learn that the replicas are dead before the primary dies too.
    env.assert_no_recovery_for(Duration::from_secs(3)).await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1, 2, 3], since).await
}

/// D9: A dies and B is promoted; A returns, B dies, and A is promoted again. The client pauses before each
/// kill, so that the dying primary has no transaction that the other server lacks.
pub async fn there_and_back(env: &mut TestEnv<'_>) -> Result<()> {
    let first = env.topology.server(1);
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&first, &env.topology.others(1), TIMEOUT).await?;
    let since = kill_primary(env).await?;
    env.client().pause_writes(false).await;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let second = env.primary();
    env.client().pause_writes(true).await;
    first.launch(env.run_dir)?;
    first.wait_until_responding().await?;
    env.topology.wait_follows(&first, &second, TIMEOUT).await?;
    env.topology.wait_equal(&second, std::slice::from_ref(&first), TIMEOUT).await?;
    env.group.wait_settled(&second.address(), env.topology.servers.len()).await?;
    env.group.json(&["ack", "--cluster", &first.address(), "--comment", "acknowledged by the test"]).await?;
    let since = Instant::now();
    second.kill().await?;
    env.client().pause_writes(false).await;
    env.await_recovery(&[second.number], since).await
}

/// D10: the preferred candidate freezes as the primary dies, so its receiver cannot be stopped. Another
/// replica must be promoted. The frozen one must be repointed when it thaws, or be recorded as left behind.
pub async fn stop_hangs(env: &mut TestEnv<'_>) -> Result<()> {
    let stuck = env.topology.server(2);
    prefer(env, &stuck).await?;
    let primary = env.primary();
    let since = env.mark_fault();
    stuck.signal(Signal::STOP)?;
    primary.kill().await?;
    stuck.process().context("no process")?.wait_stopped().await?;
    env.confirm_fault();
    env.await_recovery(&[1, 2], since).await?;
    stuck.signal(Signal::CONT)?;
    if env.record.outcome == Outcome::Recovered {
        check_repointed_or_reported(env, &stuck).await?;
    }
    Ok(())
}

/// D10: the preferred candidate cannot apply its relay log, and policy then picks the next candidate.
pub async fn drain_hangs(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["policy", "set", "drain_policy=next_candidate", "drain_deadline_ms=2000"]).await?;
    let stuck = env.topology.server(2);
    prefer(env, &stuck).await?;
    let mut lock = hold_applier(&stuck).await?;
    let seen = env.client().count();
    wait::until("writes that the blocked candidate receives", TIMEOUT, async || {
        (env.client().count() > seen + 100).then_some(())
    })
    .await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1, 2], since).await?;
    check_not_promoted(env, 2, "it could not apply what it received");
    lock.exec("UNLOCK TABLES").await?;
    Ok(())
}

/// D13: the preferred candidate has replication filters.
pub async fn filtered_candidate(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    prefer(env, &replica).await?;
    replica.admin(env.topology.flavor.filter_a_table()).await?;
    wait_status(&replica, "a replica that runs with its filter", |status| status.is_running()).await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1], since).await?;
    check_not_promoted(env, 2, "it has replication filters");
    Ok(())
}

/// N16: a different server, empty and read-only, answers at a replica's address.
pub async fn another_server(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    prefer(env, &replica).await?;
    replica.kill().await?;
    replica.replace(env.run_dir).await?;
    let since = kill_primary(env).await?;
    env.await_recovery(&[1, 2], since).await?;
    check_not_promoted(env, 2, "it is another server");
    if replica.is_read_only().await != Some(true) {
        env.record.violations.push("the other server takes writes".into());
    }
    if replica.replica_status().await.is_some() {
        env.record.violations.push("the other server was made a replica".into());
    }
    Ok(())
}

/// Checks that a server replicates from the new primary, unless the recovery's record lists it as left
/// behind.
async fn check_repointed_or_reported(env: &mut TestEnv<'_>, server: &Server) -> Result<()> {
    let recoveries = env.group.recoveries().await?;
    if recoveries.iter().any(|recovery| recovery.left_behind.contains(&server.address())) {
        env.record.reason = format!("{server} was left behind, and the recovery reports it");
        return Ok(());
    }
    env.topology.wait_follows(server, &env.primary(), TIMEOUT).await
}

/// Blocks a replica's applier with a table lock, and returns the session that holds the lock.
async fn hold_applier(replica: &Arc<Server>) -> Result<crate::sql::Db> {
    let mut db = replica.root(TIMEOUT);
    db.exec("LOCK TABLES app.writes READ").await.with_context(|| replica.to_string())?;
    Ok(db)
}

async fn wait_status(
    replica: &Server,
    what: &str,
    condition: impl Fn(&crate::sql::dialect::ReplicaStatus) -> bool,
) -> Result<()> {
    wait::every(Duration::from_millis(50), what, TIMEOUT, async || {
        replica.replica_status().await.filter(|status| condition(status)).map(drop)
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))
}

async fn wait_value(replica: &Server, sql: &str, wanted: &str) -> Result<()> {
    let mut db = replica.root(TIMEOUT);
    wait::until(sql, TIMEOUT, async || {
        let value = db.value(sql).await.ok()??;
        (value == wanted).then_some(())
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))
}

impl Flavor {
    pub fn stop_applier(self) -> &'static str {
        match self {
            Flavor::Mysql => "STOP REPLICA SQL_THREAD",
            Flavor::Mariadb => "STOP SLAVE SQL_THREAD",
        }
    }

    /// Returns statements that create an errant transaction. MariaDB needs a separate domain for it, or the
    /// source's next event would be out of order.
    fn write_errant(self) -> &'static [&'static str] {
        match self {
            Flavor::Mysql => {
                &["SET GLOBAL super_read_only=OFF", "CREATE DATABASE errant", "SET GLOBAL super_read_only=ON"]
            }
            Flavor::Mariadb => &["SET SESSION gtid_domain_id=9", "CREATE DATABASE errant"],
        }
    }

    fn shorten_semi_sync_timeout(self) -> &'static str {
        match self {
            Flavor::Mysql => "SET GLOBAL rpl_semi_sync_source_timeout=50",
            Flavor::Mariadb => "SET GLOBAL rpl_semi_sync_master_timeout=50",
        }
    }

    fn semi_sync_status(self) -> &'static str {
        match self {
            Flavor::Mysql => "SHOW STATUS LIKE 'Rpl_semi_sync_source_status'",
            Flavor::Mariadb => "SHOW STATUS LIKE 'Rpl_semi_sync_master_status'",
        }
    }

    fn filter_a_table(self) -> &'static [&'static str] {
        match self {
            Flavor::Mysql => &[
                "STOP REPLICA SQL_THREAD",
                "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE=(app.elsewhere)",
                "START REPLICA SQL_THREAD",
            ],
            Flavor::Mariadb => {
                &["STOP SLAVE", "SET GLOBAL replicate_ignore_table='app.elsewhere'", "START SLAVE"]
            }
        }
    }
}
