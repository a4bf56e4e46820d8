//! Scenarios in which commits or replicas stall while the servers still respond. Servers are numbered from 1,
//! and server 1 is the initial primary.

use super::{Scenario, repairs::REPAIR_TIMEOUT};
use crate::{
    client::Workload,
    flavor::Flavor,
    harness_error::harness_failure,
    process,
    record::Outcome,
    server::Server,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "full-binlog-disk",
        "The primary's binlog disk is full: a problem is reported, the primary is replaced, and no \
         waiting commit succeeds",
        |env| Box::pin(full_binlog_disk(env)),
    )
    .with_variants(&["busy", "idle", "semi-sync, busy"])
    .in_namespaces()
    .losing_nothing()
    .with_workload(Workload::NothingLarge, "a large transaction would fill the small disk too early")
    .before_discovery(|env| Box::pin(move_binlog(env))),
    Scenario::new(
        "commits-behind-a-lock",
        "A backup's lock blocks every commit for longer than the failover delay: nothing may happen",
        |env| Box::pin(commits_behind_a_lock(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new(
        "full-relay-log-disk",
        "A replica's relay log disk is full: a problem is reported, probes do not pile up, and a \
         failover proceeds without the replica",
        |env| Box::pin(full_relay_log_disk(env)),
    )
    .in_namespaces()
    .with_topology(|shape| shape.settings.semi_sync = None)
    .with_workload(Workload::NothingLarge, "a large transaction would fill the small disk too early")
    .before_discovery(|env| Box::pin(move_relay_log(env))),
    Scenario::new(
        "frozen-source",
        "An intermediate source in downtime freezes: its replicas get a new source that is not in downtime",
        |env| Box::pin(frozen_source(env)),
    )
    .with_variants(&["fast heartbeat", "slow heartbeat"])
    .with_outcomes(&[Outcome::Nothing])
    .with_topology(|shape| (shape.replicas, shape.second_tier_replicas) = (2, 2)),
];

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The README promises at most four connections for each node.
const CONNECTIONS_PER_NODE: usize = 4;

/// A separate file system for one server's logs.
struct LogDisk(PathBuf);

impl LogDisk {
    fn for_server(server: &Server) -> Self {
        Self(server.general_log().with_file_name(".log-disk"))
    }

    /// Mounts the file system, and restarts the server with `option` pointing into it.
    async fn attach(env: &TestEnv<'_>, server: &Server, option: &str) -> Result<()> {
        let Self(root) = Self::for_server(server);
        std::fs::create_dir_all(&root)?;
        process::run("mount", &["-t", "tmpfs", "-o", "size=32m", "tmpfs", &root.display().to_string()])
            .map_err(|error| harness_failure(format!("mounting a small file system: {error:#}")))?;
        server.kill().await?;
        server.add_options(
            "the log needs a disk that can be filled",
            [format!("{option}={}", root.join("log").display())],
        );
        server.launch(env.run_dir)?;
        server.wait_until_responding().await
    }

    fn fill(&self) -> Result<()> {
        let mut filler = std::fs::File::create(self.0.join("filler"))?;
        match std::io::copy(&mut std::io::repeat(0), &mut filler) {
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
            other => Err(harness_failure(format!("filling a disk: {other:?}"))),
        }
    }

    /// Copies the binlogs to the data directory, where the checks read them, after those that are there
    /// already.
    fn save_binlogs(&self, server: &Server) -> Result<()> {
        for entry in std::fs::read_dir(&self.0)? {
            let path = entry?.path();
            if let Some(number) = path.extension().and_then(|number| number.to_str()?.parse::<u64>().ok()) {
                std::fs::copy(&path, server.general_log().with_file_name(format!("binlog.9{number:05}")))?;
            }
        }
        Ok(())
    }

    /// Kills the server and unmounts the file system, which discards the logs.
    async fn detach(self, server: &Server) -> Result<()> {
        if server.process().is_some_and(|process| !process.ended()) {
            server.kill().await?;
        }
        process::run("umount", &["--lazy", &self.0.display().to_string()]).map(drop)
    }
}

async fn move_binlog(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    LogDisk::attach(env, &primary, "--log-bin").await?;
    for replica in &env.topology.servers[1..] {
        replica.admin(&[replica.flavor().stop_replica()]).await?;
        replica.follow(&env.topology.initial_source(replica.number), "").await?;
    }
    env.topology.configure_first_primary().await
}

async fn move_relay_log(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    let reset = if replica.flavor() == Flavor::Mysql { "RESET REPLICA ALL" } else { "RESET SLAVE ALL" };
    replica.admin(&[replica.flavor().stop_replica(), reset]).await?;
    LogDisk::attach(env, &replica, "--relay-log").await?;
    replica.follow(&env.primary(), "").await
}

/// Returns the problems of a server.
async fn problems_of(env: &TestEnv<'_>, server: &Server) -> Result<Vec<Value>> {
    let problems = env.group.json(&["problems"]).await?;
    let all = problems.as_array().context("a list of problems")?.iter();
    Ok(all.filter(|problem| problem["server"] == server.address()).cloned().collect())
}

/// Waits until a majority of the nodes report one of `codes` for a server.
async fn await_problem(env: &TestEnv<'_>, server: &Server, codes: &[&str]) -> Result<()> {
    let is_expected = |problem: &Value| {
        let nodes = problem["nodes"].as_array().map_or(0, Vec::len);
        codes.iter().any(|code| problem["code"] == *code) && nodes > env.voters / 2
    };
    wait::every(POLL_INTERVAL, &format!("one of {codes:?} on {server}"), REPAIR_TIMEOUT, async || {
        problems_of(env, server).await.ok()?.iter().any(is_expected).then_some(())
    })
    .await
}

/// Sets the shortest useful failover delay.
pub async fn shorten_failover_delay(env: &TestEnv<'_>) -> Result<()> {
    wait::every(POLL_INTERVAL, "the policy to be accepted", REPAIR_TIMEOUT, async || {
        env.group.json_with_retry(&["policy", "set", "failover_stalled_commits_ms=4000"]).await.ok().map(drop)
    })
    .await
}

async fn full_binlog_disk(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let disk = LogDisk::for_server(&primary);
    shorten_failover_delay(env).await?;
    if env.record.variant == "idle" {
        env.client().pause_writes(true).await;
        let mut root = primary.root(REPAIR_TIMEOUT);
        wait::every(POLL_INTERVAL, "the first probe write", REPAIR_TIMEOUT, async || {
            root.value("SELECT at FROM quorate.write_probe").await.ok()?.map(drop)
        })
        .await?;
    }
    let since = env.mark_fault();
    disk.fill()?;
    env.confirm_fault();
    await_problem(env, &primary, &["PrimaryCannotCommit"]).await?;
    env.log_action(format!("the problem was raised after {} ms", millis(since.elapsed())));
    env.client().pause_writes(false).await;
    // This client would wait for its commit for as long as it takes.
    let mut blocked_client = primary.app(2 * REPAIR_TIMEOUT);
    let waiting = blocked_client.exec("INSERT INTO app.writes (id, at_ms) VALUES (-1, 0)");
    let (commit_result, recovered) =
        tokio::join!(async { (waiting.await, Instant::now()) }, env.await_recovery(&[1], since));
    recovered?;
    let first_elsewhere = env.client().first_elsewhere(1, since);
    if commit_result.0.is_ok() || first_elsewhere.is_some_and(|write| write.at < commit_result.1) {
        env.record.violations.push("a waiting client was not disconnected before the promotion".into());
    }
    disk.save_binlogs(&primary)?;
    disk.detach(&primary).await
}

async fn commits_behind_a_lock(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    shorten_failover_delay(env).await?;
    let since = env.mark_fault();
    let lock = primary.hold(&["FLUSH TABLES WITH READ LOCK"]).await?;
    env.confirm_fault();
    while since.elapsed() < Duration::from_secs(6) {
        env.assert_no_recovery_for(5 * POLL_INTERVAL).await?;
        let problems = problems_of(env, &primary).await?;
        let is_stall = |problem: &Value| problem["code"] == "PrimaryCannotCommit";
        ensure!(
            !problems.iter().any(is_stall),
            "a backup's lock was mistaken for stalled commits: {problems:?}"
        );
    }
    drop(lock);
    let before = env.client().count();
    wait::until("commits to resume", REPAIR_TIMEOUT, async || (env.client().count() > before).then_some(()))
        .await
}

async fn full_relay_log_disk(env: &mut TestEnv<'_>) -> Result<()> {
    let replica = env.topology.server(2);
    let disk = LogDisk::for_server(&replica);
    let filled = env.mark_fault();
    disk.fill()?;
    env.confirm_fault();
    // On MariaDB the status queries hang, so the replica does not answer.
    await_problem(env, &replica, &["StalledReplica", "UnreachableReplica"]).await?;
    // Probes that pile up would add a connection for each node every second or two.
    env.assert_no_recovery_for(Duration::from_secs(12).saturating_sub(filled.elapsed())).await?;
    let count = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='quorate'";
    let connections: usize = replica.root(REPAIR_TIMEOUT).value(count).await?.unwrap_or_default().parse()?;
    if connections > CONNECTIONS_PER_NODE * env.voters {
        env.record.violations.push(format!("the nodes hold {connections} connections to the replica"));
    }
    let since = env.mark_fault();
    env.primary().kill().await?;
    wait::until("a client write on another server", REPAIR_TIMEOUT, async || {
        env.client().first_elsewhere(1, since)
    })
    .await?;
    // The recovery would go on trying to repoint the replica for a while.
    disk.detach(&replica).await?;
    env.await_recovery(&[1, 2], since).await
}

async fn frozen_source(env: &mut TestEnv<'_>) -> Result<()> {
    let (primary, source, sibling) = (env.primary(), env.topology.server(2), env.topology.server(3));
    let replicas = [4, 5].map(|number| env.topology.server(number));
    if env.record.variant == "slow heartbeat" {
        let flavor = env.topology.flavor;
        let change =
            flavor.change_source(&source.host.ip.to_string(), source.port, Duration::from_secs(30), "");
        for replica in &replicas {
            replica.admin(&[flavor.stop_replica(), &change, &flavor.start_replica("")]).await?;
            env.topology.wait_follows(replica, &source, REPAIR_TIMEOUT).await?;
        }
    }
    for server in [&source, &sibling] {
        env.group
            .json_with_retry(&["downtime", &server.address(), "--for", "10m", "--why", "upgrade"])
            .await?;
    }
    let since = env.mark_fault();
    source.signal(Signal::STOP)?;
    env.confirm_fault();
    for replica in &replicas {
        // Without heartbeats or missing transactions as evidence, the receivers would notice after 60 s.
        wait::every(
            POLL_INTERVAL,
            &format!("{replica} to leave the frozen source"),
            REPAIR_TIMEOUT / 2,
            async || {
                let channel = replica.replica_status().await?;
                (channel.source != source.address() && channel.is_running()).then_some(())
            },
        )
        .await?;
        ensure!(replica.follows(&primary.address()).await, "{replica} does not replicate from the primary");
    }
    env.log_action(format!("the replicas were moved after {} ms", millis(since.elapsed())));
    source.signal(Signal::CONT)?;
    env.assert_no_recovery_for(5 * POLL_INTERVAL).await
}
