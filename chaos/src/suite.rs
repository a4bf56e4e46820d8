//! `cargo chaos suite`: runs randomly chosen scenarios for a given time and prints a table of the results.
//!
//! The seed chooses scenarios, flavors and numbers of nodes; how many runs fit depends on the machine. A run
//! starts only if it is expected to finish in time. One that is still running at the end is cancelled and not
//! counted. A scenario that needs optional server versions is chosen only if they are installed.

use crate::{
    cli::play::{CommonRunArgs, prepare_runs},
    flavor::Flavor,
    record::Record,
    run_dir::RunDir,
    runner::{self, Plan, RunOptions, Verdict},
    scenario::Scenario,
    test_case::TestCase,
};
use anyhow::{Context, Result};
use clap::Args;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Expected duration of a scenario that has not run yet.
const DEFAULT_DURATION: Duration = Duration::from_secs(40);
/// One in this many runs uses five nodes instead of the requested number.
const FIVE_NODES_ONE_IN: u32 = 4;

/// Arguments of `cargo chaos suite`.
#[derive(Args)]
pub struct SuiteArgs {
    /// How long to run
    #[arg(long)]
    minutes: f64,
    #[command(flatten)]
    play: CommonRunArgs,
}

/// One line of the summary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Line {
    scenario: String,
    flavor: String,
    runs: usize,
    /// Number of runs per outcome.
    outcomes: BTreeMap<String, usize>,
    /// Number of runs that passed.
    passed: usize,
    /// Total violations of all runs.
    violations: usize,
}

/// Runs scenarios until the time is up.
pub fn command(args: &SuiteArgs) -> Result<u8> {
    let options = args.play.options();
    let end = Instant::now() + Duration::from_secs_f64(args.minutes.max(0.0) * 60.0);
    let skip = prepare_runs(&options, true, true)?;
    let skip = skip.map(|why| why.to_string());
    println!("suite: {} minutes, seed {}", args.minutes, options.seed);
    let run_dir = RunDir::create(args.play.keep)?;
    crate::cli::run_interruptible(&run_dir, async {
        let mut suite = Suite {
            options: &options,
            rng: StdRng::seed_from_u64(options.seed),
            last_durations: BTreeMap::new(),
            results: Vec::new(),
        };
        while let Some((test_case, flavor)) = suite.next(end) {
            let began = Instant::now();
            let run = suite.run_case(&run_dir, test_case, flavor, skip.as_deref());
            let Ok(record) = tokio::time::timeout_at(end.into(), run).await else {
                println!("suite: {} on {flavor} was cancelled because the time is up", test_case.name());
                break;
            };
            let record = record?;
            println!("{}", record.line());
            suite.last_durations.insert(test_case.name(), began.elapsed());
            suite.results.push((test_case, record));
            suite.write()?;
        }
        let lines = summary(&suite.results);
        println!("\n{}", table(&lines));
        let runs = suite.results.len();
        let broken = suite
            .results
            .iter()
            .filter(|(test_case, r)| r.verdict(test_case.expected_outcomes()) == Verdict::Broken)
            .count();
        println!("suite: {runs} runs, {broken} broken, seed {}", options.seed);
        Ok(runner::exit_code(suite.results.iter().map(|(test_case, record)| (*test_case, record))))
    })
}

struct Suite<'a> {
    options: &'a RunOptions,
    rng: StdRng,
    /// Duration of each scenario's last run.
    last_durations: BTreeMap<String, Duration>,
    results: Vec<(TestCase, Record)>,
}

