//! Limits the number of connections to a port, and closes connections that are idle or too slow.
//!
//! A connection must send a request within [`FIRST_REQUEST`] of being accepted, including the TLS and HTTP/2
//! handshakes. It is also closed if writes to it block for [`TAKES_NOTHING`]. When the port is full, a new
//! connection evicts the oldest connection that has sent no request, provided that one is older than
//! [`GRACE`]. Otherwise the new connection is closed at once. Event streams may use only a part of the
//! connections ([`Guests::open_stream`]).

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
use super::limit::{Rules, limited};

/// The time within which a new connection must send a request.
pub const FIRST_REQUEST: Duration = Duration::from_secs(20);
/// A connection is closed if its peer reads nothing for this long while there is data to send.
pub const TAKES_NOTHING: Duration = Duration::from_secs(15);
/// The minimum age at which a connection that has sent no request can be evicted.
const GRACE: Duration = Duration::from_secs(1);
/// The delay after a failed `accept`, which may mean that no file descriptor is left.
const AGAIN: Duration = Duration::from_millis(100);
/// The minimum interval between log lines about rejected connections.
const TELL_EVERY: Duration = Duration::from_secs(60);

/// A TCP listener with a connection limit.
pub struct BoundedListener {
    listener: TcpListener,
    guests: Guests,
    again: Option<Pin<Box<Sleep>>>,
}

/// The open connections of one port.
#[derive(Clone)]
pub struct Guests(Arc<Book>);

struct Book {
    /// The name of the port in log lines.
    name: &'static str,
    most: usize,
    inside: Mutex<Inside>,
}

#[derive(Default)]
struct Inside {
    /// All open connections, by remote address.
    guests: HashMap<SocketAddr, Arc<Stay>>,
    /// The connections that have sent no request yet, oldest first. Some may have sent one since they were
    /// added.
    strangers: BTreeMap<u64, Arc<Stay>>,
    /// The number of open event streams of each connection that has any.
    streams: HashMap<u64, usize>,
    /// The number of connections accepted so far.
    came: u64,
    turned_away: u64,
    told: Option<Instant>,
}

/// The state of one open connection.
struct Stay {
    number: u64,
    since: Instant,
    /// The connection has sent a request.
    called: AtomicBool,
    /// The connection was closed to make room for a new one, because it had sent no request.
    dismissed: AtomicBool,
    /// The last request was an event stream that was refused, so the connection can be evicted at once.
    stream_refused: AtomicBool,
    reader: AtomicWaker,
}

impl Inside {
    /// Evicts the oldest idle connection. Returns whether there was one that could be evicted.
    fn makes_room(&mut self) -> bool {
        while let Some((number, connection)) = self.strangers.first_key_value() {
            let (number, has_request) = (*number, connection.called.load(Ordering::Relaxed));
            if !has_request
                && !connection.stream_refused.load(Ordering::Relaxed)
                && connection.since.elapsed() < GRACE
            {
                return false;
            }
            let Some(connection) = self.strangers.remove(&number) else { return false };
            if !has_request {
                connection.dismissed.store(true, Ordering::Relaxed);
                connection.reader.wake();
                self.guests.retain(|_, other| other.number != number);
                return true;
            }
        }
        false
    }

    fn turn_away(&mut self, table: &Book, from: SocketAddr) {
        self.turned_away += 1;
        if self.told.is_none_or(|logged| logged.elapsed() >= TELL_EVERY) {
            self.told = Some(Instant::now());
            let (most, rejected) = (table.most, self.turned_away);
            tracing::warn!(most, turned_away = rejected, %from, "rejected a connection to {}: the connection limit is reached", table.name);
        }
    }
}

impl BoundedListener {
    /// Wraps a listener and limits it to `max_connections` at a time.
    pub fn new(listener: TcpListener, name: &'static str, max_connections: usize) -> Self {
        let table = Book { name, most: max_connections, inside: Mutex::default() };
        Self { listener, guests: Guests(Arc::new(table)), again: None }
    }

    /// Returns the open connections.
    pub fn guests(&self) -> Guests {
        self.guests.clone()
    }

    /// Wraps the routes so that this listener learns which connections send requests.
    pub fn noting(&self, routes: Routes) -> Routes {
        limited(routes, Rules { guests: Some(self.guests()), ..Rules::default() })
    }
}

impl Guests {
    /// Records that a request has arrived on this connection.
    pub fn called(&self, extensions: &Extensions) {
        let Some(from) = remote(extensions) else { return };
        let mut state = self.inside();
        let Some(connection) = state.guests.get(&from).cloned() else { return };
        if !connection.called.swap(true, Ordering::Relaxed) {
            state.strangers.remove(&connection.number);
        }
    }

