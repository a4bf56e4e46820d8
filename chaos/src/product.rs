//! The `quorate` binary under test. It is built before use, and every record names its commit.

use crate::{harness_error::harness_failure, paths, process};
use anyhow::Result;
use clap::Args;
use std::path::PathBuf;
use std::process::Command;

/// Environment variable that names a binary to test instead of building one, such as an older release. A file
/// next to it with the extension `commit` gives its commit.
pub const BINARY_VARIABLE: &str = "QUORATE_CHAOS_BINARY";

/// Environment variable that names the binary of an earlier release, for upgrade scenarios.
const PREVIOUS_VARIABLE: &str = "QUORATE_CHAOS_PREVIOUS";

/// Returns the binary of the earlier release, if one was given.
pub fn previous() -> Option<PathBuf> {
    std::env::var_os(PREVIOUS_VARIABLE).map(PathBuf::from)
}

/// A built binary.
#[derive(Clone, Debug)]
pub struct Product {
    pub program: PathBuf,
    /// Short commit, `-dirty` appended when the checkout has changes.
    pub commit: String,
    /// `debug`, `perf` or `release`.
    pub profile: &'static str,
}

/// The build options of the binary.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Build {
    /// Build and use the release profile
    #[arg(long)]
    release: bool,
    /// Build and use the profile `perf`, which is optimized but rebuilds faster than a release
    #[arg(long, conflicts_with = "release")]
    perf: bool,
}

impl Build {
    /// Returns whether the binary is optimized, and therefore has no pause points.
    pub fn is_optimized(self) -> bool {
        self.release || self.perf
    }

    /// Returns the name of the profile's directory under `target/`.
    fn profile(self) -> &'static str {
        match self {
            Build { release: true, .. } => "release",
            Build { perf: true, .. } => "perf",
            _ => "debug",
        }
    }

    /// Builds the binary and copies it aside, so that a later build does not replace it while it runs.
    pub fn make(self) -> Result<Product> {
        if std::env::var_os(BINARY_VARIABLE).is_some() {
            return self.existing();
        }
        let profile = self.profile();
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut command = Command::new(cargo);
        command.args(["build", "--quiet", "--bin", "quorate"]).current_dir(paths::root());
        if self.is_optimized() {
            command.args(["--profile", profile]);
        }
        let status = command.status()?;
        if !status.success() {
            return Err(harness_failure(format!("quorate does not build ({status})")));
        }
        let program = self.program();
        std::fs::create_dir_all(paths::runs().join("bin"))?;
        // Rename into place, because another harness process may be running the old binary.
        let part = program.with_extension(format!("{}.part", std::process::id()));
        std::fs::copy(paths::target().join(profile).join("quorate"), &part)?;
        std::fs::rename(&part, &program)?;
        // Store the commit with the binary, because the checkout may change during a long batch.
        std::fs::write(program.with_extension("commit"), commit())?;
        self.existing()
    }

    /// Returns the binary that `make` built, without building: cargo has no network inside a namespace.
    pub fn existing(self) -> Result<Product> {
        if let Some(given) = std::env::var_os(BINARY_VARIABLE) {
            let program = PathBuf::from(given);
            let commit = std::fs::read_to_string(program.with_extension("commit"));
            return Ok(Product {
                commit: commit.unwrap_or_else(|_| "given".into()),
                program,
                profile: "given",
            });
        }
        let program = self.program();
        if !program.exists() {
            return Err(harness_failure(format!("{} was not built", program.display())));
        }
        let profile = self.profile();
        let commit = std::fs::read_to_string(program.with_extension("commit"));
        Ok(Product { commit: commit.unwrap_or_else(|_| "unknown".into()), program, profile })
    }

    fn program(self) -> PathBuf {
        let profile = self.profile();
        paths::runs().join("bin").join(format!("quorate-{profile}"))
    }
}

fn commit() -> String {
    let root = paths::root().display().to_string();
    let git = |args: &[&str]| process::run("git", &[&["-C", &root], args].concat());
    match (git(&["rev-parse", "--short=12", "HEAD"]), git(&["status", "--porcelain", "--untracked-files=no"]))
    {
        (Ok(head), Ok(changes)) if changes.trim().is_empty() => head.trim().to_string(),
        (Ok(head), _) => format!("{}-dirty", head.trim()),
        _ => "unknown".into(),
    }
}
