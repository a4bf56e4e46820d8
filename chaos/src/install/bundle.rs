//! A bundle: packages unpacked under `target/servers/NAME`, run by their own loader through a wrapper.

use super::{
    apt::{self, Mirrors},
    fetch,
    lock::{self, Deb},
};
use crate::{flavor::Flavor, paths};
use anyhow::{Context, Result, bail};
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A script that runs a program of the bundle with the bundle's own loader. It uses exec, so the pid that the
/// harness starts is the server's.
const WRAPPER: &str = r#"#!/bin/sh
here=$(CDPATH= cd -- "$(dirname -- "$0")/.." && pwd -P)/root
name=${0##*/}
for dir in usr/sbin usr/bin sbin bin; do
  [ -x "$here/$dir/$name" ] && prog=$here/$dir/$name && break
done
for ld in "$here"/lib/*-linux-gnu/ld-linux-*.so.* "$here"/usr/lib/*-linux-gnu/ld-linux-*.so.*; do
  [ -x "$ld" ] && break
done
libs=
for dir in "$here"/lib/*-linux-gnu "$here"/usr/lib/*-linux-gnu; do
  [ -d "$dir" ] && libs=$libs:$dir
done
exec "$ld" --argv0 "$prog" --library-path "${libs#:}" "$prog" "$@"
"#;

/// The loader option in `WRAPPER` that sets `argv[0]` to the path of the program itself.
const REAL_PATH: &str = r#"--argv0 "$prog""#;

/// The packages of a bundle and their origin.
pub struct Bundle {
    /// Directory name and the first word of its lock lines.
    pub name: &'static str,
    packages: &'static [&'static str],
    suites: &'static [(&'static str, &'static str)],
    programs: &'static [&'static str],
    /// The loader option that replaces `REAL_PATH` in this bundle's wrapper.
    argv0: &'static str,
}

impl Bundle {
    /// Returns the bundle with the server of this flavor.
    pub fn of(flavor: Flavor) -> Bundle {
        match flavor {
            Flavor::Mysql => Bundle {
                name: "mysql",
                packages: &["mysql-server-core", "mysql-client-core"],
                suites: &[("debian", "sid")],
                programs: &["mysqld", "mysql", "mysqlbinlog"],
                argv0: REAL_PATH,
            },
            Flavor::Mariadb => Bundle {
                name: "mariadb",
                packages: &["mariadb-server-core", "mariadb-client-core"],
                suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
                programs: &["mariadbd", "mariadb"],
                argv0: REAL_PATH,
            },
        }
    }

    /// Returns the bundle with the programs that copy the default MariaDB and read its binlogs.
    pub fn mariadb_backup() -> Bundle {
        Bundle {
            name: "mariadb-backup",
            packages: &["mariadb-backup", "mariadb-client"],
            programs: &["mariadb", "mariadb-backup", "mariadb-binlog", "mbstream"],
            ..Bundle::of(Flavor::Mariadb)
        }
    }

    /// Returns the optional bundle with a newer MariaDB.
    pub fn mariadb_11_8() -> Bundle {
        Bundle {
            name: "mariadb-11.8",
            packages: &["mariadb-server-core", "mariadb-client-core"],
            suites: &[("debian", "trixie"), ("debian-security", "trixie-security")],
            programs: &["mariadbd", "mariadb", "mariadb-check", "mariadb-upgrade"],
            // `mariadb-upgrade` runs the clients that lie beside its `argv[0]`, and they need the wrapper too.
            argv0: r#"--argv0 "$0""#,
        }
    }

    /// Returns the optional bundle with the programs that copy MariaDB 11.8.
    pub fn mariadb_backup_11_8() -> Bundle {
        Bundle {
            name: "mariadb-backup-11.8",
            suites: Bundle::mariadb_11_8().suites,
            ..Bundle::mariadb_backup()
        }
    }

    /// Returns the optional bundle with an older MariaDB.
    pub fn mariadb_10_5() -> Bundle {
        Bundle {
            name: "mariadb-10.5",
            packages: &["mariadb-server-core-10.5"],
            suites: &[("debian", "bullseye"), ("debian-security", "bullseye-security")],
            programs: &["mariadbd"],
            // The loader of glibc 2.31 has no such option.
            argv0: "",
        }
    }

    /// Returns the bundle with the tools for partitions, for hosts that lack them.
    pub fn tools() -> Bundle {
        Bundle {
            name: "tools",
            packages: &["nftables", "iproute2"],
            suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
            programs: &["nft", "ip"],
            argv0: REAL_PATH,
        }
    }

    /// Returns the bundle with HAProxy, for tests of load balancer integration.
    pub fn haproxy() -> Bundle {
        Bundle {
            name: "haproxy",
            packages: &["haproxy"],
            suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
            programs: &["haproxy"],
            argv0: REAL_PATH,
        }
    }

    /// Returns the bundle with etcd, for tests that publish the primary there.
    pub fn etcd() -> Bundle {
        Bundle {
            name: "etcd",
            packages: &["etcd-server"],
            suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
            programs: &["etcd"],
            argv0: REAL_PATH,
        }
    }

    /// Returns the bundle with `promtool`, for tests of metrics and alert rules.
    pub fn prometheus() -> Bundle {
        Bundle {
            name: "prometheus",
            packages: &["prometheus"],
            suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
            programs: &["promtool"],
            argv0: REAL_PATH,
        }
    }

    /// Returns the bundle with a JDBC driver and HikariCP, which the host's Java runs.
    pub fn jdbc() -> Bundle {
        Bundle {
            name: "jdbc",
            packages: &["libmariadb-java", "libhikaricp-java"],
            suites: &[("debian", "bookworm"), ("debian-security", "bookworm-security")],
            programs: &[],
            argv0: REAL_PATH,
        }
    }

    fn dir(&self) -> PathBuf {
        paths::servers().join(self.name)
    }

    /// Returns the directory into which the packages are unpacked.
    pub fn root(&self) -> PathBuf {
        self.dir().join("root")
    }

    /// Returns the wrapper of one of the bundle's programs.
    pub fn program(&self, name: &str) -> PathBuf {
        self.dir().join("bin").join(name)
    }

    /// Returns whether the bundle is completely unpacked and matches the current lock file.
    pub fn is_current(&self) -> bool {
        let Ok(mark) = std::fs::read_to_string(self.dir().join(".complete")) else { return false };
        // A bundle built from fallback versions also counts, until `cargo clean` or a change of the lock
        // file.
        mark.ends_with(&self.fingerprint()) && self.programs.iter().all(|name| self.program(name).exists())
    }

    /// Resolves the current versions of the packages and their dependencies.
    pub fn closure(&self, mirrors: &Mirrors) -> Result<Vec<Deb>> {
        apt::closure(
            mirrors,
            &paths::servers().join(format!("apt-{}", self.name)),
            self.suites,
            self.packages,
        )
    }

    /// Downloads and unpacks the locked packages, or the current versions with a warning.
    pub fn install(&self) -> Result<()> {
        let mirrors = Mirrors::of_host();
        let locked = lock::read(self.name)?;
        let exact = match &mirrors {
            Ok(m) => fetch::all(&locked, Some(m)),
            Err(_) => fetch::all(&locked, None),
        };
        match exact {
            Ok(()) if !locked.is_empty() => self.unpack(&locked, "locked"),
            outcome => {
                let why = outcome.err().map_or_else(
                    || "the lock file does not list this bundle".to_string(),
                    |e| format!("{e:#}"),
                );
                eprintln!(
                    "chaos: warning: {}: the exact packages of servers.lock are unavailable ({why})",
                    self.name
                );
                eprintln!("chaos: warning: {}: using the current versions instead", self.name);
                let mirrors = mirrors?;
                let current = self.closure(&mirrors)?;
                fetch::all(&current, Some(&mirrors))?;
                self.unpack(&current, "closure")
            }
        }
    }

    fn unpack(&self, debs: &[Deb], source: &str) -> Result<()> {
        let building = paths::servers().join(format!("{}.{}.part", self.name, std::process::id()));
        let _ = std::fs::remove_dir_all(&building);
        std::fs::create_dir_all(building.join("root"))?;
        for deb in debs {
            let file = fetch::cached(deb);
            let status = Command::new("dpkg")
                .arg("-x")
                .arg(&file)
                .arg(building.join("root"))
                .status()
                .context("dpkg")?;
            if !status.success() {
                bail!("dpkg -x {}: {status}", file.display());
            }
        }
        write_wrappers(&building, &self.wrapper(), self.programs)?;
        for program in self.programs {
            let output =
                Command::new(building.join("bin").join(program)).arg(version_flag(program)).output()?;
            if !output.status.success() {
                bail!(
                    "{program} was unpacked but does not run: {}",
                    String::from_utf8_lossy(&output.stderr).trim()
                );
            }
        }
        std::fs::write(building.join(".complete"), format!("{source} {}", self.fingerprint()))?;
        let _ = std::fs::remove_dir_all(self.dir());
        std::fs::rename(&building, self.dir())?;
        Ok(())
    }

    fn wrapper(&self) -> String {
        WRAPPER.replace(REAL_PATH, self.argv0)
    }

    /// Returns a hash of the wrapper and of the bundle's lines in the lock file.
    fn fingerprint(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.wrapper().hash(&mut hasher);
        for deb in lock::read(self.name).unwrap_or_default() {
            deb.sha256.hash(&mut hasher);
        }
        format!("{:016x}", hasher.finish())
    }
}

fn version_flag(program: &str) -> &'static str {
    match program {
        "ip" => "-V",
        "haproxy" => "-v",
        "mbstream" => "--help",
        // Its `--version` and `--help` exit with code 1.
        "mariadb-upgrade" => "--print-defaults",
        _ => "--version",
    }
}

fn write_wrappers(dir: &Path, wrapper: &str, programs: &[&str]) -> Result<()> {
    let bin = dir.join("bin");
    std::fs::create_dir_all(&bin)?;
    let run = bin.join(".run");
    std::fs::write(&run, wrapper)?;
    std::fs::set_permissions(&run, std::fs::Permissions::from_mode(0o755))?;
    for program in programs {
        symlink(".run", bin.join(program))?;
    }
    Ok(())
}
