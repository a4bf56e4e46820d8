//! The applications of a shop. They run beside the harness's clients, and write where the main client does.

use super::snapshot::Protection;
use crate::{
    client::handle::ClientHandle,
    server::Server,
    sql::{Db, SqlError},
    wall,
};
use futures::future::join_all;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::{task::JoinSet, time::sleep};

/// The tables of the applications. `entries` has no key, so a transaction that is applied twice or not at all
/// changes its contents without stopping the applier.
pub const SCHEMA: &[&str] = &[
    "GRANT ALL ON app.* TO app",
    "CREATE TABLE app.entries (n BIGINT)",
    "CREATE TABLE app.cache (id INT PRIMARY KEY, n BIGINT)",
    "CREATE TABLE app.accounts (id INT PRIMARY KEY, n BIGINT)",
    "CREATE TABLE app.queue (n BIGINT, is_done BOOL)",
    "CREATE TABLE app.documents (id INT PRIMARY KEY, body MEDIUMTEXT)",
    "CREATE TABLE app.orders (id INT PRIMARY KEY, n INT)",
    "CREATE TABLE app.heartbeat (id INT PRIMARY KEY, n BIGINT)",
    "CREATE TABLE app.notes (id BIGINT PRIMARY KEY, server INT)",
    "CREATE TABLE app.proxied (id BIGINT PRIMARY KEY)",
    "CREATE TABLE app.control (id INT PRIMARY KEY, is_open BOOL)",
    "INSERT INTO app.cache VALUES (1, 0)",
    "INSERT INTO app.accounts VALUES (1, 0)",
    "INSERT INTO app.control VALUES (1, TRUE)",
];
/// The table that only administrators' local writes fill.
pub const LOCAL_WRITES_TABLE: &str = "app.notes";
/// The statements that create the table of pt-heartbeat.
pub const LAG_TABLE: &[&str] = &[
    "CREATE DATABASE heartbeat",
    "CREATE TABLE heartbeat.heartbeat (ts VARBINARY(26), server_id INT UNSIGNED PRIMARY KEY)",
    "GRANT SELECT ON heartbeat.* TO quorate",
    "GRANT ALL ON heartbeat.* TO app",
];
/// The table from which the fault `drift` deletes.
pub const DRIFT_TABLE: &str = "app.accounts";
/// The table that replication filters ignore.
pub const FILTERED_TABLE: &str = "app.cache";
/// Opens a transaction that keeps [`migration`] waiting.
pub const REPORT: &[&str] = &["BEGIN", "SELECT COUNT(*) FROM app.orders"];
pub const BACKUP: &[&str] = &["FLUSH TABLES WITH READ LOCK"];

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
const PROTECTION_INTERVAL: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// With these, the abandoned commits of the impatient pool fill the default `max_connections` in about 4 s.
const POOL_CONNECTIONS: u32 = 20;
const SOCKET_TIMEOUT: Duration = Duration::from_millis(500);
/// The time between two successful writes of one connection of that pool.
const POOL_IDLE: Duration = Duration::from_secs(1);
const LARGE_STATEMENT_BYTES: usize = 200_000;
const PATIENT_CONNECTIONS: u32 = 12;
/// The socket timeout of a patient writer, which outlasts a partition.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(60);
const PATIENT_INTERVAL: Duration = Duration::from_millis(200);
/// Finds the victim of pt-kill's defaults, with a limit of 3 s.
const OLDEST_STATEMENT: &str = "SELECT ID FROM information_schema.PROCESSLIST \
    WHERE USER='app' AND COMMAND='Query' AND TIME>3 ORDER BY TIME DESC LIMIT 1";

pub fn migration(n: u64) -> String {
    format!("ALTER TABLE app.orders MODIFY n INT DEFAULT {n}")
}

fn marker(n: u64) -> String {
    let (seconds, random) = (wall::now() as u64 / 1_000, rand::random::<u64>());
    format!("drop view if exists `_pseudo_gtid_`.`_asc:{seconds:08x}:{n:08x}:{random:016x}`")
}

