//! Checks that after a role change only the primary takes writes and runs scheduled events, even if the old
//! primary reboots.

use super::{Scenario, operator_actions, planned, primary_faults};
use crate::{flavor::Flavor, record::Outcome, server::Server, test_env::TestEnv, wait};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

/// The longest that a rebooted server may take client writes, in milliseconds. It allows for the one-second
/// probe interval, a probe of the primary and a Raft commit.
const FENCE_DEADLINE_MS: f64 = 5_000.0;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "demoted-reboots-writable",
        "A former primary reboots without read_only in its option file and takes client writes: it \
         is promptly fenced and compared with the primary",
        |env| Box::pin(reboots(env)),
    )
    .with_variants(&["after a switchover", "after a failover"])
    .with_two_writers(),
    Scenario::new(
        "events-follow",
        "A newly created scheduled event that root defined runs only on the current primary",
        |env| Box::pin(events_follow(env)),
    )
    .with_variants(&["after a switchover", "after a failover"])
    .with_topology(|shape| {
        shape.add_option_per_server("MariaDB runs no events by default", |_| "--event-scheduler=ON".into())
    })
    .with_two_writers(),
];

const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for the scheduled event to run several times.
const SEVERAL_TICKS: Duration = Duration::from_secs(4);

async fn reboots(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.primary;
    match env.record.variant == "after a switchover" {
        true => operator_actions::switchover(env).await?,
        false => fails_and_returns(env).await?,
    }
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let (server, new) = (env.topology.server(old), env.primary());
    env.topology.wait_follows(&server, &new, Duration::from_secs(60)).await?;
    let orders = order_count(env).await;
    env.old_primary_returns(old, async |env| {
        let server = env.topology.server(old);
        server.kill().await?;
        let down = Instant::now();
        server.launch_writable(env.run_dir, "the server must be fenced while clients write to it")?;
        server.wait_until_responding().await.map(|()| Some(down))
    })
    .await?;
    let took_ms = env.record.returned_acks_ms.unwrap_or(0.0);
    ensure!(took_ms <= FENCE_DEADLINE_MS, "the rebooted server {old} took writes for {took_ms} ms");
    let recorded =
        wait::until("the event for the server's pending fence", Duration::from_secs(10), async || {
            (order_count(env).await > orders).then_some(())
        });
    if let Err(error) = recorded.await {
        env.record.violations.push(format!("{error:#}"));
    }
    Ok(())
}

/// Fails the primary over and restarts it read-only. The client pauses before the kill, so that the old
/// primary has no extra transactions and can rejoin.
async fn fails_and_returns(env: &mut TestEnv<'_>) -> Result<()> {
    env.client().pause_writes(true).await;
    let (old, replicas) = (env.primary(), env.topology.others(env.primary));
    env.topology.wait_equal(&old, &replicas, TIMEOUT).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    env.await_recovery(&[old.number], since).await?;
    old.launch(env.run_dir)
}

/// Returns the number of pending fences and rejoin tasks issued so far.
async fn order_count(env: &TestEnv<'_>) -> usize {
    let events = env.group.events().await.unwrap_or_default();
    events.iter().filter(|event| event["kind"] == "ordered").count()
}

/// Returns the grant that lets Quorate manage scheduled events, which the documented minimum does not
/// include.
fn event_grants(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::Mysql => "GRANT EVENT, SET_ANY_DEFINER, SYSTEM_USER ON *.* TO 'quorate'@'%'",
        Flavor::Mariadb => "GRANT EVENT, SET USER, BINLOG ADMIN ON *.* TO 'quorate'@'%'",
    }
}

async fn events_follow(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, flavor) = (env.primary(), env.topology.flavor);
    old.admin(&[
        event_grants(flavor),
        "CREATE TABLE app.ticks (id BIGINT AUTO_INCREMENT PRIMARY KEY, server INT UNSIGNED)",
        "CREATE EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO app.ticks (server) VALUES (@@server_id)",
    ])
    .await?;
    // `check` makes each node log in again, so that its session has the new privileges.
    env.topology.wait_equal(&old, &env.topology.others(env.primary), TIMEOUT).await?;
    for server in &env.topology.servers {
        env.group.run_json(&["check", &server.address()]).await?;
    }
    wait_for_tick(&old, &old).await?;
    match env.record.variant == "after a switchover" {
        true => {
            env.mark_fault();
            env.confirm_fault();
            planned::switch_to(env, 2).await?;
        }
        false => primary_faults::kill_and_return(env).await?,
    }
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let new = env.primary();
    wait_for_tick(&new, &new).await?;
    let before = ticks(&old, &old).await?;
    tokio::time::sleep(SEVERAL_TICKS).await;
    if ticks(&old, &old).await? != before {
        env.record
            .violations
            .push(format!("the event still writes on {old}, which is no longer the primary"));
    }
    // After a failover the old primary may have errant transactions from the event, and then rightly cannot
    // rejoin.
    if env.record.variant == "after a switchover" {
        env.topology.wait_follows(&old, &new, TIMEOUT).await?;
        wait_for_tick(&old, &new).await?;
        planned::switch_to(env, old.number).await?;
        wait_for_tick(&old, &old).await?;
    }
    Ok(())
}

/// Returns how often the event has run on `by`, according to the table on `on`.
async fn ticks(on: &Server, by: &Server) -> Result<u64> {
    let count = format!("SELECT COUNT(*) FROM app.ticks WHERE server={}", by.server_id());
    let count = on.root(TIMEOUT).value(&count).await?.context("COUNT(*) returned NULL")?;
    Ok(count.parse()?)
}

/// Waits until the table on `on` shows that the event has run on `by` again.
async fn wait_for_tick(on: &Server, by: &Server) -> Result<()> {
    let before = ticks(on, by).await?;
    let what = format!("the event to run on {by}, as seen on {on}");
    wait::every(Duration::from_millis(100), &what, TIMEOUT, async || {
        (ticks(on, by).await.ok()? > before).then_some(())
    })
    .await
}
