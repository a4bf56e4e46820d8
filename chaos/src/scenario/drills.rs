//! Drills under load, on a semi-sync cluster whose temporary primary is an intermediate source.

use super::{Scenario, desired_state::turn_semi_sync_on, settle::wait_until_settled};
use crate::{
    group::Group,
    pause,
    record::Outcome,
    test_env::{RECOVER_WITHIN, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "drill",
        "A drill is refused while a replica is stopped. Then it passes twice, and leaves a delayed replica, \
         semi-sync and an intermediate source as they were",
        |env| Box::pin(drill(env)),
    )
    .losing_nothing()
    .with_topology(shape),
    Scenario::new(
        "drill-interrupted",
        "Between the two switchovers of a drill the leader dies, the temporary primary dies, or the switch back \
         is refused",
        |env| Box::pin(interrupted(env)),
    )
    .with_variants(&["publish:after leader-dies", "publish:after primary-dies", "publish:after refused"])
    .with_pause_points()
    .losing_nothing()
    .with_topology(shape),
];

/// The temporary primary, its own replica, and the other replica of the primary.
const TEMPORARY: usize = 2;
const BELOW_TEMPORARY: usize = 4;
const SIBLING: usize = 3;
const EXIT_NOT_READY: i32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn shape(shape: &mut TopologySpec) {
    (shape.replicas, shape.second_tier_replicas) = (2, 1);
}

/// Returns the address of the first primary, which names the cluster, and that of the temporary primary.
async fn prepare(env: &mut TestEnv<'_>) -> Result<(String, String)> {
    // The production guide asks for this on MariaDB 11. The other scenarios keep the default, which is harder.
    let release = env.primary().install().release;
    for server in env.topology.servers.iter().filter(|_| release.is_mariadb && release.number[0] >= 11) {
        server.admin(&["SET GLOBAL slave_net_timeout=3"]).await?;
    }
    turn_semi_sync_on(env).await?;
    Ok((env.primary().address(), env.topology.server(TEMPORARY).address()))
}

/// Waits until a dry run finds the cluster ready.
async fn wait_ready(group: &Group, cluster: &str, to: &str) -> Result<()> {
    let mut last = String::new();
    let ready =
        wait::every(POLL_INTERVAL, "the cluster to be ready for a drill", RECOVER_WITHIN, async || {
            let (code, output) = group.run_json(&["drill", cluster, "--to", to, "--dry-run"]).await.ok()?;
            last = output;
            (code == 0).then_some(())
        });
    ready.await.with_context(|| last.clone())
}

/// Runs a drill, and returns its exit code and record. It is started again if a slow commit refuses it.
async fn run_drill(group: &Group, cluster: &str, to: &str, wait: &str) -> Result<(i32, Value)> {
    for _ in 0..3 {
        wait_ready(group, cluster, to).await?;
        let (code, output) = group.run_json(&["drill", cluster, "--to", to, "--wait", wait, "--yes"]).await?;
        // The output of a failure begins with the error, which is also JSON.
        let last = serde_json::Deserializer::from_str(&output).into_iter::<Value>().last();
        let record = last.with_context(|| format!("exit code {code} without output"))??;
        if record["error"]["reason"] != "LONG_STATEMENT" {
            return Ok((code, record));
        }
    }
    anyhow::bail!("every drill was refused because of a long statement")
}

/// Checks on the servers themselves that the first primary is writable and every replica has its first source.
async fn ensure_original_topology(env: &TestEnv<'_>) -> Result<()> {
    ensure!(env.topology.server(1).is_read_only().await == Some(false), "server 1 is not writable");
    for replica in env.topology.others(1) {
        let source = env.topology.initial_source(replica.number);
        ensure!(replica.follows(&source.address()).await, "{replica} does not replicate from {source}");
    }
    Ok(())
}

fn ensure_passed(code: i32, record: &Value) -> Result<()> {
    let phases = record["phases"].as_array().into_iter().flatten().filter_map(|phase| phase["name"].as_str());
    let expected = ["check", "switch_over", "verify", "switch_back", "restore", "verify_again"];
    ensure!(code == 0 && record["state"] == "passed" && phases.eq(expected), "exit code {code}: {record}");
    Ok(())
}

