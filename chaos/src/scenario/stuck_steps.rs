//! Failovers in which a step could hang or keep failing: a transaction that arrived only in part, a commit that
//! blocks the fence, a step that keeps failing, and a recovery that has failed.

use super::{Scenario, primary_faults, repairs::set_policy};
use crate::{
    client::Workload, flavor::Flavor, pause, record::Outcome, server::Server, sql::QUORATE,
    test_env::TestEnv, topology::TopologySpec, wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "incomplete-transaction",
        "The primary dies while it sends a large transaction, so every replica has only a part of it",
        |env| Box::pin(incomplete_transaction(env)),
    )
    .with_variants(&["semi-sync", "async", "semi-sync, other applier", "async, other applier", "semi-sync, delayed"])
    .before_discovery(|env| Box::pin(choose_appliers(env)))
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "incomplete-transaction-two-servers",
        "The primary dies while it sends a large transaction to its only replica",
        |env| Box::pin(incomplete_transaction(env)),
    )
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new(
        "incomplete-transaction-intermediate",
        "An intermediate source dies while it sends a large transaction",
        |env| Box::pin(incomplete_from_intermediate(env)),
    )
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (1, 1))
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new(
        "fence-waiting-commit",
        "A frozen semi-sync primary resumes with a commit that waits for an acknowledgement, and is fenced",
        |env| Box::pin(fence_waiting_commit(env)),
    )
    .with_topology(|shape| {
        shape.replicas = 2;
        shape.enable_semi_sync();
    })
    .with_two_writers(),
    Scenario::new(
        "stuck-steps-alert",
        "A failover waits for a lock, and later the fence is denied: each raises an alert with the cause",
        |env| Box::pin(stuck_steps_alert(env)),
    )
    .with_topology(|shape| shape.replicas = 1),
    Scenario::new(
        "failed-recovery",
        "The candidate locks Quorate out after the point of no return: another candidate is promoted, by the next \
         failover if the first may be writable",
        |env| Box::pin(failed_recovery(env)),
    )
    .with_variants(&["detach:after", "detach:before"])
    .with_topology(TopologySpec::enable_semi_sync)
    .with_pause_points(),
    Scenario::new(
        "many-switchovers",
        "300 switchovers under load, or as many as fit in the time: no replica is accused of lost transactions",
        |env| Box::pin(many_switchovers(env)),
    )
    .with_topology(|shape| shape.replicas = 2)
    .with_duration(Duration::from_secs(600))
    .with_workload(Workload::SingleRows, "open and large transactions would refuse most switchovers")
    .losing_nothing(),
];

const TIMEOUT: Duration = Duration::from_secs(40);
/// A server waits 60 s for the rest of a transaction, so a failover that waits with it misses this limit.
const PROMPT: Duration = Duration::from_secs(10);
const SWITCHOVERS: usize = 300;

const CREATE_TABLE: &str = "CREATE TABLE app.incomplete (id INT PRIMARY KEY, filler LONGBLOB)";
const COUNT_ROWS: &str = "SELECT COUNT(*) FROM app.incomplete";
const LARGE_ROWS: u64 = 500;
/// The whole transaction is larger than the socket buffers between two servers.
const ROW_BYTES: u64 = 40_000;

fn large_insert() -> String {
    let digits = "(SELECT 0 AS n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 \
                  UNION SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9)";
    format!(
        "INSERT INTO app.incomplete SELECT a.n*100+b.n*10+c.n, REPEAT('x',{ROW_BYTES}) \
         FROM {digits} a, {digits} b, {digits} c WHERE a.n*100<{LARGE_ROWS}"
    )
}

async fn wait_for_value(server: &Server, sql: &str, expected: &str, within: Duration) -> Result<()> {
    let mut root = server.root(TIMEOUT);
    wait::until(&format!("`{sql}` to return {expected} on {server}"), within, async || {
        (root.value(sql).await.ok()?.as_deref() == Some(expected)).then_some(())
    })
    .await
}

/// Pauses the clients, and creates the table for the large transaction on all servers.
async fn prepare_table(env: &TestEnv<'_>) -> Result<()> {
    env.client().pause_writes(true).await;
    env.primary().admin(&[CREATE_TABLE]).await?;
    for server in &env.topology.servers {
        wait_for_value(server, COUNT_ROWS, "0", TIMEOUT).await?;
    }
    Ok(())
}

