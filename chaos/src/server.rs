//! One server of a topology: its process, its addresses, its data directory.

mod changes;
pub mod options;
mod restore;
mod upgrade;

use crate::{
    certificates,
    flavor::Flavor,
    install::Install,
    my_cnf::{self, ExtraOption, because},
    net::NetHost,
    preload::{self, FaultControls},
    process::{Proc, ProcessSpec},
    run_dir::RunDir,
    sql::{APP, Account, Address, Db, ROOT, dialect::ReplicaStatus},
    template::{self, tail},
    wait,
};
use anyhow::{Context, Result, anyhow};
use options::{Settings, Tls};
use rustix::process::Signal;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// A mysqld or mariadbd started by the harness.
pub struct Server {
    /// Position in the topology; 1 is the first primary.
    pub number: usize,
    /// IP address and network namespace.
    pub host: NetHost,
    pub port: u16,
    /// The installation that the server first ran.
    original: Install,
    /// The installation that the server runs since an upgrade.
    upgraded: OnceLock<Install>,
    settings: Settings,
    data: PathBuf,
    socket: PathBuf,
    log: PathBuf,
    process: Mutex<Option<Arc<Proc>>>,
    /// Options beyond the production guide.
    extra: Mutex<Vec<ExtraOption>>,
    clock_controls: Option<FaultControls>,
}

/// The variable that lowers the servers' CPU priority. On a saturated machine, their many threads otherwise
/// keep a node's single worker waiting for so long that the node reports a pause and rolls its work back.
const NICENESS_VARIABLE: &str = "QUORATE_SERVER_NICENESS";

const CONTROLS_EXTENSION: &str = "dials";

impl Server {
    /// Starts a server on a copy of the template, without waiting for it to respond.
    pub fn start(
        run: &RunDir,
        install: &Install,
        settings: Settings,
        number: usize,
        host: NetHost,
        port: u16,
        data: PathBuf,
    ) -> Result<Server> {
        let socket = run.sockets().join(format!("{}-{port}.sock", host.ip));
        let log = data.with_extension("log");
        let extra = Mutex::new(options::extra(install.release, &settings, number));
        let controls_file = settings.has_clock_controls.then(|| data.with_extension(CONTROLS_EXTENSION));
        let server = Server {
            clock_controls: controls_file.map(|file| FaultControls::create(&file)).transpose()?,
            number,
            host,
            port,
            original: install.clone(),
            upgraded: OnceLock::new(),
            settings,
            data,
            socket,
            log,
            process: Mutex::new(None),
            extra,
        };
        if server.host.namespace.is_some() {
            server.add_options(
                "no DNS server can be reached from a network namespace",
                ["--skip-name-resolve"],
            );
        }
        if server.settings.tls != Tls::ServerDefault {
            let certificates::CertFiles { ca, cert, key } =
                certificates::issue(run.path(), &server.data_name(), &[server.host.ip.to_string()])?;
            let options = [("ca", ca), ("cert", cert), ("key", key)];
            let options = options.map(|(name, path)| format!("--ssl-{name}={}", path.display()));
            server.add_options("the run verifies certificates against its own CA", options);
        }
        server.launch(run)?;
        Ok(server)
    }

    /// Returns the installation that the server runs now.
    pub fn install(&self) -> &Install {
        self.upgraded.get().unwrap_or(&self.original)
    }

