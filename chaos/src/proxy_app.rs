//! `quorate proxy`, and a test application that knows only the proxy's address.

use crate::{
    certificates::{self, CertFiles},
    client::{backpressure::Backpressure, handle::ClientHandle},
    flavor::Flavor,
    net::Net,
    process::{Proc, ProcessSpec},
    server::{Server, options::Tls},
    sql::{Account, Db, PROXY},
    template,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::{net::TcpStream, task::JoinSet};

/// Interval between two writes of one session.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Sessions of the application.
const SESSIONS: usize = 4;
/// Query timeout through the proxy. It is longer than the proxy holds a connection while there is no primary.
const PROXY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long an application without a proxy waits for one server.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A proxy that routes to the primary of the test cluster.
pub struct Proxy {
    process: Proc,
    spec: ProcessSpec,
    /// The port on which it listens.
    pub port: u16,
    http_port: u16,
}

/// What a proxy did with the sessions of replaced primaries, according to its metrics.
#[derive(Debug, Default)]
pub struct SessionCounts {
    pub moved: u64,
    /// Closed sessions by reason, without the reasons that never applied.
    pub closed: BTreeMap<String, u64>,
}

/// Returns the path of a file that belongs to this run. If the name ends in `.log`, a failed run keeps the file.
pub fn run_file(env: &TestEnv<'_>, name: &str) -> PathBuf {
    let node_log = env.group.nodes[0].log();
    let mut path = node_log.parent().unwrap_or(env.run_dir.path()).as_os_str().to_owned();
    path.push(format!("-{name}"));
    path.into()
}

impl Proxy {
    /// Starts a proxy that forwards bytes, without waiting for it to listen.
    pub fn start(env: &TestEnv<'_>) -> Result<Proxy> {
        Self::start_with(env, "proxy", "")
    }

    /// Starts a proxy that routes to the replicas, and waits until it is ready.
    pub async fn start_for_readers(env: &TestEnv<'_>) -> Result<Proxy> {
        let proxy = Self::start_with(env, "readers", ":replicas")?;
        proxy.wait_ready().await?;
        Ok(proxy)
    }

    /// Starts a proxy that moves the sessions of these accounts, and waits until it is ready. It offers TLS if
    /// the servers have certificates from the run's CA.
    pub async fn start_moving_sessions(env: &TestEnv<'_>, name: &str, accounts: &[Account]) -> Result<Proxy> {
        let dir = run_file(env, name);
        std::fs::create_dir_all(&dir)?;
        let passwords = dir.join("passwords");
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&passwords)?;
        for Account { user, password } in accounts {
            writeln!(file, "{user}:{password}")?;
        }
        let mut options = format!(",move-sessions,passwords={}", passwords.display());
        if env.topology.settings().tls != Tls::ServerDefault {
            let CertFiles { ca, cert, key } = certificates::issue(&dir, "proxy", &["127.0.0.1".into()])?;
            for (option, file) in [("tls-cert", cert), ("tls-key", key), ("server-ca", ca)] {
                options += &format!(",{option}={}", file.display());
            }
        }
        let proxy = Self::start_with(env, name, &options)?;
        proxy.wait_ready().await?;
        Ok(proxy)
    }

    /// Gives an account the grant that the manual asks for on MySQL.
    pub async fn grant_checks(env: &TestEnv<'_>, account: Account) -> Result<()> {
        let primary = env.primary();
        let grant =
            format!("GRANT SELECT ON performance_schema.user_variables_by_thread TO {}", account.user);
        if primary.flavor() == Flavor::Mysql { primary.admin(&[&grant]).await } else { Ok(()) }
    }

    /// Returns the file with the password of the proxies' own account.
    pub fn password_file(env: &TestEnv<'_>) -> PathBuf {
        run_file(env, "proxy.password")
    }

    fn start_with(env: &TestEnv<'_>, name: &str, options: &str) -> Result<Proxy> {
        Self::start_for(env, name, &format!("{}{options}", env.topology.server(1).address()))
    }

    /// Starts a proxy with one listener for a route, without waiting for it to listen.
    pub fn start_for(env: &TestEnv<'_>, name: &str, route: &str) -> Result<Proxy> {
        // The proxy runs in the harness's own network namespace, wherever the servers run.
        let net = Net::loopback();
        let (port, http_port) = (net.port(0), net.port(0));
        let (program, mut args) = env.group.client();
        let listen = format!("127.0.0.1:{port}={route}");
        let http = format!("127.0.0.1:{http_port}");
        args.extend(["proxy", "--listen", &listen, "--http", &http].map(Into::into));
        let password_file = Self::password_file(env);
        if !password_file.exists() {
            std::fs::write(&password_file, PROXY.password)?;
        }
        let spec = ProcessSpec {
            name: name.into(),
            program,
            args,
            env: vec![("QUORATE_PROXY_PASSWORD_FILE".into(), password_file.display().to_string())],
            log: run_file(env, &format!("{name}.log")),
            namespace: None,
        };
        Ok(Proxy { process: Proc::start(env.run_dir, spec.clone())?, spec, port, http_port })
    }

    /// Stops the proxy as an upgrade would, starts `program` in its place, and waits until that is ready.
    pub async fn replace(&mut self, env: &TestEnv<'_>, program: PathBuf) -> Result<()> {
        self.signal(rustix::process::Signal::TERM)?;
        self.process.wait_end(PROXY_TIMEOUT).await?;
        self.spec.program = program;
        self.process = Proc::start(env.run_dir, self.spec.clone())?;
        self.wait_ready().await
    }

    /// Waits until the proxy listens and knows the primary.
    pub async fn wait_ready(&self) -> Result<()> {
        let ready = wait::until("the proxy to be ready", PROXY_TIMEOUT, async || {
            (self.ended() || self.get("/health/ready").await.is_ok()).then_some(())
        });
        ready.await?;
        ensure!(!self.ended(), "the proxy has exited:\n{}", template::tail(&self.spec.log));
        Ok(())
    }

    /// Reads the counts of moved and closed sessions.
    pub async fn session_counts(&self) -> Result<SessionCounts> {
        let mut counts = SessionCounts::default();
        for (series, value) in self.get("/metrics").await?.lines().filter_map(|line| line.rsplit_once(' ')) {
            if series.starts_with("quorate_proxy_moved_sessions_total") {
                counts.moved = value.parse()?;
            } else if series.starts_with("quorate_proxy_unmoved_sessions_total") && value != "0" {
                let reason = series.split_once("reason=\"").and_then(|(_, rest)| rest.split_once('"'));
                counts.closed.insert(reason.context("a count without a reason")?.0.into(), value.parse()?);
            }
        }
        Ok(counts)
    }

    /// Returns the value of a metric without labels.
    pub async fn metric(&self, name: &str) -> Result<f64> {
        let metrics = self.get("/metrics").await?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("the proxy has no metric {name}"))?.parse()?)
    }

    /// Returns the whole HTTP response, if its status is 200.
    async fn get(&self, path: &str) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.http_port)).await?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        tokio::time::timeout(PROXY_TIMEOUT, stream.read_to_string(&mut response)).await??;
        ensure!(response.split(' ').nth(1) == Some("200"), "{path}: {response}");
        Ok(response)
    }

    /// Sends a signal to the proxy.
    pub fn signal(&self, signal: rustix::process::Signal) -> Result<()> {
        self.process.signal(signal)
    }

    /// Returns whether the proxy has exited.
    pub fn ended(&self) -> bool {
        self.process.ended()
    }

    /// Returns an application connection through the proxy.
    pub fn app(&self, env: &TestEnv<'_>) -> Db {
        env.topology.server(1).app_via_port(self.port, PROXY_TIMEOUT)
    }
}

