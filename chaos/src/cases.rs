//! `cargo chaos case`: runs Quorate's analysis on server states described by another tool. See
//! `tests/logic/analysis_cases/orchestrator_cases.rs`.

use crate::{harness_error::harness_failure, paths, sim};
use anyhow::Result;
use clap::Args;
use std::{path::PathBuf, process::Command};

/// Arguments of `cargo chaos case`.
#[derive(Args)]
pub struct CaseArgs {
    /// Case files, in the format of tests/cases
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

/// Prints one line per case: `pass`, `differs on purpose: WHY`, or the difference. Returns 1 if a case
/// differs unexpectedly.
pub fn run(args: &CaseArgs) -> Result<u8> {
    let absolute = args.files.iter().map(std::path::absolute).collect::<Result<Vec<PathBuf>, _>>()?;
    let files = std::env::join_paths(&absolute).map_err(|error| harness_failure(error.to_string()))?;
    let program = sim::build("logic", true)?;
    let mut command = Command::new(program);
    command
        .args(["--exact", "analysis_cases::orchestrator_cases::named_cases", "--nocapture"])
        .env("QUORATE_CASES", files);
    let output = command.current_dir(paths::root()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let root = format!("{}/", std::env::current_dir()?.display());
    for line in
        text.lines().filter(|line| absolute.iter().any(|file| line.starts_with(&*file.to_string_lossy())))
    {
        println!("{}", line.strip_prefix(&root).unwrap_or(line));
    }
    Ok(u8::from(!output.status.success()))
}
