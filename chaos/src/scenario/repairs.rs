//! Automatic repairs other than a plain failover, and restrictions on where a primary may run.

use super::{
    Scenario, datacenters,
    moving::{check_no_errant_transactions, wait_operations_supported},
};
use crate::{
    flavor::Flavor,
    net::firewall,
    record::Outcome,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Result, bail};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "locked-semi-sync",
        "The only acker dies and commits hang: semi-sync is enabled on another replica, and commits \
         resume",
        |stage| Box::pin(locked_semi_sync(stage)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| shape.wait_for_acks())
    .before_discovery(|stage| Box::pin(one_acker(stage))),
    Scenario::new(
        "dead-co-primary",
        "The co-primary dies and its replicas are repointed; it returns, and then the primary dies",
        |stage| Box::pin(dead_co_primary(stage)),
    )
    .with_topology(|shape| (shape.replicas, shape.below_first) = (3, 2)),
    Scenario::new(
        "two-step",
        "The preferred server is behind when the primary dies: the most up-to-date replica is \
         promoted first, then the preferred one",
        |stage| Box::pin(two_steps(stage)),
    ),
    Scenario::new(
        "cross-region-forbidden",
        "The primary dies and all replicas are in another region: none is promoted until policy \
         allows it",
        |stage| Box::pin(other_region(stage)),
    ),
    Scenario::new(
        "isolated-demote",
        "The primary is cut off together with a node, which makes it read-only before another server \
         takes writes",
        |stage| Box::pin(isolated(stage)),
    )
    .in_namespaces(),
    Scenario::new(
        "evacuate",
        "A datacenter that holds the primary is evacuated, and its servers are then returned",
        |stage| Box::pin(evacuated(stage)),
    )
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.below_first) = (3, 2)),
];

/// The timeout for repairs. It is generous, because the scenarios check results and not durations.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

/// Turns semi-sync off on all replicas except server 2.
async fn one_acker(stage: &mut TestEnv<'_>) -> Result<()> {
    let flavor = stage.topology.flavor;
    for server in stage.topology.servers.iter().skip(2) {
        let start = match flavor {
            Flavor::Mysql => "START REPLICA IO_THREAD",
            Flavor::Mariadb => "START SLAVE IO_THREAD",
        };
        server.admin(&[flavor.stop_receiver(), flavor.acknowledge_nothing(), start]).await?;
    }
    Ok(())
}

async fn locked_semi_sync(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let since = stage.mark_fault();
    stage.topology.server(2).kill().await?;
    stage.fault_is_in_place();
    let before = stage.client().count();
    wait::until("commits to resume", REPAIR_TIMEOUT, async || {
        (stage.client().count() > before + 100).then_some(())
    })
    .await?;
    stage.log_action(format!("100 commits after {} ms", millis(since.elapsed())));
    let operations = stage.group.json(&["operations"]).await?.to_string();
    if !operations.contains("lack acknowledgements") {
        stage.record.violations.push(format!("no operation repaired the blocked commits: {operations}"));
    }
    stage.await_nothing(Duration::from_secs(1)).await
}

async fn dead_co_primary(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let (other, primary) = (stage.topology.server(2), stage.primary());
    stage.group.change(&["pair", &other.address()]).await?;
    stage.topology.wait_follows(&primary, &other, REPAIR_TIMEOUT).await?;
    other.kill().await?;
    let began = Instant::now();
    for number in [5, 6] {
        let replica = stage.topology.server(number);
        wait::every(
            Duration::from_millis(20),
            "the co-primary's replicas to be repointed",
            REPAIR_TIMEOUT,
            async || {
                let channels = replica.channels().await;
                channels.iter().any(|c| c.source != other.address() && c.is_running()).then_some(())
            },
        )
        .await?;
    }
    stage
        .log_action(format!("the co-primary's replicas were repointed after {} ms", millis(began.elapsed())));
    other.launch_read_only(stage.run_dir)?;
    other.wait_answer().await?;
    stage.topology.wait_follows(&primary, &other, REPAIR_TIMEOUT).await?;
    stage.topology.wait_follows(&other, &primary, REPAIR_TIMEOUT).await?;
    let since = stage.mark_fault();
    primary.kill().await?;
    stage.fault_is_in_place();
    // The sources of the second-tier replicas are not checked here.
    stage.await_recovery(&[1, 5, 6], since).await?;
    check_no_errant_transactions(stage).await
}

pub async fn set_policy(stage: &TestEnv<'_>, policy: &str) -> Result<()> {
    stage.group.change(&["policy", "set", policy]).await.map(drop)
}

/// Assigns each server to a datacenter, by server number.
async fn assign_datacenters(stage: &TestEnv<'_>, datacenter: impl Fn(usize) -> &'static str) -> Result<()> {
    let all = stage.topology.servers.iter();
    let all: serde_json::Map<String, serde_json::Value> =
        all.map(|server| (server.address(), datacenter(server.number).into())).collect();
    set_policy(stage, &format!("datacenters={}", serde_json::Value::from(all))).await
}

