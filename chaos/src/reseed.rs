//! Gives the test servers what `quorate reseed` expects of a database host: the CLONE plugin or `mariadb-backup`,
//! a shell, and a supervisor that starts the server again.

use crate::{
    flavor::Flavor,
    harness_error::HarnessError,
    install::{self, bundle::Bundle},
    paths, process,
    run_dir::RunDir,
    server::Server,
    sql::{NamedRow, ROOT},
    test_env::TestEnv,
    topology::TopologySpec,
};
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The option that docs/reference/reseed.md asks for on MySQL.
pub const CLONE_OPTION: &str = "--plugin-load-add=mysql_clone.so";
pub const CLONE_REASON: &str = "a reseed needs the CLONE plugin";
/// The grant that docs/reference/reseed.md asks for on MySQL.
pub const CLONE_GRANT: &str = "GRANT BACKUP_ADMIN, CLONE_ADMIN, REFERENCES ON *.* TO 'quorate'@'%'";
const SSH: &str = include_str!("../reseed/ssh");
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(100);
/// The lag of a recipient above which the clients wait for it.
const LAG_MAX_S: u64 = 2;

/// Adds the options that the servers of a topology need.
pub fn add_server_options(flavor: Flavor, shape: &mut TopologySpec) {
    if flavor == Flavor::Mysql {
        shape.add_option_per_server(CLONE_REASON, |_| CLONE_OPTION.into());
    }
}

/// Installs the programs that copy a server and read its binlogs, and returns the path of the latter.
pub fn install_tools(flavor: Flavor) -> Result<PathBuf> {
    match flavor {
        Flavor::Mysql => install::unpacked_program(&Bundle::of(flavor), "mysqlbinlog"),
        Flavor::Mariadb => {
            mariadb_backup()?;
            install::unpacked_program(&Bundle::mariadb_backup(), "mariadb-binlog")
        }
    }
}

/// Installs the `mariadb-backup` of the servers' version, if there is a bundle for it.
fn mariadb_backup() -> Result<Option<PathBuf>> {
    let bundle = match install::ensure(Flavor::Mariadb)?.release.number {
        [10, 11, _] => Bundle::mariadb_backup(),
        [11, 8, _] => Bundle::mariadb_backup_11_8(),
        _ => return Ok(None),
    };
    install::unpacked_program(&bundle, "mariadb-backup").map(Some)
}

/// Returns the rows of the clients' table that the real `mysqlbinlog` or `mariadb-binlog` finds in a file.
pub fn ids_in_binlog(flavor: Flavor, file: &Path) -> Result<Vec<i64>> {
    let arguments = ["--no-defaults", "--verify-binlog-checksum", "-vv", &file.display().to_string()];
    let text = process::run(install_tools(flavor)?, &arguments)?;
    let rows = text.split("### INSERT INTO `app`.`writes`").skip(1);
    let id = |row: &str| row.split_once("@1=")?.1.split_whitespace().next()?.parse().ok();
    rows.map(|row| id(row).context("a row without an id")).collect()
}

/// The files through which the copy command reaches the servers of one run.
#[derive(Clone)]
pub struct DatabaseHosts {
    flavor: Flavor,
    dir: PathBuf,
}

impl DatabaseHosts {
    pub fn create(run_dir: &RunDir, name: &str, flavor: Flavor) -> Result<DatabaseHosts> {
        let dir = run_dir.path().join(format!("{name}-hosts"));
        std::fs::create_dir_all(&dir)?;
        if flavor == Flavor::Mariadb {
            let why = "mariadb-backup is installed only for MariaDB 10.11 and 11.8";
            let program = mariadb_backup()?.ok_or(HarnessError::Skipped(why.into()))?;
            std::os::unix::fs::symlink(program.parent().context("no directory")?, dir.join("bin"))?;
            std::fs::write(dir.join("ssh"), SSH)?;
        }
        Ok(DatabaseHosts { flavor, dir })
    }

