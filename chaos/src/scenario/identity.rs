//! Servers whose identity or ownership is ambiguous: a changed network card, a replica with two sources, and
//! servers of another group.

use super::Scenario;
use crate::{my_cnf::because, record::Outcome, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "another-network-card",
        "The killed primary returns, writable, with another network card: it is fenced and rejoined",
        |env| Box::pin(another_card(env)),
    )
    .in_namespaces()
    .with_two_writers(),
    Scenario::new(
        "two-sources",
        "A replica has a second source outside the cluster: only the cluster's channel is repointed \
         to the new primary",
        |env| Box::pin(two_sources(env)),
    )
    .with_topology(|shape| shape.settings.named_channels = true),
    Scenario::new(
        "another-groups-servers",
        "A second group with the same name discovers the first group's servers: it adopts none, and \
         reports their owner",
        |env| Box::pin(another_groups_servers(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
];

const TIMEOUT: Duration = Duration::from_secs(30);

/// Restarts the old primary with another MAC address. MariaDB derives `server_uid` from the MAC address and
/// the port, whereas MySQL stores its UUID in the data directory.
async fn another_card(env: &mut TestEnv<'_>) -> Result<()> {
    wait_for_ownership_marker(env).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    env.old_primary_returns(1, async |env| {
        let old = env.topology.server(1);
        old.host.change_mac_address()?;
        old.launch_writable(env.run_dir, "the server must be fenced while clients write to it")?;
        old.wait_until_responding().await.map(|()| None)
    })
    .await
}

async fn two_sources(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(3);
    let domain = match env.topology.flavor {
        crate::flavor::Flavor::Mariadb => {
            because("each source needs its own GTID domain", ["--gtid-domain-id=7"])
        }
        crate::flavor::Flavor::Mysql => Vec::new(),
    };
    let west = replica.start_standalone(env.run_dir, env.net, 9, domain).await?;
    west.make_writable().await?;
    west.admin(&["CREATE DATABASE west", "CREATE TABLE west.t (id INT PRIMARY KEY)"]).await?;
    replica.follow(&west, "west").await?;
    let address = replica.address();
    wait::every(Duration::from_millis(100), "the group to see both sources", TIMEOUT, async || {
        let tree = env.group.json(&["topology", &address]).await.ok()?;
        tree.to_string().contains("\"channels\":2").then_some(())
    })
    .await?;
    // A failover fetches nothing from a multi-source replica, so that replica must not be ahead by chance.
    env.client().pause_writes(true).await;
    let candidates = [2, 4].map(|number| env.topology.server(number));
    env.topology.wait_equal(&env.primary(), &candidates, TIMEOUT).await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    env.await_recovery(&[1, 3], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let (new, foreign) = (env.primary().address(), west.address());
    wait::every(
        Duration::from_millis(50),
        "the cluster's channel to be repointed to the new primary",
        TIMEOUT,
        async || (replica.follows(&new).await && replica.follows(&foreign).await).then_some(()),
    )
    .await?;
    if replica.channels().await.len() != 2 {
        env.record.violations.push("the replica no longer has two channels".into());
    }
    let members = env.group.json(&["topology", &new]).await?.to_string();
    if members.contains(&foreign) {
        env.record.violations.push("the foreign source was adopted".into());
    }
    Ok(())
}

/// Waits for the ownership marker to reach a replica. The group creates it a few seconds after adopting the
/// servers.
async fn wait_for_ownership_marker(env: &TestEnv<'_>) -> Result<()> {
    let marked = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' \
                  AND TABLE_NAME LIKE 'in\\_care\\_of\\_%'";
    let replica = env.topology.server(2);
    let mut db = replica.root(TIMEOUT);
    wait::every(Duration::from_millis(100), "the first group's ownership marker", TIMEOUT, async || {
        (db.value(marked).await.ok()??.as_str() != "0").then_some(())
    })
    .await
}

async fn another_groups_servers(env: &mut TestEnv<'_>) -> Result<()> {
    wait_for_ownership_marker(env).await?;
    let replica = env.topology.server(2);
    let second = env.group.start_unjoined(env.run_dir, env.net, 3, "second").await?;
    second.init().await?;
    env.mark_fault();
    let (code, output) = second.run_json(&["discover", &replica.address()]).await.context("no answer")?;
    env.confirm_fault();
    if code == 0 || !output.contains("managed by another Quorate group") {
        env.record.violations.push(format!("`discover` in the second group exited with {code}: {output}"));
    }
    let adopted = second.json(&["clusters"]).await?;
    if adopted.as_array().is_none_or(|clusters| !clusters.is_empty()) {
        env.record.violations.push(format!("the second group adopted {adopted}"));
    }
    env.assert_no_recovery_for(Duration::from_secs(3)).await?;
    // An explicit `take-over` is allowed. The first group must stop managing the cluster once it reads the
    // new marker.
    env.group.json(&["policy", "set", "inventory_interval_ms=1000"]).await?;
    // If the second group's leader changes meanwhile, the command reports that the markers were not changed
    // and must be repeated.
    wait::every(Duration::from_millis(500), "the second group to take it over", TIMEOUT, async || {
        let taken = second.json(&["take-over", &replica.address()]).await.ok()?;
        (!taken.to_string().contains("still name another group")).then_some(())
    })
    .await?;
    wait::every(Duration::from_millis(200), "the first group to report the new owner", TIMEOUT, async || {
        let problems = env.group.json(&["problems"]).await.ok()?;
        problems.to_string().contains("AnotherGroupsCluster").then_some(())
    })
    .await?;
    let adopted = second.json(&["clusters"]).await?;
    if adopted.as_array().is_none_or(|clusters| clusters.len() != 1) {
        env.record.violations.push(format!("after taking over one cluster, the second group has {adopted}"));
    }
    Ok(())
}