async fn two_steps(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let preferred = stage.topology.server(4);
    stage.group.change(&["promotion-rule", &preferred.address(), "prefer"]).await?;
    preferred.admin(&[stage.topology.flavor.stop_receiver()]).await?;
    let before = stage.client().count();
    wait::until("writes that the preferred server lacks", REPAIR_TIMEOUT, async || {
        (stage.client().count() > before + 50).then_some(())
    })
    .await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    // The preferred server lacks transactions, so any other replica may be promoted first.
    let first = wait::until("a client write on another server", REPAIR_TIMEOUT, async || {
        stage.client().first_elsewhere(1, since)
    })
    .await?;
    if first.server == preferred.number {
        bail!("the preferred server was promoted at once, though it lacked writes");
    }
    stage.log_action(format!("server {} is promoted first", first.server));
    stage.primary = first.server;
    let second = wait::until("a client write on the preferred server", REPAIR_TIMEOUT, async || {
        stage.client().acks().into_iter().find(|ack| ack.server == preferred.number && ack.at > first.at)
    })
    .await?;
    stage.log_action(format!("the preferred server takes over {} ms later", millis(second.at - first.at)));
    stage.primary = 1;
    stage.await_recovery(&[1], second.at).await
}

async fn other_region(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    let is_primary = format!("@@server_id={}", stage.primary().server_id());
    set_policy(
        stage,
        &format!("datacenter_query=SELECT IF({is_primary},'dc1','dc2'), IF({is_primary},'eu','us')"),
    )
    .await?;
    wait::every(
        Duration::from_millis(100),
        "the servers' regions to be detected",
        REPAIR_TIMEOUT,
        async || {
            let cluster = stage.group.json(&["topology", &stage.primary().address()]).await.ok()?;
            (cluster["tree"][0]["region"] == "eu").then_some(())
        },
    )
    .await?;
    let since = stage.mark_fault();
    stage.primary().kill().await?;
    stage.fault_is_in_place();
    wait::every(Duration::from_millis(100), "the refusal event", REPAIR_TIMEOUT, async || {
        let events = stage.group.events().await.ok()?;
        events.iter().any(|event| event.to_string().contains("allow_other_region")).then_some(())
    })
    .await?;
    if let Some(change) = stage.watch().first_writable_elsewhere(1, since) {
        bail!("server {} of another region was promoted", change.server);
    }
    let since = stage.mark_fault();
    set_policy(stage, "allow_other_region=true").await?;
    stage.await_recovery(&[1], since).await
}

async fn isolated(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    stage.group.change(&["policy", "set", "silence_ms=1600", "demote_isolated_ms=1000"]).await?;
    let leader = stage.group.leader().await?;
    let node = leader % stage.group.nodes.len() as u64 + 1;
    let old = stage.primary();
    let cuts = datacenters::isolate(stage, &[node], &[1])?;
    let since = stage.mark_fault();
    for cut in &cuts {
        cut.wait_hit().await?;
    }
    stage.fault_is_in_place();
    wait::every(Duration::from_millis(5), "the primary to become read-only", REPAIR_TIMEOUT, async || {
        old.is_read_only().await.filter(|read_only| *read_only).map(drop)
    })
    .await?;
    stage.log_action(format!("read-only after {} ms", millis(since.elapsed())));
    stage.await_recovery(&[1], since).await?;
    if stage.record.outcome != Outcome::Recovered {
        return firewall::heal(cuts);
    }
    stage.old_primary_returns(1, async |_| firewall::heal(cuts).map(|()| Some(Instant::now()))).await
}

async fn evacuated(stage: &mut TestEnv<'_>) -> Result<()> {
    wait_operations_supported(stage).await?;
    // dc1 holds the primary and an intermediate source.
    assign_datacenters(stage, |number| if number <= 2 { "dc1" } else { "dc2" }).await?;
    let since = stage.mark_fault();
    stage.fault_is_in_place();
    stage.group.change(&["evacuate", "--datacenter", "dc1", "--for", "10m", "--why", "power"]).await?;
    stage.await_recovery(&[5, 6], since).await?;
    let new = stage.primary();
    if new.number <= 2 {
        bail!("server {} of the evacuated datacenter is the primary", new.number);
    }
    for number in [5, 6] {
        let channels = stage.topology.server(number).channels().await;
        if channels.iter().any(|c| c.source == stage.topology.server(2).address()) {
            stage
                .record
                .violations
                .push(format!("server {number} still replicates from the evacuated datacenter"));
        }
    }
    let (code, output) = stage.group.run_json(&["return", "--datacenter", "dc1"]).await?;
    if code != 0 {
        bail!("`return` failed: {output}");
    }
    for number in [5, 6] {
        let replica = stage.topology.server(number);
        stage.topology.wait_follows(&replica, &stage.topology.server(2), REPAIR_TIMEOUT).await?;
    }
    check_no_errant_transactions(stage).await
}
