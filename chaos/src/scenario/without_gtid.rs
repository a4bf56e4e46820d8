//! Replicas by file and position are moved while clients write. A row that came twice would stop an applier, by its key; one that was
//! left out shows in the count.

use super::{
    Scenario,
    mending::{OVER_WITHIN, set},
    moving::can_move,
};
use crate::{flavor::Flavor, record::Outcome, server::Server, stage::Stage, topology::Shape, wait};
use anyhow::{Result, bail};
use std::time::Duration;

/// What is played here.
pub const ALL: &[Scenario] = &[Scenario::new(
    "pseudo-gtid",
    "Replicas by file and position are moved while a client writes: one step by coordinates, anywhere by marks in the binlogs",
    |stage| Box::pin(moved(stage)),
)
.ends(&[Outcome::Nothing])
.losing_nothing()
.on(shape)];

/// 2 and 3 below the primary, 4 and 5 below 2. Parallel appliers are the hard case: their position is exact only while they stand.
fn shape(shape: &mut Shape) {
    (shape.replicas, shape.below_first) = (2, 2);
    shape.each(|_| "--loose-slave-parallel-threads=4".into());
}

/// All servers go on without GTIDs, as far as their flavour can.
async fn without_gtid(stage: &mut Stage<'_>) -> Result<()> {
    let flavor = stage.topology.flavor;
    for server in stage.topology.servers.iter().skip(1) {
        let statements: &[&str] = match flavor {
            Flavor::Mysql => {
                &["STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION=0", "START REPLICA"]
            }
            Flavor::Mariadb => &["STOP SLAVE", "CHANGE MASTER TO MASTER_USE_GTID=no", "START SLAVE"],
        };
        server.admin(statements).await?;
    }
    if flavor == Flavor::Mysql {
        for mode in ["ON_PERMISSIVE", "OFF_PERMISSIVE", "OFF"] {
            // What has a GTID still must have gone through everywhere.
            for replica in stage.topology.servers.iter().skip(1) {
                holds_all(stage, replica).await?;
            }
            for server in &stage.topology.servers {
                server.admin(&[&format!("SET GLOBAL gtid_mode={mode}")]).await?;
            }
        }
    }
    Ok(())
}

async fn moved(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    without_gtid(stage).await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    let [two, three, four, five] = [2, 3, 4, 5].map(|number| stage.topology.server(number).address());
    let (code, said) = stage.group.verb(&["move", &four, "--below", &three]).await?;
    if code == 0 || !said.contains("binlog_marks_ms") {
        bail!("it was moved to a cousin without any mark: {said}");
    }
    go(stage, &["move", &four, &five, "--up"], &[(4, 1), (5, 1)]).await?;
    go(stage, &["move", &four, &five, "--below", &two], &[(4, 2), (5, 2)]).await?;
    go(stage, &["swap", &four], &[(4, 1), (2, 4)]).await?;
    // Where nothing is written, no event comes that would end an applier's way.
    stage.client().rest(true);
    for number in [1, 4] {
        stage.topology.server(number).admin(&["FLUSH LOCAL BINARY LOGS"]).await?;
    }
    go(stage, &["swap", &two], &[(2, 1), (4, 2)]).await?;
    stage.client().rest(false);

    set(stage, "binlog_marks_ms=500").await?;
    wait::until("a mark to have come down", OVER_WITHIN, async || {
        let binlog = std::fs::read(stage.topology.server(5).binlogs().last()?).ok()?;
        String::from_utf8_lossy(&binlog).contains("`mark_").then_some(())
    })
    .await?;
    go(stage, &["move", &four, &five, "--below", &three], &[(4, 3), (5, 3)]).await?;
    go(stage, &["move", &four, "--below", &two], &[(4, 2)]).await?;
    stage.await_nothing(Duration::from_secs(1)).await
}

/// A verb, after which each of these follows that source and lacks nothing.
async fn go(stage: &Stage<'_>, words: &[&str], edges: &[(usize, usize)]) -> Result<()> {
    stage.group.change(words).await?;
    for (server, source) in edges {
        let (server, source) = (stage.topology.server(*server), stage.topology.server(*source));
        holds_all(stage, &server).await?;
        stage.topology.wait_follows(&server, &source, OVER_WITHIN).await?;
    }
    Ok(())
}

/// Whether a replica has each row up to the newest that the primary has now.
async fn holds_all(stage: &Stage<'_>, replica: &Server) -> Result<()> {
    let mut from = stage.primary().root(Duration::from_secs(5));
    let newest = from.value("SELECT MAX(id) FROM app.writes").await?.unwrap_or_default();
    let count = format!("SELECT COUNT(*) FROM app.writes WHERE id<={newest}");
    let mut there = replica.root(Duration::from_secs(5));
    wait::every(Duration::from_millis(50), &format!("{replica} to hold all rows"), OVER_WITHIN, async || {
        // Counted anew on both: a lower number may be committed after a higher one.
        let (held, all) = (there.value(&count).await.ok()?, from.value(&count).await.ok()?);
        (held == all).then_some(())
    })
    .await
}
