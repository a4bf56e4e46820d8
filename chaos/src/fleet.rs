//! `cargo chaos fleet`: measures real nodes that manage a large fleet of simulated servers (`chaos/farm`).
//!
//! Each fleet size gets new servers and nodes. The fleet is adopted, and the selected phases then run in the
//! order of [`Phase`]. A wrong outcome fails the command. A slow one only shows in the figures.

mod failures;
mod figures;
mod http;
mod overload;
pub mod servers;
mod steady;
mod usage;

use crate::{
    cli::{play::enter_namespace, run_interruptible},
    group::Group,
    harness_error::harness_failure,
    install,
    net::{Net, delay::Delay, reexec},
    node::{Node, NodeSpec},
    process,
    product::{Build, Product},
    run_dir::RunDir,
    test_env::millis,
    wait,
};
use anyhow::{Context, Result};
use chaos_farm::layout::{Layout, MAX_SERVERS, MEMBERS, PORT};
use clap::{Args, ValueEnum};
use figures::Figures;
use http::Connection;
use serde_json::{Value, json};
use servers::SimulatedServers;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The smallest fleet that has enough clusters for all phases.
const MIN_SERVERS: u64 = 100;
/// The number of primaries in the datacenter that is lost, unless that is more than half of them.
const LOST_PRIMARIES: usize = 100;

/// Arguments of `cargo chaos fleet`.
#[derive(Args)]
pub struct FleetArgs {
    /// Number of servers, in clusters of five. Several sizes (100,1000) give a column each.
    #[arg(long, required = true, value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u64).range(MIN_SERVERS..=MAX_SERVERS as u64))]
    servers: Vec<u64>,
    /// Number of Quorate nodes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    /// Phases to run [default: all that the other options allow]
    #[arg(long, value_delimiter = ',')]
    phases: Vec<Phase>,
    /// Round trip between any two nodes, and between nodes and servers
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1000))]
    rtt: Option<u64>,
    /// Number of changes to commit in the phase `changes`
    #[arg(long, value_parser = clap::value_parser!(u64).range(100..))]
    changes: Option<u64>,
    /// Length of each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Percentage of a core that the leader gets in the phase `throttle`
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    cpu_percent: u32,
    /// How long to wait for an outcome before it counts as missing
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// Policy to set before the fleet is adopted
    #[arg(long, value_name = "KEY=VALUE")]
    policy: Vec<String>,
    /// Write the figures to this file (`-` for standard output)
    #[arg(long)]
    json: Option<PathBuf>,
    /// Keep data directories and logs under target/chaos/
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    build: Build,
}

/// A part of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phase {
    /// CPU, memory and open files while nothing happens
    Rest,
    /// Response times of the reading commands and of the web UI's overview
    Reads,
    /// A datacenter with up to 100 primaries is lost, under the default policy
    Datacenter,
    /// One primary dies
    Failover,
    /// One primary and the Raft leader die together (needs three nodes)
    Leader,
    /// The leader is stopped for 300 ms, at rest and during failovers
    Stall,
    /// The leader gets only a part of a core, at rest and during failovers
    Throttle,
    /// Memory and disk use over many changes (needs --changes)
    Changes,
    /// All nodes are restarted
    Restart,
}

impl FleetArgs {
    /// Returns the phases to run, in order.
    fn phases(&self) -> Result<Vec<Phase>> {
        let missing_option = |phase: &Phase| match phase {
            Phase::Leader if self.nodes < 3 => Some("the phase `leader` needs --nodes 3 or more"),
            Phase::Changes if self.changes.is_none() => Some("the phase `changes` needs --changes"),
            _ => None,
        };
        if let Some(message) = self.phases.iter().find_map(missing_option) {
            return Err(harness_failure(message));
        }
        let is_selected = |phase: &Phase| match self.phases.is_empty() {
            true => missing_option(phase).is_none(),
            false => self.phases.contains(phase),
        };
        Ok(Phase::value_variants().iter().copied().filter(is_selected).collect())
    }

