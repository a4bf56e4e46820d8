//! Connections to servers. In the MySQL protocol the server sends the first packet, so a client can still be
//! routed to another server until that greeting arrives.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{io::AsyncWriteExt as _, net::TcpStream, task::JoinHandle, time::timeout};

use super::{
    facts::ClusterSnapshot, files::FilePermit, handshake, keepalive, listener::SharedResources, packet,
};
use quorate_model::address::Address;
use quorate_wire::resolver::Resolver;

/// The timeout of one connection attempt. A new attempt is faster than the kernel's exponential SYN
/// retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// A connection on which the server has sent its first packet, which is still unread.
pub struct ServerConnection {
    pub stream: TcpStream,
    /// The error that the server sent in place of a greeting, such as "Too many connections".
    pub refusal: Option<String>,
}

/// A connection attempt for one client. If it is dropped unfinished, its handshake is finished in the
/// background.
pub struct Dial {
    task: Option<JoinHandle<io::Result<ServerConnection>>>,
    shared: Arc<SharedResources>,
    permit: Arc<FilePermit>,
}

impl Dial {
    /// Starts to connect. `permit` is the client's permit for open files.
    pub fn start(
        resources: &Arc<SharedResources>,
        server: &Address,
        proxy_header: &str,
        permit: &Arc<FilePermit>,
    ) -> Self {
        let (server, proxy_header) = (server.clone(), proxy_header.to_owned());
        let task = tokio::spawn(async move { connect(Resolver::system(), &server, &proxy_header).await });
        Self { task: Some(task), shared: resources.clone(), permit: permit.clone() }
    }

    /// Waits for the server's first packet.
    pub async fn finish(mut self) -> io::Result<ServerConnection> {
        let result = self.task.as_mut().expect("only `finish` and `drop` take the task").await;
        self.task = None;
        result?
    }
}

impl Drop for Dial {
    fn drop(&mut self) {
        let Some(mut task) = self.task.take() else { return };
        let (shared, permit) = (self.shared.clone(), self.permit.clone());
        tokio::spawn(async move {
            // If the client has disconnected, its permit is reused. If it is trying another server, a new
            // permit is needed.
            if let Some(_permit) = Arc::into_inner(permit).or_else(|| shared.files.try_acquire())
                && let Ok(Ok(Ok(greeted))) = timeout(handshake::FINISH_TIMEOUT, &mut task).await
            {
                handshake::finish(greeted.stream).await;
            }
            task.abort();
        });
    }
}

/// Looks up the names of all members, so that a new primary can be reached while the name servers are down.
pub(crate) fn prefetch_members(resolver: &Resolver, cluster: &ClusterSnapshot) {
    let replicas = cluster.replicas.iter().map(|replica| &replica.address);
    cluster.primary.iter().chain(replicas).for_each(|member| resolver.prefetch(&member.host));
}

/// Connects, sends `proxy_header` unless it is empty, and waits for the server's first packet.
pub async fn connect(
    resolver: &Resolver,
    server: &Address,
    proxy_header: &str,
) -> io::Result<ServerConnection> {
    let found = resolver.resolve(&server.host, server.port).await;
    let found = found.map_err(|error| io::Error::new(error.kind(), error))?;
    let attempt = |addresses| connect_to_any(addresses, proxy_header);
    found.connect(None, attempt).await.map_err(|failure| failure.error)
}

async fn connect_to_any(addresses: Vec<SocketAddr>, proxy_header: &str) -> io::Result<ServerConnection> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in addresses {
        match connect_to(address, proxy_header).await {
            Ok(greeted) => return Ok(greeted),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_to(address: SocketAddr, proxy_header: &str) -> io::Result<ServerConnection> {
    let mut stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    keepalive::enable(&stream)?;
    if !proxy_header.is_empty() {
        stream.write_all(proxy_header.as_bytes()).await?;
    }
    let mut start = [0; 256];
    match stream.peek(&mut start).await? {
        0 => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the server closed the connection without a greeting",
        )),
        length => Ok(ServerConnection { stream, refusal: packet::refusal(&start[..length]) }),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::{
        facts::Replica,
        fixtures::{replica, snapshot},
    };
    use quorate_wire::resolver::testing::{NameServer, Reply};

    #[tokio::test]
    async fn a_replica_that_was_never_used_is_reached_while_the_name_server_is_silent() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new("db2.test", server.local_addr().unwrap().port());
        let replicas = vec![Replica { address: address.clone(), ..replica(2, "", 0) }];
        let dns = NameServer::new(Reply::Loopback(1));
        prefetch_members(&dns.resolver, &ClusterSnapshot { replicas, ..snapshot(10, 1, 1) });
        dns.age().await;
        dns.set(Reply::Silence);
        let greet = async { server.accept().await?.0.write_all(&[1, 0, 0, 0, 10]).await };
        let both = async { tokio::try_join!(connect(&dns.resolver, &address, ""), greet) };
        timeout(Duration::from_secs(10), both).await.expect("the proxy waits for the name server").unwrap();
    }
}
