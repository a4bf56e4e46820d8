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
    dial::{Dial, Greeted},
    files::FilePermit,
    forward::{End, forward},
    handshake,
    listener::{Entered, Listener},
    packet,
    route::Route,
    spec::To,
};
use crate::model::address::Address;

/// A client that is not routed within this time counts towards the limit of waiting clients.
const AT_ONCE: Duration = Duration::from_millis(50);
/// The initial delay before failed servers are retried. It doubles, because many clients may be waiting for
/// one dead server.
const AGAIN_AFTER: Duration = Duration::from_millis(50);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(1);
/// How long to wait for a replica's greeting before trying another replica.
const OTHERWISE_AFTER: Duration = Duration::from_secs(1);
/// How long a connection to the candidate is kept ready. A server closes it after `connect_timeout`, which is at least 2 s.
const STANDBY_MAX: Duration = Duration::from_millis(1_500);

/// A client's connection.
pub trait Caller: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Waits until the socket is ready or closed.
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send;
    /// Returns the PROXY protocol header that identifies this client.
    fn introduction(&self) -> String;
}

impl Caller for TcpStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::introduction(self.peer_addr().ok().zip(self.local_addr().ok()))
    }
}

impl Caller for UnixStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::introduction(None)
    }
}

/// A server connection that has been registered for a client.
struct Led {
    server: TcpStream,
    entered: Entered,
    registration: AbortRegistration,
}

/// The reason why a client was not routed.
enum Refused {
    /// The limit of waiting clients is reached.
    TooMany,
    /// No server became available within the hold time.
    Late,
    /// The client disconnected.
    Gone,
}

/// Routes a client and forwards its traffic until the connection closes.
pub async fn lead<C: Caller>(mut client: C, listener: Arc<Listener>, permit: FilePermit) {
    let (mut last_error, permit) = (String::new(), Arc::new(permit));
    match reach(&client, &listener, &permit, &mut last_error).await {
        Ok(Led { mut server, entered, registration }) => {
            listener.counts.led.fetch_add(1, Relaxed);
            let forwarding = forward(&mut client, &mut server, &entered.traffic);
            if matches!(Abortable::new(forwarding, registration).await, Err(_) | Ok(Ok(End::Drained))) {
                listener.counts.ended.fetch_add(1, Relaxed);
            }
            let (bytes_from_client, _) = entered.traffic.read();
            drop((client, entered));
            if bytes_from_client == 0 {
                handshake::finish(server).await;
            }
        }
        Err(Refused::Gone) => {}
        Err(refused) => {
            listener.counts.refused.fetch_add(1, Relaxed);
            let (code, text) = words(&refused, &listener, &last_error);
            let _ = client.write_all(&packet::error(code, &text)).await;
            let _ = client.shutdown().await;
        }
    }
}

fn words(refused: &Refused, listener: &Listener, last_error: &str) -> (u16, String) {
    let (target, cluster) = (&listener.wish.to, &listener.wish.cluster);
    match refused {
        Refused::TooMany => (
            packet::TOO_MANY,
            format!("quorate proxy: too many connections are waiting for a {target} of {cluster}"),
        ),
        _ => {
            let hold = listener.terms.hold;
            (
                packet::NOBODY,
                format!(
                    "quorate proxy: no {target} of {cluster} was available within {hold:?}: {last_error}"
                ),
            )
        }
    }
}

/// Connects the client to a server, waiting at most for the hold time.
async fn reach(
    client: &impl Caller,
    listener: &Arc<Listener>,
    permit: &Arc<FilePermit>,
    last_error: &mut String,
) -> Result<Led, Refused> {
    let proxy_header = match listener.wish.proxy_protocol {
        true => client.introduction(),
        false => String::new(),
    };
    tokio::select! {
        biased;
        routed = search(listener, &proxy_header, permit, last_error) => Ok(routed),
        () = gone(client) => Err(Refused::Gone),
        refused = hold(listener) => Err(refused),
    }
}

