//! `cargo chaos model`: runs the bounded model checker for recoveries (`tests/model`).

use crate::{paths, sim};
use anyhow::Result;
use clap::Args;
use std::process::Command;

/// Arguments that are passed to the model checker.
#[derive(Args)]
pub struct ModelArgs {
    /// Maximum number of events on one path
    #[arg(long)]
    depth: Option<usize>,
    /// Maximum number of faults on one path
    #[arg(long)]
    faults: Option<u32>,
    /// Run only scenarios whose name contains this
    #[arg(long)]
    only: Option<String>,
    /// Use the ordinary test profile: quick to build, but five times slower
    #[arg(long)]
    dev: bool,
}

/// Builds and runs the model checker, and returns its exit code.
pub fn run(args: &ModelArgs) -> Result<u8> {
    let mut command = Command::new(sim::build("model", args.dev)?);
    command.current_dir(paths::root());
    let depth = args.depth.map(|depth| depth.to_string());
    let faults = args.faults.map(|faults| faults.to_string());
    for (name, value) in [("--depth", depth), ("--faults", faults), ("--only", args.only.clone())] {
        command.args(value.into_iter().flat_map(|value| [name.to_owned(), value]));
    }
    let status = command.status()?;
    Ok(status.code().map_or(2, |code| code as u8))
}