    fn inside(&self) -> MutexGuard<'_, Inside> {
        self.0.inside.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self, stream: TcpStream, from: SocketAddr) -> Option<Guest> {
        let mut state = self.inside();
        if state.guests.len() >= self.0.most && !state.makes_room() {
            state.turn_away(&self.0, from);
            return None;
        }
        state.came += 1;
        let connection = Arc::new(Stay {
            number: state.came,
            since: Instant::now(),
            called: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            stream_refused: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        state.guests.insert(from, connection.clone());
        state.strangers.insert(connection.number, connection.clone());
        let _ = stream.set_nodelay(true);
        let waited = Some(Box::pin(sleep(FIRST_REQUEST)));
        Some(Guest { stream, from, guests: self.clone(), stay: connection, waited, stuck: None })
    }

    fn leave(&self, from: SocketAddr, number: u64) {
        let mut state = self.inside();
        state.strangers.remove(&number);
        if state.guests.get(&from).is_some_and(|connection| connection.number == number) {
            state.guests.remove(&from);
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
    type Item = io::Result<Guest>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Guest>>> {
        loop {
            if let Some(backoff) = &mut self.again {
                ready!(backoff.as_mut().poll(context));
                self.again = None;
            }
            match ready!(self.listener.poll_accept(context)) {
                Ok((stream, from)) => {
                    if let Some(connection) = self.guests.enter(stream, from) {
                        return Poll::Ready(Some(Ok(connection)));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on {}", self.guests.0.name);
                    self.again = Some(Box::pin(sleep(AGAIN)));
                }
            }
        }
    }
}

/// An accepted connection.
pub struct Guest {
    stream: TcpStream,
    from: SocketAddr,
    guests: Guests,
    stay: Arc<Stay>,
    /// The timer that runs until the first request.
    waited: Option<Pin<Box<Sleep>>>,
    /// The timer that runs while writes are blocked.
    stuck: Option<Pin<Box<Sleep>>>,
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.guests.leave(self.from, self.stay.number);
    }
}

impl Guest {
    /// Returns the error with which reads fail if the connection was evicted or sent no request in time.
    fn is_over(&mut self, context: &mut Context<'_>) -> Option<io::Error> {
        // The waker is needed even after a request, because a refused event stream makes the connection
        // evictable again.
        self.stay.reader.register(context.waker());
        if self.stay.called.load(Ordering::Relaxed) {
            self.waited = None;
            return None;
        }
        if self.stay.dismissed.load(Ordering::Relaxed) {
            return Some(gone(self.from, "evicted for a new connection after sending no request", GRACE));
        }
        let expired = self.waited.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready());
        expired.then(|| gone(self.from, "the client sent no request", FIRST_REQUEST))
    }

    fn written<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stuck = None;
            return written;
        }
        let timer = self.stuck.get_or_insert_with(|| Box::pin(sleep(TAKES_NOTHING)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Err(gone(self.from, "the client read nothing", TAKES_NOTHING)))
    }
}

fn gone(from: SocketAddr, what: &str, after: Duration) -> io::Error {
    tracing::debug!(%from, "closing a connection: {what} for {} s", after.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} for {} s", after.as_secs()))
}

impl AsyncRead for Guest {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(error) = self.is_over(context) {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Guest {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.written(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.written(context, written)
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

impl Connected for Guest {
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

    async fn enters(bounded_listener: &mut BoundedListener, address: SocketAddr) -> (TcpStream, Guest) {
        let stream = TcpStream::connect(address).await.expect("connect");
        (stream, bounded_listener.next().await.expect("the port is open").expect("an accepted connection"))
    }

    fn calls(connection: &Guest) {
        let mut extensions = Extensions::new();
        extensions.insert(connection.connect_info());
        connection.guests.called(&extensions);
    }

    /// Waits until a read fails, and returns the error message.
    async fn why(connection: &mut Guest) -> String {
        connection.read(&mut [0]).await.expect_err("the connection is closed").to_string()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_without_a_request_times_out() {
        let (mut bounded_listener, address) = bounded_listener(8).await;
        let (mut client, mut active) = enters(&mut bounded_listener, address).await;
        let (_silent, mut silent) = enters(&mut bounded_listener, address).await;
        calls(&active);
        assert_eq!(why(&mut silent).await, "the client sent no request for 20 s");
        drop(silent);
        tokio::time::sleep(FIRST_REQUEST * 3).await;
        assert!(active.read(&mut [0]).now_or_never().is_none());
        client.write_all(b"x").await.expect("write");
        assert_eq!(active.read(&mut [0]).await.expect("the read succeeds"), 1);
        assert_eq!(active.guests.inside().guests.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_evicts_the_oldest_idle_one() {
        let (mut bounded_listener, address) = bounded_listener(3).await;
        let (_a, mut first) = enters(&mut bounded_listener, address).await;
        let (_b, mut caller) = enters(&mut bounded_listener, address).await;
        calls(&caller);
        tokio::time::sleep(GRACE).await;
        let (_c, mut young) = enters(&mut bounded_listener, address).await;
        let (_d, _newcomer) = enters(&mut bounded_listener, address).await;
        assert_eq!(why(&mut first).await, "evicted for a new connection after sending no request for 1 s");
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
        assert_eq!(bounded_listener.guests().inside().guests.len(), 3);
        drop(caller);
        enters(&mut bounded_listener, address).await;
        assert!(young.read(&mut [0]).now_or_never().is_none());
    }

    /// A client that does not read must not keep its pending responses in memory.
    #[tokio::test(start_paused = true)]
    async fn a_connection_that_does_not_read_is_closed() {
        let (mut bounded_listener, address) = bounded_listener(8).await;
        let (_client, mut connection) = enters(&mut bounded_listener, address).await;
        calls(&connection);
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
