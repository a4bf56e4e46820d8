//! Builds the simulation with profile-guided optimization. An instrumented build runs some seeds to produce
//! the profile. The result is 20% faster and costs two more builds, the first of which is needed only once.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{harness_error::harness_failure, paths, targets};

/// Seeds that the instrumented build runs, by tier.
const MEASURED: [(&str, &str); 2] = [("a", "1..251"), ("b", "1..6")];

/// Returns the directory for the builds and the profile.
fn folder() -> PathBuf {
    paths::target().join("tuned")
}

/// Builds the optimized simulation, after creating the profile if there is none. A profile of older sources
/// still works; code that changed since is compiled without it.
pub fn build() -> Result<PathBuf> {
    let profile = folder().join("sim.profdata");
    if !profile.exists() {
        measure(&profile)?;
    }
    with_flags("used", &format!("-Cprofile-use={}", profile.display()))
}

fn measure(profile: &Path) -> Result<()> {
    let merger = find_profdata()?;
    let raw = folder().join("raw");
    if raw.exists() {
        std::fs::remove_dir_all(&raw)?;
    }
    let program = with_flags("measured", &format!("-Cprofile-generate={}", raw.display()))?;
    // Discard the profiles of build scripts and macros.
    std::fs::remove_dir_all(&raw).with_context(|| format!("{} holds no profile", raw.display()))?;
    for (tier, seeds) in MEASURED {
        let status = Command::new(&program).args(["--tier", tier, "--seeds", seeds]).status()?;
        if !status.success() {
            return Err(harness_failure(format!(
                "tier {tier}, seeds {seeds}: {status}; a profile needs passing seeds"
            )));
        }
    }
    let part = profile.with_extension("part");
    let merged = Command::new(&merger).arg("merge").arg("-o").arg(&part).arg(&raw).status()?;
    if !merged.success() {
        return Err(harness_failure(format!("{} could not merge the profile: {merged}", merger.display())));
    }
    std::fs::rename(&part, profile)?;
    Ok(std::fs::remove_dir_all(folder().join("measured"))?)
}

fn with_flags(name: &str, flags: &str) -> Result<PathBuf> {
    let set = [("CARGO_TARGET_DIR", folder().join(name).into_os_string()), ("RUSTFLAGS", flags.into())];
    let programs = targets::build_with("sim", None, &["sim"].into(), &set)?;
    Ok(programs["sim"].clone())
}

/// Finds an `llvm-profdata` that matches rustc's LLVM version, because other versions cannot read the
/// profiles.
fn find_profdata() -> Result<PathBuf> {
    let stdout_of = |program: &str, args: &[&str]| -> Option<String> {
        let output =
            Command::new(program).args(args).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let of_rustc = stdout_of("rustc", &["-vV"]).unwrap_or_default();
    let field =
        |name: &str| of_rustc.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    let (host, version) = (field("host:"), field("LLVM version:"));
    let major = version.split('.').next().unwrap_or_default();
    let sysroot = stdout_of("rustc", &["--print", "sysroot"]).unwrap_or_default();
    let component = Path::new(sysroot.trim()).join("lib/rustlib").join(host).join("bin/llvm-profdata");
    let candidates = [component, format!("llvm-profdata-{major}").into(), "llvm-profdata".into()];
    let fits = |program: &PathBuf| {
        let reported = program.to_str().and_then(|program| stdout_of(program, &["--version"]));
        reported.is_some_and(|reported| reported.contains(&format!("version {major}.")))
    };
    candidates.into_iter().find(fits).ok_or_else(|| {
        harness_failure(format!(
            "no llvm-profdata of LLVM {version}: `rustup component add llvm-tools`, or Debian's package llvm-{major}; \
             without it leave --tuned out"
        ))
    })
}
