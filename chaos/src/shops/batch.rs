//! Runs many shops side by side, each in a process and a network of its own, and reduces those that fail.
//!
//! Every run's result is saved under a name that follows from the shop and the binary. A batch that is started
//! again therefore continues where it was interrupted, also in the middle of a reduction.

use super::{
    reduce::{contains, reduce, up_to},
    result::{Finding, ShopResult},
    shop::Shop,
};
use crate::{
    harness_error::harness_failure,
    process::{Proc, ProcessSpec},
    product::Product,
    run_dir::RunDir,
};
use anyhow::{Context, Result};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const SHOP_FILE: &str = "shop.toml";
pub const RESULT_FILE: &str = "result.json";

pub struct Batch<'a> {
    pub run_dir: &'a RunDir,
    /// Where results, logs and reduced shops are kept.
    pub dir: PathBuf,
    pub jobs: usize,
    pub product: Product,
    /// A hash of the binary under test.
    fingerprint: u64,
}

/// A shop that has run.
pub struct Ran {
    pub name: String,
    pub shop: Shop,
    pub result: ShopResult,
}

/// A failure that was reduced, or did not come back.
pub struct Reduction {
    pub file: PathBuf,
    pub shop: Shop,
    pub kind: String,
    pub is_reproduced: bool,
}

/// The work that the threads of a reduction share.
#[derive(Default)]
struct Reductions<'a> {
    waiting: VecDeque<(&'a Ran, &'a Finding)>,
    /// The kinds of the findings that are being reduced.
    running: Vec<String>,
    done: Vec<Reduction>,
}

