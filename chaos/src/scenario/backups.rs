//! A backup holds a lock on a replica that is needed: the preferred candidate, the only replica, or the
//! target of a switchover.
//!
//! A replica that can take writes is promoted. A failover waits for a blocked replica only if there is no
//! other, and a switchover to a blocked replica must not interrupt writes.

use super::{Scenario, harmless_partitions::wait_for_write};
use crate::{
    client::Workload, flavor::Flavor, harness_error::HarnessError, record::Outcome, server::Server, sql::Db,
    test_env::TestEnv, wait,
};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "backup-on-candidate",
        "A backup holds a lock on the preferred candidate: another replica is promoted, unless the \
         lock allows writes",
        |env| Box::pin(on_candidate(env)),
    )
    .with_variants(&LOCKS),
    Scenario::new(
        "backup-on-only-one",
        "A backup holds a lock on the only replica, which is promoted as soon as it can take writes",
        |env| Box::pin(on_only_one(env)),
    )
    .with_variants(&LOCKS)
    .with_workload(Workload::SingleRows, DDL_WOULD_BLOCK)
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new(
        "backup-in-switchover",
        "A switchover is requested to a replica on which a backup holds a lock",
        |env| Box::pin(in_switchover(env)),
    )
    .with_variants(&LOCKS)
    .with_workload(Workload::SingleRows, DDL_WOULD_BLOCK)
    .losing_nothing(),
];

const DDL_WOULD_BLOCK: &str = "with DDL, MySQL's backup lock would block the applier like any other lock";

/// The variants, one for each kind of lock.
pub const LOCKS: [&str; 2] = ["a global read lock", "a backup's own lock"];
/// How long a backup keeps a lock that blocks the failover.
const LOCK_DURATION: Duration = Duration::from_secs(4);
/// The timeout of the backup's session and of waits.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest that a failover may take, on any machine, when one replica is locked.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(4);

/// Kills the primary while only the preferred candidate is locked.
pub async fn on_candidate(env: &mut TestEnv<'_>) -> Result<()> {
    let locked = env.topology.server(2);
    env.group.json(&["promotion-rule", &locked.address(), "prefer"]).await?;
    // Stop the writes first: if only the locked replica had received the last ones, the failover would wait
    // for it.
    env.client().pause_writes(true).await;
    let (primary, replicas) = (env.primary(), env.topology.others(env.primary));
    env.topology.wait_equal(&primary, &replicas, TIMEOUT).await?;
    let mut backup = lock(env, &locked).await?;
    let since = env.mark_fault();
    primary.kill().await?;
    env.client().pause_writes(false).await;
    env.confirm_fault();
    env.await_recovery(&[1, 2], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    if env.primary == 2 && lock_blocks_writes(env) {
        env.record.violations.push("the locked replica was promoted".into());
    }
    let is_soon = env.record.first_write_ms.is_some_and(|ms| ms <= FAILOVER_DEADLINE.as_secs_f64() * 1_000.0);
    wait::ensure_in_time(is_soon, "the lock on one replica delayed the failover")?;
    unlock(env, &mut backup).await?;
    if env.primary != 2 {
        return env.topology.wait_follows(&locked, &env.primary(), TIMEOUT).await;
    }
    wait_channel_removed(&locked).await
}

/// Kills the primary while the only replica is locked. The replica must be promoted as soon as it can take
/// writes.
pub async fn on_only_one(env: &mut TestEnv<'_>) -> Result<()> {
    let locked = env.topology.server(2);
    let mut backup = lock(env, &locked).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    if !lock_blocks_writes(env) {
        // This lock allows row changes, which is all that clients need.
        env.await_recovery(&[1], since).await?;
        unlock(env, &mut backup).await?;
        return wait_channel_removed(&locked).await;
    }
    env.assert_no_recovery_for(LOCK_DURATION).await?;
    unlock(env, &mut backup).await?;
    let unlocked_at = Instant::now();
    env.await_recovery(&[1], since).await?;
    let write = env.client().first_elsewhere(1, since);
    let is_soon =
        write.is_some_and(|write| write.at.saturating_duration_since(unlocked_at) <= FAILOVER_DEADLINE);
    wait::ensure_in_time(is_soon, "the replica was not promoted promptly after the lock was released")
}

/// Requests a switchover to the locked replica. It must be refused with the reason while writes continue, and
/// succeed after the lock is released.
pub async fn in_switchover(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, locked) = (env.primary(), env.topology.server(2));
    let mut backup = lock(env, &locked).await?;
    let args = ["switchover", &old.address(), "--to", &locked.address()];
    let since = env.mark_fault();
    env.confirm_fault();
    let (code, output) = env.group.run_json(&args).await?;
    if lock_blocks_writes(env) {
        env.log_action(format!("exit code {code}: {}", output.trim()));
        if code == 0 || !output.contains("lock") {
            env.record.violations.push(format!(
                "the switchover was not refused because of the lock: exit code {code}: {}",
                output.trim()
            ));
        }
        wait_for_write(env).await?;
        unlock(env, &mut backup).await?;
        // Retry, because on a busy machine a client's commit may be mistaken for a long-running statement.
        wait::every(Duration::from_millis(200), "the switchover to be accepted", TIMEOUT, async || {
            (env.group.run_json(&args).await.ok()?.0 == 0).then_some(())
        })
        .await?;
    } else {
        unlock(env, &mut backup).await?;
    }
    env.await_recovery(&[], since).await?;
    if env.record.outcome == Outcome::Recovered && env.primary != 2 {
        env.record.violations.push(format!("server {} was promoted instead of server 2", env.primary));
    }
    Ok(())
}

