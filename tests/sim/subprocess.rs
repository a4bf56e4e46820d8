//! Runs one seed in a child process. Tier B needs this, because the randomness in tokio and std is
//! reproducible only from the start of a process (see the `chance` crate).

use std::{
    io::Write as _,
    process::{Command, ExitCode, Stdio},
    sync::{Mutex, atomic::Ordering::Relaxed},
};

use super::{
    args::CHILD_FLAG, batch, check::Violation, clock::EXTRA_THREAD_STARTED, generate, run::Report,
    scenario::ScenarioOptions, world::POISON,
};

/// Messages of task panics. Such a panic ends only its task, so it would otherwise go unnoticed.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Identifies a debug assertion in openraft: an unused cursor moves backwards when a follower receives a
/// snapshot that ends before its unapplied entries (docs/excuses.md). A debug build stops the node; a release
/// build continues.
const DEBUG_ONLY_PANIC: [&str; 2] = ["raft_state/io_state/io_progress.rs", "expect submitted:"];

/// Runs a seed in a child process and returns its report. `keep_timeline` retains the timeline.
pub fn run_in_child(options: ScenarioOptions, seed: u64, keep_timeline: bool) -> Report {
    let failed = |what: String| Report {
        seed,
        violations: vec![Violation { at: 0, check: "the harness works".into(), what }],
        ..Report::default()
    };
    let program = std::env::current_exe().expect("this program has a path");
    let mut command = Command::new(program);
    command.arg(CHILD_FLAG).args(options.args()).args(["--seed", &seed.to_string()]);
    if keep_timeline {
        command.arg("--verbose");
    }
    let output = match command.stdin(Stdio::null()).stderr(Stdio::inherit()).output() {
        Ok(output) => output,
        Err(error) => return failed(format!("cannot start the process for seed {seed}: {error}")),
    };
    rmp_serde::from_slice(&output.stdout)
        .unwrap_or_else(|error| failed(format!("the seed's process exited with {}: {error}", output.status)))
}

/// Returns whether the latest panic can occur only in a debug build.
pub fn only_in_debug_builds() -> bool {
    PANICS.lock().expect(POISON).last().is_some_and(|what| is_debug_only_panic(what))
}

fn is_debug_only_panic(panic: &str) -> bool {
    DEBUG_ONLY_PANIC.iter().all(|part| panic.contains(part))
}

/// Runs the seed inside the child process and writes the report to standard output.
pub fn child_main(options: ScenarioOptions, seed: u64, keep_timeline: bool) -> ExitCode {
    std::panic::set_hook(Box::new(|panic| PANICS.lock().expect(POISON).push(panic.to_string())));
    // Forces the crate to be linked.
    let _ = chance::drawn();
    let scenario = generate::scenario(options, seed);
    let mut report = batch::run_catching_panics(seed, &scenario, keep_timeline);
    let panics = PANICS.lock().expect(POISON);
    let of_task =
        |what: &String| Violation { at: report.simulated_ms, check: batch::PANIC.into(), what: what.clone() };
    let more: Vec<Violation> = panics.iter().filter(|what| !is_debug_only_panic(what)).map(of_task).collect();
    report.violations.extend(more);
    if EXTRA_THREAD_STARTED.load(Relaxed) {
        let what = "a second thread was started, so this run may not be reproducible".into();
        report.violations.push(Violation {
            at: report.simulated_ms,
            check: "the harness works".into(),
            what,
        });
    }
    let bytes = rmp_serde::to_vec_named(&report).expect("a report can be written");
    match std::io::stdout().write_all(&bytes) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(2),
    }
}
