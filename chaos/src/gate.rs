//! `cargo chaos gate`: runs the test programs and the scenarios of `scripts/chaos.list`, for `scripts/test`.
//!
//! Each test has its own servers and ports, and mostly waits, so two run at a time. The tests that only compute use
//! whatever is left of the CPU meanwhile.

mod jobs;
mod load;
mod retry;

use std::{
    collections::VecDeque,
    process::Stdio,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;
use clap::{Args, ValueEnum};

use self::{
    jobs::{Job, Place},
    load::Load,
};

/// The exit code of `timeout` when the limit is reached.
const TIMED_OUT: i32 = 124;

#[derive(Args)]
pub struct GateArgs {
    /// What to run. The workspace must have been built with `cargo build --workspace --all-targets`.
    #[arg(required = true)]
    parts: Vec<Part>,
    /// Seed of the scenarios, to repeat an earlier run [default: random]
    #[arg(long, env = "QUORATE_GATE_SEED")]
    seed: Option<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The fast tests that need no database server
    Quick,
    /// All tests that need no database server
    Unit,
    /// The tests against real servers
    Live,
    /// The scenarios of scripts/chaos.list
    Chaos,
    /// The most important live tests and scenarios
    Core,
}

/// A job that has ended.
struct Ended {
    job: Job,
    code: Option<i32>,
    output: String,
    took: Duration,
    peak_load: f64,
}

struct Gate {
    load: Load,
    ended: Mutex<Vec<Ended>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the parts, and prints what took longest, what was skipped or retried, and why something failed.
pub fn command(args: &GateArgs) -> Result<u8> {
    let all = jobs::list(&args.parts, args.seed.unwrap_or_else(rand::random))?;
    let at = |places: &[Place]| {
        all.iter().filter(|job| places.contains(&job.place)).cloned().collect::<VecDeque<_>>()
    };
    let gate = Gate { load: Load::record(), ended: Mutex::default() };
    thread::scope(|scope| {
        scope.spawn(|| at(&[Place::Background]).into_iter().for_each(|job| gate.run_and_keep(job)));
        at(&[Place::First]).into_iter().for_each(|job| gate.run_and_keep(job));
        gate.two_at_once(at(&[Place::Mysql, Place::Mariadb, Place::Shared]));
    });
    at(&[Place::Last]).into_iter().for_each(|job| gate.run_and_keep(job));
    Ok(u8::from(!gate.conclude()))
}

impl Gate {
    /// Two MySQL jobs would overload two cores, so one worker runs them all, and only then helps with the rest.
    fn two_at_once(&self, jobs: VecDeque<Job>) {
        let (queue, running) = (Mutex::new(jobs), AtomicUsize::new(0));
        let work = |takes: &dyn Fn(Place) -> bool| loop {
            while self.load.is_far_too_high() && running.load(SeqCst) > 0 {
                thread::sleep(Duration::from_millis(500));
            }
            let next = {
                let mut queue = lock(&queue);
                queue.iter().position(|job| takes(job.place)).and_then(|at| queue.remove(at))
            };
            let Some(job) = next else { return };
            running.fetch_add(1, SeqCst);
            self.run_and_keep(job);
            running.fetch_sub(1, SeqCst);
        };
        thread::scope(|scope| {
            scope.spawn(|| work(&|place| place != Place::Mysql));
            work(&|place| place == Place::Mysql);
            work(&|_| true);
        });
    }

    fn run_and_keep(&self, job: Job) {
        let ended = self.run(job);
        lock(&self.ended).push(ended);
    }

    fn run(&self, job: Job) -> Ended {
        let began = Instant::now();
        let (code, output) = capture(&job).unwrap_or_else(|error| (None, format!("error: {error:#}")));
        println!("--- {} ({} s)\n{}", job.name, began.elapsed().as_secs(), output.trim());
        Ended { job, code, output, took: began.elapsed(), peak_load: self.load.peak_since(began) }
    }

    /// Retries what may be retried, alone, and prints the summary. Returns whether everything has passed.
    fn conclude(&self) -> bool {
        let mut all = std::mem::take(&mut *lock(&self.ended));
        all.sort_by_key(|ended| std::cmp::Reverse(ended.took));
        let mut summary: Vec<String> = all
            .iter()
            .take(20)
            .map(|ended| format!("{} s {}", ended.took.as_secs(), ended.job.name))
            .collect();
        let mut has_passed = true;
        for mut ended in all.into_iter().filter(|ended| ended.code != Some(0)) {
            let name = ended.job.name.clone();
            if retry::was_skipped(ended.code, &ended.output) {
                summary.push(format!("skipped: {name}"));
                continue;
            }
            if ended.job.place != Place::Background
                && retry::may_retry(&ended.output, ended.peak_load, self.load.cores)
            {
                let (load, why) = (ended.peak_load, retry::causes(&ended.output));
                summary.push(format!("RETRIED: {name}, which missed a deadline at a load of {load}\n{why}"));
                ended = self.run(ended.job);
            }
            if ended.code != Some(0) {
                has_passed = false;
                summary.push(format!("FAILED: {name}\n{}", retry::causes(&ended.output)));
            }
        }
        println!("=== summary\n{}", summary.join("\n"));
        has_passed
    }
}

/// Runs a job, and returns its exit code and both of its outputs. They go through a file, because a process that the
/// job has left behind would keep a pipe open.
fn capture(job: &Job) -> Result<(Option<i32>, String)> {
    static NUMBER: AtomicUsize = AtomicUsize::new(0);
    let path =
        std::env::temp_dir().join(format!("gate-{}-{}", std::process::id(), NUMBER.fetch_add(1, SeqCst)));
    let file = std::fs::File::create(&path)?;
    let status = job.command().stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).status()?;
    let mut output = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
    if status.code().is_none_or(|code| code == TIMED_OUT) {
        let last = output.lines().last().unwrap_or_default().to_owned();
        output += &format!("\nerror: it was killed or ran out of time ({status}). Its last line: {last}\n");
    }
    std::fs::remove_file(&path)?;
    Ok((status.code(), output))
}
