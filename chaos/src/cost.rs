//! `cargo chaos cost`: measures CPU, wake-ups and memory of each node while the clusters are healthy and
//! idle.

use crate::{
    flavor::Flavor,
    group::Group,
    install,
    net::Net,
    node::NodeSpec,
    process::{Proc, run, status_number},
    product::Product,
    run_dir::RunDir,
    topology::{Topology, TopologySpec},
};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

/// The parameters of a measurement.
pub struct Cost {
    pub flavor: Flavor,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of clusters.
    pub clusters: usize,
    /// The topology of each cluster.
    pub shape: TopologySpec,
    /// Duration of the measurement.
    pub seconds: u64,
    /// The binary.
    pub product: Product,
}

impl Cost {
    /// Starts servers and nodes, lets them settle, measures, and prints one line per node.
    pub async fn measure(&self, run_dir: &RunDir) -> Result<()> {
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        let shape = TopologySpec { clusters: self.clusters, ..self.shape.clone() };
        let mut topologies = Vec::new();
        for number in 1..=self.clusters {
            topologies.push(Topology::start(run_dir, &install, &net, &shape, &format!("c{number}")).await?);
        }
        let group = Group::start(run_dir, &net, NodeSpec::plain(&self.product), self.nodes, "cost").await?;
        group.init().await?;
        group.allow_failovers_without_semi_sync().await?;
        for topology in &topologies {
            group.discover(topology, &topology.server(1).address()).await?;
        }
        // Leave out the cost of discovery.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let ticks: f64 = run("getconf", &["CLK_TCK"])?.trim().parse()?;
        let leader = group.leader().await?;
        let began = Instant::now();
        let mut before = Vec::new();
        for node in &group.nodes {
            let process = node.process().context("a node is not running")?;
            before.push((cpu_ticks(&process)?, context_switches(&process)?));
        }
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        let servers: usize = topologies.iter().map(|t| t.servers.len()).sum();
        for (node, (ticks_before, switches_before)) in group.nodes.iter().zip(before) {
            let process = node.process().context("a node is not running")?;
            let seconds = began.elapsed().as_secs_f64();
            let percent = 100.0 * (cpu_ticks(&process)? - ticks_before) / ticks / seconds;
            let wakes = (context_switches(&process)? - switches_before) / seconds;
            let role = if node.id == leader { "leader" } else { "follower" };
            println!(
                "cost {} {} servers={servers} node={} ({role}): cpu {percent:.2} % of a core, {wakes:.0} wake-ups/s, \
                 rss {:.1} MiB ({:.1} anonymous), {} threads, over {} s, commit {}",
                self.flavor,
                self.product.profile,
                node.id,
                status(&process, "VmRSS")? / 1024.0,
                status(&process, "RssAnon")? / 1024.0,
                status(&process, "Threads")?,
                self.seconds,
                self.product.commit,
            );
        }
        Ok(())
    }
}

/// Returns the user and system time used so far, in clock ticks.
fn cpu_ticks(process: &Proc) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{}/stat", process.pid()))?;
    let rest = text.rsplit_once(')').context("no name in stat")?.1;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    // utime and stime are fields 14 and 15 in proc(5), and `fields` starts at field 3.
    Ok(fields[11].parse::<f64>()? + fields[12].parse::<f64>()?)
}

/// Returns a number from the process's status file. Sizes are in KiB.
fn status(process: &Proc, key: &str) -> Result<f64> {
    status_number(&format!("/proc/{}/status", process.pid()), key)
}

/// Returns the number of voluntary context switches of all threads of the process.
fn context_switches(process: &Proc) -> Result<f64> {
    let mut sum = 0.0;
    for thread in std::fs::read_dir(format!("/proc/{}/task", process.pid()))? {
        let file = thread?.path().join("status");
        sum += status_number(&file.display().to_string(), "voluntary_ctxt_switches")?;
    }
    Ok(sum)
}
