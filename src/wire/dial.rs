//! Connecting with separate timeouts for the DNS lookup, the TCP connection and the TLS handshake. tonic's
//! own connector limits only the TCP connection, so it would wait forever for a peer whose kernel accepts
//! while its process hangs.

use std::{
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint},
};

use super::resolver::Resolver;

/// Default ports, for a URL without one.
const HTTPS: u16 = 443;
const HTTP: u16 = 80;
/// Maximum number of a host's addresses that are tried.
const ADDRESSES_MAX: u32 = 4;

/// Timeouts of the phases of connecting.
#[derive(Debug, Clone, Copy)]
pub struct ConnectTimeouts {
    /// The first DNS lookup of a name. A resolver whose first name server is down needs five seconds.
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
    connect_with(Resolver::system(), to, timeouts).await
}

async fn connect_with(resolver: &Resolver, to: &Uri, timeouts: ConnectTimeouts) -> io::Result<TcpStream> {
    let host = to.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = to.port_u16().unwrap_or(if to.scheme_str() == Some("https") { HTTPS } else { HTTP });
    let found = timeout(timeouts.name, resolver.resolve(host, port)).await;
    let found = found.map_err(|_| timed_out(format!("the DNS lookup of {host} timed out")))?;
    let found =
        found.map_err(|error| io::Error::new(error.kind(), format!("cannot resolve {host}: {error}")))?;
    let attempt = |addresses| connect_to_any(host, addresses, timeouts.connection);
    found.connect(None, attempt).await.map_err(|failure| failure.error)
}

fn timed_out(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

async fn connect_to_any(host: &str, addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, format!("{host} resolves to no address"));
    for address in addresses.into_iter().take(ADDRESSES_MAX as usize) {
        match timeout(limit, TcpStream::connect(address)).await {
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::resolver::testing::{NameServer, Reply};

    #[tokio::test]
    async fn a_node_is_reached_while_the_name_server_is_silent() {
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://node1.test:{}", node.local_addr().unwrap().port()).parse().unwrap();
        let dns = NameServer::knowing("node1.test").await;
        dns.age().await;
        dns.set(Reply::Silence);
        connect_with(&dns.resolver, &uri, ConnectTimeouts::each(Duration::from_secs(10))).await.unwrap();
    }
}
