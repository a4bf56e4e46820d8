//! Runs many seeds on the requested number of threads and summarizes the results.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    process::ExitCode,
    sync::Once,
    sync::{
        Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use super::{
    args::Batch,
    check::Violation,
    count::{Counts, HELD_PROMOTION, MODEL_STATES, RAFT_STATES, STATES},
    generate,
    real::Tier,
    regressions::{
        by_position_seeds, flap_seeds, held_seeds, reboot_seeds, regression_seeds, second_fault_seeds,
    },
    run::{self, Report},
    scenario::{Kind, Scenario, ScenarioOptions},
    subprocess,
    world::POISON,
};

/// Minimum number of effective faults for a seed to be counted.
const FAULTS_MIN: usize = 3;
/// Number of violations that are printed with their timeline. All are counted.
const TIMELINES_SHOWN: usize = 3;
/// The check name under which a panic is reported.
pub const PANIC: &str = "no panic";

#[derive(Default)]
struct Totals {
    seeds: u64,
    /// Seeds with at least `FAULTS_MIN` effective faults and a simulated minute.
    counted: u64,
    simulated_ms: u64,
    faults: usize,
    polls: u64,
    counts: Counts,
    broken: Vec<(u64, Violation)>,
    nondeterministic: Vec<u64>,
}

/// Runs one seed and prints its result.
pub fn run_one(options: ScenarioOptions, seed: u64, verbose: bool) -> ExitCode {
    let began = Instant::now();
    let scenario = generate::scenario(options, seed);
    let report = run_seed(options, seed, true);
    if verbose {
        println!("{scenario:#?}");
    }
    if verbose || !report.violations.is_empty() {
        for line in report.lines.iter().filter(|line| verbose || !line.contains("acknowledges row")) {
            println!("{line}");
        }
    }
    for violation in &report.violations {
        println!("{}", format_violation(options, seed, violation));
    }
    println!(
        "seed {seed}: {:?} over {} nodes, {} servers ({:?}{}): {:.1} s simulated in {} ms, {} faults, {} violations",
        scenario.kind,
        scenario.nodes.len(),
        scenario.servers.len(),
        scenario.flavor,
        scenario.semi_sync.map(|k| format!(", semi-sync {k}")).unwrap_or_default(),
        report.simulated_ms as f64 / 1_000.0,
        began.elapsed().as_millis(),
        report.faults,
        report.violations.len()
    );
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

/// Runs the batches one after another.
pub fn run_all(batches: Vec<Batch>) -> ExitCode {
    let mut all_passed = true;
    for batch in batches {
        all_passed &= run(batch);
    }
    if all_passed { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

/// Runs a batch and returns whether it passed.
fn run(batch: Batch) -> bool {
    let Batch { options, seeds, jobs, time_limit } = batch;
    let began = Instant::now();
    // Regression seeds run first.
    let mut regressions = Vec::new();
    if options.kind.is_none() && !options.by_position {
        let by_position = ScenarioOptions { by_position: true, ..options };
        regressions.extend(by_position_seeds(options.tier).iter().map(|seed| (by_position, *seed)));
        let held = ScenarioOptions { holds_upgrade: true, ..options };
        regressions.extend(held_seeds(options.tier).iter().map(|seed| (held, *seed)));
        let second = ScenarioOptions { kind: Some(Kind::SecondFault), ..options };
        regressions.extend(second_fault_seeds(options.tier).iter().map(|seed| (second, *seed)));
        let reboots = ScenarioOptions { kind: Some(Kind::Reboots), ..options };
        regressions.extend(reboot_seeds(options.tier).iter().map(|seed| (reboots, *seed)));
        let flaps = ScenarioOptions { kind: Some(Kind::Flap), ..options };
        regressions.extend(flap_seeds(options.tier).iter().map(|seed| (flaps, *seed)));
        let current = regression_seeds(options.tier).into_iter().filter(|_| !options.holds_upgrade);
        regressions.extend(current.map(|seed| (options, seed)));
    }
    let (next_regression, next) = (AtomicUsize::new(0), AtomicU64::new(seeds.start));
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(&(options, (seed, description))) =
                    regressions.get(next_regression.fetch_add(1, Relaxed))
                {
                    let report = run_seed(options, seed, false);
                    if !report.violations.is_empty() {
                        println!("regression: {description}");
                    }
                    add_report(options, &mut totals.lock().expect(POISON), report, true);
                }
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    let late = time_limit.is_some_and(|time_limit| began.elapsed() >= time_limit);
                    // The first seed always runs, however slow the machine is.
                    if seed >= seeds.end || late && seed != seeds.start {
                        return;
                    }
                    let (report, deterministic) = maybe_twice(options, seed);
                    add_report(options, &mut totals.lock().expect(POISON), report, deterministic);
                }
            });
        }
    });
    summary(options, &totals.into_inner().expect(POISON), began.elapsed(), jobs)
}

/// Runs a seed, twice if it is due for the determinism check. Returns the report and whether the timelines
/// were equal.
fn maybe_twice(options: ScenarioOptions, seed: u64) -> (Report, bool) {
    let twice = seed.is_multiple_of(twice_every(options.tier));
    let mut report = run_seed(options, seed, twice);
    let deterministic = !twice || run_seed(options, seed, true).lines == report.lines;
    if twice && options.tier == Tier::A {
        let reworded =
            run_catching_panics(seed, &Scenario { rewords: true, ..generate::scenario(options, seed) }, true);
        let times = |report: &Report| {
            report.lines.iter().map(|line| line.chars().take(9).collect()).collect::<Vec<String>>()
        };
        if times(&reworded) != times(&report) || reworded.counts != report.counts {
            let what = "the run differs when the results of its steps are reworded".to_owned();
            report.violations.push(Violation { at: 0, check: "no decision reads a sentence".into(), what });
        }
    }
    (report, deterministic)
}

