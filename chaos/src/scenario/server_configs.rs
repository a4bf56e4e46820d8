//! Server configurations that are common in production. Most scenarios run a full role cycle: the primary
//! dies, is replaced, rejoins as a replica, and is made the primary again.

use super::{Scenario, planned};
use crate::{flavor::Flavor, record::Outcome, server::options::Tls, test_env::TestEnv, wait};
use anyhow::Result;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new("autocommit-off", "A full role cycle on servers with global autocommit=OFF", |env| {
        Box::pin(full_role_cycle(env))
    })
    .with_topology(|shape| {
        shape.add_option_per_server(UNDER_TEST, |_| "--autocommit=0".into());
        shape.settings.init_statement = Some("SET SESSION autocommit=1");
    }),
    Scenario::new("named-channel", "A full role cycle with a named replication channel", |env| {
        Box::pin(full_role_cycle(env))
    })
    .with_topology(|shape| (shape.channel, shape.settings.named_channels) = ("shop", true)),
    Scenario::new("domain-each", "A full role cycle with a different gtid_domain_id on each server", |env| {
        Box::pin(full_role_cycle(env))
    })
    .only_on(Flavor::Mariadb)
    .with_topology(|shape| {
        shape.add_option_per_server(UNDER_TEST, |number| format!("--gtid-domain-id={number}"))
    }),
    Scenario::new(
        "several-names",
        "A full role cycle with replicas that know their source by different host names",
        |env| Box::pin(full_role_cycle(env)),
    )
    .with_topology(|shape| shape.add_option(1, UNDER_TEST, "--report-host=localhost"))
    .before_discovery(|env| Box::pin(rename_source(env))),
    Scenario::new(
        "tls-demanded",
        "A full role cycle with TLS for replication, which the servers or the account require",
        |env| Box::pin(over_tls(env)),
    )
    .with_variants(&["by the servers", "by the account"])
    .with_topology(|shape| shape.settings.tls = Tls::Used)
    .before_discovery(|env| Box::pin(replicate_over_tls(env))),
    Scenario::new("tls-offered", "A full role cycle with optional TLS: the replicas keep using it", |env| {
        Box::pin(over_tls(env))
    })
    .with_topology(|shape| shape.settings.tls = Tls::Offered)
    .before_discovery(|env| Box::pin(replicate_over_tls(env))),
    Scenario::new(
        "file-positions",
        "One replica uses file and position, the others GTIDs: all are repointed to the new primary",
        |env| Box::pin(by_position(env)),
    ),
    Scenario::new("to-and-fro", "Five switchovers back and forth under load", |env| {
        Box::pin(to_and_fro(env))
    })
    .losing_nothing(),
];

const UNDER_TEST: &str = "the scenario tests this setting";
const TIMEOUT: Duration = Duration::from_secs(30);

async fn full_role_cycle(env: &mut TestEnv<'_>) -> Result<()> {
    let first = env.topology.server(1);
    // Stop the writes: a transaction that only the dead primary had would rightly prevent it from rejoining.
    env.client().pause_writes(true).await;
    env.topology.wait_equal(&first, &env.topology.others(1), TIMEOUT).await?;
    let since = env.mark_fault();
    first.kill().await?;
    env.confirm_fault();
    env.client().pause_writes(false).await;
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    env.old_primary_returns(1, async |env| {
        let old = env.topology.server(1);
        old.launch(env.run_dir)?;
        old.wait_until_responding().await.map(|()| None)
    })
    .await?;
    env.topology.wait_follows(&first, &env.primary(), TIMEOUT).await?;
    check_verification_write(env).await;
    one_channel_each(env).await;
    env.group.json(&["ack", "--cluster", &first.address(), "--comment", "acknowledged by the test"]).await?;
    planned::switch_to(env, 1).await?;
    one_channel_each(env).await;
    no_transaction_left(env).await
}

/// Checks that the write with which the recovery verified the new primary was committed.
async fn check_verification_write(env: &mut TestEnv<'_>) {
    let rows = env.primary().root(TIMEOUT).value("SELECT COUNT(*) FROM quorate.verified_write").await;
    if !matches!(&rows, Ok(Some(count)) if count != "0") {
        env.record.violations.push(format!("the new primary has no committed verification row: {rows:?}"));
    }
}

