//! Where the data directories of test servers and nodes go, in the harness and in the live tests (`tests/live`).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

const IN_MEMORY: &str = "/dev/shm";
const NEEDED_KIB: u64 = 4 << 20;

/// Returns `QUORATE_SCRATCH` if it is set. Otherwise returns a directory in memory, where the servers' syncs
/// cost no time, or Cargo's `target` directory if there is no room in memory.
pub fn directory(target: &Path) -> PathBuf {
    let named = std::env::var_os("QUORATE_SCRATCH").filter(|dir| !dir.is_empty());
    named.map(PathBuf::from).or_else(|| in_memory(target)).unwrap_or_else(|| target.to_path_buf())
}

fn in_memory(target: &Path) -> Option<PathBuf> {
    // Scenarios run hooks from this directory.
    let mounts = std::fs::read_to_string("/proc/mounts").ok()?;
    let mount = mounts.lines().rfind(|line| line.split(' ').nth(1) == Some(IN_MEMORY))?;
    let df = Command::new("df").args(["--output=avail", "-k", IN_MEMORY]).output().ok()?;
    let free_kib: u64 = String::from_utf8_lossy(&df.stdout).lines().last()?.trim().parse().ok()?;
    if mount.contains("noexec") || free_kib < NEEDED_KIB {
        return None;
    }
    // Each checkout always gets the same directory, so that a run can clean up after one that was killed.
    let mut hasher = DefaultHasher::new();
    target.hash(&mut hasher);
    let dir = Path::new(IN_MEMORY).join(format!("quorate-{:08x}", hasher.finish() as u32));
    std::fs::create_dir_all(&dir).ok().map(|()| dir)
}
