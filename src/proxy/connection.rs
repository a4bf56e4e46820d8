//! The lifecycle of one client connection: it waits for an available server, and is then forwarded until
//! either side closes or the server is replaced.

use std::{
    future::Future,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::{AbortRegistration, Abortable};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, Interest, Ready},
    net::{TcpStream, UnixStream},
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    dial::{Dial, ServerConnection},
    files::FilePermit,
    forward::{End, forward},
    handshake,
    listener::{ConnectionGuard, Listener},
    packet,
    route::Route,
    session,
    spec::Target,
};
use quorate_model::address::Address;

/// A client that is not routed within this time counts towards the limit of waiting clients.
const HOLD_AFTER: Duration = Duration::from_millis(50);
/// The initial delay before failed servers are retried. It doubles, because many clients may be waiting for
/// one dead server.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(50);
pub(crate) const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long to wait for a replica's greeting before trying another replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection to the candidate is kept ready. A server closes it after `connect_timeout`, which is
/// at least 2 s.
const STANDBY_MAX: Duration = Duration::from_millis(1_500);
/// How long one attempt waits for the proxy's own session on the primary.
const ADMISSION_TIMEOUT: Duration = Duration::from_millis(500);

/// A client's connection.
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Waits until the socket is ready or closed.
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send;
    /// Returns the PROXY protocol header that identifies this client.
    fn introduction(&self) -> String;

    fn is_unix_socket(&self) -> bool {
        false
    }
}

impl ClientStream for TcpStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::proxy_header(self.peer_addr().ok().zip(self.local_addr().ok()))
    }
}

impl ClientStream for UnixStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::proxy_header(None)
    }

    fn is_unix_socket(&self) -> bool {
        true
    }
}

/// A server connection that has been registered for a client.
pub struct Routed {
    pub address: Address,
    pub server: TcpStream,
    pub guard: ConnectionGuard,
    pub registration: AbortRegistration,
}

/// The reason why a client was not routed.
enum RouteError {
    /// The limit of waiting clients is reached.
    TooMany,
    /// No server became available within the hold time.
    TimedOut,
    /// The client disconnected.
    Disconnected,
}

/// Routes a client and forwards its traffic until the connection closes.
pub(crate) async fn serve_client<C: ClientStream + 'static>(
    mut client: C,
    listener: Arc<Listener>,
    permit: FilePermit,
) {
    let (mut last_error, permit) = (String::new(), Arc::new(permit));
    match route_client(&client, &listener, &permit, &mut last_error).await {
        Ok(routed) => {
            listener.counts.routed.fetch_add(1, Relaxed);
            if let Some(sessions) = listener.sessions.clone() {
                return Box::pin(session::serve(client, routed, listener, sessions, permit)).await;
            }
            let Routed { address, mut server, guard, registration } = routed;
            let forwarding = forward(&mut client, &mut server, &guard.traffic, listener.checkpoint(&address));
            if matches!(Abortable::new(forwarding, registration).await, Err(_) | Ok(Ok(End::Drained))) {
                listener.counts.ended.fetch_add(1, Relaxed);
            }
            let (bytes_from_client, _) = guard.traffic.read();
            drop((client, guard));
            if bytes_from_client == 0 {
                handshake::finish(server).await;
            }
        }
        Err(RouteError::Disconnected) => {}
        Err(refused) => {
            listener.counts.refused.fetch_add(1, Relaxed);
            let (code, text) = error_code_and_message(&refused, &listener, &last_error);
            let _ = client.write_all(&packet::error(code, &text)).await;
            let _ = client.shutdown().await;
        }
    }
}

fn error_code_and_message(refused: &RouteError, listener: &Listener, last_error: &str) -> (u16, String) {
    let (target, cluster) = (&listener.spec.target, &listener.spec.cluster);
    match refused {
        RouteError::TooMany => (
            packet::ER_CON_COUNT_ERROR,
            format!("quorate proxy: too many connections are waiting for a {target} of {cluster}"),
        ),
        _ => {
            let hold = listener.shared.hold;
            (
                packet::ER_SERVER_SHUTDOWN,
                format!(
                    "quorate proxy: no {target} of {cluster} was available within {hold:?}: {last_error}"
                ),
            )
        }
    }
}

/// Connects the client to a server, waiting at most for the hold time.
async fn route_client(
    client: &impl ClientStream,
    listener: &Arc<Listener>,
    permit: &Arc<FilePermit>,
    last_error: &mut String,
) -> Result<Routed, RouteError> {
    let proxy_header = match listener.spec.proxy_protocol {
        true => client.introduction(),
        false => String::new(),
    };
    tokio::select! {
        biased;
        routed = find_server(listener, &proxy_header, permit, last_error) => Ok(routed),
        () = wait_for_disconnect(client) => Err(RouteError::Disconnected),
        refused = hold(listener) => Err(refused),
    }
}

/// Returns when the client must be refused. A client that is not routed at once occupies a waiting slot until
/// the hold time is over.
async fn hold(listener: &Listener) -> RouteError {
    sleep(HOLD_AFTER.min(listener.shared.hold)).await;
    let Some(_permit) = listener.hold() else { return RouteError::TooMany };
    sleep(listener.shared.hold.saturating_sub(HOLD_AFTER)).await;
    RouteError::TimedOut
}

