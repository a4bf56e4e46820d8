//! Builds the programs that the cells run, once for the whole table.

use super::Test;
use crate::{harness_error::harness_failure, paths, process, product::Build};
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The built programs.
pub struct Programs {
    /// The `quorate` binary for the scenarios.
    pub product: PathBuf,
    /// The executable of each live target.
    pub live: BTreeMap<String, PathBuf>,
}

impl Programs {
    /// Builds what these tests need.
    pub fn build(tests: &[Test]) -> Result<Programs> {
        let targets: Vec<&str> =
            tests.iter().filter(|test| matches!(test, Test::Live(_))).map(|_| "live").collect();
        let mut live = if targets.is_empty() { BTreeMap::new() } else { build_tests(&targets)? };
        // Cargo builds the binary along with the tests. A separate build would use other features, and so
        // compile it again.
        let product = match live.remove("quorate").filter(|_| std::env::var_os(BINARY_VARIABLE).is_none()) {
            Some(built) => built,
            None => Build::default().make()?.program,
        };
        Ok(Programs { product: std::path::absolute(product)?, live })
    }

    /// Returns the output of `quorate --version`.
    pub fn product_version(&self) -> Result<String> {
        Ok(process::run(&self.product, &["--version"])?.trim().to_owned())
    }
}

/// The variable that gives `cargo chaos run` a binary, so that it builds none.
pub const BINARY_VARIABLE: &str = "QUORATE_CHAOS_BINARY";

/// Builds test targets as `scripts/test` does, and returns the executables by the names of their targets.
fn build_tests(targets: &[&str]) -> Result<BTreeMap<String, PathBuf>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["test", "--workspace", "--no-run", "--message-format=json-render-diagnostics"])
        .args(targets.iter().map(|target| format!("--test={target}")))
        .current_dir(paths::root())
        .stderr(Stdio::inherit())
        .output()
        .context("cargo")?;
    if !output.status.success() {
        return Err(harness_failure(format!("the live tests do not build ({})", output.status)));
    }
    let executable = |line: &str| -> Option<(String, PathBuf)> {
        let message: Value = serde_json::from_str(line).ok()?;
        Some((message["target"]["name"].as_str()?.to_owned(), message["executable"].as_str()?.into()))
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(executable).collect())
}
