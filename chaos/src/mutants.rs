//! `cargo chaos mutants`: enables each mutant (an injected bug, see `src/core/mutant.rs`) and verifies that a
//! check of the simulation, or the test listed for it, fails. This shows that the checks and tests can detect
//! real bugs.

mod detectors;
mod programs;
mod table;

use std::{collections::BTreeMap, time::Instant};

use anyhow::Result;
use clap::Args;

use self::{
    detectors::{Detector, MUTANTS, MutantEntry},
    programs::{Mutant, Programs, SimResult},
};
use crate::{harness_error::harness_failure, install};

/// Arguments of `cargo chaos mutants`.
#[derive(Args)]
pub struct MutantsArgs {
    /// Test only this mutant (repeatable) [default: all]
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Number of seeds after which a mutant counts as not caught
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run all seeds, to find every check that fails and not only the first
    #[arg(long)]
    all_checks: bool,
    /// Use the ordinary test profile: quick to build, but five times slower
    #[arg(long)]
    dev: bool,
}

/// One detection of a mutant.
#[derive(Debug, Clone)]
pub struct Detection {
    /// The check or the test.
    detector: String,
    /// Seeds and simulated minutes that were needed, if the simulation caught it.
    effort: Option<(u64, u64)>,
}

/// A mutant and its results.
struct MutantResult {
    mutant: Mutant,
    /// For each detector, the detection or why there was none.
    detections: Vec<Result<Detection, String>>,
    /// The simulation's checks that failed, each with the number of seeds needed.
    checks: BTreeMap<String, u64>,
}

impl MutantResult {
    fn caught(&self) -> bool {
        !self.detections.is_empty() && self.detections.iter().all(Result::is_ok)
    }
}

/// Builds the programs, tests each mutant, prints the results and returns the exit code.
pub fn run(args: &MutantsArgs) -> Result<u8> {
    let only =
        |entry: &&MutantEntry| args.only.is_empty() || args.only.iter().any(|name| name == entry.mutant);
    let entries: Vec<&MutantEntry> = MUTANTS.iter().filter(only).collect();
    let programs = Programs::build(
        args.dev,
        entries.iter().flat_map(|entry| entry.detectors).filter_map(Detector::target),
    )?;
    let mutants = programs.mutants()?;
    for name in &args.only {
        if !mutants.contains_key(name) {
            return Err(harness_failure(programs.unknown_mutant_error(name)?));
        }
    }
    check_lists_match(&mutants)?;
    let began = Instant::now();
    for flavor in entries.iter().flat_map(|entry| entry.detectors).flat_map(|detector| detector.servers()) {
        install::ensure(*flavor)?;
    }
    if !baseline_passes(&programs, &entries, args)? {
        println!("mutants: the checks fail even without a mutant");
        return Ok(1);
    }
    println!("baseline without a mutant passed in {} s", began.elapsed().as_secs());
    let mut results = Vec::new();
    for entry in entries {
        let result = test_mutant(&programs, entry, &mutants[entry.mutant], args)?;
        println!("{}", table::line(&result));
        results.push(result);
    }
    let checks = programs.checks()?;
    let file = table::write(&results, &checks, args.all_checks)?;
    let missed: Vec<&str> =
        results.iter().filter(|result| !result.caught()).map(|result| result.mutant.name.as_str()).collect();
    println!("the table is in {}", file.display());
    let (caught, all, took) = (results.len() - missed.len(), results.len(), began.elapsed().as_secs());
    println!("mutants: {caught} of {all} were caught in {took} s, excluding the build");
    if !missed.is_empty() {
        println!("NOT CAUGHT: {}", missed.join(", "));
    }
    Ok(u8::from(!missed.is_empty()))
}

/// Verifies that the mutants in the build and those in [`MUTANTS`] are the same.
fn check_lists_match(mutants: &BTreeMap<String, Mutant>) -> Result<()> {
    let known = |name: &str| MUTANTS.iter().any(|entry| entry.mutant == name);
    let without_detector: Vec<&str> =
        mutants.keys().map(String::as_str).filter(|name| !known(name)).collect();
    let unknown: Vec<&str> =
        MUTANTS.iter().map(|entry| entry.mutant).filter(|name| !mutants.contains_key(*name)).collect();
    match without_detector.is_empty() && unknown.is_empty() {
        true => Ok(()),
        false => Err(harness_failure(format!(
            "the mutant lists in chaos/src/mutants and src/core/mutant.rs differ: no detector for \
             {without_detector:?}, no such mutant {unknown:?}"
        ))),
    }
}

/// Returns whether every detector passes on the same build when no mutant is enabled.
fn baseline_passes(programs: &Programs, entries: &[&MutantEntry], args: &MutantsArgs) -> Result<bool> {
    let mut all: Vec<&Detector> = entries.iter().flat_map(|entry| entry.detectors).collect();
    all.sort();
    all.dedup();
    let mut all_passed = true;
    for detector in all {
        let failed = match detector {
            Detector::Sim => {
                let result = programs.run_seeds(None, args.seeds, args.jobs, true)?;
                println!("baseline: {} seeds, {} simulated minutes", result.seeds, result.minutes);
                result.broken.into_iter().map(|broken| broken.check).collect()
            }
            Detector::Test { target, name, .. } => match programs.test(None, target, name)? {
                true => Vec::new(),
                false => vec![format!("{target} {name}")],
            },
            Detector::Shop { name, .. } => programs.shop(None, name)?,
        };
        failed.iter().for_each(|what| println!("baseline FAILED: {what}"));
        all_passed &= failed.is_empty();
    }
    Ok(all_passed)
}

fn test_mutant(
    programs: &Programs,
    entry: &MutantEntry,
    mutant: &Mutant,
    args: &MutantsArgs,
) -> Result<MutantResult> {
    let mut result = MutantResult { mutant: mutant.clone(), detections: Vec::new(), checks: BTreeMap::new() };
    for detector in entry.detectors {
        let detection = match detector {
            Detector::Sim => {
                let sim_result =
                    programs.run_seeds(Some(entry.mutant), args.seeds, args.jobs, args.all_checks)?;
                result
                    .checks
                    .extend(sim_result.broken.iter().map(|failed| (failed.check.clone(), failed.seeds)));
                earliest_detection(&sim_result)
            }
            Detector::Test { target, name, .. } => match programs.test(Some(entry.mutant), target, name)? {
                true => Err(format!("`{name}` of {target} passes")),
                false => Ok(Detection { detector: format!("`{name}` ({target})"), effort: None }),
            },
            Detector::Shop { name, violation } => {
                match programs.shop(Some(entry.mutant), name)?.iter().any(|kind| kind == violation) {
                    true => Ok(Detection { detector: format!("`{violation}` (shop {name})"), effort: None }),
                    false => Err(format!("the shop {name} does not report `{violation}`")),
                }
            }
        };
        result.detections.push(detection);
    }
    Ok(result)
}

/// Returns the checks that failed in the earliest failing seed.
fn earliest_detection(result: &SimResult) -> Result<Detection, String> {
    let Some(earliest) = result.broken.iter().min_by_key(|failed| failed.seeds) else {
        return Err(format!("no check failed in {} seeds", result.seeds));
    };
    let same = result.broken.iter().filter(|failed| failed.seeds == earliest.seeds);
    let checks: Vec<&str> = same.map(|failed| failed.check.as_str()).collect();
    Ok(Detection { detector: checks.join(", "), effort: Some((earliest.seeds, earliest.minutes)) })
}
