//! One Quorate node: its configuration file, directories and process.

use crate::{
    certificates,
    net::{Net, NetHost},
    preload::{self, FaultControls},
    process::{Proc, ProcessSpec},
    product::Product,
    reseed::DatabaseHosts,
    run_dir::RunDir,
    sql::{QUORATE, REPL},
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The binary and settings shared by all nodes of a group.
#[derive(Clone)]
pub struct NodeSpec {
    /// The binary.
    pub product: Product,
    /// The binary of an earlier release, with which the nodes start if it is set.
    pub previous: Option<PathBuf>,
    /// TLS on both ports.
    pub tls: bool,
    /// TLS to the servers, verified against the run's CA.
    pub servers_tls: bool,
    /// Whether to configure an HTTP port, which old releases do not support.
    pub http: bool,
    /// The round trip between the nodes, if the network is delayed. It selects the profile.
    pub rtt: Option<Duration>,
    /// Extra environment variables.
    pub env: Vec<(String, String)>,
    /// The hosts that the copy command works on, if the run reseeds a server.
    pub database_hosts: Option<DatabaseHosts>,
}

impl NodeSpec {
    /// Returns settings without TLS, HTTP or extra environment.
    pub fn plain(product: &Product) -> NodeSpec {
        NodeSpec {
            product: product.clone(),
            previous: None,
            tls: false,
            servers_tls: false,
            http: false,
            rtt: None,
            env: Vec::new(),
            database_hosts: None,
        }
    }
}

/// The group's name in every node's configuration file.
const GROUP: &str = "chaos";

/// The round trip from which the manual recommends the profile `wan`.
const WAN_FROM: Duration = Duration::from_millis(10);

/// A node of the group.
pub struct Node {
    pub id: u64,
    /// IP address and network namespace.
    pub host: NetHost,
    node_port: u16,
    client_port: u16,
    http_port: u16,
    dir: PathBuf,
    spec: NodeSpec,
    /// Whether the node runs the earlier release.
    runs_previous: AtomicBool,
    /// Injects faults into the node's clocks and fsync calls, if the scenario needs that.
    fault_controls: Option<FaultControls>,
    process: Mutex<Option<Arc<Proc>>>,
    has_left: AtomicBool,
}

impl Node {
    /// Writes the node's configuration file and starts it.
    pub async fn start(run: &RunDir, net: &Net, spec: &NodeSpec, id: u64, name: &str) -> Result<Node> {
        let host = net.allocate_host(run).await?;
        let (node_port, client_port, http_port) = (net.port(7101), net.port(7201), net.port(7301));
        let dir = run.path().join(format!("{name}-node{id}"));
        std::fs::create_dir_all(&dir)?;
        for (file, account) in [("servers.password", QUORATE), ("replication.password", REPL)] {
            std::fs::write(dir.join(file), account.password)?;
        }
        let mut spec = spec.clone();
        let uses_preload = spec.env.iter().any(|(name, _)| name == preload::PRELOAD);
        let fault_controls = uses_preload.then(|| FaultControls::create(&dir.join("dials"))).transpose()?;
        if uses_preload {
            spec.env.push((preload::FILE.to_string(), dir.join("dials").display().to_string()));
        }
        let node = Node {
            id,
            host,
            node_port,
            client_port,
            http_port,
            dir,
            runs_previous: AtomicBool::new(spec.previous.is_some()),
            spec,
            fault_controls,
            process: Mutex::new(None),
            has_left: AtomicBool::new(false),
        };
        std::fs::write(node.config_file(), node.config()?)?;
        node.launch(run)?;
        Ok(node)
    }

    /// Starts the process (again) on the same file and data directory.
    pub fn launch(&self, run: &RunDir) -> Result<()> {
        self.launch_with(run, &[])
    }

    /// Starts the process with further flags for `quorate serve`.
    pub fn launch_with(&self, run: &RunDir, flags: &[&str]) -> Result<()> {
        let mut args = vec!["serve".into(), "--config".into(), self.config_file().into()];
        args.extend(flags.iter().map(std::ffi::OsString::from));
        let start = ProcessSpec {
            name: format!("node {}", self.id),
            program: self.program().clone(),
            args,
            env: self.spec.env.clone(),
            log: self.log(),
            namespace: self.host.namespace,
        };
        *self.process_guard() = Some(Arc::new(Proc::start(run, start)?));
        Ok(())
    }

    fn program(&self) -> &PathBuf {
        match &self.spec.previous {
            Some(old) if self.runs_previous.load(Ordering::Relaxed) => old,
            _ => &self.spec.product.program,
        }
    }

    /// Stops the node as an upgrade would, if it runs, and restarts it on the same data with the earlier release or the
    /// one under test.
    pub async fn change_release(&self, run: &RunDir, to_old: bool) -> Result<()> {
        if self.is_running() {
            self.signal(Signal::TERM)?;
            self.process().context("no process")?.wait_end(Duration::from_secs(30)).await?;
        }
        self.runs_previous.store(to_old, Ordering::Relaxed);
        self.launch(run)
    }

    /// Makes the node hold the feature level from its next start on.
    pub fn hold_upgrade(&self) -> Result<()> {
        let folder = self.dir.join("conf.d");
        std::fs::create_dir_all(&folder)?;
        Ok(std::fs::write(folder.join("upgrade.toml"), "hold_upgrade = true\n")?)
    }

    fn config(&self) -> Result<String> {
        let tls = match self.spec.tls {
            true => certificates::section(&self.dir, self.id, GROUP, self.host.ip)?,
            false => "plaintext = true\n".to_owned(),
        };
        let servers_tls = match self.spec.servers_tls {
            true => {
                let ca = certificates::issue(&self.dir, "servers", &["a-node".into()])?.ca;
                format!("tls = \"required\"\ntls_ca = \"{}\"\n", ca.display())
            }
            false => String::new(),
        };
        let http = match self.spec.http {
            true => format!("http = \"{}\"\n", self.http_endpoint()),
            false => String::new(),
        };
        let reseed = match self.spec.database_hosts.as_ref().map(DatabaseHosts::copy_command) {
            Some(command) if !command.is_empty() => format!("\n[reseed]\ncommand = {command:?}\n"),
            _ => String::new(),
        };
        let Node { id, host: place, node_port, client_port, dir, .. } = self;
        let (ip, dir) = (place.ip, dir.display());
        let profile = if self.spec.rtt.is_some_and(|rtt| rtt >= WAN_FROM) { "wan" } else { "lan" };
        let (servers, replication) = (QUORATE.user, REPL.user);
        Ok(format!(
            "node_id = {id}\ngroup = \"{GROUP}\"\ndata_dir = \"{dir}/data\"\nprofile = \"{profile}\"\n\n\
             [listen]\nnode = \"{ip}:{node_port}\"\nclient = \"{ip}:{client_port}\"\n{http}\n\
             [tls]\n{tls}\n\
             [servers]\nuser = \"{servers}\"\npassword_file = \"{dir}/servers.password\"\n{servers_tls}\n\
             [replication]\nuser = \"{replication}\"\npassword_file = \"{dir}/replication.password\"\n{reseed}"
        ))
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn config_file(&self) -> PathBuf {
        self.dir.join("quorate.toml")
    }

    /// Returns the path of the node's log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("node.log")
    }

    /// Returns the node's argument for `nodes init`.
    pub fn member_arg(&self) -> String {
        format!("{}={}:{}", self.id, self.host.ip, self.node_port)
    }

    /// Returns the client address, for `--endpoint`.
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.host.ip, self.client_port)
    }

    /// Returns the HTTP address, which is served only if the run enables HTTP.
    pub fn http_endpoint(&self) -> String {
        format!("{}:{}", self.host.ip, self.http_port)
    }

    /// Returns the port on which other nodes connect.
    pub fn node_port(&self) -> u16 {
        self.node_port
    }

    /// Returns the address for other nodes.
    pub fn node_endpoint(&self) -> String {
        format!("{}:{}", self.host.ip, self.node_port)
    }

    /// Returns the controls for the node's clocks and fsync calls.
    pub fn fault_controls(&self) -> Result<&FaultControls> {
        self.fault_controls
            .as_ref()
            .with_context(|| format!("node {} was started without the preload library", self.id))
    }

    /// Returns the most recently started process.
    pub fn process(&self) -> Option<Arc<Proc>> {
        self.process_guard().clone()
    }

    /// Returns whether the process exists.
    pub fn is_running(&self) -> bool {
        self.process().is_some_and(|p| !p.ended())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process().with_context(|| format!("node {} is not running", self.id))?.signal(signal)
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub async fn kill(&self) -> Result<()> {
        let process = self.process().with_context(|| format!("node {} is not running", self.id))?;
        process.kill()?;
        process.wait_end(Duration::from_secs(10)).await
    }

    /// Returns whether the node is a running member of the group. Wiped and frozen nodes are not.
    pub fn is_member(&self) -> bool {
        let runs = |process: Arc<Proc>| !process.ended() && process.state() != Some('T');
        self.process().is_some_and(runs) && !self.has_left.load(Ordering::Relaxed)
    }

    /// Marks the node as no longer a member, so that the harness stops querying it.
    pub fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
    }

    /// Undoes [`Node::leave`].
    pub fn come_back(&self) {
        self.has_left.store(false, Ordering::Relaxed);
    }

    /// Deletes the data directory, as a lost disk would. The harness stops querying the node.
    pub fn wipe(&self) -> Result<()> {
        self.leave();
        std::fs::remove_dir_all(self.data_dir()).context("wipe the data directory")
    }

    fn process_guard(&self) -> std::sync::MutexGuard<'_, Option<Arc<Proc>>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
