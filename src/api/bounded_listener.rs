//! Limits the number of connections to a port, and closes connections that are idle or too slow.
//!
//! A connection must send a request within [`FIRST_REQUEST_TIMEOUT`] of being accepted, including the TLS and
//! HTTP/2 handshakes. It is also closed if writes to it block for [`WRITE_TIMEOUT`]. When the port is full, a
//! new connection evicts the oldest connection that has sent no request, provided that one is older than
//! [`EVICTION_GRACE`]. Otherwise the new connection is closed at once. Event streams may use only a part of
//! the connections ([`Connections::open_stream`]).

mod streams;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{Stream, task::AtomicWaker};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    time::{Instant, Sleep, sleep},
};
use tonic::{
    codegen::http::Extensions,
    service::Routes,
    transport::server::{Connected, TcpConnectInfo, TlsConnectInfo},
};

pub use self::streams::StreamPermit;
use super::limit::{Guards, limited};

/// The time within which a new connection must send a request.
pub(crate) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection is closed if its peer reads nothing for this long while there is data to send.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum age at which a connection that has sent no request can be evicted.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// The delay after a failed `accept`, which may mean that no file descriptor is left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The minimum interval between log lines about rejected connections.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A TCP listener with a connection limit.
pub struct BoundedListener {
    listener: TcpListener,
    connections: Connections,
    backoff: Option<Pin<Box<Sleep>>>,
}

/// The open connections of one port.
#[derive(Clone)]
pub struct Connections(Arc<ConnectionTable>);

struct ConnectionTable {
    /// The name of the port in log lines.
    name: &'static str,
    max_connections: usize,
    state: Mutex<TableState>,
}

#[derive(Default)]
struct TableState {
    /// All open connections, by remote address.
    connections: HashMap<SocketAddr, Arc<Connection>>,
    /// The connections that have sent no request yet, oldest first. Some may have sent one since they were
    /// added.
    idle: BTreeMap<u64, Arc<Connection>>,
    /// The number of open event streams of each connection that has any.
    streams: HashMap<u64, usize>,
    /// The number of connections accepted so far.
    accepted: u64,
    rejected: u64,
    last_logged: Option<Instant>,
}

/// The state of one open connection.
struct Connection {
    number: u64,
    since: Instant,
    /// The connection has sent a request.
    has_request: AtomicBool,
    /// The connection was closed to make room for a new one, because it had sent no request.
    evicted: AtomicBool,
    /// The last request was an event stream that was refused, so the connection can be evicted at once.
    stream_refused: AtomicBool,
    reader: AtomicWaker,
}

impl TableState {
    /// Evicts the oldest idle connection. Returns whether there was one that could be evicted.
    fn evict_oldest_idle(&mut self) -> bool {
        while let Some((number, connection)) = self.idle.first_key_value() {
            let (number, has_request) = (*number, connection.has_request.load(Ordering::Relaxed));
            if !has_request
                && !connection.stream_refused.load(Ordering::Relaxed)
                && connection.since.elapsed() < EVICTION_GRACE
            {
                return false;
            }
            let Some(connection) = self.idle.remove(&number) else { return false };
            if !has_request {
                connection.evicted.store(true, Ordering::Relaxed);
                connection.reader.wake();
                self.connections.retain(|_, other| other.number != number);
                return true;
            }
        }
        false
    }

    fn record_rejection(&mut self, table: &ConnectionTable, from: SocketAddr) {
        self.rejected += 1;
        if self.last_logged.is_none_or(|logged| logged.elapsed() >= REJECTION_LOG_INTERVAL) {
            self.last_logged = Some(Instant::now());
            let (most, rejected) = (table.max_connections, self.rejected);
            tracing::warn!(most, turned_away = rejected, %from, "rejected a connection to {}: the connection limit is reached", table.name);
        }
    }
}

impl BoundedListener {
    /// Wraps a listener and limits it to `max_connections` at a time.
    pub fn new(listener: TcpListener, name: &'static str, max_connections: usize) -> Self {
        let table = ConnectionTable { name, max_connections, state: Mutex::default() };
        Self { listener, connections: Connections(Arc::new(table)), backoff: None }
    }

