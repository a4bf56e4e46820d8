//! Connecting with separate timeouts for the DNS lookup, the TCP connection and the TLS handshake. tonic's
//! own connector limits only the TCP connection, so it would wait forever for a peer whose kernel accepts
//! while its process hangs.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _};
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint},
};

/// Default ports, for a URL without one.
const HTTPS: u16 = 443;
const HTTP: u16 = 80;
/// Maximum number of a host's addresses that are tried.
const ADDRESSES_MAX: u32 = 4;

/// Timeouts of the phases of connecting.
#[derive(Debug, Clone, Copy)]
pub struct ConnectTimeouts {
    /// The DNS lookup. A resolver whose first name server is down needs five seconds.
    pub name: Duration,
    /// The TCP connection to one address.
    pub connection: Duration,
    /// The TLS handshake.
    pub handshake: Duration,
}

impl ConnectTimeouts {
    /// Uses the same timeout for each phase.
    pub fn each(timeout: Duration) -> Self {
        Self { name: timeout, connection: timeout, handshake: timeout }
    }
}

/// Returns a channel to `endpoint` that connects on first use and reconnects when it breaks.
pub fn lazy_channel(endpoint: &Endpoint, timeouts: ConnectTimeouts) -> Channel {
    // tonic applies this timeout to the whole of a custom connector's work, including TLS. Its error has no
    // useful message, so it is set to the sum of the phases, whose own timeouts expire first.
    let total = timeouts.name + timeouts.connection * ADDRESSES_MAX + timeouts.handshake;
    endpoint.clone().connect_timeout(total).connect_with_connector_lazy(Connector(timeouts))
}

/// A connector that resolves a host name and opens a TCP connection.
#[derive(Clone)]
struct Connector(ConnectTimeouts);

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let timeouts = self.0;
        async move { connect(&to, timeouts).await.map(TokioIo::new) }.boxed()
    }
}

/// Connects to the host and port of a URL.
pub async fn connect(to: &Uri, timeouts: ConnectTimeouts) -> io::Result<TcpStream> {
    let host = to.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = to.port_u16().unwrap_or(if to.scheme_str() == Some("https") { HTTPS } else { HTTP });
    let timed_out = |what: String| io::Error::new(io::ErrorKind::TimedOut, what);
    let found = timeout(timeouts.name, lookup_host((host, port))).await;
    let found = found.map_err(|_| timed_out(format!("the DNS lookup of {host} timed out")))?;
    let found =
        found.map_err(|error| io::Error::new(error.kind(), format!("cannot resolve {host}: {error}")))?;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, format!("{host} resolves to no address"));
    for address in found.take(ADDRESSES_MAX as usize) {
        match timeout(timeouts.connection, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = timed_out(format!("connecting to {address} timed out")),
        }
    }
    Err(last_error)
}

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{ConnectTimeouts as Bounds, lazy_channel as lazily};
