//! Reads the resource use of nodes from /proc.

use crate::{gather::usage::size, group::Group, node::Node, process::status_number};
use anyhow::{Context, Result};
use std::time::Duration;

/// The resources that a node holds at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub resident_kib: f64,
    pub open_files: f64,
    pub disk_kib: f64,
}

/// Returns, for each resource, the most that any node holds.
pub fn of_largest(group: &Group) -> Result<Usage> {
    group.nodes.iter().try_fold(Usage::default(), |most, node| {
        let pid = pid(node)?;
        Ok(Usage {
            resident_kib: most.resident_kib.max(status_number(&format!("/proc/{pid}/status"), "VmRSS")?),
            open_files: most.open_files.max(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64),
            disk_kib: most.disk_kib.max(size(&node.data_dir()) as f64 / 1024.0),
        })
    })
}

/// Returns the CPU time of a node's running threads, in user and kernel mode. Unlike the clock ticks in
/// `stat`, it is precise enough for a nearly idle node.
pub fn cpu_time(node: &Node) -> Result<Duration> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid(node)?))?.flatten();
    let nanoseconds = threads.filter_map(|thread| {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<u64>().ok()
    });
    Ok(Duration::from_nanos(nanoseconds.sum()))
}

fn pid(node: &Node) -> Result<i32> {
    let process = node.process().filter(|process| !process.ended());
    Ok(process.with_context(|| format!("node {} is not running", node.id))?.pid())
}
