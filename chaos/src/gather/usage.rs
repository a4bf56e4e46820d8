//! Samples the nodes' memory and disk use while they run, because a killed node's peak can no longer be read.

use crate::{check::evidence::Usage, group::Group, node::Node, process::status_number};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// A running sampler. Dropping it stops the sampling.
pub struct Meter {
    peaks: Arc<Mutex<BTreeMap<u64, Usage>>>,
    task: JoinHandle<()>,
}

impl Meter {
    /// Starts sampling.
    pub fn start(group: &Group) -> Meter {
        let peaks: Arc<Mutex<BTreeMap<u64, Usage>>> = Arc::default();
        let (nodes, shared) = (group.nodes.clone(), peaks.clone());
        let task = tokio::spawn(async move {
            let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
            loop {
                ticks.tick().await;
                for node in &nodes {
                    sample(node, &shared);
                }
            }
        });
        Meter { peaks, task }
    }

    /// Returns the peak usage of each node.
    pub fn peaks(&self) -> BTreeMap<u64, Usage> {
        self.peaks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn sample(node: &Node, peaks: &Mutex<BTreeMap<u64, Usage>>) {
    let Some(process) = node.process().filter(|p| !p.ended()) else { return };
    let status = format!("/proc/{}/status", process.pid());
    let [peak, mapped, allocated] =
        ["VmHWM", "RssFile", "RssAnon"].map(|name| status_number(&status, name).map(|kib| kib as u64));
    let (Ok(peak), Ok(mapped), Ok(allocated)) = (peak, mapped, allocated) else { return };
    let disk_kib = size(&node.data_dir()) / 1024;
    let mut peaks = peaks.lock().unwrap_or_else(PoisonError::into_inner);
    let usage = peaks.entry(node.id).or_default();
    *usage =
        with_sample(*usage, Usage { rss_kib: peak, mapped_kib: mapped, allocated_kib: allocated, disk_kib });
}

/// Adds a sample to the peaks so far. The kernel remembers only the peak of all resident memory, so an allocation
/// that came and went between two samples shows as the part of that peak which files do not explain.
fn with_sample(peaks: Usage, sample: Usage) -> Usage {
    let mapped_kib = peaks.mapped_kib.max(sample.mapped_kib);
    let allocated_kib = sample.allocated_kib.max(sample.rss_kib.saturating_sub(mapped_kib));
    Usage {
        rss_kib: peaks.rss_kib.max(sample.rss_kib),
        mapped_kib,
        allocated_kib: peaks.allocated_kib.max(allocated_kib),
        disk_kib: peaks.disk_kib.max(sample.disk_kib),
    }
}

/// Returns the total size of the files under `dir`, ignoring files that disappear meanwhile.
pub fn size(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_between_two_samples_counts_and_the_executable_does_not() {
        let sample =
            |rss_kib, mapped_kib, allocated_kib| Usage { rss_kib, mapped_kib, allocated_kib, disk_kib: 0 };
        let quiet = with_sample(Usage::default(), sample(136, 119, 17));
        assert_eq!(quiet.allocated_kib, 17);
        assert_eq!(with_sample(quiet, sample(136, 60, 17)).allocated_kib, 17, "pages were evicted");
        assert_eq!(with_sample(quiet, sample(200, 119, 17)).allocated_kib, 81);
    }
}
