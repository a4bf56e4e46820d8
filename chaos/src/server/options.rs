//! Command-line options of the servers: their paths, the settings of `my_cnf`, and what a run adds to those.

use crate::{
    flavor::Flavor,
    install::Install,
    my_cnf::{self, ExtraOption, because},
    release::Release,
};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// How TLS is used between servers and their clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tls {
    /// The server's default: MySQL generates its own certificates, and MariaDB has none.
    #[default]
    ServerDefault,
    /// Servers have certificates from the run's CA. Replicas use TLS; nodes and clients do not.
    Offered,
    /// Servers have certificates from the run's CA, and all connections use TLS.
    Used,
}

/// The configuration of a topology's servers.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Wait for this many acknowledgements; asynchronous when absent. Semi-sync is enabled with `SET GLOBAL`
    /// before the group discovers the servers, so it is not among their options.
    pub semi_sync: Option<u32>,
    /// Write every statement to a file, for scenarios that show what was *not* sent.
    pub general_log: bool,
    /// `replica_net_timeout`; the server's default of 60 s when absent.
    pub net_timeout: Option<u32>,
    /// Whether a replica may get a named channel.
    pub named_channels: bool,
    /// Whether the servers' clocks can be stepped.
    pub has_clock_controls: bool,
    /// TLS of the servers.
    pub tls: Tls,
    /// A statement that every session of the harness and its clients runs first.
    pub init_statement: Option<&'static str>,
    /// Extra options of individual servers, by server number.
    pub per_server_options: Vec<(usize, ExtraOption)>,
}

/// Returns the options that locate the program's files and its data.
pub fn base(install: &Install, data: &Path) -> Vec<OsString> {
    let with = |name: &str, path: &Path| {
        let mut word = OsString::from(format!("--{name}="));
        word.push(path);
        word
    };
    // Each server needs its own tmpdir, because a starting MariaDB deletes all temporary tables in it.
    let mut tmp = data.as_os_str().to_owned();
    tmp.push(".tmp");
    let tmp = PathBuf::from(tmp);
    // If this fails, the server reports it in its own log.
    let _ = std::fs::create_dir_all(&tmp);
    let mut args = vec![
        OsString::from(my_cnf::NO_OPTION_FILES),
        "--user=root".into(),
        with("basedir", &install.basedir),
        with("plugin-dir", &install.plugins),
        with("datadir", data),
        with("tmpdir", &tmp),
        with("lc-messages-dir", &install.share),
        with("character-sets-dir", &install.share.join("charsets")),
    ];
    if install.flavor == Flavor::Mysql {
        // Debian's default directory does not exist here, and the server would refuse to start.
        args.push("--secure-file-priv=".into());
    }
    args
}

/// Returns the options for running a server on this data directory with little memory and disk.
pub fn program(install: &Install, data: &Path, socket: &Path) -> Vec<OsString> {
    let mut args = base(install, data);
    let mut socket_word = OsString::from("--socket=");
    socket_word.push(socket);
    args.push(socket_word);
    args.extend(my_cnf::shared_machine_options(install.release).into_iter().map(OsString::from));
    args
}

/// Returns the `server_id` of the server with this number.
pub fn server_id(number: usize) -> u32 {
    100 + number as u32
}

/// Returns the options that `settings` add to the server with this number.
pub fn extra(release: Release, settings: &Settings, number: usize) -> Vec<ExtraOption> {
    let mut options = Vec::new();
    if settings.general_log {
        let general_log = ["--general-log=ON", "--general-log-file=general.log"];
        options.extend(because("the check `permits` reads every statement", general_log));
    }
    if let Some(seconds) = settings.net_timeout {
        let name = if release.is_mariadb { "slave" } else { "replica" };
        options.extend(because("`--net-timeout` was given", [format!("--{name}-net-timeout={seconds}")]));
    }
    if settings.named_channels && release.is_mysql_5_7() {
        let in_tables = ["--master-info-repository=TABLE", "--relay-log-info-repository=TABLE"];
        options.extend(because("MySQL 5.7 needs this for named channels", in_tables));
    }
    let own = settings.per_server_options.iter().filter(|(of, _)| *of == number);
    options.extend(own.map(|(_, option)| option.clone()));
    options
}

/// Returns the options that undo the guide's `read_only`.
pub fn writable(flavor: Flavor) -> &'static [&'static str] {
    match flavor {
        Flavor::Mysql => &["--super-read-only=OFF", "--read-only=OFF"],
        Flavor::Mariadb => &["--read-only=OFF"],
    }
}

/// Returns the options for the source side of semi-sync that never falls back to asynchronous replication.
pub fn semi_sync_source(flavor: Flavor, count: u32) -> Vec<String> {
    let variables = flavor.semi_sync_source_variables(count).into_iter();
    variables.map(|variable| format!("--{}", variable.replace('_', "-"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guide(is_mariadb: bool, number: [u32; 3]) -> String {
        my_cnf::guide_options(Release { is_mariadb, number }).join(" ")
    }

    #[test]
    fn each_version_gets_its_block_of_the_guide() {
        let (mysql, mariadb) = (guide(false, [9, 7, 4]), guide(true, [10, 11, 19]));
        for options in [&mysql, &mariadb] {
            assert!(options.contains("--read-only=ON") && options.contains("--sync-binlog=1"), "{options}");
            assert!(!options.contains("db1.example") && !options.contains("--server-id"), "{options}");
        }
        assert!(
            mysql.contains("--plugin-load-add=semisync_source.so") && !mysql.contains("strict"),
            "{mysql}"
        );
        assert!(mariadb.contains("--gtid-strict-mode=ON") && !mariadb.contains("plugin"), "{mariadb}");
        let old = guide(false, [5, 7, 20]);
        for option in
            ["--log-bin=binlog", "--log-slave-updates=ON", "semisync_master.so", "semisync_slave.so"]
        {
            assert!(old.contains(option), "{old}");
        }
    }
}
