//! The programs that detect mutants: the simulation and the test targets, built once with all mutants
//! compiled in.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::{harness_error::harness_failure, paths, product, targets};

/// Environment variable that selects the mutant (`src/core/mutant.rs`).
const VARIABLE: &str = "QUORATE_MISTAKE";
/// The simulation.
const SIM: &str = "sim";
/// Timeout of one program, because a mutant may make it run forever.
const LIMIT: Duration = Duration::from_secs(45 * 60);

/// A mutant, as the simulation lists it.
#[derive(Debug, Clone, Deserialize)]
pub struct Mutant {
    pub name: String,
    /// The promise that it breaks.
    pub promise: String,
    /// Description of the bug.
    pub wrong: String,
}

#[derive(Deserialize)]
struct List {
    compiled_in: bool,
    mistakes: Vec<Mutant>,
}

/// A check that failed.
#[derive(Debug, Clone)]
pub struct FailedCheck {
    pub check: String,
    /// Number of seeds run, up to and including the failing one.
    pub seeds: u64,
    /// Simulated minutes until then.
    pub minutes: u64,
}

/// The result of running the simulation.
#[derive(Debug, Clone)]
pub struct SimResult {
    /// Number of seeds run.
    pub seeds: u64,
    /// Simulated minutes.
    pub minutes: u64,
    /// Checks that failed.
    pub broken: Vec<FailedCheck>,
    /// Names of all checks.
    pub checks: Vec<String>,
}

#[derive(Deserialize)]
struct SimOutput {
    seeds: u64,
    minutes: u64,
    broken: BTreeMap<String, SimFailure>,
    checks: Vec<String>,
}

#[derive(Deserialize)]
struct SimFailure {
    seed: u64,
    seeds: u64,
    minutes: u64,
    what: String,
}

/// The executables, by target name.
pub struct Programs(BTreeMap<String, PathBuf>);

