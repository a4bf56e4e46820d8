//! Automatic repairs other than a plain failover, and restrictions on where a primary may run.

use super::{Scenario, datacenters, moving::check_no_errant_transactions};
use crate::{
    flavor::Flavor,
    net::firewall,
    record::Outcome,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Result, bail, ensure};
use rustix::process::Signal;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "locked-semi-sync",
        "The only acker dies and commits hang: semi-sync is enabled on another replica, and commits \
         resume",
        |env| Box::pin(locked_semi_sync(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .losing_nothing()
    .with_topology(|shape| shape.enable_semi_sync())
    .before_discovery(|env| Box::pin(one_acker(env))),
    Scenario::new(
        "dead-co-primary",
        "The co-primary dies and its replicas are repointed; it returns, and then the primary dies",
        |env| Box::pin(dead_co_primary(env)),
    )
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (3, 2)),
    Scenario::new(
        "two-step",
        "The preferred server is behind when the primary dies: the most up-to-date replica is \
         promoted first, then the preferred one",
        |env| Box::pin(two_steps(env)),
    ),
    Scenario::new(
        "cross-region-forbidden",
        "The primary dies and all replicas are in another region: none is promoted until policy \
         allows it",
        |env| Box::pin(other_region(env)),
    ),
    Scenario::new(
        "isolated-demote",
        "The primary is cut off together with a node, which makes it read-only before another server \
         takes writes",
        |env| Box::pin(isolated(env)),
    )
    .in_namespaces(),
    Scenario::new(
        "evacuate",
        "A datacenter that holds the primary is evacuated, and its servers are then returned",
        |env| Box::pin(evacuated(env)),
    )
    .losing_nothing()
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (3, 2)),
    Scenario::new(
        "drain-outlives-leader",
        "The client and the leader die while the primary is being drained: the next leader finishes the drain",
        |env| Box::pin(drain_outlives_leader(env)),
    )
    .losing_nothing(),
];

/// The timeout for repairs. It is generous, because the scenarios check results and not durations.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

/// Turns semi-sync off on all replicas except server 2.
async fn one_acker(env: &mut TestEnv<'_>) -> Result<()> {
    let flavor = env.topology.flavor;
    for server in env.topology.servers.iter().skip(2) {
        let start = match flavor {
            Flavor::Mysql => "START REPLICA IO_THREAD",
            Flavor::Mariadb => "START SLAVE IO_THREAD",
        };
        server.admin(&[flavor.stop_receiver(), flavor.disable_semi_sync_replica(), start]).await?;
    }
    Ok(())
}

async fn locked_semi_sync(env: &mut TestEnv<'_>) -> Result<()> {
    let since = env.mark_fault();
    env.topology.server(2).kill().await?;
    env.confirm_fault();
    let before = env.client().count();
    wait::until("commits to resume", REPAIR_TIMEOUT, async || {
        (env.client().count() > before + 100).then_some(())
    })
    .await?;
    env.log_action(format!("100 commits after {} ms", millis(since.elapsed())));
    let operations = env.group.json(&["operations"]).await?.to_string();
    if !operations.contains("lack acknowledgements") {
        env.record.violations.push(format!("no operation repaired the blocked commits: {operations}"));
    }
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}

