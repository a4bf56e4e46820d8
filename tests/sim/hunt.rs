//! Runs seeds until a check fails, which is how `cargo chaos mutants` detects mutants. The result is printed
//! as one line of JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use quorate_core::mutant;

use super::{args::Hunt, batch, check, check::Violation, run, scenario::Kind, world::POISON};

/// The result of one seed.
struct SeedResult {
    seed: u64,
    simulated_ms: u64,
    violations: Vec<Violation>,
}

/// Runs seeds in order until one fails a check, or all of them with `--all`. Every seed before the first
/// failure is run, however many threads there are.
pub fn run(hunt: &Hunt) -> ExitCode {
    let checks = checks();
    let next = AtomicU64::new(hunt.seeds.start);
    let found = AtomicBool::new(false);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..hunt.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= hunt.seeds.end || (found.load(Relaxed) && !hunt.all) {
                        return;
                    }
                    let run::Report { violations, simulated_ms, .. } =
                        batch::run_seed(hunt.options, seed, false);
                    let named = violations.iter().any(|violation| checks.contains(&&*violation.check));
                    found.fetch_or(named, Relaxed);
                    results.lock().expect(POISON).push(SeedResult { seed, simulated_ms, violations });
                }
            });
        }
    });
    let mut results = results.into_inner().expect(POISON);
    results.sort_by_key(|one| one.seed);
    println!("{}", summary(&results, &checks));
    ExitCode::SUCCESS
}

fn checks() -> Vec<&'static str> {
    let all = [Kind::Storm, Kind::Fleet].into_iter().flat_map(check::all).map(|check| check.id());
    all.chain([check::p16_resumes::ID]).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Builds the JSON summary. For each check it has the first failing seed, and the seeds and simulated minutes
/// run until then.
fn summary(results: &[SeedResult], checks: &[&str]) -> serde_json::Value {
    let (mut simulated_ms, mut broken) = (0, BTreeMap::new());
    for (at, result) in results.iter().enumerate() {
        simulated_ms += result.simulated_ms;
        for Violation { check, what, .. } in &result.violations {
            broken.entry(check).or_insert_with(|| {
                serde_json::json!({
                    "seed": result.seed, "seeds": at + 1, "minutes": simulated_ms / 60_000, "what": what,
                })
            });
        }
    }
    serde_json::json!({
        "seeds": results.len(), "minutes": simulated_ms / 60_000, "broken": broken, "checks": checks,
    })
}

/// Prints the mutants that this build can enable.
pub fn list() -> ExitCode {
    let row =
        |row: &mutant::Row| serde_json::json!({"name": row.name, "promise": row.promise, "wrong": row.wrong});
    let rows: Vec<_> = mutant::TABLE.iter().map(row).collect();
    println!("{}", serde_json::json!({"compiled_in": mutant::COMPILED_IN, "mistakes": rows}));
    ExitCode::SUCCESS
}
