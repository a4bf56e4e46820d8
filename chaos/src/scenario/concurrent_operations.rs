//! Operations that run concurrently with each other and with a failover.

use super::{
    Scenario,
    harmless_partitions::wait_for_write,
    moving::{check_no_errant_transactions, wait_operation_finished},
};
use crate::{record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "moves-side-by-side",
    "While a move waits for its new source, an unrelated move succeeds, a conflicting one is \
     refused, and a failover interrupts it",
    |env| Box::pin(side_by_side(env)),
)
.with_topology(|shape| shape.replicas = 4)];

const TIMEOUT: Duration = Duration::from_secs(60);

async fn side_by_side(env: &mut TestEnv<'_>) -> Result<()> {
    let [waiting, slow, other, other_source] = [2, 3, 4, 5].map(|number| env.topology.server(number));
    // The lock blocks this server's applier, so it never catches up with a server that is to be moved below
    // it.
    let mut lock = slow.root(TIMEOUT);
    lock.exec("FLUSH TABLES WITH READ LOCK").await?;
    wait_for_write(env).await?;
    let first = env
        .group
        .json_with_retry(&["move", &waiting.address(), "--below", &slow.address(), "--no-wait"])
        .await?;
    let first = first["id"].as_u64().context("no operation was started")?;

    env.group.json_with_retry(&["move", &other.address(), "--below", &other_source.address()]).await?;
    env.topology.wait_follows(&other, &other_source, TIMEOUT).await?;
    let (code, output) =
        env.group.run_json(&["move", &waiting.address(), "--below", &other_source.address()]).await?;
    ensure!(
        code != 0 && output.contains(&format!("operation {first}")),
        "a server was moved twice ({code}): {output}"
    );
    env.log_action(output.trim());

    // Stop the writes: if the locked replica had received more than the others, the failover would rightly
    // wait for it.
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&env.primary(), std::slice::from_ref(&other_source), TIMEOUT).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.client().pause_writes(false).await;
    env.confirm_fault();
    env.await_recovery(&[1, 2, 3, 4], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    lock.exec("UNLOCK TABLES").await?;
    let interrupted = wait_operation_finished(env, first).await?;
    ensure!(
        interrupted["state"] == "undone",
        "the operation that the failover interrupted was not rolled back: {interrupted}"
    );
    env.log_action(interrupted.to_string());
    let new = env.primary();
    for replica in env.topology.others(new.number).iter().filter(|server| server.number != 1) {
        let source = if replica.number == other.number { &other_source } else { &new };
        env.topology.wait_follows(replica, source, TIMEOUT).await?;
    }
    check_no_errant_transactions(env).await
}