/// Returns whether this variant's lock blocks client writes. MySQL's backup lock blocks only DDL and file
/// operations.
fn lock_blocks_writes(env: &TestEnv<'_>) -> bool {
    env.record.variant == LOCKS[0] || env.topology.flavor == Flavor::Mariadb
}

/// Takes the backup's lock and returns the session that holds it.
async fn lock(env: &mut TestEnv<'_>, server: &Server) -> Result<Db> {
    let mut db = server.root(TIMEOUT);
    // The group creates its tables just after the discovery. That DDL would stop the applier of a server
    // under a backup's lock.
    let marker = "SELECT COUNT(*)>0 FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' AND TABLE_NAME LIKE 'in_care_of_%'";
    wait::every(Duration::from_millis(50), "the ownership marker", TIMEOUT, async || {
        (db.value(marker).await.ok()?.as_deref() == Some("1")).then_some(())
    })
    .await?;
    let version = db.value("SELECT @@version").await?.unwrap_or_default();
    if env.record.variant == LOCKS[1] && version.starts_with("5.") {
        return Err(HarnessError::Skipped("MySQL 5.7 has no LOCK INSTANCE FOR BACKUP".into()).into());
    }
    for statement in lock_statements(env).0 {
        db.exec(statement).await.with_context(|| format!("{statement} on {server}"))?;
    }
    env.log_action(format!("a backup holds {} on {server}", env.record.variant));
    Ok(db)
}

async fn unlock(env: &mut TestEnv<'_>, backup: &mut Db) -> Result<()> {
    let statement = lock_statements(env).1;
    backup.exec(statement).await.context(statement)?;
    env.log_action("the backup has released its lock");
    Ok(())
}

/// Returns the statements that take this variant's lock, and the one that releases it.
fn lock_statements(env: &TestEnv<'_>) -> (&'static [&'static str], &'static str) {
    match (env.record.variant == LOCKS[0], env.topology.flavor) {
        (true, _) => (&["FLUSH TABLES WITH READ LOCK"], "UNLOCK TABLES"),
        (false, Flavor::Mysql) => (&["LOCK INSTANCE FOR BACKUP"], "UNLOCK INSTANCE"),
        (false, Flavor::Mariadb) => (
            &[
                "BACKUP STAGE START",
                "BACKUP STAGE FLUSH",
                "BACKUP STAGE BLOCK_DDL",
                "BACKUP STAGE BLOCK_COMMIT",
            ],
            "BACKUP STAGE END",
        ),
    }
}

/// Waits for the new primary to remove its old replication channel, which it could not do under the lock.
async fn wait_channel_removed(server: &Server) -> Result<()> {
    wait::every(
        Duration::from_millis(100),
        "the new primary to remove its old replication channel",
        TIMEOUT,
        async || server.replica_status().await.is_none().then_some(()),
    )
    .await
}
