//! Serves the client port, with TLS, health checks, reflection and limits.
//!
//! The client port and the HTTP port share a dedicated thread, so that neither a flood of requests nor an
//! event sent to ten thousand streams can delay a recovery.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::{oneshot, watch},
};
use tonic::{
    service::{Routes, RoutesBuilder},
    transport::Server,
};
use tonic_health::server::HealthReporter;

use super::{
    backend::Backend,
    bounded_listener::BoundedListener,
    call::{Port, authentication::Authenticator},
    dispatcher::Dispatcher,
    limit::{Guards, Permits, limited},
    mount_services,
    node_client::NodeClient,
};
use quorate_authorization as authorization;
use quorate_wire::{CertificateFiles, ReloadableTls, TlsIncoming, accept};

/// The maximum number of open HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 128;
/// The HTTP/2 flow control windows of a stream and of a connection. They limit how much unread data a client
/// can make this node buffer.
const STREAM_WINDOW: u32 = 256 << 10;
const CONNECTION_WINDOW: u32 = 512 << 10;
/// The interval between pings on an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// A connection is closed if a ping gets no response within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The services that are reported as healthy only while there is a leader.
const NEEDS_LEADER: [&str; 7] = [
    "quorate.v1.Arrange",
    "quorate.v1.Recovery",
    "quorate.v1.Reseeds",
    "quorate.v1.Credentials",
    "quorate.v1.Operations",
    "quorate.v1.Policy",
    "quorate.v1.Topology",
];
/// The services that any node can serve without a leader.
const NEEDS_NO_LEADER: [&str; 3] = ["", "quorate.v1.Events", "quorate.v1.Nodes"];

/// The limits on concurrent clients (`limits` in the node's configuration file).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of connections.
    pub connections: usize,
    /// The maximum number of streams and long polls, over all connections.
    pub streams: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connections: 1_024, streams: 16_384 }
    }
}

/// Starts another server on the client thread. The function gets the backend, and the API routes behind the
/// same limits.
pub type ExtraServer = Box<dyn FnOnce(Arc<dyn Backend>, Routes) -> BoxFuture<'static, ()> + Send>;

/// The reason why the client port cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port is in use, or the address does not belong to this machine.
    #[error("cannot open the client port at {address} (key `listen.client`)")]
    Bind {
        address: String,
        #[source]
        source: io::Error,
    },
    /// The port's certificates cannot be read, or do not match.
    #[error("cannot load the certificates of the client port: {what}")]
    Certificates {
        /// The file and the reason.
        what: String,
    },
    /// The client thread could not be started, or panicked.
    #[error("the thread that serves the client port at {address} failed")]
    Thread {
        address: String,
        #[source]
        source: io::Error,
    },
    /// The protobuf descriptors that are built into the program are invalid.
    #[error("cannot start gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The gRPC transport failed.
    #[error("the client port at {address} failed")]
    Transport {
        address: String,
        #[source]
        source: tonic::transport::Error,
    },
}

/// Opens the client port. Logs a warning if the port is reachable beyond loopback without TLS.
pub async fn bind(address: &str, tls: bool) -> Result<TcpListener, ListenError> {
    let listener = TcpListener::bind(address)
        .await
        .map_err(|source| ListenError::Bind { address: address.to_owned(), source })?;
    log_bound_address("client", address, &listener);
    let bound = listener.local_addr();
    if !tls && bound.is_ok_and(|bound: SocketAddr| !bound.ip().is_loopback()) {
        tracing::warn!(
            "THE CLIENT PORT {address} IS OPEN TO THE NETWORK WITHOUT TLS: anyone who can reach it \
             can replace primaries. Set `tls.client_ca`, `tls.client_cert` and `tls.client_key`, or \
             listen on 127.0.0.1"
        );
    }
    Ok(listener)
}

/// Logs the address that a port was bound to, if it differs from the configured one. A name such as
/// `localhost` can resolve to several addresses, and clients can connect only to the one that was bound.
pub fn log_bound_address(port: &str, address: &str, listener: &TcpListener) {
    if let Some(bound) = listener.local_addr().ok().filter(|bound| bound.to_string() != address) {
        tracing::info!("the {port} port {address} is listening only on {bound}");
    }
}

/// Serves the client port, and the extra server in `beside`, until `stop` becomes true or its sender is
/// dropped.
pub async fn serve(
    backend: Arc<dyn Backend>,
    listener: TcpListener,
    tls: Option<&CertificateFiles>,
    limits: Limits,
    stop: watch::Receiver<bool>,
    rights: authorization::Rules,
    beside: Option<ExtraServer>,
) -> Result<(), ListenError> {
    serve_reloadable(backend, listener, tls, limits, stop, authorization::SharedRules::new(rights), beside)
        .await
}

