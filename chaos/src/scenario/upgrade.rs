//! A rolling upgrade of the nodes and a proxy from an earlier release, and its rollback, under load.

use super::{Scenario, harmless_partitions::wait_for_write, node_faults::server_settings};
use crate::{
    check::one_writer::BURST_GAP_MS,
    product,
    proxy_app::{App, Proxy, ledger_ids},
    record::Outcome,
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "upgrade",
        "Nodes are upgraded one by one, downgraded and upgraded again; a primary is drained and one dies \
         while releases are mixed, and again afterwards",
        |env| Box::pin(upgrade(env)),
    )
    .starting_on_previous_release(),
    Scenario::new(
        "upgrade-rollback",
        "Nodes are upgraded with the feature level held, rolled back, upgraded again and finished; with \
         semi-sync, a primary dies during the upgrade, the hold and the rollback, and after the finish",
        |env| Box::pin(upgrade_and_roll_back(env)),
    )
    .with_topology(|shape| {
        shape.enable_semi_sync();
        // Four primaries die, and the last one still needs a semi-sync replica.
        shape.replicas = 5;
    })
    .losing_nothing()
    .starting_on_previous_release(),
];

/// How long a node may take to reach a state that needs no failover.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Earlier,
    New,
}

/// An application that knows only the address of a proxy, which is upgraded after the nodes and rolled back before them.
struct Application {
    proxy: Proxy,
    app: App,
}

impl Application {
    /// Starts on a proxy of the earlier release.
    async fn start(env: &TestEnv<'_>) -> Result<Self> {
        let mut proxy = Proxy::start(env)?;
        proxy.replace(env, product::previous().context("no earlier release")?).await?;
        Ok(Self { app: App::start(env, &proxy).await?, proxy })
    }

    async fn replace_proxy(&mut self, env: &mut TestEnv<'_>, release: Release) -> Result<()> {
        let program = match release {
            Release::Earlier => product::previous().context("no earlier release")?,
            Release::New => env.group.client().0,
        };
        env.log_action(format!("the proxy is replaced by {}", program.display()));
        self.proxy.replace(env, program).await?;
        self.await_writes(env).await
    }

    async fn await_writes(&self, env: &TestEnv<'_>) -> Result<()> {
        let written = self.app.wait_writes(env.primary().server_id(), Instant::now()).await;
        written.with_context(|| format!("its last error: {:?}", self.app.errors().last()))
    }

    /// Ends the application, and looks for each of its confirmed rows on the primary.
    async fn check_ledger(self, env: &mut TestEnv<'_>) -> Result<()> {
        let confirmed = self.app.finish().await;
        let ids = ledger_ids(&env.primary()).await?;
        let missing = confirmed.iter().filter(|write| !ids.contains(&write.id)).count();
        let result = format!("{missing} of {} rows confirmed through the proxy are missing", confirmed.len());
        if missing > 0 { &mut env.record.violations } else { &mut env.record.notes }.push(result);
        Ok(())
    }
}

/// Upgrades the nodes. While releases are mixed the group must use only features that both support, and it
/// raises its feature level after the last node is upgraded and the operator has chosen to keep the failover.
async fn upgrade(env: &mut TestEnv<'_>) -> Result<()> {
    let mut application = Application::start(env).await?;
    let settings = server_settings(env).await?;
    let last = env.group.nodes.len() as u64;
    replace_all(env, 1..last, Release::New).await?;
    replace_all(env, (1..last).rev(), Release::Earlier).await?;
    replace(env, 1, Release::New).await?;
    if settings != server_settings(env).await? {
        env.record.violations.push("replacing nodes changed a server".into());
    }
    if let Some((_, error)) = application.app.errors().first() {
        env.record.violations.push(format!("replacing nodes disturbed the application: {error}"));
    }
    let mut gone = Vec::new();
    for leader in [last, 1] {
        lead(env, leader).await?;
        drain_and_return(env, &gone).await?;
    }
    fail_over(env, &application, &mut gone, "while releases are mixed").await?;
    replace_all(env, 2..=last, Release::New).await?;
    application.replace_proxy(env, Release::New).await?;
    // The cluster is asynchronous, and must not lose its failover unasked.
    await_phase(env, "held").await?;
    expect_refused_finish(env, "--failover-without-semi-sync").await?;
    env.group.json_with_retry(&["nodes", "finish-upgrade", "--failover-without-semi-sync=true"]).await?;
    await_phase(env, "finished").await?;
    drain_and_return(env, &gone).await?;
    fail_over(env, &application, &mut gone, "under the new release").await
}

