//! Servers as they are found in production: restored from backups, with scheduled events, in master-master
//! pairs.

use super::{Scenario, planned, primary_faults};
use crate::{
    flavor::Flavor, harness_error::HarnessError, record::Outcome, server::Server, test_env::TestEnv, wait,
};
use anyhow::{Result, ensure};
use std::time::Duration;

/// The scenarios of this file.
pub const ALL: &[Scenario] = &[
    Scenario::new(
        "scheduled-events",
        "Events keep their status and settings through two switchovers; after a failover none runs unless that is known",
        |env| Box::pin(scheduled_events(env)),
    )
    .with_topology(|shape| shape.add_option_per_server("MariaDB runs no events by default", |_| "--event-scheduler=ON".into()))
    .before_discovery(|env| Box::pin(create_events(env))),
    Scenario::new(
        "restored-replica",
        "A replica whose binlogs were reset, as after a restore, is confirmed and promoted; nothing \
         is reported lost or errant",
        |env| Box::pin(restored_replica(env)),
    )
    .only_on(Flavor::Mariadb)
    .losing_nothing(),
    Scenario::new(
        "primary-with-channel",
        "The primary replicates from one of its replicas, or has a stopped channel from it: it is adopted, dies and is replaced",
        |env| Box::pin(primary_with_channel(env)),
    )
    .with_variants(&["running", "stopped"])
    .before_discovery(|env| Box::pin(give_primary_a_channel(env))),
    Scenario::new("tagged-errant", "`errant` shows an errant transaction that has a tagged GTID", |env| {
        Box::pin(tagged_errant(env))
    })
    .only_on(Flavor::Mysql)
    .with_outcomes(&[Outcome::Nothing]),
];

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Everything about an event that a change of the primary must not touch, except its status.
const EVENT_SETTINGS: &str = "SELECT CONCAT_WS(' ', EVENT_NAME, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION, SQL_MODE, \
    TIME_ZONE, STARTS, EXECUTE_AT, ON_COMPLETION) FROM information_schema.EVENTS ORDER BY EVENT_NAME";

async fn create_events(env: &mut TestEnv<'_>) -> Result<()> {
    let grant = match env.topology.flavor {
        Flavor::Mysql => "GRANT EVENT, SET_ANY_DEFINER, SYSTEM_USER ON *.* TO 'quorate'@'%'",
        Flavor::Mariadb => "GRANT EVENT, SET USER, BINLOG ADMIN ON *.* TO 'quorate'@'%'",
    };
    let statements = [
        grant,
        "SET NAMES latin1 COLLATE latin1_german2_ci",
        "SET SESSION sql_mode='ANSI_QUOTES', time_zone='+05:00'",
        "CREATE EVENT app.live ON SCHEDULE EVERY 1 HOUR DO SET @x=1",
        "CREATE EVENT app.off ON SCHEDULE EVERY 1 HOUR DISABLE DO SET @x=1",
        "CREATE EVENT app.once ON SCHEDULE AT NOW() + INTERVAL 1 SECOND ON COMPLETION PRESERVE DO SET @x=1",
    ];
    env.primary().admin(&statements).await?;
    wait_for_events(&env.primary(), "live").await
}

/// Waits until exactly the events in `names` are enabled on a server, and all others are disabled.
async fn wait_for_events(server: &Server, names: &str) -> Result<()> {
    let query = "SELECT IF(STATUS='ENABLED', EVENT_NAME, STATUS) FROM information_schema.EVENTS \
        WHERE STATUS<>'DISABLED' ORDER BY EVENT_NAME";
    let mut root = server.root(TIMEOUT);
    wait::every(POLL_INTERVAL, &format!("exactly `{names}` to be enabled on {server}"), TIMEOUT, async || {
        (root.column(query).await.ok()?.join(" ") == names).then_some(())
    })
    .await
}

async fn has_problem(env: &TestEnv<'_>, code: &str) -> Option<bool> {
    let (_, problems) = env.group.run_json(&["problems"]).await.ok()?;
    Some(problems.contains(code))
}

async fn scheduled_events(env: &mut TestEnv<'_>) -> Result<()> {
    env.mark_fault();
    env.confirm_fault();
    // Each change is made just before the switchover, so no inventory has seen it.
    let changes = [
        (2, "CREATE EVENT app.late ON SCHEDULE EVERY 1 HOUR DO SET @x=1", "late live"),
        (1, "ALTER EVENT app.late DISABLE", "live"),
    ];
    for (to, change, enabled) in changes {
        env.primary().admin(&[change]).await?;
        let before = env.primary().root(TIMEOUT).column(EVENT_SETTINGS).await?;
        planned::switch_to(env, to).await?;
        if env.record.outcome != Outcome::Recovered {
            return Ok(());
        }
        wait_for_events(&env.primary(), enabled).await?;
        let after = env.primary().root(TIMEOUT).column(EVENT_SETTINGS).await?;
        ensure!(before == after, "the switchover changed events from {before:?} to {after:?}");
    }
    failover_with_unknown_events(env).await
}

