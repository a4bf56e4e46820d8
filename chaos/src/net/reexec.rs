//! Re-executes the harness under `unshare`, to get private network and mount namespaces.

use crate::harness_error::HarnessError;
use anyhow::Result;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

const INSIDE: &str = "QUORATE_CHAOS_NAMESPACE";

/// Returns whether this process runs in its own namespaces.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Re-executes this process in new namespaces, first trying as an unprivileged user and then as root. Returns
/// only if neither works.
pub fn enter() -> Result<std::convert::Infallible> {
    for flags in
        [["--user", "--map-root-user", "--net", "--mount"].as_slice(), ["--net", "--mount"].as_slice()]
    {
        let works = Command::new("unshare")
            .args(flags)
            .arg("true")
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status();
        if !works.is_ok_and(|s| s.success()) {
            continue;
        }
        let error = Command::new("unshare")
            .args(flags)
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .env(INSIDE, "1")
            .exec();
        return Err(error.into());
    }
    Err(HarnessError::Skipped("needs root or user namespaces".into()).into())
}
