//! The HTTP port: checks for load balancers, health, metrics, the API as JSON, and orchestrator's words.
//!
//! The clients' thread serves it. `/api/v1` calls the very routes of the gRPC port, in process: who answers, limits, request ids
//! and the audit trail are the same.

mod call;
mod certificates;
mod checks;
mod events;
mod joined;
mod json;
pub mod metrics;
mod orchestrator;
mod page;
mod refused;
mod site;

use std::sync::{Arc, Mutex};

use axum::{
    Router, middleware,
    routing::{any, get},
};
use tokio::net::TcpListener;
use tonic::{service::Routes, transport::Server};

use crate::{
    api::{BoundedListener, Guests, backend::Backend},
    wire::{Files, Secured},
};

/// The port, opened and not served yet.
pub struct Port {
    /// Where it listens.
    pub listener: std::net::TcpListener,
    /// Its certificates, if it has any.
    pub tls: Option<Files>,
    /// Connections at once.
    pub connections: usize,
    /// What browsers may call this node by, besides its addresses and `localhost`.
    pub names: Vec<String>,
    /// Whether checks are answered by the last epoch known while this node knows no leader.
    pub answers_alone: bool,
    /// Whether orchestrator's words may change something, which they do by GET.
    pub changes_by_get: bool,
    /// What the node knows of itself.
    pub gauge: metrics::Gauge,
}

/// What every request finds.
struct Inside {
    node: Arc<dyn Backend>,
    /// The API's services, behind their limits.
    api: Routes,
    /// The open connections of the port.
    connections: Guests,
    names: Vec<String>,
    answers_alone: bool,
    changes_by_get: bool,
    seen: checks::Sight,
    gauge: metrics::Gauge,
    phases: Arc<Mutex<metrics::Phases>>,
    last: metrics::Last,
}

impl Port {
    /// Serves it for as long as this is waited for.
    pub async fn serve(self, node: Arc<dyn Backend>, api: Routes) -> anyhow::Result<()> {
        let Self { listener, tls, connections, names, answers_alone, changes_by_get, gauge } = self;
        let bounded = BoundedListener::new(TcpListener::from_std(listener)?, "the HTTP port", connections);
        let phases = Arc::<Mutex<metrics::Phases>>::default();
        tokio::spawn(metrics::follow(node.clone(), phases.clone()));
        let (seen, last) = Default::default();
        let inside = Inside {
            node,
            api,
            connections: bounded.guests(),
            names,
            answers_alone,
            changes_by_get,
            seen,
            gauge,
            phases,
            last,
        };
        let routes = routes(Arc::new(inside));
        let served = Server::builder().accept_http1(true).add_routes(bounded.noting(Routes::from(routes)));
        match tls.map(certificates::shown).transpose()? {
            Some(shown) => served.serve_with_incoming(Secured::new(bounded, shown)).await?,
            None => served.serve_with_incoming(bounded).await?,
        }
        Ok(())
    }
}

fn routes(inside: Arc<Inside>) -> Router {
    let guarded = Router::new()
        .route("/api/v1/events", get(events::watch))
        .route("/api/v1/{service}/{method}", any(call::answer))
        .layer(middleware::from_fn_with_state(inside.clone(), site::guard));
    guarded
        .route("/api/{*words}", get(orchestrator::answer))
        .route("/primary/{cluster}/{server}", get(checks::primary))
        .route("/replica/{cluster}/{server}", get(checks::replica))
        .route("/health/live", get(checks::live))
        .route("/health/ready", get(checks::ready))
        .route("/health/leader", get(checks::leader))
        .route("/metrics", get(metrics::show))
        .merge(page::routes())
        .fallback(refused::no_such_page)
        .with_state(inside)
}
