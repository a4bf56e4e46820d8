//! `quorate proxy`: a TCP proxy that routes applications to a cluster's primary or replicas.
//!
//! The proxy watches the nodes through the client API (`watch`) and caches what they last reported (`state`),
//! so it keeps routing to the last known primary when all nodes are down. A connection is routed once
//! (`connection`), and its bytes are then forwarded unchanged (`forward`). The proxy closes a connection only
//! when its server is replaced, taken out of service or dead. A listener with the option `move-sessions` follows
//! the MySQL protocol instead (`protocol`), and continues its sessions on the next primary (`session`). Either kind holds back
//! a primary's answers until its counters show that a replica has acknowledged the commits (`verify`).

mod accept;
mod connection;
mod connection_table;
mod dial;
pub mod entry;
mod facts;
mod files;
#[cfg(test)]
mod fixtures;
mod forward;
mod handshake;
mod health;
mod hold;
mod http;
mod keepalive;
mod listener;
mod node;
mod packet;
pub mod protocol;
mod route;
mod session;
mod snapshot;
mod socket_activation;
mod spec;
mod state;
mod verify;
mod watch;
mod workers;

use std::{num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use self::{
    accept::ListenerSet,
    files::FileBudget,
    listener::SharedResources,
    spec::{ListenerSpec, Verify},
    state::ProxyState,
    verify::{Account, NO_ACCOUNT, Verifier},
    workers::Workers,
};
use quorate_model::address::Address;

/// The minimum of `--hold`. With less, a connection to a healthy server could time out.
const HOLD_MIN: Duration = Duration::from_secs(1);

/// The command-line options of the proxy.
#[derive(Debug, Clone)]
pub struct Options {
    /// Listeners, each `ADDRESS=CLUSTER[:replicas][,OPTION...]`.
    pub listen: Vec<String>,
    /// A file with further listeners, one per line.
    pub config: Option<PathBuf>,
    /// How long a client waits for a server to become available.
    pub hold: Duration,
    /// The maximum number of clients that wait at once.
    pub held_max: usize,
    /// The number of forwarding threads. The default is one per CPU.
    pub threads: Option<NonZeroUsize>,
    /// The address of the HTTP port for health checks and metrics.
    pub http: Option<Address>,
    /// The database account that verifies commits.
    pub user: String,
    /// The file with its password. `None` means that the proxy has no account.
    pub password_file: Option<PathBuf>,
    /// The CA with which that account verifies the servers.
    pub server_ca: Option<PathBuf>,
}

/// A node's name and its gRPC channel.
pub type Endpoint = (String, Channel);

/// The nodes to watch, and how to call them.
#[derive(Clone)]
pub struct Nodes {
    /// The endpoints: the name and the gRPC channel of each node.
    pub ways: Vec<Endpoint>,
    /// The value of the `authorization` header, if the nodes require a password.
    pub login: Option<MetadataValue<Ascii>>,
    /// The longest wait for one response.
    pub timeout: Duration,
}

/// Returns the proxy's account. Fails if it has none, and a node says that a listener needs one.
async fn load_account(
    options: &Options,
    specs: &[ListenerSpec],
    nodes: &Nodes,
) -> anyhow::Result<Option<Account>> {
    if let Some(file) = &options.password_file {
        return Account::new(options.user.clone(), file.clone(), options.server_ca.clone()).map(Some);
    }
    let verifying = specs.iter().filter(|spec| spec.verify != Verify::Off).map(|spec| spec.cluster.as_str());
    match watch::find_verified(nodes.clone(), verifying.collect()).await {
        Some(cluster) => {
            anyhow::bail!("{cluster} uses semi-sync, so its commits must be verified, but {NO_ACCOUNT}")
        }
        None => Ok(None),
    }
}

/// Runs the proxy until SIGTERM or SIGINT. `nodes` is called again on SIGHUP, because certificates and
/// passwords may have changed. `certificate` is the client certificate that it reads, whose expiry is reported.
async fn run(
    options: Options,
    nodes: impl Fn() -> anyhow::Result<Nodes>,
    certificate: Option<PathBuf>,
) -> anyhow::Result<()> {
    let specs = spec::load(&options.listen, options.config.as_deref())?;
    anyhow::ensure!(
        !specs.is_empty(),
        "no listeners are configured; pass --listen ADDRESS=CLUSTER or --config FILE"
    );
    anyhow::ensure!(
        options.hold >= HOLD_MIN,
        "--hold must be at least 1s, to leave time for connecting to a server"
    );
    let (mut reload, mut terminate, mut interrupt) =
        (signal(SignalKind::hangup())?, signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    files::raise_limit();
    let (first_nodes, workers) = (nodes()?, Workers::start(options.threads)?);
    let files = FileBudget::new(specs.len(), first_nodes.ways.len());
    let account = load_account(&options, &specs, &first_nodes).await?;
    let state = Arc::new(ProxyState::new(Verifier::new(account, options.hold)));
    let shared = Arc::new(SharedResources::new(options.hold, options.held_max, files));
    let mut listeners = ListenerSet::new(state.clone(), workers, shared.clone());
    listeners.configure(specs).await?;
    let watch = |nodes| {
        state.set_client_expiry(certificate.as_deref().and_then(quorate_wire::certificates::expiry_of_file));
        watch::start(&state, nodes)
    };
    let mut watchers = watch(first_nodes);
    tokio::spawn(health::supervise(state.clone(), shared));
    tokio::spawn(verify::supervise(state.clone()));
    if let Some(address) = &options.http {
        http::serve(address, state.clone()).await?;
    }
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            _ = reload.recv() => {
                let reloaded = async {
                    let (specs, nodes) = (spec::load(&options.listen, options.config.as_deref())?, nodes()?);
                    load_account(&options, &specs, &nodes).await?;
                    listeners.configure(specs).await?;
                    anyhow::Ok(nodes)
                };
                match reloaded.await.context("reload failed; the previous configuration stays in effect") {
                    Ok(nodes) => watchers = watch(nodes),
                    Err(error) => tracing::error!("{error:#}"),
                }
            }
        }
    }
    drop(watchers);
    listeners.close();
    Ok(())
}
