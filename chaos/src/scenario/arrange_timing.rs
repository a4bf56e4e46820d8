//! Compares the duration of `quorate arrange` with that of the bare SQL statements that it needs.

use super::{
    Scenario,
    moving::{check_no_errant_transactions, format_tree, random_tree, twenty_servers},
};
use crate::{
    record::Outcome,
    test_env::{TestEnv, millis},
};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "arrange-beside-sql",
    "Nineteen replicas are rearranged back and forth, by `arrange` and by bare SQL in turn, and the \
     durations are compared",
    |env| Box::pin(compare_with_sql(env)),
)
.with_outcomes(&[Outcome::Nothing])
.losing_nothing()
.with_topology(twenty_servers)];

/// How often each method is timed.
const ROUNDS: usize = 6;
const SETTLE_TIME: Duration = Duration::from_millis(1_500);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Pairs of server numbers: a replica and its source.
type Edges = Vec<(usize, usize)>;

async fn compare_with_sql(env: &mut TestEnv<'_>) -> Result<()> {
    // Stop the writes: bare SQL does not wait for catch-up, and MariaDB refuses a replica that is ahead of
    // its new source.
    env.client().pause_writes(true).await;
    env.mark_fault();
    env.confirm_fault();
    let numbers = env.topology.others(env.primary).into_iter().map(|server| server.number);
    let initial_tree: Edges = numbers.map(|n| (n, env.topology.initial_source(n).number)).collect();
    let random = random_tree(env);
    let mut durations = [const { Vec::new() }; 3];
    // Three methods alternate over two directions, so each method is timed in both directions.
    for (round, edges) in [&random, &initial_tree].into_iter().cycle().take(3 * ROUNDS).enumerate() {
        // Let the nodes finish reacting to the previous change, so that it is not included in this
        // measurement.
        tokio::time::sleep(SETTLE_TIME).await;
        let began = Instant::now();
        match round % 3 {
            0 => arrange(env, edges).await?,
            1 => move_with_sql(env, edges).await?,
            _ => {
                for edge in edges {
                    move_with_sql(env, &[*edge]).await?;
                }
            }
        }
        // Each method is timed until all replicas are verified. `arrange` verifies them before it exits, so
        // it gets no extra time.
        let ended = (round % 3 == 0).then(|| began.elapsed());
        for (server, source) in edges {
            let (server, source) = (env.topology.server(*server), env.topology.server(*source));
            let within = if ended.is_some() { Duration::ZERO } else { TIMEOUT };
            env.topology.wait_follows(&server, &source, within).await?;
        }
        durations[round % 3].push(ended.unwrap_or_else(|| began.elapsed()));
    }
    let [arrange_ms, parallel_ms, serial_ms] = durations.map(|mut times| {
        times.sort();
        millis(times[ROUNDS / 2])
    });
    env.record.notes.push(format!(
        "arrange {arrange_ms:.0} ms; bare SQL all at once {parallel_ms:.0} ms ({:.2} times), one after the other {serial_ms:.0} ms ({:.2})",
        arrange_ms / parallel_ms,
        arrange_ms / serial_ms
    ));
    check_no_errant_transactions(env).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await
}

async fn arrange(env: &TestEnv<'_>, edges: &Edges) -> Result<()> {
    let file = env.run_dir.path().join("tree");
    std::fs::write(&file, format_tree(env, edges, env.primary, 0))?;
    let (primary, file) = (env.primary().address(), file.display().to_string());
    env.group.json_with_retry(&["arrange", &primary, &file, "--yes"]).await.map(drop)
}

/// Moves the replicas in parallel with bare SQL, as a script without any checks would.
async fn move_with_sql(env: &TestEnv<'_>, edges: &[(usize, usize)]) -> Result<()> {
    let mut tasks = tokio::task::JoinSet::new();
    for (server, source) in edges {
        let (server, source) = (env.topology.server(*server), env.topology.server(*source));
        if server.channels().await.iter().any(|channel| channel.source == source.address()) {
            continue;
        }
        let flavor = env.topology.flavor;
        let change =
            flavor.change_source(&source.host.ip.to_string(), source.port, Duration::from_millis(500), "");
        tasks.spawn(async move {
            server.admin(&[flavor.stop_replica(), &change, &flavor.start_replica("")]).await
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.context("moving a replica")??;
    }
    Ok(())
}
