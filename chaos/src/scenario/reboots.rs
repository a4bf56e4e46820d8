//! Ordinary stops and reboots of the recommended setup, with the time for which the client could not write.

use super::{Scenario, desired_state::turn_semi_sync_on, settle::wait_until_settled};
use crate::{
    client::longest_gap,
    paths,
    record::Outcome,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use std::{
    os::unix::fs::PermissionsExt,
    process::Command,
    time::{Duration, Instant},
};

pub const ALL: &[Scenario] = &[
    Scenario::new("clean-stop", "SHUTDOWN of a semi-sync primary", |env| Box::pin(stop(env, false)))
        .losing_nothing(),
    Scenario::new("drained-stop", "Like `clean-stop`, after the command of the systemd drop-in", |env| {
        Box::pin(stop(env, true))
    })
    .losing_nothing(),
    Scenario::new(
        "site-returns",
        "All semi-sync servers and all nodes are killed, and start again together",
        |env| Box::pin(site_returns(env)),
    )
    .with_outcomes(&[Outcome::Nothing, Outcome::Cancelled, Outcome::Recovered])
    .losing_nothing(),
];

const TIMEOUT: Duration = Duration::from_secs(30);

/// Stops the primary as its service manager would, and records the longest pause of writes.
async fn stop(env: &mut TestEnv<'_>, has_drop_in: bool) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let primary = env.primary();
    let mut admin = primary.root(Duration::from_secs(5));
    let since = env.mark_fault();
    if has_drop_in {
        run_drop_in(env).await?;
    }
    // The server may close the connection before it answers.
    let _ = admin.exec("SHUTDOWN").await;
    env.await_recovery(&[primary.number], since).await?;
    primary.process().context("no process")?.wait_end(TIMEOUT).await?;
    env.confirm_fault();
    if env.record.outcome == Outcome::Recovered {
        let before = env.client().count();
        wait::until("writes after the stop", TIMEOUT, async || (env.client().count() > before).then_some(()))
            .await?;
        env.record.first_write_ms = longest_gap(&env.client().acks(), since).map(millis);
    }
    Ok(())
}

/// Runs the drop-in's `ExecStop=` for the primary, with a `quorate` on its path that connects to the group.
async fn run_drop_in(env: &TestEnv<'_>) -> Result<()> {
    let (program, flags) = env.group.client();
    let words = [program.into_os_string()].into_iter().chain(flags);
    let quoted: Vec<String> =
        words.map(|word| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''"))).collect();
    // The scratch directory may not allow programs.
    let directory = paths::runs().join(format!("drop-in-{}", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let wrapper = directory.join("quorate");
    std::fs::write(&wrapper, format!("#!/bin/sh\nexec {} \"$@\"\n", quoted.join(" ")))?;
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755))?;
    let mut command = Command::new("sh");
    command.arg(paths::root().join("deploy/database-host/quorate-drain")).arg("stop");
    command.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH")?));
    command.env("QUORATE_DRAIN_ENV", "/dev/null").env("QUORATE_SERVER", env.primary().address());
    command.env("QUORATE_DRAIN_CLIENT", "false");
    env.group.long_transactions.suspend().await;
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    std::fs::remove_dir_all(&directory)?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(printed.contains("is drained"), "the drop-in did not drain the primary: {printed}");
    ensure!(!printed.contains("shutdown"), "the drop-in did not allow a clean shutdown: {printed}");
    Ok(())
}

/// Kills the whole site, and records the time from the moment at which every server responds again to the first commit.
async fn site_returns(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    let servers = env.topology.servers.clone();
    env.mark_fault();
    env.group.kill_all().await?;
    try_join_all(servers.iter().map(|server| server.kill())).await?;
    env.confirm_fault();
    let killed = Instant::now();
    env.group.nodes.iter().try_for_each(|node| node.launch(env.run_dir))?;
    try_join_all(servers.iter().map(|server| server.boot(env.run_dir))).await?;
    let returned = Instant::now();
    wait_until_settled(env).await?;
    let first = env.client().acks().into_iter().filter(|ack| ack.sent > killed).map(|ack| ack.at).min();
    env.record.first_write_ms = first.map(|at| millis(at.saturating_duration_since(returned)));
    Ok(())
}
