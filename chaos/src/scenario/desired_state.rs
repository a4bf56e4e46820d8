//! Restarts and maintenance after which the cluster must return to its desired state.

use super::{
    Scenario,
    harmless_partitions::wait_for_write,
    moving::{check_no_errant_transactions, wait_operations_supported},
    planned::switch_to,
    settle::wait_until_settled,
};
use crate::{
    flavor::Flavor, record::Outcome, server::Server, test_env::TestEnv, topology::TopologySpec, wait,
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
        |stage| Box::pin(restarts(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| {
        configure_as_recommended(shape);
        shape.replicas = 2;
    })
    .before_discovery(|stage| Box::pin(make_primary_writable(stage))),
    Scenario::new(
        "rolling-upgrade",
        "The manual's rolling upgrade on a semi-sync cluster under load; then a drain that would leave too few ackers is refused",
        |stage| Box::pin(rolling_upgrade(stage)),
    )
    .losing_nothing()
    .with_topology(|shape| {
        configure_as_recommended(shape);
        shape.replicas = 2;
    })
    .before_discovery(|stage| Box::pin(make_primary_writable(stage))),
    Scenario::new(
        "rack-power",
        "The semi-sync primary and a replica are killed together and restart at once, while a client keeps trying the old primary",
        |stage| Box::pin(rack_power(stage)),
    )
    .with_outcomes(&[Outcome::Recovered, Outcome::Cancelled, Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| {
        flush_each_commit(shape);
        (shape.replicas, shape.settings.loads_persisted) = (2, true);
    }),
    Scenario::new(
        "unrecorded-acker",
        "While a replica is down a new semi-sync replica is attached by hand, acknowledges alone, and dies with the primary: \
         no server is promoted without its writes",
        |stage| Box::pin(unrecorded_acker(stage)),
    )
    .with_outcomes(&[Outcome::Cancelled])
    .with_topology(|shape| {
        shape.wait_for_acks();
        shape.replicas = 2;
    })
    .before_discovery(|stage| Box::pin(third_server_does_not_acknowledge(stage))),
    Scenario::new(
        "refused-repair",
        "An intermediate source dies while the nodes only observe: the refused repair does not fill their logs",
        |stage| Box::pin(refused_repair(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_topology(|shape| (shape.replicas, shape.below_first) = (2, 1)),
    Scenario::new(
        "pair-switchover",
        "The primary is switched over to its co-primary and back: the two remain a pair",
        |stage| Box::pin(pair_switchover(stage)),
    )
    .losing_nothing()
    .with_topology(|shape| shape.replicas = 2),
];

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Configures the servers as the manual recommends: read-only at boot, and durable commits.
pub fn configure_as_recommended(shape: &mut TopologySpec) {
    flush_each_commit(shape);
    (shape.settings.restart_read_only, shape.settings.loads_persisted) = (true, true);
}

fn flush_each_commit(shape: &mut TopologySpec) {
    for option in ["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"] {
        shape.each(|_| option.to_owned());
    }
}

/// Makes the first primary writable, for servers that boot read-only.
pub async fn make_primary_writable(stage: &mut TestEnv<'_>) -> Result<()> {
    stage.primary().admin(&["SET GLOBAL read_only=OFF"]).await
}

/// Runs `quorate semi-sync on` and waits until a failover can rely on it. From then on no acknowledged write
/// may be lost.
pub async fn turn_semi_sync_on(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let primary = stage.primary().address();
    stage.group.change(&["semi-sync", "on", &primary]).await?;
    stage.group.wait_durability("semi_sync").await?;
    stage.group.wait_ackers_known(&primary).await?;
    stage.semi_sync = true;
    Ok(())
}

/// Returns whether one side of semi-sync is in effect; `sides` has its name on MySQL and on MariaDB.
async fn semi_sync_status(server: &Server, sides: [&str; 2]) -> Option<bool> {
    let side = if server.flavor() == Flavor::Mysql { sides[0] } else { sides[1] };
    let query = format!("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_{side}_status'");
    let rows = server.root(Duration::from_secs(2)).named(&query).await.ok()?;
    Some(rows.first()?.get("Value")?.as_deref()? == "ON")
}

async fn waits_for_acks(server: &Server) -> Option<bool> {
    semi_sync_status(server, ["source", "master"]).await
}

async fn acknowledges(server: &Server) -> Option<bool> {
    semi_sync_status(server, ["replica", "slave"]).await
}

async fn restarts(stage: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(stage).await?;
    // Long enough for the primary to restart before a failover begins.
    stage.group.change(&["policy", "set", "hard_confirm_for_ms=30000", "soft_confirm_for_ms=30000"]).await?;
    let (primary, acker) = (stage.primary(), stage.topology.server(2));
    stage.mark_fault();
    stage.topology.server(3).kill().await?;
    acker.kill().await?;
    stage.fault_is_in_place();
    acker.boot(stage.run_dir).await?;
    wait::every(POLL_INTERVAL, "the restarted replica to acknowledge", TIMEOUT, async || {
        acknowledges(&acker).await?.then_some(())
    })
    .await?;
    wait_for_write(stage).await?;

    primary.kill().await?;
    primary.boot(stage.run_dir).await?;
    wait::until("the restarted primary to be made writable", TIMEOUT, async || {
        (!primary.is_read_only().await?).then_some(())
    })
    .await?;
    if waits_for_acks(&primary).await != Some(true) {
        stage.record.violations.push("the restarted primary was made writable without semi-sync".into());
    }
    wait_for_write(stage).await?;
    stage.await_nothing(Duration::from_millis(500)).await
}

async fn rolling_upgrade(stage: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(stage).await?;
    let since = stage.mark_fault();
    stage.fault_is_in_place();
    for number in [3, 2, 1] {
        let server = stage.topology.server(number);
        let address = server.address();
        // The manual's loop stops at the first drain that fails, so this one is not retried either.
        stage.group.change(&["drain", &address, "--for", "1h", "--why", "upgrade"]).await?;
        if number == stage.primary {
            stage.await_recovery(&[], since).await?;
        }
        server.shut_down().await?;
        wait_for_write(stage).await.with_context(|| format!("while {server} is down"))?;
        server.boot(stage.run_dir).await?;
        wait::every(POLL_INTERVAL, &format!("`return` of {server} to succeed"), TIMEOUT, async || {
            (stage.group.run_json(&["return", &address]).await.ok()?.0 == 0).then_some(())
        })
        .await?;
    }
    if waits_for_acks(&stage.primary()).await != Some(true) {
        stage.record.violations.push("semi-sync is off after the upgrade".into());
    }
    let mut granted = 0;
    for replica in stage.topology.others(stage.primary) {
        let (code, _) =
            stage.group.run_json(&["drain", &replica.address(), "--for", "1h", "--why", "reboot"]).await?;
        granted += usize::from(code == 0);
    }
    if granted != 1 {
        stage
            .record
            .violations
            .push(format!("{granted} of 2 replicas could be drained, and commits need one"));
    }
    wait_for_write(stage).await?;
    check_no_errant_transactions(stage).await
}

async fn rack_power(stage: &mut TestEnv<'_>) -> Result<()> {
    stage.group.change(&["policy", "set", "semi_sync_ackers=exact"]).await?;
    turn_semi_sync_on(stage).await?;
    let primary = stage.primary();
    // The acker is in another rack and survives.
    let neighbour = wait::every(POLL_INTERVAL, "exactly one replica to acknowledge", TIMEOUT, async || {
        let (second, third) = (stage.topology.server(2), stage.topology.server(3));
        match (acknowledges(&second).await?, acknowledges(&third).await?) {
            (true, false) => Some(third),
            (false, true) => Some(second),
            _ => None,
        }
    })
    .await?;
    stage.group.wait_ackers_known(&primary.address()).await?;
    match primary.flavor() {
        // MariaDB cannot persist settings, so the guarantee requires this line in its configuration.
        Flavor::Mariadb => stage.topology.servers.iter().for_each(|s| s.add_options(&["--read-only=ON"])),
        Flavor::Mysql => {
            wait::every(POLL_INTERVAL, "read_only to be persisted on the primary", TIMEOUT, async || {
                primary.persisted_settings().contains("read_only").then_some(())
            })
            .await?;
        }
    }
    stage.client().pin(primary.number);
    stage.mark_fault();
    tokio::try_join!(primary.kill(), neighbour.kill())?;
    stage.fault_is_in_place();
    tokio::try_join!(neighbour.boot(stage.run_dir), primary.boot(stage.run_dir))?;
    wait_until_settled(stage).await
}

async fn third_server_does_not_acknowledge(stage: &mut TestEnv<'_>) -> Result<()> {
    let flavor = stage.topology.flavor;
    let statements = [flavor.stop_replica(), flavor.acknowledge_nothing(), &flavor.start_replica("")];
    stage.topology.server(3).admin(&statements).await
}

async fn unrecorded_acker(stage: &mut TestEnv<'_>) -> Result<()> {
    let (primary, survivor) = (stage.primary(), stage.topology.server(2));
    stage.topology.server(3).kill().await?;
    let newcomer = primary.outsider(stage.run_dir, stage.net, 4, &[]).await?;
    newcomer.follow(&primary, "").await?;
    stage.group.change(&["discover", &newcomer.address()]).await?;
    let (cluster, address) = (primary.address(), Value::from(newcomer.address()));
    wait::every(POLL_INTERVAL, "the new replica to be recorded as an acker", TIMEOUT, async || {
        let topology = stage.group.json(&["topology", &cluster]).await.ok()?;
        topology["durability"]["ackers"].as_array()?.contains(&address).then_some(())
    })
    .await?;

    // These rows overflow the socket buffers of the frozen replica, so that it does not receive the writes
    // after them.
    primary.admin(&["CREATE TABLE app.big (v LONGBLOB)"]).await?;
    survivor.signal(Signal::STOP)?;
    primary.admin(&["INSERT INTO app.big VALUES (REPEAT('x', 8000000))"; 3]).await?;
    wait_for_write(stage).await?;
    stage.mark_fault();
    tokio::try_join!(primary.kill(), newcomer.kill())?;
    survivor.signal(Signal::CONT)?;
    stage.fault_is_in_place();
    let outcome =
        wait::every(POLL_INTERVAL, "the failover to be aborted or published", TIMEOUT, async || {
            let events = stage.group.events().await.ok()?;
            events.into_iter().find(|event| event["kind"] == "undoing" || event["kind"] == "published")
        })
        .await?;
    if outcome["kind"] == "published" {
        stage.record.violations.push(format!("promoted without the acknowledged writes: {outcome}"));
    }
    // The rollback waits for the dead replicas, and the next attempt would follow it.
    stage.group.change(&["recoveries-enabled", "off", "--why", "the scenario is over"]).await?;
    for server in [&newcomer, &stage.topology.server(3)] {
        server.launch_read_only(stage.run_dir)?;
    }
    wait::every(POLL_INTERVAL, "the failover to be rolled back", TIMEOUT, async || {
        stage.group.recoveries().await.ok()?.iter().all(|recovery| recovery.state != "running").then_some(())
    })
    .await?;
    stage.record.outcome = Outcome::Cancelled;
    Ok(())
}

async fn refused_repair(stage: &mut TestEnv<'_>) -> Result<()> {
    /// One report for each node, and as many again for the dead server itself.
    const WARNINGS_PER_NODE: usize = 2;
    wait_operations_supported(stage).await?;
    stage.group.kill_all().await?;
    for node in &stage.group.nodes {
        node.launch_with(stage.run_dir, &["--observe-only"])?;
    }
    stage.group.wait_ready().await?;
    let cluster = stage.primary().address();
    stage.group.wait_settled(&cluster, stage.topology.servers.len()).await?;
    let before = warnings(stage)?;
    stage.mark_fault();
    stage.topology.server(2).kill().await?;
    stage.fault_is_in_place();
    wait::every(POLL_INTERVAL, "the dead source to be a problem", TIMEOUT, async || {
        let (_, problems) = stage.group.run_json(&["problems", &cluster]).await.ok()?;
        problems.contains("DeadIntermediateSource").then_some(())
    })
    .await?;
    stage.await_nothing(Duration::from_secs(6)).await?;
    let logged = warnings(stage)? - before;
    stage.record.reason = format!("{logged} warnings");
    if logged > WARNINGS_PER_NODE * stage.group.nodes.len() {
        stage.record.violations.push(format!("{logged} warnings were logged for one dead server"));
    }
    Ok(())
}

/// Counts the warnings in the logs of all nodes, except those that an overloaded machine causes.
fn warnings(stage: &TestEnv<'_>) -> Result<usize> {
    let is_about_load = |line: &str| line.contains("this node paused") || line.contains(" quorate::raft::");
    let mut count = 0;
    for node in &stage.group.nodes {
        let log = std::fs::read_to_string(node.log())?;
        count += log.lines().filter(|line| line.contains(" WARN ") && !is_about_load(line)).count();
    }
    Ok(count)
}

async fn pair_switchover(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let (first, second) = (stage.topology.server(1), stage.topology.server(2));
    stage.group.change(&["pair", &second.address()]).await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    for number in [2, 1] {
        switch_to(stage, number).await?;
        if stage.record.outcome != Outcome::Recovered {
            return Ok(());
        }
        stage.topology.wait_follows(&first, &second, TIMEOUT).await?;
        stage.topology.wait_follows(&second, &first, TIMEOUT).await?;
    }
    check_no_errant_transactions(stage).await
}
