//! Opens the ports and the log, starts the tasks of a node, and stops them on a signal.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use futures::FutureExt as _;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::watch,
};
use tonic::{service::RoutesBuilder, transport::Server};

use super::{
    credentials, gauges, reload, renewal,
    settings::{
        authorization_rules, channels, client_tls, heartbeat_tables, limits, marker_policy, raft_options,
    },
    systemd,
};
use crate::{
    act::publisher,
    actors,
    base::ports::{
        Ports, copier::CopySettings, fleet_thread::FleetThread, host::SystemHost, peers::GrpcPeers,
        servers::SqlServers,
    },
    exchange::peer::{PeerHandler, service::PeerApi},
    observe::node_health,
    serve::{backend::NodeBackend, formation, listed_servers, observe_mode, readings::Readings},
};
use quorate_api as api;
use quorate_authorization as authorization;
use quorate_config::{self as config, Config};
use quorate_executor::{Executor, ExecutorOptions};
use quorate_proto::node::v1::peer_server::PeerServer;
use quorate_raft::Raft;
use quorate_session::keyring::{DEFAULT_SET, Keyring};
use quorate_web as web;
use quorate_wire::TlsIncoming;

/// Connection limit of the node port: three from each other node, plus headroom for short-lived connections.
const NODE_CONNECTIONS: usize = 512;
/// HTTP/2 flow-control windows of the node port, per stream and per connection. They are large because
/// snapshots are pipelined.
const NODE_STREAM_WINDOW: u32 = 1 << 20;
const NODE_CONNECTION_WINDOW: u32 = 2 << 20;
/// Keepalive interval and timeout of the node port, so that the connections of a node that has vanished are
/// closed.
const NODE_KEEPALIVE: Duration = Duration::from_secs(5);
/// Maximum number of concurrent streams per connection to the node port.
const NODE_STREAMS: u32 = 512;