    fn window(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}

/// Measures each fleet size and prints the table. The exit code is 1 after a wrong outcome.
pub fn command(args: &FleetArgs) -> Result<u8> {
    let phases = args.phases()?;
    if !reexec::is_inside() {
        args.build.make()?;
        install::tool("ip")?;
        return Err(enter_namespace()?.into());
    }
    process::run(install::tool("ip")?, &["link", "set", "lo", "up"])?;
    let product = args.build.existing()?;
    let run_dir = RunDir::create(args.keep)?;
    let columns = run_interruptible(&run_dir, async {
        let mut columns = Vec::new();
        for servers in &args.servers {
            columns.push(measure(args, &phases, &product, &run_dir, *servers as usize / MEMBERS).await?);
        }
        Ok(columns)
    })?;
    let records: Vec<Value> = columns.iter().map(|column| record(args, &product, column)).collect();
    let text = serde_json::to_string_pretty(&records)? + "\n";
    match &args.json {
        Some(file) if file.as_os_str() == "-" => print!("{text}"),
        file => {
            println!(
                "fleet: nodes={}, commit {}, profile {}\n",
                args.nodes,
                product.commit.trim(),
                product.profile
            );
            print!("{}", figures::table(&columns));
            if let Some(file) = file {
                std::fs::write(file, text).with_context(|| file.display().to_string())?;
            }
        }
    }
    for column in &columns {
        column.violations.iter().for_each(|text| eprintln!("VIOLATION: {} servers: {text}", column.servers));
    }
    if args.keep {
        eprintln!("chaos: the logs are in {}", run_dir.path().display());
    }
    Ok(u8::from(columns.iter().any(|column| !column.violations.is_empty())))
}

fn record(args: &FleetArgs, product: &Product, figures: &Figures) -> Value {
    json!({
        "servers": figures.servers, "nodes": args.nodes, "rtt_ms": args.rtt, "policy": args.policy,
        "commit": product.commit.trim(), "profile": product.profile,
        "figures": figures.json(), "violations": figures.violations,
    })
}

/// Measures one fleet. If a phase fails, the figures up to that point are returned with the reason.
async fn measure(
    args: &FleetArgs,
    phases: &[Phase],
    product: &Product,
    run_dir: &RunDir,
    clusters: usize,
) -> Result<Figures> {
    let layout = Layout { primaries_in_first: LOST_PRIMARIES.min(clusters / 2) };
    let servers = SimulatedServers::start(run_dir, layout, clusters, args.nodes).await?;
    let floor = phases.contains(&Phase::Rest).then(|| servers.measure_floor(args.window())).transpose()?;
    let rtt = args.rtt.map(Duration::from_millis);
    let spec = NodeSpec { http: true, rtt, ..NodeSpec::plain(product) };
    let group =
        Group::start(run_dir, &Net::loopback(), spec, args.nodes, &format!("fleet{clusters}")).await?;
    let ports: Vec<u16> = group.nodes.iter().map(|node| node.node_port()).chain([PORT]).collect();
    let _delay = rtt.map(|rtt| Delay::on_loopback(rtt, &ports)).transpose()?;
    let figures = Figures::new(clusters * MEMBERS);
    let mut fleet = Fleet { args, run_dir, servers, group, killed: BTreeSet::new(), figures };
    if let Err(error) = fleet.run(phases, floor).await {
        fleet.figures.violations.push(format!("{error:#}"));
    }
    if !fleet.figures.violations.is_empty() {
        eprint!("{}", fleet.group.log_tails());
    }
    fleet.group.kill_all().await?;
    Ok(fleet.figures)
}

/// A fleet that is being measured.
struct Fleet<'a> {
    args: &'a FleetArgs,
    run_dir: &'a RunDir,
    servers: SimulatedServers,
    group: Group,
    /// The clusters whose primary was killed. That happens only once to each.
    killed: BTreeSet<usize>,
    figures: Figures,
}

