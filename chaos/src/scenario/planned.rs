//! A helper that runs a switchover as an operator would.

use crate::{
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::Result;
use std::time::{Duration, Instant};

/// Switches over to a server and waits until all others replicate from it. The command is retried, because it
/// can be refused or rolled back for a transient reason, such as a slow statement on a busy machine. A replica that
/// is refused for its lag first gets time to catch up, which on saturated cores it never does under load.
pub async fn switch_to(env: &mut TestEnv<'_>, number: usize) -> Result<()> {
    switch_with_flags(env, number, &[]).await
}

/// Runs [`switch_to`] with further flags for `quorate switchover`.
pub async fn switch_with_flags(env: &mut TestEnv<'_>, number: usize, flags: &[&str]) -> Result<()> {
    let (from, to) = (env.primary().address(), env.topology.server(number).address());
    let args = [&["switchover", &from, "--to", &to], flags].concat();
    let mut since = Instant::now();
    let mut last = String::new();
    let accepted = wait::every(
        Duration::from_millis(300),
        &format!("`switchover` to server {number} to be accepted"),
        RECOVER_WITHIN,
        async || {
            since = Instant::now();
            let (code, output) = env.group.run_json(&args).await.ok()?;
            last = output;
            if code != 0 && last.contains(" lags by ") {
                env.let_catch_up(number, RECOVER_WITHIN / 3).await;
            }
            (code == 0).then_some(())
        },
    )
    .await;
    if let Err(error) = accepted {
        env.record.outcome = Outcome::Refused;
        env.record.reason = format!("{error:#}: {}", last.trim());
        return Ok(());
    }
    // A failed switchover was neither completed nor rolled back. That is a violation even if a later attempt
    // succeeds.
    for recovery in env.group.recoveries().await?.iter().filter(|recovery| recovery.state == "failed") {
        env.record.violations.push(format!("recovery {} failed: {}", recovery.id, recovery.reason));
    }
    env.await_recovery(&[], since).await?;
    if env.record.outcome == Outcome::Recovered && env.primary != number {
        env.record.violations.push(format!("server {} was promoted instead of server {number}", env.primary));
    }
    Ok(())
}