/// Ends the session of the applications' oldest long statement once a second, as pt-kill does beside each server.
async fn kill_long_statements(server: &Server) {
    let mut db = server.root(STATEMENT_TIMEOUT);
    loop {
        if let Ok(Some(id)) = db.value(OLDEST_STATEMENT).await {
            let _ = db.exec(&format!("KILL CONNECTION {id}")).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Application {
    /// Runs in every shop, and shows a repeated or skipped transaction.
    Bookkeeping,
    KeylessUpdates,
    LargeStatements,
    TemporaryTables,
    Heartbeat,
    BatchDomain,
    Migrations,
    Pool,
    ImpatientPool,
    QueryTimeouts,
    /// Waits for each commit, with autocommit and with explicit transactions.
    PatientWriters,
    QueryKiller,
    EmptyDeletes,
    /// Writes Pseudo-GTID markers in orchestrator's form.
    Markers,
    /// Runs on the server with this number.
    Reports(usize),
    /// Runs on the server with this number.
    Backups(usize),
    /// Writes to [`LAG_TABLE`] on the primary, and as an administrator on the MariaDB replica with this number.
    LagHeartbeats(usize),
}

/// The running applications. Dropping this stops them.
pub struct Applications {
    pool_write: Arc<Mutex<Option<Instant>>>,
    protection: Arc<Mutex<Vec<Protection>>>,
    _tasks: JoinSet<()>,
}

impl Applications {
    pub fn start(
        applications: &[Application],
        servers: &[Arc<Server>],
        client: &ClientHandle,
    ) -> Applications {
        let (pool_write, protection, mut tasks) = (Arc::default(), Arc::default(), JoinSet::new());
        let context = || Context {
            servers: servers.to_vec(),
            client: client.clone(),
            pool_write: Arc::clone(&pool_write),
        };
        for application in applications {
            tasks.spawn(context().run(*application));
        }
        tasks.spawn(context().watch_protection(Arc::clone(&protection)));
        Applications { pool_write, protection, _tasks: tasks }
    }

    /// Returns each change of the server that takes the writes, or of its semi-sync.
    pub fn protection(&self) -> Vec<Protection> {
        self.protection.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns when the pool last wrote successfully; `None` if there is no pool.
    pub fn last_pool_write(&self) -> Option<Instant> {
        *self.pool_write.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Context {
    servers: Vec<Arc<Server>>,
    client: ClientHandle,
    pool_write: Arc<Mutex<Option<Instant>>>,
}

impl Context {
    async fn run(self, application: Application) {
        let every = Duration::from_millis;
        match application {
            Application::Bookkeeping => {
                self.repeat(every(100), |n| {
                    let table = if n % 2 == 0 { DRIFT_TABLE } else { FILTERED_TABLE };
                    vec![format!("INSERT INTO app.entries VALUES ({n})"), format!("UPDATE {table} SET n=n+1")]
                })
                .await
            }
            Application::KeylessUpdates => {
                self.repeat(every(200), |n| {
                    vec![
                        "DELETE FROM app.queue WHERE is_done".into(),
                        "UPDATE app.queue SET is_done=TRUE".into(),
                        format!("INSERT INTO app.queue VALUES ({n}, FALSE), ({n}, FALSE)"),
                    ]
                })
                .await
            }
            Application::LargeStatements => {
                // 40 MB in the first seconds, and one statement a second from then on.
                self.repeat(every(1_000), |n| {
                    let body = |part| format!("{n}.{part}{}", "x".repeat(LARGE_STATEMENT_BYTES));
                    let statement = |part| format!("REPLACE INTO app.documents VALUES (1, '{}')", body(part));
                    (0..if n <= 2 { 100 } else { 1 }).map(statement).collect()
                })
                .await
            }
            Application::TemporaryTables => {
                self.repeat(every(300), |n| {
                    vec![
                        "CREATE TEMPORARY TABLE app.scratch (n BIGINT)".into(),
                        format!("INSERT INTO app.scratch VALUES ({n})"),
                        "DO SLEEP(0.2)".into(),
                        "INSERT INTO app.entries SELECT n FROM app.scratch".into(),
                        "DROP TEMPORARY TABLE app.scratch".into(),
                    ]
                })
                .await
            }
            Application::Heartbeat => {
                self.repeat(every(200), |n| vec![format!("REPLACE INTO app.heartbeat VALUES (1, {n})")]).await
            }
            Application::BatchDomain => {
                self.repeat(every(200), |n| {
                    let rows = format!("INSERT INTO app.entries SELECT {n} FROM app.seq_1_to_50");
                    vec!["SET SESSION gtid_domain_id=99".into(), rows]
                })
                .await
            }
            Application::Migrations => self.repeat(every(3_000), |n| vec![migration(n)]).await,
            Application::Pool => self.pool().await,
            Application::ImpatientPool => {
                join_all((0..POOL_CONNECTIONS).map(|number| self.impatient_connection(number))).await;
            }
            Application::QueryTimeouts => self.query_timeouts().await,
            Application::PatientWriters => {
                join_all((0..PATIENT_CONNECTIONS).map(|number| self.patient_connection(number))).await;
            }
            Application::QueryKiller => {
                join_all(self.servers.iter().map(|server| kill_long_statements(server))).await;
            }
            Application::EmptyDeletes => {
                self.repeat(every(200), |_| vec![format!("DELETE FROM {DRIFT_TABLE} WHERE id=99")]).await
            }
            Application::Markers => self.repeat(every(1_000), |n| vec![marker(n)]).await,
            Application::Reports(server) => self.hold_locks(server, REPORT, every(2_000), every(1_000)).await,
            Application::Backups(server) => self.hold_locks(server, BACKUP, every(1_500), every(4_000)).await,
            Application::LagHeartbeats(server) => {
                let on_primary = async {
                    loop {
                        let (server, mut db) = self.connect().await;
                        let _ = db.exec(&self.heartbeat(server)).await;
                        sleep(every(500)).await;
                    }
                };
                tokio::join!(on_primary, self.local_heartbeats(server)).1
            }
        }
    }

    async fn connect(&self) -> (usize, Db) {
        let number = self.client.current_server().await;
        (number, self.servers[number - 1].app(STATEMENT_TIMEOUT))
    }

    /// Sends the statements of round 1, 2 and so on, and reconnects after any error.
    async fn repeat(&self, interval: Duration, statements: impl Fn(u64) -> Vec<String>) {
        let (mut server, mut db) = self.connect().await;
        for round in 1..u64::MAX {
            let mut is_usable = self.client.current_server().await == server;
            for statement in statements(round) {
                is_usable = is_usable && db.exec(&statement).await.is_ok();
            }
            if !is_usable {
                (server, db) = self.connect().await;
            }
            sleep(interval).await;
        }
    }

    fn heartbeat(&self, server: usize) -> String {
        let server_id = self.servers[server - 1].server_id();
        format!("REPLACE INTO `heartbeat`.`heartbeat` VALUES (UTC_TIMESTAMP(6), {server_id})")
    }

    /// Writes heartbeats on one server while that is not the primary.
    async fn local_heartbeats(&self, server: usize) {
        let domain = format!("SET gtid_domain_id={server}");
        loop {
            if self.client.current_server().await != server {
                let _ = self.servers[server - 1].admin(&[&domain, &self.heartbeat(server)]).await;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Writes like an application behind a virtual IP address: only a new connection goes to the new primary.
    ///
    /// The main client stands in for that address, but also finds a replaced primary that is writable for a moment. So the
    /// pool keeps only a connection that has written.
    async fn pool(&self) {
        let (mut db, mut has_written) = (self.connect().await.1, false);
        loop {
            self.client.current_server().await;
            match db.exec("INSERT INTO app.entries VALUES (-1)").await {
                Ok(()) => {
                    *self.pool_write.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
                    has_written = true;
                }
                Err(SqlError::Server { .. }) if has_written => {}
                Err(_) => (db, has_written) = (self.connect().await.1, false),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Writes like a pooled connection with a socket timeout, which reconnects at once. A commit that waits for an
    /// acknowledgement keeps its connection on the server. The address changes only when another server takes writes.
    async fn impatient_connection(&self, number: u32) {
        sleep(POOL_IDLE * number / POOL_CONNECTIONS).await;
        let (mut server, mut db) = (1, self.servers[0].app(SOCKET_TIMEOUT));
        loop {
            let current = self.client.current_server_or(server).await;
            if current != server {
                (server, db) = (current, self.servers[current - 1].app(SOCKET_TIMEOUT));
            }
            let began = Instant::now();
            let interval = if self.client.write(server, &mut db).await { POOL_IDLE } else { SOCKET_TIMEOUT };
            sleep(interval.saturating_sub(began.elapsed())).await;
        }
    }

    /// Writes like an application without a timeout, which still hears the answer to a commit that has waited for long.
    async fn patient_connection(&self, number: u32) {
        sleep(PATIENT_INTERVAL * number / PATIENT_CONNECTIONS).await;
        loop {
            let server = self.client.current_server().await;
            let mut db = self.servers[server - 1].app(PATIENT_TIMEOUT);
            let mut is_usable = true;
            // The main client gives up within one interval, so these writers must not wait for it.
            while is_usable && self.client.current_server_or(server).await == server {
                is_usable = match number % 2 {
                    0 => self.client.write(server, &mut db).await,
                    _ => self.client.write_in_transaction(server, &mut db).await,
                };
                sleep(PATIENT_INTERVAL).await;
            }
        }
    }

    /// Records whether the server that takes the writes has semi-sync on.
    async fn watch_protection(self, changes: Arc<Mutex<Vec<Protection>>>) {
        let query = self.servers[0].flavor().protection_query();
        loop {
            let (server, mut db) = self.connect().await;
            while let Ok(Some(value)) = db.value(&query).await {
                let new = Protection { server, from_ms: wall::now(), is_on: value != "0" };
                {
                    let mut changes = changes.lock().unwrap_or_else(PoisonError::into_inner);
                    if changes.last().is_none_or(|old| (old.server, old.is_on) != (server, new.is_on)) {
                        changes.push(new);
                    }
                }
                sleep(PROTECTION_INTERVAL).await;
                if self.client.current_server().await != server {
                    break;
                }
            }
            sleep(PROTECTION_INTERVAL).await;
        }
    }

    /// Writes like a driver with a query timeout, which cancels a slow statement from a second connection.
    async fn query_timeouts(&self) {
        loop {
            let (server, mut db) = self.connect().await;
            let Ok(Some(id)) = db.value("SELECT CONNECTION_ID()").await else {
                sleep(QUERY_TIMEOUT).await;
                continue;
            };
            while self.client.current_server().await == server {
                let cancel = async {
                    sleep(QUERY_TIMEOUT).await;
                    let _ = self.servers[server - 1]
                        .app(STATEMENT_TIMEOUT)
                        .exec(&format!("KILL QUERY {id}"))
                        .await;
                    std::future::pending().await
                };
                let is_acknowledged = tokio::select! {
                    is_acknowledged = self.client.write(server, &mut db) => is_acknowledged,
                    never = cancel => never,
                };
                sleep(Duration::from_millis(20)).await;
                if !is_acknowledged {
                    break;
                }
            }
        }
    }

    /// Takes a lock again and again on one server, while that is not the primary.
    async fn hold_locks(&self, server: usize, statements: &[&str], held: Duration, free: Duration) {
        loop {
            sleep(free).await;
            if self.client.current_server().await != server
                && let Ok(_session) = self.servers[server - 1].hold(statements).await
            {
                sleep(held).await;
            }
        }
    }
}
