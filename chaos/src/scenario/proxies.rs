//! Applications that reach the primary through `quorate proxy`, and one without a proxy for comparison.

use super::{Scenario, node_faults, planned, primary_faults};
use crate::{
    proxy_app::{App, Proxy},
    record::Outcome,
    test_env::TestEnv,
};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "proxy-follows",
        "An application uses `quorate proxy`, which routes it to the new primary and never back to \
         the old one",
        |env| Box::pin(follows(env)),
    )
    .with_variants(FAULTS)
    .with_two_writers(),
    Scenario::new(
        "client-tries-each",
        "For comparison with `proxy-follows`, an application without a proxy tries each server in turn",
        |env| Box::pin(tries_each(env)),
    )
    .with_variants(FAULTS)
    .with_two_writers(),
    Scenario::new(
        "proxy-without-nodes",
        "The proxy keeps routing while all nodes are down; they restart, the primary dies, and the \
         proxy routes to the new one",
        |env| Box::pin(without_nodes(env)),
    ),
];

const FAULTS: &[&str] = &["the primary is killed", "the primary freezes", "a switchover"];
/// How long the proxy must serve the application while no node runs.
const OUTAGE_DURATION: Duration = Duration::from_secs(5);

async fn follows(env: &mut TestEnv<'_>) -> Result<()> {
    let proxy = Proxy::start(env)?;
    let app = App::start(env, &proxy).await?;
    let since = Instant::now();
    replace_primary(env).await?;
    check_routing(env, &proxy, &app, since).await
}

async fn tries_each(env: &mut TestEnv<'_>) -> Result<()> {
    let app = App::start_without_proxy(env).await?;
    let since = Instant::now();
    replace_primary(env).await?;
    app.wait_writes(env.primary().server_id(), since).await?;
    env.record.notes.push(app.summary(since));
    Ok(())
}

async fn replace_primary(env: &mut TestEnv<'_>) -> Result<()> {
    match env.record.variant.as_str() {
        "the primary freezes" => primary_faults::freeze(env).await?,
        "a switchover" => {
            env.mark_fault();
            env.confirm_fault();
            planned::switch_to(env, 2).await?;
        }
        _ => primary_faults::kill(env).await?,
    }
    Ok(())
}

/// Checks that the application's writes reach the new primary, and that no other server takes one after the
/// first.
async fn check_routing(env: &mut TestEnv<'_>, proxy: &Proxy, app: &App, since: Instant) -> Result<()> {
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let new = env.primary().server_id();
    app.wait_writes(new, since).await.with_context(|| format!("{:?}", app.errors().last()))?;
    let acks = app.acks();
    let first = acks.iter().position(|ack| ack.server == new).unwrap_or(acks.len());
    let strays = acks[first..].iter().filter(|ack| ack.server != new).count();
    if strays > 0 {
        env.record
            .violations
            .push(format!("{strays} writes went to another server after the new primary took its first"));
    }
    if proxy.ended() {
        env.record.violations.push("the proxy has exited".into());
    }
    env.record.notes.push(app.summary(since));
    Ok(())
}

async fn without_nodes(env: &mut TestEnv<'_>) -> Result<()> {
    let proxy = Proxy::start(env)?;
    let app = App::start(env, &proxy).await?;
    let settings = node_faults::server_settings(env).await?;
    env.group.kill_all().await?;
    let alone = Instant::now();
    tokio::time::sleep(OUTAGE_DURATION).await;
    // Both new and existing connections must work.
    proxy.app(env).exec("SELECT 1").await.context("a new connection without any node")?;
    app.wait_writes(env.primary().server_id(), Instant::now()).await?;
    let errors = app.errors().into_iter().filter(|(at, _)| *at > alone).count();
    if errors > 0 {
        env.record.violations.push(format!("{errors} errors while no node ran: {:?}", app.errors().last()));
    }
    if settings != node_faults::server_settings(env).await? {
        env.record.violations.push("a server was changed while no node ran".into());
    }
    for node in &env.group.nodes {
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await?;
    env.group.wait_settled(&env.primary().address(), env.topology.servers.len()).await?;
    let since = Instant::now();
    primary_faults::kill(env).await?;
    check_routing(env, &proxy, &app, since).await
}
