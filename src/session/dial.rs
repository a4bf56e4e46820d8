//! Connects to a server and reads its greeting. A port that refuses, never greets or speaks another protocol
//! is recognized here, before it can confuse the driver.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    pin::pin,
    time::Duration,
};

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpStream,
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

use super::{
    Deadline, FileUsage, Resource, SessionError,
    greeting::{self, Greeting},
    resources::CountedFiles,
    socket::Socket,
};
use quorate_model::address::Address;
use quorate_wire::resolver::{ConnectFailure, Destination, Resolver};

/// The default interval between parallel connection attempts.
pub const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between parallel connection attempts when any delay in noticing a returning server costs
/// writes.
pub const REDIAL_INTERVAL_FAST: Duration = Duration::from_millis(40);

/// The default login timeout.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a dial counts the files that its login will need. A server that takes longer may be dead, and the
/// dials to a whole dead datacenter must not look like a lack of files.
const LOGIN_EXPECTED_FOR: Duration = Duration::from_millis(100);

/// The parallel connection attempts that all servers share, so that a silent datacenter cannot use up the
/// node's files.
static PARALLEL_DIALS: Semaphore = Semaphore::const_new(512);

/// A connection to a server that has sent its greeting.
pub(super) struct Greeted {
    pub(super) socket: Socket,
    pub(super) greeting: Greeting,
    /// The greeting as the server sent it.
    pub(super) packet: Vec<u8>,
}

/// Connects and reads the greeting. The host's addresses share the time until `deadline`.
pub(super) async fn dial(
    address: &Address,
    deadline: &mut Deadline,
    redial_interval: Duration,
) -> Result<Greeted, SessionError> {
    // Without this, logins that start together would all find room, and then use up the reserve of files.
    let driver_files = CountedFiles::new(2);
    let mut greeted = pin!(connect_until_greeted(address, deadline, redial_interval));
    if let Ok(result) = tokio::time::timeout(LOGIN_EXPECTED_FOR, &mut greeted).await {
        return result;
    }
    drop(driver_files);
    greeted.await
}

async fn connect_until_greeted(
    address: &Address,
    deadline: &mut Deadline,
    redial_interval: Duration,
) -> Result<Greeted, SessionError> {
    let after = deadline.at().saturating_duration_since(Instant::now());
    let tcp = connect(Resolver::system(), address, deadline, redial_interval).await?;
    tcp.set_nodelay(true).map_err(|error| SessionError::from_io(&error))?;
    let socket = Socket::new(tcp);
    let handle = socket.handle();
    let greeted = deadline.limit(Some(&handle), read_greeting(socket)).await;
    greeted.ok_or(SessionError::Silent { awaited: "greeting", after })?
}

/// Connects, starting a parallel attempt every `redial_interval`, and uses the first that completes. The
/// kernel retransmits a lost SYN only after 1 s, so a healed partition would otherwise go unnoticed for that
/// long.
async fn connect_to(target: SocketAddr, redial_interval: Duration) -> io::Result<TcpStream> {
    let dial = |permit: Option<SemaphorePermit<'static>>| async move {
        let _held = (permit, CountedFiles::new(1));
        TcpStream::connect(target).await
    };
    let mut dials = FuturesUnordered::from_iter([dial(None)]);
    loop {
        tokio::select! {
            biased;
            Some(result) = dials.next() => return result,
            () = tokio::time::sleep(redial_interval) => {
                let permit = PARALLEL_DIALS.try_acquire().ok().filter(|_| FileUsage::now().has_room());
                dials.extend(permit.map(|permit| dial(Some(permit))));
            }
        }
    }
}

async fn connect(
    resolver: &Resolver,
    address: &Address,
    deadline: &mut Deadline,
    redial_interval: Duration,
) -> Result<TcpStream, SessionError> {
    let began = Instant::now();
    let destination = resolve(resolver, address, deadline).await?;
    let initial = *deadline;
    let attempt = |found: Vec<SocketAddr>| async move {
        let mut deadline = initial;
        let stream = connect_to_any(address, &found, began, &mut deadline, redial_interval).await?;
        Ok((stream, deadline))
    };
    match destination.connect(Some(initial.at()), attempt).await {
        Ok((stream, extended)) => {
            *deadline = extended;
            Ok(stream)
        }
        // A refusal counts as proof that the server's process has ended, but this server may have moved.
        Err(ConnectFailure { error: SessionError::Refused, is_confirmed: false }) => {
            Err(SessionError::Unreachable(format!(
                "cannot resolve host name {}, and its last known address refuses connections",
                address.host
            )))
        }
        Err(failure) => Err(failure.error),
    }
}

