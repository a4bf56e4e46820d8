//! Finds a server program and its directories.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_model::server::Flavor;

use super::{my_cnf::NO_OPTION_FILES, release::Release, target_dir};

/// A server program and its directories.
#[derive(Debug, Clone)]
pub struct Install {
    pub flavor: Flavor,
    pub(super) program: PathBuf,
    usr: PathBuf,
    pub(super) release: Release,
}

impl Install {
    /// Finds the server program for `flavor`. If there is none, prints a "skipped" line and returns `None`.
    /// Also returns `None` if `QUORATE_LIVE_FLAVOR` selects the other flavor.
    pub fn find(flavor: Flavor) -> Option<Self> {
        let (variable, program, bundle) = match flavor {
            Flavor::MySql => ("QUORATE_MYSQLD", "mysqld", "mysql"),
            Flavor::MariaDb => ("QUORATE_MARIADBD", "mariadbd", "mariadb"),
        };
        match std::env::var("QUORATE_LIVE_FLAVOR").unwrap_or_default().as_str() {
            only @ ("mysql" | "mariadb") if only != bundle => return None,
            "mysql" | "mariadb" | "" => {}
            other => panic!("QUORATE_LIVE_FLAVOR is `{other}`, but must be `mysql` or `mariadb`"),
        }
        let bundle = target_dir().join("servers").join(bundle);
        if let Some(named) = std::env::var_os(variable).filter(|name| !name.is_empty()) {
            return Some(Self::on_host(flavor, PathBuf::from(named)));
        }
        let unpacked = bundle.join("bin").join(program);
        if unpacked.exists() {
            return Some(Self::new(flavor, unpacked, bundle.join("root/usr")));
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
        let found = dirs.map(|dir| dir.join(program)).find(|path| path.is_file());
        if found.is_none() {
            eprintln!("skipped: no {program} (set {variable}, or run `cargo chaos install`)");
        }
        found.map(|program| Self::on_host(flavor, program))
    }

    fn on_host(flavor: Flavor, program: PathBuf) -> Self {
        // Maps .../usr/sbin/mysqld to .../usr, and a wrapper script of the chaos harness to the unpacked root
        // that it runs.
        let real = program.canonicalize().unwrap();
        let above = real.parent().and_then(Path::parent).unwrap();
        let unpacked = above.join("root/usr");
        let usr = if unpacked.exists() { unpacked } else { above.to_path_buf() };
        Self::new(flavor, program, usr)
    }

    fn new(flavor: Flavor, program: PathBuf, usr: PathBuf) -> Self {
        let version = Command::new(&program).arg("--version").output().unwrap().stdout;
        let version = String::from_utf8_lossy(&version);
        let release = Release::read(&version).unwrap_or_else(|| panic!("{}: {version}", program.display()));
        assert_eq!(
            release.is_mariadb,
            flavor == Flavor::MariaDb,
            "{} is not a {flavor} server",
            program.display()
        );
        Self { flavor, program, usr, release }
    }

    /// Translates a statement or an option into the syntax of this server version.
    pub fn translate(&self, text: &str) -> String {
        self.release.translate(text)
    }

    /// Returns whether this is MySQL 5.7.
    pub fn is_mysql_5_7(&self) -> bool {
        self.release.is_mysql_5_7()
    }

    pub fn is_before(&self, version: [u32; 3]) -> bool {
        self.release.number < version
    }

    /// Returns whether the server offers only TLS 1.0 and 1.1, as MySQL's builds with yaSSL do.
    pub fn has_old_tls(&self) -> bool {
        self.is_mysql_5_7() && self.release.number < [5, 7, 28]
    }

    /// Returns the option that makes the server offer no TLS.
    pub fn without_tls(&self) -> &'static str {
        if self.flavor == Flavor::MySql && !self.is_mysql_5_7() { "--tls-version=" } else { "--skip-ssl" }
    }

    fn first_existing(&self, choices: &[&str]) -> PathBuf {
        let found = choices.iter().map(|choice| self.usr.join(choice)).find(|path| path.exists());
        found.unwrap_or_else(|| self.usr.join(choices[0]))
    }

    pub(super) fn base_args(&self, data: &Path) -> Vec<String> {
        // Each server needs its own tmpdir: at startup, MariaDB deletes all temporary tables in that
        // directory, including those of other servers.
        let tmp = data.with_file_name("tmp");
        fs::create_dir_all(&tmp).unwrap();
        let mut args = vec![
            NO_OPTION_FILES.to_owned(),
            "--user=root".into(),
            format!("--basedir={}", self.usr.display()),
            format!("--plugin-dir={}", self.first_existing(&["lib/mysql/plugin", "lib/plugin"]).display()),
            format!("--lc-messages-dir={}", self.share().display()),
            format!("--datadir={}", data.display()),
            format!("--tmpdir={}", tmp.display()),
        ];
        if self.flavor == Flavor::MySql {
            args.push("--secure-file-priv=".into());
        }
        args
    }

    pub(super) fn share(&self) -> PathBuf {
        self.first_existing(&["share/mysql", "share/mariadb", "share"])
    }
}
