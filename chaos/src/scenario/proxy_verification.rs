//! `quorate proxy` confirms only commits that a replica has acknowledged, and that costs its clients no errors.

use super::{Scenario, planned};
use crate::{
    client::Workload,
    flavor::Flavor,
    proxy_app::{App, Proxy},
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
.with_workload(Workload::NothingLarge, "the proxy holds an answer for only 10 s")];

const MOVING: &str = "semi-sync, moving sessions";
const TIMEOUT: Duration = Duration::from_secs(5);

async fn verifies(env: &mut TestEnv<'_>) -> Result<()> {
    let (candidate, user) = (env.topology.server(2), PROXY.user);
    candidate.exec_unlogged(&[&format!("ALTER USER {user} ACCOUNT LOCK")]).await?;
    let proxy = match env.record.variant == MOVING {
        true => Proxy::start_moving_sessions(env, "proxy", &[APP]).await?,
        false => Proxy::start(env)?,
    };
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
    let commit =
        tokio::spawn(async move { client.exec("INSERT INTO app.led (id, server) VALUES (-1, 0)").await });
    let running =
        "SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO app.led%(-1, 0)'";
    wait::until("the commit to wait", TIMEOUT, async || root.value(running).await.ok()?).await?;
    root.exec(&format!("SET GLOBAL rpl_semi_sync_{side}_enabled=OFF")).await?;
    let released = "SELECT id FROM app.led WHERE id=-1";
    wait::until("the commit to be released", TIMEOUT, async || root.value(released).await.ok()?).await?;
    let readings = async || proxy.metric("quorate_proxy_readings_total").await.ok();
    let before = readings().await.context("the proxy has no metrics")?;
    wait::until("further readings", TIMEOUT, async || readings().await.filter(|now| *now > before + 20.0))
        .await?;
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
