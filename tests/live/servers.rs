//! Finds real MySQL and MariaDB programs, starts them on free loopback ports and stops them when a test ends.
//!
//! A server program is taken from `QUORATE_MYSQLD` or `QUORATE_MARIADBD`, else from the directory that `cargo
//! chaos install` fills, else from `PATH`. If none is found, the test prints that it was skipped and passes.

mod install;
pub mod rsa;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::{Duration, Instant},
};

pub use install::Install;
use my_cnf::ExtraOption;
use mysql_async::{Conn, OptsBuilder, Row, Value, prelude::Queryable};
use ports::free_port;
use quorate_core::{step::SourceOptions, structure::Target};
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    server::{Flavor, ServerId},
};
use quorate_session::{Account, Reading, Secret, Tls};
pub use server_setup::my_cnf;
use server_setup::{release, scratch};
pub use test_support::ports;
use tokio::sync::{Mutex, MutexGuard};

/// Timeout for every wait in a live test. It is generous, because these tests do not measure speed.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns a guard that lets only one live test run at a time, because the servers need a lot of memory.
pub async fn one_at_a_time() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::const_new(());
    TURN.lock().await
}

fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("target"), PathBuf::from)
}

/// Quorate's MySQL account in these tests.
pub const USER: &str = "quorate";
/// The password of that account. It is a canary value that must never appear in any output.
pub const PASSWORD: &str = "canary-quorate-7f3a";
pub const REPL_PASSWORD: &str = "canary-repl-91cc";

pub fn account() -> Account {
    Account::plain(USER, PASSWORD)
}

pub fn replication() -> Account {
    Account { user: "repl".into(), password: Secret::new(REPL_PASSWORD), tls: Tls::Off }
}

/// A running server.
pub struct Server {
    pub install: Install,
    pub number: u32,
    pub port: u16,
    dir: PathBuf,
    extra_options: Vec<ExtraOption>,
    child: Option<Child>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = fs::remove_dir_all(&self.dir);
        for end in ["", ".lock"] {
            let _ = fs::remove_file(format!("{}{end}", socket(self.port)));
        }
    }
}

fn run_dir() -> &'static Path {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    DIR.get_or_init(|| {
        let all = scratch::directory(&target_dir()).join("live");
        let dir = all.join(std::process::id().to_string());
        fs::create_dir_all(&dir).unwrap();
        // Remove the directories of test processes that no longer exist.
        for entry in fs::read_dir(&all).unwrap().flatten() {
            if !Path::new("/proc").join(entry.file_name()).exists() {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        dir
    })
}

/// Returns a socket path in the temporary directory, because such paths are limited to 107 characters.
fn socket(port: u16) -> String {
    std::env::temp_dir().join(format!("q-{}-{port}.sock", std::process::id())).display().to_string()
}

impl Server {
    /// Starts a server on a copy of the template data directory, and makes it writable. It has the production
    /// guide's settings, and the options that the test adds with [`my_cnf::because`].
    pub async fn start(install: &Install, number: u32, extra_options: &[ExtraOption]) -> Self {
        let template = template(install).await;
        let dir = run_dir().join(format!("{}-{number}-{}", install.flavor, free_port()));
        let copied = Command::new("cp").arg("-a").arg(&template).arg(&dir).status().unwrap();
        assert!(copied.success());
        let mut server = Self {
            install: install.clone(),
            number,
            port: free_port(),
            dir,
            extra_options: extra_options.to_vec(),
            child: None,
        };
        server.boot().await;
        server.sql("SET GLOBAL read_only=OFF").await;
        server
    }