    /// Returns the nodes' `reseed.command`, which is the shipped program. MySQL needs none.
    pub fn copy_command(&self) -> Vec<String> {
        if self.flavor == Flavor::Mysql {
            return Vec::new();
        }
        let dir = self.dir.display();
        let login = format!("{dir}/{{host}}-{{port}}.cnf");
        let options = [
            ("--ssh", format!("sh {dir}/ssh")),
            ("--stop", format!("mariadb --defaults-file={login} --execute SHUTDOWN || true")),
            ("--start", format!("touch {dir}/{{host}}-{{port}}.start")),
            ("--state-dir", format!("{dir}/state")),
            ("--defaults-file", login),
        ];
        let program = paths::root().join("deploy/reseed/copy-mariadb").display().to_string();
        [program]
            .into_iter()
            .chain(options.into_iter().flat_map(|(name, value)| [name.into(), value]))
            .collect()
    }

    fn file_of(&self, server: &Server, extension: &str) -> PathBuf {
        self.dir.join(format!("{}-{}.{extension}", server.host.ip, server.port))
    }

    /// Prepares every server of a running cluster as the manual describes.
    pub async fn prepare(&self, env: &TestEnv<'_>) -> Result<()> {
        env.topology.servers.iter().try_for_each(|server| self.write_login(server))?;
        if self.flavor == Flavor::Mysql {
            env.primary().admin(&[CLONE_GRANT]).await?;
        }
        Ok(())
    }

    /// Writes the option file with which MariaDB's programs log in to a server.
    pub fn write_login(&self, server: &Server) -> Result<()> {
        let (user, password, socket) = (ROOT.user, ROOT.password, server.socket().display());
        let text = format!("[client]\nuser={user}\npassword={password}\nsocket={socket}\n");
        Ok(std::fs::write(self.file_of(server, "cnf"), text)?)
    }

    /// Makes copies to the recipient slow enough that a fault falls into their middle, or lets them run again.
    pub async fn hold_copies(&self, recipient: &Server, is_held: bool) -> Result<()> {
        match (self.flavor, is_held) {
            (Flavor::Mysql, _) => {
                let mib_per_s = if is_held { 2 } else { 0 };
                recipient.admin(&[&format!("SET GLOBAL clone_max_data_bandwidth={mib_per_s}")]).await
            }
            (Flavor::Mariadb, true) => Ok(std::fs::write(self.dir.join("hold"), "")?),
            (Flavor::Mariadb, false) => Ok(std::fs::remove_file(self.dir.join("hold"))?),
        }
    }

    /// Runs `work`, and meanwhile starts the recipient whenever systemd would: on MySQL when it has exited, and
    /// on MariaDB when the copy command asks for it. The clients pause while the recipient is down or lags,
    /// because on a busy machine it could never catch up with them.
    pub async fn supervise<T>(
        &self,
        env: &TestEnv<'_>,
        recipient: &Server,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (request, mut db) = (self.file_of(recipient, "start"), recipient.root(Duration::from_secs(2)));
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = tokio::time::timeout(SUPERVISE_INTERVAL, &mut work).await {
                env.client().pause_writes(false).await;
                return result;
            }
            let has_exited = recipient.process().is_none_or(|process| process.ended());
            if has_exited && (self.flavor == Flavor::Mysql || std::fs::remove_file(&request).is_ok()) {
                recipient.launch(env.run_dir)?;
            }
            let status = db.named_rows(self.flavor.replica_status()).await.ok();
            env.client().pause_writes(status.is_none_or(|channels| channels.iter().any(lags))).await;
        }
    }
}

fn lags(channel: &NamedRow) -> bool {
    let lag = channel.iter().find(|(name, _)| name.starts_with("Seconds_Behind_"));
    lag.and_then(|(_, seconds)| seconds.as_ref()?.parse::<u64>().ok())
        .is_some_and(|seconds| seconds > LAG_MAX_S)
}
