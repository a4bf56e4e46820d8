//! The TCP connection under a session. This module owns it and relays its bytes to the driver.
//!
//! mysql_async exposes neither its socket nor the closing of an idle connection. A killed server would be
//! noticed only at the next probe, on average 125 ms later, in a failover that should take 200 ms. So this
//! module connects to the server and reads the greeting, and gives the driver a loopback connection over
//! which it relays the bytes unchanged, including TLS. This has three benefits: a close by the server is seen
//! at once; the connection can be dropped without the driver's help; and a port that refuses, never greets or
//! speaks another protocol is recognized before it can confuse the driver.
//!
//! Rejected alternatives:
//!
//! - A `SLEEP` kept running on the session shows up in process lists and slow logs, and blocks urgent
//!   queries.
//! - A second, idle raw connection counts against the host's `max_connect_errors`.
//! - Duplicating the driver's socket with `pidfd_getfd` is not permitted in containers.
//! - A Unix socket makes the driver treat the transport as secure and send passwords in clear text.
//!
//! The relay costs two file descriptors per session. In an unoptimized build it adds up to 60 us of CPU time
//! and 0.1 ms of latency per round trip (`tests/live_probe/cost.rs`).

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, lookup_host},
    sync::watch,
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use super::{
    SessionError,
    greeting::{self, GREETING_MAX, Greeting},
    guard::Guard,
};
use crate::model::address::Address;

/// A connection to a server that has sent its greeting.
pub(super) struct Transport {
    pub(super) greeting: Greeting,
    /// The loopback address on which the relay accepts the driver's one connection.
    pub(super) relay_address: SocketAddr,
    pub(super) handle: TransportHandle,
}

/// A handle with which tasks can wait for a connection to close, or close it.
#[derive(Debug, Clone)]
pub struct TransportHandle {
    ended: watch::Receiver<Option<String>>,
    shared: Arc<Shared>,
    task: AbortHandle,
}

/// State shared between the relay task and the handles.
#[derive(Debug, Default)]
struct Shared {
    /// The driver is logged in.
    logged_in: AtomicBool,
    /// The reason why the guard rejected the server's data.
    refused: OnceLock<String>,
}

impl TransportHandle {
    /// Closes the connection at once. A running statement may continue on the server.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Records that the login is complete, so further data consists of responses to statements.
    pub(super) fn logged_in(&self) {
        self.shared.logged_in.store(true, Ordering::Relaxed);
    }

    /// Returns why the guard rejected the server's data. The connection is closed in that case.
    pub(super) fn refused(&self) -> Option<&str> {
        self.shared.refused.get().map(String::as_str)
    }

    /// Returns why the connection was closed, or `None` if the server has not closed it.
    pub fn close_reason(&self) -> Option<String> {
        self.ended.borrow().clone()
    }

    /// Resolves with the reason when the connection is closed.
    pub async fn ended(&mut self) -> String {
        match self.ended.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            Err(_) => "closed by this node".to_owned(),
        }
    }
}

/// Connects and reads the greeting. The host name is resolved on every call, and its addresses share the time
/// until `deadline`. `plain` says that the connection will not be encrypted.
pub(super) async fn dial(
    address: &Address,
    plain: bool,
    deadline: Instant,
    redial_interval: Duration,
) -> Result<Transport, SessionError> {
    let began = Instant::now();
    let timed_out = |awaited| SessionError::Silent { awaited, after: deadline.duration_since(began) };
    let server = connect(address, deadline, redial_interval).await?;
    server.set_nodelay(true).map_err(|error| SessionError::from_io(&error))?;
    let (server, greeting_bytes, greeting) =
        timeout_at(deadline, read_greeting(server)).await.map_err(|_| timed_out("greeting"))??;

    let local =
        |error: std::io::Error| SessionError::Protocol(format!("cannot open a loopback connection: {error}"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(local)?;
    let entrance = listener.local_addr().map_err(local)?;
    let (close_sender, ended) = watch::channel(None);
    let shared = Arc::new(Shared::default());
    let relay_shared = shared.clone();
    let task = tokio::spawn(async move {
        let driver = match timeout_at(deadline, listener.accept()).await {
            Ok(Ok((driver, _))) => driver,
            _ => return,
        };
        drop(listener);
        if let Some(why) = relay(server, driver, &greeting_bytes, plain, &relay_shared).await {
            close_sender.send_replace(Some(why));
        }
    })
    .abort_handle();
    Ok(Transport { greeting, relay_address: entrance, handle: TransportHandle { ended, shared, task } })
}

/// Connects, starting a parallel attempt every `redial_interval`, and uses the first that completes. The
/// kernel retransmits a lost SYN only after 1 s, so a healed partition would otherwise go unnoticed for that
/// long.
async fn connect_to(target: SocketAddr, redial_interval: Duration) -> std::io::Result<TcpStream> {
    let mut dials = FuturesUnordered::from_iter([TcpStream::connect(target)]);
    loop {
        tokio::select! {
            Some(result) = dials.next() => return result,
            () = tokio::time::sleep(redial_interval) => dials.push(TcpStream::connect(target)),
        }
    }
}

async fn connect(
    address: &Address,
    deadline: Instant,
    redial_interval: Duration,
) -> Result<TcpStream, SessionError> {
    let began = Instant::now();
    let timed_out = |since: Instant| SessionError::Silent { awaited: "connection", after: since.elapsed() };
    let found: Vec<SocketAddr> = match address.host.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, address.port)],
        Err(_) => timeout_at(deadline, lookup_host((address.host.as_str(), address.port)))
            .await
            .map_err(|_| {
                SessionError::Unreachable(format!("timed out resolving host name {}", address.host))
            })?
            .map_err(|error| {
                SessionError::Unreachable(format!("cannot resolve host name {}: {error}", address.host))
            })?
            .collect(),
    };
    let mut last = SessionError::Unreachable(format!("host name {} has no address", address.host));
    for (tried, target) in found.iter().enumerate() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let share = remaining / u32::try_from(found.len() - tried).unwrap_or(u32::MAX);
        last = match timeout_at(Instant::now() + share, connect_to(*target, redial_interval)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => SessionError::from_io(&error),
            Err(_) => timed_out(began),
        };
    }
    Err(last)
}