    /// Returns the name of the data directory.
    fn data_name(&self) -> String {
        self.data.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Returns the server's settings as options, without its paths and identity.
    pub fn settings_as_options(&self) -> Vec<String> {
        // An upgrade leaves my.cnf as it is.
        let mut options = my_cnf::guide_options(self.original.release);
        options.extend(self.extra_options().iter().map(|option| option.argument(self.original.release)));
        options
    }

    /// Starts the process like [`Server::launch`], but from now on it starts as a primary whose operator has
    /// ignored the production guide: writable, and with the topology's semi-sync setting.
    pub fn launch_writable(&self, run: &RunDir, reason: &'static str) -> Result<()> {
        self.add_options(reason, options::writable(self.flavor()));
        if self.flavor() == Flavor::Mysql {
            self.add_options(reason, ["--persisted-globals-load=OFF"]);
        }
        if let Some(count) = self.settings.semi_sync {
            self.add_options(reason, options::semi_sync_source(self.flavor(), count));
        }
        self.launch(run)
    }

    /// Starts the process again on the same data, port and options, as an init system would. With the production
    /// guide's settings, it starts read-only.
    pub fn launch(&self, run: &RunDir) -> Result<()> {
        let mut args: Vec<OsString> = options::program(self.install(), &self.data, &self.socket);
        let identity = my_cnf::identity_options(self.server_id(), &self.host.ip.to_string(), self.port);
        args.extend(identity.into_iter().chain(self.settings_as_options()).map(OsString::from));
        let preloaded = [
            (preload::PRELOAD, preload::library()),
            (preload::FILE, self.data.with_extension(CONTROLS_EXTENSION)),
        ];
        let env = preloaded.into_iter().filter(|_| self.clock_controls.is_some());
        let start = ProcessSpec {
            name: self.to_string(),
            program: self.install().program.clone(),
            args,
            env: env.map(|(name, path)| (name.to_owned(), path.display().to_string())).collect(),
            log: self.log.clone(),
            namespace: self.host.namespace,
        };
        let start = match std::env::var(NICENESS_VARIABLE) {
            Ok(niceness) if !niceness.is_empty() => start.with_niceness(&niceness),
            _ => start,
        };
        *self.process_guard() = Some(Arc::new(Proc::start(run, start)?));
        Ok(())
    }

    /// Replaces this stopped server by an empty, read-only one with a new identity at the same address.
    pub async fn replace(&self, run: &RunDir) -> Result<()> {
        std::fs::remove_dir_all(&self.data)?;
        template::copy(&template::ensure(run, self.install()).await?, &self.data)?;
        self.add_options("it is another server", ["--server-id=199"]);
        self.launch(run)?;
        self.wait_until_responding().await
    }

    /// Adds options that take effect at the next start.
    pub fn add_options(&self, reason: &'static str, options: impl IntoIterator<Item = impl ToString>) {
        self.extra_options().extend(because(reason, options));
    }

    /// Returns the controls for the server's clock.
    pub fn clock_controls(&self) -> Result<&FaultControls> {
        self.clock_controls
            .as_ref()
            .with_context(|| format!("{self} was started without the preload library"))
    }

    /// Returns the options beyond the production guide.
    pub fn extra_options(&self) -> std::sync::MutexGuard<'_, Vec<ExtraOption>> {
        self.extra.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn flavor(&self) -> Flavor {
        self.install().flavor
    }

    /// Returns `HOST:PORT`, as clients and nodes use it.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host.ip, self.port)
    }

    /// Returns a TCP connection for `account`.
    pub fn tcp(&self, account: Account, deadline: Duration) -> Db {
        let db = Db::new(&Address::Tcp(self.host.ip, self.port), account, deadline, self.install().release)
            .with_init_statement(self.settings.init_statement);
        if self.settings.tls == Tls::Used { db.over_tls() } else { db }
    }

    /// Returns a connection for the application account.
    pub fn app(&self, deadline: Duration) -> Db {
        self.tcp(APP, deadline)
    }

    /// Returns an application connection through a proxy on a local port.
    pub fn app_via_port(&self, port: u16, deadline: Duration) -> Db {
        let address = Address::Tcp(Ipv4Addr::LOCALHOST.into(), port);
        let db = Db::new(&address, APP, deadline, self.install().release)
            .with_init_statement(self.settings.init_statement);
        if self.settings.tls == Tls::Used { db.over_tls() } else { db }
    }

    /// Returns an unencrypted connection for `account` through a proxy on a local port.
    pub fn plaintext_via_port(&self, port: u16, account: Account, deadline: Duration) -> Db {
        Db::new(&Address::Tcp(Ipv4Addr::LOCALHOST.into(), port), account, deadline, self.install().release)
    }

