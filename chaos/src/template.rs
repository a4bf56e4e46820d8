//! An initialized data directory with the harness's accounts. It is created once per server version and
//! copied for every server.

use crate::{
    flavor::Flavor,
    install::Install,
    paths,
    process::{Proc, ProcessSpec},
    run_dir::RunDir,
    server::options,
    sql::{APP, Address, Db, PROXY, QUORATE, REPL, ROOT},
    wait,
};
use anyhow::{Context, Result, bail};
use std::collections::hash_map::DefaultHasher;
use std::ffi::OsString;
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Version of the template's contents. Increase it when they change.
const TEMPLATE_VERSION: u32 = 3;
/// The documented grants on MySQL 5.7.
const GRANTS_5_7: &str = include_str!("../grants/mysql57.sql");

/// Returns the template for this server version, and creates it if necessary.
pub async fn ensure(run: &RunDir, install: &Install) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (TEMPLATE_VERSION, grants_file(install), &install.program).hash(&mut hasher);
    let name = format!("template-{}-{}-{:08x}", install.flavor, install.release, hasher.finish() as u32);
    let dir = paths::servers().join(name);
    if dir.exists() {
        return Ok(dir);
    }
    let building = run.path().join(format!("template-{}", install.flavor));
    make(run, install, &building)
        .await
        .with_context(|| format!("initialise a {} data directory", install.flavor))?;
    std::fs::create_dir_all(paths::servers())?;
    // The servers may be on another file system than the run, and only a rename within one is atomic.
    let staged = paths::servers().join(format!("staged-{}-{}", install.flavor, std::process::id()));
    crate::process::run("mv", &["-T", &building.display().to_string(), &staged.display().to_string()])?;
    let renamed = std::fs::rename(&staged, &dir);
    // Another run may have been faster.
    let _ = std::fs::remove_dir_all(&staged);
    if renamed.is_err() && !dir.exists() {
        bail!("the template could not be moved to {}", dir.display());
    }
    Ok(dir)
}

/// Copies the template to a new data directory.
pub fn copy(template: &Path, to: &Path) -> Result<()> {
    crate::process::run(
        "cp",
        &["-a", "--reflink=auto", &template.display().to_string(), &to.display().to_string()],
    )?;
    Ok(())
}

