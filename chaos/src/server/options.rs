//! Command-line options of the servers: small, quick to start, and with typical GTID replication settings.

use crate::{flavor::Flavor, install::Install};
use std::ffi::OsString;
use std::net::IpAddr;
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
    /// Wait for this many acknowledgements; asynchronous when absent.
    pub semi_sync: Option<u32>,
    /// Flush on each commit and enable performance_schema, as in production.
    pub durable: bool,
    /// Start read-only. Off by default, as in most installations, so that a restarted old primary accepts
    /// writes.
    pub restart_read_only: bool,
    /// MySQL loads what `SET PERSIST` wrote, which it ignores under `--no-defaults`.
    pub loads_persisted: bool,
    /// Write every statement to a file, for scenarios that show what was *not* sent.
    pub general_log: bool,
    /// `replica_net_timeout`; the server's default of 60 s when absent.
    pub net_timeout: Option<u32>,
    /// TLS of the servers.
    pub tls: Tls,
    /// A statement that every session of the harness and its clients runs first.
    pub init_statement: Option<&'static str>,
    /// Extra options of individual servers, by server number.
    pub per_server_options: Vec<(usize, String)>,
}

const NO_DEFAULTS: &str = "--no-defaults";

/// Changes a command line so that MySQL loads its persisted settings, and still reads no option file of this
/// machine.
pub fn load_persisted(flavor: Flavor, args: &mut [OsString]) {
    if let Some(option) = args.iter_mut().find(|option| flavor == Flavor::Mysql && **option == NO_DEFAULTS) {
        *option = "--defaults-file=/dev/null".into();
    }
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
        OsString::from(NO_DEFAULTS),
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
    args.extend(
        low_resource_options(install.flavor)
            .into_iter()
            .map(|option| OsString::from(install.release.translate(option))),
    );
    args
}

/// Returns the options of a member of a topology.
pub fn member(install: &Install, settings: &Settings, number: usize, ip: IpAddr, port: u16) -> Vec<OsString> {
    let identity = [
        format!("--port={port}"),
        format!("--bind-address={ip}"),
        format!("--server-id={}", server_id(number)),
        format!("--report-host={ip}"),
        format!("--report-port={port}"),
    ];
    let mut configured = from_settings(install.flavor, settings, number);
    if install.release.is_mysql_5_7() {
        // Named channels need these, which later versions have by default.
        configured.extend(
            ["--master-info-repository=TABLE", "--relay-log-info-repository=TABLE"].map(str::to_owned),
        );
    }
    identity.into_iter().chain(configured).map(|option| install.release.translate(&option).into()).collect()
}

/// Returns the `server_id` of the server with this number.
pub fn server_id(number: usize) -> u32 {
    100 + number as u32
}

/// Returns the options of the first primary, except for its identity and address.
pub fn of_first_primary(flavor: Flavor, settings: &Settings) -> Vec<String> {
    low_resource_options(flavor)
        .into_iter()
        .map(str::to_owned)
        .chain(from_settings(flavor, settings, 1))
        .collect()
}

fn low_resource_options(flavor: Flavor) -> Vec<&'static str> {
    let common = [
        "--skip-name-resolve",
        "--innodb-buffer-pool-size=64M",
        "--innodb-log-buffer-size=1M",
        "--max-connections=200",
        "--innodb-use-native-aio=OFF",
    ];
    let own: &[&str] = match flavor {
        Flavor::Mysql => &["--mysqlx=OFF", "--innodb-redo-log-capacity=32M", "--temptable-max-ram=16M"],
        Flavor::Mariadb => &["--innodb-log-file-size=32M"],
    };
    common.iter().chain(own).copied().collect()
}

fn from_settings(flavor: Flavor, settings: &Settings, number: usize) -> Vec<String> {
    let mut args: Vec<String> = Vec::new();
    let mut add = |words: &[&str]| args.extend(words.iter().map(ToString::to_string));
    add(&["--log-bin=binlog", "--relay-log=relay", "--binlog-format=ROW"]);
    add(&["--table-open-cache=200", "--table-definition-cache=400"]);
    match flavor {
        Flavor::Mysql => {
            add(&["--gtid-mode=ON", "--enforce-gtid-consistency=ON", "--log-replica-updates=ON"])
        }
        Flavor::Mariadb => add(&["--gtid-strict-mode=ON", "--log-slave-updates=ON"]),
    }
    if settings.durable {
        add(&["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1", "--performance-schema=ON"]);
    } else {
        add(&["--sync-binlog=0", "--innodb-flush-log-at-trx-commit=2"]);
        add(&["--innodb-doublewrite=OFF", "--performance-schema=OFF"]);
    }
    if settings.restart_read_only {
        add(&["--read-only=ON"]);
    }
    if settings.general_log {
        add(&["--general-log=ON", "--general-log-file=general.log", "--log-output=FILE"]);
    }
    if let Some(seconds) = settings.net_timeout {
        let name = if flavor == Flavor::Mysql { "replica" } else { "slave" };
        args.push(format!("--{name}-net-timeout={seconds}"));
    }
    if let Some(count) = settings.semi_sync {
        args.extend(semi_sync(flavor, count, number == 1));
    }
    args.extend(
        settings.per_server_options.iter().filter(|(of, _)| *of == number).map(|(_, option)| option.clone()),
    );
    args
}

/// Returns options for semi-sync that never falls back to asynchronous: the longest timeout, and waiting even
/// without replicas. Only the first primary enables the source side, because a replica with it enabled would
/// wait for acknowledgements of what it applies.
fn semi_sync(flavor: Flavor, count: u32, is_first_primary: bool) -> Vec<String> {
    let source = if is_first_primary { "ON" } else { "OFF" };
    match flavor {
        Flavor::Mysql => vec![
            format!("--loose-rpl-semi-sync-source-enabled={source}"),
            "--loose-rpl-semi-sync-source-timeout=4294967295".into(),
            "--loose-rpl-semi-sync-source-wait-no-replica=ON".into(),
            format!("--loose-rpl-semi-sync-source-wait-for-replica-count={count}"),
            "--loose-rpl-semi-sync-replica-enabled=ON".into(),
        ],
        Flavor::Mariadb => vec![
            format!("--rpl-semi-sync-master-enabled={source}"),
            "--rpl-semi-sync-master-timeout=18446744073709551615".into(),
            "--rpl-semi-sync-master-wait-no-slave=ON".into(),
            "--rpl-semi-sync-slave-enabled=ON".into(),
        ],
    }
}