/// Kills `source` when its binlog has the large transaction. Its `replicas` are frozen until then, so they get
/// only what fits in the socket buffers.
async fn kill_while_sending(
    env: &mut TestEnv<'_>,
    source: &Server,
    replicas: &[Arc<Server>],
) -> Result<Instant> {
    let size = || source.binlogs().iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum::<u64>();
    let goal = size() + LARGE_ROWS * ROW_BYTES;
    for replica in replicas {
        replica.signal(Signal::STOP)?;
    }
    let mut writer = env.primary().root(TIMEOUT);
    // A statement-based binlog would hold only the short statement.
    writer.exec("SET SESSION binlog_format=ROW").await?;
    let insert = tokio::spawn(async move { writer.exec(&large_insert()).await });
    let written =
        wait::until("the large transaction in the binlog", TIMEOUT, async || (size() >= goal).then_some(()))
            .await;
    source.kill().await?;
    let since = env.mark_fault();
    for replica in replicas {
        replica.signal(Signal::CONT)?;
    }
    insert.abort();
    written?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    Ok(since)
}

/// Changes a replica from the vendor's default to the other kind of applier: parallel if it is serial, and
/// otherwise serial, or as close to that as the version allows.
async fn use_other_applier(replica: &Server) -> Result<()> {
    let flavor = replica.flavor();
    let variable = if flavor == Flavor::Mysql { "slave_parallel_workers" } else { "slave_parallel_threads" };
    let workers = replica.root(TIMEOUT).value(&format!("SELECT @@{variable}")).await?;
    let set = |workers: u32| format!("SET GLOBAL {variable}={workers}");
    replica.admin(&[flavor.stop_replica()]).await?;
    if replica.admin(&[&set(if workers.as_deref() == Some("0") { 4 } else { 0 })]).await.is_err() {
        replica.admin(&[&set(1)]).await?;
    }
    replica.admin(&[&flavor.start_replica("")]).await
}

/// Gives the replicas the variant's kind of applier. That precedes the discovery, because a replica that freezes
/// just after it has reconnected can be taken for an unknown acker (docs/learn/data-loss.md).
async fn choose_appliers(env: &mut TestEnv<'_>) -> Result<()> {
    for replica in env.topology.others(1).iter().filter(|_| env.record.variant.ends_with("other applier")) {
        use_other_applier(replica).await?;
        env.topology.wait_follows(replica, &env.primary(), TIMEOUT).await?;
    }
    Ok(())
}

async fn incomplete_transaction(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, replicas) = (env.primary(), env.topology.others(1));
    // A probe write that has waited a second for the frozen replicas would rule the failover out.
    set_policy(env, "write_probe_interval_ms=0").await?;
    prepare_table(env).await?;
    let delayed = env.record.variant.ends_with("delayed").then(|| env.topology.server(3).address());
    let mut frozen = replicas.clone();
    if let Some(donor) = &delayed {
        // Only the delayed replica gets the last commits, so it must apply its relay log for the candidate.
        env.group.json_with_retry(&["delay", donor, "1h"]).await?;
        frozen.remove(0).admin(&[env.topology.flavor.stop_receiver()]).await?;
        primary.admin(&["INSERT INTO app.writes VALUES (-1, 0)"]).await?;
    }
    let since = kill_while_sending(env, &primary, &frozen).await?;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    wait::ensure_in_time(since.elapsed() < PROMPT, format!("the failover took {:?}", since.elapsed()))?;
    ensure!(env.group.recoveries().await?.len() == 1, "the first failover did not succeed");
    if let Some(donor) = &delayed {
        env.group.json_with_retry(&["delay", donor, "0s"]).await?;
    }
    // Without another replica, MySQL keeps the transaction open for a minute.
    let is_slow = replicas.len() == 1 && env.topology.flavor == Flavor::Mysql;
    let (new, within) = (env.primary(), if is_slow { PROMPT + Duration::from_secs(65) } else { PROMPT });
    wait::every(Duration::from_millis(50), "the removal of the new primary's channel", within, async || {
        new.channels().await.is_empty().then_some(())
    })
    .await?;
    // The application repeats its transaction, which needs the same row locks everywhere.
    new.root(TIMEOUT).exec(&large_insert()).await?;
    for replica in &replicas {
        wait_for_value(replica, COUNT_ROWS, &LARGE_ROWS.to_string(), TIMEOUT).await?;
    }
    Ok(())
}

async fn incomplete_from_intermediate(env: &mut TestEnv<'_>) -> Result<()> {
    let (source, replica) = (env.topology.server(2), env.topology.server(3));
    prepare_table(env).await?;
    kill_while_sending(env, &source, std::slice::from_ref(&replica)).await?;
    env.topology.wait_follows(&replica, &env.primary(), PROMPT).await?;
    wait_for_value(&replica, COUNT_ROWS, &LARGE_ROWS.to_string(), TIMEOUT).await?;
    env.record.outcome = Outcome::Nothing;
    Ok(())
}

async fn fence_waiting_commit(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let mut client = primary.app(TIMEOUT * 3);
    let insert =
        tokio::spawn(async move { client.exec("INSERT INTO app.writes VALUES (-1, SLEEP(1))").await });
    let sleepers =
        "SELECT COUNT(*)>0 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT%(-1, SLEEP(1))'";
    wait_for_value(&primary, sleepers, "1", TIMEOUT).await?;
    primary_faults::freeze(env).await?;
    ensure!(insert.await?.is_err(), "the old primary acknowledged a write that no replica has");
    Ok(())
}

