//! The harness's paths. Everything is under `target/`, except the download cache and short-lived sockets.

use std::path::{Path, PathBuf};

/// Returns the root of the repository from which the harness was built.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("chaos/ has a parent: the workspace").to_path_buf()
}

/// Returns Cargo's target directory.
pub fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// Returns the directory of unpacked servers and their templates.
pub fn servers() -> PathBuf {
    target().join("servers")
}

/// Returns the directory for the data, logs and pids of running scenarios. It is in memory by default.
pub fn scratch() -> PathBuf {
    crate::scratch::directory(&target()).join("chaos")
}

/// Returns the directory for what outlasts a run, such as built programs and the logs of failures.
pub fn runs() -> PathBuf {
    target().join("chaos")
}

/// Returns the download cache. It is outside `target/`, so that `cargo clean` keeps it. `QUORATE_CACHE`
/// overrides it.
pub fn cache() -> PathBuf {
    if let Some(dir) = std::env::var_os("QUORATE_CACHE").filter(|d| !d.is_empty()) {
        return PathBuf::from(dir);
    }
    let home = std::env::var_os("HOME")
        .filter(|d| !d.is_empty())
        .map_or_else(|| target().join("cache"), PathBuf::from);
    home.join(".cache/quorate")
}

/// Returns the path of the committed list of exact packages.
pub fn lock_file() -> PathBuf {
    root().join("chaos/servers.lock")
}
