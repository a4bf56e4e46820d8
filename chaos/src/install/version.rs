//! The server versions that the harness can install, and where each one comes from.

use super::{Install, bundle::Bundle, conda, on_host};
use crate::{flavor::Flavor, harness_error::harness_failure, paths};
use anyhow::Result;
use clap::{Args, builder::PossibleValuesParser};
use std::path::PathBuf;

/// A major version of a server.
#[derive(Clone, Copy, Debug)]
pub struct ServerVersion {
    /// The name on the command line: the flavor, a hyphen and the major version.
    pub name: &'static str,
    pub flavor: Flavor,
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Debian(fn() -> Bundle),
    /// A package specification with an exact version.
    CondaForge(&'static str),
}

const MYSQL_8_0: ServerVersion = conda_forge("mysql-8.0", "mysql-server==8.0.33");
const MYSQL_8_4: ServerVersion = conda_forge("mysql-8.4", "mysql-server==8.4.2");
const MARIADB_10_11: ServerVersion = debian("mariadb-10.11", Flavor::Mariadb, || Bundle::of(Flavor::Mariadb));
pub const MARIADB_11_8: ServerVersion = debian("mariadb-11.8", Flavor::Mariadb, Bundle::mariadb_11_8);

const ALL: [ServerVersion; 7] = [
    conda_forge("mysql-5.7", "mysql==5.7.20"),
    MYSQL_8_0,
    MYSQL_8_4,
    debian("mysql-9.7", Flavor::Mysql, || Bundle::of(Flavor::Mysql)),
    debian("mariadb-10.5", Flavor::Mariadb, Bundle::mariadb_10_5),
    MARIADB_10_11,
    MARIADB_11_8,
];

const fn conda_forge(name: &'static str, package: &'static str) -> ServerVersion {
    ServerVersion { name, flavor: Flavor::Mysql, source: Source::CondaForge(package) }
}

const fn debian(name: &'static str, flavor: Flavor, bundle: fn() -> Bundle) -> ServerVersion {
    ServerVersion { name, flavor, source: Source::Debian(bundle) }
}

/// The option that selects server versions.
#[derive(Args)]
pub struct ServerArgs {
    /// Server version; may be repeated
    #[arg(long = "server", value_name = "NAME", value_parser = names())]
    servers: Vec<String>,
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(ALL.iter().map(|version| version.name).chain(["all"]))
}

impl ServerArgs {
    /// Returns whether the option was left out.
    pub fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Returns the named versions, MySQL first and oldest first; all versions if none was named.
    pub fn selected(&self) -> Vec<ServerVersion> {
        let is_named = |name: &str| self.servers.iter().any(|named| named == name);
        ALL.into_iter()
            .filter(|version| self.is_empty() || is_named("all") || is_named(version.name))
            .collect()
    }
}

impl ServerVersion {
    /// Returns the versions before and after the rolling upgrade that is tested for this flavor.
    pub fn upgrade_path(flavor: Flavor) -> [ServerVersion; 2] {
        match flavor {
            Flavor::Mysql => [MYSQL_8_0, MYSQL_8_4],
            Flavor::Mariadb => [MARIADB_10_11, MARIADB_11_8],
        }
    }

    /// Returns whether this version is completely installed.
    pub fn is_installed(&self) -> bool {
        match self.source {
            Source::Debian(bundle) => bundle().is_current(),
            Source::CondaForge(package) => conda::is_current(&self.conda_prefix(), package),
        }
    }

    /// Returns this version's server, and installs it first if necessary. Unlike `install::ensure`, this
    /// never substitutes a server from the environment or from `PATH`.
    pub fn ensure(&self) -> Result<Install> {
        let name = self.name;
        if !self.is_installed() {
            eprintln!("chaos: installing {name}");
            let installed = match self.source {
                Source::Debian(bundle) => bundle().install(),
                Source::CondaForge(package) => conda::install(&self.conda_prefix(), package),
            };
            installed.map_err(|e| harness_failure(format!("{name} could not be installed: {e:#}")))?;
        }
        let program = match self.source {
            Source::Debian(bundle) => bundle().program(self.flavor.program()),
            Source::CondaForge(_) => self.conda_prefix().join("bin").join(self.flavor.program()),
        };
        let install = on_host(self.flavor, &program)
            .ok_or_else(|| harness_failure(format!("{} cannot be executed", program.display())))?;
        // A bundle falls back to Debian's current packages, which may be of another major version.
        let [major, minor, _] = install.release.number;
        if name != format!("{}-{major}.{minor}", self.flavor) {
            return Err(harness_failure(format!("the packages of {name} hold version {}", install.release)));
        }
        Ok(install)
    }

    fn conda_prefix(&self) -> PathBuf {
        paths::servers().join(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::lock;

    #[test]
    fn every_version_is_pinned_to_packages_of_that_version() {
        for version in ALL {
            let (_, major) = version.name.split_once('-').unwrap();
            let pinned = match version.source {
                Source::CondaForge(package) => package.split_once("==").unwrap().1.to_owned(),
                Source::Debian(bundle) => {
                    let debs = lock::read(bundle().name).unwrap();
                    let server = debs.iter().find(|deb| deb.package.contains("server-core")).unwrap();
                    server.version.trim_start_matches("1:").to_owned()
                }
            };
            assert!(pinned.starts_with(&format!("{major}.")), "{}: {pinned}", version.name);
        }
    }
}
