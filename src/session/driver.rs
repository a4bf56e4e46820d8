//! The driver, mysql_async, which logs in and runs every statement other than probes.
//!
//! A driver connection costs two files and 20 KB. A session that is idle or only probed gives its driver up,
//! and keeps only the socket to the server. When the session is needed again, a new driver is attached: it
//! is sent the server's original greeting, and is told that its login succeeded.

use std::{collections::HashMap, panic::AssertUnwindSafe, pin::pin};

use futures::FutureExt as _;
use mysql_async::{Conn, OptsBuilder, consts::CapabilityFlags, prelude::Queryable};
use tokio::io::AsyncWriteExt as _;

use super::{
    Account, BatchResult, ResultSet, SessionError, SessionOptions,
    guard::{ROWS_MAX, too_many_rows},
    relay::{Listener, Phase, Relay},
    resources::CountedFiles,
    socket::Socket,
    tls::{Peer, TlsClient},
    transport::{Transport, stream_error},
};

/// The length of the packet that requests TLS: a header, and the fixed part of the handshake response.
const TLS_REQUEST_LENGTH: usize = 4 + 32;
/// The OK packet that ends a login: sequence number 2, autocommit on.
const LOGIN_SUCCEEDED: [u8; 11] = [7, 0, 0, 2, 0, 0, 0, 2, 0, 0, 0];

/// A driver connection with its relay.
pub(super) struct Driver {
    conn: Conn,
    relay: Relay,
    _files: CountedFiles,
}

/// The result of a login.
pub(super) struct LoggedIn {
    pub(super) transport: Transport,
    pub(super) driver: Driver,
    /// The capabilities that the server and the driver have agreed on.
    pub(super) capabilities: CapabilityFlags,
    /// `None` without TLS.
    pub(super) peer: Option<Peer>,
}

impl Driver {
    /// Logs in on a socket on which the server has sent `greeting`.
    pub(super) async fn log_in(
        mut socket: Socket,
        greeting: &[u8],
        tls: Option<TlsClient>,
        account: &Account,
        options: &SessionOptions,
    ) -> Result<LoggedIn, SessionError> {
        let files = CountedFiles::new(2);
        let (listener, driver_options) = match tls {
            Some(_) => Listener::private(login_options(account, options))?,
            None => Listener::loopback(login_options(account, options)).await?,
        };
        let mut login = pin!(connect(driver_options));
        let (mut relay, mut response) = tokio::select! {
            biased;
            Err(error) = &mut login => return Err(error),
            greeted = listener.greet(greeting) => greeted?,
        };
        let Some(&[_, _, _, _, a, b, c, d, ..]) = response.first_chunk::<TLS_REQUEST_LENGTH>() else {
            return Err(SessionError::Protocol("the server's protocol is older than MySQL 4.1".to_owned()));
        };
        let capabilities = CapabilityFlags::from_bits_truncate(u32::from_le_bytes([a, b, c, d]));
        let handle = socket.handle();
        let (mut transport, peer) = match tls {
            None => (Transport::new(socket, handle), None),
            Some(tls) => {
                let flags = u32::from_le_bytes([a, b, c, d]) | CapabilityFlags::CLIENT_SSL.bits();
                response[4..8].copy_from_slice(&flags.to_le_bytes());
                let request = [&[32, 0, 0, 1], &response[4..TLS_REQUEST_LENGTH]].concat();
                socket.write_all(&request).await.map_err(|error| stream_error(&error))?;
                (response[3], relay.phase) = (2, Phase::encrypted_login());
                let (stream, peer) = tls.handshake(socket).await?;
                (Transport::new(stream, handle), Some(peer))
            }
        };
        transport.send(&response).await?;
        let conn = relay.run(&mut transport, login).await?;
        relay.phase = Phase::Statements;
        Ok(LoggedIn { transport, driver: Self { conn, relay, _files: files }, capabilities, peer })
    }

    /// Creates a driver for a session that is logged in already. The server takes no part in this.
    pub(super) async fn attach(greeting: &[u8]) -> Result<Self, SessionError> {
        let files = CountedFiles::new(2);
        let (listener, driver_options) = Listener::private(common_options())?;
        let accept = async {
            let (mut relay, _) = listener.greet(greeting).await?;
            relay.respond(&LOGIN_SUCCEEDED).await?;
            relay.phase = Phase::Statements;
            Ok(relay)
        };
        let (conn, relay) = tokio::try_join!(connect(driver_options), accept)?;
        Ok(Self { conn, relay, _files: files })
    }

