//! A replica's machine is copied, and the copy replicates under the same identity from another address.

use super::{Scenario, desired_state::turn_semi_sync_on};
use crate::{
    flavor::Flavor,
    my_cnf::because,
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "copied-machine",
    "A copy of a semi-sync replica has the same identity and may acknowledge alone: a problem is shown, and the \
     failover keeps every acknowledged write or is refused",
    |env| Box::pin(copied_machine(env)),
)
.with_outcomes(&[Outcome::Recovered, Outcome::Refused])
.with_topology(|shape| shape.replicas = 2)];

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the original and the copy are the only replicas that receive.
const ALONE_FOR: Duration = Duration::from_secs(2);
/// A failover that has promoted no replica after this time was refused.
const PROMOTED_WITHIN: Duration = Duration::from_secs(6);

async fn copied_machine(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let [primary, original, other] = [1, 2, 3].map(|number| env.topology.server(number));
    let (flavor, cluster) = (env.topology.flavor, primary.address());
    let acknowledging: &[&str] = match flavor {
        Flavor::Mysql => &["--rpl-semi-sync-replica-enabled=ON", "--persisted-globals-load=OFF"],
        Flavor::Mariadb => &["--rpl-semi-sync-slave-enabled=ON"],
    };
    let options = because("a copy of a running machine acknowledges like the original", acknowledging);
    let copy = original.start_copy(env.run_dir, env.net, 4, options).await?;
    env.log_action(format!("{copy} is a copy of {original}"));
    wait::every(POLL_INTERVAL, "the problem DuplicateServerIdentity", RECOVER_WITHIN, async || {
        let problems = env.group.json(&["problems"]).await.ok()?;
        problems.as_array()?.iter().any(|problem| problem["code"] == "DuplicateServerIdentity").then_some(())
    })
    .await?;

    other.admin(&[flavor.stop_receiver()]).await?;
    tokio::time::sleep(ALONE_FOR).await;
    let since = env.mark_fault();
    primary.kill().await?;
    env.confirm_fault();
    other.admin(&[&flavor.start_replica("")]).await?;
    let promoted = async || env.client().first_elsewhere(1, since);
    if wait::until("a promotion", PROMOTED_WITHIN, promoted).await.is_err() {
        // No further attempt may be running when the run is judged.
        env.group.json_with_retry(&["recoveries-enabled", "off", "--why", "the scenario is over"]).await?;
    }
    let recoveries = wait::every(POLL_INTERVAL, "the failover to end", RECOVER_WITHIN, async || {
        let recoveries = env.group.recoveries().await.ok()?;
        recoveries.iter().all(|recovery| recovery.state != "running").then_some(recoveries)
    })
    .await?;
    ensure!(copy.is_read_only().await == Some(true), "the copy was promoted");
    if recoveries.iter().any(|recovery| recovery.state == "succeeded") {
        // The original cannot replicate steadily while the copy has its identity.
        return env.await_recovery(&[1, original.number], since).await;
    }
    let plan = env.group.json(&["failover", &cluster, "--dry-run"]).await?;
    ensure!(
        plan["blocked_by"].to_string().contains("POSSIBLE_DATA_LOSS"),
        "no failover, and no refusal: {plan}"
    );
    env.record.outcome = Outcome::Refused;
    env.record.reason = plan["blocked_by"].to_string();
    Ok(())
}
