//! The settings of every test server, shared by the harness and the live tests (`tests/live`).
//!
//! A server runs with the `my.cnf` of the production guide, which is read from the guide itself, and with
//! smaller buffers. Everything else is the vendor's default, unless a test adds an [`ExtraOption`].

use super::release::Release;

const GUIDE: &str = include_str!("../../docs/deploy/getting-started.md");

/// The first option of a server. It hides this machine's option files. `--no-defaults` would also make MySQL
/// ignore its persisted settings.
pub const NO_OPTION_FILES: &str = "--defaults-file=/dev/null";

/// A server option that differs from the production guide or from the vendor's default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtraOption {
    option: String,
    reason: &'static str,
}

/// Returns options that a test needs beyond the production guide. This is the only way to create them, so
/// that each has a reason.
pub fn because(reason: &'static str, options: impl IntoIterator<Item = impl ToString>) -> Vec<ExtraOption> {
    assert!(!reason.trim().is_empty(), "an extra server option needs a reason");
    options.into_iter().map(|option| ExtraOption { option: option.to_string(), reason }).collect()
}

impl ExtraOption {
    /// Returns the command-line argument in the syntax of `release`.
    pub fn argument(&self, release: Release) -> String {
        release.translate(&self.option)
    }
}

impl std::fmt::Display for ExtraOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, because {}", self.option, self.reason)
    }
}

/// Returns the guide's `my.cnf` as command-line options, without the lines that name one server. The tests of reseeds
/// and of scheduled events add the lines for those.
pub fn guide_options(release: Release) -> Vec<String> {
    const PER_SERVER: [&str; 3] = ["server_id", "report_host", "report_port"];
    const OF_FEATURES: [&str; 2] = ["plugin_load_add = mysql_clone.so", "event_scheduler = ON"];
    // The tests keep MariaDB's default, `MIXED`, which many shops still have and in which more can go wrong.
    const LEFT_AT_DEFAULT: &str = "binlog_format = ROW";
    let heading = if release.is_mariadb { "On MariaDB:" } else { "On MySQL:" };
    let (_, rest) = GUIDE
        .split_once(&format!("{heading}\n\n```ini\n[mysqld]\n"))
        .expect("the production guide has a my.cnf for each flavor");
    // The guide asks for this line on MySQL 5.7. `translate` makes its other changes for that version.
    let added = release.is_mysql_5_7().then_some("log_bin = binlog");
    let lines = rest
        .lines()
        .take_while(|line| *line != "```")
        .filter(|line| !OF_FEATURES.contains(line) && *line != LEFT_AT_DEFAULT)
        .chain(added);
    let settings = lines.map(|line| line.split_once(" = ").expect("the guide writes `name = value`"));
    settings
        .filter(|(name, _)| !PER_SERVER.contains(name))
        .map(|(name, value)| release.translate(&format!("--{}={value}", name.replace('_', "-"))))
        .collect()
}

/// Returns the options that name one server and say where it listens.
pub fn identity_options(server_id: u32, host: &str, port: u16) -> Vec<String> {
    vec![
        format!("--server-id={server_id}"),
        format!("--report-host={host}"),
        format!("--report-port={port}"),
        format!("--bind-address={host}"),
        format!("--port={port}"),
    ]
}

/// Returns the paths, ports and memory sizes that let many servers share one machine.
pub fn shared_machine_options(release: Release) -> Vec<String> {
    let common = [
        "--relay-log=relay",
        "--innodb-buffer-pool-size=64M",
        "--innodb-log-buffer-size=4M",
        "--table-open-cache=200",
        "--table-definition-cache=400",
    ];
    let own: &[&str] = match release.is_mariadb {
        true => &["--innodb-log-file-size=48M"],
        // The X plugin of every server would listen on the same port and socket.
        false => &["--mysqlx=OFF", "--innodb-redo-log-capacity=48M", "--temptable-max-ram=16M"],
    };
    common.iter().chain(own).map(|option| release.translate(option)).collect()
}
