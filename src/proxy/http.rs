//! The proxy's HTTP port: health checks and Prometheus metrics.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::Context;
use axum::{
    Router,
    extract::State,
    http::{StatusCode, header::CONNECTION},
    middleware::map_response,
    response::Response,
    routing::get,
};
use tokio::{
    io::{DuplexStream, copy_bidirectional},
    net::TcpListener,
    sync::Semaphore,
    task::JoinHandle,
    time::timeout,
};

use super::{
    listener::Listener,
    protocol::Reason,
    state::{NodeHealth, ProxyState},
};
use quorate_model::address::Address;
use quorate_wire::metrics::{CONTENT_TYPE, Scrape, unix_seconds};

/// The most open connections. They must not take the files of the applications.
const CONNECTIONS_MAX: usize = 8;
/// How long a connection stays open, so that idle ones cannot keep a health check out for long.
const CONNECTION_TIME: Duration = Duration::from_secs(2);

/// The port, with few and short connections.
struct Bounded {
    socket: TcpListener,
    room: Arc<Semaphore>,
}

impl axum::serve::Listener for Bounded {
    type Io = DuplexStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (DuplexStream, SocketAddr) {
        let permit = self.room.clone().acquire_owned().await;
        let (mut stream, from) = axum::serve::Listener::accept(&mut self.socket).await;
        let (served, mut relayed) = tokio::io::duplex(64 << 10);
        tokio::spawn(async move {
            let _permit = permit;
            timeout(CONNECTION_TIME, copy_bidirectional(&mut stream, &mut relayed)).await
        });
        (served, from)
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

/// Binds the port and serves it until the returned task is aborted.
pub async fn serve(address: &Address, state: Arc<ProxyState>) -> anyhow::Result<JoinHandle<()>> {
    let socket = TcpListener::bind((address.host.as_str(), address.port)).await;
    let socket = socket.with_context(|| format!("cannot listen on {address}"))?;
    let router = Router::new()
        .route("/health/live", get(|| async { "alive\n" }))
        .route("/health/ready", get(ready))
        .route("/metrics", get(metrics))
        .layer(map_response(async |response: Response| ([(CONNECTION, "close")], response)))
        .with_state(state);
    Ok(tokio::spawn(async move {
        if let Err(error) =
            axum::serve(Bounded { socket, room: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }, router).await
        {
            tracing::error!("the HTTP server stopped: {error}");
        }
    }))
}

/// Reports ready if every listener currently has a server to route to, on which the proxy's account does not fail.
async fn ready(State(state): State<Arc<ProxyState>>) -> (StatusCode, String) {
    let problem = |listener: Arc<Listener>| {
        let (at, first) =
            (&listener.spec.address, listener.route().borrow().groups.concat().into_iter().next());
        let Some(server) = first else { return Some(format!("{at} has no server available\n")) };
        // While a primary is merely down, the proxy must go on taking clients, to hold them for the next one.
        let gate = listener.gate(&server).filter(|_| state.is_verified(&listener.spec.cluster))?;
        let why = gate.obstacle().filter(|why| why.is_about_account)?;
        Some(format!("{at} cannot verify commits on {server}: {why}\n"))
    };
    let unavailable: Vec<String> = state.listeners().into_iter().filter_map(problem).collect();
    match unavailable.is_empty() {
        true => (StatusCode::OK, "ready\n".to_owned()),
        false => (StatusCode::SERVICE_UNAVAILABLE, unavailable.concat()),
    }
}

async fn metrics(State(state): State<Arc<ProxyState>>) -> ([(&'static str, &'static str); 1], String) {
    ([("content-type", CONTENT_TYPE)], scrape(&state).into_text())
}

/// The metrics of the listeners at one address. After a reload, the old listener lives on for as long as it
/// has connections.
#[derive(Default)]
struct Totals {
    routed: u64,
    refused: u64,
    ended: u64,
    unverified: u64,
    received: u64,
    sent: u64,
    waiting: usize,
    open: BTreeMap<String, usize>,
    /// `None` if the listeners only forward bytes.
    moved: Option<u64>,
    unmoved: BTreeMap<&'static str, u64>,
}

impl Totals {
    fn add(&mut self, listener: &Listener) {
        self.routed += listener.counts.routed.load(Relaxed);
        self.refused += listener.counts.refused.load(Relaxed);
        self.ended += listener.counts.ended.load(Relaxed);
        self.unverified += listener.counts.unverified.load(Relaxed);
        let (received, sent) = listener.connections.total_bytes();
        self.received += received;
        self.sent += sent;
        self.waiting += listener.waiting();
        if let Some(sessions) = &listener.sessions {
            *self.moved.get_or_insert(0) += sessions.moved.load(Relaxed);
            for reason in Reason::ALL {
                *self.unmoved.entry(reason.label()).or_default() += sessions.unmoved(reason);
            }
        }
        for (server, count) in listener.connections.servers() {
            *self.open.entry(server.to_string()).or_default() += count;
        }
    }
}

fn scrape(state: &ProxyState) -> Scrape {
    let mut listeners: BTreeMap<(String, String), Totals> = BTreeMap::new();
    for listener in state.listeners() {
        let key = (listener.spec.address.to_string(), listener.spec.cluster.clone());
        listeners.entry(key).or_default().add(&listener);
    }
    let mut scrape = Scrape::default();
    for ((at, cluster), totals) in &listeners {
        let labels = [("listener", at.as_str()), ("cluster", cluster.as_str())];
        let mut counter = |name, help, value| scrape.counter(name, help, &labels, value);
        counter(
            "quorate_proxy_connections_total",
            "Connections that were routed to a server.",
            totals.routed,
        );
        let help = "Connections refused because no server was available in time or a limit was reached.";
        counter("quorate_proxy_refused_connections_total", help, totals.refused);
        let help = "Connections closed because their server was replaced or is dead.";
        counter("quorate_proxy_ended_connections_total", help, totals.ended);
        let help =
            "Connections closed because an answer may have confirmed a commit that no replica acknowledged.";
        counter("quorate_proxy_unverified_connections_total", help, totals.unverified);
        counter("quorate_proxy_received_bytes_total", "Bytes from clients.", totals.received);
        counter("quorate_proxy_sent_bytes_total", "Bytes to clients.", totals.sent);
        if let Some(moved) = totals.moved {
            let help = "Sessions that continued on a new connection.";
            counter("quorate_proxy_moved_sessions_total", help, moved);
        }
        for (reason, count) in &totals.unmoved {
            let help = "Sessions closed because they could not be moved whole, by reason.";
            let labels = [labels[0], labels[1], ("reason", *reason)];
            scrape.counter("quorate_proxy_unmoved_sessions_total", help, &labels, *count);
        }
        let help = "Connections waiting for a server.";
        scrape.gauge("quorate_proxy_waiting_connections", help, &labels, totals.waiting as f64);
        for (server, count) in &totals.open {
            let labels = [labels[0], labels[1], ("server", server.as_str())];
            scrape.gauge("quorate_proxy_connections", "Open connections, by server.", &labels, *count as f64);
        }
    }
    // A listener that has replaced another one at its address comes later.
    let of_listener = |listener: Arc<Listener>| {
        Some((listener.spec.address.to_string(), listener.sessions.as_ref()?.settings().tls.expiry?))
    };
    let mut expiries: BTreeMap<_, _> = state.listeners().into_iter().filter_map(of_listener).collect();
    expiries.extend(state.client_expiry().map(|expiry| ("client".to_owned(), expiry)));
    for (certificate, expiry) in expiries {
        let help =
            "Expiry of a listener's certificate, or of the `client` certificate for the nodes, in Unix time.";
        scrape.gauge(
            "quorate_proxy_certificate_end_timestamp_seconds",
            help,
            &[("certificate", &certificate)],
            unix_seconds(expiry),
        );
    }
    let help = "Readings of a primary's semi-sync counters.";
    scrape.counter("quorate_proxy_readings_total", help, &[], state.verifier.readings.load(Relaxed));
    for (cluster, gates) in state.gates() {
        let (labels, all) = ([("cluster", cluster.as_str())], gates.all());
        let help = "Whether the primary's answers are verified; 0 while the nodes have it on record as not protected.";
        let is_verifying = u8::from(all.iter().any(|gate| gate.is_verifying()));
        scrape.gauge("quorate_proxy_verifying", help, &labels, is_verifying.into());
        let help = "Answers that wait for their verification.";
        let held: usize = all.iter().map(|gate| gate.held_answers()).sum();
        scrape.gauge("quorate_proxy_held_answers", help, &labels, held as f64);
        let help = "Servers that deny the proxy's account, or 1 if it has none.";
        scrape.gauge("quorate_proxy_account_faults", help, &labels, gates.faults().len() as f64);
    }
    for (cluster, epoch) in state.epochs() {
        let help = "Primary epoch of the cluster; increases with each change of primary.";
        scrape.gauge("quorate_proxy_primary_epoch", help, &[("cluster", &cluster)], epoch as f64);
    }
    for (node, health) in state.nodes() {
        let (help, is_connected) =
            ("Whether the proxy is connected to the node.", u8::from(health != NodeHealth::Unreachable));
        scrape.gauge("quorate_proxy_node_heard", help, &[("node", &node)], is_connected.into());
    }
    scrape
}