impl<'a> Batch<'a> {
    pub fn new(run_dir: &'a RunDir, dir: PathBuf, jobs: usize, product: Product) -> Result<Batch<'a>> {
        let binary =
            std::fs::read(&product.program).with_context(|| product.program.display().to_string())?;
        Ok(Batch { run_dir, dir, jobs, product, fingerprint: hash(&binary) })
    }

    /// Runs shops, and prints each result. Results that were saved earlier are used unless `is_fresh`.
    pub fn run(&self, shops: Vec<(String, Shop)>, is_fresh: bool) -> Result<Vec<Ran>> {
        let (waiting, done) = (Mutex::new(shops.into_iter().enumerate()), Mutex::new(Vec::new()));
        self.in_parallel(|| {
            loop {
                let Some((at, (name, shop))) = lock(&waiting).next() else { return Ok(()) };
                let dir = self
                    .dir
                    .join(format!("{name}-{:08x}", hash(&(shop.to_string(), self.fingerprint)) as u32));
                if is_fresh {
                    let _ = std::fs::remove_dir_all(&dir);
                }
                let result = self.run_one(&shop, None, &dir)?;
                let logs = if result.exit_code() == 0 {
                    String::new()
                } else {
                    format!("\n  logs: {}", dir.display())
                };
                println!("{}{logs}", result.describe(&format!("{name} ({})", shop.flavor)));
                lock(&done).push((at, Ran { name, shop, result }));
            }
        })?;
        let mut done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        done.sort_by_key(|(at, _)| *at);
        Ok(done.into_iter().map(|(_, ran)| ran).collect())
    }

    /// Returns the result that `dir` holds. Runs the shop first if there is none, or if it could not be checked.
    fn run_one(&self, shop: &Shop, until: Option<&str>, dir: &Path) -> Result<ShopResult> {
        let read = || serde_json::from_slice::<ShopResult>(&std::fs::read(dir.join(RESULT_FILE)).ok()?).ok();
        if let Some(saved) = read().filter(|saved| saved.exit_code() != 2) {
            return Ok(saved);
        }
        let _ = std::fs::remove_file(dir.join(RESULT_FILE));
        std::fs::create_dir_all(dir)?;
        std::fs::write(dir.join(SHOP_FILE), shop.to_string())?;
        let mut args = vec![
            "run-shop".into(),
            dir.join(SHOP_FILE).into(),
            dir.into(),
            self.product.program.clone().into(),
        ];
        args.extend(until.map(Into::into));
        let (program, log) = (std::env::current_exe()?, dir.join("harness.log"));
        let spec = ProcessSpec {
            name: "a shop".into(),
            program,
            args,
            env: Vec::new(),
            log: log.clone(),
            namespace: None,
        };
        let process = Proc::start(self.run_dir, spec)?;
        while !process.ended() {
            std::thread::sleep(Duration::from_millis(100));
        }
        let result = read().ok_or_else(|| {
            harness_failure(format!("a shop left no result: {}", crate::template::tail(&log)))
        })?;
        if result.exit_code() == 0 {
            let files = std::fs::read_dir(dir)?.flatten().map(|file| file.path());
            files
                .filter(|file| file.extension() == Some("log".as_ref()))
                .try_for_each(std::fs::remove_file)?;
        }
        Ok(result)
    }

    /// Reduces each finding that no reduced shop explains, and saves the shops under `reduced/`.
    pub fn reduce(&self, ran: &[Ran]) -> Result<Vec<Reduction>> {
        let mut findings: Vec<_> =
            ran.iter().flat_map(|it| it.result.distinct().map(move |found| (it, found))).collect();
        // A short story is reduced sooner, and may explain the longer ones.
        findings.sort_by_key(|(ran, found)| (found.step, ran.shop.settings.len()));
        let work = Mutex::new(Reductions { waiting: findings.into(), ..Reductions::default() });
        self.in_parallel(|| {
            loop {
                let Some((ran, found)) = lock(&work).next() else { return Ok(()) };
                let reduction = self.reduce_one(ran, found)?;
                let mut work = lock(&work);
                let at = work.running.iter().position(|kind| *kind == reduction.kind);
                work.running.swap_remove(at.expect("it was marked as running"));
                work.done.push(reduction);
            }
        })?;
        Ok(work.into_inner().unwrap_or_else(PoisonError::into_inner).done)
    }

    fn reduce_one(&self, ran: &Ran, found: &Finding) -> Result<Reduction> {
        let kind = found.violation.kind.clone();
        let reduced = reduce(&ran.shop, found, |shop, attempt| {
            let name = format!("{:016x}", hash(&(shop.to_string(), &kind, attempt, self.fingerprint)));
            Ok(self.run_one(shop, Some(&kind), &self.dir.join("trials").join(name))?.first(&kind).cloned())
        })?;
        let is_reproduced = reduced.is_some();
        let (shop, found) = reduced.unwrap_or_else(|| (up_to(&ran.shop, found), found.clone()));
        let dir = self.dir.join(if is_reproduced { "reduced" } else { "not-reproduced" });
        let file = dir.join(format!("{}-{}.toml", kind.replace('/', "-"), ran.name));
        std::fs::create_dir_all(&dir)?;
        let text = found.violation.text.replace(char::is_control, " ");
        std::fs::write(&file, format!("# {kind}: {text}\n{shop}"))?;
        println!("{}: {kind}: saved as {}", ran.name, file.display());
        Ok(Reduction { file, shop, kind, is_reproduced })
    }

    fn in_parallel(&self, work: impl Fn() -> Result<()> + Sync) -> Result<()> {
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.jobs).map(|_| scope.spawn(&work)).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("a worker does not panic"))
        })
    }
}

impl<'a> Reductions<'a> {
    /// Takes the next finding that no reduced shop explains. It prefers a kind that has had little attention.
    fn next(&mut self) -> Option<(&'a Ran, &'a Finding)> {
        self.waiting.retain(|(ran, found)| {
            let explains = |it: &Reduction| {
                it.is_reproduced
                    && it.kind == found.violation.kind
                    && contains(&up_to(&ran.shop, found), &it.shop)
            };
            !self.done.iter().any(explains)
        });
        let attention = |kind: &String| {
            let running = self.running.iter().filter(|it| *it == kind).count();
            (running, self.done.iter().filter(|it| it.kind == *kind).count())
        };
        let at = (0..self.waiting.len()).min_by_key(|at| attention(&self.waiting[*at].1.violation.kind))?;
        let next = self.waiting.remove(at)?;
        self.running.push(next.1.violation.kind.clone());
        Some(next)
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
