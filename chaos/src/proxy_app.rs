//! `quorate proxy`, and a test application that knows only the proxy's address.

use crate::{
    net::Net,
    process::{Proc, ProcessSpec},
    sql::Db,
    test_env::{TestEnv, millis},
    wait,
};
use anyhow::{Context, Result};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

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
    /// The port on which it listens.
    pub port: u16,
}

impl Proxy {
    /// Starts the proxy as an operator would, without waiting for it to listen.
    pub fn start(env: &TestEnv<'_>) -> Result<Proxy> {
        // The proxy runs in the harness's own network namespace, wherever the servers run.
        let port = Net::loopback().port(0)?;
        let (program, mut args) = env.group.client();
        let listen = format!("127.0.0.1:{port}={}", env.topology.server(1).address());
        args.extend(["proxy", "--listen", &listen].map(Into::into));
        let log = env.group.nodes[0].log().with_file_name("proxy.log");
        let start =
            ProcessSpec { name: "proxy".into(), program, args, env: Vec::new(), log, namespace: None };
        Ok(Proxy { process: Proc::start(env.run_dir, start)?, port })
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

/// One write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct AppWrite {
    /// `server_id` of the server that accepted the write.
    pub server: u32,
    /// When the acknowledgement came.
    pub at: Instant,
}

/// An application that writes continuously and reconnects whenever a write fails.
pub struct App {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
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
        root.exec("CREATE TABLE app.led (id BIGINT PRIMARY KEY, server BIGINT NOT NULL)").await?;
        let shared = Arc::new(Shared::default());
        let mut tasks = JoinSet::new();
        for _ in 0..SESSIONS {
            tasks.spawn(write(shared.clone(), connections()));
        }
        let app = App { shared, _tasks: tasks };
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

async fn write(shared: Arc<Shared>, mut connections: Vec<Db>) {
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut server = None;
    while !shared.stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        match write_row(&shared, &mut connections[0], server).await {
            Ok(server_id) => {
                server = Some(server_id);
                lock(&shared.acks).push(AppWrite { server: server_id, at: Instant::now() });
            }
            Err(error) => {
                server = None;
                connections.rotate_left(1);
                lock(&shared.errors).push((Instant::now(), format!("{error:#}")));
            }
        }
    }
}

/// Inserts one row and returns the `server_id` of the server that accepted it. The id is queried once per
/// connection.
async fn write_row(shared: &Shared, db: &mut Db, server: Option<u32>) -> Result<u32> {
    let server = match server {
        Some(server) => server,
        None => db.value("SELECT @@server_id").await?.context("no id")?.parse()?,
    };
    let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
    db.exec(&format!("INSERT INTO app.led (id, server) VALUES ({id}, {server})")).await?;
    Ok(server)
}
