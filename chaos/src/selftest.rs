//! Tests the harness itself, without Quorate: servers replicate, the client writes, and faults take effect.

use crate::{
    client::{Client, mixed::LARGE_BYTES},
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    gather, install,
    net::{Net, firewall::Cut, reexec},
    run_dir::RunDir,
    server::Server,
    topology::{Topology, TopologySpec},
    wait,
    watch::{ServerState, Watch},
};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the self-test for each flavor. With `partitions` it also tests the packet filters, which need a
/// namespace.
pub async fn run(run: &RunDir, flavors: &[Flavor], partitions: bool) -> Result<()> {
    for flavor in flavors {
        let began = Instant::now();
        test_flavor(run, *flavor, partitions).await.with_context(|| format!("selftest of {flavor}"))?;
        println!("selftest {flavor}: ok in {:.1} s", began.elapsed().as_secs_f64());
    }
    Ok(())
}

async fn test_flavor(run: &RunDir, flavor: Flavor, partitions: bool) -> Result<()> {
    let install = install::ensure(flavor)?;
    let net = if partitions { Net::namespaces()? } else { Net::loopback() };
    let began = Instant::now();
    let topology = Topology::start(run, &install, &net, &TopologySpec::default(), flavor.name()).await?;
    println!("selftest {flavor}: 1 primary and 3 replicas in {:.2} s", began.elapsed().as_secs_f64());

    check_settings(&topology.server(2)).await?;

    let mut client = Client::start(&topology, EvidenceLevel::Full);
    client.add_mixed_sessions(&topology, Some(Duration::ZERO), &Default::default());
    let watch = Watch::start(&topology, EvidenceLevel::Full);
    wait::until("200 acknowledged writes", TIMEOUT, async || (client.count() >= 200).then_some(())).await?;
    // These are a short, an idle and a large transaction, and DDL.
    wait::until("a commit of each kind in the mixed workload", TIMEOUT, async || {
        let committed = client.transactions().into_iter().filter(|transaction| transaction.ack.is_some());
        (committed.map(|transaction| transaction.rows).collect::<BTreeSet<_>>().len() == 4).then_some(())
    })
    .await?;
    let logged = topology
        .server(1)
        .binlogs()
        .iter()
        .flat_map(|file| file.metadata())
        .map(|file| file.len())
        .sum::<u64>();
    ensure!(logged > LARGE_BYTES, "the large transaction has left only {logged} bytes in the binlog");
    let sql =
        topology.server(2).app(Duration::from_secs(2)).exec("INSERT INTO app.writes VALUES (-1, 0)").await;
    ensure!(sql.is_err(), "a replica accepted an application's write");

    let primary = topology.server(1);
    freeze(&topology, &client).await?;
    if partitions {
        cut(&topology, &client).await?;
    }
    let killed = Instant::now();
    primary.kill().await?;
    wait::until("the poller to notice that the primary is down", TIMEOUT, async || {
        watch.first(1, ServerState::Silent, killed)
    })
    .await?;
    primary.launch(run)?;
    primary.wait_until_responding().await?;
    ensure!(primary.is_read_only().await == Some(true), "the restarted primary should be read-only");
    primary.make_writable().await?;
    let restarted = Instant::now();
    wait::until("writes after the restart", TIMEOUT, async || {
        client.acks().iter().any(|a| a.sent > restarted).then_some(())
    })
    .await?;

    let (acks, transactions) = client.stop().await;
    topology.wait_equal(&primary, &topology.others(1), TIMEOUT).await?;
    for server in &topology.servers {
        let there: BTreeSet<String> =
            server.root(TIMEOUT).column("SELECT id FROM app.writes").await?.into_iter().collect();
        let lost = acks.iter().filter(|a| !there.contains(&a.id.to_string())).count();
        ensure!(lost == 0, "{server} lacks {lost} of {} acknowledged writes", acks.len());
        let (counts, ddl) = (gather::row_counts(server).await?, gather::ddl_ids(server).await?);
        for transaction in transactions.iter().filter(|transaction| transaction.ack.is_some()) {
            let is_held =
                ddl.contains(&transaction.id) || counts.get(&transaction.id) == Some(&transaction.rows);
            ensure!(is_held, "{server} lacks {transaction:?}");
        }
    }
    ensure!(acks.iter().all(|a| a.server == 1), "a server other than the primary acknowledged a write");
    let written: BTreeSet<i64> = gather::commits(&topology)?.iter().map(|commit| commit.id).collect();
    let unwritten = acks.iter().filter(|ack| !written.contains(&ack.id)).count();
    ensure!(unwritten == 0, "{unwritten} acknowledged writes were not found in the binlogs");
    Ok(())
}

/// Checks a sample of the production guide's settings and of the vendor's defaults on a running server.
async fn check_settings(server: &Server) -> Result<()> {
    let own = match server.flavor() {
        Flavor::Mysql => "@@super_read_only AND @@performance_schema",
        Flavor::Mariadb => "@@gtid_strict_mode AND @@binlog_format='MIXED'",
    };
    let condition = format!("{own} AND @@sync_binlog=1 AND CONCAT(@@innodb_doublewrite) IN ('1', 'ON')");
    let holds = server.root(TIMEOUT).value(&format!("SELECT {condition}")).await?;
    ensure!(holds.as_deref() == Some("1"), "{server} does not run with {condition}");
    Ok(())
}

/// Checks that a frozen primary acknowledges nothing, and continues after SIGCONT.
async fn freeze(topology: &Topology, client: &Client) -> Result<()> {
    let primary = topology.server(1);
    primary.signal(Signal::STOP)?;
    primary.process().context("no process")?.wait_stopped().await?;
    let stopped = Instant::now();
    wait::until("the client to drop its connection", TIMEOUT, async || client.is_searching().then_some(()))
        .await?;
    let late = client.acks().iter().filter(|a| a.sent > stopped).count();
    ensure!(late == 0, "a stopped server acknowledged {late} writes");
    primary.signal(Signal::CONT)?;
    wait::until("writes after SIGCONT", TIMEOUT, async || {
        client.acks().iter().any(|a| a.sent > stopped).then_some(())
    })
    .await
}

/// Checks that a partitioned primary acknowledges nothing, and continues after the partition heals.
async fn cut(topology: &Topology, client: &Client) -> Result<()> {
    ensure!(reexec::is_inside(), "not in a namespace");
    let cut = Cut::isolate(&topology.server(1).host)?;
    let installed = Instant::now();
    cut.wait_for_drop().await?;
    let late = client.acks().iter().filter(|a| a.sent > installed).count();
    ensure!(late == 0, "a server that was cut off acknowledged {late} writes");
    cut.heal()?;
    wait::until("writes after healing", TIMEOUT, async || {
        client.acks().iter().any(|a| a.sent > installed).then_some(())
    })
    .await
}
