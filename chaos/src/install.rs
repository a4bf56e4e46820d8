//! Installs real servers under `target/servers/`, without root and without changing the host.
//!
//! A *bundle* is a set of Debian packages with all their libraries, including libc. It is unpacked separately
//! from the host's files and run by its own loader. The exact packages come from `servers.lock`. If those are
//! no longer available, the current versions are used with a warning. MySQL versions that Debian does not have
//! come from conda-forge.

pub mod apt;
pub mod bundle;
mod conda;
pub mod drivers;
pub mod fetch;
pub mod lock;
pub mod version;

use crate::{drivers::Driver, flavor::Flavor, harness_error::harness_failure, paths, release::Release};
use anyhow::Result;
use bundle::Bundle;
use std::path::{Path, PathBuf};
use std::process::Command;
use version::ServerVersion;

/// An installed server program and its directories.
#[derive(Clone, Debug)]
pub struct Install {
    pub flavor: Flavor,
    pub release: Release,
    /// The program, or the wrapper that runs it under its own loader.
    pub program: PathBuf,
    /// `--basedir`
    pub basedir: PathBuf,
    /// `--plugin-dir`
    pub plugins: PathBuf,
    /// Error messages, character sets and the SQL that creates the system tables.
    pub share: PathBuf,
}

/// Returns the server of this flavor. In order of preference: the one named in the environment, the unpacked
/// bundle (installed now if necessary), or one on `PATH`. Having none is a harness failure.
pub fn ensure(flavor: Flavor) -> Result<Install> {
    if let Some(program) = std::env::var_os(flavor.variable()).filter(|p| !p.is_empty()) {
        let program = PathBuf::from(program);
        return on_host(flavor, &program).ok_or_else(|| {
            harness_failure(format!(
                "{} names {}, which does not run as {flavor}",
                flavor.variable(),
                program.display()
            ))
        });
    }
    let bundle = Bundle::of(flavor);
    if bundle.is_current() {
        return unpacked(flavor, &bundle);
    }
    let Err(error) = bundle.install() else { return unpacked(flavor, &bundle) };
    match on_path(flavor.program()).and_then(|p| on_host(flavor, &p)) {
        Some(found) => {
            eprintln!(
                "chaos: warning: {flavor} could not be installed ({error:#}); using {}",
                found.program.display()
            );
            Ok(found)
        }
        None => Err(harness_failure(format!("{flavor} could not be installed: {error:#}"))),
    }
}

/// Returns a network tool: the host's if it has one, otherwise the unpacked one.
pub fn tool(name: &str) -> Result<PathBuf> {
    program(&Bundle::tools(), name)
}

/// Returns a program of a bundle: the host's if it has one, otherwise the unpacked one.
pub fn program(bundle: &Bundle, name: &str) -> Result<PathBuf> {
    if let Some(found) = on_path(name) {
        return Ok(found);
    }
    unpacked_program(bundle, name)
}

/// Returns the unpacked program of a bundle, which is installed now if necessary.
pub fn unpacked_program(bundle: &Bundle, name: &str) -> Result<PathBuf> {
    if !bundle.is_current() {
        bundle.install().map_err(|e| {
            harness_failure(format!("{name} was not found and could not be installed: {e:#}"))
        })?;
    }
    let path = bundle.program(name);
    if path.exists() {
        Ok(path)
    } else {
        Err(harness_failure(format!("{name}: not on PATH and not in {}", path.display())))
    }
}

/// Finds a program on `PATH`, in `/usr/sbin` or in `/sbin`.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|d| d.join(name)).find(|p| p.is_file())
}

fn unpacked(flavor: Flavor, bundle: &Bundle) -> Result<Install> {
    let program = bundle.program(flavor.program());
    let release = release_of(flavor, &program)
        .ok_or_else(|| harness_failure(format!("{} cannot be executed", program.display())))?;
    let usr = bundle.root().join("usr");
    Ok(install(flavor, release, program, usr))
}

fn on_host(flavor: Flavor, program: &Path) -> Option<Install> {
    let release = release_of(flavor, program)?;
    // Go up from `.../usr/sbin/mysqld` to `.../usr`. For a bundle's wrapper script, use the bundle's
    // `root/usr`.
    let above = program.canonicalize().ok()?.parent()?.parent()?.to_path_buf();
    let unpacked = above.join("root/usr");
    let basedir = if unpacked.exists() { unpacked } else { above };
    Some(install(flavor, release, program.to_path_buf(), basedir))
}

fn install(flavor: Flavor, release: Release, program: PathBuf, usr: PathBuf) -> Install {
    // Try Debian's layout first. A vendor's tarball uses `lib/plugin` and `share`.
    let first = |choices: &[&str]| {
        let found = choices.iter().map(|choice| usr.join(choice)).find(|path| path.exists());
        found.unwrap_or_else(|| usr.join(choices[0]))
    };
    let share = first(&["share/mysql", "share/mariadb", "share"]);
    let plugins = first(&["lib/mysql/plugin", "lib/plugin"]);
    Install { flavor, release, program, basedir: usr, plugins, share }
}

/// Returns the program's version, if it runs and is of this flavor.
fn release_of(flavor: Flavor, program: &Path) -> Option<Release> {
    let output = Command::new(program).arg("--version").output().ok().filter(|o| o.status.success())?;
    let release = Release::read(&String::from_utf8_lossy(&output.stdout))?;
    (release.is_mariadb == (flavor == Flavor::Mariadb)).then_some(release)
}