/// Runs one seed. `keep_timeline` retains the timeline in the report.
pub fn run_seed(options: ScenarioOptions, seed: u64, keep_timeline: bool) -> Report {
    match options.tier {
        Tier::A => run_catching_panics(seed, &generate::scenario(options, seed), keep_timeline),
        Tier::B => subprocess::run_in_child(options, seed, keep_timeline),
    }
}

/// Runs a scenario and turns a panic of any task into a violation, so that the batch continues and the seed is reported.
pub fn run_catching_panics(seed: u64, scenario: &Scenario, keep_timeline: bool) -> Report {
    // The runtime catches the panics of tasks, so only the hook sees all of them. A run has one thread.
    thread_local!(static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) });
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FIRST_PANIC.with_borrow_mut(|first| *first = first.take().or_else(|| Some(panic.to_string())));
            print(panic);
        }));
    });
    let ran = std::panic::catch_unwind(AssertUnwindSafe(|| run::run(seed, scenario, keep_timeline)));
    let mut report = ran.unwrap_or_else(|_| Report { seed, ..Report::default() });
    report.violations.extend(FIRST_PANIC.take().map(|what| Violation { at: 0, check: PANIC.into(), what }));
    report
}

fn add_report(options: ScenarioOptions, totals: &mut Totals, report: Report, deterministic: bool) {
    totals.seeds += 1;
    totals.counted += u64::from(report.faults >= FAULTS_MIN && report.simulated_ms >= 60_000);
    totals.simulated_ms += report.simulated_ms;
    totals.faults += report.faults;
    totals.polls += report.polls;
    totals.counts.add(&report.counts);
    if !deterministic {
        totals.nondeterministic.push(report.seed);
    }
    if report.violations.is_empty() {
        return;
    }
    if totals.broken.len() < TIMELINES_SHOWN {
        let about = report.lines.iter().filter(|line| !line.contains("acknowledges row"));
        about.for_each(|line| println!("{line}"));
    }
    for violation in report.violations {
        println!("{}", format_violation(options, report.seed, &violation));
        totals.broken.push((report.seed, violation));
    }
}

fn format_violation(options: ScenarioOptions, seed: u64, violation: &Violation) -> String {
    format!(
        "VIOLATION of \"{}\" at {:.3} s: {}\n  commit {}: sim {} --seed {seed} --verbose",
        violation.check,
        violation.at as f64 / 1_000.0,
        violation.what,
        commit(),
        options.args().join(" ")
    )
}

fn commit() -> String {
    let output = std::process::Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output();
    let successful = output.ok().filter(|out| out.status.success());
    successful
        .and_then(|out| String::from_utf8(out.stdout).ok())
        .map_or_else(|| "?".into(), |s| s.trim().into())
}

fn summary(options: ScenarioOptions, totals: &Totals, took: Duration, jobs: usize) -> bool {
    println!("interesting states, over {} seeds:", totals.seeds);
    let states: Vec<&str> = states(options.tier).collect();
    for state in &states {
        println!("  {:>9}  {state}", totals.counts.count_of(state));
    }
    let mut by_check: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for (seed, violation) in &totals.broken {
        by_check.entry(&violation.check).or_default().insert(*seed);
    }
    for (check, seeds) in &by_check {
        let some: Vec<String> = seeds.iter().take(8).map(u64::to_string).collect();
        println!("broken in {} seeds: {check} ({})", seeds.len(), some.join(", "));
    }
    for seed in &totals.nondeterministic {
        println!("seed {seed} is not deterministic: two runs had different timelines");
    }
    let never: Vec<&str> =
        states.iter().filter(|state| totals.counts.count_of(state) == 0).copied().collect();
    if !never.is_empty() {
        println!("never reached: {}", never.join("; "));
    }
    let minutes = totals.simulated_ms as f64 / 60_000.0;
    println!(
        "sim {}: {} seeds ({} with {FAULTS_MIN} faults and more), {minutes:.0} simulated minutes, {} faults, {} \
         recoveries, {} of {} states, {:.1} minutes/s on {jobs} thread(s), {} polls/minute, {} violations",
        options.args().join(" "),
        totals.seeds,
        totals.counted,
        totals.faults,
        totals.counts.count_of("failover succeeded") + totals.counts.count_of("switchover succeeded"),
        states.len() - never.len(),
        states.len(),
        minutes / took.as_secs_f64(),
        totals.polls / (minutes as u64).max(1),
        totals.broken.len()
    );
    // A single kind of scenario does not reach every state. The shortest batch has held groups among its first seeds.
    let is_mixed = options.kind.is_none() && !options.holds_upgrade && !options.by_position;
    let missed = is_mixed && totals.seeds >= seeds_for_full_coverage(options.tier) && !never.is_empty()
        || options.kind.is_none() && !options.by_position && never.contains(&HELD_PROMOTION);
    totals.broken.is_empty() && totals.nondeterministic.is_empty() && !missed
}

/// Returns the states that a batch of this tier is expected to reach.
fn states(tier: Tier) -> impl Iterator<Item = &'static str> {
    let own = if tier == Tier::B { RAFT_STATES } else { MODEL_STATES };
    STATES.iter().chain(own).copied()
}

/// Returns the number of seeds from which a batch must have reached every counted state.
fn seeds_for_full_coverage(tier: Tier) -> u64 {
    match tier {
        Tier::A => 2_000,
        Tier::B => 1_000,
    }
}

/// Returns how often, in seeds, one is run twice to check determinism.
fn twice_every(tier: Tier) -> u64 {
    match tier {
        Tier::A => 101,
        Tier::B => 23,
    }
}