    /// Returns the connection id from the server's greeting.
    pub(super) fn id(&self) -> u32 {
        self.conn.id()
    }

    /// Runs `;`-separated statements. After `Err`, the session must not be used again.
    pub(super) async fn run(
        &mut self,
        transport: &mut Transport,
        sql: &str,
    ) -> Result<BatchResult, SessionError> {
        let Self { conn, relay, .. } = self;
        let work = async {
            let (sets, error) = collect(conn, sql).await;
            BatchResult::new(sets, error)
        };
        relay.run(transport, catch_driver_panic(work)).await
    }

    /// Gives the driver's connection to `work`, which uses it up.
    pub(super) async fn consume<T, F: Future<Output = Result<T, SessionError>>>(
        self,
        transport: &mut Transport,
        work: impl FnOnce(Conn) -> F,
    ) -> Result<T, SessionError> {
        let Self { conn, mut relay, _files } = self;
        relay.run(transport, catch_driver_panic(work(conn))).await
    }
}

async fn connect(options: OptsBuilder) -> Result<Conn, SessionError> {
    catch_driver_panic(async { Ok(Conn::new(options).await?) }).await
}

/// Turns a panic in the driver into an error. mysql_async 0.37 has assertions that server input can trigger:
/// an empty row, an invalid RSA key, or a second authentication switch. Only this connection is affected, and
/// the caller closes it.
async fn catch_driver_panic<T>(
    work: impl Future<Output = Result<T, SessionError>>,
) -> Result<T, SessionError> {
    let unparsable = |_| SessionError::Protocol("the driver cannot parse the server's data".to_owned());
    AssertUnwindSafe(work).catch_unwind().await.map_err(unparsable)?
}

async fn collect(conn: &mut Conn, sql: &str) -> (Vec<ResultSet>, Option<SessionError>) {
    let mut sets = Vec::new();
    let mut room = ROWS_MAX;
    let mut result = match conn.query_iter(sql).await {
        Ok(result) => result,
        Err(error) => return (sets, Some(error.into())),
    };
    loop {
        let columns = result.columns();
        let mut rows = Vec::new();
        loop {
            match result.next().await {
                Ok(Some(row)) if rows.len() < room => rows.push(row),
                Ok(Some(_)) => return (sets, Some(too_many_rows())),
                Ok(None) => break,
                // The statement failed while it ran, so it does not count as completed.
                Err(error) => return (sets, Some(error.into())),
            }
        }
        room = room.saturating_sub(rows.len() + 1);
        sets.push(ResultSet::from_driver(columns.as_deref().unwrap_or_default(), rows));
        if room == 0 {
            return (sets, Some(too_many_rows()));
        }
        if result.is_empty() {
            break;
        }
    }
    // `is_empty` hides two cases: a final OK without rows, and an error from the next statement, which the
    // driver keeps for the next read. That error must be consumed here, or the next query on this connection
    // would get it.
    let last_ok = result.columns().is_some();
    match result.next().await {
        Ok(_) if last_ok => sets.push(ResultSet::default()),
        Ok(_) => {}
        Err(error) => return (sets, Some(error.into())),
    }
    (sets, None)
}

fn common_options() -> OptsBuilder {
    OptsBuilder::default()
        .tcp_nodelay(true)
        // Leaving any of these unset costs a query at login, or moves the session to the server's Unix socket.
        .prefer_socket(false)
        .max_allowed_packet(Some(16 << 20))
        .wait_timeout(Some(28_800))
        .stmt_cache_size(0)
}

fn login_options(account: &Account, options: &SessionOptions) -> OptsBuilder {
    let attributes: HashMap<String, String> = [
        ("program_name", "quorate".to_owned()),
        ("quorate_node", options.node.to_string()),
        ("quorate_purpose", options.purpose.name().to_owned()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect();
    common_options()
        .user(Some(account.user.clone()))
        .pass(Some(account.password.expose()))
        .connect_attributes(attributes)
}