pub const CREATE_LEDGER: &str = "CREATE TABLE app.led (id BIGINT PRIMARY KEY, server BIGINT NOT NULL)";

/// One write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct AppWrite {
    /// The row's id in the ledger.
    pub id: u64,
    /// `server_id` of the server that accepted the write.
    pub server: u32,
    /// When the acknowledgement came.
    pub at: Instant,
}

/// Returns the ids in a server's ledger.
pub async fn ledger_ids(server: &Server) -> Result<BTreeSet<u64>> {
    let ids = server.root(PROXY_TIMEOUT).column("SELECT id FROM app.led").await?;
    ids.iter().map(|id| Ok(id.parse()?)).collect()
}

/// An application that writes continuously and reconnects whenever a write fails.
pub struct App {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    next_id: AtomicU64,
    acks: Mutex<Vec<AppWrite>>,
    errors: Mutex<Vec<(Instant, String)>>,
    stop: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl App {
    /// Begins to write through the proxy.
    pub async fn start(env: &TestEnv<'_>, proxy: &Proxy) -> Result<App> {
        Self::start_with(env, || vec![proxy.app(env)]).await
    }

    /// Begins to write without a proxy. After each error a session tries the next server.
    pub async fn start_without_proxy(env: &TestEnv<'_>) -> Result<App> {
        Self::start_with(env, || {
            env.topology.servers.iter().map(|server| server.app(DIRECT_TIMEOUT)).collect()
        })
        .await
    }

    async fn start_with(env: &TestEnv<'_>, connections: impl Fn() -> Vec<Db>) -> Result<App> {
        let mut root = env.primary().root(Duration::from_secs(5));
        root.exec(CREATE_LEDGER).await?;
        let shared = Arc::new(Shared::default());
        let mut tasks = JoinSet::new();
        for _ in 0..SESSIONS {
            tasks.spawn(write(shared.clone(), env.client().handle(), connections()));
        }
        let app = App { shared, tasks };
        app.wait_writes(env.primary().server_id(), Instant::now())
            .await
            .with_context(|| format!("the application: {:?}", app.errors().last()))?;
        Ok(app)
    }

    /// Waits for more than 100 writes on `server` after `since`.
    pub async fn wait_writes(&self, server: u32, since: Instant) -> Result<()> {
        let what = format!("writes of the application on the server with id {server}");
        wait::until(&what, Duration::from_secs(60), async || {
            let acks = lock(&self.shared.acks);
            (acks.iter().rev().take_while(|ack| ack.at > since).filter(|ack| ack.server == server).count()
                > 100)
                .then_some(())
        })
        .await
    }

    /// Lets each session finish its write, and returns all acknowledgements.
    pub async fn finish(mut self) -> Vec<AppWrite> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while self.tasks.join_next().await.is_some() {}
        self.acks()
    }

