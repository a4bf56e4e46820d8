//! Carries the driver's bytes to and from a server.
//!
//! mysql_async can only use a socket that it has connected itself, does not expose that socket, and trusts
//! whatever it reads. So the session owns the connection to the server, and the driver connects to a local
//! socket. The relay between the two runs inside the caller's task, only while the driver works, and passes
//! everything that the server sends through the [`Guard`].

use std::{io, net::Ipv4Addr, pin::pin};

use mysql_async::OptsBuilder;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, UnixListener},
};

use super::{
    Resource, SessionError,
    guard::Guard,
    transport::{Stream, Transport},
};

/// The listener to which the driver connects once.
pub(super) enum Listener {
    /// For a login without TLS. Over a Unix socket, the driver would send the password in clear text.
    Loopback(TcpListener),
    /// A Unix socket in the abstract namespace, for everything else.
    Private(UnixListener),
}

impl Listener {
    /// Listens on a loopback port, and points `options` at it.
    pub(super) async fn loopback(options: OptsBuilder) -> Result<(Self, OptsBuilder), SessionError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(local_error)?;
        let port = listener.local_addr().map_err(local_error)?.port();
        Ok((Self::Loopback(listener), options.ip_or_hostname("127.0.0.1").tcp_port(port)))
    }

    /// Listens on a Unix socket that accepts only this process, and points `options` at it.
    pub(super) fn private(options: OptsBuilder) -> Result<(Self, OptsBuilder), SessionError> {
        let name = format!("\0quorate-{:032x}", rand::random::<u128>());
        let listener = UnixListener::bind(&name).map_err(local_error)?;
        Ok((Self::Private(listener), options.socket(Some(name))))
    }

    /// Accepts the driver and sends it `greeting`. Returns the relay and the driver's handshake response.
    pub(super) async fn greet(self, greeting: &[u8]) -> Result<(Relay, Vec<u8>), SessionError> {
        let greeted = async {
            let mut driver = self.accept().await?;
            driver.write_all(greeting).await?;
            let mut response = vec![0; 4];
            driver.read_exact(&mut response).await?;
            response.resize(4 + u32::from_le_bytes([response[0], response[1], response[2], 0]) as usize, 0);
            driver.read_exact(&mut response[4..]).await?;
            Ok((Relay { driver, guard: Guard::new(), phase: Phase::Login }, response))
        };
        greeted.await.map_err(local_error)
    }

    async fn accept(self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Loopback(listener) => {
                let (driver, _) = listener.accept().await?;
                driver.set_nodelay(true)?;
                // Otherwise every login would occupy a local port for a minute afterwards.
                driver.set_zero_linger()?;
                Ok(Box::new(driver))
            }
            Self::Private(listener) => loop {
                // Any local process can connect, and would get an authenticated session.
                let (peer, _) = listener.accept().await?;
                if peer.peer_cred()?.pid() == Some(rustix::process::getpid().as_raw_nonzero().get()) {
                    return Ok(Box::new(peer));
                }
            },
        }
    }
}

fn local_error(error: io::Error) -> SessionError {
    let other = || SessionError::Protocol(format!("the local connection to the driver failed: {error}"));
    Resource::lacking_in(&error).map_or_else(other, Resource::ran_out)
}

/// What the relayed packets are.
pub(super) enum Phase {
    Login,
    /// A login over TLS. The driver does not know of the packet that requested TLS, so its sequence numbers
    /// are one lower than the server's.
    EncryptedLogin {
        requests: Renumbering,
        responses: Renumbering,
    },
    Statements,
}

impl Phase {
    pub(super) fn encrypted_login() -> Self {
        Self::EncryptedLogin { requests: Renumbering::by(1), responses: Renumbering::by(-1) }
    }
}

/// The session's end of the driver's connection.
pub(super) struct Relay {
    driver: Box<dyn Stream>,
    guard: Guard,
    pub(super) phase: Phase,
}

impl Relay {
    /// Sends the driver a packet that does not come from the server.
    pub(super) async fn respond(&mut self, packet: &[u8]) -> Result<(), SessionError> {
        self.driver.write_all(packet).await.map_err(local_error)
    }

    /// Relays bytes while the driver does `work`.
    pub(super) async fn run<T>(
        &mut self,
        transport: &mut Transport,
        work: impl Future<Output = Result<T, SessionError>>,
    ) -> Result<T, SessionError> {
        let mut work = pin!(work);
        let cause = tokio::select! {
            biased;
            result = &mut work => return result,
            Err(cause) = self.copy(transport) => cause,
        };
        // The driver may not have read the server's last packet yet, which often says why it closed.
        let _ = self.driver.shutdown().await;
        work.await.map_err(|error| if matches!(error, SessionError::Closed(_)) { cause } else { error })
    }

    /// Copies bytes in both directions until either side fails.
    async fn copy(&mut self, transport: &mut Transport) -> Result<(), SessionError> {
        let Self { driver, guard, phase } = self;
        let logged_in = matches!(phase, Phase::Statements);
        let mut request = Vec::with_capacity(2048);
        loop {
            let inspect = |bytes: &[u8]| {
                guard.inspect(bytes, logged_in).map(|()| bytes.to_vec()).map_err(SessionError::from_violation)
            };
            tokio::select! {
                biased;
                read = driver.read_buf(&mut request) => {
                    if read.map_err(local_error)? == 0 {
                        return Err(SessionError::Closed("by this node".to_owned()));
                    }
                    if let Phase::EncryptedLogin { requests, .. } = phase {
                        requests.apply(&mut request);
                    }
                    guard.on_request();
                    transport.send(&request).await?;
                    request.clear();
                }
                response = transport.receive(inspect) => {
                    let mut response = response?;
                    if let Phase::EncryptedLogin { responses, .. } = phase {
                        responses.apply(&mut response);
                    }
                    driver.write_all(&response).await.map_err(local_error)?;
                }
            }
        }
    }
}

/// Shifts the sequence numbers in a stream of packets.
pub(super) struct Renumbering {
    by: i8,
    /// The bytes of the current packet's header that have passed.
    header_bytes: usize,
    /// The bytes of the current packet's payload that are still to come.
    payload_left: usize,
}

impl Renumbering {
    fn by(by: i8) -> Self {
        Self { by, header_bytes: 0, payload_left: 0 }
    }

    fn apply(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            match self.header_bytes {
                0..3 => self.payload_left |= usize::from(*byte) << (8 * self.header_bytes),
                3 => *byte = byte.wrapping_add_signed(self.by),
                _ => self.payload_left -= 1,
            }
            self.header_bytes = (self.header_bytes + 1).min(4);
            if self.header_bytes == 4 && self.payload_left == 0 {
                self.header_bytes = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sequence_numbers_change_however_the_stream_is_split() {
        let packets = |first: u8| {
            [&[2, 0, 0, first, 7, 7][..], &[0, 0, 0, first + 1], &[1, 1, 0, 9], &[3; 257]].concat()
        };
        for step in 1..12 {
            let (mut bytes, mut renumbering) = (packets(3), Renumbering::by(-1));
            bytes.chunks_mut(step).for_each(|chunk| renumbering.apply(chunk));
            let mut expected = packets(2);
            expected[13] = 8;
            assert_eq!(bytes, expected, "in pieces of {step}");
        }
    }
}