/// Kills the primary just before a one-time event is due.
async fn failover_with_unknown_events(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.primary();
    env.client().pause_writes(true).await;
    let due =
        "CREATE EVENT app.due ON SCHEDULE AT NOW() + INTERVAL 1 SECOND ON COMPLETION PRESERVE DO SET @x=1";
    old.admin(&[due]).await?;
    env.topology.wait_equal(&old, &env.topology.others(old.number), TIMEOUT).await?;
    let since = std::time::Instant::now();
    old.kill().await?;
    env.client().pause_writes(false).await;
    env.await_recovery(&[old.number], since).await?;
    wait::every(POLL_INTERVAL, "the problem ScheduledEventsUnknown", TIMEOUT, async || {
        has_problem(env, "ScheduledEventsUnknown").await?.then_some(())
    })
    .await?;
    let enabled = "SELECT EVENT_NAME FROM information_schema.EVENTS WHERE STATUS='ENABLED'";
    let enabled = env.primary().root(TIMEOUT).column(enabled).await?;
    ensure!(enabled.is_empty(), "{enabled:?} were enabled although the status of an event was not known");
    let decisions =
        ["due", "late", "live", "off", "once"].map(|name| format!("ALTER EVENT app.{name} DISABLE"));
    env.primary().admin(&decisions.each_ref().map(String::as_str)).await?;
    wait::every(POLL_INTERVAL, "ScheduledEventsUnknown to end", TIMEOUT, async || {
        (!has_problem(env, "ScheduledEventsUnknown").await?).then_some(())
    })
    .await
}

async fn restored_replica(env: &mut TestEnv<'_>) -> Result<()> {
    env.mark_fault();
    env.confirm_fault();
    // From now on the history has two writers, and the restored server names only the second.
    planned::switch_to(env, 2).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let restored = env.topology.server(3);
    let writer = format!("-{}-", env.primary().server_id());
    let mut root = restored.root(TIMEOUT);
    wait::every(POLL_INTERVAL, "server 3 to apply a write of server 2", TIMEOUT, async || {
        root.value("SELECT @@gtid_slave_pos").await.ok()??.contains(&writer).then_some(())
    })
    .await?;
    let restore = [
        "STOP SLAVE",
        "SET @position=@@gtid_slave_pos",
        "RESET MASTER",
        "SET GLOBAL gtid_slave_pos=@position",
        "START SLAVE",
    ];
    restored.admin(&restore).await?;
    env.group.json_with_retry(&["confirm", &restored.address()]).await?;
    planned::switch_to(env, 3).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    ensure!(has_problem(env, "ErrantReplica").await == Some(false), "a replica is reported as errant");
    planned::switch_to(env, 1).await
}

async fn give_primary_a_channel(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, flavor) = (env.primary(), env.topology.flavor);
    primary.follow(&env.topology.server(2), "").await?;
    primary.admin(&["SET GLOBAL read_only=OFF"]).await?;
    if env.record.variant == "stopped" {
        let stop = if flavor == Flavor::Mysql { "STOP REPLICA IO_THREAD" } else { "STOP SLAVE IO_THREAD" };
        primary.admin(&[stop]).await?;
    }
    Ok(())
}

async fn primary_with_channel(env: &mut TestEnv<'_>) -> Result<()> {
    let query = "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_NAME LIKE 'in_care_of_%'";
    let mut root = env.primary().root(TIMEOUT);
    wait::every(POLL_INTERVAL, "the ownership marker", TIMEOUT, async || root.value(query).await.ok()?)
        .await?;
    primary_faults::kill(env).await
}

async fn tagged_errant(env: &mut TestEnv<'_>) -> Result<()> {
    if env.primary().install().release.number < [8, 3, 0] {
        return Err(HarnessError::Skipped("GTIDs have tags only since MySQL 8.3".into()).into());
    }
    env.mark_fault();
    env.confirm_fault();
    // A tagged transaction that every server has must not get in the way.
    let shared = ["SET SESSION gtid_next='AUTOMATIC:shared'", "CREATE TABLE app.shared (id INT PRIMARY KEY)"];
    env.primary().admin(&shared).await?;
    let replica = env.topology.server(3);
    replica.admin(&["SET SESSION gtid_next='AUTOMATIC:repair'", "FLUSH STATUS"]).await?;
    wait::every(POLL_INTERVAL, "`errant` to show the statement", TIMEOUT, async || {
        let (_, shown) = env.group.run_json(&["errant", &replica.address()]).await.ok()?;
        (shown.contains(":repair:1") && shown.contains("FLUSH STATUS")).then_some(())
    })
    .await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}