    /// Starts the server on its existing data directory and waits until it accepts logins. It is read-only.
    pub async fn boot(&mut self) {
        let mut args = self.install.base_args(&self.dir.join("data"));
        args.extend(options(&self.install, self.number, self.port));
        args.push(format!("--socket={}", socket(self.port)));
        args.push(format!("--pid-file={}", self.dir.join("pid").display()));
        args.extend(self.extra_options.iter().map(|option| option.argument(self.install.release)));
        let log = fs::File::create(self.dir.join("log")).unwrap();
        let child = Command::new(&self.install.program)
            .args(&args)
            // UTC+5:30, spelled so that no tzdata is needed. This exposes code that assumes that servers run
            // in UTC.
            .env("TZ", "QRT-5:30")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.child = Some(child);
        let began = Instant::now();
        while Conn::new(self.opts("admin", "admin")).await.is_err() {
            let ended = self.child.as_mut().unwrap().try_wait().unwrap();
            assert!(ended.is_none(), "{}", self.log());
            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "DEADLINE MISSED: the server does not respond: {}",
                self.log()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    fn opts(&self, user: &str, password: &str) -> OptsBuilder {
        OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(self.port)
            .user(Some(user))
            .pass(Some(password))
            .prefer_socket(false)
    }

    pub fn address(&self) -> Address {
        Address::new("127.0.0.1", self.port)
    }

    pub fn pid(&self) -> String {
        self.child.as_ref().unwrap().id().to_string()
    }

    /// Returns the command with which the client beside the server's program logs in as an administrator.
    pub fn client_command(&self) -> Option<String> {
        let name = if self.install.flavor == Flavor::MySql { "mysql" } else { "mariadb" };
        let client = Some(self.install.program.with_file_name(name)).filter(|client| client.exists())?;
        Some(format!("{} --no-defaults -uadmin -padmin -h127.0.0.1 -P{}", client.display(), self.port))
    }

    fn signal(&self, name: &str) {
        assert!(Command::new("kill").args([name, &self.pid()]).status().unwrap().success());
    }

    /// Sends SIGSTOP and waits until all threads have stopped. A thread receives the signal only when it next
    /// enters the kernel, and until then the server may still respond.
    pub fn freeze(&self) {
        self.signal("-STOP");
        let pid = self.child.as_ref().expect("the server is running").id();
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while !all_threads_stopped(pid) {
            assert!(std::time::Instant::now() < deadline, "process {pid} is still running after SIGSTOP");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn thaw(&self) {
        self.signal("-CONT");
    }

    pub async fn shut_down(&mut self) {
        self.sql("SHUTDOWN").await;
        let mut child = self.child.take().expect("the server runs");
        tokio::task::spawn_blocking(move || child.wait()).await.unwrap().unwrap();
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.as_mut().is_none_or(|child| child.try_wait().unwrap().is_some())
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Opens a connection as the given account, and panics if the login fails.
    pub async fn connect(&self, user: &str, password: &str) -> Conn {
        Conn::new(self.opts(user, password)).await.unwrap()
    }

    /// Tries to open a connection as the given account.
    pub async fn try_connect(&self, user: &str, password: &str) -> Result<Conn, mysql_async::Error> {
        Conn::new(self.opts(user, password)).await
    }

    /// Kills every session of an account.
    pub async fn kill_sessions_of(&self, user: &str) {
        let mut root = self.root().await;
        let list = format!("SELECT id FROM information_schema.processlist WHERE user='{user}'");
        let sessions: Vec<u64> = root.query(list).await.unwrap();
        for session in sessions {
            // The session may already have ended.
            let _ = root.query_drop(format!("KILL CONNECTION {session}")).await;
        }
    }

    pub async fn try_root(&self) -> Result<Conn, mysql_async::Error> {
        Conn::new(self.opts("admin", "admin")).await
    }

    pub async fn root(&self) -> Conn {
        self.connect("admin", "admin").await
    }

    /// Returns the connection options of an application client.
    pub fn app_opts(&self) -> OptsBuilder {
        self.opts("app", "app")
    }

    pub async fn app(&self) -> Conn {
        self.connect("app", "app").await
    }

    /// Runs statements as root.
    pub async fn sql(&self, sql: &str) {
        self.root()
            .await
            .query_drop(self.install.translate(sql))
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Runs a query and returns the first column of its first row as text.
    pub async fn value(&self, sql: &str) -> Option<String> {
        self.try_value(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    async fn try_value(&self, sql: &str) -> Result<Option<String>, mysql_async::Error> {
        let row: Option<Row> = self.root().await.query_first(self.install.translate(sql)).await?;
        let first = row.and_then(|row| row.unwrap().into_iter().next());
        Ok(first.and_then(text))
    }

    /// Polls a query until `condition` accepts its value. `what` describes the condition in the timeout
    /// message.
    pub async fn until(&self, what: &str, sql: &str, condition: impl Fn(Option<&str>) -> bool) {
        let began = Instant::now();
        loop {
            let value = self.try_value(sql).await;
            if condition(value.as_ref().ok().and_then(Option::as_deref)) {
                return;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "DEADLINE MISSED: {what}: {value:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Reads the server's facts over a new connection.
    pub async fn facts(&self) -> ServerFacts {
        self.reading().await.facts
    }

    pub async fn reading(&self) -> Reading {
        quorate_probe::read_once(&self.address(), &account(), 9, true, WAIT_TIMEOUT).await.unwrap()
    }

    pub async fn target(&self) -> Target {
        Target {
            server: ServerId(format!("s{}", self.number)),
            identity: self.facts().await.identity,
            address: self.address(),
        }
    }

    /// Makes this server a read-only replica of `source` and waits until its IO thread is connected.
    pub async fn replicate_from(&self, source: &Server) {
        let port = source.port;
        let sql = match self.install.flavor {
            Flavor::MySql => format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='repl', \
                 SOURCE_PASSWORD='{REPL_PASSWORD}', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1, \
                 SOURCE_HEARTBEAT_PERIOD=0.5, SOURCE_CONNECT_RETRY=1; START REPLICA; SET GLOBAL super_read_only=ON"
            ),
            Flavor::MariaDb => format!(
                "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={port}, MASTER_USER='repl', \
                 MASTER_PASSWORD='{REPL_PASSWORD}', MASTER_USE_GTID=slave_pos, MASTER_HEARTBEAT_PERIOD=0.5, \
                 MASTER_CONNECT_RETRY=1; START SLAVE; SET GLOBAL read_only=ON"
            ),
        };
        self.sql(&sql).await;
        let began = Instant::now();
        while self
            .facts()
            .await
            .channels
            .first()
            .is_none_or(|c| c.receiver != quorate_model::facts::Receiver::Running)
        {
            assert!(began.elapsed() < WAIT_TIMEOUT, "DEADLINE MISSED: the replica does not connect");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn as_source(&self) -> SourceOptions {
        SourceOptions { source: self.address(), heartbeat_ms: 500, connect_retry_s: 1, gtid_slave_pos: None }
    }
}

fn text(value: Value) -> Option<String> {
    match value {
        Value::NULL => None,
        Value::Bytes(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        other => Some(other.as_sql(true)),
    }
}

fn options(install: &Install, number: u32, port: u16) -> Vec<String> {
    [
        my_cnf::shared_machine_options(install.release),
        my_cnf::guide_options(install.release),
        my_cnf::identity_options(number, "127.0.0.1", port),
    ]
    .concat()
}

/// Returns the grants of Quorate's account, as listed in the manual.
pub fn grants(flavor: Flavor) -> &'static [&'static str] {
    match flavor {
        Flavor::MySql => &[
            "GRANT REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%'",
            "GRANT REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN ON *.* TO 'quorate'@'%'",
            "GRANT SELECT ON performance_schema.* TO 'quorate'@'%'",
            "GRANT ALL ON quorate.* TO 'quorate'@'%'",
        ],
        Flavor::MariaDb => &[
            "GRANT SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%'",
            "GRANT REPLICATION MASTER ADMIN, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN ON *.* \
             TO 'quorate'@'%'",
            "GRANT ALL ON quorate.* TO 'quorate'@'%'",
        ],
    }
}

/// Returns an initialised data directory that contains the test accounts. It is created once per test process
/// and flavor.
async fn template(install: &Install) -> PathBuf {
    static MADE: Mutex<Vec<(Flavor, PathBuf)>> = Mutex::const_new(Vec::new());
    let mut templates = MADE.lock().await;
    if let Some((_, dir)) = templates.iter().find(|(flavor, _)| *flavor == install.flavor) {
        return dir.clone();
    }
    let dir = run_dir().join(format!("template-{}", install.flavor));
    fs::create_dir_all(&dir).unwrap();
    initialise(install, &dir.join("data"));
    let socket = socket(0);
    let mut args = install.base_args(&dir.join("data"));
    args.extend(options(install, 1, free_port()));
    args.push(format!("--socket={socket}"));
    let log = fs::File::create(dir.join("log")).unwrap();
    let mut child =
        Command::new(&install.program).args(&args).stdout(Stdio::null()).stderr(log).spawn().unwrap();
    let began = Instant::now();
    let mut conn = loop {
        let opts = OptsBuilder::default().socket(Some(&socket)).user(Some("root"));
        match Conn::new(opts).await {
            Ok(conn) => break conn,
            Err(error) => assert!(began.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    for statement in accounts(install.flavor) {
        conn.query_drop(install.translate(&statement))
            .await
            .unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
    let _ = conn.query_drop("SHUTDOWN").await;
    child.wait().unwrap();
    for entry in fs::read_dir(dir.join("data")).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "auto.cnf" || name.starts_with("binlog.") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    templates.push((install.flavor, dir.clone()));
    dir
}

fn accounts(flavor: Flavor) -> Vec<String> {
    let mut all = vec!["SET GLOBAL read_only=OFF".to_owned()];
    for (user, password) in [(USER, PASSWORD), ("repl", REPL_PASSWORD), ("app", "app"), ("admin", "admin")] {
        all.push(format!("CREATE USER '{user}'@'%' IDENTIFIED BY '{password}'"));
    }
    all.extend(grants(flavor).iter().map(ToString::to_string));
    all.push("GRANT REPLICATION SLAVE ON *.* TO 'repl'@'%'".into());
    all.push("GRANT ALL ON *.* TO 'admin'@'%' WITH GRANT OPTION".into());
    all.push("CREATE DATABASE app".into());
    all.push("GRANT SELECT, INSERT, UPDATE, DELETE ON app.* TO 'app'@'%'".into());
    all.push("GRANT LOCK TABLES ON app.* TO 'app'@'%'".into());
    all.push("CREATE TABLE app.t (id BIGINT PRIMARY KEY AUTO_INCREMENT, v INT NOT NULL DEFAULT 0)".into());
    all.push("CREATE TABLE app.other (id BIGINT PRIMARY KEY)".into());
    all.push(match flavor {
        Flavor::MySql => "RESET BINARY LOGS AND GTIDS".into(),
        Flavor::MariaDb => "RESET MASTER".into(),
    });
    all
}

fn initialise(install: &Install, data: &Path) {
    let mut command = Command::new(&install.program);
    let log = fs::File::create(data.with_extension("log")).unwrap();
    command.args(install.base_args(data)).stdout(Stdio::null()).stderr(log);
    // Other servers may have used up the machine's asynchronous I/O contexts.
    command.arg("--innodb-use-native-aio=OFF");
    match install.flavor {
        Flavor::MySql => {
            let status = command
                .arg("--initialize-insecure")
                .arg(install.translate("--innodb-redo-log-capacity=8M"))
                .status()
                .unwrap();
            assert!(status.success());
        }
        Flavor::MariaDb => {
            use std::io::Write;
            fs::create_dir_all(data).unwrap();
            command.args(["--bootstrap", "--log-warnings=0", "--innodb-log-file-size=8M"]);
            let share = install.share();
            let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
            let mut input = child.stdin.take().unwrap();
            input.write_all(b"create database mysql;\nuse mysql;\nSET @auth_root_socket=NULL;\n").unwrap();
            // The files are named `mysql_...` up to MariaDB 10, and `mariadb_...` from 11 on.
            let files = [
                "system_tables",
                "performance_tables",
                "system_tables_data",
                "maria_add_gis_sp_bootstrap",
                "sys_schema",
            ];
            // The schema `sys` came with MariaDB 10.6.
            let has_sys = install.release.number >= [10, 6, 0];
            for name in files.into_iter().filter(|name| has_sys || *name != "sys_schema") {
                let choices =
                    ["mysql_", "mariadb_", ""].map(|prefix| share.join(format!("{prefix}{name}.sql")));
                let path = choices.iter().find(|path| path.exists()).unwrap();
                let sql = fs::read(path).unwrap();
                input.write_all(&sql).unwrap_or_else(|error| {
                    panic!("{error}: {}", fs::read_to_string(data.with_extension("log")).unwrap_or_default())
                });
            }
            drop(input);
            assert!(child.wait().unwrap().success());
        }
    }
}

/// Returns whether all threads of a process are stopped. In `stat`, the state follows the parenthesised name
/// (`proc(5)`).
fn all_threads_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    threads.flatten().all(|thread| match std::fs::read_to_string(thread.path().join("stat")) {
        Ok(stat) => stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T')),
        // The thread has exited in the meantime.
        Err(_) => true,
    })
}
