//! Options shared by the subcommands that execute runs, and the preparation before the first run.

use super::{EnvArgs, flavors};
use crate::{
    evidence_level::EvidenceLevel,
    harness_error::{HarnessError, harness_failure},
    install,
    net::reexec,
    preload,
    run_dir::RunDir,
    runner::{self, Plan, RunOptions},
    scenario::Scenario,
    test_case::TestCase,
};
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// Options shared by `run`, `kill-matrix` and `suite`.
#[derive(Args)]
pub struct CommonRunArgs {
    #[command(flatten)]
    pub stage: EnvArgs,
    /// Random seed, to repeat the choices of an earlier run
    #[arg(long)]
    pub seed: Option<u64>,
    /// Write the records to this file (`-` for standard output), and logs and traces to FILE.d
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Keep data directories and logs, and print where they are
    #[arg(long)]
    pub keep: bool,
    /// How much evidence to collect [default: full; light with --release or --perf]
    #[arg(long)]
    pub evidence: Option<EvidenceLevel>,
    /// Disable TLS on the nodes' ports
    #[arg(long)]
    pub plaintext: bool,
    /// How long a scenario of variable length runs (random-maintenance: 300 by default)
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: Option<u64>,
    /// Round trip between any two hosts, each a node or a server [default: none; 40 for datacenter-*]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub rtt: Option<u64>,
    /// Number of clusters in the scenarios datacenter-*
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=50))]
    pub clusters: u8,
}

impl CommonRunArgs {
    /// Returns the run options that these arguments select.
    pub fn options(&self) -> RunOptions {
        let evidence_level =
            if self.stage.build.is_optimized() { EvidenceLevel::Light } else { EvidenceLevel::Full };
        let evidence_level = self.evidence.unwrap_or(evidence_level);
        let mut shape = self.stage.shape();
        shape.settings.general_log = evidence_level == EvidenceLevel::Full;
        RunOptions {
            flavors: flavors(self.stage.flavor),
            nodes: self.stage.nodes,
            seed: self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000)),
            json: self.json.clone(),
            shape,
            build: self.stage.build,
            evidence_level,
            tls: !self.plaintext,
            duration: self.seconds.map(Duration::from_secs),
            rtt: self.rtt.map(Duration::from_millis),
            clusters: self.clusters.into(),
        }
    }
}

/// Arguments of `cargo chaos run`.
#[derive(Args)]
pub struct RunArgs {
    /// Scenario to run (see `cargo chaos list`)
    #[arg(value_parser = scenario)]
    scenario: &'static Scenario,
    #[command(flatten)]
    play: CommonRunArgs,
    /// Number of runs per flavor
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    Scenario::named(name).ok_or_else(|| "unknown scenario; see `cargo chaos list`".into())
}

/// Runs a scenario.
pub fn run(args: &RunArgs) -> Result<u8> {
    let (options, test_case) = (args.play.options(), TestCase::Scenario(args.scenario));
    if let Some(why) = prepare_runs(&options, test_case.needs_pause_points(), test_case.needs_namespaces())? {
        return skipped(&options, test_case, &why);
    }
    let run_dir = RunDir::create(args.play.keep)?;
    super::run_interruptible(&run_dir, runner::run(&run_dir, &options, test_case, args.runs))
}

/// Builds and installs everything while the network is available. For partitions or a network delay, it then
/// re-executes the command in a new namespace and does not return; if that is impossible, it returns the
/// reason.
pub fn prepare_runs(
    options: &RunOptions,
    pause_points: bool,
    partitions: bool,
) -> Result<Option<HarnessError>> {
    if reexec::is_inside() {
        return Ok(None);
    }
    if pause_points && options.build.is_optimized() {
        return Err(harness_failure(
            "an optimized build has no pause points: run this scenario without --release or --perf",
        ));
    }
    let partitions = partitions || options.rtt.is_some();
    options.build.make()?;
    preload::make()?;
    prepare(&options.flavors, partitions)?;
    if partitions { enter_namespace().map(Some) } else { Ok(None) }
}

/// Installs the servers and tools that the runs need.
pub fn prepare(flavors: &[crate::flavor::Flavor], partitions: bool) -> Result<()> {
    for flavor in flavors {
        install::ensure(*flavor)?;
    }
    if partitions {
        for name in ["ip", "nft"] {
            install::tool(name)?;
        }
    }
    Ok(())
}

/// Re-executes the command in a new namespace. Returns only if that is impossible, with the reason.
pub fn enter_namespace() -> Result<HarnessError> {
    match reexec::enter() {
        Ok(never) => match never {},
        Err(error) => error.downcast::<HarnessError>(),
    }
}

fn skipped(options: &RunOptions, test_case: TestCase, why: &HarnessError) -> Result<u8> {
    let plan = |flavor| Plan { options, test_case, flavor, number: 1 };
    let records: Vec<_> =
        options.flavors.iter().map(|flavor| runner::skipped(&plan(*flavor), &why.to_string())).collect();
    records.iter().for_each(|record| println!("{}", record.line()));
    runner::write(options.json.as_deref(), &records)?;
    Ok(runner::exit_code(records.iter().map(|record| (test_case, record))))
}
