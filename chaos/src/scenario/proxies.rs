//! Applications that reach the primary through `quorate proxy`, and one without a proxy for comparison.

use super::{Scenario, node_faults, planned, primary_faults};
use crate::{
    proxy_app::{App, Proxy},
    record::Outcome,
    test_env::TestEnv,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "proxy-follows",
        "An application uses `quorate proxy`, which routes it to the new primary and never back to \
         the old one",
        |stage| Box::pin(follows(stage)),
    )
    .with_variants(FAULTS)
    .with_two_writers(),
    Scenario::new(
        "client-tries-each",
        "For comparison with `proxy-follows`, an application without a proxy tries each server in turn",
        |stage| Box::pin(tries_each(stage)),
    )
    .with_variants(FAULTS)
    .with_two_writers(),
    Scenario::new(
        "proxy-switchovers",
        "Clients of `quorate proxy` get no read-only error in switchovers, and a frozen proxy does not stop one",
        |stage| Box::pin(switchovers(stage)),
    ),
    Scenario::new(
        "proxy-without-nodes",
        "The proxy keeps routing while all nodes are down; they restart, the primary dies, and the \
         proxy routes to the new one",
        |stage| Box::pin(without_nodes(stage)),
    ),
];

const FAULTS: &[&str] = &["the primary is killed", "the primary freezes", "a switchover"];
/// How long the proxy must serve the application while no node runs.
const OUTAGE_DURATION: Duration = Duration::from_secs(5);

async fn follows(stage: &mut TestEnv<'_>) -> Result<()> {
    let proxy = Proxy::start(stage)?;
    let app = App::start(stage, &proxy).await?;
    let since = Instant::now();
    replace_primary(stage).await?;
    check_routing(stage, &proxy, &app, since).await
}

async fn switchovers(stage: &mut TestEnv<'_>) -> Result<()> {
    let proxy = Proxy::start(stage)?;
    let app = App::start(stage, &proxy).await?;
    stage.mark_fault();
    stage.fault_is_in_place();
    for number in [2, 1] {
        let since = Instant::now();
        planned::switch_to(stage, number).await?;
        app.wait_writes(stage.primary().server_id(), since).await?;
        stage.record.notes.push(app.summary(since));
    }
    // On an overloaded machine the proxy may miss its deadline, and the leader then logs that the promise
    // does not hold.
    let was_late = stage.group.nodes.iter().any(|node| {
        std::fs::read_to_string(node.log()).is_ok_and(|log| log.contains("did not confirm the hold in time"))
    });
    let read_only = app.errors().iter().filter(|(_, error)| error.contains("server error 1290")).count();
    if read_only > 0 && !was_late {
        stage.record.violations.push(format!("clients of the proxy got error 1290 {read_only} times"));
    }
    proxy.signal(Signal::STOP)?;
    let since = Instant::now();
    planned::switch_to(stage, 2).await?;
    proxy.signal(Signal::CONT)?;
    app.wait_writes(stage.topology.server(2).server_id(), since).await
}

async fn tries_each(stage: &mut TestEnv<'_>) -> Result<()> {
    let app = App::trying_each(stage).await?;
    let since = Instant::now();
    replace_primary(stage).await?;
    app.wait_writes(stage.primary().server_id(), since).await?;
    stage.record.notes.push(app.summary(since));
    Ok(())
}

async fn replace_primary(stage: &mut TestEnv<'_>) -> Result<()> {
    match stage.record.variant.as_str() {
        "the primary freezes" => primary_faults::freeze(stage).await?,
        "a switchover" => {
            stage.mark_fault();
            stage.fault_is_in_place();
            planned::switch_to(stage, 2).await?;
        }
        _ => primary_faults::kill(stage).await?,
    }
    Ok(())
}

/// Checks that the application's writes reach the new primary, and that no other server takes one after the
/// first.
async fn check_routing(stage: &mut TestEnv<'_>, proxy: &Proxy, app: &App, since: Instant) -> Result<()> {
    if stage.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let new = stage.primary().server_id();
    app.wait_writes(new, since).await.with_context(|| format!("{:?}", app.errors().last()))?;
    let acks = app.acks();
    let first = acks.iter().position(|ack| ack.server == new).unwrap_or(acks.len());
    let strays = acks[first..].iter().filter(|ack| ack.server != new).count();
    if strays > 0 {
        stage
            .record
            .violations
            .push(format!("{strays} writes went to another server after the new primary took its first"));
    }
    if proxy.ended() {
        stage.record.violations.push("the proxy has exited".into());
    }
    stage.record.notes.push(app.summary(since));
    Ok(())
}

async fn without_nodes(stage: &mut TestEnv<'_>) -> Result<()> {
    let proxy = Proxy::start(stage)?;
    let app = App::start(stage, &proxy).await?;
    let settings = node_faults::server_settings(stage).await?;
    stage.group.kill_all().await?;
    let alone = Instant::now();
    tokio::time::sleep(OUTAGE_DURATION).await;
    // Both new and existing connections must work.
    proxy.app(stage).exec("SELECT 1").await.context("a new connection without any node")?;
    app.wait_writes(stage.primary().server_id(), Instant::now()).await?;
    let errors = app.errors().into_iter().filter(|(at, _)| *at > alone).count();
    if errors > 0 {
        stage.record.violations.push(format!("{errors} errors while no node ran: {:?}", app.errors().last()));
    }
    if settings != node_faults::server_settings(stage).await? {
        stage.record.violations.push("a server was changed while no node ran".into());
    }
    for node in &stage.group.nodes {
        node.launch(stage.run_dir)?;
    }
    stage.group.wait_ready().await?;
    stage.group.wait_settled(&stage.primary().address(), stage.topology.servers.len()).await?;
    let since = Instant::now();
    primary_faults::kill(stage).await?;
    check_routing(stage, &proxy, &app, since).await
}
