//! Installs the client drivers that `chaos/drivers` pins, under `target/servers/`.
//!
//! The runtimes (Java, Node.js and Python) are the host's. Each function returns `HarnessError::Skipped` if its
//! runtime is missing.

use super::{bundle::Bundle, fetch::with_retries, on_path};
use crate::{
    harness_error::{HarnessError, harness_failure},
    paths, process,
};
use anyhow::Result;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

const JARS: [&str; 4] = ["HikariCP.jar", "mariadb-java-client.jar", "slf4j-api.jar", "slf4j-nop.jar"];
/// The file that holds a copy of the pinned versions once an installation is complete.
const COMPLETE: &str = ".complete";

/// Returns the path of a file in `chaos/drivers`.
pub fn source(name: &str) -> PathBuf {
    paths::root().join("chaos/drivers").join(name)
}

/// Installs MariaDB Connector/J and HikariCP, and returns their class path.
pub fn jdbc() -> Result<String> {
    // Running a source file needs the compiler as well.
    require(&["java", "javac"], "Debian: default-jdk-headless")?;
    let bundle = Bundle::jdbc();
    if !bundle.is_current() {
        bundle
            .install()
            .map_err(|error| harness_failure(format!("JDBC could not be installed: {error:#}")))?;
    }
    Ok(JARS.map(|jar| bundle.root().join("usr/share/java").join(jar).display().to_string()).join(":"))
}

/// Installs mysql2, and returns its `node_modules` directory.
pub fn mysql2() -> Result<PathBuf> {
    require(&["node", "npm"], "Node.js 26")?;
    let dir = install_once("mysql2", "package-lock.json", |dir| {
        for file in ["package.json", "package-lock.json"] {
            fs::copy(source(file), dir.join(file))?;
        }
        let prefix = dir.display().to_string();
        process::run("npm", &["ci", "--prefix", &prefix, "--ignore-scripts", "--no-audit", "--no-fund"])
    })?;
    Ok(dir.join("node_modules"))
}

/// Installs PyMySQL and SQLAlchemy into a virtual environment, and returns its interpreter.
pub fn pymysql() -> Result<PathBuf> {
    if process::run("python3", &["-c", "import venv, ensurepip"]).is_err() {
        return Err(HarnessError::Skipped("no python3 with venv (Debian: python3-venv)".into()).into());
    }
    let dir = install_once("pymysql", "requirements.txt", |dir| {
        process::run("python3", &["-m", "venv", &dir.display().to_string()])?;
        let requirements = source("requirements.txt").display().to_string();
        process::run(dir.join("bin/pip"), &["install", "--no-deps", "--requirement", &requirements])
    })?;
    Ok(dir.join("bin/python"))
}

/// Fails with `HarnessError::Skipped`, which says what to install, unless all programs are on `PATH`.
fn require(programs: &[&str], source: &str) -> Result<()> {
    match programs.iter().find(|program| on_path(program).is_none()) {
        Some(missing) => Err(HarnessError::Skipped(format!("no {missing} ({source})")).into()),
        None => Ok(()),
    }
}

/// Runs `install` in an empty directory, unless that directory already has the versions that `pins` lists.
fn install_once(name: &str, pins: &str, install: impl Fn(&Path) -> Result<String>) -> Result<PathBuf> {
    let dir = paths::servers().join(name);
    fs::create_dir_all(paths::servers())?;
    // A virtual environment cannot be renamed, so it is built in place while other runs wait.
    let lock = File::create(dir.with_extension("lock"))?;
    lock.lock()?;
    let wanted = fs::read(source(pins))?;
    if fs::read(dir.join(COMPLETE)).is_ok_and(|installed| installed == wanted) {
        return Ok(dir);
    }
    let installed = with_retries(&format!("install {name}"), || {
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir)?;
        install(&dir)
    });
    installed.map_err(|error| harness_failure(format!("{error:#}")))?;
    fs::write(dir.join(COMPLETE), wanted)?;
    Ok(dir)
}