/// Returns when the client disconnects. Data that it sends before the server's greeting stays in the socket.
async fn wait_for_disconnect(client: &impl ClientStream) {
    match client.ready(Interest::READABLE).await {
        Ok(ready) if !ready.is_read_closed() => std::future::pending().await,
        _ => {}
    }
}

/// Tries servers until one accepts the connection, starting over whenever the route changes.
async fn find_server(
    listener: &Arc<Listener>,
    proxy_header: &str,
    permit: &Arc<FilePermit>,
    last_error: &mut String,
) -> Routed {
    let dial = |server: &Address| Dial::start(&listener.shared, server, proxy_header, permit);
    let mut route = listener.route();
    let mut backoff = RETRY_INTERVAL;
    let mut last_candidate = None;
    loop {
        let mut failed = Vec::new();
        while let Some(server) = { listener.choose(&route.borrow_and_update(), &failed) } {
            let dialled = tokio::select! {
                biased;
                () = wait_until_unrouted(&mut route, &server) => continue,
                dialled = async {
                    admit(listener, &server).await?;
                    wait_for_greeting(listener, &server, dial(&server)).await
                } => dialled,
            };
            match dialled {
                Ok(stream) => {
                    if let Some(routed) = register(listener, server, stream) {
                        return routed;
                    }
                }
                Err(error) => {
                    *last_error = format!("{server}: {error}");
                    failed.push(server);
                }
            }
        }
        if failed.is_empty() {
            "no suitable server is known at the moment".clone_into(last_error);
        }
        let candidate = route.borrow().candidate.clone();
        if let Some(candidate) = candidate.filter(|candidate| last_candidate.as_ref() != Some(candidate)) {
            last_candidate = Some(candidate.clone());
            let mut stream = stand_by(&mut route, &candidate, dial(&candidate)).await;
            if stream.is_some() && admit(listener, &candidate).await.is_err() {
                drop(stream.take().map(|stream| tokio::spawn(handshake::finish(stream))));
            }
            match stream.and_then(|stream| register(listener, candidate, stream)) {
                Some(routed) => return routed,
                None => continue,
            }
        }
        tokio::select! {
            _ = route.changed() => backoff = RETRY_INTERVAL,
            () = sleep(backoff) => backoff = (backoff * 2).min(RETRY_INTERVAL_MAX),
        }
    }
}

/// Fails unless the server's answers could be verified. Waiting clients thus leave a free connection to the proxy.
async fn admit(listener: &Listener, server: &Address) -> io::Result<()> {
    let _ = timeout(ADMISSION_TIMEOUT, listener.admit(server)).await;
    match listener.gate(server).and_then(|gate| gate.obstacle()) {
        Some(why) => Err(io::Error::other(format!("cannot verify commits: {why}"))),
        None => Ok(()),
    }
}

/// Registers the connection, unless the route has changed since the server was chosen.
fn register(listener: &Arc<Listener>, server: Address, stream: TcpStream) -> Option<Routed> {
    let Some((guard, registration)) = listener.register(server.clone()) else {
        tokio::spawn(handshake::finish(stream));
        return None;
    };
    Some(Routed { address: server, server: stream, guard, registration })
}

/// Keeps a connection to the promotion candidate ready, and returns it once the candidate is the primary.
/// Until then, nothing is sent to the client.
async fn stand_by(route: &mut watch::Receiver<Route>, candidate: &Address, dial: Dial) -> Option<TcpStream> {
    let resolved =
        async { route.wait_for(|route| route.candidate.as_ref() != Some(candidate)).await.is_ok() };
    timeout(STANDBY_MAX, resolved).await.ok()?;
    let ServerConnection { stream, refusal } = tokio::select! {
        biased;
        () = wait_until_unrouted(route, candidate) => return None,
        greeted = dial.finish() => greeted.ok()?,
    };
    let is_open = stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed());
    (is_open && refusal.is_none()).then_some(stream)
}

/// Returns when the route no longer allows new connections to this server.
pub(crate) async fn wait_until_unrouted(route: &mut watch::Receiver<Route>, server: &Address) {
    if route.wait_for(|route| !route.routes_to(server)).await.is_err() {
        std::future::pending().await
    }
}

/// Waits for the server's greeting. A primary's refusal is passed on to the client, and a replica's is an
/// error.
async fn wait_for_greeting(listener: &Listener, server: &Address, dial: Dial) -> io::Result<TcpStream> {
    if listener.spec.target == Target::Primary {
        return Ok(dial.finish().await?.stream);
    }
    let error = match timeout(REPLICA_TIMEOUT, dial.finish()).await {
        Ok(Ok(ServerConnection { stream, refusal: None })) => return Ok(stream),
        Ok(Ok(ServerConnection { refusal: Some(refusal), .. })) => io::Error::other(refusal),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the server's greeting"),
    };
    listener.shared.failing.insert(server);
    Err(error)
}