    /// Returns the harness's root connection. It uses the Unix socket, which partitions do not affect.
    pub fn root(&self, deadline: Duration) -> Db {
        Db::new(&Address::Socket(self.socket.clone()), ROOT, deadline, self.install().release)
            .with_init_statement(self.settings.init_statement)
    }

    /// Returns the path of the Unix socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the server's `server_id`.
    pub fn server_id(&self) -> u32 {
        options::server_id(self.number)
    }

    /// Returns the binlog files, oldest first.
    pub fn binlogs(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(&self.data).into_iter().flatten().flatten();
        let is_log = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            name.strip_prefix("binlog.").is_some_and(|number| number.parse::<u64>().is_ok())
        };
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_log).collect();
        files.sort();
        files
    }

    /// Returns the total size of the relay logs.
    pub fn relay_log_bytes(&self) -> u64 {
        let entries = std::fs::read_dir(&self.data).into_iter().flatten().flatten();
        let logs = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("relay."));
        logs.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
    }

    /// Returns whether the general log is enabled.
    pub fn keeps_general_log(&self) -> bool {
        self.settings.general_log
    }

    /// Returns the path of the general log.
    pub fn general_log(&self) -> PathBuf {
        self.data.join("general.log")
    }

    /// Waits until the server responds to a query.
    pub async fn wait_until_responding(&self) -> Result<()> {
        self.wait_for_response(Duration::from_secs(60)).await
    }

    async fn wait_for_response(&self, within: Duration) -> Result<()> {
        let mut db = self.root(Duration::from_secs(2));
        let what = format!("{self} to respond");
        let answered = wait::until(&what, within, async || {
            if self.process().is_none_or(|p| p.ended()) {
                Some(false)
            } else {
                db.exec("SELECT 1").await.ok().map(|()| true)
            }
        });
        if answered.await? {
            Ok(())
        } else {
            Err(anyhow!("{self} exited while starting:\n{}", tail(&self.log)))
        }
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub async fn kill(&self) -> Result<()> {
        let process = self.process().with_context(|| format!("{self} is not running"))?;
        process.kill()?;
        process.wait_end(Duration::from_secs(10)).await
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process().with_context(|| format!("{self} is not running"))?.signal(signal)
    }

    /// Returns the most recently started process.
    pub fn process(&self) -> Option<Arc<Proc>> {
        self.process_guard().clone()
    }

    /// Returns whether the server refuses ordinary writes; `None` if it does not respond.
    pub async fn is_read_only(&self) -> Option<bool> {
        let value = self.root(Duration::from_secs(2)).value(self.flavor().read_only_query()).await.ok()??;
        Some(value != "0")
    }

    /// Returns the replica status of the first channel.
    pub async fn replica_status(&self) -> Option<ReplicaStatus> {
        self.channels().await.into_iter().next()
    }

    /// Returns the status of each channel; empty if the server does not respond.
    pub async fn channels(&self) -> Vec<ReplicaStatus> {
        let rows = self.root(Duration::from_secs(2)).named_rows(self.flavor().replica_status()).await;
        rows.unwrap_or_default().iter().map(ReplicaStatus::read).collect()
    }

    /// Makes a server that has just started writable, as the production guide tells operators to do.
    pub async fn make_writable(&self) -> Result<()> {
        self.admin(&["SET GLOBAL read_only=OFF"]).await
    }

    /// Runs statements as root.
    pub async fn admin(&self, statements: &[&str]) -> Result<()> {
        let mut db = self.root(Duration::from_secs(30));
        for statement in statements {
            let shown = statement.split("PASSWORD").next().unwrap_or_default();
            db.exec(statement).await.with_context(|| format!("{self}: {shown}"))?;
        }
        Ok(())
    }

    fn process_guard(&self) -> std::sync::MutexGuard<'_, Option<Arc<Proc>>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Display for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "server {} ({} {})", self.number, self.flavor(), self.address())
    }
}
