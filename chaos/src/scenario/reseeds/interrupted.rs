//! Reseeds that are interrupted by the death of a node or a server, by a promotion, or by an operator.

use super::{
    POLL_INTERVAL,
    steps::{add_errant_transaction, ensure_restored, hosts, member, prepare, wait_until_possible},
};
use crate::{
    flavor::Flavor,
    pause,
    proxy_app::Proxy,
    record::Outcome,
    scenario::{desired_state::acknowledges, planned::switch_to},
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    wait,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;

const RECIPIENT: usize = 4;
const RESEED_WITHIN: Duration = Duration::from_secs(90);
/// The number of connections that show where the proxy sends readers.
const READERS: usize = 12;

/// Waits until `condition` holds for the newest reseed, and returns its record. The recipient must not
/// replicate before its copy is checked, nor acknowledge commits before it is back in service.
async fn wait_for(env: &TestEnv<'_>, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
    let (recipient, mut last) = (env.topology.server(RECIPIENT), Value::Null);
    let reached = wait::every(POLL_INTERVAL, what, RESEED_WITHIN, async || {
        let receives = recipient.channels().await.iter().any(|channel| channel.receiver != "No");
        let is_acker = receives && acknowledges(&recipient).await == Some(true);
        let record = env.group.json(&["reseeds"]).await.ok()?.get(0)?.clone();
        let was_incomplete = last["incomplete"] == true && record["incomplete"] == true;
        last = record;
        if was_incomplete && (is_acker || receives && last["stage"] != "catching_up") {
            return Some(Err(anyhow::anyhow!("{recipient} replicates or acknowledges too early")));
        }
        match condition(&last) {
            true => Some(Ok(())),
            false => (last["status"] != "running").then(|| Err(anyhow::anyhow!("the reseed has ended"))),
        }
    });
    reached.await.and_then(|result| result).with_context(|| format!("waiting for {what}: {last}"))?;
    Ok(last)
}

async fn start(env: &TestEnv<'_>, recipient: &Server) -> Result<()> {
    wait_until_possible(env, recipient, &[]).await?;
    env.group.json(&["reseed", &recipient.address(), "--yes", "--no-wait"]).await.map(drop)
}

/// Starts a reseed with a slow copy, and returns its record when a part of the data has arrived.
async fn start_slow_copy(env: &TestEnv<'_>, recipient: &Server) -> Result<Value> {
    hosts(env)?.hold_copies(recipient, true).await?;
    start(env, recipient).await?;
    let is_half_way = |record: &Value| {
        let bytes = |key: &str| record[key].as_u64().unwrap_or(0);
        record["stage"] == "copying" && (1..bytes("bytes_total")).contains(&bytes("bytes_copied"))
    };
    wait_for(env, "a part of the copy", is_half_way).await
}

/// Lets the copy run, and checks that the reseed succeeds after this many attempts.
async fn finish(env: &TestEnv<'_>, recipient: &Server, attempts: u64) -> Result<Value> {
    // A restart resets the limit of CLONE.
    if recipient.is_running() || recipient.flavor() == Flavor::Mariadb {
        hosts(env)?.hold_copies(recipient, false).await?;
    }
    let done = wait_for(env, "the reseed to succeed", |record| record["status"] == "done");
    let record = hosts(env)?.supervise(env, recipient, done).await?;
    ensure!(record["attempts"] == attempts, "expected {attempts} attempts: {record}");
    ensure_restored(env, recipient).await?;
    wait::every(POLL_INTERVAL, "the recipient to acknowledge again", RECOVER_WITHIN, async || {
        acknowledges(recipient).await?.then_some(())
    })
    .await?;
    Ok(record)
}

pub async fn deaths(env: &mut TestEnv<'_>) -> Result<()> {
    prepare(env).await?;
    let recipient = env.topology.server(RECIPIENT);
    add_errant_transaction(&recipient).await?;
    env.mark_fault();

    start_slow_copy(env, &recipient).await?;
    let leader = env.group.node(env.group.leader().await?);
    env.log_action("the leader dies during the copy");
    leader.kill().await?;
    env.confirm_fault();
    // CLONE runs on the recipient, whereas the copy command ends with its node.
    let attempts = if env.topology.flavor == Flavor::Mysql { 1 } else { 2 };
    let first = finish(env, &recipient, attempts).await?;
    ensure!(first["saved"].as_array().is_some_and(|files| files.len() > 1), "{first}");
    leader.launch(env.run_dir)?;
    env.group.wait_ready().await?;

    let record = start_slow_copy(env, &recipient).await?;
    let donor = env.topology.servers.iter().find(|server| record["donor"] == server.address());
    let donor = donor.context("the donor is unknown")?.clone();
    env.log_action("the donor dies during the copy");
    donor.kill().await?;
    let second = finish(env, &recipient, 2).await?;
    ensure!(second["donor"] != donor.address() && second["donor"] != env.primary().address(), "{second}");
    donor.boot(env.run_dir).await?;
    env.topology.wait_follows(&donor, &env.primary(), RECOVER_WITHIN).await?;

    start_slow_copy(env, &recipient).await?;
    env.log_action("the recipient dies during the copy");
    recipient.kill().await?;
    // MariaDB's copy is received beside the data directory, and does not need the running server.
    let attempts = if env.topology.flavor == Flavor::Mysql { 2 } else { 1 };
    let third = finish(env, &recipient, attempts).await?;

    ensure!(env.group.recoveries().await?.is_empty(), "a reseed has caused a recovery");
    let times = [first, second, third].map(|record| record["took_ms"].to_string());
    env.record.reason = format!("the reseeds took {} ms", times.join(", "));
    env.record.outcome = Outcome::Recovered;
    Ok(())
}

pub async fn half_copied(env: &mut TestEnv<'_>) -> Result<()> {
    prepare(env).await?;
    let recipient = env.topology.server(RECIPIENT);
    let address = recipient.address();
    promote_during_reseed(env, &recipient).await?;
    env.confirm_fault();

    env.group.json(&["promotion-rule", &address, "prefer"]).await?;
    let proxy = Proxy::start_for_readers(env).await?;
    wait::every(POLL_INTERVAL, "readers on the recipient", RECOVER_WITHIN, async || {
        has_readers(env, &proxy, &recipient).await.ok()?.then_some(())
    })
    .await?;
    start_slow_copy(env, &recipient).await?;
    ensure_out_of_service(env, &proxy, &recipient, "reseeding").await?;
    if env.topology.flavor == Flavor::Mariadb {
        // A cancelled command reports that it has erased nothing. One whose node has died cannot.
        let leader = env.group.node(env.group.leader().await?);
        leader.kill().await?;
        wait_for(env, "a second attempt", |record| record["attempts"] == 2).await?;
        leader.launch(env.run_dir)?;
        env.group.wait_ready().await?;
    }
    let record = env.group.json(&["reseed", &address, "--cancel"]).await?;
    ensure!(record["status"] == "cancelled" && record["incomplete"] == true, "{record}");
    ensure_out_of_service(env, &proxy, &recipient, "half_copied").await?;

    env.log_action("the half-copied server and all nodes restart");
    recipient.kill().await?;
    env.group.kill_all().await?;
    recipient.boot(env.run_dir).await?;
    env.group.nodes.iter().try_for_each(|node| node.launch(env.run_dir))?;
    env.group.wait_ready().await?;
    ensure_out_of_service(env, &proxy, &recipient, "half_copied").await?;

    start_slow_copy(env, &recipient).await?;
    let old = env.primary();
    env.group.wait_ackers_known(&old.address()).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.await_recovery(&[old.number, RECIPIENT], since).await?;
    ensure!(env.record.outcome == Outcome::Recovered && env.primary != RECIPIENT, "{}", env.record.reason);
    finish(env, &recipient, 1).await.map(drop)
}

/// Promotes the recipient while the leader is held before its first step. The reseed must change nothing.
async fn promote_during_reseed(env: &mut TestEnv<'_>, recipient: &Server) -> Result<()> {
    env.mark_fault();
    start(env, recipient).await?;
    pause::wait_for_pause(env, "reseed_leaving_semi_sync:before").await?;
    switch_to(env, RECIPIENT).await?;
    pause::release_pause(env)?;
    ensure!(env.primary == RECIPIENT, "{}", env.record.reason);
    let record = wait_for(env, "the reseed to fail", |record| record["status"] == "failed").await?;
    let message = record["message"].as_str().unwrap_or_default();
    ensure!(message.contains("is the primary") && record["attempts"] == 0, "{record}");
    ensure!(recipient.is_read_only().await == Some(false), "the reseed has fenced the primary");
    switch_to(env, 1).await?;
    ensure!(env.primary == 1, "{}", env.record.reason);
    Ok(())
}

/// Returns whether the proxy sends any of several readers to the server.
async fn has_readers(env: &TestEnv<'_>, proxy: &Proxy, server: &Server) -> Result<bool> {
    let (mut readers, mut ids) = (Vec::new(), Vec::new());
    for _ in 0..READERS {
        let mut reader = proxy.app(env);
        ids.extend(reader.value("SELECT @@server_id").await?);
        // Open connections count towards a replica's load, so the next reader goes elsewhere.
        readers.push(reader);
    }
    Ok(ids.contains(&server.server_id().to_string()))
}

async fn ensure_out_of_service(env: &TestEnv<'_>, proxy: &Proxy, server: &Server, stage: &str) -> Result<()> {
    let (address, primary) = (server.address(), env.primary().address());
    let member = member(env, server).await?;
    ensure!(member["state"] == "quarantined" && member["standing_order"] == stage, "{member}");
    ensure!(!has_readers(env, proxy, server).await?, "{server} gets readers while it is {stage}");
    ensure!(server.channels().await.is_empty(), "{server} has a channel, so it could acknowledge");
    for command in [
        &["confirm", &address][..],
        &["switchover", &primary, "--to", &address],
        &["move", &address, "--below", &primary],
    ] {
        let (code, output) = env.group.run_json(command).await?;
        ensure!(code == 1, "{command:?} ended with {code} while {server} is {stage}: {output}");
    }
    Ok(())
}
