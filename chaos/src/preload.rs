//! Controls one process's clocks and fsync calls through a file that the preloaded library (chaos/preload) reads.
//! Stopping a process and holding its monotonic clock back by the same time simulates a suspended machine.

use crate::{harness_error::harness_failure, paths};
use anyhow::{Context, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Environment variable that gives the library the path of the control file.
pub const FILE: &str = "QUORATE_CHAOS_DIALS";
/// Environment variable that makes the loader load the library.
pub const PRELOAD: &str = "LD_PRELOAD";

const NANOS_PER_SECOND: i64 = 1_000_000_000;
// Byte offsets of the control file's fields, each a little-endian i64. Times are in nanoseconds.
const WALL: u64 = 0;
const MONOTONIC: u64 = 8;
const SYNC_DELAY: u64 = 16;
const SYNC_FAILS: u64 = 24;
const SYNCS_AFFECTED: u64 = 32;
const FILE_SIZE: usize = 40;

/// Builds the library and copies it aside.
pub fn make() -> Result<()> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--package", "chaos-preload"]).current_dir(paths::root());
    let status = command.status()?;
    if !status.success() {
        return Err(harness_failure(format!("the preload library does not build ({status})")));
    }
    let library = library();
    std::fs::create_dir_all(library.parent().expect("the library's path has a parent directory"))?;
    let part = library.with_extension(format!("{}.part", std::process::id()));
    std::fs::copy(paths::target().join("debug/libchaos_preload.so"), &part)?;
    Ok(std::fs::rename(&part, &library)?)
}

/// Returns the path of the library that `make` built.
pub fn library() -> PathBuf {
    paths::runs().join("bin/libchaos_preload.so")
}

/// The control file of one node. Initially it changes nothing.
pub struct FaultControls(File);

impl FaultControls {
    /// Creates the file, which must exist before the node starts.
    pub fn create(path: &Path) -> Result<FaultControls> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path);
        let file = file.with_context(|| path.display().to_string())?;
        file.write_all_at(&[0; FILE_SIZE], 0)?;
        Ok(FaultControls(file))
    }

    /// Sets the offset of the wall clock in seconds.
    pub fn set_wall(&self, seconds: i64) -> Result<()> {
        self.write(WALL, seconds * NANOS_PER_SECOND)
    }

    /// Moves the monotonic clock further back by `by`.
    pub fn hold_back(&self, by: Duration) -> Result<()> {
        self.write(MONOTONIC, self.read(MONOTONIC)? - i64::try_from(by.as_nanos())?)
    }

    /// Delays each sync by `by`.
    pub fn slow_syncs(&self, by: Duration) -> Result<()> {
        self.write(SYNC_DELAY, i64::try_from(by.as_nanos())?)
    }

    /// Sets whether syncs fail with EIO.
    pub fn fail_syncs(&self, fail: bool) -> Result<()> {
        self.write(SYNC_FAILS, fail.into())
    }

    /// Returns how many syncs were delayed or failed.
    pub fn affected_syncs(&self) -> Result<i64> {
        self.read(SYNCS_AFFECTED)
    }

    fn read(&self, at: u64) -> Result<i64> {
        let mut bytes = [0; 8];
        self.0.read_exact_at(&mut bytes, at)?;
        Ok(i64::from_le_bytes(bytes))
    }

    fn write(&self, at: u64, number: i64) -> Result<()> {
        Ok(self.0.write_all_at(&number.to_le_bytes(), at)?)
    }
}
