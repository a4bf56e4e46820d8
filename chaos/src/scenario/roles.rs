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
        |stage| Box::pin(reboots(stage)),
    )
    .with_variants(&["after a switchover", "after a failover"])
    .with_two_writers(),
    Scenario::new(
        "events-follow",
        "A newly created scheduled event that root defined runs only on the current primary",
        |stage| Box::pin(events_follow(stage)),
    )
    .with_variants(&["after a switchover", "after a failover"])
    .with_topology(|shape| shape.each(|_| "--event-scheduler=ON".into()))
    .with_two_writers(),
];

const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for the scheduled event to run several times.
const SEVERAL_TICKS: Duration = Duration::from_secs(4);

async fn reboots(stage: &mut TestEnv<'_>) -> Result<()> {
    let old = stage.primary;
    match stage.record.variant == "after a switchover" {
        true => operator_actions::switchover(stage).await?,
        false => fails_and_returns(stage).await?,
    }
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let (server, new) = (stage.topology.server(old), stage.primary());
    stage.topology.wait_follows(&server, &new, Duration::from_secs(60)).await?;
    let orders = order_count(stage).await;
    stage
        .old_primary_returns(old, async |stage| {
            let server = stage.topology.server(old);
            server.kill().await?;
            let down = Instant::now();
            server.launch(stage.run_dir)?;
            server.wait_answer().await.map(|()| Some(down))
        })
        .await?;
    let took_ms = stage.record.returned_acks_ms.unwrap_or(0.0);
    ensure!(took_ms <= FENCE_DEADLINE_MS, "the rebooted server {old} took writes for {took_ms} ms");
    let recorded =
        wait::until("the event for the server's pending fence", Duration::from_secs(10), async || {
            (order_count(stage).await > orders).then_some(())
        });
    if let Err(error) = recorded.await {
        stage.record.violations.push(format!("{error:#}"));
    }
    Ok(())
}

/// Fails the primary over and restarts it read-only. The client pauses before the kill, so that the old
/// primary has no extra transactions and can rejoin.
async fn fails_and_returns(stage: &mut TestEnv<'_>) -> Result<()> {
    stage.client().rest(true);
    let (old, replicas) = (stage.primary(), stage.topology.others(stage.primary));
    stage.topology.wait_equal(&old, &replicas, TIMEOUT).await?;
    let since = stage.mark_fault();
    old.kill().await?;
    stage.fault_is_in_place();
    stage.client().rest(false);
    stage.await_recovery(&[old.number], since).await?;
    old.launch_read_only(stage.run_dir)
}

/// Returns the number of pending fences and rejoin tasks issued so far.
async fn order_count(stage: &TestEnv<'_>) -> usize {
    let events = stage.group.events().await.unwrap_or_default();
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

async fn events_follow(stage: &mut TestEnv<'_>) -> Result<()> {
    let (old, flavor) = (stage.primary(), stage.topology.flavor);
    old.admin(&[
        event_grants(flavor),
        "CREATE TABLE app.ticks (id BIGINT AUTO_INCREMENT PRIMARY KEY, server INT UNSIGNED)",
        "CREATE EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO app.ticks (server) VALUES (@@server_id)",
    ])
    .await?;
    // `check` makes each node log in again, so that its session has the new privileges.
    stage.topology.wait_equal(&old, &stage.topology.others(stage.primary), TIMEOUT).await?;
    for server in &stage.topology.servers {
        stage.group.run_json(&["check", &server.address()]).await?;
    }
    wait_for_tick(&old, &old).await?;
    match stage.record.variant == "after a switchover" {
        true => {
            stage.mark_fault();
            stage.fault_is_in_place();
            planned::switch_to(stage, 2).await?;
        }
        false => primary_faults::kill_and_return(stage).await?,
    }
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let new = stage.primary();
    wait_for_tick(&new, &new).await?;
    let before = ticks(&old, &old).await?;
    tokio::time::sleep(SEVERAL_TICKS).await;
    if ticks(&old, &old).await? != before {
        stage
            .record
            .violations
            .push(format!("the event still writes on {old}, which is no longer the primary"));
    }
    // After a failover the old primary may have errant transactions from the event, and then rightly cannot
    // rejoin.
    if stage.record.variant == "after a switchover" {
        stage.topology.wait_follows(&old, &new, TIMEOUT).await?;
        wait_for_tick(&old, &new).await?;
        planned::switch_to(stage, old.number).await?;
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