impl Fleet<'_> {
    async fn run(&mut self, phases: &[Phase], floor: Option<Duration>) -> Result<()> {
        self.group.init().await?;
        self.group.allow_failovers_without_semi_sync().await?;
        let datacenters = r#"datacenters={"127.1.*": "dc1", "127.2.*": "dc2", "127.3.*": "dc3"}"#;
        for setting in [datacenters].into_iter().chain(self.args.policy.iter().map(String::as_str)) {
            self.group.json_with_retry(&["policy", "set", setting]).await?;
        }
        if self.args.rtt.is_some() {
            let started = Instant::now();
            tokio::net::TcpStream::connect(self.servers.layout.address(0, 0)).await?;
            self.figures.add("rtt_ms", "measured round trip (ms)", millis(started.elapsed()));
        }
        let empty = usage::of_largest(&self.group)?;
        self.adopt().await.context("adopting the fleet")?;
        self.settle().await.context("waiting for the work that follows an adoption")?;
        for phase in phases {
            let started = Instant::now();
            let result = match phase {
                Phase::Rest => self.rest(&empty, floor.context("the floor was not measured")?).await,
                Phase::Reads => self.reads().await,
                Phase::Datacenter => self.lose_datacenter().await,
                Phase::Failover => self.lose_primaries_one_by_one(false).await,
                Phase::Leader => self.lose_primaries_one_by_one(true).await,
                Phase::Stall => self.stall().await,
                Phase::Throttle => self.throttle().await,
                Phase::Changes => self.changes().await,
                Phase::Restart => self.restart().await,
            };
            let name = format!("{phase:?}").to_lowercase();
            result.with_context(|| format!("phase `{name}`"))?;
            let (servers, seconds) = (self.figures.servers, started.elapsed().as_secs_f64());
            eprintln!("fleet: {servers} servers: phase `{name}` took {seconds:.1} s");
        }
        self.check_outcomes().await
    }

    async fn leader(&self) -> Result<Arc<Node>> {
        Ok(self.group.node(self.group.leader().await?))
    }

    /// Waits until each node lists every cluster with all its members and without a problem.
    async fn wait_healthy(&self) -> Result<()> {
        // Listing a fleet takes CPU time from the work that is being waited for.
        let interval = Duration::from_millis(50 + self.servers.clusters as u64 / 8);
        for node in &self.group.nodes {
            let mut last_error = String::new();
            let healthy =
                wait::every(interval, "a fleet without problems", self.args.timeout(), async || {
                    self.ensure_healthy_on(node)
                        .await
                        .inspect_err(|error| last_error = format!("{error:#}"))
                        .ok()
                });
            healthy.await.with_context(|| format!("node {}: {last_error}", node.id))?;
        }
        Ok(())
    }

    async fn ensure_healthy_on(&self, node: &Node) -> Result<()> {
        let listed = Connection::open(node).await?.get_json("Topology/ListClusters?stale=true").await?;
        let clusters = list(&listed["clusters"]);
        anyhow::ensure!(clusters.len() == self.servers.clusters, "{} clusters are listed", clusters.len());
        let is_unhealthy =
            |cluster: &&Value| cluster["members"] != MEMBERS || !list(&cluster["problems"]).is_empty();
        match clusters.iter().find(is_unhealthy) {
            None => Ok(()),
            Some(first) => anyhow::bail!(
                "{} clusters are incomplete or have problems, such as {} with {}",
                clusters.iter().filter(is_unhealthy).count(),
                first["alias"],
                first["problems"]
            ),
        }
    }
}

/// Returns the alias with which a cluster is adopted.
fn alias(cluster: usize) -> String {
    format!("c{cluster}")
}

/// Returns the number of the cluster that an event or a recovery is about.
fn cluster_of(object: &Value) -> Option<usize> {
    object["alias"].as_str()?.strip_prefix('c')?.parse().ok()
}

/// Returns the items of a JSON array, or none if the field is missing.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