async fn drill(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, temporary) = prepare(env).await?;
    let (delayed, stopped) = (env.topology.server(SIBLING), env.topology.server(BELOW_TEMPORARY));
    env.group.json(&["delay", &delayed.address(), "1h"]).await?;

    env.group.json(&["replica", "stop", &stopped.address()]).await?;
    wait::every(POLL_INTERVAL, "a drill to be refused for the stopped replica", RECOVER_WITHIN, async || {
        let (code, output) = env.group.run_json(&["drill", &primary, "--dry-run"]).await.ok()?;
        (code == EXIT_NOT_READY && output.contains("StoppedReplica")).then_some(())
    })
    .await?;
    let (code, output) = env.group.run_json(&["drill", &primary, "--yes"]).await?;
    ensure!(code == EXIT_NOT_READY, "a drill with a stopped replica ended with {code}: {output}");
    env.group.json(&["replica", "start", &stopped.address()]).await?;

    env.mark_fault();
    env.confirm_fault();
    let mut previous = Vec::new();
    for _ in 0..2 {
        let (code, record) = run_drill(&env.group, &primary, &temporary, "30s").await?;
        ensure_passed(code, &record)?;
        ensure_original_topology(env).await?;
        ensure!(record["phases"][1]["write_pause_ms"].is_u64(), "the write pause is missing: {record}");
        let listed = record["previous"].as_array().into_iter().flatten().map(|earlier| &earlier["id"]);
        ensure!(listed.eq(&previous), "the earlier drills are not {previous:?}: {record}");
        previous.push(record["id"].clone());
        env.record.reason = format!("drill {} took {} ms", record["id"], record["took_ms"]);
    }
    let recoveries = env.group.recoveries().await?.len();
    ensure!(recoveries == 4, "two drills, a refusal and dry runs made {recoveries} switchovers");
    let status =
        delayed.root(Duration::from_secs(5)).named_rows(env.topology.flavor.replica_status()).await?;
    let delay = status.first().and_then(|row| row.get("SQL_Delay")?.clone());
    ensure!(delay.as_deref() == Some("3600"), "the delay of {delayed} is now {delay:?}");
    env.group.wait_durability("semi_sync").await?;
    // The final checks compare the data of all servers.
    env.group.json(&["delay", &delayed.address(), "0s"]).await?;
    env.record.outcome = Outcome::Recovered;
    Ok(())
}

async fn interrupted(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, temporary) = prepare(env).await?;
    let variant = env.record.variant.split(' ').nth(1).unwrap_or_default().to_owned();
    wait_ready(&env.group, &primary, &temporary).await?;
    env.mark_fault();
    let wait = if variant == "refused" { "3s" } else { "30s" };
    let (program, flags) = env.group.client();
    let mut command = std::process::Command::new("timeout");
    command
        .arg("120")
        .arg(program)
        .args(flags)
        .args(["--json", "drill", &primary, "--to", &temporary, "--wait", wait, "--yes"]);
    let client = tokio::task::spawn_blocking(move || command.output());
    let leader = pause::wait_for_pause(env, "publish:after").await?;

    let (code, output) = env.group.run_json(&["drill", &primary, "--yes"]).await?;
    ensure!(
        code == 1 && output.contains("SLOT_HELD") && output.contains("drill"),
        "a second drill: {output}"
    );
    match variant.as_str() {
        "leader-dies" => leader.kill().await?,
        // The rule keeps the drill on the temporary primary.
        _ => drop(env.group.json(&["promotion-rule", &primary, "must-not"]).await?),
    }
    pause::release_pause(env)?;
    env.confirm_fault();
    if variant == "primary-dies" {
        wait::every(POLL_INTERVAL, "the drill to try to switch back", RECOVER_WITHIN, async || {
            (env.group.json(&["drills"]).await.ok()?[0]["running_phase"] == "switch_back").then_some(())
        })
        .await?;
        env.group.wait_ackers_known(&temporary).await?;
        env.topology.server(TEMPORARY).kill().await?;
    }

    let output = client.await??;
    let (code, record) =
        (output.status.code().unwrap_or(-1), serde_json::from_slice::<Value>(&output.stdout)?);
    env.record.reason = format!("{variant}: {}", record["failure"].as_str().unwrap_or("the drill passed"));
    if variant == "leader-dies" {
        ensure_passed(code, &record)?;
        ensure_original_topology(env).await?;
    } else {
        ensure_failed(env, &variant, code, &record).await?;
    }
    wait_until_settled(env).await
}

/// Checks the record of a failed drill. If all servers are alive, it also runs the record's commands, which must
/// restore the topology.
async fn ensure_failed(env: &TestEnv<'_>, variant: &str, code: i32, record: &Value) -> Result<()> {
    let failure = record["failure"].as_str().unwrap_or_default();
    let expected = if variant == "refused" { "the switch back was refused" } else { "failover" };
    ensure!(
        code == 1 && record["state"] == "failed" && failure.contains(expected),
        "exit code {code}: {record}"
    );
    let now = env.topology.servers.iter().find(|server| record["final_primary"] == server.address());
    let now = now.with_context(|| format!("no server is the final primary of {record}"))?;
    ensure!(now.number != 1 && now.is_read_only().await == Some(false), "{now} is not the primary: {record}");
    if variant == "refused" {
        env.group.json(&["promotion-rule", &env.topology.server(1).address(), "neutral"]).await?;
        for command in record["restore_commands"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            env.group.json(&command.split(' ').skip(1).collect::<Vec<_>>()).await?;
        }
        ensure_original_topology(env).await?;
    }
    Ok(())
}
