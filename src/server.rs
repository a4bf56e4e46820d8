//! The daemon: joins the parts and decides nothing.
//!
//! `observer` sees, `reporter` carries verdicts to the leader, `leader` starts recoveries, `reconciler` keeps the records and
//! the desired state, `driver` carries a recovery out, `fencer` fences returned primaries, `peer` answers other nodes: these are the `actors` of a node, and
//! know the world by its `ports` only. `backend` answers the API.

pub mod actors;
pub mod backend;
pub mod discovery;
pub mod driver;
pub mod fencer;
mod files;
mod gauges;
pub mod group;
mod isolation;
pub mod journal;
pub mod leader;
mod manager;
mod marks;
pub mod observer;
pub mod observing;
pub mod pause_point;
pub mod peer;
pub mod ports;
mod pre_hooks;
pub mod publisher;
mod reconciler;
mod reload;
mod renewal;
pub mod reporter;
pub mod rescue;
pub mod tools;

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use futures::FutureExt as _;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::watch,
};
use tonic::{service::RoutesBuilder, transport::Server};

use self::{
    backend::NodeBackend,
    peer::{Answers, service::PeerApi},
    ports::{Ports, host::Machine, peers::GrpcPeers, servers::SqlServers},
};
use crate::{
    api,
    config::{self, Config},
    core::analysis::checks::grants,
    executor::{Channels, Executor, ExecutorOptions},
    model::server::ServerId,
    proto::node::v1::peer_server::PeerServer,
    raft::{NodeTls, Options, Profile, Raft},
    rights,
    session::{Account, Secret, Tls},
    web,
    wire::Secured,
};

/// Connections to the node port: three from each other node, and some for those that come and go.
const NODE_CONNECTIONS: usize = 512;
/// What another node may send ahead in one stream, and in all of a connection's together: snapshots are pipelined.
const NODE_STREAM_WINDOW: u32 = 1 << 20;
const NODE_CONNECTION_WINDOW: u32 = 2 << 20;
/// A connection to the node port that is silent for so long is asked whether it lives, and closed where it says nothing for as
/// long again: a node that vanished leaves nothing behind.
const NODE_SILENCE: Duration = Duration::from_secs(5);
/// Streams of one connection to the node port.
const NODE_STREAMS: u32 = 512;

/// Runs a node until it is told to stop. `observe_only`: it changes no server, whatever it is asked.
pub async fn run(config: Config, observe_only: bool) -> anyhow::Result<()> {
    // First of all, because SIGHUP ends a process that has no handler for it.
    let hangups = signal(SignalKind::hangup()).context("SIGHUP cannot be handled")?;
    let options = raft_options(&config);
    let limits = limits(&config);
    // The ports first: a taken port is said before the data directory is touched.
    let node_port = bind_node(&config).await?;
    let client_tls = client_tls(&config);
    let client_cert = client_tls.as_ref().map(|tls| tls.cert.clone());
    let client_port = api::bind(&config.listen.client.to_string(), client_tls.is_some()).await?;
    let http_port = bind_http(&config).await?;
    let raft = Raft::open(options).await?;
    let account = server_account(&config);
    let replication = replication_account(&config);
    let passwords =
        renewal::Passwords { servers: account.password.clone(), replication: replication.password.clone() };
    let outlets = Arc::new(publisher::Outlets::of(&config));
    let actors = actors::start(ports(&config, &raft, (account, replication), outlets.clone(), observe_only));
    let backend = Arc::new(NodeBackend {
        raft: raft.clone(),
        tools: actors.tools.clone(),
        views: actors.observer.views(),
        observer: actors.observer.clone(),
        leader: actors.leader.clone(),
        discovery: actors.discovery.clone(),
        leads: follow_leader(&raft),
    });
    manager::inform(&raft, &actors);
    renewal::follow(&raft, &actors, config.clone(), passwords, client_cert.clone());
    publisher::publish(actors.tools.clone(), outlets.clone());
    if observe_only {
        tracing::warn!("started with --observe-only: this node changes no server");
    }
    tokio::spawn(observing::observe(backend.clone(), observe_only));
    let (stop, stopping) = watch::channel(false);
    let peers =
        tokio::spawn(serve_peers(raft.clone(), actors.answers, backend.clone(), node_port, stopping.clone()));
    let rules = rights::SharedRules::new(rules(&config));
    tokio::spawn(reload::on_hangup(hangups, config.clone(), outlets, rules.clone()));
    let beside = http_port.map(|listener| {
        served_beside(web::Port {
            listener,
            tls: client_tls.clone(),
            connections: limits.connections,
            names: config.listen.names(),
            answers_alone: config.listen.http_without_leader == config::WithoutLeader::Last,
            changes_by_get: config.listen.http_changes_by_get,
            gauge: gauges::of(&raft, config.data_dir.clone(), client_cert),
        })
    });
    let clients = tokio::spawn(async move {
        api::serve_reloadable(backend, client_port, client_tls.as_ref(), limits, stopping, rules, beside)
            .await
    });
    tracing::info!(node = config.node_id, group = config.group, client = %config.listen.client, "serving");
    let why = tokio::select! {
        why = stop_signal() => why,
        why = raft.stopped() => format!("raft stopped: {why}"),
    };
    tracing::info!(why, "stopping");
    hand_over(&raft).await;
    let _ = stop.send(true);
    let _ = tokio::time::timeout(Duration::from_secs(3), async { (peers.await, clients.await) }).await;
    raft.shutdown().await;
    match why.starts_with("raft stopped") {
        true => anyhow::bail!(why),
        false => Ok(()),
    }
}

