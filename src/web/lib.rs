//! The HTTP port: load balancer checks, health checks, metrics, the web UI, the JSON API and orchestrator's
//! endpoints.
//!
//! The port runs on the thread that serves clients. `/api/v1` calls the gRPC port's services in process, so
//! forwarding to the leader, limits, request ids and the audit log are the same on both ports.

mod caller;
mod certificates;
mod checks;
mod csrf;
mod error;
mod events;
mod json;
mod json_api;
pub mod metrics;
mod orchestrator;
mod page;
mod session;

use std::sync::{Arc, Mutex};

use axum::{
    Router, middleware,
    routing::{any, get, post},
};
use tokio::net::TcpListener;
use tonic::{service::Routes, transport::Server};

use quorate_api::{BoundedListener, Connections, backend::Backend};
use quorate_wire::{CertificateFiles, TlsIncoming};

/// The most requests at a time on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// The HTTP port, bound but not yet served.
pub struct Port {
    pub listener: std::net::TcpListener,
    /// The TLS certificate files, or `None` for plain HTTP.
    pub tls: Option<CertificateFiles>,
    /// Maximum number of open connections.
    pub connections: usize,
    /// Host names under which browsers may reach this node, in addition to IP addresses and `localhost`.
    pub names: Vec<String>,
    /// Whether load balancer checks are answered from the last known epoch while this node knows no leader.
    pub answers_alone: bool,
    /// Whether orchestrator's endpoints may make changes, which they do on GET requests.
    pub changes_by_get: bool,
    /// The source of this node's own metrics.
    pub gauge: metrics::Gauge,
}

/// State shared by all request handlers.
struct HttpState {
    node: Arc<dyn Backend>,
    /// The gRPC services, with their request limits applied.
    api: Routes,
    /// The open connections of the port.
    connections: Connections,
    names: Vec<String>,
    answers_alone: bool,
    changes_by_get: bool,
    replica_cache: checks::ReplicaCache,
    gauge: metrics::Gauge,
    phases: Arc<Mutex<metrics::Phases>>,
    last_scrape: metrics::ScrapeCache,
    sessions: session::Sessions,
}

impl Port {
    /// Serves the port until the future is dropped.
    pub async fn serve(self, node: Arc<dyn Backend>, api: Routes) -> anyhow::Result<()> {
        let Self { listener, tls, connections, names, answers_alone, changes_by_get, gauge } = self;
        let sessions = session::Sessions::new(listener.local_addr()?.port(), tls.is_some());
        let bounded = BoundedListener::new(TcpListener::from_std(listener)?, "the HTTP port", connections);
        let phases = Arc::<Mutex<metrics::Phases>>::default();
        tokio::spawn(metrics::follow(node.clone(), phases.clone()));
        let (replica_cache, last_scrape) = Default::default();
        let state = HttpState {
            node,
            api,
            connections: bounded.connections(),
            names,
            answers_alone,
            changes_by_get,
            replica_cache,
            gauge,
            phases,
            last_scrape,
            sessions,
        };
        let routes = routes(Arc::new(state));
        let server = Server::builder()
            .accept_http1(true)
            .max_concurrent_streams(STREAMS_MAX)
            .add_routes(bounded.track_requests(Routes::from(routes)));
        match tls.map(certificates::reloading_config).transpose()? {
            Some(tls_config) => server.serve_with_incoming(TlsIncoming::new(bounded, tls_config)).await?,
            None => server.serve_with_incoming(bounded).await?,
        }
        Ok(())
    }
}

fn routes(state: Arc<HttpState>) -> Router {
    let guarded = Router::new()
        .route("/api/v1/caller", get(caller::handle))
        .route("/api/v1/events", get(events::watch))
        .route(session::PATH, post(session::handle).delete(session::handle))
        .route("/api/v1/{service}/{method}", any(json_api::handle))
        .layer(middleware::from_fn_with_state(state.clone(), session::resume))
        .layer(middleware::from_fn_with_state(state.clone(), csrf::guard));
    guarded
        .route(
            "/api/{*words}",
            get(orchestrator::handle).layer(middleware::from_fn(error::reject_unknown_api_path)),
        )
        .route("/primary/{cluster}/{server}", get(checks::primary))
        .route("/replica/{cluster}/{server}", get(checks::replica))
        .route("/health/live", get(checks::live))
        .route("/health/ready", get(checks::ready))
        .route("/health/leader", get(checks::leader))
        .route("/metrics", get(metrics::handle))
        .merge(page::routes())
        .fallback(error::not_found)
        .with_state(state)
}
