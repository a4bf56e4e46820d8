//! Operations that run concurrently with each other and with a failover.

use super::{
    Scenario,
    harmless_partitions::wait_for_write,
    moving::{check_no_errant_transactions, wait_operation_finished, wait_operations_supported},
};
use crate::{record::Outcome, test_env::TestEnv};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

pub const ALL: &[Scenario] = &[Scenario::new(
    "moves-side-by-side",
    "While a move waits for its new source, an unrelated move succeeds, a conflicting one is \
     refused, and a failover interrupts it",
    |stage| Box::pin(side_by_side(stage)),
)
.with_topology(|shape| shape.replicas = 4)];

const TIMEOUT: Duration = Duration::from_secs(60);

async fn side_by_side(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let [waiting, slow, other, other_source] = [2, 3, 4, 5].map(|number| stage.topology.server(number));
    // The lock blocks this server's applier, so it never catches up with a server that is to be moved below
    // it.
    let mut lock = slow.root(TIMEOUT);
    lock.exec("FLUSH TABLES WITH READ LOCK").await?;
    wait_for_write(stage).await?;
    let first =
        stage.group.change(&["move", &waiting.address(), "--below", &slow.address(), "--no-wait"]).await?;
    let first = first["id"].as_u64().context("no operation was started")?;

    stage.group.change(&["move", &other.address(), "--below", &other_source.address()]).await?;
    stage.topology.wait_follows(&other, &other_source, TIMEOUT).await?;
    let (code, output) =
        stage.group.run_json(&["move", &waiting.address(), "--below", &other_source.address()]).await?;
    ensure!(
        code != 0 && output.contains(&format!("operation {first}")),
        "a server was moved twice ({code}): {output}"
    );
    stage.log_action(output.trim());

    // Stop the writes: if the locked replica had received more than the others, the failover would rightly
    // wait for it.
    stage.client().rest(true);
    stage.topology.wait_equal(&stage.primary(), std::slice::from_ref(&other_source), TIMEOUT).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.client().rest(false);
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 2, 3, 4], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    lock.exec("UNLOCK TABLES").await?;
    let interrupted = wait_operation_finished(stage, first).await?;
    ensure!(
        interrupted["state"] == "undone",
        "the operation that the failover interrupted was not rolled back: {interrupted}"
    );
    stage.log_action(interrupted.to_string());
    let new = stage.primary();
    for replica in stage.topology.others(new.number).iter().filter(|server| server.number != 1) {
        let source = if replica.number == other.number { &other_source } else { &new };
        stage.topology.wait_follows(replica, source, TIMEOUT).await?;
    }
    check_no_errant_transactions(stage).await
}