/// Returns when the client must be refused. A client that is not routed at once occupies a waiting slot until
/// the hold time is over.
async fn hold(listener: &Listener) -> Refused {
    sleep(AT_ONCE.min(listener.terms.hold)).await;
    let Some(_slot) = listener.hold() else { return Refused::TooMany };
    sleep(listener.terms.hold.saturating_sub(AT_ONCE)).await;
    Refused::Late
}

/// Returns when the client disconnects. Data that it sends before the server's greeting stays in the socket.
async fn gone(client: &impl Caller) {
    match client.ready(Interest::READABLE).await {
        Ok(ready) if !ready.is_read_closed() => std::future::pending().await,
        _ => {}
    }
}

/// Tries servers until one accepts the connection, starting over whenever the route changes.
async fn search(
    listener: &Arc<Listener>,
    proxy_header: &str,
    permit: &Arc<FilePermit>,
    last_error: &mut String,
) -> Led {
    let dial = |server: &Address| Dial::start(&listener.terms, server, proxy_header, permit);
    let mut route = listener.route();
    let mut backoff = AGAIN_AFTER;
    let mut last_candidate = None;
    loop {
        let mut failed = Vec::new();
        while let Some(server) = { listener.choose(&route.borrow_and_update(), &failed) } {
            let dialled = tokio::select! {
                biased;
                () = replaced(&mut route, &server) => continue,
                dialled = greeted(listener, &server, dial(&server)) => dialled,
            };
            match dialled {
                Ok(stream) => {
                    if let Some(routed) = enter(listener, server, stream) {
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
            let stream = stand_by(&mut route, &candidate, dial(&candidate)).await;
            match stream.and_then(|stream| enter(listener, candidate, stream)) {
                Some(routed) => return routed,
                None => continue,
            }
        }
        tokio::select! {
            _ = route.changed() => backoff = AGAIN_AFTER,
            () = sleep(backoff) => backoff = (backoff * 2).min(AGAIN_AFTER_MAX),
        }
    }
}

/// Registers the connection, unless the route has changed since the server was chosen.
fn enter(listener: &Arc<Listener>, server: Address, stream: TcpStream) -> Option<Led> {
    let Some((entered, registration)) = listener.enter(server) else {
        tokio::spawn(handshake::finish(stream));
        return None;
    };
    Some(Led { server: stream, entered, registration })
}

/// Keeps a connection to the candidate ready, and returns it once the candidate is the primary. Until then,
/// nothing is sent to the client.
async fn stand_by(route: &mut watch::Receiver<Route>, candidate: &Address, dial: Dial) -> Option<TcpStream> {
    let resolved =
        async { route.wait_for(|route| route.candidate.as_ref() != Some(candidate)).await.is_ok() };
    timeout(STANDBY_MAX, resolved).await.ok()?;
    let Greeted { stream, refusal } = tokio::select! {
        biased;
        () = replaced(route, candidate) => return None,
        greeted = dial.finish() => greeted.ok()?,
    };
    let is_open = stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed());
    (is_open && refusal.is_none()).then_some(stream)
}

/// Returns when the route no longer allows new connections to this server.
async fn replaced(route: &mut watch::Receiver<Route>, server: &Address) {
    if route.wait_for(|route| !route.leads_to(server)).await.is_err() {
        std::future::pending().await
    }
}

/// Waits for the server's greeting. A primary's refusal is passed on to the client, and a replica's is an error.
async fn greeted(listener: &Listener, server: &Address, dial: Dial) -> io::Result<TcpStream> {
    if listener.wish.to == To::Primary {
        return Ok(dial.finish().await?.stream);
    }
    let error = match timeout(OTHERWISE_AFTER, dial.finish()).await {
        Ok(Ok(Greeted { stream, refusal: None })) => return Ok(stream),
        Ok(Ok(Greeted { refusal: Some(refusal), .. })) => io::Error::other(refusal),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the server's greeting"),
    };
    listener.terms.failing.insert(server);
    Err(error)
}