    /// Returns the open connections.
    pub fn connections(&self) -> Connections {
        self.connections.clone()
    }

    /// Wraps the routes so that this listener learns which connections send requests.
    pub fn track_requests(&self, routes: Routes) -> Routes {
        limited(routes, Guards { guests: Some(self.connections()), ..Guards::default() })
    }
}

impl Connections {
    /// Records that a request has arrived on this connection.
    pub fn record_request(&self, extensions: &Extensions) {
        let Some(from) = remote(extensions) else { return };
        let mut state = self.lock();
        let Some(connection) = state.connections.get(&from).cloned() else { return };
        if !connection.has_request.swap(true, Ordering::Relaxed) {
            state.idle.remove(&connection.number);
        }
    }

    fn lock(&self) -> MutexGuard<'_, TableState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self, stream: TcpStream, from: SocketAddr) -> Option<BoundedStream> {
        let mut state = self.lock();
        if state.connections.len() >= self.0.max_connections && !state.evict_oldest_idle() {
            state.record_rejection(&self.0, from);
            return None;
        }
        state.accepted += 1;
        let connection = Arc::new(Connection {
            number: state.accepted,
            since: Instant::now(),
            has_request: AtomicBool::new(false),
            evicted: AtomicBool::new(false),
            stream_refused: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        state.connections.insert(from, connection.clone());
        state.idle.insert(connection.number, connection.clone());
        let _ = stream.set_nodelay(true);
        let waited = Some(Box::pin(sleep(FIRST_REQUEST_TIMEOUT)));
        Some(BoundedStream {
            stream,
            from,
            connections: self.clone(),
            connection,
            first_request_timer: waited,
            write_timer: None,
        })
    }

    fn remove(&self, from: SocketAddr, number: u64) {
        let mut state = self.lock();
        state.idle.remove(&number);
        if state.connections.get(&from).is_some_and(|connection| connection.number == number) {
            state.connections.remove(&from);
        }
    }
}

/// Returns the remote address of a request.
pub fn remote(extensions: &Extensions) -> Option<SocketAddr> {
    let plain = extensions.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let tls = || extensions.get::<TlsConnectInfo<TcpConnectInfo>>()?.get_ref().remote_addr();
    plain.or_else(tls)
}

impl Stream for BoundedListener {
    type Item = io::Result<BoundedStream>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<BoundedStream>>> {
        loop {
            if let Some(backoff) = &mut self.backoff {
                ready!(backoff.as_mut().poll(context));
                self.backoff = None;
            }
            match ready!(self.listener.poll_accept(context)) {
                Ok((stream, from)) => {
                    if let Some(connection) = self.connections.admit(stream, from) {
                        return Poll::Ready(Some(Ok(connection)));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on {}", self.connections.0.name);
                    self.backoff = Some(Box::pin(sleep(ACCEPT_BACKOFF)));
                }
            }
        }
    }
}

/// An accepted connection.
pub struct BoundedStream {
    stream: TcpStream,
    from: SocketAddr,
    connections: Connections,
    connection: Arc<Connection>,
    /// The timer that runs until the first request.
    first_request_timer: Option<Pin<Box<Sleep>>>,
    /// The timer that runs while writes are blocked.
    write_timer: Option<Pin<Box<Sleep>>>,
}

impl Drop for BoundedStream {
    fn drop(&mut self) {
        self.connections.remove(self.from, self.connection.number);
    }
}

impl BoundedStream {
    /// Returns the error with which reads fail if the connection was evicted or sent no request in time.
    fn read_error(&mut self, context: &mut Context<'_>) -> Option<io::Error> {
        // The waker is needed even after a request, because a refused event stream makes the connection
        // evictable again.
        self.connection.reader.register(context.waker());
        if self.connection.has_request.load(Ordering::Relaxed) {
            self.first_request_timer = None;
            return None;
        }
        if self.connection.evicted.load(Ordering::Relaxed) {
            return Some(timeout_error(
                self.from,
                "evicted for a new connection after sending no request",
                EVICTION_GRACE,
            ));
        }
        let expired =
            self.first_request_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready());
        expired.then(|| timeout_error(self.from, "the client sent no request", FIRST_REQUEST_TIMEOUT))
    }

