//! The steps and checks that the reseed scenarios share.

use super::{POLL_INTERVAL, QUERY_TIMEOUT};
use crate::{
    gather,
    reseed::DatabaseHosts,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

pub fn hosts<'a>(env: &'a TestEnv<'_>) -> Result<&'a DatabaseHosts> {
    env.group.node_spec().database_hosts.as_ref().context("the scenario does not ask for reseeds")
}

pub async fn prepare(env: &TestEnv<'_>) -> Result<()> {
    hosts(env)?.prepare(env).await
}

/// Commits a transaction on a replica, which creates the schema `errant`.
pub async fn add_errant_transaction(server: &Server) -> Result<()> {
    // Under `gtid_strict_mode`, a transaction in the primary's domain would stop the replica.
    let statements = ["/*M! SET gtid_domain_id=9 */", "SET SESSION sql_log_bin=1", "CREATE DATABASE errant"];
    server.exec_unlogged(&statements).await
}

/// Waits until a dry run is refused with this text, and checks that the reseed itself is refused too.
pub async fn ensure_refused(env: &TestEnv<'_>, arguments: &[&str], expected: &str) -> Result<()> {
    let run =
        async |flag: &'static str| env.group.run_json(&[&["reseed"], arguments, &[flag]].concat()).await;
    let mut last = String::new();
    let refused = wait::every(POLL_INTERVAL, expected, RECOVER_WITHIN, async || {
        last = run("--dry-run").await.ok()?.1;
        last.contains(expected).then_some(())
    });
    refused.await.with_context(|| last.clone())?;
    let (code, output) = run("--yes").await?;
    ensure!(code == 1 && output.contains(expected), "expected `{expected}`, got exit code {code}: {output}");
    Ok(())
}

/// Waits until a dry run accepts the reseed. It is refused while an operation or a recovery runs.
pub async fn wait_until_possible(env: &TestEnv<'_>, recipient: &Server, flags: &[&str]) -> Result<()> {
    recipient.preserve_binlogs()?;
    let (address, mut last) = (recipient.address(), String::new());
    let arguments = [&["reseed", &address, "--dry-run"], flags].concat();
    let planned = wait::every(POLL_INTERVAL, "a plan for the reseed", RECOVER_WITHIN, async || {
        env.group.json(&arguments).await.inspect_err(|error| last = format!("{error:#}")).ok().map(drop)
    });
    planned.await.with_context(|| last.clone())
}

/// Runs `quorate reseed` to its end, checks the result on the servers, and returns the record.
pub async fn reseed(env: &TestEnv<'_>, recipient: &Server, flags: &[&str]) -> Result<Value> {
    wait_until_possible(env, recipient, flags).await?;
    let address = recipient.address();
    let arguments = [&["reseed", &address, "--yes"], flags].concat();
    let record = hosts(env)?.supervise(env, recipient, env.group.json(&arguments)).await?;
    ensure!(record["status"] == "done" && record["incomplete"] == false, "{record}");
    ensure_restored(env, recipient).await?;
    Ok(record)
}

/// Returns a server's entry in the topology.
pub async fn member(env: &TestEnv<'_>, server: &Server) -> Result<Value> {
    let address = server.address();
    let cluster = env.group.json_with_retry(&["topology", &address]).await?;
    let mut members: Vec<&Value> = cluster["tree"].as_array().into_iter().flatten().collect();
    while let Some(member) = members.pop() {
        if member["address"] == address {
            return Ok(member.clone());
        }
        members.extend(member["replicas"].as_array().into_iter().flatten());
    }
    anyhow::bail!("{server} is not in {cluster}")
}

/// Checks that a server is in service, is read-only, and has exactly the primary's rows.
pub async fn ensure_restored(env: &TestEnv<'_>, server: &Server) -> Result<()> {
    let primary = env.primary();
    let member = member(env, server).await?;
    ensure!(member["state"] == "normal" && member["source"] == primary.address(), "{member}");
    env.topology.wait_follows(server, &primary, RECOVER_WITHIN).await?;
    ensure!(server.is_read_only().await == Some(true), "{server} is writable");
    let schemas = server.root(QUERY_TIMEOUT).column("SHOW DATABASES").await?;
    ensure!(!schemas.iter().any(|schema| schema == "errant"), "{server} has kept its errant schema");
    env.client().pause_writes(true).await;
    let equal =
        wait::every(POLL_INTERVAL, "the copy to have the primary's rows", RECOVER_WITHIN, async || {
            (gather::ids(server).await.ok()? == gather::ids(&primary).await.ok()?).then_some(())
        })
        .await;
    env.client().pause_writes(false).await;
    equal?;
    let persisted = server.persisted_settings();
    ensure!(
        !persisted.contains("skip_replica_start"),
        "{server} would not replicate after a restart: {persisted}"
    );
    server.app(QUERY_TIMEOUT).exec("SELECT 1").await.context("a reader cannot log in")
}
