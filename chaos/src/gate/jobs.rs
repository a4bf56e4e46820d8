//! Lists the commands that the gate runs.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

use super::Part;
use crate::paths;

/// The test programs that only compute, and so have no deadlines.
const PURE: [&str; 5] = ["quorate_core", "quorate_model", "logic", "model", "sim"];
/// The test programs that `quick` leaves out.
const SLOW: [&str; 4] = ["cli_daemon", "fuzz", "model", "raft"];
/// The modules of the live tests that are jobs of their own, longest first. The rest is one more job.
const LIVE_MODULES: [&str; 3] = ["executor", "fleet", "client"];
/// The live jobs that `core` leaves out. One validates the simulation, and the other consists of whole scenarios.
const LIVE_BEYOND_CORE: [&str; 2] = ["live fleet", "live client"];

/// When a job runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Beside everything else, at the lowest priority.
    Background,
    /// Before the jobs that start database servers, with all cores.
    First,
    Mysql,
    Mariadb,
    /// Starts servers of both flavours.
    Shared,
    /// Alone, at the end.
    Last,
}

#[derive(Debug, Clone)]
pub struct Job {
    pub name: String,
    pub place: Place,
    program: PathBuf,
    args: Vec<String>,
    directory: PathBuf,
}

impl Job {
    /// Returns the command. Its process group is ended at the time limit, or when the gate is interrupted.
    pub fn command(&self) -> Command {
        let (niceness, limit) = if self.place == Place::Background { ("19", "45m") } else { ("0", "12m") };
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM", "timeout", "--kill-after=10", limit, "nice", "-n", niceness]);
        // One test needs a variable that `cargo test` sets.
        command.env("CARGO_PKG_NAME", "quorate");
        command.arg(&self.program).args(&self.args).current_dir(&self.directory);
        command
    }
}

pub fn list(parts: &[Part], seed: u16) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for program in test_programs()? {
        let name = program.name.as_str();
        if name == "live" {
            jobs.extend(live_jobs(&program).into_iter().filter(|job| {
                parts.contains(&Part::Live)
                    || parts.contains(&Part::Core) && !LIVE_BEYOND_CORE.contains(&job.name.as_str())
            }));
        } else if parts.contains(&Part::Unit) || parts.contains(&Part::Quick) && !SLOW.contains(&name) {
            jobs.push(Job {
                place: if PURE.contains(&name) { Place::Background } else { Place::First },
                ..program
            });
        }
    }
    if parts.contains(&Part::Chaos) || parts.contains(&Part::Core) {
        let list = std::fs::read_to_string(paths::root().join("scripts/chaos.list"))?;
        let (program, directory) = (std::env::current_exe()?, paths::root().to_owned());
        for (name, place) in scenarios(&list, seed, !parts.contains(&Part::Chaos)) {
            let args = name.split_whitespace().map(str::to_owned).collect();
            jobs.push(Job { name, place, program: program.clone(), args, directory: directory.clone() });
        }
    }
    Ok(jobs)
}

fn test_programs() -> Result<Vec<Job>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "--workspace", "--all-targets", "--message-format", "json"]);
    let built = cargo.current_dir(paths::root()).stderr(Stdio::inherit()).output()?;
    ensure!(built.status.success(), "the tests do not build");
    let mut jobs = Vec::new();
    for line in String::from_utf8_lossy(&built.stdout).lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        let Some(program) = message["executable"]
            .as_str()
            .filter(|_| message["profile"]["test"] == true || message["target"]["kind"][0] == "test")
        else {
            continue;
        };
        // The tests of a procedural macro would need the compiler's own libraries, and it has none.
        if message["target"]["kind"][0] == "proc-macro" {
            continue;
        }
        let manifest = PathBuf::from(message["manifest_path"].as_str().context("a package has no manifest")?);
        jobs.push(Job {
            name: message["target"]["name"].as_str().context("a target has no name")?.to_owned(),
            place: Place::First,
            program: program.into(),
            args: vec!["--quiet".into()],
            directory: manifest.with_file_name(""),
        });
    }
    jobs.sort_by(|one, other| one.name.cmp(&other.name));
    ensure!(jobs.iter().any(|job| job.name == "live"), "cargo has not listed the test programs");
    Ok(jobs)
}

fn live_jobs(program: &Job) -> Vec<Job> {
    let job = |name: &str, filter: Vec<String>| Job {
        name: format!("live {name}"),
        place: Place::Shared,
        args: [vec!["--test-threads=1".into()], filter].concat(),
        ..program.clone()
    };
    let rest = LIVE_MODULES.iter().map(|module| format!("--skip={module}::")).collect();
    LIVE_MODULES
        .iter()
        .map(|module| job(module, vec![format!("{module}::")]))
        .chain([job("others", rest)])
        .collect()
}

/// Returns the arguments and the place of each run in the list. A line runs on both flavours unless it names one. The
/// seed selects the variant, and is part of the job so that a retry does not get an easier one.
///
/// A line's comment may hold the tags `alone`, and `core` or `core-FLAVOR`.
fn scenarios(list: &str, seed: u16, only_core: bool) -> Vec<(String, Place)> {
    let mut runs = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (line, tags) = line.split_once(" # ").unwrap_or((line, ""));
        let has_tag = |tag: &str| tags.split(' ').any(|found| found == tag);
        let is_wanted = !only_core || has_tag("core");
        let needs_seed = line.starts_with("run ") && !line.contains("--seed");
        let line = if needs_seed { format!("{line} --seed {seed}") } else { line.to_owned() };
        let place = |usual| if has_tag("alone") { Place::Last } else { usual };
        if line.starts_with("fleet ") || line.starts_with("shops ") {
            runs.extend(is_wanted.then(|| (line, place(Place::Shared))));
            continue;
        }
        for (flavor, usual) in [("mysql", Place::Mysql), ("mariadb", Place::Mariadb)] {
            if !is_wanted && !has_tag(&format!("core-{flavor}")) {
                continue;
            }
            let flag = format!("--flavor {flavor}");
            if line.contains(&flag) {
                runs.push((line.clone(), place(usual)));
            } else if !line.contains("--flavor") {
                runs.push((format!("{line} {flag}"), place(usual)));
            }
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_runs_on_both_flavors_unless_it_names_one() {
        let list = "# a comment\n\nrun a\nrun b --flavor mariadb --seed 1\nrun c --flavor mysql # alone\nfleet --servers 9";
        let expected = [
            ("run a --seed 7 --flavor mysql", Place::Mysql),
            ("run a --seed 7 --flavor mariadb", Place::Mariadb),
            ("run b --flavor mariadb --seed 1", Place::Mariadb),
            ("run c --flavor mysql --seed 7", Place::Last),
            ("fleet --servers 9", Place::Shared),
        ];
        assert_eq!(scenarios(list, 7, false), expected.map(|(line, place)| (line.to_owned(), place)));
    }

    #[test]
    fn the_core_consists_of_the_tagged_runs() {
        let list =
            "run a\nrun b # core\nrun c # core-mariadb alone\nfleet --servers 9\nshops a.toml # core alone";
        let expected = [
            ("run b --seed 7 --flavor mysql", Place::Mysql),
            ("run b --seed 7 --flavor mariadb", Place::Mariadb),
            ("run c --seed 7 --flavor mariadb", Place::Last),
            ("shops a.toml", Place::Last),
        ];
        assert_eq!(scenarios(list, 7, true), expected.map(|(line, place)| (line.to_owned(), place)));
        assert_eq!(scenarios(list, 7, false).len(), 8);
    }
}