/// Implements `cargo chaos install`: installs the requested flavors, the tools and the client drivers.
pub fn command(flavors: &[Flavor], write_lock: bool) -> Result<()> {
    if write_lock {
        let all = [
            Bundle::of(Flavor::Mysql),
            Bundle::of(Flavor::Mariadb),
            Bundle::tools(),
            Bundle::mariadb_11_8(),
            Bundle::haproxy(),
            Bundle::prometheus(),
            Bundle::etcd(),
            Bundle::mariadb_10_5(),
            Bundle::jdbc(),
            Bundle::mariadb_backup(),
            Bundle::mariadb_backup_11_8(),
        ];
        return lock::write(&all);
    }
    for flavor in flavors {
        let found = ensure(*flavor)?;
        println!("{flavor} {} ({})", found.release, relative(&found.program));
        println!("{flavor} tools for reseeds ({})", relative(&crate::reseed::install_tools(*flavor)?));
    }
    let (tools, haproxy) = (Bundle::tools(), Bundle::haproxy());
    let (prometheus, etcd) = (Bundle::prometheus(), Bundle::etcd());
    for (bundle, name) in
        [(&tools, "ip"), (&tools, "nft"), (&haproxy, "haproxy"), (&prometheus, "promtool"), (&etcd, "etcd")]
    {
        println!("{name} ({})", relative(&program(bundle, name)?));
    }
    let (installed, skipped) = Driver::install_all()?;
    installed.iter().for_each(|driver| println!("driver {driver}"));
    skipped.iter().for_each(|why| println!("skipped: driver {why}"));
    Ok(())
}

/// Implements `cargo chaos install --server`: installs these versions, and prints how to select each one.
pub fn install_versions(versions: &[ServerVersion]) -> Result<()> {
    for version in versions {
        let Install { flavor, release, program, .. } = version.ensure()?;
        println!("{flavor} {release}; use it with {}={}", flavor.variable(), program.display());
    }
    Ok(())
}

fn relative(path: &Path) -> String {
    path.strip_prefix(paths::root()).unwrap_or(path).display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process;

    const MYSQL_8_0: &str = "/opt/mysql/bin/mysqld  Ver 8.0.40 for Linux on x86_64 (Source distribution)";
    const MYSQL_8_0_21: &str =
        "/usr/sbin/mysqld  Ver 8.0.21 for Linux on x86_64 (MySQL Community Server - GPL)";
    const MYSQL_8_4: &str = "/opt/mysql/bin/mysqld  Ver 8.4.8 for Linux on x86_64 (Source distribution)";
    const MYSQL_9_7: &str = "/usr/sbin/mysqld  Ver 9.7.4-2 for debian-linux-gnu on x86_64 (Debian)";
    const MARIADB: &str = "mariadbd  Ver 11.8.6-MariaDB-0+deb13u1 from Debian for debian-linux-gnu on x86_64";

    #[test]
    fn statements_are_translated_for_each_version() {
        let translate = |program: &str, text: &str| Release::read(program).unwrap().translate(text);
        for (newest, of_8_0) in [
            ("RESET BINARY LOGS AND GTIDS", "RESET MASTER"),
            (
                "SHOW STATUS LIKE 'Rpl_semi_sync_source_clients'",
                "SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'",
            ),
            (
                "SET GLOBAL rpl_semi_sync_source_wait_for_replica_count=2",
                "SET GLOBAL rpl_semi_sync_master_wait_for_slave_count=2",
            ),
            (
                "INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'",
                "INSTALL PLUGIN rpl_semi_sync_slave SONAME 'semisync_slave.so'",
            ),
            (
                "--loose-rpl-semi-sync-source-wait-no-replica=ON",
                "--loose-rpl-semi-sync-master-wait-no-slave=ON",
            ),
            (
                "CREATE USER 'a'@'%' IDENTIFIED BY 'b'",
                "CREATE USER 'a'@'%' IDENTIFIED WITH mysql_native_password BY 'b'",
            ),
        ] {
            assert_eq!(translate(MYSQL_8_0, newest), of_8_0);
            assert_eq!(translate(MYSQL_8_0_21, newest), of_8_0);
            for program in [MYSQL_8_4, MYSQL_9_7, MARIADB] {
                assert_eq!(translate(program, newest), newest);
            }
        }
        for (newest, of_8_0_21) in [
            ("--innodb-redo-log-capacity=32M", "--innodb-log-file-size=32M"),
            ("--replica-net-timeout=4", "--slave-net-timeout=4"),
            ("--log-replica-updates=ON", "--log-slave-updates=ON"),
        ] {
            assert_eq!(translate(MYSQL_8_0_21, newest), of_8_0_21);
            assert_eq!(translate(MYSQL_8_0, newest), newest);
        }
    }

    /// Directories of a server are found from its program, whether a package or a vendor's archive holds it.
    #[test]
    fn directories_are_derived_from_the_program_path() {
        let root = std::env::temp_dir().join(format!("quorate-named-{}", std::process::id()));
        for (program, plugins, share) in [
            ("archive/bin/mysqld", "archive/lib/plugin", "archive/share"),
            ("package/usr/sbin/mysqld", "package/usr/lib/mysql/plugin", "package/usr/share/mysql"),
        ] {
            for dir in [plugins, share, program.rsplit_once('/').unwrap().0] {
                std::fs::create_dir_all(root.join(dir)).unwrap();
            }
            let program = root.join(program);
            std::fs::write(&program, format!("#!/bin/sh\necho '{MYSQL_8_0}'\n")).unwrap();
            process::run("chmod", &["+x", &program.display().to_string()]).unwrap();
            let found = on_host(Flavor::Mysql, &program).unwrap();
            assert_eq!((found.plugins, found.share), (root.join(plugins), root.join(share)));
            assert_eq!(found.release.to_string(), "8.0.40");
            assert!(on_host(Flavor::Mariadb, &program).is_none());
        }
        std::fs::remove_dir_all(root).unwrap();
    }
}
