//! Operations beside each other, and beside a failover.

use super::{
    Scenario,
    moving::{can_move, ended, nobody_is_errant},
    undisturbed::write_on,
};
use crate::{record::Outcome, stage::Stage};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// What is played here.
pub const ALL: &[Scenario] = &[Scenario::new(
    "moves-side-by-side",
    "A move waits for its new source: one of other servers is done meanwhile, one of the same is refused, and a failover interrupts it",
    |stage| Box::pin(side_by_side(stage)),
)
.on(|shape| shape.replicas = 4)];

const PATIENT: Duration = Duration::from_secs(60);

async fn side_by_side(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    let [waits, slow, other, its_source] = [2, 3, 4, 5].map(|number| stage.topology.server(number));
    // Its applier stands behind this lock, so that it never comes as far as a server that is moved below it.
    let mut lock = slow.root(PATIENT);
    lock.exec("FLUSH TABLES WITH READ LOCK").await?;
    write_on(stage).await?;
    let first =
        stage.group.change(&["move", &waits.address(), "--below", &slow.address(), "--no-wait"]).await?;
    let first = first["id"].as_u64().context("no operation was begun")?;

    stage.group.change(&["move", &other.address(), "--below", &its_source.address()]).await?;
    stage.topology.wait_follows(&other, &its_source, PATIENT).await?;
    let (code, said) =
        stage.group.verb(&["move", &waits.address(), "--below", &its_source.address()]).await?;
    ensure!(
        code != 0 && said.contains(&format!("operation {first}")),
        "a server was moved twice ({code}): {said}"
    );
    stage.say(said.trim());

    // Had the locked one received a transaction more than the others, the failover would rightly wait for it.
    stage.client().rest(true);
    stage.topology.wait_equal(&stage.primary(), std::slice::from_ref(&its_source), PATIENT).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.client().rest(false);
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 2, 3, 4], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    lock.exec("UNLOCK TABLES").await?;
    let interrupted = ended(stage, first).await?;
    ensure!(interrupted["state"] == "undone", "what the failover interrupted was not undone: {interrupted}");
    stage.say(interrupted.to_string());
    let new = stage.primary();
    for replica in stage.topology.others(new.number).iter().filter(|server| server.number != 1) {
        let source = if replica.number == other.number { &its_source } else { &new };
        stage.topology.wait_follows(replica, source, PATIENT).await?;
    }
    nobody_is_errant(stage).await
}
