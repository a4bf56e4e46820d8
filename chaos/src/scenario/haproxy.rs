//! Applications that reach the primary through HAProxy, using the sample configuration.

use super::{Scenario, planned, primary_faults};
use crate::{
    certificates,
    install::{self, bundle::Bundle},
    paths,
    process::{Proc, ProcessSpec},
    record::Outcome,
    sql::Db,
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;

pub const ALL: &[Scenario] = &[
    Scenario::new(
        "haproxy-follows",
        "Applications behind HAProxy, with the sample configuration, resume writing after the \
         primary changes",
        |env| Box::pin(haproxy_follows(env)),
    )
    .with_variants(&["kill", "freeze", "switchover"])
    .with_two_writers()
    .with_http(),
    Scenario::new(
        "haproxy-without-nodes",
        "Applications behind HAProxy notice nothing when one node freezes, and then all nodes are stopped",
        |env| Box::pin(haproxy_without_nodes(env)),
    )
    .with_outcomes(&[Outcome::Nothing])
    .with_http(),
];

/// How long applications are watched after each fault. HAProxy's checks give up on the nodes well within it.
const WATCH_FOR: Duration = Duration::from_secs(3);

async fn haproxy_without_nodes(env: &mut TestEnv<'_>) -> Result<()> {
    let (haproxy, writer) = start_writing(env).await?;
    reads_go_to_replicas(env, &haproxy).await?;
    let leader = env.group.leader().await?;
    let follower = env.group.node(leader % 3 + 1);
    env.mark_fault();
    follower.signal(Signal::STOP)?;
    env.confirm_fault();
    expect_service(env, &haproxy, &writer, "one node was frozen").await?;
    env.group.kill_all().await?;
    expect_service(env, &haproxy, &writer, "all nodes were stopped").await?;
    for node in &env.group.nodes {
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await?;
    env.group.wait_settled(&env.primary().address(), env.topology.servers.len()).await?;
    env.assert_no_recovery_for(Duration::from_secs(1)).await?;
    expect_no_errors(env, &writer, "the nodes started again");
    Ok(())
}

/// Checks that the open connection keeps writing, and that new connections reach the primary and the replicas.
async fn expect_service(
    env: &mut TestEnv<'_>,
    haproxy: &Haproxy,
    writer: &Writer,
    fault: &str,
) -> Result<()> {
    let until = Instant::now() + WATCH_FOR;
    wait::until(&format!("writes through HAProxy after {fault}"), Duration::from_secs(30), async || {
        writer.acks().last().filter(|ack| ack.at > until).map(drop)
    })
    .await?;
    let reached = application(env, haproxy.writes).value("SELECT @@server_id").await?;
    if reached != Some(env.primary().server_id().to_string()) {
        env.record.violations.push(format!("a writer reached server {reached:?} after {fault}"));
    }
    expect_no_errors(env, writer, fault);
    reads_go_to_replicas(env, haproxy).await
}

fn expect_no_errors(env: &mut TestEnv<'_>, writer: &Writer, fault: &str) {
    let errors = std::mem::take(&mut lock(&writer.results).1);
    if errors > 0 {
        env.record.violations.push(format!("{errors} writes through HAProxy failed after {fault}"));
    }
}

/// Starts HAProxy and an application behind it, and waits until the application writes.
async fn start_writing(env: &TestEnv<'_>) -> Result<(Haproxy, Writer)> {
    env.primary().admin(&["CREATE TABLE app.behind (id BIGINT PRIMARY KEY, server BIGINT NOT NULL)"]).await?;
    let haproxy = Haproxy::start(env).await?;
    let writer = Writer::start(application(env, haproxy.writes));
    wait::until("writes through HAProxy", Duration::from_secs(30), async || {
        (writer.acks().len() >= 100).then_some(())
    })
    .await?;
    // The application started before HAProxy was ready.
    lock(&writer.results).1 = 0;
    Ok((haproxy, writer))
}

/// The application has no timeout and gets no notification, so HAProxy must close its connections to the old
/// primary.
async fn haproxy_follows(env: &mut TestEnv<'_>) -> Result<()> {
    let (haproxy, writer) = start_writing(env).await?;
    match env.record.variant.as_str() {
        "freeze" => primary_faults::freeze(env).await?,
        "switchover" => {
            env.mark_fault();
            env.confirm_fault();
            planned::switch_to(env, 2).await?;
        }
        _ => primary_faults::kill(env).await?,
    }
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    let since = env.fault_at.context("the time of the fault was not recorded")?;
    wait::until("a write through HAProxy after the change", Duration::from_secs(30), async || {
        let before = writer.acks().iter().filter(|ack| ack.at > since).count();
        (before >= 100).then_some(())
    })
    .await?;
    let (acks, errors) = writer.stop();
    let gap = acks.windows(2).filter(|pair| pair[1].at > since).map(|pair| pair[1].at - pair[0].at).max();
    let gap = gap.unwrap_or_default().as_millis();
    env.record.notes.push(format!("behind HAProxy: {gap} ms without a write, {errors} errors"));
    check_routing(env, &acks).await?;
    reads_go_to_replicas(env, &haproxy).await
}

/// Checks that no write went to another server after the new primary took its first.
async fn check_routing(env: &mut TestEnv<'_>, acks: &[Ack]) -> Result<()> {
    let primary = env.primary();
    let mut root = primary.root(Duration::from_secs(5));
    let server_id = root.value("SELECT @@server_id").await?.context("the server returned no server_id")?;
    let row_ids =
        root.column(&format!("SELECT id FROM app.behind WHERE server={server_id} ORDER BY id")).await?;
    let first: i64 = row_ids.first().context("the new primary took no write through HAProxy")?.parse()?;
    let strays = acks.iter().filter(|ack| ack.id > first && !row_ids.contains(&ack.id.to_string())).count();
    if strays > 0 {
        let what = format!("{strays} writes through HAProxy went elsewhere after the new primary took one");
        env.record.violations.push(what);
    }
    Ok(())
}

/// Checks that connections to the read port reach a replica, and never the primary.
async fn reads_go_to_replicas(env: &mut TestEnv<'_>, haproxy: &Haproxy) -> Result<()> {
    let primary = env.primary().server_id().to_string();
    // The sample configuration drops a replica after three failed checks, so the promoted one stays for a moment.
    let dropped = wait::until("HAProxy to drop the promoted replica", Duration::from_secs(2), async || {
        let mut held = Vec::new();
        for _ in &env.topology.servers {
            // Open connections make `leastconn` try each server.
            let mut db = application(env, haproxy.reads);
            db.value("SELECT @@server_id").await.ok().flatten().filter(|id| *id != primary)?;
            held.push(db);
        }
        Some(())
    });
    drop(dropped.await);
    let mut reached = Vec::new();
    wait::until("a read through HAProxy", Duration::from_secs(30), async || {
        let mut db = application(env, haproxy.reads);
        db.value("SELECT @@server_id").await.ok().flatten().map(|id| reached.push(id))
    })
    .await?;
    for _ in 0..10 {
        let mut db = application(env, haproxy.reads);
        reached.extend(db.value("SELECT @@server_id").await?);
    }
    if reached.contains(&primary) {
        env.record.violations.push("HAProxy routed a reader to the primary".into());
    }
    Ok(())
}

/// Returns an application's connection, with a timeout too long to matter in the scenario.
fn application(env: &TestEnv<'_>, port: u16) -> Db {
    env.primary().app_via_port(port, Duration::from_secs(60))
}

/// A real HAProxy process that uses the sample configuration, with this run's addresses filled in.
struct Haproxy {
    writes: u16,
    reads: u16,
    _process: Proc,
}

impl Haproxy {
    async fn start(env: &TestEnv<'_>) -> Result<Haproxy> {
        let program = install::program(&Bundle::haproxy(), "haproxy")?;
        let (writes, reads, checks) = (env.net.port(3306), env.net.port(3307), env.net.port(7300));
        let sample = std::fs::read_to_string(paths::root().join("deploy/haproxy/haproxy.cfg"))?;
        let mut text = sample
            // This host may not open that many files.
            .replace("maxconn 10000", "maxconn 1000")
            .replace("127.0.0.1:3306", &format!("127.0.0.1:{writes}"))
            .replace("127.0.0.1:3307", &format!("127.0.0.1:{reads}"))
            .replace("127.0.0.1:7300", &format!("127.0.0.1:{checks}"))
            .replace("127.0.0.1:7299", &format!("127.0.0.1:{}", env.net.port(7299)))
            .replace("port 7300", &format!("port {checks}"));
        // The sample has three servers and three nodes, and its cluster is called `orders`.
        for (name, server) in (1..=3).map(|n| format!("db{n}.example:3306")).zip(&env.topology.servers) {
            text = text.replace(&name, &server.address());
        }
        let tls = match env.record.tls {
            true => {
                let ca = certificates::issue(env.run_dir.path(), "haproxy", &["haproxy".into()])?.ca;
                format!(" ssl verify required ca-file {} check-ssl", ca.display())
            }
            false => String::new(),
        };
        for (name, node) in (1..=3).map(|n| format!("quorate{n}.example:7301 check")).zip(&env.group.nodes) {
            text = text.replace(&name, &format!("{} check{tls}", node.http_endpoint()));
        }
        if text.contains(".example:") {
            bail!("the sample has addresses that this run did not replace:\n{text}");
        }
        env.group.json(&["alias", &env.primary().address(), "orders"]).await?;
        let file = env.run_dir.path().join("haproxy.cfg");
        std::fs::write(&file, text)?;
        let start = ProcessSpec {
            name: "haproxy".into(),
            program,
            args: vec!["-db".into(), "-f".into(), file.into()],
            env: Vec::new(),
            log: env.run_dir.path().join("haproxy.log"),
            namespace: None,
        };
        let process = Proc::start(env.run_dir, start)?;
        Ok(Haproxy { writes, reads, _process: process })
    }
}

/// One acknowledged write.
#[derive(Clone, Copy)]
struct Ack {
    id: i64,
    at: Instant,
}

/// An application that inserts one row after another through HAProxy.
struct Writer {
    /// The acknowledged writes and the number of errors.
    results: Arc<Mutex<(Vec<Ack>, u32)>>,
    task: AbortHandle,
}

impl Writer {
    fn start(mut db: Db) -> Writer {
        let results = Arc::new(Mutex::new((Vec::new(), 0)));
        let task_results = results.clone();
        let write = async move {
            for id in 1..i64::MAX {
                let done = db.exec(&format!("INSERT INTO app.behind VALUES ({id}, @@server_id)")).await;
                match done {
                    Ok(()) => lock(&task_results).0.push(Ack { id, at: Instant::now() }),
                    Err(_) => lock(&task_results).1 += 1,
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        Writer { results, task: tokio::spawn(write).abort_handle() }
    }

    fn acks(&self) -> Vec<Ack> {
        lock(&self.results).0.clone()
    }

    /// Stops the application and returns its acknowledged writes and its number of errors.
    fn stop(self) -> (Vec<Ack>, u32) {
        self.task.abort();
        lock(&self.results).clone()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock(results: &Mutex<(Vec<Ack>, u32)>) -> MutexGuard<'_, (Vec<Ack>, u32)> {
    results.lock().unwrap_or_else(PoisonError::into_inner)
}