async fn read_greeting(mut server: TcpStream) -> Result<(TcpStream, Vec<u8>, Greeting), SessionError> {
    let mut greeting_bytes = Vec::with_capacity(256);
    loop {
        let read =
            server.read_buf(&mut greeting_bytes).await.map_err(|error| SessionError::from_io(&error))?;
        match greeting::parse(&greeting_bytes) {
            Some(greeting) => return Ok((server, greeting_bytes, greeting?)),
            None if read == 0 => {
                return Err(SessionError::Closed(
                    "the server closed it before sending a greeting".to_owned(),
                ));
            }
            None if greeting_bytes.len() > GREETING_MAX => {
                return Err(SessionError::NotMySql("the service sent an overlong greeting".to_owned()));
            }
            None => {}
        }
    }
}

/// Relays bytes in both directions until one side closes. Returns the reason if it was the server's side.
async fn relay(
    mut server: TcpStream,
    mut driver: TcpStream,
    greeting_bytes: &[u8],
    plain: bool,
    shared: &Shared,
) -> Option<String> {
    let _ = driver.set_nodelay(true);
    let guard = Mutex::new(Guard::new(plain));
    let guard = || guard.lock().unwrap_or_else(PoisonError::into_inner);
    let passed = |bytes: &[u8]| {
        let passed = guard().inspect(bytes, shared.logged_in.load(Ordering::Relaxed));
        passed.map_err(|what| {
            let why = format!("the server sent {what}");
            // Store the reason before the driver sees its connection close, so that the waiting caller can
            // report it.
            std::io::Error::other(shared.refused.get_or_init(|| why).clone())
        })
    };
    if let Err(error) = passed(greeting_bytes) {
        return Some(error.to_string());
    }
    driver.write_all(greeting_bytes).await.ok()?;
    let (mut from_server, mut to_server) = server.split();
    let (mut from_driver, mut to_driver) = driver.split();
    let down = async {
        match copy(&mut from_server, &mut to_driver, &passed).await {
            Ok(()) => "end of stream".to_owned(),
            Err(error) => error.to_string(),
        }
    };
    let on_request = |_: &[u8]| {
        guard().on_request();
        Ok(())
    };
    let up = copy(&mut from_driver, &mut to_server, &on_request);
    tokio::select! {
        why = down => Some(why),
        done = up => match done {
            Ok(()) => None,
            Err(error) => Some(error.to_string()),
        },
    }
}

/// Copies until `from` ends or `inspect` rejects the data. The buffer starts small, because there are many
/// sessions and most packets are small.
async fn copy(
    from: &mut (impl AsyncReadExt + Unpin),
    to: &mut (impl AsyncWriteExt + Unpin),
    inspect: &impl Fn(&[u8]) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 2048];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        inspect(&buffer[..read])?;
        to.write_all(&buffer[..read]).await?;
        if read == buffer.len() && buffer.len() < 32 * 1024 {
            buffer.resize(buffer.len() * 4, 0);
        }
    }
}

/// The default interval between parallel connection attempts.
pub const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between parallel connection attempts when any delay in noticing a returning server costs
/// writes.
pub const REDIAL_INTERVAL_FAST: Duration = Duration::from_millis(40);

/// The default login timeout.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);
