//! A rolling upgrade of the database servers to the next major version, with a failover in the middle.

use super::{
    Scenario, desired_state::turn_semi_sync_on, harmless_partitions::wait_for_write,
    moving::check_no_errant_transactions,
};
use crate::{
    install::{Install, version::ServerVersion},
    record::Outcome,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "server-upgrade",
    "The servers of a semi-sync cluster are upgraded in place under load (MySQL 8.0 to 8.4, MariaDB 10.11 to \
     11.8), and the primary dies while versions are mixed",
    |env| Box::pin(server_upgrade(env)),
)
.upgrading_servers()
.with_variants(&[ONE_REPLICA, "all replicas are upgraded when the primary dies"])
.losing_nothing()
.with_topology(|shape| {
    (shape.replicas, shape.second_tier_replicas) = (3, 0);
})];

const ONE_REPLICA: &str = "one replica is upgraded when the primary dies";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn server_upgrade(env: &mut TestEnv<'_>) -> Result<()> {
    let [_, newer] = ServerVersion::upgrade_path(env.topology.flavor);
    let newer = newer.ensure()?;
    turn_semi_sync_on(env).await?;
    // Server 2 goes first, because its address would win a tie between candidates.
    let first: &[usize] = if env.record.variant == ONE_REPLICA { &[2] } else { &[2, 3, 4] };
    for number in first {
        upgrade(env, *number, &newer).await?;
    }

    env.group.wait_ackers_known(&env.primary().address()).await?;
    super::primary_faults::kill(env).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    if env.record.variant == ONE_REPLICA && env.primary().is_upgraded() {
        let promoted = env.primary();
        env.record.violations.push(format!("{promoted} was promoted although it is newer than its replicas"));
    }
    restart_old_primary(env).await?;

    // The replicas go first and the primary last.
    for server in env.topology.others(env.primary).into_iter().chain([env.primary()]) {
        if server.is_running() && !server.is_upgraded() {
            upgrade(env, server.number, &newer).await?;
        }
    }
    check_upgraded_cluster(env).await
}

/// Upgrades one server by the manual's procedure: drain, upgrade and restart, return.
async fn upgrade(env: &mut TestEnv<'_>, number: usize, newer: &Install) -> Result<()> {
    let server = env.topology.server(number);
    let (address, since) = (server.address(), Instant::now());
    env.log_action(format!("{server} is drained and upgraded to {}", newer.release));
    // The manual's loop stops at the first drain that fails, so a refusal is not retried here either.
    env.group.json_with_retry(&["drain", &address, "--for", "1h", "--why", "upgrade"]).await?;
    if number == env.primary {
        env.await_recovery(&[1], since).await?;
        ensure!(env.record.outcome == Outcome::Recovered, "draining the primary: {}", env.record.reason);
    }
    server.shut_down().await?;
    wait_for_write(env).await.with_context(|| format!("while {server} is down"))?;
    server.boot_upgraded(env.run_dir, newer).await?;
    let (what, mut last) = (format!("`return` of {server} to succeed"), String::new());
    let returned = wait::every(POLL_INTERVAL, &what, RECOVER_WITHIN, async || {
        let (code, output) = env.group.run_json(&["return", &address]).await.ok()?;
        last = output;
        (code == 0).then_some(())
    });
    returned.await.with_context(|| format!("last response: {}", last.trim()))
}

/// Restarts the killed primary on its old version, because neither vendor supports an upgrade after a crash.
/// If it holds a commit that no replica received, Quorate quarantines it, and the operator retires it.
async fn restart_old_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.topology.server(1);
    env.old_primary_returns(1, async |env| old.boot(env.run_dir).await.map(|()| None)).await?;
    if old.follows(&env.primary().address()).await {
        env.record.notes.push("the old primary rejoined and was upgraded".into());
        return Ok(());
    }
    env.record.notes.push("the old primary did not rejoin and was retired".into());
    old.shut_down().await?;
    env.group.json_with_retry(&["forget", "--server", &old.address()]).await.map(drop)
}

/// Checks that every remaining replica replicates from the primary and acknowledges, and has all of its data.
async fn check_upgraded_cluster(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let mut replicas = env.topology.others(env.primary);
    replicas.retain(|replica| replica.is_running());
    for replica in &replicas {
        env.topology.wait_follows(replica, &primary, RECOVER_WITHIN).await?;
    }
    wait::every(
        POLL_INTERVAL,
        "every replica to acknowledge the primary's commits",
        RECOVER_WITHIN,
        async || (semi_sync_clients(&primary).await? == replicas.len()).then_some(()),
    )
    .await?;
    wait_for_write(env).await?;
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&primary, &replicas, RECOVER_WITHIN).await?;
    check_no_errant_transactions(env).await
}

/// Returns the number of a primary's semi-sync replicas; `None` unless its commits wait for them. An upgraded
/// MySQL keeps the old plugins, so both flavors use the same names.
async fn semi_sync_clients(primary: &Server) -> Option<usize> {
    let query = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_%'";
    let rows = primary.root(Duration::from_secs(2)).named_rows(query).await.ok()?;
    let value = |name: &str| {
        let row = rows.iter().find(|row| row["Variable_name"].as_deref() == Some(name))?;
        row["Value"].clone()
    };
    let is_on = value("Rpl_semi_sync_master_status")? == "ON";
    value("Rpl_semi_sync_master_clients").filter(|_| is_on)?.parse().ok()
}
