//! A cluster that reseeds or rewinds its failed primaries without an operator.

use super::{
    POLL_INTERVAL, QUERY_TIMEOUT,
    steps::{ensure_restored, hosts, member, prepare},
};
use crate::{
    flavor::Flavor,
    record::Outcome,
    scenario::desired_state::acknowledges,
    server::Server,
    test_env::{RECOVER_WITHIN, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::time::Duration;

const HEAL_WITHIN: Duration = Duration::from_secs(120);
const POLICY: [&str; 5] =
    ["policy", "set", "auto_reseed_after_ms=500", "block_for_ms=1", "breaker_recoveries=1000"];

pub fn shape(shape: &mut TopologySpec) {
    shape.enable_semi_sync();
    (shape.replicas, shape.second_tier_replicas) = (2, 0);
}

pub async fn crashes(env: &mut TestEnv<'_>, count: usize) -> Result<()> {
    prepare(env).await?;
    env.group.json_with_retry(&POLICY).await?;
    for crash in 0..count {
        let old = env.primary();
        // Only a MariaDB server that has kept running, and that waits before it commits, shows what its clients did not see.
        let freezes = old.flavor() == Flavor::Mariadb;
        if freezes {
            old.exec_unlogged(&["SET GLOBAL rpl_semi_sync_master_wait_point=AFTER_SYNC"]).await?;
        }
        // Every other crash leaves it to chance whether a commit is waiting.
        if crash % 2 == 0 {
            strand_commit(&old).await?;
        }
        let since = env.mark_fault();
        match freezes {
            true => old.signal(Signal::STOP)?,
            false => old.kill().await?,
        }
        env.confirm_fault();
        env.await_recovery(&[old.number], since).await?;
        ensure!(env.record.outcome == Outcome::Recovered, "crash {crash}: {}", env.record.reason);
        old.preserve_binlogs()?;
        match freezes {
            true => old.signal(Signal::CONT)?,
            false => old.boot(env.run_dir).await.map(drop)?,
        }
        let healed =
            wait::every(POLL_INTERVAL, "the old primary to acknowledge commits", HEAL_WITHIN, async || {
                (member(env, &old).await.ok()?["state"] == "normal" && acknowledges(&old).await?)
                    .then_some(())
            });
        hosts(env)?.supervise(env, &old, healed).await.with_context(|| format!("crash {crash}"))?;
        ensure_restored(env, &old).await?;
        env.group.wait_ackers_known(&env.primary().address()).await?;
    }
    let reseeds = env.group.json(&["reseeds", "--limit", "100"]).await?;
    let done = reseeds.as_array().into_iter().flatten().filter(|record| record["status"] == "done").count();
    ensure!(done >= count / 2, "only {done} servers were reseeded: {reseeds}");
    env.record.reason = format!("{count} crashes, {done} automatic reseeds");
    Ok(())
}

pub fn shape_with_rows(topology: &mut TopologySpec) {
    shape(topology);
    topology.add_option_per_server("`quorate init` sets it", |_| "--binlog-format=ROW".into());
}

/// A primary crashes with a commit of its own, and is rewound with the default policy.
pub async fn rewinds(env: &mut TestEnv<'_>) -> Result<()> {
    let old = env.primary();
    let grants = if old.flavor() == Flavor::Mysql { "BINLOG_ADMIN" } else { "BINLOG REPLAY, BINLOG ADMIN" };
    let grant = format!("GRANT {grants}, REFERENCES ON *.* TO 'quorate'@'%'");
    old.admin(&[&grant]).await?;
    strand_commit(&old).await?;
    let since = env.mark_fault();
    old.kill().await?;
    env.confirm_fault();
    env.await_recovery(&[old.number], since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    old.preserve_binlogs()?;
    old.boot(env.run_dir).await?;
    wait::every(POLL_INTERVAL, "the old primary to be rewound", HEAL_WITHIN, async || {
        let last = env.group.json(&["reseeds"]).await.ok()?[0].clone();
        (last["method"] == "rewind" && last["status"] == "done" && last["saved"][1].is_object()).then_some(())
    })
    .await?;
    ensure_restored(env, &old).await?;
    old.exec_unlogged(&["ALTER USER 'repl'@'%' ACCOUNT UNLOCK"]).await?;
    env.record.reason = "the old primary was rewound".into();
    Ok(())
}

/// Disconnects the replicas, and returns once a commit waits that none of them has received.
async fn strand_commit(primary: &Server) -> Result<()> {
    primary.exec_unlogged(&["ALTER USER 'repl'@'%' ACCOUNT LOCK"]).await?;
    let mut root = primary.root(QUERY_TIMEOUT);
    // A commit that is already waiting may have been sent, and would keep the next one from the binlog.
    root.exec("FLUSH TABLES WITH READ LOCK").await?;
    let dumps = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER='repl'";
    for id in root.column(dumps).await? {
        root.exec(&format!("KILL {id}")).await?;
    }
    wait::until("the replicas to leave", RECOVER_WITHIN, async || {
        root.column(dumps).await.ok()?.is_empty().then_some(())
    })
    .await?;
    root.exec("UNLOCK TABLES").await?;
    wait::until("a waiting commit", RECOVER_WITHIN, async || {
        let rows = root.named_rows("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'").await.ok()?;
        (rows.first()?.get("Value")?.as_deref()? != "0").then_some(())
    })
    .await
}
