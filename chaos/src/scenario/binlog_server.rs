//! A real binlog server, MaxScale's `binlogrouter`, between the primary and its replicas.

use super::{Scenario, moving::check_no_errant_transactions};
use crate::{
    flavor::Flavor,
    process::{Proc, ProcessSpec},
    record::Outcome,
    sql::{Db, QUORATE, REPL},
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::{path::PathBuf, time::Duration};

pub const ALL: &[Scenario] = &[Scenario::new(
    "binlog-server",
    "All replicas are moved below a binlog server; then the binlog server is moved or dies, or the \
     primary changes",
    |env| Box::pin(with_binlog_server(env)),
)
.with_variants(&["moved", "dies", "kill", "freeze", "switchover"])
.with_outcomes(&[Outcome::Recovered, Outcome::Nothing])
.only_on(Flavor::Mariadb)
.with_maxscale()
.with_two_writers()
.with_topology(|shape| shape.replicas = 3)];

const TIMEOUT: Duration = Duration::from_secs(30);
/// The directory settings to override, so that MaxScale does not use the system's directories.
const DIRECTORY_SETTINGS: [&str; 7] =
    ["datadir", "logdir", "cachedir", "piddir", "persistdir", "module_configdir", "language"];

/// Returns the path of MaxScale, if one was given. Its license keeps it out of the package registries.
pub fn maxscale() -> Option<PathBuf> {
    std::env::var_os("QUORATE_MAXSCALE").map(PathBuf::from)
}

async fn with_binlog_server(env: &mut TestEnv<'_>) -> Result<()> {
    let binlog_server = BinlogServer::start(env).await?;
    let (address, primary) = (binlog_server.address(), env.primary());
    env.group.json_with_retry(&["discover", &address]).await?;
    env.group.wait_settled(&primary.address(), 5).await?;
    let [second, third, fourth] = [2, 3, 4].map(|number| env.topology.server(number).address());
    env.group.json_with_retry(&["move", &second, &third, &fourth, "--below", &address]).await?;
    let since = env.mark_fault();
    let mut gone = vec![];
    match env.record.variant.as_str() {
        "moved" => {
            env.group.json_with_retry(&["swap", &second]).await?;
            env.group.json_with_retry(&["move", &third, "--up"]).await?;
        }
        "dies" => binlog_server.process.kill()?,
        "switchover" => {
            env.group.json_with_retry(&["move", &second, "--up"]).await?;
            env.group.json_with_retry(&["switchover", &primary.address(), "--to", &second]).await?;
        }
        fault => {
            gone.push(primary.number);
            match fault {
                "kill" => primary.kill().await?,
                _ => primary.signal(Signal::STOP)?,
            }
        }
    }
    env.confirm_fault();
    match env.record.variant.as_str() {
        "moved" | "dies" => env.assert_no_recovery_for(Duration::from_secs(1)).await?,
        // The replicas of the binlog server stay below it, so no server is required to replicate directly
        // from the new primary.
        _ => env.await_recovery(&[1, 2, 3, 4], since).await?,
    }
    check_all_replicate(env, &gone).await?;
    check_no_errant_transactions(env).await
}

/// Checks that a new write on the primary reaches every running server, directly or indirectly.
async fn check_all_replicate(env: &mut TestEnv<'_>, gone: &[usize]) -> Result<()> {
    env.primary().admin(&["CREATE TABLE app.afterwards (id INT PRIMARY KEY)"]).await?;
    for server in env.topology.servers.iter().filter(|server| !gone.contains(&server.number)) {
        wait::every(Duration::from_millis(20), &format!("a new table on {server}"), TIMEOUT, async || {
            server.root(TIMEOUT).value("SELECT COUNT(*) FROM app.afterwards").await.ok()
        })
        .await?;
    }
    Ok(())
}

struct BinlogServer {
    port: u16,
    process: Proc,
}

impl BinlogServer {
    /// Starts a binlog server that replicates from the primary.
    async fn start(env: &TestEnv<'_>) -> Result<BinlogServer> {
        let program = maxscale().context("QUORATE_MAXSCALE is not set")?;
        let primary = env.primary();
        let grant = "GRANT SELECT, SHOW DATABASES, SLAVE MONITOR ON *.* TO maxscale";
        primary.admin(&["CREATE USER maxscale IDENTIFIED BY 'reads-accounts'", grant]).await?;
        let port = env.net.port(3308);
        let dir = env.run_dir.path().join(format!("maxscale-{port}"));
        DIRECTORY_SETTINGS
            .iter()
            .chain(&["binlogs"])
            .try_for_each(|name| std::fs::create_dir_all(dir.join(name)))?;
        let file = dir.join("maxscale.cnf");
        std::fs::write(&file, configuration(env, &dir.display().to_string(), port))?;
        let start = ProcessSpec {
            name: "maxscale".into(),
            program,
            args: vec![
                "-d".into(),
                "-U".into(),
                "root".into(),
                "-l".into(),
                "stdout".into(),
                "-f".into(),
                file.into(),
            ],
            env: Vec::new(),
            log: dir.join("maxscale.log"),
            namespace: None,
        };
        let binlog_server = BinlogServer { port, process: Proc::start(env.run_dir, start)? };
        let mut db = binlog_server.session(env);
        wait::until("MaxScale to answer", TIMEOUT, async || db.value("SELECT 1").await.ok()).await?;
        let change = format!(
            "CHANGE MASTER TO MASTER_HOST='{}', MASTER_PORT={}, MASTER_USER='{}', MASTER_PASSWORD='{}', MASTER_USE_GTID=slave_pos",
            primary.host.ip, primary.port, REPL.user, REPL.password
        );
        db.exec(&change).await?;
        db.exec("START SLAVE").await?;
        Ok(binlog_server)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn session(&self, env: &TestEnv<'_>) -> Db {
        env.primary().plaintext_via_port(self.port, QUORATE, TIMEOUT)
    }
}

/// Returns MaxScale's configuration file. MaxScale loads the accounts from any server that its monitor finds.
fn configuration(env: &TestEnv<'_>, dir: &str, port: u16) -> String {
    let mut text = String::from("[maxscale]\nthreads=2\nadmin_enabled=false\nsyslog=false\n");
    text.extend(DIRECTORY_SETTINGS.map(|setting| format!("{setting}={dir}/{setting}\n")));
    let mut names = Vec::new();
    for server in &env.topology.servers {
        let name = format!("db{}", server.number);
        text += &format!("[{name}]\ntype=server\naddress={}\nport={}\n", server.host.ip, server.port);
        names.push(name);
    }
    let shared = format!("servers={}\nuser=maxscale\npassword=reads-accounts\n", names.join(","));
    text += &format!("[monitor]\ntype=monitor\nmodule=mariadbmon\n{shared}");
    text +=
        &format!("[logs]\ntype=service\nrouter=binlogrouter\nserver_id=900\ndatadir={dir}/binlogs\n{shared}");
    text + &format!("[port]\ntype=listener\nservice=logs\naddress=127.0.0.1\nport={port}\n")
}
