//! `quorate proxy` confirms only commits that a replica has acknowledged, and that costs its clients no errors.

use super::{Scenario, planned};
use crate::{
    client::Workload,
    flavor::Flavor,
    proxy_app::{App, CREATE_LEDGER, Proxy},
    sql::{APP, PROXY},
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "proxy-verifies",
    "The proxy loses its own session, its password changes, and commits are released while no node runs; \
     it confirms only what a replica has, and no client gets an error",
    |env| Box::pin(verifies(env)),
)
.with_variants(&["semi-sync, forwarding bytes", MOVING])
.with_workload(Workload::NothingLarge, "the proxy holds an answer for only 10 s"),
Scenario::new(
    "proxy-query-timeout",
    "KILL QUERY releases the only commit of an idle primary while no node runs; neither its client nor a reader \
     gets an answer until a replica has it",
    |env| Box::pin(query_timeout(env)),
)
.only_on(Flavor::Mariadb)
.with_variants(&["semi-sync, forwarding bytes", MOVING])
.with_workload(Workload::SingleRows, "the primary must be idle, so that no later commit covers the release")];

const MOVING: &str = "semi-sync, moving sessions";
const TIMEOUT: Duration = Duration::from_secs(5);

const INSERT: &str = "INSERT INTO app.led (id, server) VALUES (-1, 0)";
const INSERTED: &str = "SELECT id FROM app.led WHERE id=-1";
const INSERTING: &str =
    "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO app.led%(-1, 0)'";

async fn start_proxy(env: &TestEnv<'_>) -> Result<Proxy> {
    match env.record.variant == MOVING {
        true => Proxy::start_moving_sessions(env, "proxy", &[APP]).await,
        false => Proxy::start(env),
    }
}

async fn verifies(env: &mut TestEnv<'_>) -> Result<()> {
    let (candidate, user) = (env.topology.server(2), PROXY.user);
    candidate.exec_unlogged(&[&format!("ALTER USER {user} ACCOUNT LOCK")]).await?;
    let proxy = start_proxy(env).await?;
    let app = App::start(env, &proxy).await?;
    let began = Instant::now();
    wait_for_check(env, true).await?;
    candidate.exec_unlogged(&[&format!("ALTER USER {user} ACCOUNT UNLOCK")]).await?;
    wait_for_check(env, false).await?;

    let primary = env.primary();
    primary.admin(&[&format!("ALTER USER {user} IDENTIFIED BY 'canary-rotated-93f0'")]).await?;
    std::fs::write(Proxy::password_file(env), "canary-rotated-93f0\n")?;
    let mut root = primary.root(TIMEOUT);
    for id in
        root.column(&format!("SELECT ID FROM information_schema.PROCESSLIST WHERE USER='{user}'")).await?
    {
        // A trial of the account may have ended by now.
        drop(root.exec(&format!("KILL {id}")).await);
    }
    app.wait_writes(primary.server_id(), Instant::now()).await?;
    root.exec("FLUSH LOCAL STATUS").await?;
    app.wait_writes(primary.server_id(), Instant::now()).await?;

    release_commits(env, &proxy, &app).await?;
    let errors = app.errors().into_iter().filter(|(at, _)| *at > began);
    env.record.violations.extend(errors.map(|(_, error)| error));
    env.mark_fault();
    env.confirm_fault();
    planned::switch_to(env, 2).await?;
    app.wait_writes(env.primary().server_id(), Instant::now()).await
}

/// Waits until `check` reports that the proxy's account is denied, or no longer does.
async fn wait_for_check(env: &TestEnv<'_>, is_denied: bool) -> Result<()> {
    let address = env.primary().address();
    wait::until("`check` to follow the proxy's account", RECOVER_WITHIN, async || {
        let (_, output) = env.group.run_json(&["check", &address]).await.ok()?;
        (output.contains("could not verify commits") == is_denied).then_some(())
    })
    .await
}

