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
    let rss_kib = status_number(&format!("/proc/{}/status", process.pid()), "VmHWM").unwrap_or(0.0) as u64;
    let disk_kib = size(&node.data_dir()) / 1024;
    let mut peaks = peaks.lock().unwrap_or_else(PoisonError::into_inner);
    let peak = peaks.entry(node.id).or_default();
    *peak = Usage { rss_kib: peak.rss_kib.max(rss_kib), disk_kib: peak.disk_kib.max(disk_kib) };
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