/// Serves the ports like [`serve`], with rules that the caller can replace at any time.
pub async fn serve_reloadable(
    backend: Arc<dyn Backend>,
    listener: TcpListener,
    tls: Option<&CertificateFiles>,
    limits: Limits,
    stop: watch::Receiver<bool>,
    rights: authorization::SharedRules,
    beside: Option<ExtraServer>,
) -> Result<(), ListenError> {
    let address = listener.local_addr().map(|a| a.to_string()).unwrap_or_default();
    let broken = |source| ListenError::Thread { address: address.clone(), source };
    let listener = listener.into_std().map_err(broken)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(broken)?;
    let (tls, node_client) = (tls.cloned(), Handle::current());
    let port = ClientThread {
        backend,
        tls,
        limits,
        node_runtime: node_client,
        address: address.clone(),
        rights,
        extra_server: beside,
    };
    let (mut done, ended) = oneshot::channel();
    let work = move || {
        crate::worker_thread::give_way();
        let served = runtime.block_on(async {
            tokio::select! {
                served = port.serve(listener, stop) => Some(served),
                () = done.closed() => None,
            }
        });
        // Open client connections are dropped without waiting for them.
        runtime.shutdown_background();
        let _ = served.map(|served| done.send(served));
    };
    std::thread::Builder::new().name("clients".to_owned()).spawn(work).map_err(broken)?;
    ended.await.unwrap_or_else(|_| Err(broken(io::Error::other("the thread panicked"))))
}

/// The settings of the client thread.
struct ClientThread {
    backend: Arc<dyn Backend>,
    tls: Option<CertificateFiles>,
    limits: Limits,
    node_runtime: Handle,
    address: String,
    rights: authorization::SharedRules,
    extra_server: Option<ExtraServer>,
}

impl ClientThread {
    async fn serve(
        self,
        listener: std::net::TcpListener,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), ListenError> {
        let Self { backend, tls, limits, node_runtime: node_client, address, rights, extra_server: beside } =
            self;
        let listener = TcpListener::from_std(listener)
            .map_err(|source| ListenError::Thread { address: address.clone(), source })?;
        let fail = |source| ListenError::Transport { address: address.clone(), source };
        let mut server = Server::builder()
            .max_concurrent_streams(STREAMS_MAX)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT));
        let shown = tls.map(load_tls).transpose()?;
        let (reporter, health) = tonic_health::server::health_reporter();
        tokio::spawn(follow_health(reporter, backend.leader()));
        let applied = relayed(backend.applied());
        let backend = Arc::new(NodeClient::new(backend, node_client));
        let places = Permits::for_clients(limits.streams);
        let dispatcher = Dispatcher {
            backend: backend.clone(),
            applied,
            requests: backend.request_state(),
            port: Port::Clients,
            rules: Some(rights.clone()),
            confirmation: Default::default(),
        };
        let services = mount_services(dispatcher);
        if let Some(beside) = beside {
            let http = authorization::Port::Http { open: shown.is_none() };
            let entry = Some(Arc::new(Authenticator::new(http, rights.clone())));
            let rules = Guards { places: Some(places.clone()), guests: None, entry };
            tokio::spawn(beside(backend, limited(services.clone(), rules)));
        }
        let mut all = RoutesBuilder::from(services);
        all.add_service(health)
            .add_service(reflection_builder().build_v1()?)
            .add_service(reflection_builder().build_v1alpha()?);
        let bounded_listener = BoundedListener::new(listener, "the client port", limits.connections);
        let entry = Some(Arc::new(Authenticator::new(authorization::Port::Client, rights)));
        let rules = Guards { places: Some(places), guests: Some(bounded_listener.connections()), entry };
        let served = server.add_routes(limited(all.routes(), rules));
        let stopped = async move {
            let _sender_gone = stop.wait_for(|stop| *stop).await;
        };
        match shown {
            Some(shown) => {
                served.serve_with_incoming_shutdown(TlsIncoming::new(bounded_listener, shown), stopped).await
            }
            None => served.serve_with_incoming_shutdown(bounded_listener, stopped).await,
        }
        .map_err(fail)
    }
}

/// Relays a watch channel to this thread, so that its many receivers are woken here and not on the sender's
/// thread.
fn relayed(mut from: watch::Receiver<u64>) -> watch::Receiver<u64> {
    let (to, relayed) = watch::channel(*from.borrow_and_update());
    tokio::spawn(async move {
        while from.changed().await.is_ok() {
            to.send_replace(*from.borrow_and_update());
        }
    });
    relayed
}

/// Loads the port's TLS configuration, and reloads it whenever the files change.
fn load_tls(files: CertificateFiles) -> Result<ReloadableTls, ListenError> {
    let certificates = |what: String| ListenError::Certificates { what };
    let pems = files.read().map_err(|error| certificates(error.to_string()))?;
    let current = ReloadableTls::new(pems.listener().map_err(certificates)?);
    tokio::spawn(accept::reload_on_change(files, pems, current.clone(), "the client port"));
    Ok(current)
}

/// Updates the health service: services that need a leader are reported as not serving while there is none.
async fn follow_health(reporter: HealthReporter, mut leader: watch::Receiver<Option<u64>>) {
    use tonic_health::ServingStatus::{NotServing, Serving};
    for service in NEEDS_NO_LEADER {
        reporter.set_service_status(service, Serving).await;
    }
    loop {
        let has_leader = leader.borrow_and_update().is_some();
        for service in NEEDS_LEADER {
            reporter.set_service_status(service, if has_leader { Serving } else { NotServing }).await;
        }
        if leader.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the reflection service. It lists the public API, but not the services that nodes use among
/// themselves.
fn reflection_builder() -> tonic_reflection::server::Builder<'static> {
    let public = NEEDS_LEADER.into_iter().chain(NEEDS_NO_LEADER).filter(|name| !name.is_empty());
    public.chain(["grpc.health.v1.Health"]).fold(
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(quorate_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET),
        |builder, name| builder.with_service_name(name),
    )
}