impl Suite<'_> {
    /// Chooses the next scenario and flavor; `None` if it would not finish in time.
    fn next(&mut self, end: Instant) -> Option<(TestCase, Flavor)> {
        let scenario = Scenario::all().choose(&mut self.rng)?;
        let test_case = TestCase::Scenario(scenario);
        let has_servers =
            |flavor| test_case.server_versions(flavor).iter().all(|version| version.is_installed());
        let flavors =
            self.options.flavors.iter().filter(|flavor| test_case.runs_on(**flavor) && has_servers(**flavor));
        let Some(flavor) = flavors.choose(&mut self.rng).copied() else { return self.next(end) };
        let duration = test_case.duration(self.options.duration);
        let expected =
            self.last_durations.get(&test_case.name()).copied().unwrap_or(DEFAULT_DURATION + duration);
        match Instant::now() + expected <= end {
            true => Some((test_case, flavor)),
            // A long scenario that no longer fits leaves time for shorter ones.
            false if !duration.is_zero() => self.next(end),
            false => None,
        }
    }

    async fn run_case(
        &mut self,
        run_dir: &RunDir,
        test_case: TestCase,
        flavor: Flavor,
        skip: Option<&str>,
    ) -> Result<Record> {
        let mut options = self.options.clone();
        options.seed = self.rng.random_range(0..1_000_000);
        if self.rng.random_ratio(1, FIVE_NODES_ONE_IN) {
            options.nodes = 5;
        }
        // Runs are numbered per scenario, because the number selects the variant.
        let number = 1 + self.results.iter().filter(|(earlier, _)| *earlier == test_case).count() as u64;
        let plan = Plan { options: &options, test_case, flavor, number };
        match skip.filter(|_| test_case.needs_namespaces()) {
            Some(why) => Ok(runner::skipped(&plan, why)),
            None => runner::run_once(run_dir, &plan).await,
        }
    }

    /// Writes the records so far and their summary.
    fn write(&self) -> Result<()> {
        let records: Vec<Record> = self.results.iter().map(|(_, record)| record.clone()).collect();
        runner::write(self.options.json.as_deref(), &records)?;
        let Some(file) = self.options.json.as_deref().filter(|file| *file != Path::new("-")) else {
            return Ok(());
        };
        let file = file.with_extension("summary.json");
        let text = serde_json::to_string_pretty(&summary(&self.results))? + "\n";
        std::fs::write(&file, text).with_context(|| file.display().to_string())
    }
}

/// Summarizes the runs by scenario and flavor.
fn summary(results: &[(TestCase, Record)]) -> Vec<Line> {
    let mut lines: BTreeMap<(String, String), Line> = BTreeMap::new();
    for (test_case, record) in results {
        let key = (record.scenario.clone(), record.flavor.to_string());
        let line = lines.entry(key.clone()).or_default();
        (line.scenario, line.flavor) = key;
        line.runs += 1;
        *line.outcomes.entry(record.outcome_name()).or_default() += 1;
        line.passed += usize::from(record.verdict(test_case.expected_outcomes()) == Verdict::Passed);
        line.violations += record.violations.len();
    }
    lines.into_values().collect()
}

fn table(lines: &[Line]) -> String {
    let mut text =
        "| scenario | flavor | runs | outcomes | passed | violations |\n|---|---|---|---|---|---|\n"
            .to_owned();
    for Line { scenario, flavor, runs, outcomes, passed, violations } in lines {
        let outcomes: Vec<String> = outcomes.iter().map(|(name, count)| format!("{name} {count}")).collect();
        text += &format!(
            "| {scenario} | {flavor} | {runs} | {} | {passed} | {violations} |\n",
            outcomes.join(", ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Outcome;

    #[test]
    fn runs_are_counted_by_scenario_and_flavour() {
        let result = |name, outcome, violations: Vec<String>| {
            let record = Record::begin(name, Flavor::Mysql, 3, 1, 1);
            (TestCase::Scenario(Scenario::named(name).unwrap()), Record { outcome, violations, ..record })
        };
        let lines = summary(&[
            result("kill-primary", Outcome::Recovered, vec![]),
            result("kill-primary", Outcome::Skipped, vec![]),
            result("kill-primary", Outcome::Recovered, vec!["lost".into()]),
            result("flap", Outcome::Refused, vec![]),
        ]);
        let text = table(&lines);
        let rows: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(rows[0], "| flap | mysql | 1 | refused 1 | 1 | 0 |");
        assert_eq!(rows[1], "| kill-primary | mysql | 3 | recovered 2, skipped 1 | 1 | 1 |");
    }
}
