//! The command line: `cargo chaos SUBCOMMAND`.

pub mod play;

use crate::{
    cases::{self, CaseArgs},
    cost::Cost,
    demo::Demo,
    drivers::mysql_async_load::{self, LoadArgs},
    flavor::Flavor,
    fleet::{self, FleetArgs, servers::ServeArgs},
    gate::{self, GateArgs},
    harness_error::HarnessError,
    install::{
        self,
        version::{MARIADB_11_8, ServerArgs},
    },
    kill_matrix::{self, KillMatrixArgs},
    load::Load,
    model::{self, ModelArgs},
    mutants::{self, MutantsArgs},
    net::reexec,
    process,
    product::Build,
    report::{self, ReportArgs},
    run_dir::{self, RunDir},
    scenario::Scenario,
    selftest,
    server::options::{Settings, Tls},
    shops::{self, RunShopArgs, ShopsArgs},
    sim::{self, SimArgs},
    soak::Soak,
    suite::{self, SuiteArgs},
    topology::TopologySpec,
    versions::{self, VersionsArgs},
};
use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use play::{RunArgs, enter_namespace, prepare};
use std::future::Future;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Tests Quorate against real MySQL and MariaDB servers with injected faults.
///
/// Exit codes: 0 every run had its expected outcome, 1 a violation, 2 the harness failed or skipped a run,
/// 130 interrupted.
#[derive(Parser)]
#[command(name = "cargo chaos", bin_name = "cargo chaos", disable_version_flag = true)]
struct Cli {
    #[command(subcommand)]
    verb: ChaosCommand,
}

#[derive(Subcommand)]
enum ChaosCommand {
    /// Install MySQL, MariaDB, client drivers and network tools under target/, without root
    Install {
        /// Install only this flavor
        #[arg(long, conflicts_with = "servers")]
        flavor: Option<Flavor>,
        #[command(flatten)]
        versions: ServerArgs,
        /// Regenerate chaos/servers.lock from the current packages
        #[arg(long, conflicts_with = "servers")]
        write_lock: bool,
        /// The same as --server mariadb-11.8
        #[arg(long, conflicts_with = "servers")]
        mariadb_11_8: bool,
    },
    /// List the scenarios with their requirements and expected outcomes
    List,
    /// Run a scenario
    Run(RunArgs),
    /// Kill or freeze the leader before and after each step of a recovery
    KillMatrix(KillMatrixArgs),
    /// Run randomly chosen scenarios for a given time
    Suite(SuiteArgs),
    /// Draw clusters, applications and faults from seeds, run them, and reduce those that fail
    Shops(ShopsArgs),
    /// Run one shop of a batch
    #[command(hide = true)]
    RunShop(RunShopArgs),
    /// Run the test programs and the scenarios of scripts/chaos.list, as scripts/test does
    Gate(GateArgs),
    /// Run the live tests and core scenarios on each server version, and print a table
    /// (docs/reference/tested.md)
    Versions(VersionsArgs),
    /// Write an HTML report of earlier runs
    Report(ReportArgs),
    /// Start servers and Quorate nodes, print commands to try, and wait for Ctrl-C
    Up(EnvArgs),
    /// Demonstrate that an application loses no row in a switchover and a partition
    Demo {
        #[command(flatten)]
        stage: EnvArgs,
        /// Stay on loopback, where a crash replaces the partition, and keep running until Ctrl-C
        #[arg(long)]
        keep: bool,
        /// Only install the server that the demo needs. This needs no Quorate binary.
        #[arg(long)]
        fetch_only: bool,
    },
    /// Measure the CPU and memory use of idle nodes
    Cost {
        #[command(flatten)]
        stage: EnvArgs,
        /// Number of clusters to monitor
        #[arg(long, default_value_t = 1)]
        clusters: usize,
        /// Duration of the measurement
        #[arg(long, default_value_t = 45)]
        seconds: u64,
    },
    /// Keep nodes busy for hours, and measure whether their memory, files, disk or restart time grow
    Soak {
        #[command(flatten)]
        stage: EnvArgs,
        #[arg(long, default_value_t = 120)]
        minutes: u64,
    },
    /// Measure nodes that manage a large fleet of simulated servers (docs/reference/benchmarks.md)
    Fleet(FleetArgs),
    /// Run one process of the simulated servers of `fleet`
    #[command(hide = true)]
    SimulatedServers(ServeArgs),
    /// Write rows with mysql_async until interrupted (chaos/drivers/README.md)
    #[command(hide = true)]
    MysqlAsyncLoad(LoadArgs),
    /// Overload a node with streams, misbehaving clients and floods, and fail over meanwhile
    Load {
        #[command(flatten)]
        stage: EnvArgs,
        /// Number of event streams to open
        #[arg(long, default_value_t = 10_000)]
        watchers: usize,
        /// Duration of each kind of load
        #[arg(long, default_value_t = 15)]
        seconds: u64,
    },
    /// Run the deterministic simulation (docs/testing.md)
    Sim(SimArgs),
    /// Inject each known bug and verify that the simulation or a test catches it (docs/testing.md)
    Mutants(MutantsArgs),
    /// Analyze server states from case files in the format of tests/cases
    Case(CaseArgs),
    /// Model-check a recovery up to a given depth (docs/testing.md)
    Model(ModelArgs),
    /// Test the harness itself, without Quorate
    Selftest {
        /// Test only this flavor
        #[arg(long)]
        flavor: Option<Flavor>,
    },
}