/// Runs a node until it receives SIGTERM or SIGINT, or Raft fails. With `observe_only` the node never changes
/// a server.
pub async fn run(config: Config, observe_only: bool) -> anyhow::Result<()> {
    // Install the handler first, because SIGHUP terminates a process that has none.
    let hangups = signal(SignalKind::hangup()).context("cannot install a SIGHUP handler")?;
    let options = raft_options(&config);
    let limits = limits(&config);
    // Bind the ports first, so that a port in use is reported before the data directory is touched.
    let node_port = bind_node(&config).await?;
    let client_tls = client_tls(&config);
    let client_cert = client_tls.as_ref().map(|tls| tls.cert.clone());
    let client_port = api::bind(&config.listen.client.to_string(), client_tls.is_some()).await?;
    let http_port = bind_http(&config).await?;
    let raft = Raft::open(options).await?;
    let keyring = credentials::keyring(&config, &raft);
    let (reloaded, configs) = watch::channel(config.clone());
    let sink_endpoints = Arc::new(publisher::SinkEndpoints::from_config(&config));
    let gauge = gauges::collector(&raft, config.data_dir.clone(), client_cert.clone());
    let ports = ports(
        &config,
        &raft,
        keyring.clone(),
        (configs.clone(), gauge.clone()),
        sink_endpoints.clone(),
        observe_only,
    )?;
    let actors = actors::start(ports);
    super::log_time::start(&raft, &actors.context);
    let backend = Arc::new(NodeBackend {
        raft: raft.clone(),
        context: actors.context.clone(),
        views: actors.observer.views(),
        observer: actors.observer.clone(),
        leader: actors.leader.clone(),
        discovery: actors.discovery.clone(),
        leader_id: follow_leader(&raft),
        readings: Arc::new(Readings::on_current_runtime()),
    });
    actors.context.start_on_fleet_thread(backend.clone().refresh_problems());
    actors.context.start_on_fleet_thread(backend.clone().record_problems());
    actors.context.start_on_fleet_thread(super::log_aliases::follow(actors.context.clone()));
    actors.context.start_on_fleet_thread(backend.clone().track_own_reach());
    actors.context.start_on_fleet_thread(backend.clone().track_reach_of_voters());
    actors.context.start(backend.clone().record_group_events());
    actors.context.start(backend.clone().follow_datacenters());
    systemd::start_notifications(&raft, &actors, config.peers.clone());
    renewal::watch_files(&raft, client_cert.clone());
    actors.context.start_on_fleet_thread(credentials::follow(keyring, configs.clone(), actors.clone()));
    publisher::publish(actors.context.clone(), sink_endpoints.clone());
    if observe_only {
        tracing::warn!("started with --observe-only: this node will not change any server");
    }
    tokio::spawn(node_health::log_changes(actors.context.clone()));
    tokio::spawn(observe_mode::observe(backend.clone(), observe_only));
    let (stop, stopping) = watch::channel(false);
    let peers = tokio::spawn(serve_peers(
        raft.clone(),
        actors.peer_handler,
        backend.clone(),
        node_port,
        stopping.clone(),
    ));
    let rules = authorization::SharedRules::new(authorization_rules(&config));
    tokio::spawn(backend.clone().warn_of_outdated_address());
    tokio::spawn(formation::form_group(raft.clone(), backend.clone(), config.peers.clone()));
    tokio::spawn(listed_servers::adopt_listed(backend.clone(), configs.clone()));
    tokio::spawn(reload::on_hangup(hangups, config.clone(), sink_endpoints, rules.clone(), reloaded));
    let http_service = http_port.map(|listener| {
        http_service_of(web::Port {
            listener,
            tls: client_tls.clone(),
            connections: limits.connections,
            names: config.listen.names(),
            answers_alone: config.listen.http_without_leader == config::WithoutLeader::Last,
            changes_by_get: config.listen.http_changes_by_get,
            gauge,
        })
    });
    let clients = tokio::spawn(async move {
        api::serve_reloadable(
            backend,
            client_port,
            client_tls.as_ref(),
            limits,
            stopping,
            rules,
            http_service,
        )
        .await
    });
    tracing::info!(node = config.node_id, group = config.group, client = %config.listen.client, "serving");
    let (why, has_failed) = tokio::select! {
        signal = stop_signal() => (signal, false),
        obstacle = super::old_group::found(&actors.context) => (obstacle.to_string(), true),
        error = raft.stopped() => (format!("raft stopped: {error}"), true),
    };
    tracing::info!(why, "stopping");
    transfer_leadership(&raft).await;
    let _ = stop.send(true);
    let _ = tokio::time::timeout(Duration::from_secs(3), async { (peers.await, clients.await) }).await;
    raft.shutdown().await;
    match has_failed {
        true => anyhow::bail!(why),
        false => Ok(()),
    }
}

/// Builds the production ports: Raft, gRPC to the other nodes, MySQL sessions and the local machine.
fn ports(
    config: &Config,
    raft: &Raft,
    keyring: Arc<Keyring>,
    report_sources: (watch::Receiver<Config>, web::metrics::Gauge),
    sink_endpoints: Arc<publisher::SinkEndpoints>,
    observe_only: bool,
) -> anyhow::Result<Ports> {
    let default = &keyring.sets()[DEFAULT_SET];
    let executor = Executor::new(ExecutorOptions {
        group: config.group.clone(),
        node: config.node_id,
        account: default.account.clone(),
        replication: default.replication.clone(),
        channels: channels(raft),
        nodes: raft.membership().nodes.keys().copied().collect(),
    })
    .with_keyring(keyring.clone())
    .with_state(Arc::new({
        let raft = raft.clone();
        move |read| raft.read(|state| read(state))
    }))
    .with_marker_policy(marker_policy(raft))
    .with_heartbeat_tables(heartbeat_tables(raft));
    let host = SystemHost::new(executor.stall_detector(), sink_endpoints)
        .reporting(report_sources)
        .holding_upgrade(config.hold_upgrade)
        .with_fleet_thread(FleetThread::start().context("cannot start the fleet thread")?);
    Ok(Ports {
        log: Arc::new(raft.clone()),
        peers: Arc::new(GrpcPeers::new(raft.clone())),
        servers: Arc::new(
            SqlServers::new(executor, keyring, config.node_id, observe_only)
                .with_copier(CopySettings::from_config(config)),
        ),
        host: Arc::new(host),
    })
}

