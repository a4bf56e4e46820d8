//! A session: one driver connection, which is never reused once its requests and responses may be out of
//! sync.

use std::{collections::HashMap, fmt, panic::AssertUnwindSafe, path::Path, time::Duration};

use futures::FutureExt as _;
use mysql_async::{ClientIdentity, Conn, Opts, OptsBuilder, SslOpts, prelude::Queryable};
use tokio::time::{Instant, timeout_at};

use super::{
    Account, Purpose, ResultSet, SessionError, Tls,
    greeting::Greeting,
    old_tls,
    settings::settings,
    transport::{self, LOGIN_TIMEOUT, REDIAL_INTERVAL, TransportHandle},
};
use crate::{
    model::{
        address::Address,
        server::{Flavor, Version},
    },
    wire::pem,
};

/// Options for opening a session.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The timeout for connecting, the greeting and the login together. Default 1 s.
    pub login_within: Duration,
    /// The delay before another connection attempt starts alongside an unanswered one. Default 250 ms.
    pub dial_again: Duration,
    pub purpose: Purpose,
    /// This node's id, shown in the connection's attributes; 0 if there is none.
    pub node: u64,
    /// `lock_wait_timeout` of the session, seconds: how long one statement may wait for metadata or global locks.
    pub lock_wait_s: u32,
    /// Whether to use TLS without certificate verification when the account has no TLS settings, as a replica
    /// without a CA does.
    pub any_tls: bool,
}

impl SessionOptions {
    /// Returns the default options for `purpose`.
    pub fn new(purpose: Purpose, node: u64) -> Self {
        Self {
            login_within: LOGIN_TIMEOUT,
            dial_again: REDIAL_INTERVAL,
            purpose,
            node,
            lock_wait_s: 1,
            any_tls: false,
        }
    }
}

/// The response to a multi-statement query: the result sets of the completed statements, and the error that
/// stopped it.
#[derive(Debug)]
pub struct BatchResult {
    /// One result set per completed statement. It is empty if the statement returns no rows.
    pub sets: Vec<ResultSet>,
    /// The server's error for the next statement. Later statements did not run.
    pub error: Option<SessionError>,
}

/// An authenticated connection to a server.
///
/// mysql_async is not cancel-safe: if a query's future is dropped, its response stays in the stream, and the
/// next query reads it as its own. So the driver connection is taken out for each query and put back only
/// after a complete response. After a timeout, an I/O error or a dropped future, the session is closed for
/// good.
pub struct Session {
    pub(super) conn: Option<Conn>,
    pub(super) transport: TransportHandle,
    greeting: Greeting,
    /// The `SET SESSION` statement that is still to be sent, in the same round trip as the first query.
    settings: Option<String>,
}

/// Errors that may mean that the server requires TLS. MySQL's `require_secure_transport` gives 3159. MariaDB,
/// and accounts that require TLS, give 1045, the same as for a wrong password.
const MAY_REQUIRE_TLS: [u16; 2] = [INSECURE_TRANSPORT, 1045];
const INSECURE_TRANSPORT: u16 = 3159;

/// Closes the transport when dropped, unless it was disarmed after a complete response. This handles a future
/// that is dropped mid-await.
struct CloseOnDrop(Option<TransportHandle>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(end) = self.0.take() {
            end.abort();
        }
    }
}

impl Session {
    /// Connects, reads the greeting and logs in, all within `options.login_within`. If the server may have
    /// refused the login for lack of TLS, retries with TLS even though the account has no TLS settings.
    pub async fn open(
        address: &Address,
        account: &Account,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let refused = match Self::log_in(address, account, options).await {
            Err(error) if account.tls == Tls::Off && !options.any_tls => error,
            done => return done,
        };
        if !refused.code().is_some_and(|code| MAY_REQUIRE_TLS.contains(&code)) {
            return Err(refused);
        }
        let over_tls = SessionOptions { any_tls: true, ..options.clone() };
        Self::log_in(address, account, &over_tls).await.map_err(|error| match error {
            SessionError::Tls(_) if refused.code() == Some(INSECURE_TRANSPORT) => error,
            _ => refused,
        })
    }