/// Checks that each replica has one channel and the primary has none.
async fn one_channel_each(env: &mut TestEnv<'_>) {
    for server in &env.topology.servers {
        let wanted = usize::from(server.number != env.primary);
        let channels = server.channels().await;
        if channels.len() != wanted {
            env.record.violations.push(format!("{server} has {} channels: {channels:?}", channels.len()));
        }
    }
}

/// Checks that no node has left a transaction open. It would hold locks and block other sessions' changes of
/// settings.
async fn no_transaction_left(env: &mut TestEnv<'_>) -> Result<()> {
    let open = "SELECT COUNT(*) FROM information_schema.innodb_trx t JOIN information_schema.processlist p \
                ON p.id = t.trx_mysql_thread_id WHERE p.user = 'quorate' AND t.trx_started < NOW() - INTERVAL 1 SECOND";
    for server in &env.topology.servers {
        let mut root = server.root(TIMEOUT);
        let none = wait::every(
            Duration::from_millis(100),
            "the nodes' transactions to finish",
            TIMEOUT,
            async || (root.value(open).await.ok()??.as_str() == "0").then_some(()),
        );
        if let Err(error) = none.await {
            env.record.violations.push(format!("{server}: {error:#}"));
        }
    }
    Ok(())
}

/// Points one replica at `localhost` and one at `LocalHost`. The others keep the IP address.
async fn rename_source(env: &mut TestEnv<'_>) -> Result<()> {
    let flavor = env.topology.flavor;
    let port = env.topology.server(1).port;
    for (number, name) in [(2, "localhost"), (3, "LocalHost")] {
        let change = flavor.change_source(name, port, Duration::from_millis(500), "");
        let stop = if flavor == Flavor::Mysql { "STOP REPLICA" } else { "STOP SLAVE" };
        env.topology.server(number).admin(&[stop, &change, &flavor.start_replica("")]).await?;
    }
    Ok(())
}

async fn replicate_over_tls(env: &mut TestEnv<'_>) -> Result<()> {
    let flavor = env.topology.flavor;
    let (stop, change) = match flavor {
        Flavor::Mysql => ("STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_SSL=1"),
        Flavor::Mariadb => ("STOP SLAVE", "CHANGE MASTER TO MASTER_SSL=1"),
    };
    for replica in env.topology.others(1) {
        replica.admin(&[stop, change, &flavor.start_replica("")]).await?;
    }
    for server in &env.topology.servers {
        match env.record.variant.as_str() {
            "by the servers" => {
                server.admin(&["SET GLOBAL require_secure_transport=ON"]).await?;
                server.add_options(UNDER_TEST, ["--require-secure-transport=ON"]);
            }
            "by the account" => server.exec_unlogged(&["ALTER USER 'repl'@'%' REQUIRE SSL"]).await?,
            _ => {}
        }
    }
    Ok(())
}

async fn over_tls(env: &mut TestEnv<'_>) -> Result<()> {
    full_role_cycle(env).await?;
    for server in &env.topology.servers {
        if server.channels().await.iter().any(|channel| !channel.tls) {
            env.record.violations.push(format!("{server} replicates in clear text"));
        }
    }
    Ok(())
}

/// Kills the primary while one replica uses file and position, like a replica that was set up from a dump
/// long ago.
async fn by_position(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(3);
    let (stop, change) = match env.topology.flavor {
        Flavor::Mysql => ("STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION=0"),
        Flavor::Mariadb => ("STOP SLAVE", "CHANGE MASTER TO MASTER_USE_GTID=no"),
    };
    replica.admin(&[stop, change, &env.topology.flavor.start_replica("")]).await?;
    env.topology.wait_follows(&replica, &env.primary(), TIMEOUT).await?;
    super::primary_faults::kill(env).await
}

async fn to_and_fro(env: &mut TestEnv<'_>) -> Result<()> {
    env.mark_fault();
    env.confirm_fault();
    for to in [2, 1, 2, 3, 1] {
        planned::switch_to(env, to).await?;
        if env.record.outcome != Outcome::Recovered {
            return Ok(());
        }
        let seen = env.client().count();
        wait::until("writes between two switchovers", TIMEOUT, async || {
            (env.client().count() > seen + 100).then_some(())
        })
        .await?;
    }
    Ok(())
}
