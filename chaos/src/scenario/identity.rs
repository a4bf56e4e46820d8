//! Servers that are not who they seem to be: two sources, another network card, other groups' members.

use super::Scenario;
use crate::{record::Outcome, stage::Stage, wait};
use anyhow::{Context, Result};
use std::time::Duration;

/// What is played here.
pub const ALL: &[Scenario] = &[
    Scenario::new(
        "another-network-card",
        "The killed primary returns, writable, with another network card: it is fenced and rejoined",
        |stage| Box::pin(another_card(stage)),
    )
    .in_namespaces()
    .with_two_writers(),
    Scenario::new(
        "two-sources",
        "A replica has a second source, of no cluster: only the channel that belongs here follows the new primary",
        |stage| Box::pin(two_sources(stage)),
    ),
    Scenario::new(
        "another-groups-servers",
        "A second group of the same name meets the servers of the first: it adopts none, and says whose they are",
        |stage| Box::pin(another_groups_servers(stage)),
    )
    .ends(&[Outcome::Nothing]),
];

const PATIENT: Duration = Duration::from_secs(30);

/// MariaDB makes `server_uid` of the card and the port; MySQL knows itself by its data directory.
async fn another_card(stage: &mut Stage<'_>) -> Result<()> {
    marked(stage).await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    stage
        .old_primary_returns(1, async |stage| {
            let old = stage.topology.server(1);
            old.place.change_card()?;
            old.launch(stage.run_dir)?;
            old.wait_answer().await.map(|()| None)
        })
        .await
}

async fn two_sources(stage: &mut Stage<'_>) -> Result<()> {
    let replica = stage.topology.server(3);
    // A domain of its own, as MariaDB wants it of each source; MySQL tells them apart by itself.
    let domain: &[&str] = match stage.topology.flavor {
        crate::flavor::Flavor::Mariadb => &["--gtid-domain-id=7"],
        crate::flavor::Flavor::Mysql => &[],
    };
    let west = replica.outsider(stage.run_dir, stage.net, 9, domain).await?;
    west.admin(&["CREATE DATABASE west", "CREATE TABLE west.t (id INT PRIMARY KEY)"]).await?;
    replica.follow(&west, "west").await?;
    let address = replica.address();
    wait::every(Duration::from_millis(100), "the group to see both sources", PATIENT, async || {
        let tree = stage.group.json(&["topology", &address]).await.ok()?;
        tree.to_string().contains("\"channels\":2").then_some(())
    })
    .await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    stage.await_recovery(&[1, 3], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let (new, others) = (stage.primary().address(), west.address());
    wait::every(
        Duration::from_millis(50),
        "its own channel to follow the new primary",
        PATIENT,
        async || (replica.follows(&new).await && replica.follows(&others).await).then_some(()),
    )
    .await?;
    if replica.channels().await.len() != 2 {
        stage.record.violations.push("the replica has not its two channels any more".into());
    }
    let members = stage.group.json(&["topology", &new]).await?.to_string();
    if members.contains(&others) {
        stage.record.violations.push("the foreign source was adopted".into());
    }
    Ok(())
}

/// The mark by which the servers are known is made some seconds after their adoption, and replicates.
async fn marked(stage: &Stage<'_>) -> Result<()> {
    let marked = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' \
                  AND TABLE_NAME LIKE 'in\\_care\\_of\\_%'";
    let replica = stage.topology.server(2);
    let mut db = replica.root(PATIENT);
    wait::every(Duration::from_millis(100), "the mark of the first group", PATIENT, async || {
        (db.value(marked).await.ok()??.as_str() != "0").then_some(())
    })
    .await
}

async fn another_groups_servers(stage: &mut Stage<'_>) -> Result<()> {
    marked(stage).await?;
    let replica = stage.topology.server(2);
    let second = stage.group.strangers(stage.run_dir, stage.net, 3, "second").await?;
    second.init().await?;
    stage.mark_fault();
    let (code, said) = second.verb(&["discover", &replica.address()]).await.context("no answer")?;
    stage.fault_is_in_place();
    if code == 0 || !said.contains("in the care of another group") {
        stage.record.violations.push(format!("the second group said ({code}): {said}"));
    }
    let adopted = second.json(&["clusters"]).await?;
    if adopted.as_array().is_none_or(|clusters| !clusters.is_empty()) {
        stage.record.violations.push(format!("the second group adopted {adopted}"));
    }
    stage.await_nothing(Duration::from_secs(3)).await?;
    // By a command of its own it may; the first group then keeps its hands off, as soon as it reads the mark.
    stage.group.json(&["policy", "set", "inventory_interval_ms=1000"]).await?;
    // Where its leader changes meanwhile it says that the marks were not changed, and a person asks again.
    wait::every(Duration::from_millis(500), "the second group to take it over", PATIENT, async || {
        let taken = second.json(&["take-over", &replica.address()]).await.ok()?;
        (!taken.to_string().contains("still name another group")).then_some(())
    })
    .await?;
    wait::every(Duration::from_millis(200), "the first group says whose it is now", PATIENT, async || {
        let problems = stage.group.json(&["problems"]).await.ok()?;
        problems.to_string().contains("AnotherGroupsCluster").then_some(())
    })
    .await?;
    let adopted = second.json(&["clusters"]).await?;
    if adopted.as_array().is_none_or(|clusters| clusters.len() != 1) {
        stage
            .record
            .violations
            .push(format!("after it took one cluster over the second group has {adopted}"));
    }
    Ok(())
}
