//! `cargo chaos soak`: runs three nodes under a steady stream of changes, failovers, changes of leader and clients, and
//! compares their resources in the second and the last quarter. Only node 3 is restarted, so that a leak shows on the others.

use crate::{
    flavor::Flavor,
    group::Group,
    install,
    net::Net,
    node::{Node, NodeSpec},
    process::{run, status_number},
    product::Product,
    run_dir::RunDir,
    topology::{Topology, TopologySpec},
    wait,
};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROUND: Duration = Duration::from_secs(60);
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
const WITHIN: Duration = Duration::from_secs(90);

pub struct Soak {
    pub flavor: Flavor,
    pub shape: TopologySpec,
    pub during: Duration,
    pub product: Product,
}

/// The samples of each figure in each quarter.
#[derive(Default)]
struct Figures(BTreeMap<String, [Vec<f64>; 4]>);

impl Soak {
    pub async fn run(&self, run_dir: &RunDir) -> Result<()> {
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        let topology = Topology::start(run_dir, &install, &net, &self.shape, "soak").await?;
        let spec = NodeSpec { http: true, ..NodeSpec::plain(&self.product) };
        let group = Group::start(run_dir, &net, spec, 3, "soak").await?;
        group.init().await?;
        group.allow_failovers_without_semi_sync().await?;
        group.discover(&topology, &topology.server(1).address()).await?;
        // Both histories must reach their limits in the first quarter.
        group.json(&["policy", "set", "audit_keep=1000", "recoveries_keep=20"]).await?;
        let (began, mut figures, mut changes, mut failovers) = (Instant::now(), Figures::default(), 0, 0);
        while began.elapsed() < self.during {
            let until = Instant::now() + ROUND;
            let (program, flags) = group.client();
            let mut reader = Command::new(program);
            let mut reader = reader
                .args(flags)
                .args(["events", "--follow"])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
            let (disturbed, made) =
                tokio::join!(disturb(&group, &topology, run_dir), make_changes(&group, until));
            reader.kill()?;
            reader.wait()?;
            changes += made;
            let quarter = (began.elapsed().as_secs() * 4 / self.during.as_secs()).min(3) as usize;
            match disturbed {
                Ok(restart) => {
                    failovers += 1;
                    figures.add("node 3 restart, ms".into(), quarter, restart.as_secs_f64() * 1_000.0);
                }
                Err(error) => println!("a round failed: {error:#}"),
            }
            let shown: Result<Vec<String>> =
                group.nodes.iter().map(|node| figures.sample(node, quarter)).collect();
            println!("minute {}: {}", began.elapsed().as_secs() / 60, shown?.join("; "));
        }
        println!("{changes} changes, {failovers} failovers, term {}", group.term().await?);
        figures.print();
        Ok(())
    }
}

/// Changes the policy through each node in turn, over a new connection each time. Returns the number of changes.
async fn make_changes(group: &Group, until: Instant) -> usize {
    let mut made = 0;
    for (number, node) in group.nodes.iter().cycle().enumerate().take_while(|_| Instant::now() < until) {
        let (address, body) =
            (node.http_endpoint(), format!(r#"{{"enabled": true, "why": "change {number}"}}"#));
        let post = tokio::task::spawn_blocking(move || -> std::io::Result<bool> {
            let (mut socket, mut response) = (TcpStream::connect(&address)?, String::new());
            socket.set_read_timeout(Some(WITHIN))?;
            let head = "POST /api/v1/Operations/SetRecoveries HTTP/1.1\r\nContent-Type: application/json\r\nConnection: close";
            write!(socket, "{head}\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
            socket.read_to_string(&mut response)?;
            Ok(response.starts_with("HTTP/1.1 200"))
        });
        made += usize::from(matches!(post.await, Ok(Ok(true))));
        tokio::time::sleep(CHANGE_INTERVAL).await;
    }
    made
}

/// Changes the leader, restarts node 3, kills the primary and brings it back. Returns how long node 3 took to respond.
async fn disturb(group: &Group, topology: &Topology, run_dir: &RunDir) -> Result<Duration> {
    let every = Duration::from_millis(500);
    // The restart below changes the leader too if this fails.
    let _ = group.json(&["nodes", "transfer-leader"]).await;
    let node = group.node(3);
    node.kill().await?;
    let began = Instant::now();
    node.launch(run_dir)?;
    wait::every(Duration::from_millis(50), "node 3 to respond", WITHIN, async || {
        group.run(&[node.endpoint()], &["clusters", "--stale"], 10).await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;
    let restart = began.elapsed();
    let primary = async || Some(group.json(&["clusters"]).await.ok()?[0]["primary"].as_str()?.to_owned());
    let old = wait::every(every, "a primary", WITHIN, primary).await?;
    group.wait_settled(&old, topology.servers.len()).await?;
    let server =
        topology.servers.iter().find(|server| server.address() == old).context("an unknown primary")?;
    server.kill().await?;
    let replaced =
        wait::every(every, "a failover", WITHIN, async || primary().await.filter(|new| *new != old)).await;
    server.boot(run_dir).await?;
    let new = replaced?;
    // This also resets the circuit breaker.
    group.json_with_retry(&["ack", "--all", "--comment", "soak"]).await?;
    group.wait_settled(&new, topology.servers.len()).await?;
    Ok(restart)
}

impl Figures {
    fn add(&mut self, name: String, quarter: usize, value: f64) {
        self.0.entry(name).or_default()[quarter].push(value);
    }

    /// Samples a node's resources, and returns them as text.
    fn sample(&mut self, node: &Node, quarter: usize) -> Result<String> {
        let pid = node.process().context("a node is not running")?.pid();
        let memory = status_number(&format!("/proc/{pid}/status"), "RssAnon")? / 1024.0;
        let files = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64;
        let used = run("du", &["-sk", &node.data_dir().display().to_string()])?;
        let disk = used.split_whitespace().next().unwrap_or_default().parse::<f64>()? / 1024.0;
        for (name, value) in [("memory, MiB", memory), ("open files", files), ("disk, MiB", disk)] {
            self.add(format!("node {} {name}", node.id), quarter, value);
        }
        Ok(format!("{memory:.1} MiB, {files} files, {disk:.1} MiB on disk"))
    }

    fn print(&self) {
        let summary = |samples: &[f64]| {
            let mut sorted = samples.to_vec();
            sorted.sort_by(f64::total_cmp);
            let median = sorted.get(sorted.len() / 2).zip(sorted.last());
            median.map_or("-".to_owned(), |(median, max)| format!("{median:.1} ({max:.1})"))
        };
        println!("{:<24}{:>20}{:>20}", "median (maximum)", "second quarter", "last quarter");
        for (name, quarters) in &self.0 {
            println!("{name:<24}{:>20}{:>20}", summary(&quarters[1]), summary(&quarters[3]));
        }
    }
}