async fn connect_to_any(
    address: &Address,
    found: &[SocketAddr],
    began: Instant,
    deadline: &mut Deadline,
    redial_interval: Duration,
) -> Result<TcpStream, SessionError> {
    let mut last = SessionError::Unreachable(format!("host name {} has no address", address.host));
    for (tried, target) in found.iter().enumerate() {
        let (now, untried) = (Instant::now(), u32::try_from(found.len() - tried).unwrap_or(u32::MAX));
        let mut share = Deadline::new(now + deadline.at().saturating_duration_since(now) / untried);
        let limit = if untried == 1 { &mut *deadline } else { &mut share };
        let error = match limit.limit(None, connect_to(*target, redial_interval)).await {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) if lacks_source_address(*target, &error) => {
                SessionError::Unreachable(error.to_string())
            }
            Some(Err(error)) => SessionError::from_io(&error),
            None => SessionError::Silent { awaited: "connection", after: began.elapsed() },
        };
        // The server may be listening on the address that this node could not try.
        if !matches!(last, SessionError::Exhausted(_)) {
            last = error;
        }
    }
    Err(last)
}

/// Returns whether `error` means that this machine has no IPv6 address from which to reach `target`. The
/// kernel reports that with the same error number as a lack of ports.
fn lacks_source_address(target: SocketAddr, error: &io::Error) -> bool {
    let is_unavailable = |error: &io::Error| error.kind() == io::ErrorKind::AddrNotAvailable;
    // Connecting a UDP socket selects a source address, and sends nothing.
    let select_source = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?.connect(target);
    target.is_ipv6() && is_unavailable(error) && select_source().is_err_and(|error| is_unavailable(&error))
}

async fn resolve<'a>(
    resolver: &'a Resolver,
    address: &'a Address,
    deadline: &mut Deadline,
) -> Result<Destination<'a>, SessionError> {
    let host = address.host.as_str();
    match deadline.limit(None, resolver.resolve(host, address.port)).await {
        Some(Ok(destination)) => Ok(destination),
        Some(Err(error)) => {
            // A resolver that cannot open its files or sockets may report that the name does not exist.
            let lacking = Resource::lacking_in(&error)
                .or_else(|| Resource::lacking_in(&UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).err()?));
            let unresolved =
                || SessionError::Unreachable(format!("cannot resolve host name {host}: {error}"));
            Err(lacking.map_or_else(unresolved, Resource::ran_out))
        }
        None => Err(SessionError::Unreachable(format!("timed out resolving host name {host}"))),
    }
}

/// Reads the greeting and nothing after it, because later bytes may have to be encrypted.
async fn read_greeting(mut socket: Socket) -> Result<Greeted, SessionError> {
    let mut packet = Vec::with_capacity(128);
    loop {
        let length = match packet[..] {
            [a, b, c, _, ..] => 4 + u64::from(u32::from_le_bytes([a, b, c, 0])),
            _ => 4,
        };
        let mut rest = (&mut socket).take(length - packet.len() as u64);
        let read = rest.read_buf(&mut packet).await.map_err(|error| SessionError::from_io(&error))?;
        match greeting::parse(&packet) {
            Some(greeting) => return Ok(Greeted { socket, greeting: greeting?, packet }),
            None if read == 0 => {
                return Err(SessionError::Closed(
                    "the server closed it before sending a greeting".to_owned(),
                ));
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use quorate_wire::resolver::testing::{NameServer, Reply};

    const HOST: &str = "db1.test";

    async fn connect_by_name(dns: &NameServer, port: u16) -> Result<SocketAddr, SessionError> {
        let mut deadline = Deadline::new(Instant::now() + Duration::from_secs(10));
        let stream =
            connect(&dns.resolver, &Address::new(HOST, port), &mut deadline, REDIAL_INTERVAL).await?;
        Ok(stream.peer_addr().unwrap())
    }

    #[tokio::test]
    async fn a_server_is_reached_while_the_name_server_is_silent() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = server.local_addr().unwrap();
        let dns = NameServer::knowing(HOST).await;
        dns.age().await;
        dns.set(Reply::Silence);
        assert_eq!(connect_by_name(&dns, at.port()).await, Ok(at));
    }

    #[tokio::test]
    async fn a_refusal_counts_only_at_the_current_address() {
        // A socket that is bound but does not listen refuses connections, and keeps its port from other tests.
        let old = TcpSocket::new_v4().unwrap();
        old.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = old.local_addr().unwrap().port();
        let new = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
        let dns = NameServer::knowing(HOST).await;
        assert_eq!(connect_by_name(&dns, port).await, Err(SessionError::Refused));
        dns.set(Reply::Error);
        assert!(matches!(connect_by_name(&dns, port).await, Err(SessionError::Unreachable(_))));
        dns.set(Reply::Loopback(2));
        assert_eq!(connect_by_name(&dns, port).await, Ok(new.local_addr().unwrap()));
    }
}
