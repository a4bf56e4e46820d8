//! A real binlog server, MaxScale's `binlogrouter`, between the primary and its replicas.

use super::{
    Scenario,
    moving::{can_move, nobody_is_errant},
};
use crate::{
    flavor::Flavor,
    process::{Proc, Start},
    record::Outcome,
    sql::{Db, QUORATE, REPL},
    test_env::Stage,
    wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::{path::PathBuf, time::Duration};

pub const ALL: &[Scenario] = &[Scenario::new(
    "binlog-server",
    "All replicas are moved below a binlog server; then the binlog server is moved or dies, or the \
     primary changes",
    |stage| Box::pin(played(stage)),
)
.varying(&["moved", "dies", "kill", "freeze", "switchover"])
.ends(&[Outcome::Recovered, Outcome::Nothing])
.only_on(Flavor::Mariadb)
.with_maxscale()
.with_two_writers()
.on(|shape| shape.replicas = 3)];

const WITHIN: Duration = Duration::from_secs(30);
/// The directory settings to override, so that MaxScale does not use the system's directories.
const PLACES: [&str; 7] =
    ["datadir", "logdir", "cachedir", "piddir", "persistdir", "module_configdir", "language"];

/// Returns the path of MaxScale, if one was given. Its license keeps it out of the package registries.
pub fn maxscale() -> Option<PathBuf> {
    std::env::var_os("QUORATE_MAXSCALE").map(PathBuf::from)
}

async fn played(stage: &mut Stage<'_>) -> Result<()> {
    can_move(stage).await?;
    let relay = Relay::start(stage).await?;
    let (address, primary) = (relay.address(), stage.primary());
    stage.group.change(&["discover", &address]).await?;
    stage.group.wait_settled(&primary.address(), 5).await?;
    let [second, third, fourth] = [2, 3, 4].map(|number| stage.topology.server(number).address());
    stage.group.change(&["move", &second, &third, &fourth, "--below", &address]).await?;
    let since = stage.mark_fault();
    let mut gone = vec![];
    match stage.record.variant.as_str() {
        "moved" => {
            stage.group.change(&["swap", &second]).await?;
            stage.group.change(&["move", &third, "--up"]).await?;
        }
        "dies" => relay.process.kill()?,
        "switchover" => {
            stage.group.change(&["move", &second, "--up"]).await?;
            stage.group.change(&["switchover", &primary.address(), "--to", &second]).await?;
        }
        fault => {
            gone.push(primary.number);
            match fault {
                "kill" => primary.kill().await?,
                _ => primary.signal(Signal::STOP)?,
            }
        }
    }
    stage.fault_is_in_place();
    match stage.record.variant.as_str() {
        "moved" | "dies" => stage.await_nothing(Duration::from_secs(1)).await?,
        // The replicas of the binlog server stay below it.
        _ => stage.await_recovery(&[1, 2, 3, 4], since).await?,
    }
    all_are_fed(stage, &gone).await?;
    nobody_is_errant(stage).await
}

/// Checks that a new write on the primary reaches every running server, directly or indirectly.
async fn all_are_fed(stage: &mut Stage<'_>, gone: &[usize]) -> Result<()> {
    stage.primary().admin(&["CREATE TABLE app.afterwards (id INT PRIMARY KEY)"]).await?;
    for server in stage.topology.servers.iter().filter(|server| !gone.contains(&server.number)) {
        wait::every(Duration::from_millis(20), &format!("a new table on {server}"), WITHIN, async || {
            server.root(WITHIN).value("SELECT COUNT(*) FROM app.afterwards").await.ok()
        })
        .await?;
    }
    Ok(())
}

struct Relay {
    port: u16,
    process: Proc,
}

impl Relay {
    /// Starts a binlog server that replicates from the primary.
    async fn start(stage: &Stage<'_>) -> Result<Relay> {
        let program = maxscale().context("QUORATE_MAXSCALE is not set")?;
        let primary = stage.primary();
        let grant = "GRANT SELECT, SHOW DATABASES, SLAVE MONITOR ON *.* TO maxscale";
        primary.admin(&["CREATE USER maxscale IDENTIFIED BY 'reads-accounts'", grant]).await?;
        let port = stage.net.port(3308)?;
        let dir = stage.run_dir.path().join(format!("maxscale-{port}"));
        PLACES.iter().chain(&["binlogs"]).try_for_each(|place| std::fs::create_dir_all(dir.join(place)))?;
        let file = dir.join("maxscale.cnf");
        std::fs::write(&file, configuration(stage, &dir.display().to_string(), port))?;
        let start = Start {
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
        let relay = Relay { port, process: Proc::start(stage.run_dir, start)? };
        let mut db = relay.session(stage);
        wait::until("MaxScale to answer", WITHIN, async || db.value("SELECT 1").await.ok()).await?;
        let change = format!(
            "CHANGE MASTER TO MASTER_HOST='{}', MASTER_PORT={}, MASTER_USER='{}', MASTER_PASSWORD='{}', MASTER_USE_GTID=slave_pos",
            primary.place.ip, primary.port, REPL.user, REPL.password
        );
        db.exec(&change).await?;
        db.exec("START SLAVE").await?;
        Ok(relay)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn session(&self, stage: &Stage<'_>) -> Db {
        stage.primary().plain_by_way_of(self.port, QUORATE, WITHIN)
    }
}

/// Returns MaxScale's configuration file. MaxScale loads the accounts from any server that its monitor finds.
fn configuration(stage: &Stage<'_>, dir: &str, port: u16) -> String {
    let mut text = String::from("[maxscale]\nthreads=2\nadmin_enabled=false\nsyslog=false\n");
    text.extend(PLACES.map(|setting| format!("{setting}={dir}/{setting}\n")));
    let mut names = Vec::new();
    for server in &stage.topology.servers {
        let name = format!("db{}", server.number);
        text += &format!("[{name}]\ntype=server\naddress={}\nport={}\n", server.place.ip, server.port);
        names.push(name);
    }
    let shared = format!("servers={}\nuser=maxscale\npassword=reads-accounts\n", names.join(","));
    text += &format!("[monitor]\ntype=monitor\nmodule=mariadbmon\n{shared}");
    text +=
        &format!("[logs]\ntype=service\nrouter=binlogrouter\nserver_id=900\ndatadir={dir}/binlogs\n{shared}");
    text + &format!("[port]\ntype=listener\nservice=logs\naddress=127.0.0.1\nport={port}\n")
}