    /// Returns all acknowledgements so far, in order.
    pub fn acks(&self) -> Vec<AppWrite> {
        lock(&self.shared.acks).clone()
    }

    /// Returns the errors of failed writes, with their times.
    pub fn errors(&self) -> Vec<(Instant, String)> {
        lock(&self.shared.errors).clone()
    }

    /// Describes the errors and the longest write outage after `since`.
    pub fn summary(&self, since: Instant) -> String {
        let errors = self.errors().into_iter().filter(|(at, _)| *at >= since).count();
        let times: Vec<Instant> = self.acks().iter().map(|ack| ack.at).collect();
        let from = times.iter().rposition(|at| *at <= since).unwrap_or(0);
        let gap = times[from..].windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        format!("{errors} errors in {SESSIONS} sessions, {:.0} ms without a write", millis(gap))
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

async fn write(shared: Arc<Shared>, clients: ClientHandle, mut connections: Vec<Db>) {
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut backpressure = Backpressure::default();
    while !shared.stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        if clients.is_throttled() {
            continue;
        }
        let began = Instant::now();
        match write_row(&shared, &mut connections[0]).await {
            Ok(ack) => {
                lock(&shared.acks).push(ack);
                backpressure.after_write(began.elapsed()).await;
            }
            Err(error) => {
                connections.rotate_left(1);
                lock(&shared.errors).push((Instant::now(), format!("{error:#}")));
            }
        }
    }
}

/// Inserts one row. The `server_id` is queried just before each write, because a proxy may move the session.
async fn write_row(shared: &Shared, db: &mut Db) -> Result<AppWrite> {
    let server = db.value("SELECT @@server_id").await?.context("no id")?.parse()?;
    let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
    db.exec(&format!("INSERT INTO app.led (id, server) VALUES ({id}, @@server_id)")).await?;
    Ok(AppWrite { id, server, at: Instant::now() })
}
