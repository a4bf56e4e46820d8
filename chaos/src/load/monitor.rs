//! Measurements during a load test: the latency of a normal client, and the node's memory and CPU use.

use super::wire::{CallResult, Connection, framed};
use crate::process::Proc;
use anyhow::{Context, Result};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CALL_INTERVAL: Duration = Duration::from_millis(20);
/// Delay before retrying a call that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of a call, including its retries.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The measurements of one period.
#[derive(Clone, Debug, Default)]
pub struct Measurements {
    /// Latency of each successful call.
    pub latencies: Vec<Duration>,
    /// Number of attempts that were refused because the node was overloaded.
    pub refused: u64,
    /// The last result of each call that timed out.
    pub timed_out: Vec<String>,
    /// Largest resident memory, KiB.
    pub memory_kib: f64,
}

impl Measurements {
    /// Returns a latency quantile in milliseconds.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut took = self.latencies.clone();
        took.sort();
        let last = took.len().saturating_sub(1);
        took.get((share * last as f64) as usize).map_or(f64::NAN, |took| took.as_secs_f64() * 1_000.0)
    }
}

/// The normal client and the memory sampler. Dropping this stops both.
pub struct Monitor {
    measurements: Arc<Mutex<Measurements>>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Monitor {
    /// Starts measuring.
    pub fn begin(address: &str, process: Arc<Proc>) -> Monitor {
        let measurements = Arc::new(Mutex::new(Measurements::default()));
        let calls = tokio::spawn(call(address.to_owned(), measurements.clone()));
        let sampler = tokio::spawn(sample_memory(process, measurements.clone()));
        Monitor { measurements, tasks: [calls, sampler] }
    }

    /// Returns the measurements since the previous call.
    pub fn take(&self) -> Measurements {
        std::mem::take(&mut *lock(&self.measurements))
    }
}

fn lock(measurements: &Mutex<Measurements>) -> std::sync::MutexGuard<'_, Measurements> {
    measurements.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn sample_memory(process: Arc<Proc>, measurements: Arc<Mutex<Measurements>>) {
    while let Ok(kib) = memory_kib(&process) {
        keep_largest(&measurements, kib);
        sleep(MEMORY_SAMPLE_INTERVAL).await;
    }
}

fn keep_largest(measurements: &Mutex<Measurements>, kib: f64) {
    let mut measurements = lock(measurements);
    measurements.memory_kib = measurements.memory_kib.max(kib);
}

async fn call(address: String, measurements: Arc<Mutex<Measurements>>) {
    let mut wire = None;
    loop {
        let begun = Instant::now();
        let mut last = CallResult::Closed;
        let answered =
            timeout(CALL_TIMEOUT, call_until_ok(&address, &mut wire, &measurements, &mut last)).await;
        let took = begun.elapsed();
        match answered {
            Ok(()) => lock(&measurements).latencies.push(took),
            Err(_) => {
                wire = None;
                lock(&measurements).timed_out.push(last.to_string());
            }
        }
        sleep(CALL_INTERVAL).await;
    }
}

/// Retries the call until it succeeds.
async fn call_until_ok(
    address: &str,
    wire: &mut Option<Connection>,
    measurements: &Mutex<Measurements>,
    last: &mut CallResult,
) {
    loop {
        if wire.as_ref().is_none_or(|wire| !wire.is_open()) {
            *wire = Connection::connect(address, 1 << 20).await.inspect_err(|result| *last = *result).ok();
        }
        if let Some(wire) = wire {
            *last = wire.call("/quorate.v1.Nodes/Status", framed(&[])).await;
            match *last {
                CallResult::OK => return,
                CallResult::OVERLOADED => lock(measurements).refused += 1,
                _ => {}
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the resident memory of a process.
pub fn memory_kib(process: &Proc) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{}/status", process.pid()))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// Returns the CPU seconds used so far by all threads, and by the thread that serves clients.
pub fn cpu_s(process: &Proc) -> Result<(f64, f64)> {
    let (mut all, mut of_clients) = (0.0, 0.0);
    for thread in std::fs::read_dir(format!("/proc/{}/task", process.pid()))? {
        let thread = thread?.path();
        // A thread that has exited meanwhile is ignored.
        let text = |file: &str| std::fs::read_to_string(thread.join(file)).unwrap_or_default();
        let nanoseconds: f64 =
            text("schedstat").split_whitespace().next().and_then(|n| n.parse().ok()).unwrap_or(0.0);
        all += nanoseconds / 1e9;
        if text("comm").trim() == "clients" {
            of_clients += nanoseconds / 1e9;
        }
    }
    Ok((all, of_clients))
}