#[derive(Args)]
pub struct EnvArgs {
    /// Use only this flavor [default: both; MySQL for `up`, `demo`, `cost` and `load`]
    #[arg(long)]
    flavor: Option<Flavor>,
    /// Number of Quorate nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    /// Number of direct replicas of the primary
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Number of second-tier replicas under the first replica
    #[arg(long, default_value_t = 0)]
    below_first: usize,
    /// Enable semi-sync and wait for this many acknowledgements
    #[arg(long)]
    semi_sync: Option<u32>,
    /// Has no effect: the servers always flush on each commit
    #[arg(long = "durable", hide = true)]
    _durable: bool,
    /// Servers offer TLS, with certificates from a temporary CA
    #[arg(long)]
    server_tls: bool,
    /// Replication heartbeat period in seconds (the server's own default is 30)
    #[arg(long, default_value_t = 0.5)]
    heartbeat: f64,
    /// `replica_net_timeout` in seconds (the server's default is 60)
    #[arg(long)]
    net_timeout: Option<u32>,
    #[command(flatten)]
    build: Build,
}

impl EnvArgs {
    fn shape(&self) -> TopologySpec {
        let settings = Settings {
            semi_sync: self.semi_sync,
            net_timeout: self.net_timeout,
            tls: if self.server_tls { Tls::Offered } else { Tls::ServerDefault },
            ..Settings::default()
        };
        // Servers accept a heartbeat period of 0.001 to 4294967 seconds.
        let heartbeat = Duration::from_secs_f64(self.heartbeat.clamp(0.001, 4_294_967.0));
        let (replicas, below_first) = (self.replicas, self.below_first);
        TopologySpec {
            replicas,
            second_tier_replicas: below_first,
            heartbeat,
            settings,
            ..TopologySpec::default()
        }
    }
}

/// Runs the command line. See `Cli` for the exit codes.
pub fn main() -> ExitCode {
    match dispatch(Cli::parse().verb) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("chaos: {error:#}");
            ExitCode::from(if error.downcast_ref::<HarnessError>().is_some() { 2 } else { 1 })
        }
    }
}

