//! Runs programs that write through real client drivers and their pools, and reads what they report.
//!
//! `chaos/drivers/README.md` describes the arguments and the output that all of these programs share.

pub mod mysql_async_load;

use crate::{
    harness_error::HarnessError,
    install::drivers::{self, source},
    process::{Proc, ProcessSpec},
    sql::APP,
    test_env::TestEnv,
};
use anyhow::{Result, ensure};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The table into which the programs write. It has no unique key on `seq`, so a replayed row would be counted.
pub const CREATE_TABLE: &str = include_str!("../drivers/table.sql");
/// The time zone that each program sets once per connection and stores in every row.
pub const TIME_ZONE: &str = "+03:00";
/// How long a worker waits after each row.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// Connections of each pool. Two workers share a pool, so at least one connection is always idle.
const POOL_SIZE: usize = 3;
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// A client driver with its pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// MariaDB Connector/J with HikariCP.
    Jdbc,
    Mysql2,
    /// PyMySQL with SQLAlchemy's pool.
    Pymysql,
    MysqlAsync,
}

/// The command line of a driver's program, without the port and the CA file.
struct Program {
    path: PathBuf,
    args: Vec<OsString>,
    env: Vec<(String, String)>,
}

impl Driver {
    pub const ALL: [Driver; 4] = [Driver::Jdbc, Driver::Mysql2, Driver::Pymysql, Driver::MysqlAsync];

    /// Installs all drivers. Returns those that can run, and why each of the others is skipped.
    pub fn install_all() -> Result<(Vec<Driver>, Vec<String>)> {
        let (mut installed, mut skipped) = (Vec::new(), Vec::new());
        for driver in Driver::ALL {
            match driver.install() {
                Ok(_) => installed.push(driver),
                Err(error) => match error.downcast_ref() {
                    Some(HarnessError::Skipped(why)) => skipped.push(format!("{driver}: {why}")),
                    _ => return Err(error),
                },
            }
        }
        Ok((installed, skipped))
    }

    /// Returns the number of workers: with and without TLS, server-side prepared statements and transactions.
    fn workers(self) -> usize {
        // PyMySQL has no server-side prepared statements.
        if self == Driver::Pymysql { 4 } else { 8 }
    }

    /// Installs the driver if necessary, and returns its program.
    fn install(self) -> Result<Program> {
        let mut env = vec![("MYSQL_PWD".to_string(), APP.password.to_string())];
        let (path, args) = match self {
            Driver::Jdbc => {
                env.push(("CLASSPATH".into(), drivers::jdbc()?));
                // The optimizing compiler and the parallel collector would take CPU time from the servers.
                let options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"].map(OsString::from);
                ("java".into(), options.into_iter().chain([source("Load.java").into()]).collect())
            }
            Driver::Mysql2 => {
                env.push(("NODE_PATH".into(), drivers::mysql2()?.display().to_string()));
                ("node".into(), vec![source("load.cjs").into()])
            }
            Driver::Pymysql => (drivers::pymysql()?, vec![source("load.py").into()]),
            Driver::MysqlAsync => (std::env::current_exe()?, vec!["mysql-async-load".into()]),
        };
        Ok(Program { path, args, env })
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Driver::Jdbc => "jdbc",
            Driver::Mysql2 => "mysql2",
            Driver::Pymysql => "pymysql",
            Driver::MysqlAsync => "mysql_async",
        })
    }
}

/// Running driver programs, each with the file that receives its output.
pub struct DriverLoad {
    programs: Vec<(Driver, Proc, PathBuf)>,
}

impl DriverLoad {
    /// Starts the programs against a local port. `name` tells apart the logs of several loads in one run.
    pub fn start(
        env: &TestEnv<'_>,
        drivers: &[Driver],
        name: &str,
        port: u16,
        ca: &Path,
    ) -> Result<DriverLoad> {
        let mut programs = Vec::new();
        for driver in drivers {
            let Program { path, mut args, env: variables } = driver.install()?;
            args.extend([port.to_string().into(), ca.into()]);
            let log = crate::proxy_app::run_file(env, &format!("{name}-{driver}.log"));
            let spec = ProcessSpec {
                name: driver.to_string(),
                program: path,
                args,
                env: variables,
                log: log.clone(),
                namespace: None,
            };
            programs.push((*driver, Proc::start(env.run_dir, spec)?, log));
        }
        Ok(DriverLoad { programs })
    }

    /// Returns the number of workers of all programs.
    pub fn workers(&self) -> usize {
        self.programs.iter().map(|(driver, ..)| driver.workers()).sum()
    }

    /// Fails with the program's output if one has exited.
    pub fn ensure_running(&self) -> Result<()> {
        for (driver, process, log) in &self.programs {
            ensure!(!process.ended(), "{driver} has exited:\n{}", crate::template::tail(log));
        }
        Ok(())
    }

    /// Lets every worker finish its row, and returns what the programs reported.
    pub async fn stop(self) -> Result<LoadReport> {
        self.ensure_running()?;
        for (_, process, _) in &self.programs {
            process.signal(Signal::TERM)?;
        }
        let mut output = String::new();
        for (_, process, log) in &self.programs {
            process.wait_end(STOP_WITHIN).await?;
            output += &std::fs::read_to_string(log)?;
        }
        let report = LoadReport::parse(&output);
        let (reported, workers) = (report.rows.len(), self.workers());
        ensure!(reported == workers, "{reported} of {workers} workers reported their rows");
        Ok(report)
    }
}

/// What driver programs reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// Acknowledged rows by worker.
    pub rows: BTreeMap<String, u64>,
    /// Errors, each as the worker's name, the error code and the message.
    pub errors: Vec<String>,
    /// Number of connections that each pool opened.
    connections: BTreeMap<String, usize>,
}

impl LoadReport {
    /// Reads the programs' output. Other lines, such as a runtime's warnings, are ignored.
    fn parse(output: &str) -> LoadReport {
        let mut report = LoadReport::default();
        for (kind, rest) in output.lines().filter_map(|line| line.split_once(' ')) {
            match kind {
                "connect" => *report.connections.entry(rest.into()).or_default() += 1,
                "error" => report.errors.push(rest.into()),
                "rows" => report.rows.extend(
                    rest.split_once(' ').and_then(|(worker, rows)| Some((worker.into(), rows.parse().ok()?))),
                ),
                _ => {}
            }
        }
        report
    }

    /// Returns, for each pool that replaced connections, how many it replaced.
    pub fn reconnects(&self) -> BTreeMap<&str, usize> {
        let replacing = self.connections.iter().filter(|(_, opened)| **opened > POOL_SIZE);
        replacing.map(|(pool, opened)| (pool.as_str(), opened - POOL_SIZE)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_beyond_the_pool_size_is_a_reconnect() {
        let output = "connect a\n".repeat(POOL_SIZE) + &"connect b\n".repeat(POOL_SIZE + 2);
        let report = LoadReport::parse(&(output + "Warning: old\nerror b/1 1290 read-only\nrows b/1 17\n"));
        assert_eq!(report.reconnects(), BTreeMap::from([("b", 2)]));
        assert_eq!(report.errors, ["b/1 1290 read-only"]);
        assert_eq!(report.rows, BTreeMap::from([("b/1".to_string(), 17)]));
    }
}