async fn bind_node(config: &Config) -> anyhow::Result<TcpListener> {
    let address = &config.listen.node;
    let listener = TcpListener::bind(address.to_string())
        .await
        .with_context(|| format!("cannot open the node port at {address} (key `listen.node`)"))?;
    api::log_bound_address("node", &address.to_string(), &listener);
    if config.tls.node().is_none() && listener.local_addr().is_ok_and(|bound| !bound.ip().is_loopback()) {
        tracing::warn!(
            "THE NODE PORT {address} IS OPEN TO THE NETWORK WITHOUT TLS: anyone who can reach it can \
             act as a node. Set `tls.node_ca`, `tls.node_cert` and `tls.node_key`"
        );
    }
    Ok(listener)
}

/// Binds the HTTP port, if one is configured.
async fn bind_http(config: &Config) -> anyhow::Result<Option<std::net::TcpListener>> {
    let Some(address) = &config.listen.http else { return Ok(None) };
    let listener = TcpListener::bind(address.to_string())
        .await
        .with_context(|| format!("cannot open the HTTP port at {address} (key `listen.http`)"))?;
    api::log_bound_address("HTTP", &address.to_string(), &listener);
    if config.tls.client().is_none() && listener.local_addr().is_ok_and(|bound| !bound.ip().is_loopback()) {
        tracing::warn!(
            "the HTTP port {address} is open to the network without TLS: responses and passwords can \
             be intercepted. Set `tls.client_ca`, `tls.client_cert` and `tls.client_key`, or put a \
             TLS proxy in front of it"
        );
    }
    Ok(Some(listener.into_std()?))
}

/// Wraps the HTTP port so that it runs on the thread that serves API clients.
fn http_service_of(port: web::Port) -> api::ExtraServer {
    Box::new(move |node, api| {
        async move {
            if let Err(error) = port.serve(node, api).await {
                tracing::error!("the HTTP port has stopped serving: {error:#}");
            }
        }
        .boxed()
    })
}

async fn serve_peers(
    raft: Raft,
    handler: PeerHandler,
    backend: Arc<NodeBackend>,
    listener: TcpListener,
    mut stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let peer =
        PeerServer::with_interceptor(PeerApi { raft: raft.clone(), peer_handler: handler }, raft.gate());
    let mut server = Server::builder()
        .http2_keepalive_interval(Some(NODE_KEEPALIVE))
        .http2_keepalive_timeout(Some(NODE_KEEPALIVE))
        .max_concurrent_streams(NODE_STREAMS)
        .initial_stream_window_size(NODE_STREAM_WINDOW)
        .initial_connection_window_size(NODE_CONNECTION_WINDOW);
    let bounded_listener = api::BoundedListener::new(listener, "the node port", NODE_CONNECTIONS);
    let mut routes = RoutesBuilder::from(api::peer_routes(backend, raft.gate()));
    routes.add_service(raft.grpc_service()).add_service(peer);
    let router = server.add_routes(bounded_listener.track_requests(routes.routes()));
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    match raft.server_tls() {
        Some(tls) => {
            router.serve_with_incoming_shutdown(TlsIncoming::new(bounded_listener, tls), stopped).await?
        }
        None => router.serve_with_incoming_shutdown(bounded_listener, stopped).await?,
    }
    Ok(())
}

/// Returns a channel with the current leader's id, for the API.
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

/// Transfers leadership to the most up-to-date voter before a clean shutdown, so that the group does not wait
/// for an election.
async fn transfer_leadership(raft: &Raft) {
    if !raft.leadership().borrow().is_leader {
        return;
    }
    let status = raft.status();
    let reachable_voters =
        status.peers.iter().filter(|(id, p)| !p.is_failing() && status.membership.voters.contains(id));
    let Some((to, _)) = reachable_voters.max_by_key(|(_, p)| p.matched) else { return };
    let transfer = tokio::time::timeout(Duration::from_secs(1), raft.transfer_leader(*to));
    if !matches!(transfer.await, Ok(Ok(()))) {
        tracing::info!(
            to,
            "could not transfer leadership before shutdown; the group will elect a new leader"
        );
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
