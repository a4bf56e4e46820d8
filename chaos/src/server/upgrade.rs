//! The in-place upgrade of a server to a newer major version, as its vendor describes it.

use super::Server;
use crate::{flavor::Flavor, install::Install, process, run_dir::RunDir, sql::ROOT};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// Timeout of the first start of the new version, during which MySQL upgrades its system tables.
const START_WITHIN: Duration = Duration::from_secs(180);

impl Server {
    /// Starts this stopped server with the program of `newer` on its existing data, and upgrades the system
    /// tables. A server can be upgraded once.
    pub async fn boot_upgraded(&self, run: &RunDir, newer: &Install) -> Result<()> {
        ensure!(self.upgraded.set(newer.clone()).is_ok(), "{self} was already upgraded");
        if self.flavor() == Flavor::Mysql {
            let reason = "the accounts of an older installation use a plugin that MySQL 8.4 disables";
            self.add_options(reason, ["--mysql-native-password=ON"]);
        }
        self.launch(run)?;
        self.wait_for_response(START_WITHIN).await?;
        if self.flavor() == Flavor::Mariadb {
            self.run_mariadb_upgrade().await?;
        }
        let version = self.root(Duration::from_secs(10)).value("SELECT @@version").await?.unwrap_or_default();
        ensure!(version.starts_with(&newer.release.to_string()), "{self} runs {version} after its upgrade");
        Ok(())
    }

    /// Returns whether `boot_upgraded` was called.
    pub fn is_upgraded(&self) -> bool {
        self.upgraded.get().is_some()
    }

    async fn run_mariadb_upgrade(&self) -> Result<()> {
        let program = self.install().program.with_file_name("mariadb-upgrade");
        let args = [
            "--no-defaults".to_owned(),
            format!("--socket={}", self.socket.display()),
            format!("--user={}", ROOT.user),
            format!("--password={}", ROOT.password),
        ];
        let upgrade = move || process::run(program, &args.each_ref().map(String::as_str));
        let output = tokio::task::spawn_blocking(upgrade).await?.with_context(|| self.to_string())?;
        Ok(std::fs::write(self.data.with_extension("upgrade.log"), output)?)
    }
}
