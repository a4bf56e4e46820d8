//! Command-line parsing.

use std::{ops::Range, thread::available_parallelism, time::Duration};

use super::{
    real::Tier,
    scenario::{BY_POSITION, HELD, Kind, ScenarioOptions},
};

pub const USAGE: &str = "usage: sim [--tier a|b] [--kind storm|observers|flap|fleet|second-fault|reboots|held|by-position] --seeds A..B [--jobs N] | --seed S [--verbose]\n\
or: sim --hunt [--tier a|b] [--kind storm|observers|flap|fleet|second-fault|reboots|held|by-position] --seeds A..B [--all] [--jobs N] | --mistakes\n\
without arguments: a batch of each tier, about 40 s in total";
/// The batches that `cargo test` runs: tier (A uses a model of Raft, B the real one), first seed and time
/// limit. Tier B starts with a seed that is run twice to check determinism.
const DEFAULT_BATCHES: [(Tier, u64, Duration); 2] =
    [(Tier::A, 1, Duration::from_secs(20)), (Tier::B, 23, Duration::from_secs(20))];
/// Maximum number of threads for the default batches.
const JOBS_MAX: usize = 4;
/// The flag with which a tier B batch starts the child process for one seed.
pub const CHILD_FLAG: &str = "--tell";
/// Maximum number of seeds in a default batch.
const DEFAULT_BATCH_SEEDS: u64 = 20_000;

/// The mode selected on the command line.
#[derive(Debug, PartialEq, Eq)]
pub enum Mode {
    /// Batches, one after another.
    Batches(Vec<Batch>),
    /// One seed.
    One {
        options: ScenarioOptions,
        seed: u64,
        /// Print the whole timeline.
        verbose: bool,
    },
    /// Seeds are run until a check fails.
    Hunt(Hunt),
    /// A list of the mutants.
    ListMutants,
    /// One tier B seed, whose report is written to standard output for the parent process.
    Child {
        sort: ScenarioOptions,
        seed: u64,
        /// Include the timeline in the report.
        keep_timeline: bool,
    },
    /// `--list`, as sent by test runners. There are no tests to list.
    ListTests,
}

/// A search for a seed that fails a check.
#[derive(Debug, PartialEq, Eq)]
pub struct Hunt {
    pub options: ScenarioOptions,
    pub seeds: Range<u64>,
    /// Run all seeds instead of stopping at the first failure.
    pub all: bool,
    /// Number of threads.
    pub jobs: usize,
}

/// A range of seeds to run.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    pub options: ScenarioOptions,
    pub seeds: Range<u64>,
    /// Number of threads.
    pub jobs: usize,
    /// Time limit after which no further seed is started. The first seed always runs.
    pub time_limit: Option<Duration>,
}

/// Parses the command-line arguments.
pub fn parse(args: impl Iterator<Item = String>) -> Result<Mode, String> {
    let (mut tier, mut kind, mut seeds, mut jobs, mut seed) = (None, None, None, None, None);
    let (mut verbose, mut is_child, mut hunt, mut all) = (false, false, false, false);
    let (mut args, mut holds_upgrade, mut by_position) = (args, false, false);
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--tier" => match value()?.as_str() {
                "a" => tier = Some(Tier::A),
                "b" => tier = Some(Tier::B),
                other => return Err(format!("unknown tier {other}")),
            },
            "--kind" => match value()?.as_str() {
                HELD => holds_upgrade = true,
                BY_POSITION => by_position = true,
                name => kind = Some(Kind::named(name).ok_or_else(|| format!("unknown kind {name}"))?),
            },
            "--seeds" => seeds = Some(range(&value()?)?),
            "--jobs" => jobs = Some(value()?.parse().map_err(|_| "--jobs needs a number".to_owned())?),
            "--seed" => seed = Some(value()?.parse().map_err(|_| "--seed needs a number".to_owned())?),
            "--verbose" | "--timeline" => verbose = true,
            "--hunt" => hunt = true,
            "--all" => all = true,
            "--mistakes" => return Ok(Mode::ListMutants),
            CHILD_FLAG => is_child = true,
            "--list" => return Ok(Mode::ListTests),
            // `cargo test` passes these to every test target.
            "--quiet" | "-q" | "--nocapture" | "--include-ignored" => {}
            other if other.starts_with("--test-threads") || other.starts_with("--format") => {}
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let options = ScenarioOptions { tier: tier.unwrap_or_default(), kind, holds_upgrade, by_position };
    if hunt {
        let seeds = seeds.ok_or("--hunt needs --seeds")?;
        return Ok(Mode::Hunt(Hunt { options, seeds, all, jobs: jobs.unwrap_or(1) }));
    }
    Ok(match (seed, seeds) {
        (Some(seed), _) if is_child => Mode::Child { sort: options, seed, keep_timeline: verbose },
        (Some(seed), _) => Mode::One { options, seed, verbose },
        (None, Some(seeds)) => {
            Mode::Batches(vec![Batch { options, seeds, jobs: jobs.unwrap_or(1), time_limit: None }])
        }
        (None, None) => {
            let wanted = DEFAULT_BATCHES
                .into_iter()
                .filter(|(default_tier, ..)| tier.is_none_or(|tier| tier == *default_tier));
            let jobs = jobs.unwrap_or_else(|| available_parallelism().map_or(1, usize::from).min(JOBS_MAX));
            let batch = |(tier, from, time_limit)| {
                let seeds = from..from + DEFAULT_BATCH_SEEDS;
                Batch {
                    options: ScenarioOptions { tier, ..options },
                    seeds,
                    jobs,
                    time_limit: Some(time_limit),
                }
            };
            Mode::Batches(wanted.map(batch).collect())
        }
    })
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let invalid = || format!("{text} is not a range of seeds: write A..B");
    let (from, to) = text.split_once("..").ok_or_else(invalid)?;
    let number = |text: &str| text.replace('_', "").parse().map_err(|_| invalid());
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err(invalid()) } else { Ok(range) }
}