impl Programs {
    /// Builds the simulation and these test targets.
    pub fn build<'a>(dev: bool, targets: impl Iterator<Item = &'a str>) -> Result<Self> {
        let wanted: BTreeSet<&str> = targets.chain([SIM]).collect();
        targets::build(if dev { "dev" } else { "sim" }, Some("planted-mistakes"), &wanted).map(Self)
    }

    /// Returns the mutants that are compiled in.
    pub fn mutants(&self) -> Result<BTreeMap<String, Mutant>> {
        let output = self.command(SIM, None).arg("--mistakes").output()?;
        let list: List = serde_json::from_slice(&output.stdout).context("parsing the list of mutants")?;
        match list.compiled_in {
            true => Ok(list.mistakes.into_iter().map(|one| (one.name.clone(), one)).collect()),
            false => Err(harness_failure("this build contains no mutants")),
        }
    }

    /// Returns the simulation's error message for an unknown mutant name.
    pub fn unknown_mutant_error(&self, name: &str) -> Result<String> {
        let output = self.command(SIM, Some(name)).arg("--mistakes").output()?;
        Ok(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }

    /// Returns the names of the simulation's checks.
    pub fn checks(&self) -> Result<Vec<String>> {
        Ok(self.run_seeds(None, 1, 1, true)?.checks)
    }

    /// Runs seeds from 1 until a check fails, or all `seeds` if `all` is set.
    pub fn run_seeds(&self, mutant: Option<&str>, seeds: u64, jobs: usize, all: bool) -> Result<SimResult> {
        let mut command = self.command(SIM, mutant);
        command.args(["--hunt", "--seeds", &format!("1..{}", seeds + 1), "--jobs", &jobs.to_string()]);
        command.args(all.then_some("--all"));
        let (passed, output) = run(command, mutant.unwrap_or("none"))?;
        let last = output.lines().last().filter(|_| passed);
        let report: Option<SimOutput> = last.and_then(|line| serde_json::from_str(line).ok());
        let mut report = report
            .ok_or_else(|| harness_failure(format!("the simulation aborted: {}", last_lines(&output))))?;
        // A panic or a crashed process does not count as a failed check.
        let crashes: Vec<String> =
            report.broken.keys().filter(|name| !report.checks.contains(name)).cloned().collect();
        let crashes: Vec<SimFailure> = crashes.iter().filter_map(|name| report.broken.remove(name)).collect();
        if let (Some(first), true) = (crashes.first(), report.broken.is_empty()) {
            let what = format!("seed {} aborts without failing a check: {}", first.seed, first.what);
            return Err(harness_failure(format!("{}: {what}", mutant.unwrap_or("baseline"))));
        }
        let broken = report.broken.into_iter().map(|(check, failure)| {
            println!("    {check}: seed {}: {}", failure.seed, failure.what);
            FailedCheck { check, seeds: failure.seeds, minutes: failure.minutes }
        });
        let broken = broken.collect();
        Ok(SimResult { seeds: report.seeds, minutes: report.minutes, broken, checks: report.checks })
    }

    /// Runs one test and returns whether it passed. Its output must show that it actually ran.
    pub fn test(&self, mutant: Option<&str>, target: &str, name: &str) -> Result<bool> {
        let mut command = self.command(target, mutant);
        command.args(["--exact", name, "--test-threads", "1"]);
        let (passed, output) = run(command, mutant.unwrap_or("none"))?;
        let ended = |how: &str| output.lines().any(|line| line.ends_with(how) && line.contains(name));
        match (passed, ended("... ok"), ended("... FAILED")) {
            (true, true, false) => Ok(true),
            (false, _, true) => Ok(false),
            _ => Err(harness_failure(format!(
                "test {name} of {target} did not finish: {}",
                last_lines(&output)
            ))),
        }
    }

    /// Runs a saved shop, whose nodes inherit the mutant, and returns the kinds of its violations.
    pub fn shop(&self, mutant: Option<&str>, name: &str) -> Result<Vec<String>> {
        let mut command = with_mutant(&std::env::current_exe()?, mutant);
        command.env(product::BINARY_VARIABLE, &self.0[targets::BINARY]);
        command.args(["shops", &format!("chaos/shops/{name}.toml"), "--dir"]);
        command.arg(paths::runs().join("mutants").join(mutant.unwrap_or("none")));
        let (passed, output) = run(command, mutant.unwrap_or("none"))?;
        let findings = output.lines().filter_map(|line| line.strip_prefix("  step ")?.split(": ").nth(1));
        let kinds: Vec<String> = findings.map(Into::into).collect();
        match passed || !kinds.is_empty() {
            true => Ok(kinds),
            false => Err(harness_failure(format!("shop {name} was not checked: {}", last_lines(&output)))),
        }
    }

    fn command(&self, target: &str, mutant: Option<&str>) -> Command {
        with_mutant(&self.0[target], mutant)
    }
}

fn with_mutant(program: &Path, mutant: Option<&str>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(paths::root()).stdin(Stdio::null()).env_remove(VARIABLE);
    command.envs(mutant.map(|name| (VARIABLE, name)));
    command
}

/// Runs a command and returns whether it succeeded, and its output, which is also saved as a log.
fn run(mut command: Command, name: &str) -> Result<(bool, String)> {
    let folder = paths::runs().join("mutants");
    std::fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{name}.log"));
    let file = File::create(&path)?;
    let mut child = command.stdout(file.try_clone()?).stderr(file).spawn()?;
    let began = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if began.elapsed() > LIMIT {
            child.kill()?;
            child.wait()?;
            return Err(harness_failure(format!(
                "{name}: did not finish within {} min",
                LIMIT.as_secs() / 60
            )));
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let output = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
    Ok((status.success(), output))
}

/// Returns the last five lines of a program's output.
fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    lines[lines.len().saturating_sub(5)..].join(" / ")
}
