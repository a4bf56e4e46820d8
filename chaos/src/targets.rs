//! Builds Quorate's test targets with cargo, so that the harness can run them as programs.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::Result;

use crate::{harness_error::harness_failure, paths};

/// The target name that stands for the `quorate` binary, which cargo builds with any target under `tests/`.
pub const BINARY: &str = "bin";
/// The target names that stand for the unit tests of a crate, each with its package.
const LIBRARIES: [(&str, &str); 4] = [
    ("core", "quorate-core"),
    ("daemon", "quorate-daemon"),
    ("executor", "quorate-executor"),
    ("raft", "quorate-raft"),
];

/// Builds the targets with `profile` and returns the executable of each.
pub fn build(
    profile: &str,
    features: Option<&str>,
    targets: &BTreeSet<&str>,
) -> Result<BTreeMap<String, PathBuf>> {
    build_with(profile, features, targets, &[])
}

/// Like `build`, with extra environment variables for cargo.
pub fn build_with(
    profile: &str,
    features: Option<&str>,
    targets: &BTreeSet<&str>,
    variables: &[(&str, OsString)],
) -> Result<BTreeMap<String, PathBuf>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["test", "--quiet", "--package", "quorate", "--no-run", "--message-format", "json"]);
    command.args(["--profile", if profile == "dev" { "test" } else { profile }]);
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command.args(features.into_iter().flat_map(|features| ["--features", features]));
    for (_, package) in LIBRARIES.iter().filter(|(name, _)| targets.contains(name)) {
        command.args(["--package", package]);
    }
    let is_library = |name: &str| LIBRARIES.iter().any(|(library, _)| *library == name);
    if targets.iter().any(|name| is_library(name)) {
        command.arg("--lib");
    }
    for name in targets.iter().filter(|name| **name != BINARY && !is_library(name)) {
        command.args(["--test", name]);
    }
    let built = command.current_dir(paths::root()).stderr(Stdio::inherit()).output()?;
    if !built.status.success() {
        return Err(harness_failure(format!("{targets:?} do not build ({})", built.status)));
    }
    let messages = String::from_utf8_lossy(&built.stdout);
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let mut programs = BTreeMap::new();
    for message in messages {
        let Some(program) = message["executable"].as_str() else { continue };
        let name = match message["target"]["kind"][0].as_str() {
            Some("test") => message["target"]["name"].as_str().unwrap_or_default(),
            Some("lib") => {
                let package = message["target"]["name"].as_str().unwrap_or_default().replace('_', "-");
                let Some((name, _)) = LIBRARIES.iter().find(|(_, known)| *known == package) else { continue };
                name
            }
            Some("bin") if message["target"]["name"] == "quorate" => BINARY,
            _ => continue,
        };
        programs.insert(name.to_owned(), PathBuf::from(program));
    }
    match targets.iter().find(|target| !programs.contains_key(**target)) {
        None => Ok(programs),
        Some(missing) => Err(harness_failure(format!("cargo reported no executable for {missing}"))),
    }
}
