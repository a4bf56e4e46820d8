//! `cargo chaos sim`: builds the simulation with its own profile and runs it. The simulation is in
//! `tests/sim` and does not depend on this harness.

use crate::{paths, targets, tuned};
use anyhow::Result;
use clap::Args;
use std::{path::PathBuf, process::Command};

/// Arguments that are passed to the simulation.
#[derive(Args)]
pub struct SimArgs {
    /// Tier: `a` uses a model of the Raft log, `b` uses Quorate's real Raft
    #[arg(long, default_value = "a")]
    tier: String,
    /// Only this kind of run: `storm`, `observers` (faults affect only the nodes' view of the servers),
    /// `flap`, or `held` (the group holds the previous feature level)
    #[arg(long)]
    kind: Option<String>,
    /// Range of seeds, as A..B (B excluded)
    #[arg(long, required_unless_present = "seed")]
    seeds: Option<String>,
    /// Run one seed, and print its trace if a promise is broken
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Print the whole trace of --seed, even if it passes
    #[arg(long, requires = "seed")]
    verbose: bool,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Use the ordinary test profile: quick to build, but five times slower
    #[arg(long)]
    dev: bool,
    /// Use profile-guided optimization: 20% faster, for many thousands of seeds. The first use builds twice
    /// and needs llvm-profdata of rustc's LLVM version (Debian package llvm-N)
    #[arg(long, conflicts_with = "dev")]
    tuned: bool,
}

/// Builds and runs the simulation, and returns its exit code.
pub fn run(args: &SimArgs) -> Result<u8> {
    let program = if args.tuned { tuned::build()? } else { build("sim", args.dev)? };
    let mut command = Command::new(program);
    command.current_dir(paths::root()).args(["--tier", &args.tier, "--jobs", &args.jobs.to_string()]);
    if let Some(kind) = &args.kind {
        command.args(["--kind", kind]);
    }
    if let Some(seeds) = &args.seeds {
        command.args(["--seeds", seeds]);
    }
    if let Some(seed) = args.seed {
        command.args(["--seed", &seed.to_string()]);
    }
    if args.verbose {
        command.arg("--verbose");
    }
    let status = command.status()?;
    Ok(status.code().map_or(2, |code| code as u8))
}

/// Builds a test target of Quorate with the simulation's profile or the test profile, and returns its
/// executable.
pub fn build(target: &str, dev: bool) -> Result<PathBuf> {
    let programs = targets::build(if dev { "dev" } else { "sim" }, None, &[target].into())?;
    Ok(programs[target].clone())
}