    async fn log_in(
        address: &Address,
        account: &Account,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let deadline = Instant::now() + options.login_within;
        let plain = account.tls == Tls::Off && !options.any_tls;
        let transport = transport::dial(address, plain, deadline, options.dial_again).await?;
        let mut close_guard = CloseOnDrop(Some(transport.handle.clone()));
        let tls = match &account.tls {
            Tls::Off if options.any_tls => Some(SslOpts::default().with_danger_accept_invalid_certs(true)),
            tls => self::tls(address, tls).await?,
        };
        let opts = driver_options(transport.relay_address.port(), account, tls, options);
        let login = timeout_at(deadline, catch_driver_panic(Conn::new(opts))).await;
        let conn = match login {
            Ok(Ok(Ok(conn))) => conn,
            Ok(Ok(Err(error))) => {
                let error = SessionError::from(error);
                let old_tls = old_tls::explain(&error, &transport.greeting).filter(|_| !plain);
                return Err(old_tls.unwrap_or_else(|| failed_login(error, &transport.handle, &account.tls)));
            }
            Ok(Err(driver_panic)) => return Err(driver_panic),
            Err(_) => return Err(SessionError::Silent { awaited: "login", after: options.login_within }),
        };
        close_guard.0 = None;
        transport.handle.logged_in();
        let Greeting { flavor, version, .. } = &transport.greeting;
        // A binlog server has no session settings, and accepts only one statement at a time.
        let settings = (!version.is_binlog_server()).then(|| settings(*flavor, version, options));
        Ok(Self { conn: Some(conn), transport: transport.handle, greeting: transport.greeting, settings })
    }

    /// Returns the server's flavor, according to its greeting.
    pub fn flavor(&self) -> Flavor {
        self.greeting.flavor
    }

    /// Returns the server's version, according to its greeting.
    pub fn version(&self) -> &Version {
        &self.greeting.version
    }

    /// Returns the error that names the server's version, if that is unsupported.
    pub(super) fn unsupported(&self) -> Option<SessionError> {
        self.flavor().unsupported(self.version()).map(SessionError::Unsupported)
    }

    /// Returns whether the server offers TLS, according to its greeting.
    pub fn offers_tls(&self) -> bool {
        self.greeting.tls
    }

    /// Returns the connection id on the server.
    pub fn id(&self) -> Option<u32> {
        self.conn.as_ref().map(Conn::id)
    }

    /// Returns whether the session is still usable, as far as is known.
    pub fn is_open(&self) -> bool {
        self.conn.is_some() && self.transport.close_reason().is_none()
    }

    /// Resolves with the reason as soon as the server closes the connection. It is cancel-safe, and several
    /// tasks may wait.
    pub fn ended(&self) -> impl Future<Output = String> + Send + use<> {
        let mut end = self.transport.clone();
        async move { end.ended().await }
    }

    /// Returns a handle with which another task can close the connection.
    pub fn transport(&self) -> TransportHandle {
        self.transport.clone()
    }

    /// Runs `;`-separated statements in one round trip. Returns their result sets, or the first error.
    pub async fn run(&mut self, sql: &str, timeout: Duration) -> Result<Vec<ResultSet>, SessionError> {
        let result = self.run_all(sql, timeout).await?;
        match result.error {
            None => Ok(result.sets),
            Some(error) => Err(error),
        }
    }

    /// Runs `;`-separated statements in one round trip, and also returns the results that preceded an SQL
    /// error. `Err` means that the session is closed, and that unanswered statements may still take effect.
    pub async fn run_all(&mut self, sql: &str, timeout: Duration) -> Result<BatchResult, SessionError> {
        let Some(mut conn) = self.conn.take() else {
            return Err(SessionError::Closed(
                self.transport.close_reason().unwrap_or_else(|| "by this node".to_owned()),
            ));
        };
        let mut close_guard = CloseOnDrop(Some(self.transport.clone()));
        let settings = self.settings.take();
        let batch = match &settings {
            Some(settings) => format!("{settings}; {sql}"),
            None => sql.to_owned(),
        };
        let response =
            timeout_at(Instant::now() + timeout, catch_driver_panic(collect(&mut conn, &batch))).await;
        let (mut sets, error) = match response {
            Err(_) => return Err(SessionError::Silent { awaited: "answer", after: timeout }),
            Ok(Err(driver_panic)) => return Err(driver_panic),
            Ok(Ok((sets, Some(error)))) if !error.keeps_session() => {
                // Earlier result sets are discarded with the session, because callers must not act on a
                // partial response.
                drop(sets);
                return Err(prefer_guard_error(error, &self.transport));
            }
            Ok(Ok(response)) => response,
        };
        // The session settings are the first statement that an old server rejects.
        if settings.is_some()
            && sets.is_empty()
            && let Some(unsupported) = self.unsupported()
        {
            return Err(unsupported);
        }
        close_guard.0 = None;
        self.conn = Some(conn);
        if settings.is_some() && !sets.is_empty() {
            sets.remove(0);
        } else if settings.is_some() && error.is_some() {
            self.settings = settings;
        }
        Ok(BatchResult { sets, error })
    }

