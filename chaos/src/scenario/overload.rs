//! A primary that is slow, out of connections, locked or just restarted is not dead, so nothing may happen
//! (P12).
//!
//! Codes such as `M3` number the kinds of fault; see the parent module.

use super::{Scenario, harmless_partitions::wait_for_write, sent_statements};
use crate::{
    harness_error::harness_failure,
    process::Proc,
    record::Outcome,
    sql::{Db, QUORATE, SqlError},
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "short-freeze",
        "M3: SIGSTOP of the primary for 1.0 or 0.5 s: nothing may be proposed or changed",
        |env| Box::pin(short_freeze(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["1.0 s", "0.5 s"]),
    Scenario::new(
        "restarts-in-time",
        "M5: the primary dies and is back before its death is confirmed: nothing may happen",
        |env| Box::pin(restarts_in_time(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new(
        "no-connections-left",
        "M6: the primary is out of connections, in one variant for the nodes too: nothing may happen",
        |env| Box::pin(no_connections_left(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_variants(&["the nodes' sessions stay", "the nodes' sessions ended"]),
    Scenario::new("global-lock", "M7: a global read lock on the primary: nothing may happen", |env| {
        Box::pin(global_lock(env))
    })
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new(
        "starved-primary",
        "M8: the primary gets very little CPU time: nothing may happen",
        |env| Box::pin(starved_primary(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new(
        "starved-leader",
        "M8: the leader gets very little CPU time, and the primary dies",
        |env| Box::pin(starved_leader(env)),
    ),
];

/// How long the scenario checks that nothing happens.
const QUIET_PERIOD: Duration = Duration::from_secs(8);
/// How long a starved process is stopped in each cycle.
const ASLEEP: Duration = Duration::from_millis(150);
/// How long a starved process runs in each cycle.
const AWAKE: Duration = Duration::from_millis(20);
/// More connections than any test server accepts.
const CONNECTIONS: usize = 400;

/// M3: freezes the primary for less than the failure detection time.
pub async fn short_freeze(env: &mut TestEnv<'_>) -> Result<()> {
    let during = if env.record.variant == "0.5 s" { 500 } else { 1_000 };
    let primary = env.primary();
    env.mark_fault();
    primary.signal(Signal::STOP)?;
    let stopped = tokio::time::Instant::now();
    primary.process().context("no process")?.wait_stopped().await?;
    tokio::time::sleep_until(stopped + Duration::from_millis(during)).await;
    primary.signal(Signal::CONT)?;
    env.confirm_fault();
    env.assert_no_recovery_for(Duration::from_secs(4)).await?;
    sent_statements::check_no_changes_sent(env)
}

/// M5: kills the primary and restarts it before the failure is confirmed.
pub async fn restarts_in_time(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json(&["policy", "set", "hard_confirm_for_ms=20000", "soft_confirm_for_ms=20000"]).await?;
    let primary = env.primary();
    env.mark_fault();
    primary.kill().await?;
    env.confirm_fault();
    primary.launch_writable(env.run_dir, "Quorate must have no reason to change the server")?;
    primary.wait_until_responding().await?;
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    wait_for_write(env).await?;
    sent_statements::check_no_changes_sent(env)
}

/// M6: uses up the primary's connections. One variant also kills the nodes' sessions.
pub async fn no_connections_left(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let mut admin = primary.root(Duration::from_secs(5));
    admin.exec("SELECT 1").await?;
    env.mark_fault();
    let mut held = Vec::new();
    exhaust_connections(env, &mut held).await?;
    if env.record.variant == "the nodes' sessions ended" {
        let user = QUORATE.user;
        let of_nodes = format!("SELECT id FROM information_schema.processlist WHERE user='{user}'");
        for id in admin.column(&of_nodes).await? {
            // The session may already have closed.
            let _ = admin.exec(&format!("KILL CONNECTION {id}")).await;
        }
        exhaust_connections(env, &mut held).await?;
    }
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    drop(held);
    wait_for_write(env).await?;
    sent_statements::check_no_changes_sent(env)
}

/// Opens connections to the primary until it refuses one with "Too many connections".
async fn exhaust_connections(env: &TestEnv<'_>, held: &mut Vec<Db>) -> Result<()> {
    for _ in 0..CONNECTIONS {
        let mut db = env.primary().app(Duration::from_secs(5));
        match db.exec("SELECT 1").await {
            Ok(()) => held.push(db),
            Err(SqlError::Server { code: 1040, .. }) => return Ok(()),
            Err(error) => return Err(harness_failure(format!("opening a connection: {error}"))),
        }
    }
    Err(harness_failure("the primary never ran out of connections"))
}

/// M7: blocks all commits with a global read lock.
pub async fn global_lock(env: &mut TestEnv<'_>) -> Result<()> {
    let mut admin = env.primary().root(Duration::from_secs(30));
    env.mark_fault();
    admin.exec("FLUSH TABLES WITH READ LOCK").await?;
    wait::until("the client to be blocked", Duration::from_secs(10), async || {
        env.client().is_searching().then_some(())
    })
    .await
    .map_err(|error| harness_failure(format!("{error:#}")))?;
    env.confirm_fault();
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    admin.exec("UNLOCK TABLES").await?;
    wait_for_write(env).await?;
    sent_statements::check_no_changes_sent(env)
}

/// M8: lets the primary run for only an eighth of the time.
pub async fn starved_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let process = env.primary().process().context("no process")?;
    env.mark_fault();
    let starved = Starved::begin(process);
    env.assert_no_recovery_for(QUIET_PERIOD).await?;
    starved.end(env).await?;
    wait_for_write(env).await?;
    sent_statements::check_no_changes_sent(env)
}

/// M8: starves the leader of CPU time and kills the primary, which must still be replaced.
pub async fn starved_leader(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.node(env.group.leader().await?);
    let starved = Starved::begin(leader.process().context("no process")?);
    env.mark_fault();
    env.assert_no_recovery_for(Duration::from_secs(4)).await?;
    wait_for_write(env).await?;
    sent_statements::check_no_changes_sent(env)?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.await_recovery(&[1], since).await?;
    starved.end(env).await?;
    env.group.wait_ready().await
}

/// A process that is stopped most of the time, to simulate a machine that is short of CPU time.
struct Starved {
    process: Arc<Proc>,
    stop: Arc<AtomicBool>,
    stop_count: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Starved {
    fn begin(process: Arc<Proc>) -> Starved {
        let (stop, stop_count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let task =
            tokio::spawn(stop_and_resume_repeatedly(process.clone(), stop.clone(), stop_count.clone()));
        Starved { process, stop, stop_count, task }
    }

    /// Lets the process run freely again. The fault counts as injected only if the process was seen stopped.
    async fn end(self, env: &mut TestEnv<'_>) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.task.await;
        self.process.signal(Signal::CONT)?;
        let stop_count = self.stop_count.load(Ordering::Relaxed);
        env.log_action(format!("the process was seen stopped {stop_count} times"));
        if stop_count > 0 {
            env.confirm_fault();
        }
        Ok(())
    }
}

async fn stop_and_resume_repeatedly(process: Arc<Proc>, stop: Arc<AtomicBool>, stop_count: Arc<AtomicUsize>) {
    while !stop.load(Ordering::Relaxed) && process.signal(Signal::STOP).is_ok() {
        tokio::time::sleep(ASLEEP).await;
        stop_count.fetch_add(usize::from(process.state() == Some('T')), Ordering::Relaxed);
        if process.signal(Signal::CONT).is_err() {
            return;
        }
        tokio::time::sleep(AWAKE).await;
    }
}
