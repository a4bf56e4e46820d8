//! `cargo chaos versions`: runs the live tests and the core scenarios on each server version, and prints the
//! results as a Markdown table. Each cell of the table is a process with its own log, and is never retried.

mod cell;
mod programs;
mod table;

use crate::{
    install::version::{ServerArgs, ServerVersion},
    paths, wall,
};
use anyhow::{Context, Result};
use cell::{Cell, CellResult};
use clap::{Args, builder::PossibleValuesParser};
use programs::Programs;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    /// A test target of the root package.
    Live(&'static str),
    Scenario(&'static str),
    /// Every variant of the scenario `server-upgrade`. It appears in the column of the newer version.
    Upgrade,
}

/// The live targets here are those that test Quorate's SQL. `live_fleet` is left out because it compares the
/// simulation with the default versions, and the others because they test the clients.
const TESTS: [Test; 10] = [
    Test::Live("live_probe"),
    Test::Live("live_executor"),
    Test::Scenario("kill-primary"),
    Test::Scenario("freeze-primary"),
    Test::Scenario("semi-sync-kill"),
    Test::Scenario("switchover"),
    Test::Scenario("old-primary-returns"),
    Test::Scenario("unapplied-relay-log"),
    Test::Scenario("random-fault"),
    Test::Upgrade,
];

impl Test {
    fn name(self) -> &'static str {
        match self {
            Test::Live(name) | Test::Scenario(name) => name,
            Test::Upgrade => "server-upgrade",
        }
    }

    /// Returns whether a value of `--only` selects this test.
    fn matches(self, word: &str) -> bool {
        word == self.name()
            || matches!((self, word), (Test::Live(_), "live") | (Test::Scenario(_), "scenarios"))
    }
}

/// Arguments of `cargo chaos versions`.
#[derive(Args)]
pub struct VersionsArgs {
    #[command(flatten)]
    servers: ServerArgs,
    /// Run only the live tests, only the core scenarios, or only this row; may be repeated
    #[arg(long, value_name = "ROWS", value_parser = row_names())]
    only: Vec<String>,
    /// Number of cells to run at a time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    jobs: u8,
    /// Directory for the table and the logs [default: a new one under target/chaos/versions/]
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

fn row_names() -> PossibleValuesParser {
    PossibleValuesParser::new(["live", "scenarios"].into_iter().chain(TESTS.map(Test::name)))
}

/// Installs the servers, builds the tests, runs the selected cells and prints the table.
pub fn command(args: &VersionsArgs) -> Result<u8> {
    let mut tests = TESTS.to_vec();
    tests.retain(|test| args.only.is_empty() || args.only.iter().any(|word| test.matches(word)));
    let cells = install_servers(&args.servers.selected(), &tests)?;
    if cells.is_empty() {
        eprintln!("chaos: server-upgrade runs only with --server mysql-8.4 or mariadb-11.8");
        return Ok(2);
    }
    let programs = Programs::build(&tests)?;
    let new_directory = || paths::runs().join("versions").join(format!("{:.0}", wall::now()));
    let logs = std::path::absolute(args.logs.clone().unwrap_or_else(new_directory))?;
    std::fs::create_dir_all(&logs).with_context(|| logs.display().to_string())?;
    eprintln!("chaos: testing {}", programs.product_version()?);
    eprintln!("chaos: logs are in {}", logs.display());

    let results = run_cells(&cells, args.jobs, &programs, &logs);
    let table = table::render(&results);
    print!("{table}");
    std::fs::write(logs.join("table.md"), table)?;
    Ok(cell::exit_code(results.iter().map(|(_, result)| result)))
}

/// Installs the servers that the tests need, and returns the cells column by column.
fn install_servers(versions: &[ServerVersion], tests: &[Test]) -> Result<Vec<Cell>> {
    let mut cells = Vec::new();
    for version in versions {
        let [older, newer] = ServerVersion::upgrade_path(version.flavor);
        for &test in tests.iter().filter(|test| **test != Test::Upgrade || version.name == newer.name) {
            if test == Test::Upgrade {
                older.ensure()?;
            }
            let install = version.ensure()?;
            cells.push(Cell { test, version: *version, release: install.release, server: install.program });
        }
    }
    Ok(cells)
}

/// Runs the cells and returns their results in the given order. A second worker starts from the end of the
/// list, so that MySQL, which needs more CPU time, runs beside MariaDB for as long as possible. The upgrades
/// run last and alone, because each one keeps two cores busy.
fn run_cells(cells: &[Cell], jobs: u8, programs: &Programs, logs: &Path) -> Vec<(Cell, CellResult)> {
    let (upgrades, others): (VecDeque<usize>, _) =
        (0..cells.len()).partition(|index| cells[*index].test == Test::Upgrade);
    let queue = Mutex::new(others);
    let take = |worker: u8| {
        let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
        if worker == 0 { queue.pop_front() } else { queue.pop_back() }
    };
    let run = |index: usize| {
        let (cell, began) = (&cells[index], Instant::now());
        let result = cell.run(programs, logs);
        eprintln!("{}: {} ({} s)", cell.name(), result.label(), began.elapsed().as_secs());
        (index, result)
    };
    let work = &|worker: u8| std::iter::from_fn(|| take(worker)).map(run).collect::<Vec<_>>();
    let mut results: Vec<(usize, CellResult)> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|worker| scope.spawn(move || work(worker))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    results.extend(upgrades.into_iter().map(run));
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(index, result)| (cells[index].clone(), result)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn every_row_names_a_test_target_or_a_scenario() {
        for test in TESTS {
            let exists = match test {
                Test::Live(target) => paths::root().join("tests").join(target.replace('_', "/")).exists(),
                _ => Scenario::named(test.name()).is_some(),
            };
            assert!(exists, "{test:?}");
        }
    }
}