/// The world as the daemon knows it: Raft, the node port, MySQL's protocol, this machine.
fn ports(
    config: &Config,
    raft: &Raft,
    (account, replication): (Account, Account),
    outlets: Arc<publisher::Outlets>,
    observe_only: bool,
) -> Ports {
    let executor = Executor::new(ExecutorOptions {
        group: config.group.clone(),
        node: config.node_id,
        account: account.clone(),
        replication,
        channels: channels(config, raft),
        nodes: raft.membership().nodes.keys().copied().collect(),
    });
    let host = Arc::new(Machine::new(executor.pulse(), outlets));
    Ports {
        log: Arc::new(raft.clone()),
        peers: Arc::new(GrpcPeers::new(raft.clone())),
        servers: Arc::new(SqlServers::new(executor, account, config.node_id, observe_only)),
        host,
    }
}

/// How replicas are encrypted: this node's file, and policy by the name of a cluster.
fn channels(config: &Config, raft: &Raft) -> Channels {
    let raft = raft.clone();
    let by_policy = move |server: &ServerId| {
        raft.read(|state| {
            let cluster = state.cluster_of(server)?;
            let wishes = &state.policy.replication_tls;
            wishes.get(cluster.name()).or_else(|| wishes.get(&cluster.id.0)).copied()
        })
    };
    Channels {
        wish: config.replication.tls,
        options: config.replication.tls_options(),
        hinder: Some(grants::hinder),
        by_policy: Some(Arc::new(by_policy)),
        ..Channels::default()
    }
}

fn raft_options(config: &Config) -> Options {
    let mut options = Options::new(config.node_id, config.group.clone(), config.data_dir.clone());
    options.profile = match config.profile {
        config::Profile::Lan => Profile::Lan,
        config::Profile::Wan => Profile::Wan,
    };
    options.tls = config.tls.node().map(|pem| NodeTls { ca: pem.ca, cert: pem.cert, key: pem.key });
    options.node_addr = config.listen.node_advertised().to_string();
    options.client_addr = config.listen.client_advertised().to_string();
    options.datacenter = config.datacenter.clone();
    options
}

/// Clients get at most half of the files that this process may have open, at both ports together: the servers, the other
/// nodes and the log need theirs.
fn limits(config: &Config) -> api::Limits {
    let asked = config.limits.client_connections;
    let ports = if config.listen.http.is_some() { 2 } else { 1 };
    let connections = asked.min(files::most() / 2 / ports);
    if connections < asked {
        tracing::warn!(
            connections,
            "`limits.client_connections` is {asked}, but the system lets this process open too few files"
        );
    }
    api::Limits { connections, streams: config.limits.client_streams }
}

fn client_tls(config: &Config) -> Option<api::ClientTls> {
    config.tls.client().map(|pem| api::ClientTls { ca: Some(pem.ca), cert: pem.cert, key: pem.key })
}

fn server_account(config: &Config) -> Account {
    let servers = &config.servers;
    let tls = match servers.tls {
        config::ServerTls::Off => Tls::Off,
        config::ServerTls::Required => Tls::Required {
            ca: servers.tls_ca.clone(),
            identity: servers.tls_cert.clone().zip(servers.tls_key.clone()),
            host_name: None,
            check_name: servers.tls_check_names,
        },
    };
    Account { user: servers.user.clone(), password: Secret::new(servers.password.reveal()), tls }
}

fn replication_account(config: &Config) -> Account {
    Account::plain(config.replication.user.clone(), config.replication.password.reveal())
}