async fn dead_co_primary(env: &mut TestEnv<'_>) -> Result<()> {
    let (other, primary) = (env.topology.server(2), env.primary());
    env.group.json_with_retry(&["pair", &other.address()]).await?;
    env.topology.wait_follows(&primary, &other, REPAIR_TIMEOUT).await?;
    other.kill().await?;
    let began = Instant::now();
    for number in [5, 6] {
        let replica = env.topology.server(number);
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
    env.log_action(format!("the co-primary's replicas were repointed after {} ms", millis(began.elapsed())));
    other.launch(env.run_dir)?;
    other.wait_until_responding().await?;
    env.topology.wait_follows(&primary, &other, REPAIR_TIMEOUT).await?;
    env.topology.wait_follows(&other, &primary, REPAIR_TIMEOUT).await?;
    let since = env.mark_fault();
    primary.kill().await?;
    env.confirm_fault();
    // The sources of the second-tier replicas are not checked here.
    env.await_recovery(&[1, 5, 6], since).await?;
    check_no_errant_transactions(env).await
}

pub async fn set_policy(env: &TestEnv<'_>, policy: &str) -> Result<()> {
    env.group.json_with_retry(&["policy", "set", policy]).await.map(drop)
}

/// Assigns each server to a datacenter, by server number.
pub async fn assign_datacenters(env: &TestEnv<'_>, datacenter: impl Fn(usize) -> &'static str) -> Result<()> {
    let all = env.topology.servers.iter();
    let all: serde_json::Map<String, serde_json::Value> =
        all.map(|server| (server.address(), datacenter(server.number).into())).collect();
    set_policy(env, &format!("datacenters={}", serde_json::Value::from(all))).await
}

async fn two_steps(env: &mut TestEnv<'_>) -> Result<()> {
    let preferred = env.topology.server(4);
    env.group.json_with_retry(&["promotion-rule", &preferred.address(), "prefer"]).await?;
    preferred.admin(&[env.topology.flavor.stop_receiver()]).await?;
    let before = env.client().count();
    wait::until("writes that the preferred server lacks", REPAIR_TIMEOUT, async || {
        (env.client().count() > before + 50).then_some(())
    })
    .await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    // The preferred server lacks transactions, so any other replica may be promoted first.
    let first = wait::until("a client write on another server", REPAIR_TIMEOUT, async || {
        env.client().first_elsewhere(1, since)
    })
    .await?;
    if first.server == preferred.number {
        bail!("the preferred server was promoted at once, though it lacked writes");
    }
    env.log_action(format!("server {} is promoted first", first.server));
    env.primary = first.server;
    let second = wait::until("a client write on the preferred server", REPAIR_TIMEOUT, async || {
        env.client().acks().into_iter().find(|ack| ack.server == preferred.number && ack.at > first.at)
    })
    .await?;
    env.log_action(format!("the preferred server takes over {} ms later", millis(second.at - first.at)));
    env.primary = 1;
    env.await_recovery(&[1], second.at).await
}

async fn other_region(env: &mut TestEnv<'_>) -> Result<()> {
    let is_primary = format!("@@server_id={}", env.primary().server_id());
    set_policy(
        env,
        &format!("datacenter_query=SELECT IF({is_primary},'dc1','dc2'), IF({is_primary},'eu','us')"),
    )
    .await?;
    wait::every(
        Duration::from_millis(100),
        "the servers' regions to be detected",
        REPAIR_TIMEOUT,
        async || {
            let cluster = env.group.json(&["topology", &env.primary().address()]).await.ok()?;
            (cluster["tree"][0]["region"] == "eu").then_some(())
        },
    )
    .await?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    wait::every(Duration::from_millis(100), "the refusal event", REPAIR_TIMEOUT, async || {
        let events = env.group.events().await.ok()?;
        events.iter().any(|event| event.to_string().contains("allow_other_region")).then_some(())
    })
    .await?;
    if let Some(change) = env.watch().first_writable_elsewhere(1, since) {
        bail!("server {} of another region was promoted", change.server);
    }
    let since = env.mark_fault();
    set_policy(env, "allow_other_region=true").await?;
    env.await_recovery(&[1], since).await
}

async fn isolated(env: &mut TestEnv<'_>) -> Result<()> {
    env.group.json_with_retry(&["policy", "set", "silence_ms=1600", "demote_isolated_ms=1000"]).await?;
    let leader = env.group.leader().await?;
    let node = leader % env.group.nodes.len() as u64 + 1;
    let old = env.primary();
    let cuts = datacenters::isolate(env, &[node], &[1])?;
    let since = env.mark_fault();
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    wait::every(Duration::from_millis(5), "the primary to become read-only", REPAIR_TIMEOUT, async || {
        old.is_read_only().await.filter(|read_only| *read_only).map(drop)
    })
    .await?;
    env.log_action(format!("read-only after {} ms", millis(since.elapsed())));
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return firewall::heal(cuts);
    }
    env.old_primary_returns(1, async |_| firewall::heal(cuts).map(|()| Some(Instant::now()))).await
}

async fn drain_outlives_leader(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, frozen, leader) = (env.primary(), env.topology.server(4), env.group.leader().await?);
    let since = env.mark_fault();
    env.confirm_fault();
    // A frozen replica holds the drain up for longer than its client lives.
    frozen.signal(Signal::STOP)?;
    let args = ["drain", &old.address(), "--for", "10m", "--why", "a new disk"];
    let (code, output) = env.group.run(&env.group.endpoints(), &args, 2).await?;
    env.group.node(leader).kill().await?;
    frozen.signal(Signal::CONT)?;
    ensure!(code == 124, "the client exited before its timeout: {output}");
    env.await_recovery(&[], since).await?;
    let done = format!("drain {}: done", old.address());
    wait::until("the drain to end", REPAIR_TIMEOUT, async || {
        env.group.events().await.ok()?.iter().any(|event| event["text"] == *done).then_some(())
    })
    .await?;
    ensure!(env.primary().number != old.number, "the drained server is still the primary");
    Ok(())
}

async fn evacuated(env: &mut TestEnv<'_>) -> Result<()> {
    // dc1 holds the primary and an intermediate source.
    assign_datacenters(env, |number| if number <= 2 { "dc1" } else { "dc2" }).await?;
    let since = env.mark_fault();
    env.confirm_fault();
    env.group.json_with_retry(&["evacuate", "--datacenter", "dc1", "--for", "10m", "--why", "power"]).await?;
    env.await_recovery(&[5, 6], since).await?;
    let new = env.primary();
    if new.number <= 2 {
        bail!("server {} of the evacuated datacenter is the primary", new.number);
    }
    for number in [5, 6] {
        let channels = env.topology.server(number).channels().await;
        if channels.iter().any(|c| c.source == env.topology.server(2).address()) {
            env.record
                .violations
                .push(format!("server {number} still replicates from the evacuated datacenter"));
        }
    }
    let (code, output) = env.group.run_json(&["return", "--datacenter", "dc1"]).await?;
    if code != 0 {
        bail!("`return` failed: {output}");
    }
    for number in [5, 6] {
        let replica = env.topology.server(number);
        env.topology.wait_follows(&replica, &env.topology.server(2), REPAIR_TIMEOUT).await?;
    }
    check_no_errant_transactions(env).await
}
