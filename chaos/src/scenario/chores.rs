//! What people have done to a replica that keeps its place.

use super::{Scenario, mending::OVER_WITHIN, moving::can_move, planned};
use crate::{flavor::Flavor, record::Outcome, stage::Stage, wait};
use anyhow::{Result, ensure};
use std::time::Duration;

/// What is played here.
pub const ALL: &[Scenario] = &[
    Scenario::new(
        "errant-rebuilt",
        "A replica forgets a transaction of its own while a client writes, and is promoted afterwards",
        |stage| Box::pin(rebuilt(stage)),
    )
    .losing_nothing()
    .only_on(Flavor::Mysql),
    Scenario::new(
        "account-renewed",
        "The replication password is changed: a replica is given the new one, and never one that its source refuses",
        |stage| Box::pin(renewed(stage)),
    )
    .ends(&[Outcome::Nothing])
    .losing_nothing(),
];

const AGAIN: Duration = Duration::from_millis(200);

async fn rebuilt(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    let (replica, primary) = (stage.topology.server(2), stage.primary().address());
    let address = replica.address();
    replica.admin(&["FLUSH PRIVILEGES"]).await?;
    wait::every(AGAIN, "the nodes to see it", OVER_WITHIN, async || {
        stage.group.json(&["problems"]).await.ok()?.to_string().contains("ErrantReplica").then_some(())
    })
    .await?;
    stage.group.change(&["errant", &address, "--rebuild"]).await?;
    let own = replica.root(OVER_WITHIN).value("SELECT LOCATE(@@server_uuid, @@gtid_executed)").await?;
    ensure!(own.as_deref() == Some("0"), "it still holds a transaction of its own");
    wait::every(AGAIN, "it to be a candidate again", OVER_WITHIN, async || {
        stage.group.json(&["switchover", &primary, "--to", &address, "--dry-run"]).await.ok()
    })
    .await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    planned::switch_to(stage, 2).await
}

async fn renewed(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    let address = stage.topology.server(2).address();
    let renew = ["replica", "renew-account", &address];
    stage.primary().admin(&["ALTER USER 'repl'@'%' IDENTIFIED BY 'another one'"]).await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    let (code, said) = stage.group.verb(&renew).await?;
    ensure!(code != 0 && said.contains("does not let the account"), "it was given the old password: {said}");
    for node in &stage.group.nodes {
        std::fs::write(node.log().with_file_name("replication.password"), "another one")?;
    }
    wait::every(AGAIN, "the new password to be given", OVER_WITHIN, async || {
        stage.group.json(&renew).await.ok()
    })
    .await?;
    stage.group.change(&["replica", "restart", &address]).await?;
    stage.await_nothing(Duration::from_secs(1)).await
}