async fn bind_node(config: &Config) -> anyhow::Result<TcpListener> {
    let address = &config.listen.node;
    let listener = TcpListener::bind(address.to_string())
        .await
        .with_context(|| format!("the node port cannot be opened at {address} (key `listen.node`)"))?;
    api::tell_where("node", &address.to_string(), &listener);
    if config.tls.node().is_none() && listener.local_addr().is_ok_and(|bound| !bound.ip().is_loopback()) {
        tracing::warn!(
            "THE NODE PORT {address} IS OPEN TO THE NETWORK WITHOUT TLS: whoever reaches it can act as a node. \
             Set `tls.node_ca`, `tls.node_cert` and `tls.node_key`"
        );
    }
    Ok(listener)
}

fn rules(config: &Config) -> rights::Rules {
    let config::Rights { admins, operators, viewers, operators_of, users_file, proxy_header, proxies } =
        config.rights.clone();
    let proxy_header = proxy_header.map(|name| name.to_ascii_lowercase());
    rights::Rules { admins, operators, viewers, operators_of, users_file, proxy_header, proxies }
}

/// The HTTP port, where the file names one.
async fn bind_http(config: &Config) -> anyhow::Result<Option<std::net::TcpListener>> {
    let Some(address) = &config.listen.http else { return Ok(None) };
    let listener = TcpListener::bind(address.to_string())
        .await
        .with_context(|| format!("the HTTP port cannot be opened at {address} (key `listen.http`)"))?;
    api::tell_where("HTTP", &address.to_string(), &listener);
    if config.tls.client().is_none() && listener.local_addr().is_ok_and(|bound| !bound.ip().is_loopback()) {
        tracing::warn!(
            "the HTTP port {address} is open to the network without TLS: who is on the way can read what it shows, and \
             passwords. Set `tls.client_ca`, `tls.client_cert` and `tls.client_key`, or put a proxy with TLS before it"
        );
    }
    Ok(Some(listener.into_std()?))
}

/// As the clients' thread takes it.
fn served_beside(port: web::Port) -> api::Beside {
    Box::new(move |node, api| {
        async move {
            if let Err(error) = port.serve(node, api).await {
                tracing::error!("the HTTP port is not served: {error:#}");
            }
        }
        .boxed()
    })
}

async fn serve_peers(
    raft: Raft,
    answers: Answers,
    backend: Arc<NodeBackend>,
    listener: TcpListener,
    mut stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let peer = PeerServer::with_interceptor(PeerApi { raft: raft.clone(), answers }, raft.gate());
    let mut server = Server::builder()
        .http2_keepalive_interval(Some(NODE_SILENCE))
        .http2_keepalive_timeout(Some(NODE_SILENCE))
        .max_concurrent_streams(NODE_STREAMS)
        .initial_stream_window_size(NODE_STREAM_WINDOW)
        .initial_connection_window_size(NODE_CONNECTION_WINDOW);
    let bounded_listener = api::BoundedListener::new(listener, "the node port", NODE_CONNECTIONS);
    let mut all = RoutesBuilder::from(api::peer_routes(backend, raft.gate()));
    all.add_service(raft.grpc_service()).add_service(peer);
    let served = server.add_routes(bounded_listener.noting(all.routes()));
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    match raft.server_tls() {
        Some(shown) => {
            served.serve_with_incoming_shutdown(Secured::new(bounded_listener, shown), stopped).await?
        }
        None => served.serve_with_incoming_shutdown(bounded_listener, stopped).await?,
    }
    Ok(())
}

/// Mirrors who leads for the API.
fn follow_leader(raft: &Raft) -> watch::Receiver<Option<u64>> {
    let mut leadership = raft.leadership();
    let (tx, rx) = watch::channel(leadership.borrow().leader);
    tokio::spawn(async move {
        while leadership.changed().await.is_ok() {
            let leader = leadership.borrow_and_update().leader;
            tx.send_if_modified(|now| std::mem::replace(now, leader) != leader);
        }
    });
    rx
}

/// A leader that stops on purpose hands over, so that nobody waits for an election.
async fn hand_over(raft: &Raft) {
    if !raft.leadership().borrow().is_leader {
        return;
    }
    let status = raft.status();
    let best =
        status.peers.iter().filter(|(id, p)| p.trouble.is_none() && status.membership.voters.contains(id));
    let Some((to, _)) = best.max_by_key(|(_, p)| p.matched) else { return };
    let transfer = tokio::time::timeout(Duration::from_secs(1), raft.transfer_leader(*to));
    if !matches!(transfer.await, Ok(Ok(()))) {
        tracing::info!(to, "leadership was not handed over");
    }
}

async fn stop_signal() -> String {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => "SIGTERM".into(),
        _ = interrupt.recv() => "SIGINT".into(),
    }
}

#[cfg(test)]
mod tests;
