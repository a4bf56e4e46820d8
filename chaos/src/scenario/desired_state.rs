//! Restarts and maintenance after which the cluster must return to its desired state.

use super::{
    Scenario, ackers::wait_until_failover_is_possible, harmless_partitions::wait_for_write,
    moving::check_no_errant_transactions, planned::switch_to, settle::wait_until_settled,
};
use crate::{
    flavor::Flavor,
    record::Outcome,
    server::{Server, options},
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "semi-sync-restarts",
        "The only acker restarts, then the primary crashes and restarts read-only while a replica is down: both get semi-sync back, \
         and the primary is made writable",
        |env| Box::pin(restarts(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "rolling-upgrade",
        "The manual's rolling upgrade on a semi-sync cluster under load, with a failover possible at each stage; then a drain that would leave too few ackers is refused",
        |env| Box::pin(rolling_upgrade(env)),
    )
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "rack-power",
        "The semi-sync primary and a replica are killed together and restart at once, while a client keeps trying the old primary",
        |env| Box::pin(rack_power(env)),
    )
    .with_outcomes(&[Outcome::Recovered, Outcome::Cancelled, Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2),
    Scenario::new(
        "unrecorded-acker",
        "While a replica is down a new semi-sync replica is attached by hand, acknowledges alone, and dies with the primary: \
         no server is promoted without its writes",
        |env| Box::pin(unrecorded_acker(env)),
    )
    .with_outcomes(&[Outcome::Cancelled])
    .with_topology(|shape| {
        shape.enable_semi_sync();
        shape.replicas = 2;
    })
    .before_discovery(|env| Box::pin(third_server_does_not_acknowledge(env))),
    Scenario::new(
        "refused-repair",
        "An intermediate source dies while the nodes only observe: the refused repair does not fill their logs",
        |env| Box::pin(refused_repair(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (2, 1)),
    Scenario::new(
        "pair-switchover",
        "The primary is switched over to its co-primary and back: the two remain a pair",
        |env| Box::pin(pair_switchover(env)),
    )
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2),
];

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `quorate semi-sync on` and waits until a failover can rely on it. From then on no acknowledged write
/// may be lost.
pub async fn turn_semi_sync_on(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on_with(env, &[]).await
}

/// Runs [`turn_semi_sync_on`] with further flags for the command.
pub async fn turn_semi_sync_on_with(env: &mut TestEnv<'_>, flags: &[&str]) -> Result<()> {
    let primary = env.primary().address();
    env.group.json_with_retry(&[&["semi-sync", "on", &primary], flags].concat()).await?;
    env.group.wait_durability("semi_sync").await?;
    env.group.wait_ackers_known(&primary).await?;
    env.semi_sync = true;
    Ok(())
}

/// Returns whether one side of semi-sync is in effect; `sides` has its name on MySQL and on MariaDB.
async fn semi_sync_status(server: &Server, sides: [&str; 2]) -> Option<bool> {
    let side = if server.flavor() == Flavor::Mysql { sides[0] } else { sides[1] };
    let query = format!("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_{side}_status'");
    let rows = server.root(Duration::from_secs(2)).named_rows(&query).await.ok()?;
    Some(rows.first()?.get("Value")?.as_deref()? == "ON")
}

async fn waits_for_acks(server: &Server) -> Option<bool> {
    semi_sync_status(server, ["source", "master"]).await
}

/// Returns whether the replica side of semi-sync is in effect, or `None` if the server does not respond.
pub async fn acknowledges(server: &Server) -> Option<bool> {
    semi_sync_status(server, ["replica", "slave"]).await
}

async fn restarts(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    // Long enough for the primary to restart before a failover begins.
    env.group
        .json_with_retry(&["policy", "set", "hard_confirm_for_ms=30000", "soft_confirm_for_ms=30000"])
        .await?;
    let (primary, acker) = (env.primary(), env.topology.server(2));
    env.mark_fault();
    env.topology.server(3).kill().await?;
    acker.kill().await?;
    env.confirm_fault();
    acker.boot(env.run_dir).await?;
    wait::every(POLL_INTERVAL, "the restarted replica to acknowledge", TIMEOUT, async || {
        acknowledges(&acker).await?.then_some(())
    })
    .await?;
    wait_for_write(env).await?;

    primary.kill().await?;
    primary.boot(env.run_dir).await?;
    wait::until("the restarted primary to be made writable", TIMEOUT, async || {
        (!primary.is_read_only().await?).then_some(())
    })
    .await?;
    if waits_for_acks(&primary).await != Some(true) {
        env.record.violations.push("the restarted primary was made writable without semi-sync".into());
    }
    wait_for_write(env).await?;
    env.assert_no_recovery_for(Duration::from_millis(500)).await
}

async fn rolling_upgrade(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let since = env.mark_fault();
    env.confirm_fault();
    for number in [3, 2, 1] {
        let server = env.topology.server(number);
        let address = server.address();
        // The manual's loop stops at the first drain that fails, so this one is not retried either.
        env.group.json_with_retry(&["drain", &address, "--for", "1h", "--why", "upgrade"]).await?;
        if number == env.primary {
            env.await_recovery(&[], since).await?;
        }
        wait_until_failover_is_possible(env).await.with_context(|| format!("after the drain of {server}"))?;
        server.shut_down().await?;
        wait_for_write(env).await.with_context(|| format!("while {server} is down"))?;
        wait_until_failover_is_possible(env).await.with_context(|| format!("while {server} is down"))?;
        server.boot(env.run_dir).await?;
        wait::every(POLL_INTERVAL, &format!("`return` of {server} to succeed"), TIMEOUT, async || {
            (env.group.run_json(&["return", &address]).await.ok()?.0 == 0).then_some(())
        })
        .await?;
        wait_until_failover_is_possible(env)
            .await
            .with_context(|| format!("after the return of {server}"))?;
    }
    if waits_for_acks(&env.primary()).await != Some(true) {
        env.record.violations.push("semi-sync is off after the upgrade".into());
    }
    let mut granted = 0;
    for replica in env.topology.others(env.primary) {
        let (code, _) =
            env.group.run_json(&["drain", &replica.address(), "--for", "1h", "--why", "reboot"]).await?;
        granted += usize::from(code == 0);
    }
    if granted != 1 {
        env.record.violations.push(format!("{granted} of 2 replicas could be drained, and commits need one"));
    }
    wait_for_write(env).await?;
    check_no_errant_transactions(env).await
}

async fn rack_power(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json_with_retry(&["policy", "set", "semi_sync_ackers=exact"]).await?;
    turn_semi_sync_on(env).await?;
    let primary = env.primary();
    // The acker is in another rack and survives.
    let neighbour = wait::every(POLL_INTERVAL, "exactly one replica to acknowledge", TIMEOUT, async || {
        let (second, third) = (env.topology.server(2), env.topology.server(3));
        match (acknowledges(&second).await?, acknowledges(&third).await?) {
            (true, false) => Some(third),
            (false, true) => Some(second),
            _ => None,
        }
    })
    .await?;
    env.group.wait_ackers_known(&primary.address()).await?;
    if primary.flavor() == Flavor::Mysql {
        let reason = "the settings that Quorate has persisted must keep the server read-only";
        primary.add_options(reason, options::writable(Flavor::Mysql));
        wait::every(POLL_INTERVAL, "read_only to be persisted on the primary", TIMEOUT, async || {
            primary.persisted_settings().contains("read_only").then_some(())
        })
        .await?;
    }
    env.client().pin(primary.number);
    env.mark_fault();
    tokio::try_join!(primary.kill(), neighbour.kill())?;
    env.confirm_fault();
    tokio::try_join!(neighbour.boot(env.run_dir), primary.boot(env.run_dir))?;
    wait_until_settled(env).await
}

async fn third_server_does_not_acknowledge(env: &mut TestEnv<'_>) -> Result<()> {
    let flavor = env.topology.flavor;
    let statements = [flavor.stop_replica(), flavor.disable_semi_sync_replica(), &flavor.start_replica("")];
    env.topology.server(3).admin(&statements).await
}

async fn unrecorded_acker(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, survivor) = (env.primary(), env.topology.server(2));
    env.topology.server(3).kill().await?;
    let newcomer = primary.start_standalone(env.run_dir, env.net, 4, Vec::new()).await?;
    newcomer.admin(&[env.topology.flavor.enable_semi_sync_replica()]).await?;
    newcomer.follow(&primary, "").await?;
    env.group.json_with_retry(&["discover", &newcomer.address()]).await?;
    let (cluster, address) = (primary.address(), Value::from(newcomer.address()));
    wait::every(POLL_INTERVAL, "the new replica to be recorded as an acker", TIMEOUT, async || {
        let topology = env.group.json(&["topology", &cluster]).await.ok()?;
        topology["durability"]["ackers"].as_array()?.contains(&address).then_some(())
    })
    .await?;

    // These rows overflow the socket buffers of the frozen replica, so that it does not receive the writes
    // after them.
    primary.admin(&["CREATE TABLE app.big (v LONGBLOB)"]).await?;
    survivor.signal(Signal::STOP)?;
    primary.admin(&["INSERT INTO app.big VALUES (REPEAT('x', 8000000))"; 3]).await?;
    wait_for_write(env).await?;
    env.mark_fault();
    tokio::try_join!(primary.kill(), newcomer.kill())?;
    survivor.signal(Signal::CONT)?;
    env.confirm_fault();
    let outcome =
        wait::every(POLL_INTERVAL, "the failover to be aborted or published", TIMEOUT, async || {
            let events = env.group.events().await.ok()?;
            events.into_iter().find(|event| event["kind"] == "undoing" || event["kind"] == "published")
        })
        .await?;
    if outcome["kind"] == "published" {
        env.record.violations.push(format!("promoted without the acknowledged writes: {outcome}"));
    }
    // The rollback waits for the dead replicas, and the next attempt would follow it.
    env.group.json_with_retry(&["recoveries-enabled", "off", "--why", "the scenario is over"]).await?;
    for server in [&newcomer, &env.topology.server(3)] {
        server.launch(env.run_dir)?;
    }
    wait::every(POLL_INTERVAL, "the failover to be rolled back", TIMEOUT, async || {
        env.group.recoveries().await.ok()?.iter().all(|recovery| recovery.state != "running").then_some(())
    })
    .await?;
    env.record.outcome = Outcome::Cancelled;
    Ok(())
}

async fn refused_repair(env: &mut TestEnv<'_>) -> Result<()> {
    /// One report for each node, and as many again for the dead server itself.
    const WARNINGS_PER_NODE: usize = 2;
    env.group.kill_all().await?;
    for node in &env.group.nodes {
        node.launch_with(env.run_dir, &["--observe-only"])?;
    }
    env.group.wait_ready().await?;
    let cluster = env.primary().address();
    env.group.wait_settled(&cluster, env.topology.servers.len()).await?;
    let before = warnings(env)?;
    env.mark_fault();
    env.topology.server(2).kill().await?;
    env.confirm_fault();
    wait::every(POLL_INTERVAL, "the dead source to be a problem", TIMEOUT, async || {
        let (_, problems) = env.group.run_json(&["problems", &cluster]).await.ok()?;
        problems.contains("DeadIntermediateSource").then_some(())
    })
    .await?;
    env.assert_no_recovery_for(Duration::from_secs(6)).await?;
    let logged = warnings(env)? - before;
    env.record.reason = format!("{logged} warnings");
    if logged > WARNINGS_PER_NODE * env.group.nodes.len() {
        env.record.violations.push(format!("{logged} warnings were logged for one dead server"));
    }
    Ok(())
}

/// Counts the warnings in the logs of all nodes, except those that an overloaded machine causes.
fn warnings(env: &TestEnv<'_>) -> Result<usize> {
    let is_about_load = |line: &str| line.contains("this node paused") || line.contains(" quorate_raft::");
    let mut count = 0;
    for node in &env.group.nodes {
        let log = std::fs::read_to_string(node.log())?;
        count += log.lines().filter(|line| line.contains(" WARN ") && !is_about_load(line)).count();
    }
    Ok(count)
}

async fn pair_switchover(env: &mut TestEnv<'_>) -> Result<()> {
    let (first, second) = (env.topology.server(1), env.topology.server(2));
    env.group.json_with_retry(&["pair", &second.address()]).await?;
    env.mark_fault();
    env.confirm_fault();
    for number in [2, 1] {
        switch_to(env, number).await?;
        if env.record.outcome != Outcome::Recovered {
            return Ok(());
        }
        env.topology.wait_follows(&first, &second, TIMEOUT).await?;
        env.topology.wait_follows(&second, &first, TIMEOUT).await?;
    }
    check_no_errant_transactions(env).await
}
