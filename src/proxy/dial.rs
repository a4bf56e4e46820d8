//! Connections to servers. In the MySQL protocol the server sends the first packet, so a client can still be
//! routed to another server until that greeting arrives.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpStream, lookup_host},
    task::JoinHandle,
    time::timeout,
};

use super::{files::FilePermit, handshake, keepalive, listener::SharedResources, packet};
use crate::model::address::Address;

/// How long a DNS result is cached.
const DNS_TTL: Duration = Duration::from_secs(5);
/// The timeout of one connection attempt. A new attempt is faster than the kernel's exponential SYN
/// retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// A DNS cache. If a lookup fails, the expired entry is used.
#[derive(Debug, Default)]
pub struct DnsCache(Mutex<HashMap<Address, (Instant, Vec<SocketAddr>)>>);

impl DnsCache {
    async fn resolve(&self, server: &Address) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = server.host.parse() {
            return Ok(vec![SocketAddr::new(ip, server.port)]);
        }
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(server).cloned();
        if let Some((_, addresses)) = cached.as_ref().filter(|(since, _)| since.elapsed() < DNS_TTL) {
            return Ok(addresses.clone());
        }
        match (lookup_host((server.host.as_str(), server.port)).await, cached) {
            (Ok(found), _) => {
                let found: Vec<SocketAddr> = found.collect();
                let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                names.insert(server.clone(), (Instant::now(), found.clone()));
                Ok(found)
            }
            (Err(_), Some((_, addresses))) => Ok(addresses),
            (Err(error), None) => Err(error),
        }
    }
}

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
        let (task_shared, server, proxy_header) =
            (resources.clone(), server.clone(), proxy_header.to_owned());
        let task = tokio::spawn(async move { connect(&task_shared.dns_cache, &server, &proxy_header).await });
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

/// Connects, sends `proxy_header` unless it is empty, and waits for the server's first packet.
pub async fn connect(
    dns_cache: &DnsCache,
    server: &Address,
    proxy_header: &str,
) -> io::Result<ServerConnection> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in dns_cache.resolve(server).await? {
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
