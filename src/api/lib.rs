//! The gRPC API `quorate.v1`: the services over a [`backend::Backend`], errors with machine-readable reasons,
//! forwarding to the leader, health and reflection. This module converts, routes and formats; `core` decides
//! what is allowed.

mod arrange;
pub mod backend;
mod bounded_listener;
mod call;
mod confirmation;
mod convert;
mod credentials;
mod dispatcher;
mod drain;
mod drill;
mod events;
mod export;
mod forward;
mod forwarded;
mod limit;
mod listener;
mod lists;
mod node_client;
mod nodes;
mod operations;
mod pages;
mod policy;
mod readiness;
mod recovery;
mod reseeds;
mod retirement;
mod set_primary;
mod status;
mod topology;
mod worker_thread;

pub use self::{
    bounded_listener::{BoundedListener, Connections, StreamPermit},
    call::authentication::AuthenticationRequired,
    convert::conditions::unmet_conditions,
    listener::{ExtraServer, Limits, ListenError, bind, log_bound_address, serve, serve_reloadable},
    status::{DOMAIN, ErrorInfo, error_info},
};
pub use self::{call::authentication::Admitted, limit::DeferredBudget, worker_thread::WorkerThread};
/// The PEM files of the client port.
pub use quorate_wire::CertificateFiles as ClientTls;

use std::sync::Arc;

use tokio::runtime::Handle;
use tonic::service::{Interceptor, InterceptorLayer, Routes, RoutesBuilder};

use self::{backend::Backend, call::Port, dispatcher::Dispatcher, node_client::NodeClient};
use quorate_proto::v1::{
    arrange_server::ArrangeServer, credentials_server::CredentialsServer, events_server::EventsServer,
    nodes_server::NodesServer, operations_server::OperationsServer, policy_server::PolicyServer,
    recovery_server::RecoveryServer, reseeds_server::ReseedsServer, topology_server::TopologyServer,
};

pub use quorate_proto::REQUEST_BYTES_MAX;
/// The maximum size of a response.
pub const RESPONSE_BYTES_MAX: usize = 32 << 20;

macro_rules! mount {
    ($routes:expr, $dispatcher:expr, $($server:ident: $module:ident::$service:ident),* $(,)?) => { $(
        $routes.add_service(
            $server::new($module::$service { dispatcher: $dispatcher.clone() })
                .max_decoding_message_size(REQUEST_BYTES_MAX)
                .max_encoding_message_size(RESPONSE_BYTES_MAX),
        );
    )* };
}

/// Returns the client services for the node port, to which other nodes forward their clients' calls. `gate`
/// admits only members of the group.
pub fn peer_routes<G>(backend: Arc<dyn Backend>, gate: G) -> Routes
where
    G: Interceptor + Clone + Send + Sync + 'static,
{
    let applied = backend.applied();
    let backend: Arc<dyn Backend> = match Handle::try_current() {
        Ok(node_runtime) => Arc::new(NodeClient::new(backend, node_runtime)),
        Err(_) => backend,
    };
    let routes = mount_services(Dispatcher {
        requests: backend.request_state(),
        backend,
        applied,
        port: Port::Nodes,
        rules: None,
        confirmation: Default::default(),
    });
    let routes = Routes::from(forwarded::on_own_thread(routes.into_axum_router()));
    let limited = limit::limited(
        routes,
        limit::Guards { places: Some(limit::Permits::for_nodes()), ..Default::default() },
    );
    Routes::from(limited.into_axum_router().layer(InterceptorLayer::new(gate)))
}

fn mount_services(dispatcher: Dispatcher) -> Routes {
    let mut routes = RoutesBuilder::default();
    mount!(
        routes,
        dispatcher,
        TopologyServer: topology::Topology,
        RecoveryServer: recovery::Recovery,
        OperationsServer: operations::Operations,
        PolicyServer: policy::PolicyService,
        NodesServer: nodes::Nodes,
        EventsServer: events::Events,
        ArrangeServer: arrange::Arrange,
        ReseedsServer: reseeds::Reseeds,
        CredentialsServer: credentials::Credentials,
    );
    routes.routes()
}
