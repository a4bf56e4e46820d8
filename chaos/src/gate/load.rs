//! Samples the machine's load average while the gate runs.

use std::{
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use super::lock;

pub struct Load {
    pub cores: usize,
    samples: Arc<Mutex<Vec<(Instant, f64)>>>,
}

impl Load {
    /// Samples the one-minute load average every second, until the process ends.
    pub fn record() -> Self {
        let samples = Arc::<Mutex<Vec<_>>>::default();
        let recorded = samples.clone();
        let read = || std::fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok();
        thread::spawn(move || {
            while let Some(load) = read() {
                lock(&recorded).push((Instant::now(), load));
                thread::sleep(Duration::from_secs(1));
            }
        });
        Self { cores: thread::available_parallelism().map_or(1, usize::from), samples }
    }

    pub fn peak_since(&self, since: Instant) -> f64 {
        lock(&self.samples).iter().filter(|(at, _)| *at >= since).map(|(_, load)| *load).fold(0.0, f64::max)
    }

    /// Returns whether deadlines of a few seconds cannot be met.
    pub fn is_far_too_high(&self) -> bool {
        lock(&self.samples).last().is_some_and(|(_, load)| *load >= 4.0 * self.cores as f64)
    }
}