/// Drains the primary, and returns it to service as a replica.
async fn drain_and_return(env: &mut TestEnv<'_>, gone: &[usize]) -> Result<()> {
    await_full_burst(env).await?;
    let (primary, since) = (env.primary().address(), env.mark_fault());
    env.log_action(format!("{primary} is drained"));
    env.group.json_with_retry(&["drain", &primary, "--for", "10m", "--why", "upgrading"]).await?;
    env.await_recovery(gone, since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{primary} was not drained: {}", env.record.reason);
    env.group.json_with_retry(&["return", &primary]).await.map(drop)
}

/// Upgrades the nodes while one of them holds the feature level, rolls all of them back, and upgrades them for
/// good. The level must not rise before `nodes finish-upgrade`.
async fn upgrade_and_roll_back(env: &mut TestEnv<'_>) -> Result<()> {
    let last = env.group.nodes.len() as u64;
    let held_level = level_of(&env.group.json_with_retry(&["nodes", "status"]).await?)?;
    let mut gone = Vec::new();
    let mut application = Application::start(env).await?;
    // One holder is enough. The file stays in place during the rollback.
    env.group.node(1).hold_upgrade()?;

    replace_all(env, 1..last, Release::New).await?;
    lead(env, last).await?;
    expect_held(env, "mixed", held_level).await?;
    expect_refused_finish(env, &format!("node {last} must be upgraded")).await?;
    lead(env, 1).await?;
    expect_refused_finish(env, &format!("node {last} must be upgraded")).await?;
    fail_over(env, &application, &mut gone, "during the upgrade, under a new leader").await?;
    replace(env, last, Release::New).await?;
    application.replace_proxy(env, Release::New).await?;
    expect_held(env, "held", held_level).await?;

    lead(env, last).await?;
    env.log_action("the only node that holds the upgrade dies");
    env.group.node(1).kill().await?;
    expect_refused_finish(env, "node 1 did not respond").await?;
    fail_over(env, &application, &mut gone, "while the upgrade is held").await?;
    env.group.node(1).launch(env.run_dir)?;
    env.group.wait_ready().await?;
    expect_held(env, "held", held_level).await?;

    application.replace_proxy(env, Release::Earlier).await?;
    replace(env, last, Release::Earlier).await?;
    lead(env, last).await?;
    expect_held(env, "mixed", held_level).await?;
    fail_over(env, &application, &mut gone, "during the rollback, under an earlier leader").await?;
    replace_all(env, 1..last, Release::Earlier).await?;
    let recoveries = env.group.recoveries().await?;
    let succeeded = recoveries.iter().filter(|recovery| recovery.state == "succeeded").count();
    ensure!(succeeded == gone.len(), "the earlier release knows {succeeded} of {} failovers", gone.len());

    replace_all(env, 1..=last, Release::New).await?;
    application.replace_proxy(env, Release::New).await?;
    expect_held(env, "held", held_level).await?;
    for _ in 0..2 {
        env.group.json_with_retry(&["nodes", "finish-upgrade"]).await?;
    }
    let level = level_of(&await_phase(env, "finished").await?)?;
    ensure!(level > held_level, "finishing left the feature level at {level}");
    expect_earlier_release_to_stop(env, 1).await?;
    fail_over(env, &application, &mut gone, "after the upgrade is finished").await?;
    application.check_ledger(env).await
}

/// Kills the primary, adds it to `gone`, and waits until the application writes on its successor.
async fn fail_over(
    env: &mut TestEnv<'_>,
    application: &Application,
    gone: &mut Vec<usize>,
    when: &str,
) -> Result<()> {
    if !gone.is_empty() {
        // The cooldown of the previous failover blocks this one until an operator acknowledges it.
        env.group.json_with_retry(&["ack", "--all", "--comment", "upgrading"]).await?;
    }
    let primary = env.primary();
    if env.semi_sync {
        env.group.wait_durability("semi_sync").await?;
        env.group.wait_ackers_known(&primary.address()).await?;
    }
    await_full_burst(env).await?;
    let since = env.mark_fault();
    env.log_action(format!("{} dies {when}", primary.address()));
    gone.push(primary.number);
    primary.kill().await?;
    env.confirm_fault();
    env.await_recovery(gone, since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "no failover {when}: {}", env.record.reason);
    application.await_writes(env).await
}

/// Waits until the primary has taken writes for longer than the gap between two bursts. If its predecessor were
/// promoted again sooner, the check for one writer could not tell that it had stopped in between.
async fn await_full_burst(env: &TestEnv<'_>) -> Result<()> {
    wait::until("a burst of writes on the primary", SETTLED_WITHIN, async || {
        let acks = env.client().acks();
        let latest = acks.last()?.at;
        let first = acks.iter().rev().take_while(|ack| ack.server == env.primary).last()?;
        (latest.duration_since(first.at).as_secs_f64() * 1000.0 > BURST_GAP_MS).then_some(())
    })
    .await
}

async fn replace_all(env: &mut TestEnv<'_>, ids: impl Iterator<Item = u64>, release: Release) -> Result<()> {
    for id in ids {
        replace(env, id, release).await?;
    }
    Ok(())
}

/// Restarts a node on the release, and waits until it has applied the log.
async fn replace(env: &mut TestEnv<'_>, id: u64, release: Release) -> Result<()> {
    let name = if release == Release::Earlier { "earlier" } else { "new" };
    env.log_action(format!("node {id} is replaced by the {name} release"));
    env.group.node(id).change_release(env.run_dir, release == Release::Earlier).await?;
    await_applied(env, id)
        .await
        .with_context(|| format!("after starting node {id} on the {name} release"))?;
    wait_for_write(env).await
}

/// Waits until the node itself reports that it has applied the leader's log, and so could decode all of it.
async fn await_applied(env: &TestEnv<'_>, id: u64) -> Result<()> {
    env.group.wait_ready().await?;
    let status = env.group.json_with_retry(&["nodes", "status"]).await?;
    let index = status["log_index"].as_u64().context("no log index")?;
    let endpoint = [env.group.node(id).endpoint()];
    let what = format!("node {id} to apply log index {index}");
    wait::every(Duration::from_millis(50), &what, SETTLED_WITHIN, async || {
        let (_, text) = env.group.run(&endpoint, &["--json", "nodes", "status", "--stale"], 10).await.ok()?;
        let status: Value = serde_json::from_str(&text).ok()?;
        let own = status["nodes"].as_array()?.iter().find(|node| node["id"] == id)?;
        (own["applied"].as_u64()? >= index).then_some(())
    })
    .await
}

/// Makes a node the leader.
async fn lead(env: &TestEnv<'_>, id: u64) -> Result<()> {
    wait::every(Duration::from_millis(200), &format!("node {id} to lead"), SETTLED_WITHIN, async || {
        if env.group.leader().await.ok()? == id {
            return Some(());
        }
        // A transfer can fail during an election. The next round repeats it.
        let _ = env.group.json(&["nodes", "transfer-leader", &id.to_string()]).await;
        None
    })
    .await
}

/// Waits until every node responds and `nodes status` shows the phase, and returns that status.
async fn await_phase(env: &TestEnv<'_>, phase: &str) -> Result<Value> {
    let mut last = Value::Null;
    let what = format!("the upgrade to be {phase}");
    let reached = wait::every(Duration::from_millis(100), &what, SETTLED_WITHIN, async || {
        last = env.group.json(&["nodes", "status"]).await.ok()?;
        let all_respond = last["nodes"].as_array()?.iter().all(|node| node["version"].is_string());
        (all_respond && last["upgrade"]["phase"] == phase).then_some(())
    })
    .await;
    reached.with_context(|| format!("last response: {last}"))?;
    Ok(last)
}

async fn expect_held(env: &TestEnv<'_>, phase: &str, level: u64) -> Result<()> {
    let status = await_phase(env, phase).await?;
    let is_held = level_of(&status)? == level && status["upgrade"]["can_roll_back"] == true;
    ensure!(is_held, "the upgrade is not held at feature level {level}: {status}");
    Ok(())
}

async fn expect_refused_finish(env: &TestEnv<'_>, cause: &str) -> Result<()> {
    match env.group.run_json(&["nodes", "finish-upgrade"]).await? {
        (1, text) if text.contains(cause) => Ok(()),
        (code, text) => bail!("finish-upgrade was not refused with `{cause}`: exit code {code}: {text}"),
    }
}

/// Starts the earlier release on a node after the upgrade is finished. It must stop and name the version that
/// it needs, and the new release must then run on the same data.
async fn expect_earlier_release_to_stop(env: &mut TestEnv<'_>, id: u64) -> Result<()> {
    let node = env.group.node(id);
    env.log_action(format!("node {id} is started on the earlier release, too late"));
    node.change_release(env.run_dir, true).await?;
    let process = node.process().context("no process")?;
    process
        .wait_end(SETTLED_WITHIN)
        .await
        .context("the earlier release runs after the upgrade was finished")?;
    let log = std::fs::read_to_string(node.log())?;
    ensure!(log.contains(" or newer"), "node {id} did not say which version it needs");
    replace(env, id, Release::New).await
}

fn level_of(status: &Value) -> Result<u64> {
    status["feature_level"].as_u64().with_context(|| format!("no feature level: {status}"))
}
