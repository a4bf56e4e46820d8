//! Clean shutdowns, and rebuilding a server from a copy of another server's data.

use super::Server;
use crate::{run_dir::RunDir, template};
use anyhow::Result;
use rustix::process::Signal;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

/// How long an init system waits for a clean shutdown before it kills the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

impl Server {
    /// Returns whether the process exists and is not frozen.
    pub fn is_running(&self) -> bool {
        self.process().is_some_and(|process| !process.ended() && process.state() != Some('T'))
    }

    /// Stops the server as an init system does: SIGTERM first, SIGKILL after a timeout.
    pub async fn shut_down(&self) -> Result<()> {
        let Some(process) = self.process().filter(|process| !process.ended()) else { return Ok(()) };
        process.signal(Signal::TERM)?;
        match process.wait_end(SHUTDOWN_TIMEOUT).await {
            Ok(()) => Ok(()),
            Err(_) => self.kill().await,
        }
    }

    /// Starts the server on its existing data and waits until it answers.
    pub async fn boot(&self, run: &RunDir) -> Result<()> {
        self.launch(run)?;
        self.wait_until_responding().await
    }

    /// Replaces this server's data by a cold copy of `donor`'s, including its replication settings. Both must
    /// be stopped.
    ///
    /// The server keeps its own general log, which the checks read, and gets a new `server_uuid`.
    pub fn restore_from(&self, donor: &Server) -> Result<()> {
        let general_log = std::fs::read(self.general_log()).unwrap_or_default();
        std::fs::remove_dir_all(&self.data)?;
        template::copy(&donor.data, &self.data)?;
        std::fs::write(self.general_log(), general_log)?;
        // MariaDB has no such file.
        let _ = std::fs::remove_file(self.data.join("auto.cnf"));
        Ok(())
    }

    /// Links the binlogs into another directory, where the checks find them after a reseed has deleted them.
    pub fn preserve_binlogs(&self) -> Result<()> {
        let dir = self.data.with_extension("binlogs");
        std::fs::create_dir_all(&dir)?;
        for binlog in self.binlogs() {
            let link = dir.join(binlog.metadata()?.ino().to_string());
            if !link.exists() {
                std::fs::hard_link(binlog, link)?;
            }
        }
        Ok(())
    }

    /// Returns the preserved binlogs that the server has deleted since.
    pub fn deleted_binlogs(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.data.with_extension("binlogs")).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.metadata().is_ok_and(|file| file.nlink() == 1))
            .map(|entry| entry.path())
            .collect()
    }

    /// Returns the contents of the file in which MySQL keeps what `SET PERSIST` wrote; empty if there is none.
    pub fn persisted_settings(&self) -> String {
        std::fs::read_to_string(self.data.join("mysqld-auto.cnf")).unwrap_or_default()
    }
}