async fn make(run: &RunDir, install: &Install, dir: &Path) -> Result<()> {
    let _ = std::fs::remove_dir_all(dir);
    let log = run.path().join(format!("template-{}.log", install.flavor));
    initialise(install, dir, &log)?;

    let socket = run.sockets().join(format!("template-{}.sock", install.flavor));
    let mut args = options::program(install, dir, &socket);
    args.extend(["--skip-networking", "--server-id=1", "--log-bin=binlog"].map(OsString::from));
    if install.flavor == Flavor::Mysql {
        args.extend(["--gtid-mode=ON", "--enforce-gtid-consistency=ON"].map(OsString::from));
    }
    let start = ProcessSpec {
        name: format!("{} template", install.flavor),
        program: install.program.clone(),
        args,
        env: Vec::new(),
        log: log.clone(),
        namespace: None,
    };
    let server = Proc::start(run, start)?;
    let no_password = crate::sql::Account { password: "", ..ROOT };
    let mut db = Db::new(&Address::Socket(socket), no_password, Duration::from_secs(10), install.release);
    wait::until("the template server to answer", Duration::from_secs(60), async || {
        if server.ended() { Some(false) } else { db.exec("SELECT 1").await.ok().map(|()| true) }
    })
    .await?
    .then_some(())
    .with_context(|| format!("the server exited; its log ends with:\n{}", tail(&log)))?;

    for statement in statements(install) {
        db.exec(&statement).await.with_context(|| redact(&statement))?;
    }
    db.exec(install.flavor.reset_binary_logs()).await?;
    // MariaDB may close the connection before it responds.
    let _ = db.exec("SHUTDOWN").await;
    server.wait_end(Duration::from_secs(30)).await?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "auto.cnf" || name.starts_with("binlog.") {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn initialise(install: &Install, dir: &Path, log: &Path) -> Result<()> {
    let log_file = File::create(log)?;
    let mut command = Command::new(&install.program);
    command.args(options::base(install, dir)).stdout(log_file.try_clone()?).stderr(log_file);
    let status = match install.flavor {
        Flavor::Mysql => command
            .args(["--initialize-insecure", &install.release.translate("--innodb-redo-log-capacity=8M")])
            .stdin(Stdio::null())
            .status()?,
        Flavor::Mariadb => {
            std::fs::create_dir_all(dir)?;
            command.args(["--bootstrap", "--log-warnings=0", "--enforce-storage-engine="]);
            command.args(["--innodb-log-file-size=8M", "--max-allowed-packet=8M", "--net-buffer-length=16K"]);
            let mut child = command.stdin(Stdio::piped()).spawn()?;
            let mut input = child.stdin.take().context("bootstrap has no input")?;
            for sql in mariadb_system_tables(install)? {
                input.write_all(&sql)?;
            }
            drop(input);
            child.wait()?
        }
    };
    if !status.success() {
        bail!("{status}:\n{}", tail(log));
    }
    Ok(())
}

/// Returns the SQL that `mariadb-install-db` feeds to a bootstrapping server, without the help tables.
fn mariadb_system_tables(install: &Install) -> Result<Vec<Vec<u8>>> {
    let mut parts = vec![b"create database mysql;\nuse mysql;\nSET @auth_root_socket=NULL;\n".to_vec()];
    // `mysql_...` up to MariaDB 10, `mariadb_...` from 11 on.
    let files = [
        "system_tables",
        "performance_tables",
        "system_tables_data",
        "maria_add_gis_sp_bootstrap",
        "sys_schema",
    ];
    // The schema `sys` came with MariaDB 10.6.
    for name in files.into_iter().filter(|name| *name != "sys_schema" || install.release.number >= [10, 6, 0])
    {
        let choices =
            ["mysql_", "mariadb_", ""].map(|prefix| install.share.join(format!("{prefix}{name}.sql")));
        let path = choices.iter().find(|path| path.exists()).unwrap_or(&choices[0]);
        parts.push(std::fs::read(path).with_context(|| path.display().to_string())?);
    }
    Ok(parts)
}

fn statements(install: &Install) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for account in [QUORATE, REPL, APP, PROXY] {
        all.push(format!("CREATE USER '{}'@'%' IDENTIFIED BY '{}'", account.user, account.password));
    }
    all.extend(split_statements(grants_file(install)));
    all.push("GRANT REPLICATION SLAVE ON *.* TO 'repl'@'%'".into());
    all.push("GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER ON app.* TO 'app'@'%'".into());
    all.push("CREATE DATABASE app".into());
    all.push("CREATE TABLE app.writes (id BIGINT PRIMARY KEY, at_ms BIGINT NOT NULL)".into());
    all.push("CREATE TABLE app.parts (id BIGINT, part INT, payload LONGBLOB, PRIMARY KEY (id, part))".into());
    all.push(format!("CREATE USER 'root'@'%' IDENTIFIED BY '{}'", ROOT.password));
    all.push("GRANT ALL ON *.* TO 'root'@'%' WITH GRANT OPTION".into());
    all.push(format!("ALTER USER 'root'@'localhost' IDENTIFIED BY '{}'", ROOT.password));
    all
}

/// Returns the documented grants of the account `quorate` on this server version.
fn grants_file(install: &Install) -> &'static str {
    match install.release.is_mysql_5_7() {
        true => GRANTS_5_7,
        false => install.flavor.grants(),
    }
}

/// Returns the statements of a grants file.
fn split_statements(file: &str) -> Vec<String> {
    let text: String = file.lines().filter(|l| !l.starts_with("--")).collect::<Vec<_>>().join("\n");
    text.split(';').map(str::trim).filter(|s| !s.is_empty()).map(str::to_string).collect()
}

fn redact(statement: &str) -> String {
    statement.split(" IDENTIFIED").next().unwrap_or_default().to_string()
}

/// Returns the last lines of a log.
pub fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::Release;

    #[test]
    fn statements_are_translated_for_mysql_5_7() {
        let release = Release::read("mysqld  Ver 5.7.20 for Linux on x86_64").unwrap();
        let change = release.translate(&Flavor::Mysql.change_source("db1", 3306, Duration::from_secs(1), ""));
        assert!(change.starts_with("CHANGE MASTER TO MASTER_HOST='db1', "), "{change}");
        assert!(!change.contains("SOURCE") && !change.contains("PUBLIC_KEY"), "{change}");
        assert_eq!(release.translate("GRANT EVENT, SET_ANY_DEFINER, SYSTEM_USER"), "GRANT EVENT, SUPER");
    }

    /// The grants that the manual tells users to give must be the ones that are tested.
    #[test]
    fn the_manual_lists_every_tested_grant() {
        let page = std::fs::read_to_string(paths::root().join("docs/reference/accounts.md")).unwrap();
        let files = Flavor::ALL.into_iter().map(Flavor::grants).chain([GRANTS_5_7]);
        for grant in files.flat_map(split_statements) {
            assert!(page.contains(&grant), "docs/reference/accounts.md lacks: {grant}");
        }
    }
}
