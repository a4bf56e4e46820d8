//! Installs a package of conda-forge with `micromamba`, for the MySQL versions that Debian does not have.

use super::on_path;
use crate::{paths, process};
use anyhow::{Context, Result};
use std::path::Path;

/// The file that holds the package's specification once the prefix is complete.
const COMPLETE: &str = ".complete";

/// Returns whether `prefix` holds a complete installation of `package`.
pub fn is_current(prefix: &Path, package: &str) -> bool {
    std::fs::read_to_string(prefix.join(COMPLETE)).is_ok_and(|installed| installed == package)
}

/// Installs `package` (`NAME==VERSION`) and its libraries into `prefix`. The files contain the path of their
/// prefix, so the prefix is built in place and not renamed afterwards.
pub fn install(prefix: &Path, package: &str) -> Result<()> {
    let micromamba = on_path("micromamba").context(
        "this version comes from conda-forge, and `micromamba` is not on PATH \
         (see https://mamba.readthedocs.io for how to install it)",
    )?;
    let _ = std::fs::remove_dir_all(prefix);
    let cache = paths::cache().join("conda");
    let (cache, directory) = (cache.display().to_string(), prefix.display().to_string());
    let mut args = vec!["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"];
    args.extend(["--root-prefix", &cache, "--prefix", &directory, package]);
    process::run(micromamba, &args)?;
    Ok(std::fs::write(prefix.join(COMPLETE), package)?)
}