/// Waits for an alert about `server` whose text contains all of `parts`.
async fn wait_for_alert(env: &TestEnv<'_>, server: &Server, parts: &[&str]) -> Result<()> {
    let address = server.address();
    wait::every(Duration::from_millis(250), &format!("an alert with {parts:?}"), TIMEOUT, async || {
        let events = env.group.events().await.ok()?;
        let alerts =
            events.iter().filter(|event| event["kind"] == "alert" && event["server"] == address.as_str());
        let mut texts = alerts.filter_map(|alert| alert["text"].as_str());
        texts.any(|text| parts.iter().all(|part| text.contains(part))).then_some(())
    })
    .await
}

async fn stuck_steps_alert(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, candidate) = (env.primary(), env.topology.server(2));
    let account = format!("'{}'@'%'", QUORATE.user);
    let privilege = if old.flavor() == Flavor::Mysql { "SYSTEM_VARIABLES_ADMIN" } else { "READ_ONLY ADMIN" };
    old.exec_unlogged(&[&format!("REVOKE {privilege} ON *.* FROM {account}")]).await?;
    let backup = candidate.hold(&["FLUSH TABLES WITH READ LOCK"]).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    wait_for_alert(env, &candidate, &["cannot continue recovery", "drain"]).await?;
    drop(backup);
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    env.old_primary_returns(1, async |env| {
        old.launch(env.run_dir)?;
        old.wait_until_responding().await?;
        wait_for_alert(env, &old, &["cannot fence", "denied"]).await?;
        old.exec_unlogged(&[&format!("GRANT {privilege} ON *.* TO {account}")]).await?;
        kill_quorate_sessions(&old).await.map(|()| None)
    })
    .await
}

async fn kill_quorate_sessions(server: &Server) -> Result<()> {
    let mut root = server.root(TIMEOUT);
    let sessions = format!("SELECT ID FROM information_schema.PROCESSLIST WHERE USER='{}'", QUORATE.user);
    for id in root.column(&sessions).await? {
        // The session may have ended since it was listed.
        let _ = root.exec(&format!("KILL CONNECTION {id}")).await;
    }
    Ok(())
}

/// Locks or unlocks Quorate's account on one server.
async fn set_locked_out(server: &Server, is_locked: bool) -> Result<()> {
    let verb = if is_locked { "LOCK" } else { "UNLOCK" };
    server.exec_unlogged(&[&format!("ALTER USER '{}'@'%' ACCOUNT {verb}", QUORATE.user)]).await
}

async fn failed_recovery(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, candidate, point) = (env.primary(), env.topology.server(2), env.record.variant.clone());
    env.group.json_with_retry(&["promotion-rule", &candidate.address(), "prefer"]).await?;
    // Otherwise Quorate switches over to the preferred server while the evidence is collected.
    set_policy(env, "second_step=leave").await?;
    prepare_table(env).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    pause::wait_for_pause(env, &point).await?;
    set_locked_out(&candidate, true).await?;
    kill_quorate_sessions(&candidate).await?;
    pause::release_pause(env)?;
    if point == "detach:before" {
        // Quorate has not tried to make the candidate writable, so this failover must promote another replica.
        env.await_recovery(&[1, candidate.number], since).await?;
        ensure!(env.group.recoveries().await?.len() == 1, "it took more than one failover");
        set_locked_out(&candidate, false).await?;
        return env.topology.wait_follows(&candidate, &env.primary(), TIMEOUT).await;
    }
    wait::every(Duration::from_millis(50), "the failover to fail", TIMEOUT, async || {
        env.group.recoveries().await.ok()?.iter().any(|recovery| recovery.state == "failed").then_some(())
    })
    .await?;
    set_locked_out(&candidate, false).await?;
    env.await_recovery(&[1], since).await
}

async fn many_switchovers(env: &mut TestEnv<'_>) -> Result<()> {
    let began = env.mark_fault();
    env.confirm_fault();
    let (mut done, mut refused) = (0, 0);
    while done < SWITCHOVERS && began.elapsed() < env.duration {
        let next = env.topology.server(3 - env.primary);
        let (from, to) = (env.primary().address(), next.address());
        let (code, output) = env.group.run_json(&["switchover", &from, "--to", &to]).await?;
        ensure!(!output.contains("has lost transactions"), "after {done} switchovers: {}", output.trim());
        match code {
            0 => (done, env.primary) = (done + 1, next.number),
            _ => refused += 1,
        }
    }
    let newest = env.group.recoveries().await?.into_iter().next().context("no switchover was started")?;
    ensure!(refused <= done, "{refused} switchovers were refused and {done} succeeded: {}", newest.reason);
    env.record.outcome = Outcome::Recovered;
    env.record.reason = format!("{done} switchovers, {refused} refused");
    Ok(())
}