    fn apply_write_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.write_timer = None;
            return written;
        }
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(timeout_error(self.from, "the client read nothing", WRITE_TIMEOUT)))
    }
}

fn timeout_error(from: SocketAddr, what: &str, after: Duration) -> io::Error {
    tracing::debug!(%from, "closing a connection: {what} for {} s", after.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} for {} s", after.as_secs()))
}

impl AsyncRead for BoundedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.read_error(context) {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for BoundedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.apply_write_timeout(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.apply_write_timeout(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Connected for BoundedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn bounded_listener(max_connections: usize) -> (BoundedListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        (BoundedListener::new(listener, "a port", max_connections), address)
    }

    async fn connect(
        bounded_listener: &mut BoundedListener,
        address: SocketAddr,
    ) -> (TcpStream, BoundedStream) {
        let stream = TcpStream::connect(address).await.expect("connect");
        (stream, bounded_listener.next().await.expect("the port is open").expect("an accepted connection"))
    }

    fn send_request(connection: &BoundedStream) {
        let mut extensions = Extensions::new();
        extensions.insert(connection.connect_info());
        connection.connections.record_request(&extensions);
    }

    /// Waits until a read fails, and returns the error message.
    async fn read_error(connection: &mut BoundedStream) -> String {
        connection.read(&mut [0]).await.expect_err("the connection is closed").to_string()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_without_a_request_times_out() {
        let (mut bounded_listener, address) = bounded_listener(8).await;
        let (mut client, mut active) = connect(&mut bounded_listener, address).await;
        let (_silent, mut silent) = connect(&mut bounded_listener, address).await;
        send_request(&active);
        assert_eq!(read_error(&mut silent).await, "the client sent no request for 20 s");
        drop(silent);
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT * 3).await;
        assert!(active.read(&mut [0]).now_or_never().is_none());
        client.write_all(b"x").await.expect("write");
        assert_eq!(active.read(&mut [0]).await.expect("the read succeeds"), 1);
        assert_eq!(active.connections.lock().connections.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_evicts_the_oldest_idle_one() {
        let (mut bounded_listener, address) = bounded_listener(3).await;
        let (_a, mut first) = connect(&mut bounded_listener, address).await;
        let (_b, mut caller) = connect(&mut bounded_listener, address).await;
        send_request(&caller);
        tokio::time::sleep(EVICTION_GRACE).await;
        let (_c, mut young) = connect(&mut bounded_listener, address).await;
        let (_d, _newcomer) = connect(&mut bounded_listener, address).await;
        assert_eq!(
            read_error(&mut first).await,
            "evicted for a new connection after sending no request for 1 s"
        );
        assert!(caller.read(&mut [0]).now_or_never().is_none());
        // No other idle connection is past the grace period, so the next client is rejected. It sees EOF or a
        // reset.
        let mut rejected = TcpStream::connect(address).await.expect("connect");
        let rejection = async {
            let mut buffer = [0];
            tokio::select! {
                read = rejected.read(&mut buffer) => read.unwrap_or(0),
                _ = bounded_listener.next() => panic!("the connection was accepted"),
            }
        };
        assert_eq!(rejection.await, 0);
        drop(first);
        assert_eq!(bounded_listener.connections().lock().connections.len(), 3);
        drop(caller);
        connect(&mut bounded_listener, address).await;
        assert!(young.read(&mut [0]).now_or_never().is_none());
    }

    /// A client that does not read must not keep its pending responses in memory.
    #[tokio::test(start_paused = true)]
    async fn a_connection_that_does_not_read_is_closed() {
        let (mut bounded_listener, address) = bounded_listener(8).await;
        let (_client, mut connection) = connect(&mut bounded_listener, address).await;
        send_request(&connection);
        let full = async {
            loop {
                if let Err(error) = connection.write_all(&[0; 1 << 16]).await {
                    return error.to_string();
                }
            }
        };
        assert_eq!(full.await, "the client read nothing for 15 s");
    }
}