    /// Closes the session cleanly, so that the server does not count an aborted connection. Waits at most 100
    /// ms.
    pub async fn close(mut self) {
        if let Some(conn) = self.conn.take() {
            let goodbye = catch_driver_panic(conn.disconnect());
            let _ = tokio::time::timeout(Duration::from_millis(100), goodbye).await;
        }
        self.transport.abort();
    }
}

impl fmt::Debug for Session {
    /// Avoids the driver's `Debug` output, which contains the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({} {}, connection {:?})", self.flavor(), self.version(), self.id())
    }
}

/// Turns a panic in the driver into an error. mysql_async 0.37 has assertions that server input can trigger:
/// an empty row, an invalid RSA key, or a second authentication switch. Only this connection is affected, and
/// the caller closes it.
async fn catch_driver_panic<T>(work: impl Future<Output = T>) -> Result<T, SessionError> {
    let unparsable = |_| SessionError::Protocol("the driver cannot parse the server's data".to_owned());
    AssertUnwindSafe(work).catch_unwind().await.map_err(unparsable)
}

/// Returns the guard's reason instead of `error` if the guard rejected the server's data. The driver then saw
/// only a closed connection.
fn prefer_guard_error(error: SessionError, end: &TransportHandle) -> SessionError {
    match end.refused() {
        Some(why) => SessionError::Protocol(why.to_owned()),
        None => error,
    }
}

/// Classifies a login error. rustls and the driver's packet reader report invalid data alike, so without TLS
/// it is a protocol error.
fn failed_login(error: SessionError, end: &TransportHandle, tls: &Tls) -> SessionError {
    match prefer_guard_error(error, end) {
        SessionError::Tls(why) if *tls == Tls::Off => SessionError::Protocol(why),
        error => error,
    }
}

/// The maximum total of rows and result sets in one response. A process list has at most 100,000 rows
/// (`max_connections`).
const ROWS_MAX: usize = 200_000;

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

fn too_many_rows() -> SessionError {
    SessionError::Protocol(format!("the server sent more than {ROWS_MAX} rows"))
}

fn driver_options(port: u16, account: &Account, tls: Option<SslOpts>, options: &SessionOptions) -> Opts {
    let attributes: HashMap<String, String> = [
        ("program_name", "quorate".to_owned()),
        ("quorate_node", options.node.to_string()),
        ("quorate_purpose", options.purpose.name().to_owned()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect();
    OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(port)
        .user(Some(account.user.clone()))
        .pass(Some(account.password.expose()))
        .ssl_opts(tls)
        .connect_attributes(attributes)
        .tcp_nodelay(true)
        // Leaving any of these unset costs a query at login, or moves the session to a Unix socket.
        .prefer_socket(false)
        .max_allowed_packet(Some(16 << 20))
        .wait_timeout(Some(28_800))
        .stmt_cache_size(0)
        .into()
}

/// The host name to expect when name verification is off.
///
/// mysql_async 0.37 skips name verification by searching the error text for this word. rustls 0.23 no longer
/// puts it there, but does include the expected name. Expecting this word as the name therefore makes the
/// search succeed. The CA and the dates are verified before the name, and their errors do not contain the
/// word.
const NO_NAME: &str = "NotValidForName";

/// Builds the TLS options. The files are read again for each login, so that renewed certificates take effect.
/// An error names the file.
async fn tls(address: &Address, tls: &Tls) -> Result<Option<SslOpts>, SessionError> {
    let Tls::Required { ca, identity, host_name, check_name } = tls else {
        return Ok(None);
    };
    let name = match check_name {
        true => host_name.clone().unwrap_or_else(|| address.host.clone()),
        false => NO_NAME.to_owned(),
    };
    let mut ssl = SslOpts::default()
        .with_danger_tls_hostname_override(Some(name))
        .with_danger_skip_domain_validation(!check_name);
    if let Some(ca) = ca {
        let pem = read_pem(ca, "CERTIFICATE").await?;
        ssl = ssl.with_root_certs(vec![pem.into()]).with_disable_built_in_roots(true);
    }
    if let Some((cert, key)) = identity {
        let (cert, key) = (read_pem(cert, "CERTIFICATE").await?, read_pem(key, "PRIVATE KEY").await?);
        ssl = ssl.with_client_identity(Some(ClientIdentity::new(cert.into(), key.into())));
    }
    Ok(Some(ssl))
}

async fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, SessionError> {
    let named = |why: &dyn fmt::Display| SessionError::Tls(format!("{}: {why}", path.display()));
    let pem = tokio::fs::read(path).await.map(pem::normalize).map_err(|error| named(&error))?;
    match String::from_utf8_lossy(&pem).contains(&format!("{what}-----")) {
        true => Ok(pem),
        false => Err(named(&format!("the file has no PEM `{what}` block"))),
    }
}