/// Releases commits that no replica has acknowledged, and checks that their answers wait for an acknowledgement.
async fn release_commits(env: &mut TestEnv<'_>, proxy: &Proxy, app: &App) -> Result<()> {
    let (primary, replicas) = (env.primary(), env.topology.others(env.primary));
    let (mut root, mut client) = (primary.root(TIMEOUT), proxy.app(env));
    let side = if primary.flavor() == Flavor::Mysql { "source" } else { "master" };
    client.exec("SELECT 1").await?;
    env.group.kill_all().await?;
    replicas.iter().try_for_each(|replica| replica.signal(Signal::STOP))?;
    let commit = tokio::spawn(async move { client.exec(INSERT).await });
    wait::until("the commit to wait", TIMEOUT, async || root.value(INSERTING).await.ok()?).await?;
    root.exec(&format!("SET GLOBAL rpl_semi_sync_{side}_enabled=OFF")).await?;
    wait::until("the commit to be released", TIMEOUT, async || root.value(INSERTED).await.ok()?).await?;
    wait_for_readings(proxy).await?;
    ensure!(
        !commit.is_finished(),
        "the proxy has answered a commit that no replica has: {:?}",
        commit.await?
    );

    replicas.iter().try_for_each(|replica| replica.signal(Signal::CONT))?;
    root.exec(&format!("SET GLOBAL rpl_semi_sync_{side}_enabled=ON")).await?;
    for node in &env.group.nodes {
        node.launch(env.run_dir)?;
    }
    commit.await?.context("the commit that a later one has covered")?;
    app.wait_writes(primary.server_id(), Instant::now()).await?;
    env.group.wait_ready().await?;
    env.group.wait_settled(&primary.address(), env.topology.servers.len()).await
}

/// Waits until the proxy has read the counters so often that it would have passed any answer that it does not hold.
async fn wait_for_readings(proxy: &Proxy) -> Result<()> {
    let readings = async || proxy.metric("quorate_proxy_readings_total").await.ok();
    let before = readings().await.context("the proxy has no metrics")?;
    wait::until("further readings", TIMEOUT, async || readings().await.filter(|now| *now > before + 20.0))
        .await?;
    Ok(())
}

async fn query_timeout(env: &mut TestEnv<'_>) -> Result<()> {
    let proxy = start_proxy(env).await?;
    proxy.wait_ready().await?;
    let (primary, replicas) = (env.primary(), env.topology.others(env.primary));
    let (mut root, mut writer, mut reader) = (primary.root(TIMEOUT), proxy.app(env), proxy.app(env));
    root.exec(CREATE_LEDGER).await?;
    writer.exec("SELECT 1").await?;
    reader.exec("SELECT 1").await?;
    env.client().pause_writes(true).await;
    env.group.kill_all().await?;
    replicas.iter().try_for_each(|replica| replica.signal(Signal::STOP))?;
    env.mark_fault();
    env.confirm_fault();

    let commit = tokio::spawn(async move { writer.exec(INSERT).await });
    let waiting = format!("{INSERTING} AND STATE LIKE '%semi-sync ACK%'");
    let id = wait::until("the commit to wait", TIMEOUT, async || root.value(&waiting).await.ok()?).await?;
    root.exec(&format!("KILL QUERY {id}")).await?;
    wait::until("the commit to be released", TIMEOUT, async || root.value(INSERTED).await.ok()?).await?;
    wait_for_readings(&proxy).await?;
    let read = tokio::spawn(async move { reader.value(INSERTED).await });
    wait_for_readings(&proxy).await?;
    ensure!(!commit.is_finished(), "the proxy has confirmed a commit that no replica has");
    ensure!(!read.is_finished(), "the proxy has shown a row that no replica has");

    replicas.iter().try_for_each(|replica| replica.signal(Signal::CONT))?;
    commit.await?.context("the commit that the replicas now have")?;
    ensure!(read.await??.is_some(), "the reader has not got the row");
    for node in &env.group.nodes {
        node.launch(env.run_dir)?;
    }
    env.client().pause_writes(false).await;
    env.group.wait_ready().await?;
    env.group.wait_settled(&primary.address(), env.topology.servers.len()).await?;
    planned::switch_to(env, 2).await
}