fn dispatch(verb: ChaosCommand) -> Result<u8> {
    match verb {
        ChaosCommand::Install { mariadb_11_8: true, .. } => {
            install::install_versions(&[MARIADB_11_8]).map(|()| 0)
        }
        ChaosCommand::Install { versions, .. } if !versions.is_empty() => {
            install::install_versions(&versions.selected()).map(|()| 0)
        }
        ChaosCommand::Install { flavor, write_lock, .. } => {
            install::command(&flavors(flavor), write_lock).map(|()| 0)
        }
        ChaosCommand::List => {
            for scenario in Scenario::all() {
                let needs = if scenario.needs.namespaces { " (needs namespaces)" } else { "" };
                let ends: Vec<String> =
                    scenario.expected_outcomes.iter().map(|end| format!("{end:?}")).collect();
                println!("{:<29} {}; expects {}{needs}", scenario.name, scenario.about, ends.join(" or "));
            }
            Ok(0)
        }
        ChaosCommand::Run(args) => play::run(&args),
        ChaosCommand::KillMatrix(args) => kill_matrix::command(&args),
        ChaosCommand::Suite(args) => suite::command(&args),
        ChaosCommand::Shops(args) => shops::command(&args),
        ChaosCommand::RunShop(args) => shops::run_shop(&args),
        ChaosCommand::Gate(args) => gate::command(&args),
        ChaosCommand::Versions(args) => versions::command(&args),
        ChaosCommand::Report(args) => report::command(&args),
        ChaosCommand::Up(args) => {
            let (demo, run) = prepare_demo(&args)?;
            run_interruptible(&run, demo.up(&run)).map(|()| 0)
        }
        ChaosCommand::Demo { stage, fetch_only: true, .. } => {
            prepare(&[stage.flavor.unwrap_or(Flavor::Mysql)], true).map(|()| 0)
        }
        ChaosCommand::Demo { stage: env_args, keep, .. } => {
            if !keep && !reexec::is_inside() {
                // Nothing can be built or downloaded inside the namespace.
                env_args.build.make()?;
                prepare(&[env_args.flavor.unwrap_or(Flavor::Mysql)], true)?;
                println!("The partition is {}. A crash replaces it.", enter_namespace()?);
            }
            let (demo, run) = prepare_demo(&env_args)?;
            run_interruptible(&run, demo.demo(&run, keep)).map(|()| 0)
        }
        ChaosCommand::Cost { stage: env_args, clusters, seconds } => {
            let (Demo { flavor, nodes, shape, product }, run) = prepare_demo(&env_args)?;
            let cost = Cost { flavor, nodes, clusters, shape, seconds, product };
            run_interruptible(&run, cost.measure(&run)).map(|()| 0)
        }
        ChaosCommand::Soak { stage: env_args, minutes } => {
            let (Demo { flavor, shape, product, .. }, run) = prepare_demo(&env_args)?;
            let soak = Soak { flavor, shape, during: Duration::from_mins(minutes), product };
            run_interruptible(&run, soak.run(&run)).map(|()| 0)
        }
        ChaosCommand::Load { stage: env_args, watchers, seconds } => {
            let (Demo { flavor, nodes, shape, product }, run) = prepare_demo(&env_args)?;
            let during = Duration::from_secs(seconds);
            let load = Load { flavor, nodes, shape, watchers, during, product };
            run_interruptible(&run, load.run(&run))
        }
        ChaosCommand::Fleet(args) => fleet::command(&args),
        ChaosCommand::SimulatedServers(args) => fleet::servers::serve(&args),
        ChaosCommand::MysqlAsyncLoad(args) => mysql_async_load::command(&args),
        ChaosCommand::Sim(args) => sim::run(&args),
        ChaosCommand::Mutants(args) => mutants::run(&args),
        ChaosCommand::Case(args) => cases::run(&args),
        ChaosCommand::Model(args) => model::run(&args),
        ChaosCommand::Selftest { flavor } => run_selftest(&flavors(flavor)),
    }
}

/// Builds the binary and installs the servers for `up`, `demo`, `cost` and `load`.
fn prepare_demo(args: &EnvArgs) -> Result<(Demo, RunDir)> {
    let product = if reexec::is_inside() { args.build.existing() } else { args.build.make() }?;
    let flavor = args.flavor.unwrap_or(Flavor::Mysql);
    prepare(&[flavor], false)?;
    Ok((Demo { flavor, nodes: args.nodes, shape: args.shape(), product }, RunDir::create(false)?))
}

fn run_selftest(flavors: &[Flavor]) -> Result<u8> {
    let mut partitions = true;
    if !reexec::is_inside() {
        prepare(flavors, true)?;
        let why = enter_namespace()?;
        println!("selftest of partitions: {why}");
        partitions = false;
    }
    let run = RunDir::create(false)?;
    run_interruptible(&run, selftest::run(&run, flavors, partitions)).map(|()| 0)
}

/// Runs `work` until it finishes or until SIGINT or SIGTERM, and stops all child processes either way.
pub fn run_interruptible<T>(run: &RunDir, work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            done = work => done.map(Some),
            _ = interrupt.recv() => Ok(None),
            _ = terminate.recv() => Ok(None),
        }
    });
    process::kill_all();
    // Do not wait: a `quorate` command that still hangs has its own timeout.
    runtime.shutdown_background();
    match outcome? {
        Some(done) => Ok(done),
        None => {
            run.remove();
            run_dir::sweep();
            eprintln!("chaos: interrupted; everything was stopped");
            std::process::exit(130);
        }
    }
}

fn flavors(one: Option<Flavor>) -> Vec<Flavor> {
    one.map_or_else(|| Flavor::ALL.to_vec(), |f| vec![f])
}
