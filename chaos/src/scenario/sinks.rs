//! Sinks that announce a new primary, and what happens when a sink hangs or the node that runs it dies.

mod etcd;

use super::Scenario;
use crate::{test_env::TestEnv, wait};
use anyhow::{Context, Result, bail};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "sinks-survive-the-leader",
        "The leader is killed while a hook announces the new primary: the next leader repeats the \
         hook with the same key",
        |env| Box::pin(survive_the_leader(env)),
    )
    .before_discovery(|env| Box::pin(install(env))),
    Scenario::new(
        "sink-hangs",
        "The hook that announces the new primary hangs: the failover does not wait, and FailingSink \
         is reported",
        |env| Box::pin(hangs(env)),
    )
    .before_discovery(|env| Box::pin(install(env))),
    Scenario::new(
        "etcd-member-frozen",
        "The first of three etcd members freezes and the primary dies: the other members get the new primary",
        |env| Box::pin(etcd::member_frozen(env)),
    ),
];

/// The hook script. It records that it has started and with which key, then waits for the file `go`.
const SCRIPT: &str = r#"#!/bin/sh
cat > "$1/json.$$"
echo "$QUORATE_KEY $ORC_FAILED_HOST:$ORC_FAILED_PORT $ORC_SUCCESSOR_HOST:$ORC_SUCCESSOR_PORT" > "$1/begun.$$"
while [ ! -e "$1/go" ]; do sleep 0.02; done
mv "$1/begun.$$" "$1/done.$$"
"#;

fn folder(env: &TestEnv<'_>) -> PathBuf {
    env.run_dir.path().join("told")
}

/// Adds the hook to each node's configuration file, restarts the nodes, and adds the sink to the policy.
async fn install(env: &mut TestEnv<'_>) -> Result<()> {
    let folder = folder(env);
    // Remove the files of the previous run.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder)?;
    let script = folder.join("announce");
    fs::write(&script, SCRIPT)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let command = format!("\n[commands]\nannounce = [\"{}\", \"{}\"]\n", script.display(), folder.display());
    for node in &env.group.nodes {
        let file = node.log().with_file_name("quorate.toml");
        let text = fs::read_to_string(&file)?;
        fs::write(&file, text + &command)?;
        node.kill().await?;
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await?;
    let sinks = r#"sinks={"announcer": {"to": {"command": "announce"}, "timeout_ms": 3000}}"#;
    // The group may be electing a leader.
    wait::every(Duration::from_millis(100), "the sink to be set", Duration::from_secs(30), async || {
        env.group.json(&["policy", "set", sinks]).await.ok()
    })
    .await?;
    Ok(())
}

/// Returns the lines written by the hook's runs that are in the given state (`begun` or `done`).
fn hook_records(folder: &Path, state: &str) -> Vec<String> {
    let files = fs::read_dir(folder).into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
    let of_state = files.filter(|path| path.file_stem().is_some_and(|stem| stem == state));
    of_state.filter_map(|path| fs::read_to_string(path).ok()).filter(|text| text.ends_with('\n')).collect()
}

async fn wait_for_hook(folder: &Path, state: &str) -> Result<Vec<String>> {
    let what = format!("the hook to reach the state `{state}`");
    wait::every(Duration::from_millis(5), &what, Duration::from_secs(60), async || {
        Some(hook_records(folder, state)).filter(|notes| !notes.is_empty())
    })
    .await
}

async fn survive_the_leader(env: &mut TestEnv<'_>) -> Result<()> {
    let (folder, old) = (folder(env), env.primary());
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    wait_for_hook(&folder, "begun").await?;
    let leader = env.group.node(env.group.leader().await?);
    leader.kill().await?;
    env.log_action(format!("node {} is killed while it announces the new primary", leader.id));
    // The dead node's hook keeps running. Neither run may finish until the next leader has started its own.
    let again = async || Some(hook_records(&folder, "begun")).filter(|notes| notes.len() > 1);
    wait::every(Duration::from_millis(5), "the next leader to run the hook", Duration::from_secs(60), again)
        .await?;
    fs::write(folder.join("go"), "")?;
    let what = "both runs of the hook to finish";
    wait::every(Duration::from_millis(5), what, Duration::from_secs(60), async || {
        (hook_records(&folder, "done").len() > 1).then_some(())
    })
    .await?;
    env.await_recovery(&[1], since).await?;
    check_announcements(env, &old.address()).await
}

/// Checks that every new primary was announced, each under exactly one key.
async fn check_announcements(env: &mut TestEnv<'_>, old: &str) -> Result<()> {
    let notes = hook_records(&folder(env), "done");
    let announced: BTreeSet<&str> = notes.iter().map(|note| note.trim()).collect();
    let events = env.group.events().await?;
    let published = events.iter().filter(|event| event["kind"] == "published");
    let expected: BTreeSet<String> = published
        .map(|event| {
            let new = event["server"].as_str().unwrap_or_default();
            format!("{}.{} {old} {new}", event["index"], event["part"])
        })
        .collect();
    if announced != expected.iter().map(String::as_str).collect() {
        env.record.violations.push(format!("published: {expected:?}; announced: {announced:?}"));
    }
    Ok(())
}

async fn hangs(env: &mut TestEnv<'_>) -> Result<()> {
    let (folder, old) = (folder(env), env.primary());
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    let problem = async || {
        let problems = env.group.json(&["problems"]).await.ok()?;
        problems.to_string().contains("FailingSink").then_some(())
    };
    wait::every(Duration::from_millis(100), "the problem FailingSink", Duration::from_secs(60), problem)
        .await?;
    if !hook_records(&folder, "done").is_empty() {
        bail!("the hook did not hang");
    }
    fs::write(folder.join("go"), "")?;
    wait_for_hook(&folder, "done").await.context("after releasing the hook")?;
    let solved = async || {
        let problems = env.group.json(&["problems"]).await.ok()?;
        (!problems.to_string().contains("FailingSink")).then_some(())
    };
    wait::every(
        Duration::from_millis(100),
        "the problem FailingSink to clear",
        Duration::from_secs(60),
        solved,
    )
    .await?;
    check_announcements(env, &old.address()).await
}
