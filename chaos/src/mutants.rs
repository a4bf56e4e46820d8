//! `cargo chaos mutants`: enables each mutant (an injected bug, see `src/mutant.rs`) and verifies that a
//! check of the simulation, or the test listed for it, fails. This shows that the checks and tests can detect
//! real bugs.

mod detectors;
mod programs;
mod table;

use std::{collections::BTreeMap, time::Instant};

use anyhow::Result;
use clap::Args;

use self::{
    detectors::{By, WAYS, Way},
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
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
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
pub struct Catch {
    /// The check or the test.
    by: String,
    /// Seeds and simulated minutes that were needed, if the simulation caught it.
    after: Option<(u64, u64)>,
}

/// A mutant and its results.
struct MutantResult {
    planted: Mutant,
    /// For each detector, the detection or why there was none.
    ends: Vec<Result<Catch, String>>,
    /// The simulation's checks that failed, each with the number of seeds needed.
    checks: BTreeMap<String, u64>,
}

impl MutantResult {
    fn caught(&self) -> bool {
        !self.ends.is_empty() && self.ends.iter().all(Result::is_ok)
    }
}

/// Builds the programs, tests each mutant, prints the results and returns the exit code.
pub fn run(args: &MutantsArgs) -> Result<u8> {
    let only = |way: &&Way| args.only.is_empty() || args.only.iter().any(|name| name == way.mistake);
    let ways: Vec<&Way> = WAYS.iter().filter(only).collect();
    let programs = Programs::build(args.dev, ways.iter().flat_map(|way| way.by).filter_map(By::target))?;
    let planted = programs.planted()?;
    for name in &args.only {
        if !planted.contains_key(name) {
            return Err(harness_failure(programs.refusal_of(name)?));
        }
    }
    check_lists_match(&planted)?;
    let began = Instant::now();
    for flavor in ways.iter().flat_map(|way| way.by).flat_map(|by| by.servers()) {
        install::ensure(*flavor)?;
    }
    if !baseline_passes(&programs, &ways, args)? {
        println!("mutants: the checks fail even without a mutant");
        return Ok(1);
    }
    println!("baseline without a mutant passed in {} s", began.elapsed().as_secs());
    let mut tried = Vec::new();
    for way in ways {
        let one = attempt(&programs, way, &planted[way.mistake], args)?;
        println!("{}", table::line(&one));
        tried.push(one);
    }
    let checks = programs.checks()?;
    let file = table::write(&tried, &checks, args.all_checks)?;
    let missed: Vec<&str> =
        tried.iter().filter(|one| !one.caught()).map(|one| one.planted.name.as_str()).collect();
    println!("the table is in {}", file.display());
    let (caught, all, took) = (tried.len() - missed.len(), tried.len(), began.elapsed().as_secs());
    println!("mutants: {caught} of {all} were caught in {took} s, excluding the build");
    if !missed.is_empty() {
        println!("NOT CAUGHT: {}", missed.join(", "));
    }
    Ok(u8::from(!missed.is_empty()))
}

/// Verifies that the mutants in the build and those in [`WAYS`] are the same.
fn check_lists_match(planted: &BTreeMap<String, Mutant>) -> Result<()> {
    let known = |name: &str| WAYS.iter().any(|way| way.mistake == name);
    let nameless: Vec<&str> = planted.keys().map(String::as_str).filter(|name| !known(name)).collect();
    let gone: Vec<&str> =
        WAYS.iter().map(|way| way.mistake).filter(|name| !planted.contains_key(*name)).collect();
    match nameless.is_empty() && gone.is_empty() {
        true => Ok(()),
        false => Err(harness_failure(format!(
            "the mutant lists in chaos/src/mutants and src/mutant.rs differ: no detector for \
             {nameless:?}, no such mutant {gone:?}"
        ))),
    }
}

/// Returns whether every detector passes on the same build when no mutant is enabled.
fn baseline_passes(programs: &Programs, ways: &[&Way], args: &MutantsArgs) -> Result<bool> {
    let mut all: Vec<&By> = ways.iter().flat_map(|way| way.by).collect();
    all.sort();
    all.dedup();
    let mut green = true;
    for by in all {
        let failed = match by {
            By::Sim => {
                let hunted = programs.hunt(None, args.seeds, args.jobs, true)?;
                println!("baseline: {} seeds, {} simulated minutes", hunted.seeds, hunted.minutes);
                hunted.broken.into_iter().map(|broken| broken.check).collect()
            }
            By::Test { target, name, .. } => match programs.test(None, target, name)? {
                true => Vec::new(),
                false => vec![format!("{target} {name}")],
            },
        };
        failed.iter().for_each(|what| println!("baseline FAILED: {what}"));
        green &= failed.is_empty();
    }
    Ok(green)
}

fn attempt(programs: &Programs, way: &Way, planted: &Mutant, args: &MutantsArgs) -> Result<MutantResult> {
    let mut tried = MutantResult { planted: planted.clone(), ends: Vec::new(), checks: BTreeMap::new() };
    for by in way.by {
        let end = match by {
            By::Sim => {
                let hunted = programs.hunt(Some(way.mistake), args.seeds, args.jobs, args.all_checks)?;
                tried.checks.extend(hunted.broken.iter().map(|one| (one.check.clone(), one.seeds)));
                first(&hunted)
            }
            By::Test { target, name, .. } => match programs.test(Some(way.mistake), target, name)? {
                true => Err(format!("`{name}` of {target} passes")),
                false => Ok(Catch { by: format!("`{name}` ({target})"), after: None }),
            },
        };
        tried.ends.push(end);
    }
    Ok(tried)
}

/// Returns the checks that failed in the earliest failing seed.
fn first(hunted: &SimResult) -> Result<Catch, String> {
    let Some(least) = hunted.broken.iter().min_by_key(|one| one.seeds) else {
        return Err(format!("no check failed in {} seeds", hunted.seeds));
    };
    let same = hunted.broken.iter().filter(|one| one.seeds == least.seeds);
    let by: Vec<&str> = same.map(|one| one.check.as_str()).collect();
    Ok(Catch { by: by.join(", "), after: Some((least.seeds, least.minutes)) })
}
