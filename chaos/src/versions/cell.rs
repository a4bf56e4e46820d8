//! Runs one test on one server version, and classifies the result.

use super::{
    Test,
    programs::{BINARY_VARIABLE, Programs},
};
use crate::{install::version::ServerVersion, paths, release::Release, scenario::Scenario};
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A cell that runs longer than this is stopped and fails.
const TIME_LIMIT: &str = "20m";
/// The variable that restricts the live tests to one flavor.
const LIVE_FLAVOR_VARIABLE: &str = "QUORATE_LIVE_FLAVOR";

/// One test on one server version.
#[derive(Clone, Debug)]
pub struct Cell {
    pub test: Test,
    pub version: ServerVersion,
    /// The exact version of the server program.
    pub release: Release,
    /// The server program.
    pub server: PathBuf,
}

/// The result of a cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CellResult {
    Passed,
    /// No live test failed, but some were skipped for these reasons.
    PartlySkipped(BTreeSet<String>),
    /// The harness failed or skipped the run, which says nothing about Quorate.
    NotRun,
    Failed,
}

impl CellResult {
    /// Returns the word in the table.
    pub fn label(&self) -> &'static str {
        match self {
            CellResult::Passed => "passed",
            CellResult::PartlySkipped(_) => "partly skipped",
            CellResult::NotRun => "NOT RUN",
            CellResult::Failed => "FAILED",
        }
    }
}

/// Returns 1 if a cell failed, otherwise 2 if a cell was skipped in whole or in part, and otherwise 0.
pub fn exit_code<'a>(results: impl Iterator<Item = &'a CellResult>) -> u8 {
    let others: Vec<&CellResult> = results.filter(|result| **result != CellResult::Passed).collect();
    if others.contains(&&CellResult::Failed) { 1 } else { 2 * u8::from(!others.is_empty()) }
}

impl Cell {
    /// Returns the name of the cell, which is also that of its log without the extension.
    pub fn name(&self) -> String {
        format!("{}-{}", self.version.name, self.test.name())
    }

    /// Runs the cell once, and writes its output to a file in `logs`.
    pub fn run(&self, programs: &Programs, logs: &Path) -> CellResult {
        self.execute(programs, logs).unwrap_or_else(|error| {
            eprintln!("chaos: {}: {error:#}", self.name());
            CellResult::NotRun
        })
    }

    fn execute(&self, programs: &Programs, logs: &Path) -> Result<CellResult> {
        let flavor = self.version.flavor;
        // If this process ends, `timeout` passes the signal to its process group, which includes the servers
        // of a live test.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM", "timeout", "--verbose", "--kill-after=10s", TIME_LIMIT]);
        command.current_dir(paths::root()).env(flavor.variable(), &self.server);
        if let Test::Live(target) = self.test {
            command.arg(programs.live.get("live").context("cargo built no such test")?);
            command.arg(format!("{}::", target.trim_start_matches("live_")));
            command.args(["--test-threads=1", "--nocapture"]).env(LIVE_FLAVOR_VARIABLE, flavor.name());
        } else {
            let scenario = Scenario::named(self.test.name()).context("no such scenario")?;
            let has_every_variant = matches!(self.test, Test::Upgrade | Test::Scenario("random-fault"));
            let runs = if has_every_variant { scenario.variant_count() } else { 1 };
            command.arg(std::env::current_exe()?).env(BINARY_VARIABLE, &programs.product);
            // With a fixed seed, every version runs the same variant.
            command.args(["run", scenario.name, "--flavor", flavor.name(), "--seed=1"]);
            command.arg(format!("--runs={runs}")).arg("--json").arg(logs.join(self.name() + ".json"));
        }
        let path = logs.join(self.name() + ".log");
        let log = File::create(&path).with_context(|| path.display().to_string())?;
        let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
        Ok(classify(self.test, status.code(), &String::from_utf8_lossy(&std::fs::read(&path)?)))
    }
}

/// Derives a cell's result from its exit code and output. A live test that cannot run prints `skipped:` and
/// the reason, and then passes.
fn classify(test: Test, code: Option<i32>, output: &str) -> CellResult {
    match (test, code) {
        (Test::Live(_), Some(0)) => {
            let reason = |line: &str| Some(line.split_once("skipped:")?.1.trim().to_owned());
            let reasons: BTreeSet<String> = output.lines().filter_map(reason).collect();
            if reasons.is_empty() { CellResult::Passed } else { CellResult::PartlySkipped(reasons) }
        }
        (Test::Scenario(_) | Test::Upgrade, Some(0)) => CellResult::Passed,
        (Test::Scenario(_) | Test::Upgrade, Some(2)) => CellResult::NotRun,
        _ => CellResult::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_or_killed_test_never_counts_as_passed() {
        let (live, scenario) = (Test::Live("live_probe"), Test::Scenario("kill-primary"));
        let skipped = classify(live, Some(0), "test a ... skipped: no IPv6\nok\ntest b ... ok\n");
        assert_eq!(skipped, CellResult::PartlySkipped(["no IPv6".to_owned()].into()));
        assert_eq!(classify(live, Some(0), "test b ... ok\n"), CellResult::Passed);
        assert_eq!(classify(scenario, Some(2), ""), CellResult::NotRun);
        for code in [Some(1), Some(101), Some(124), None] {
            assert_eq!(classify(live, code, "skipped: no IPv6"), CellResult::Failed);
            assert_eq!(classify(scenario, code, ""), CellResult::Failed);
        }
        assert_eq!(exit_code([CellResult::Passed].iter()), 0);
        assert_eq!(exit_code([CellResult::Passed, skipped].iter()), 2);
        assert_eq!(exit_code([CellResult::NotRun, CellResult::Failed].iter()), 1);
    }
}
