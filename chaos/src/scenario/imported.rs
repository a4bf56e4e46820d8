//! Migration from orchestrator: its configuration is imported, the printed settings are applied, and the
//! hooks that run are compared with those that orchestrator would run.

use super::Scenario;
use crate::{group::WITHOUT_SEMI_SYNC, test_env::TestEnv, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

pub const ALL: &[Scenario] = &[Scenario::new(
    "imported-from-orchestrator",
    "The primary dies after an import: orchestrator's hooks run once and in order, and a banned replica is not promoted",
    |env| Box::pin(fail_over(env)),
)
.before_discovery(|env| Box::pin(import(env)))];

const TIMEOUT: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(100);
/// A value that a shell would change if it parsed it.
const DOMAIN: &str = "$((6*7))'\".example";

fn log_file(env: &TestEnv<'_>) -> PathBuf {
    env.run_dir.path().join("imported-hooks.log")
}

fn configuration(log: &Path, banned: &str) -> Value {
    let log = log.display();
    let line = |text: &str| format!("echo {text} >> {log}");
    json!({
        "RecoverMasterClusterFilters": ["*"],
        "PromotionIgnoreHostnameFilters": [format!("^{banned}$")],
        "DetectInstanceAliasQuery": "SELECT CONCAT('server-', @@port)",
        "OnFailureDetectionProcesses": [line("detected {failedPort}")],
        "PreFailoverProcesses": [line("pre-1"), line("pre-2")],
        "PostMasterFailoverProcesses": [
            format!("{}; exit 1", line("master-1 '{failureClusterDomain}'")),
            format!("key=own; {}", line("master-2 ${key} {successorAlias}")),
        ],
        "PostFailoverProcesses": [line("succeeded {isSuccessful}")],
        "PostUnsuccessfulFailoverProcesses": [line("FAILED")],
        "PostIntermediateMasterFailoverProcesses": [line("INTERMEDIATE")],
        "PreGracefulTakeoverProcesses": [line("BEFORE-TAKEOVER")],
        "PostGracefulTakeoverProcesses": [line("AFTER-TAKEOVER")],
    })
}

/// Imports the configuration before any server is discovered, and applies the settings that the import
/// prints.
async fn import(env: &mut TestEnv<'_>) -> Result<()> {
    let (log, file) = (log_file(env), env.run_dir.path().join("orchestrator.conf.json"));
    fs::write(&log, "")?;
    // The import must allow the failover of this asynchronous cluster.
    env.group.json_with_retry(&["policy", "unset", WITHOUT_SEMI_SYNC]).await?;
    fs::write(&file, configuration(&log, &banned(env)?).to_string())?;
    let args = ["import", "orchestrator", "--config", file.to_str().context("the path is not valid UTF-8")?];
    // The group may be electing a leader.
    let printed = wait::every(INTERVAL, "the import to succeed", TIMEOUT, async || {
        let (code, printed) = env.group.run(&env.group.endpoints(), &args, 60).await.ok()?;
        (code == 0).then_some(printed)
    })
    .await?;
    let lines: Vec<&str> = printed.lines().filter(|line| line.starts_with("commands")).collect();
    for node in &env.group.nodes {
        let file = node.log().with_file_name("quorate.toml");
        fs::write(&file, format!("{}\n{}", lines.join("\n"), fs::read_to_string(&file)?))?;
        node.kill().await?;
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await?;
    for setting in printed.lines().filter_map(|line| line.strip_prefix("quorate policy set ")) {
        env.group.json_with_retry(&["policy", "set", &setting.replace('\'', "")]).await?;
    }
    env.group.json_with_retry(&["recoveries-enabled", "on"]).await.map(drop)
}

/// Returns the replica that wins a tie between equal replicas, and is therefore worth banning.
fn banned(env: &TestEnv<'_>) -> Result<String> {
    let replicas = env.topology.others(env.primary);
    replicas.iter().map(|replica| replica.address()).min().context("there is no replica")
}

async fn fail_over(env: &mut TestEnv<'_>) -> Result<()> {
    let (old, banned) = (env.primary(), banned(env)?);
    let topology = wait::every(INTERVAL, "every server to have its alias", TIMEOUT, async || {
        let topology = env.group.json(&["topology", &old.address()]).await.ok()?;
        let named = topology["tree"].to_string().matches("quorate:alias").count();
        (named == env.topology.servers.len()).then_some(topology)
    })
    .await?;
    let cluster = topology["cluster"].as_str().context("the cluster has no id")?;
    env.group.json_with_retry(&["tag", cluster, "--set", &format!("domain={DOMAIN}")]).await?;
    let first_term = env.group.term().await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.await_recovery(&[old.number], since).await?;
    let new = env.primary().address();
    ensure!(new != banned, "{banned} was promoted although PromotionIgnoreHostnameFilters names it");
    let log = log_file(env);
    let ran = wait::every(INTERVAL, "the last hook", TIMEOUT, async || {
        fs::read_to_string(&log).ok().filter(|text| text.contains("succeeded"))
    })
    .await?;
    let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
    let expected = [
        format!("detected {}", port(&old.address())),
        "pre-1".to_owned(),
        "pre-2".to_owned(),
        format!("master-1 {DOMAIN}"),
        format!("master-2 own server-{}", port(&new)),
        "succeeded true".to_owned(),
    ];
    // A new leader repeats the hooks that its predecessor had not finished.
    let mut ran: Vec<&str> = ran.lines().collect();
    if env.group.term().await? != first_term {
        let mut seen = std::collections::BTreeSet::new();
        ran.retain(|line| seen.insert(*line));
    }
    ensure!(ran == expected, "orchestrator would run {expected:?}, but {ran:?} ran");
    Ok(())
}
