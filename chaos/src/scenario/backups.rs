//! A backup holds a lock on a replica when that is needed: on the preferred candidate, on the only one, on the one that somebody
//! switches over to. Who can take writes leads; who cannot yet is waited for where nobody else is left, and never costs the
//! writes that go on.

use super::{Scenario, undisturbed::write_on};
use crate::{flavor::Flavor, record::Outcome, server::Server, sql::Db, stage::Stage, wait};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

/// What is played here.
pub const ALL: &[Scenario] = &[
    Scenario::new(
        "backup-on-candidate",
        "A backup holds a lock on the preferred candidate: another is promoted, or it is no hindrance",
        |stage| Box::pin(on_candidate(stage)),
    )
    .varying(&LOCKS),
    Scenario::new(
        "backup-on-only-one",
        "A backup holds a lock on the only replica: promoted as soon as it can take writes",
        |stage| Box::pin(on_only_one(stage)),
    )
    .varying(&LOCKS)
    .on(|shape| shape.replicas = 1),
    Scenario::new(
        "backup-in-switchover",
        "Somebody switches over to a replica under a backup's lock",
        |stage| Box::pin(in_switchover(stage)),
    )
    .varying(&LOCKS)
    .losing_nothing(),
];

/// The kinds of lock, by the variant.
pub const LOCKS: [&str; 2] = ["a global read lock", "a backup's own lock"];
/// How long a backup goes on where it holds everything up.
const HELD: Duration = Duration::from_secs(4);
/// How long a session of the backup is kept.
const PATIENT: Duration = Duration::from_secs(60);
/// A failover takes no longer for a lock that one replica is under, on whatever machine this runs.
const SOON: Duration = Duration::from_secs(4);

/// The preferred candidate is under a lock, and others are free.
pub async fn on_candidate(stage: &mut Stage<'_>) -> Result<()> {
    let locked = stage.topology.server(2);
    stage.group.json(&["promotion-rule", &locked.address(), "prefer"]).await?;
    // Were it the only one that had received the last writes, it would be waited for.
    stage.client().rest(true);
    let (primary, replicas) = (stage.primary(), stage.topology.others(stage.primary));
    stage.topology.wait_equal(&primary, &replicas, PATIENT).await?;
    let mut backup = lock(stage, &locked).await?;
    let since = stage.mark_fault();
    primary.kill().await?;
    stage.client().rest(false);
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 2], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    if stage.primary == 2 && holds_writes(stage) {
        stage.record.violations.push("the replica under the lock was promoted".into());
    }
    let is_soon = stage.record.first_write_ms.is_some_and(|ms| ms <= SOON.as_secs_f64() * 1_000.0);
    wait::ensure_in_time(is_soon, "the lock on one replica held the failover up")?;
    unlock(stage, &mut backup).await?;
    if stage.primary != 2 {
        return stage.topology.wait_follows(&locked, &stage.primary(), PATIENT).await;
    }
    forgets_its_source(&locked).await
}

/// The only replica is under a lock: it leads as soon as it can take writes.
pub async fn on_only_one(stage: &mut Stage<'_>) -> Result<()> {
    let locked = stage.topology.server(2);
    let mut backup = lock(stage, &locked).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    if !holds_writes(stage) {
        // Rows can be written meanwhile, and clients need no more.
        stage.await_recovery(&[1], since).await?;
        unlock(stage, &mut backup).await?;
        return forgets_its_source(&locked).await;
    }
    stage.await_nothing(HELD).await?;
    unlock(stage, &mut backup).await?;
    let free = Instant::now();
    stage.await_recovery(&[1], since).await?;
    let write = stage.client().first_elsewhere(1, since);
    let is_soon = write.is_some_and(|write| write.at.saturating_duration_since(free) <= SOON);
    wait::ensure_in_time(is_soon, "it was free, and not promoted at once")
}

/// Somebody switches over to the one under the lock: refused, with the reason, while writes go on; and done when it is free.
pub async fn in_switchover(stage: &mut Stage<'_>) -> Result<()> {
    let (old, locked) = (stage.primary(), stage.topology.server(2));
    let mut backup = lock(stage, &locked).await?;
    let words = ["switchover", &old.address(), "--to", &locked.address()];
    let since = stage.mark_fault();
    stage.fault_is_in_place();
    let (code, said) = stage.group.verb(&words).await?;
    if holds_writes(stage) {
        stage.say(format!("exit code {code}: {}", said.trim()));
        if code == 0 || !said.contains("lock") {
            stage
                .record
                .violations
                .push(format!("not refused for the lock: exit code {code}: {}", said.trim()));
        }
        write_on(stage).await?;
        unlock(stage, &mut backup).await?;
        // On a busy machine a commit of the client may be taken for a long statement.
        wait::every(Duration::from_millis(200), "the switchover to be accepted", PATIENT, async || {
            (stage.group.verb(&words).await.ok()?.0 == 0).then_some(())
        })
        .await?;
    } else {
        unlock(stage, &mut backup).await?;
    }
    stage.await_recovery(&[], since).await?;
    if stage.record.outcome == Outcome::Recovered && stage.primary != 2 {
        stage.record.violations.push(format!("server {} was promoted, and 2 was asked for", stage.primary));
    }
    Ok(())
}

/// Whether clients' writes wait for it: MySQL's lock for backups holds off only what changes tables and files.
fn holds_writes(stage: &Stage<'_>) -> bool {
    stage.record.variant == LOCKS[0] || stage.topology.flavor == Flavor::Mariadb
}

/// The session of a backup that holds its lock.
async fn lock(stage: &mut Stage<'_>, server: &Server) -> Result<Db> {
    let mut db = server.root(PATIENT);
    // The group creates its tables just after the discovery. That DDL would stop the applier of a server under a backup's lock.
    let marker = "SELECT COUNT(*)>0 FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' AND TABLE_NAME LIKE 'in_care_of_%'";
    wait::every(Duration::from_millis(50), "the ownership marker", PATIENT, async || {
        (db.value(marker).await.ok()?.as_deref() == Some("1")).then_some(())
    })
    .await?;
    for statement in statements(stage).0 {
        db.exec(statement).await.with_context(|| format!("{statement} on {server}"))?;
    }
    stage.say(format!("a backup holds {} on {server}", stage.record.variant));
    Ok(db)
}

async fn unlock(stage: &mut Stage<'_>, backup: &mut Db) -> Result<()> {
    let statement = statements(stage).1;
    backup.exec(statement).await.context(statement)?;
    stage.say("the backup is over");
    Ok(())
}

fn statements(stage: &Stage<'_>) -> (&'static [&'static str], &'static str) {
    match (stage.record.variant == LOCKS[0], stage.topology.flavor) {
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

/// A new primary that could not forget its old source under the lock does so soon after.
async fn forgets_its_source(server: &Server) -> Result<()> {
    wait::every(Duration::from_millis(100), "the new primary to forget its old source", PATIENT, async || {
        server.replica_status().await.is_none().then_some(())
    })
    .await
}
